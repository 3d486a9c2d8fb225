//! Tests opening a format 3 data directory that was in use when its daemon was killed. It has a synced folder with
//! snapshots, a restic repository, an overflowed row in the reference table, and a write that is only in the journal
//! (`tests/fixtures/README.md`).

use std::{collections::BTreeMap, path::Path};

use p2p_node::store::{PUBLICATION_PREFIX, Store};
use p2p_protocol::catalogue::SignedPublication;
use p2p_tests::{
    drive::{DriveClient, missing_program},
    process::{
        CommandOutput, Daemon, DaemonOptions, ScratchDir, TIMEOUT,
        fixture::{assert_lines, kill_during_conversion, unpack_used},
        placement::{chunks, stored_chunks, wait_for_gc_cycle},
        text, tree,
        wait::check,
        wait_until,
    },
};
use serde_json::Value;

use super::NODE;

/// A daemon on the unpacked directory, and what the earlier release printed for each command.
struct UsedDirectory {
    node: Daemon,
    answers: BTreeMap<String, Vec<String>>,
    work: ScratchDir,
}

impl UsedDirectory {
    fn start() -> Self {
        Self::start_after(|_, _| ())
    }

    /// Calls `prepare` with the daemon's options and data directory before the daemon starts.
    fn start_after(prepare: fn(&DaemonOptions, &Path)) -> Self {
        let work = ScratchDir::new("used-directory");
        let answers = unpack_used("used-format-3", work.path());
        let options = NODE.daemon().data_dir(work.join("format-3")).environment("P2P_NODE_JOIN", "");
        let options = options.arguments(["--label", "fixture", "--gc-grace", "2s", "--http", "127.0.0.1:0"]);
        prepare(&options, &work.join("format-3"));
        Self { node: options.start(), answers, work }
    }

    fn recorded(&self, command: &str) -> Vec<Value> {
        self.answers[command].iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    /// Compares the output of `command` with the recorded output, ignoring the lines for which `later` returns true.
    #[track_caller]
    fn assert_answer(&self, command: &str, later: impl Fn(&Value) -> bool) {
        let (mut lines, mut recorded) = (self.node.json_lines(command.split(' ')), self.recorded(command));
        [&mut lines, &mut recorded].into_iter().for_each(|lines| lines.retain(|line| !later(line)));
        assert_lines(&lines, &Vec::from_iter(&recorded));
    }

    fn client(&self, command: &str) -> DriveClient {
        DriveClient { password: self.answers[command][0].clone(), ..DriveClient::new(&self.node) }
    }
}

#[tokio::test]
async fn names_versions_snapshots_and_the_journal_are_all_there() {
    assert_whole(UsedDirectory::start()).await;
}

#[tokio::test]
async fn kills_during_the_conversion_lose_nothing() {
    assert_whole(UsedDirectory::start_after(kill_during_conversion)).await;
}

async fn assert_whole(mut used: UsedDirectory) {
    used.node.wait_for_file("drive/journal.txt", Some("in the journal one\n"));
    wait_until("the journal is published", TIMEOUT, || check(used.node.run(["ls", "drive@3"]).code == 0, "not yet"));
    // A garbage collection now would delete any chunk that the rebuilt reference table has missed.
    wait_for_gc_cycle([&used.node], 1);
    used.node.restart();
    used.assert_answer("ls", |line| line["name"] == "drive");
    used.assert_answer("history drive", |line| line["version"] == 3);
    for command in ["ls --pinned", "history Documents", "history vault"] {
        used.assert_answer(command, |_| false);
    }
    for command in ["ls", "history Documents", "history vault", "history drive"] {
        for line in used.recorded(command) {
            let version = format!("{}@{}", text(&line["name"]), line["version"]);
            // `get` verifies every chunk against its CID.
            used.node.get(&version, &used.work.join(format!("{command} {version}")));
        }
    }
    tree::assert_same(&used.work.join("Documents"), &used.work.join("ls Documents@3"));
    let (synced, recorded) = (used.node.json(["sync"]), &used.recorded("sync")[0]);
    assert!(["path", "name"].iter().all(|field| synced[field] == recorded[field]), "{synced}");
    assert_eq!(text(&used.node.json(["restore", "gone"])["cid"]), text(&used.recorded("ls --removed")[0]["cid"]));
    used.node.run(["cat", "gone"]).ok();

    used.node.terminate();
    let store = Store::open(used.node.data_dir(), None).expect("open");
    let kept_number = |value: &[u8]| {
        // The publication follows 17 bytes that hold the log position, event kind and network id.
        let (publication, _) = SignedPublication::decode_trusted(&value[17..]).expect("valid").into_parts();
        (publication.is_snapshot() && publication.shown_name() == Some("Documents")).then(|| publication.shown_number())
    };
    let records = store.each_record(PUBLICATION_PREFIX);
    let snapshots: Vec<_> = records.filter_map(|record| kept_number(&record.expect("read").1)).collect();
    assert!(snapshots.contains(&1) && snapshots.contains(&2), "{snapshots:?}");
    store.close().await.expect("close");
}

#[test]
fn the_overflowed_row_and_the_snapshots_are_freed_with_their_names() {
    let UsedDirectory { node, .. } = &UsedDirectory::start();
    let gone = [chunks(node, "vault/key"), chunks(node, "Documents@1")].concat();
    node.run(["unpin", "vault"]).ok();
    node.run(["sync", "--stop", &text(&node.json(["sync"])["path"])]).ok();
    ["vault", "Documents"].iter().for_each(|name| drop(node.run(["rm", "--now", name]).ok()));
    wait_until("the chunks are freed", TIMEOUT, || {
        let left = Vec::from_iter(stored_chunks(node).into_iter().filter(|chunk| gone.contains(chunk)));
        check(left.is_empty(), format!("{left:?}"))
    });
}

#[test]
fn the_printed_passwords_still_open_the_drive_and_the_repository() {
    let used = UsedDirectory::start();
    let (drive, restic) = (used.client("web --password"), used.client("web --password restic"));
    assert_eq!(drive.dav("GET drive/journal.txt", &[], "", 200).text(), "in the journal one\n");
    drive.dav("PUT drive/later.txt", &[], "after the upgrade", 201);
    assert_eq!(restic.request("GET", "/restic/backup/config", &[], &[]).status, 200);
    if missing_program(&["restic"]).is_none() {
        let mut command = restic.restic("backup", used.work.path(), &["check", "--read-data"]);
        command.env("RESTIC_PASSWORD", "fixture");
        CommandOutput::run(command).ok();
    }
}
