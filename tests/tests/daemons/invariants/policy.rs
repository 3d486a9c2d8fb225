//! Tests that a name's settings, such as retention and copies, are stored in its versions and apply to every writer,
//! and that replaced or removed files can be restored.

use std::fs;

use p2p_tests::{
    drive::DriveClient,
    process::{ScratchDir, text, utf8},
};

use super::{
    super::shared_names::{machines, save, versions},
    alone, cat, change, put, write,
};

#[test]
fn every_writer_inherits_the_policy_of_a_name() {
    let (mut cluster, work) = (machines(2, &["--replicas", "1"]), ScratchDir::new("policy"));
    let folder = work.join("docs");
    write(&folder.join("text"), "0");
    change(&cluster[0], &["add", "--name", "docs", "--keep", "0", "--replicas", "2", "--preserve", utf8(&folder)]);
    (1..12).for_each(|number| drop(save(&cluster[0], "docs", &folder, &number.to_string())));

    // Wipe the machine, keeping only its identity and its network membership.
    cluster[0].terminate();
    for entry in fs::read_dir(cluster[0].data_dir()).expect("list").map(|entry| entry.expect("list").path()) {
        if !entry.ends_with("identity.key") && !entry.ends_with("network.toml") {
            fs::remove_dir_all(&entry).or_else(|_| fs::remove_file(&entry)).expect("remove");
        }
    }
    let nas = cluster[1].listen()[0].clone();
    cluster[0].restart();
    cluster[0].run(["connect", &nas]).ok();
    cluster[0].wait_for_file("docs/text", Some("11"));
    // The machine has lost the folder's base. An add of equal content restores it, and makes no version.
    change(&cluster[0], &["add", "--name", "docs", utf8(&folder)]);
    save(&cluster[0], "docs", &folder, "12");
    cluster[1].wait_for_file("docs/text", Some("12"));
    cluster[1].get("docs", &work.join("copy"));
    save(&cluster[1], "docs", &work.join("copy"), "13");
    DriveClient::new(&cluster[0]).dav("PUT docs/y", &[], "y", 201);
    assert_eq!(versions(&cluster[0], "docs").len(), 15);

    assert_eq!(cluster[1].json(["stat", "docs"])["replicas"]["wanted"], 2);
    let hash = |options: &[&str]| cluster[1].run([&["add", "--only-hash", utf8(&work.join("copy"))], options].concat());
    assert_eq!(text(&cluster[1].json(["stat", "docs@14"])["cid"]), hash(&["--preserve"]).text().trim());
    let added = cluster[0].json(["add", utf8(&work.join("copy")), "--into", "docs"]);
    assert_eq!(text(&added["cid"]), hash(&["--preserve"]).text().trim());
    let plain = cluster[1].json(["add", "--name", "docs", "--replace", "--no-preserve", utf8(&work.join("copy"))]);
    assert_eq!(text(&plain["cid"]), hash(&[]).text().trim());
}

#[test]
fn a_replaced_or_removed_file_stays_for_the_trash_period() {
    let (node, work) = (alone(&[]), ScratchDir::new("replaced"));
    // Snapshots are kept only once a folder has more than eight chunks.
    (0..10).for_each(|number| write(&work.join(format!("photos/{number}")), &number.to_string()));
    change(&node, &["add", "--name", "photos", utf8(&work.join("photos"))]);
    assert!(!put(&node, "photos/picture", "wedding").to_string().contains("replaced"));
    assert!(put(&node, "photos/picture", "holiday").to_string().contains("replaced"));
    change(&node, &["rm", "photos/0"]);
    (0..11).for_each(|number| drop(put(&node, &format!("photos/new {number}"), "new")));
    assert_eq!(versions(&node, "photos").len(), 15, "every version stays for a day");
    assert_eq!(cat(&node, "photos@2/picture"), "wedding");

    change(&node, &["add", "--name", "photos", "--keep", "1", utf8(&work.join("photos"))]);
    assert_eq!(versions(&node, "photos"), [16], "an explicit count drops the snapshots too");
}

#[test]
fn a_restore_lowers_neither_encryption_nor_copies() {
    let (node, work) = (alone(&[]), ScratchDir::new("restore"));
    let (folder, file) = (work.join("docs"), work.join("docs/a"));
    write(&file, "a");
    change(&node, &["add", "--name", "docs", utf8(&folder)]);
    change(&node, &["add", "--name", "docs", "--encrypt", "--replicas", "2", utf8(&folder)]);
    assert!(change(&node, &["restore", "docs@1"]).stderr.contains("not encrypted"));
    assert_eq!(node.json(["stat", "docs"])["replicas"]["wanted"], 2);
    change(&node, &["rm", "docs/a"]);
    assert!(node.run_json(["add", utf8(&file), "--into", "docs"]).failure(6, "refused").contains("encrypted"));
    DriveClient::new(&node).dav("PUT docs/b", &[], "b", 403);
    change(&node, &["add", "--name", "docs", "--replace", utf8(&folder)]);
    let history = node.json_lines(["history", "docs"]);
    assert_eq!(text(&history[0]["kind"]), text(&history[3]["kind"]));
    put(&node, "docs/b", "b");
}
