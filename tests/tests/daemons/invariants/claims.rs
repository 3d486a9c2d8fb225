//! Tests that once a one-way folder, restic or a WebDAV drive has claimed a name, every frontend refuses changes from
//! other writers.

use std::fs;

use p2p_tests::{
    drive::DriveClient,
    http::request,
    process::{Daemon, ScratchDir, utf8},
};

use super::{super::shared_names::machines, alone, cat, change, put, restic_init, restic_save, write};

const LOCK: &str = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";

/// Asserts that every way of changing `name` is refused with this `cause`. `name` must contain the file `keys`.
#[track_caller]
fn assert_closed(node: &Daemon, name: &str, cause: &str) {
    let work = ScratchDir::new("closed");
    let (copy, inside) = (work.join("copy"), format!("{name}/keys"));
    node.get(name, &copy);
    write(&copy.join("new"), "new");
    change(node, &["mkdir", "-p", "elsewhere"]);
    let commands: [&[&str]; 7] = [
        &["add", "--name", name, utf8(&copy)],
        &["add", utf8(&copy), "--into", name],
        &["mkdir", &format!("{name}/folder")],
        &["rm", &inside],
        &["mv", &inside, &format!("{name}/other")],
        &["mv", &inside, "elsewhere"],
        &["mv", name, "renamed"],
    ];
    for command in commands {
        let message = node.run_json(command).failure(6, "refused");
        assert!(message.contains(cause), "{command:?}: {message}");
    }
    assert!(node.json_lines(["ls", "elsewhere"]).is_empty(), "a refused move copies nothing");
    let client = DriveClient::new(node);
    client.dav(&format!("PUT {name}/new"), &[], "new", 403);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_path_with_name(copy.join("new"), "new").expect("append");
    let (bearer, path) = (format!("Bearer {}", client.password), format!("/api/v1/upload?job=1&into={name}"));
    let upload =
        request(client.address, "POST", &path, &[("Authorization", &bearer)], &archive.into_inner().expect("tar"));
    assert!(upload.status == 403 && upload.text().contains(cause), "{}", upload.text());
}

#[test]
fn a_synced_folder_and_a_repository_refuse_every_other_way_in() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("claims"));
    let folder = work.join("docs");
    for file in ["keys", "build/out", "sub/cache"] {
        write(&folder.join(file), file);
    }
    change(&cluster[0], &["sync", utf8(&folder)]);
    restic_init(&cluster[0]);
    assert_closed(&cluster[0], "docs", "is a backup of");
    assert_closed(&cluster[1], "docs", "is a backup of a folder on laptop");
    cluster.nodes.iter().for_each(|node| assert_closed(node, "backup", "restic"));

    // Paths that the next scan would exclude can be removed, but only on the machine that syncs the folder.
    write(&folder.join("sub/.p2pignore"), "cache\n");
    change(&cluster[0], &["sync", utf8(&folder), "--exclude", "build/"]);
    cluster[1].run_json(["rm", "docs/build"]).failure(6, "refused");
    change(&cluster[0], &["rm", "docs/build/out", "docs/sub/cache"]);
    change(&cluster[0], &["sync", utf8(&folder)]);
    cluster[1].wait_for_file("docs/sub/cache", None);

    change(&cluster[1], &["release", "backup"]);
    restic_save(&cluster[1], "snapshots", "from the NAS");
    change(&cluster[1], &["rm", "backup"]);
    change(&cluster[1], &["restore", "backup"]);
    assert_closed(&cluster[1], "backup", "restic");
    change(&cluster[1], &["release", "backup"]);
    change(&cluster[1], &["mkdir", "backup/locks/released"]);
}

#[test]
fn an_unrelated_folder_hides_no_repository_from_a_third_machine() {
    let (cluster, work) = (machines(3, &[]), ScratchDir::new("namesake"));
    restic_init(&cluster[0]);
    let snapshot = restic_save(&cluster[0], "snapshots", "monday");
    write(&work.join("backup/a"), "a");
    change(&cluster[1], &["add", "--name", "backup", utf8(&work.join("backup"))]);
    assert_ne!(cluster[2].run(["cat", "--fresh", "backup/a"]).code, 0, "the name is ambiguous");
    let response = DriveClient::new(&cluster[2]).request("GET", &format!("/restic/{snapshot}"), &[], b"");
    assert_eq!(response.text(), "monday");
}

#[test]
fn an_empty_folder_replaces_no_content_unless_that_is_allowed() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("empty"));
    write(&work.join("old/docs/a"), "a");
    fs::create_dir_all(work.join("new/docs/subfolder")).expect("create dir");
    change(&cluster[0], &["sync", utf8(&work.join("old/docs"))]);
    let empty = work.join("new/docs");
    for command in
        [&["sync"][..], &["sync", "--replace"], &["add", "--name", "docs"], &["add", "--name", "docs", "--replace"]]
    {
        let message = cluster[1].run_json([command, &[utf8(&empty)]].concat()).failure(6, "refused");
        assert!(message.contains("empty"), "{command:?}: {message}");
        assert_eq!(cat(&cluster[1], "docs/a"), "a");
    }
    assert!(cluster[1].json_lines(["sync"]).is_empty());
    change(&cluster[1], &["sync", "--replace", "--allow-empty", utf8(&empty)]);
    cluster[0].wait_for_file("docs/a", None);
}

#[test]
fn a_lock_claims_a_name_for_its_drive() {
    let cluster = machines(2, &[]);
    change(&cluster[0], &["mkdir", "team"]);
    put(&cluster[0], "team/doc", "base");
    let locked = DriveClient::new(&cluster[0]).dav("LOCK team/doc", &[], LOCK, 200);
    assert!(DriveClient::new(&cluster[1]).dav("LOCK team/doc", &[], LOCK, 403).text().contains("laptop"));

    // A drive that has changed nothing releases its claim on the name when its last lock is released.
    DriveClient::new(&cluster[0]).dav("UNLOCK team/doc", &[("Lock-Token", locked.header("lock-token"))], "", 204);
    DriveClient::new(&cluster[1]).dav("LOCK team/doc", &[], LOCK, 200);
}

#[test]
fn a_drive_accepts_every_way_in_and_all_readers_see_its_writes() {
    let (node, work) = (alone(&[]), ScratchDir::new("ways"));
    let drive = DriveClient::new(&node);
    drive.dav("MKCOL docs", &[], "", 201);
    drive.dav("PUT docs/a", &[], "a", 201);
    assert_eq!(cat(&node, "docs/a"), "a");
    drive.dav("PUT docs/b", &[], "b", 201);
    change(&node, &["mv", "docs/b", "docs/c"]);
    drive.dav("PUT docs/d", &[], "d", 201);
    assert_eq!(node.json_lines(["ls"])[0]["size"], 3);
    drive.dav("PUT docs/e", &[], "e", 201);
    node.get("docs", &work.join("docs"));
    write(&work.join("docs/f"), "f");
    change(&node, &["add", "--name", "docs", utf8(&work.join("docs"))]);
    for (file, content) in [("a", "a"), ("c", "b"), ("e", "e"), ("f", "f")] {
        assert_eq!(drive.dav(&format!("GET docs/{file}"), &[], "", 200).text(), content);
    }
}
