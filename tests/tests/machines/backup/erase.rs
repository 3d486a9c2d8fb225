//! Tests that `erase` leaves no trace of a file on the disks of real daemons, or in their backups.

use libtest_mimic::Trial;
use p2p_tests::{
    drive::DriveClient,
    process::{
        TIMEOUT, UserHome,
        mounts::SmallDisk,
        tree::{incompressible_text, write_random},
        utf8,
        wait::check,
        wait_until,
    },
};

use super::{MIB, back_up, founder, quick_repository, restic, snapshots, trial};
use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("an_erased_file_is_on_no_disk", no_trace),
        trial("another_file_of_the_same_size_stays_in_a_backup", same_size),
        trial("an_append_only_backup_keeps_an_erased_file", append_only),
        trial("a_former_name_that_only_a_backup_has_is_named", forgotten_name),
        trial("an_erasure_frees_a_full_backup_disk", full_disk),
    ]
}

/// Returns all blobs and snapshots of a repository, decrypted.
pub(super) fn decrypted(home: &UserHome, repository: &str) -> String {
    let restic = format!("restic --no-cache --no-lock -q -p password -r '{repository}'");
    let blobs = format!("{restic} list blobs | while read -r _ id; do {restic} cat blob $id; done");
    home.shell(&format!("{{ {blobs}; {restic} snapshots --json; }} | tr -cd '[:print:]'"))
}

#[track_caller]
fn wait_until_finished(home: &UserHome) {
    wait_until("the erasure is finished", 2 * TIMEOUT, || {
        let waits = home.text("erase");
        check(waits.is_empty(), waits)
    });
}

fn no_trace() -> Result<(), String> {
    let marker = incompressible_text("passport", 40);
    let nas = UserHome::new(NODE.daemon().fast_repair("2s").start(), "true");
    let desk = NODE.daemon().fast_repair("2s").bootstrap(&nas.node).start();
    let desk = UserHome::new(desk, "mkdir -p docs/inbox; echo 1 >docs/text");
    desk.node.wait_for_peers(1);
    desk.run("sync docs --two-way").ok();
    nas.run("sync docs --two-way").ok();
    quick_repository(&nas, "usb");
    DriveClient::new(&desk.node).dav("PUT docs/inbox/scan-4471.jpg", &[], &marker, 201);
    nas.wait_for("test -e docs/inbox/scan-4471.jpg");
    back_up(&nas, "usb");
    nas.shell("mv docs/inbox/scan-4471.jpg docs/passport-4471.jpg; echo 2 >docs/text");
    for line in ["sync docs", "share docs/passport-4471.jpg", "find 4471", "backup run usb"] {
        nas.run(line).ok();
    }
    desk.wait_for("test -e docs/passport-4471.jpg");
    assert!(decrypted(&nas, "usb").contains("scan-4471"));

    assert!(desk.text("erase docs/passport-4471.jpg --yes").contains("docs/inbox/scan-4471.jpg"));
    wait_until("the request is shown", TIMEOUT, || {
        let status = nas.run("status").text();
        check(status.contains("erase --confirm docs"), status)
    });
    nas.wait_for("! test -e docs/passport-4471.jpg");
    nas.run("erase docs/passport-4471.jpg --yes").ok();
    wait_until_finished(&desk);
    for home in [&nas, &desk] {
        let data = home.node.data_dir().display();
        let search = format!("grep -rlaF -e '{marker}' -e -4471. '{data}' docs || true");
        assert_eq!(home.shell(&search), "");
    }
    let backup = decrypted(&nas, "usb");
    assert!(!backup.contains(&marker) && !backup.contains("-4471."), "{backup}");
    assert!(restic(&nas, "usb", "check --no-lock --read-data").contains("no errors were found"));
    let texts = snapshots(&nas, "usb").into_iter().map(|snapshot| {
        assert!(snapshot["tags"].to_string().contains("\"complete\""), "{snapshot}");
        restic(&nas, "usb", &format!("dump --no-lock {} /docs/text", snapshot["id"]))
    });
    assert_eq!(texts.collect::<String>(), "122");

    nas.shell("echo renewed >docs/passport-4471.jpg");
    for line in ["sync docs", "backup run usb", "backup verify usb"] {
        nas.run(line).ok();
    }
    restic(&nas, "usb", "restore --no-lock latest --tag complete --target restored");
    assert_eq!(nas.shell("cat restored/docs/passport-4471.jpg"), "renewed");
    Ok(())
}

fn append_only() -> Result<(), String> {
    let setup = "mkdir files; echo secret | tee password files/passport >files/text";
    let home = UserHome::new(founder().fast_repair("2s").start(), setup);
    let server = NODE.daemon().network("friend").arguments(["--append-only"]).start();
    let address = DriveClient::with_password(&server, "restic").repository("guest");
    home.run("add --name files files").ok();
    back_up(&home, &address);
    home.run("erase files/passport --yes").ok();
    wait_until_finished(&home);
    wait_until("the exception is named", TIMEOUT, || {
        let status = home.run("status").text();
        check(status.contains("append-only"), status)
    });
    assert_eq!(home.fields("backup", &["state"]), ["ok"]);
    Ok(())
}

fn same_size() -> Result<(), String> {
    let home = UserHome::new(founder().fast_repair("2s").start(), "mkdir files; echo old key >files/key");
    quick_repository(&home, "usb");
    for (round, change) in ["true", "mv files/key files/old", "echo new key >files/key"].into_iter().enumerate() {
        home.shell(change);
        home.run("add --name files files").ok();
        if round == 0 {
            back_up(&home, "usb")
        } else {
            drop(home.run("backup run usb").ok())
        };
    }
    home.run("erase files/old --yes").ok();
    wait_until_finished(&home);
    let backup = decrypted(&home, "usb");
    assert!(backup.contains("new key") && !backup.contains("old key"), "{backup}");
    Ok(())
}

fn forgotten_name() -> Result<(), String> {
    let setup = "mkdir files; echo my passport | tee files/scan >files/twin; echo my brothers >files/other";
    let home = UserHome::new(founder().fast_repair("2s").start(), setup);
    quick_repository(&home, "usb");
    home.run("add --name files files").ok();
    back_up(&home, "usb");
    for line in ["mv files/scan files/passport", "forget files --before now --yes", "erase files/passport --yes"] {
        home.run(line).ok();
    }
    wait_until("the former name is shown", TIMEOUT, || {
        let status = home.run("status").text();
        check(
            status.contains("files/scan") && !status.contains("files/twin") && !status.contains("files/other"),
            status,
        )
    });
    home.run("erase files/scan --yes").ok();
    wait_until_finished(&home);
    let backup = decrypted(&home, "usb");
    assert!(backup.contains("twin") && !backup.contains("scan"), "{backup}");
    Ok(())
}

fn full_disk() -> Result<(), String> {
    let disk = SmallDisk::new(16)?;
    let target = disk.external_path();
    let home = UserHome::new(founder().fast_repair("2s").start(), "mkdir files; echo 1 >files/text");
    quick_repository(&home, utf8(&target));
    write_random(&home.path("files/image"), 1, 9 * MIB);
    home.run("add --name files files").ok();
    back_up(&home, utf8(&target));
    write_random(&home.path("files/photo"), 2, 8 * MIB);
    home.run("add --name files files").ok();
    assert!(home.run("backup run usb").expect_code(6).stderr.contains("is full"));
    home.run("erase files/image --yes").ok();
    wait_until_finished(&home);
    home.run("backup run usb").ok();
    assert_eq!(
        restic(&home, utf8(&target), "ls --no-lock -q latest").lines().collect::<Vec<_>>(),
        ["/files", "/files/photo", "/files/text"]
    );
    Ok(())
}
