//! Tests that data directories in earlier on-disk formats open with all their content.

use std::{fs, path::Path, process::Stdio, time::Duration};

use p2p_node::store::{
    FORMAT, PUBLICATION_PREFIX, Store,
    convert::format_1::{CONVERTED, PEERS},
};
use p2p_protocol::{catalogue::SignedPublication, manifest::ManifestForm};
use p2p_tests::process::{
    Daemon, DaemonOptions, ScratchDir, TIMEOUT,
    fixture::{FormatFixture, kill_during_conversion},
    reaper, text, utf8,
    wait::{check, sleep_random},
    wait_until,
};

use super::NODE;

/// Returns options for a daemon on `directory`, without a join code.
fn daemon_on(directory: &Path) -> DaemonOptions {
    NODE.daemon().data_dir(directory).environment("P2P_NODE_JOIN", "").arguments(["--label", "fixture"])
}

fn wait_for_log(node: &Daemon, message: &str) {
    wait_until(message, TIMEOUT, || check(node.log().contains(message), node.log()));
}

fn versions(node: &Daemon, name: &str) -> Vec<String> {
    let lines = node.run_json(["history", name]).json_lines();
    lines.iter().rev().filter_map(|line| line.get("cid").map(text)).collect()
}

/// Waits until `node` has both versions of the first fixture's tree under `name`.
fn wait_for_tree(node: &Daemon, name: &str) {
    wait_until("both versions are listed", TIMEOUT, || {
        let versions = versions(node, name);
        check(versions == FormatFixture(1).recorded_output()[2..4], format!("{versions:?}"))
    });
}

/// Returns options for another machine of the format 1 fixture's network, with all its chunks and publications.
fn holder(parent: &Path) -> DaemonOptions {
    let directory = FormatFixture(1).unpack(parent);
    fs::remove_file(directory.join("identity.key")).expect("remove file");
    daemon_on(&directory).network("fixture")
}

/// Returns options for the format 1 fixture's publisher, with the root chunks of its tree corrupted.
fn publisher_without_roots(parent: &Path) -> DaemonOptions {
    let directory = FormatFixture(1).unpack(parent);
    let path = directory.join("segments/00000001.seg");
    let mut bytes = fs::read(&path).expect("read");
    for root in &FormatFixture(1).recorded_output()[2..4] {
        let hash = root.parse::<p2p_protocol::Cid>().expect("a CID").hash.to_bytes();
        let is_header = |head: &[u8]| head.starts_with(b"\xc5p2\xa9\x01") && head[16..].starts_with(&hash);
        let head = bytes.windows(96).position(is_header).expect("the chunk is there");
        bytes[head + 96] ^= 1;
    }
    fs::write(path, bytes).expect("write file");
    daemon_on(&directory).network("fixture")
}

#[test]
fn fixture_of_every_format_matches_its_recorded_output_also_after_kills() {
    for (format, is_killed) in (1..=FORMAT).flat_map(|format| [(format, false), (format, true)]) {
        let (fixture, work) = (FormatFixture(format), ScratchDir::new("formats"));
        let directory = fixture.unpack(work.path());
        if is_killed {
            kill_during_conversion(&daemon_on(&directory), &directory);
        }
        let mut node = daemon_on(&directory).start();
        assert_eq!(fs::read_to_string(directory.join("format")).expect("read"), format!("{FORMAT}\n"));
        fixture.check(&node);
        assert_eq!(node.run(["cat", "hello"]).ok().text(), "hello\n");
        // Format 1 stored the name of its open network only in the settings.
        assert_eq!(node.status()["private"], true);
        node.restart();
        fixture.check(&node);
        if fixture.0 >= 2 {
            assert_eq!(node.run(["cat", "secret"]).ok().stdout.len(), 6);
            node.run(["ls", "gone"]).failure(4, "not_found");
            node.run(["restore", "gone"]).ok();
        }
    }
}

#[tokio::test]
async fn fixtures_have_both_forms_of_manifest() {
    for (format, form) in [(2, ManifestForm::Flat), (3, ManifestForm::PrefixTree)] {
        let work = ScratchDir::new("manifest-forms");
        let store = Store::open(&FormatFixture(format).unpack(work.path()), None).expect("open");
        let form_of_tree = |value: &[u8]| {
            // The publication follows 17 bytes that hold the log position, event kind and network id.
            let (publication, _) = SignedPublication::decode_trusted(&value[17..]).expect("valid").into_parts();
            Some(publication.listing.manifest().filter(|_| publication.name.as_deref() == Some("tree"))?.0)
        };
        let forms: Vec<_> =
            store.each_record(PUBLICATION_PREFIX).filter_map(|record| form_of_tree(&record.expect("read").1)).collect();
        assert_eq!(forms, [form; 3]);
        store.close().await.expect("close");
    }
}

#[test]
fn format_1_content_is_migrated_replicated_and_updatable() {
    let work = ScratchDir::new("format-1");
    let mut node = daemon_on(&FormatFixture(1).unpack(work.path())).network("fixture").start();
    wait_for_log(&node, "Migrated from format 1: this machine's identity, 21 chunks and 4 published versions");
    assert_eq!(node.run(["cat", "--fresh", "hello"]).ok().text(), "hello\n");
    node.restart();
    let other = daemon_on(&work.join("other")).network("fixture").bootstrap(&node).start();
    wait_for_tree(&other, "tree");
    wait_until("the other machine has its copies", TIMEOUT, || {
        check(other.status()["chunks"] == node.status()["chunks"], other.status())
    });
    fs::write(work.join("file"), "next").expect("write file");
    node.json(["add", "--name", "tree", utf8(&work.join("file"))]);
    assert_eq!(node.run(["cat", "tree@3"]).ok().text(), "next");
    assert_eq!(node.log().matches("Migrated from").count(), 1, "{}", node.log());
}

#[test]
fn repeatedly_killed_upgrade_loses_nothing() {
    let work = ScratchDir::new("killed-upgrade");
    let directory = FormatFixture(1).unpack(work.path());
    let options = ["daemon", "--network", "fixture", "--no-mdns", "--http", "off", "--listen", "/ip4/127.0.0.1/tcp/0"];
    for round in 1..=16 {
        let mut command = NODE.command(options);
        command.arg("--data-dir").arg(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().expect("spawn");
        reaper::register_process(child.id());
        sleep_random(&mut rand::rng(), Duration::from_millis(20 * round));
        child.kill().expect("send signal");
        assert_eq!(child.wait().expect("wait for child").code(), None, "the daemon exited before the kill");
        reaper::unregister_process(child.id());
    }
    let node = daemon_on(&directory).network("fixture").start();
    FormatFixture(1).check(&node);
    wait_for_tree(&node, "tree");
}

#[test]
fn machines_keep_each_others_chunks_until_all_are_upgraded() {
    let work = ScratchDir::new("two-upgrades");
    let holder = holder(&work.join("a")).arguments(["--gc-grace", "1s"]).start();
    wait_for_log(&holder, "entries of other machines will be listed again");
    wait_until("the grace period is over", TIMEOUT, || {
        check(holder.status()["uptime"].as_f64() > Some(3.0), "not yet")
    });
    wait_until("garbage is collected", TIMEOUT, || check(holder.run(["gc"]).code == 0, "not yet"));
    assert_eq!(holder.status()["chunks"], 21);

    let publisher = publisher_without_roots(&work.join("b")).start();
    wait_for_log(&publisher, "2 versions in format 1 are not published yet");
    publisher.json(["connect", &holder.listen()[0]]);
    for node in [&publisher, &holder] {
        wait_for_tree(node, "tree");
        wait_for_log(node, "All format 1 content has been republished");
        node.get("tree@1", &work.join(node.peer_id()));
    }
}

#[test]
fn late_migrated_version_does_not_replace_a_newer_one() {
    let work = ScratchDir::new("late-upgrade");
    let publisher = publisher_without_roots(&work.join("a")).start();
    fs::write(work.join("file"), "newer").expect("write file");
    publisher.json(["add", "--name", "tree", utf8(&work.join("file"))]);
    let _holder = holder(&work.join("b")).bootstrap(&publisher).start();
    wait_for_tree(&publisher, "tree-from-format-1");
    assert_eq!(publisher.run(["cat", "tree"]).ok().text(), "newer");
}

#[tokio::test]
async fn entries_of_a_never_upgraded_machine_are_adopted() {
    let work = ScratchDir::new("lost-publisher");
    let options = holder(work.path());
    let store = Store::open(&work.join("format-1"), None).expect("open");
    store.put_record(CONVERTED.into(), 1_u64.to_be_bytes().to_vec().into()).await.expect("put record");
    store.close().await.expect("close");
    let node = options.start();
    wait_for_log(&node, "All format 1 content has been republished");
    wait_for_tree(&node, "tree-from-gYYqaq");
    assert_eq!(node.json_lines(["ls"]).len(), 3);
}

#[test]
fn format_1_content_migrates_into_a_private_network() {
    let work = ScratchDir::new("upgrade-and-join");
    let (directory, home) = (FormatFixture(1).unpack(work.path()), daemon_on(&work.join("home")).start());
    let code = text(&home.json(["network", "code"])["code"]);
    NODE.run_on(&directory, ["network", "join", &code]).failure(6, "refused");
    let joined = NODE.run_on(&directory, ["network", "join", &code, "--keep-content", "--json"]).ok().json();
    assert_eq!([&joined["content"]["entries"], &joined["content"]["versions"]], [3, 4]);
    let _node = daemon_on(&directory).start();
    wait_for_tree(&home, "tree");
    home.get("tree", &work.join("tree"));
}

#[tokio::test]
async fn a_start_without_settings_finds_the_network_and_the_peers_of_format_1() {
    let work = ScratchDir::new("remembered");
    let (directory, other) =
        (FormatFixture(1).unpack(work.path()), daemon_on(&work.join("other")).network("fixture").start());
    let row = serde_json::json!({
        "addresses": [format!("/ip4/127.0.0.1/tcp/{}", other.tcp_port())],
        "met_unix_seconds": std::time::UNIX_EPOCH.elapsed().expect("time after 1970").as_secs(),
        "stores_in": "fixture",
    });
    let key = [PEERS, &other.peer_id().parse::<libp2p::PeerId>().expect("a peer id").to_bytes()].concat();
    let store = Store::open(&directory, None).expect("open");
    store.put_record(key.into(), row.to_string().into()).await.expect("put record");
    store.close().await.expect("close");
    let node = daemon_on(&directory).start();
    assert_eq!(node.status()["network"], "fixture");
    wait_for_tree(&other, "tree");
}
