//! Tests two-way folders on disks that reject certain file names or are full, and with received names that are unsafe
//! to write.

use libp2p::identity::Keypair;
use p2p_protocol::catalogue::{Lineage, Publication, SignedPublication, TimelineOrigin};
use p2p_tests::{
    drive::DriveClient,
    process::{
        DEFAULT_NETWORK, ScratchDir, TIMEOUT,
        evil::{EvilPeer, Tactic},
        forge, membership,
        mounts::SmallDisk,
        text, utf8,
        wait::check,
        wait_until,
    },
};

use super::{pair, start, versions};

pub fn exfat() -> Result<(), String> {
    let work = ScratchDir::new("exfat");
    let disk = SmallDisk::exfat(&work.join("image"))?;
    let setup = "echo 1 >README; echo 2 >Readme; mkdir d:d; echo 3 >d:d/a:b; chmod 750 d:d/a:b";
    let [desk, lap] = start(setup, |options| disk.visible_to(options));
    let sync = || lap.run_words(&["sync", "--two-way", utf8(&disk.path().join("docs"))]).ok();
    sync();
    assert!(disk.shell("cd docs && grep 2 'Readme (2)' && echo 4 >'Readme (2)' && echo 5 >d_d/a_b").0);
    sync();
    desk.wait_for_docs("README=1 Readme=4 d:d/a:b=5");
    assert_eq!(desk.shell("stat -c %a docs/d:d/a:b"), "750");
    for (on_disk, content) in [("docs/Readme (2)", "4"), ("docs/D_d/A_b", "5")] {
        assert_eq!(lap.run_words(&["cat", utf8(&disk.path().join(on_disk))]).ok().text().trim(), content);
    }

    desk.shell("cd docs; mv README readme; mv d:d D:D; echo 6 >Readme");
    desk.run("sync docs").ok();
    let before = versions(&desk);
    sync();
    sync();
    assert_eq!(
        disk.shell("cd docs && grep -r . * | LC_ALL=C sort | xargs").1.trim(),
        "D_D/a_b:5 Readme (2):6 readme:1"
    );
    assert_eq!(versions(&lap), before);
    Ok(())
}

/// exFAT has no ctime, so an edit that keeps the size and the mtime looks like bit rot.
pub fn silent_change() -> Result<(), String> {
    let work = ScratchDir::new("exfat");
    let disk = SmallDisk::exfat(&work.join("image"))?;
    let [desk, mut lap] = start("echo 1 >other", |options| disk.visible_to(options));
    assert!(disk.shell("mkdir docs && cd docs && echo good | tee a >b && touch -d 2020-01-01 a b").0);
    let docs = disk.path().join("docs");
    lap.run_words(&["sync", "--two-way", "--yes", utf8(&docs)]).ok();
    desk.wait_for_docs("a=good b=good other=1");
    lap.node.terminate();
    assert!(disk.shell("cd docs && echo evil | tee a >b && touch -d 2020-01-01 a b").0);
    lap.node.restart();

    let verified = lap.run_words(&["sync", "--verify", utf8(&docs)]).expect_code(7);
    assert!(verified.text().contains("2 unexplained"), "{}", verified.text());
    assert_eq!(desk.text("cat docs/a"), "good");

    desk.shell("echo new >docs/a");
    let contents = || desk.shell("cd docs; cat a a?*conflict* b 2>&1 | xargs");
    wait_until("the damaged file is the conflict copy", TIMEOUT, || check(contents() == "new evil good", contents()));
    Ok(())
}

pub fn obstacles() -> Result<(), String> {
    let disk = SmallDisk::new(8)?;
    let [desk, lap] = start("mkdir fixed; echo 0 | tee fixed/f >small", |options| disk.visible_to(options));
    let sync = || lap.run_words(&["sync", "--two-way", utf8(&disk.path().join("docs"))]);
    sync().ok();
    assert!(
        disk.shell("head -c 5M /dev/urandom >filler && mount --bind -o ro docs/fixed docs/fixed && echo 1 >docs/own").0
    );
    desk.shell(
        "cd docs; head -c 4M /dev/urandom >large; echo 1 | tee fixed/f >small; mkdir -p $(printf '%0200d/' $(seq 21))",
    );
    assert!(desk.run("sync docs").expect_code(7).to_string().contains("bytes long"));
    desk.shell("rm -r docs/000*");
    desk.run("sync docs").ok();
    for said in [sync().expect_code(7).to_string(), lap.node.status().to_string()] {
        assert!(said.contains("docs/large") && said.contains("no space") && said.contains("docs/fixed"), "{said}");
    }
    assert!(lap.node.status_text().contains("Some files of docs are not synced"));
    assert!(disk.shell("grep 1 docs/small && rm filler && umount docs/fixed").0);
    sync().ok();
    assert!(disk.shell(&format!("grep 1 docs/fixed/f && cmp docs/large {}", desk.path("docs/large").display())).0);
    desk.wait_for("grep 1 docs/own");
    Ok(())
}

pub fn confinement() -> Result<(), String> {
    let [desk, lap] = pair("echo 0 >f; ln -s ../outside d");
    lap.shell("mkdir outside");
    desk.run("sync --stop docs").ok();
    desk.shell("mkdir -p other/d; echo 1 >other/d/f");
    desk.run("add --name docs other").ok();
    let drive = DriveClient::new(&desk.node);
    for name in [".P2P-SYNC", ".p2p-sync"] {
        drive.dav(&format!("MKCOL docs/{name}"), &[], "", 201);
        drive.dav(&format!("PUT docs/{name}/record"), &[], "foreign", 201);
    }
    lap.node.wait_for_file("docs/.p2p-sync/record", Some("foreign"));
    lap.run("sync docs").expect_code(7);
    lap.wait_for_docs("d(desk)=-> ../outside d/f=1 f=0");
    assert_eq!(lap.shell("ls -A outside; grep -rl foreign docs || true"), "");
    assert!(lap.node.status_text().contains("docs/.P2P-SYNC"));
    Ok(())
}

pub fn malformed() -> Result<(), String> {
    let [desk, lap] = pair("echo 0 >f");
    // Forge the blocks of a folder state in which writer 7 has created a directory called `..`.
    desk.shell(
        r"mkdir -p state/%state; cd state; printf '\1\2\7\1x' >%seen0
        printf '\1\2\7\1\2\7\1\0\0\0\2..\1\2\7\1\0\0' >%state/2.7.1-0000",
    );
    let lineage = Lineage {
        origins: [TimelineOrigin::first(&desk.node.peer_id().parse().expect("a peer id"))].into(),
        attributes: text(&desk.node.add(&desk.path("state"))["cid"]).parse().ok(),
        has_state: true,
        ..Lineage::default()
    };
    let keypair = Keypair::generate_ed25519();
    let sample = SignedPublication::decode_trusted(&forge::publication(DEFAULT_NETWORK, &keypair, 1, b"anything"));
    let version =
        Publication { name: Some("docs".to_owned()), version: 9, lineage, ..sample.expect("valid").into_parts().0 };
    let signed = SignedPublication::sign(&keypair, membership(DEFAULT_NETWORK).id(), version).expect("valid");
    let peer = EvilPeer::start(DEFAULT_NETWORK, &[&lap.node], Tactic::Silence, forge::Chunks::new());
    peer.wait_until_connected_to(&lap.node);
    assert_eq!(peer.push_publications(&lap.node, [signed.bytes().to_vec().into()]), 1);
    drop(peer);
    assert!(text(&lap.node.wait_for_sync("apart")["summary"]).contains("\"..\" cannot be the name of a file"));
    lap.shell("echo 1 >docs/f");
    desk.wait_for_docs("f=1");
    assert_eq!(lap.shell("ls -A"), "docs");
    Ok(())
}
