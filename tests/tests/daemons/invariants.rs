//! Tests the invariants of the file system (`docs/dev/file-system.md`) in cases where two different writers change the
//! same name.

mod behind;
mod claims;
mod drive;
mod policy;

use std::{fs, path::Path};

use p2p_tests::drive::restic_id;
use p2p_tests::{
    drive::DriveClient,
    process::{CommandOutput, Daemon, ScratchDir, TIMEOUT, utf8, wait_until},
};

use super::{NODE, shared_names::change};

fn alone(arguments: &[&str]) -> Daemon {
    NODE.daemon().arguments(["--replicas", "1", "--label", "nas"]).arguments(arguments.iter().copied()).start()
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().expect("a folder")).expect("create dir");
    fs::write(path, content).expect("write file");
}

/// Stores a file with this content at `reference`, using `add --into`.
#[track_caller]
fn put(node: &Daemon, reference: &str, content: &str) -> CommandOutput {
    let (work, (folder, file)) = (ScratchDir::new("put"), reference.rsplit_once('/').expect("a path"));
    write(&work.join(file), content);
    change(node, &["add", utf8(&work.join(file)), "--into", folder])
}

#[track_caller]
fn cat(node: &Daemon, reference: &str) -> String {
    node.run(["cat", reference]).ok().text()
}

/// Saves a file of a repository as restic does, and returns its path.
#[track_caller]
fn restic_save(node: &Daemon, folder: &str, content: &str) -> String {
    let path = format!("backup/{folder}/{}", restic_id(content));
    let response = DriveClient::new(node).request("POST", &format!("/restic/{path}"), &[], content.as_bytes());
    assert_eq!(response.status, 200, "{}", response.text());
    path
}

fn restic_init(node: &Daemon) {
    assert_eq!(DriveClient::new(node).request("POST", "/restic/backup/?create=true", &[], b"").status, 200);
    restic_save(node, "keys", "key");
}

/// Waits until a machine has a notice of this kind.
#[track_caller]
fn wait_for_notice(node: &Daemon, kind: &str) {
    wait_until("there is such a notice", TIMEOUT, || {
        let status = node.status();
        let is_there = status["notices"].as_array().is_some_and(|all| all.iter().any(|notice| notice["kind"] == kind));
        if is_there { Ok(()) } else { Err(status) }
    });
}
