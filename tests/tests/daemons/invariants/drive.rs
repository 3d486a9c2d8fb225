//! Tests that the WebDAV drive gives its clients accurate answers, and that every write that it acknowledges can be
//! published.

use std::os::unix::fs::symlink;

use p2p_tests::{
    drive::DriveClient,
    process::{ScratchDir, TIMEOUT, utf8, wait::check, wait_until},
};

use super::{
    super::shared_names::{machines, versions},
    alone, cat, change, write,
};

#[test]
fn status_is_not_safe_while_a_write_is_only_here() {
    let cluster = machines(2, &["--replicas", "2"]);
    let drive = DriveClient::new(&cluster[0]);
    drive.dav("MKCOL photos", &[], "", 201);
    let status = || cluster[0].json(["status", "--check"]);
    // A write stays unpublished for only two seconds. A slow machine can miss that window, so the check is retried.
    wait_until("a write is seen before it is published", TIMEOUT, || {
        drive.request("PUT", "/dav/photos/1.jpg", &[], b"wedding");
        let status = status();
        assert!(status["safety"]["level"] != "safe" || status["unpublished"]["writes"] == 0, "{status}");
        check(status["unpublished"]["bytes"].as_u64() >= Some(7), status)
    });
    wait_until("it is safe", TIMEOUT, || check(status()["safety"]["level"] == "safe", status()));
    assert_eq!(status()["unpublished"], serde_json::json!({ "writes": 0, "bytes": 0 }));
    assert_eq!(cat(&cluster[1], "photos/1.jpg"), "wedding");
}

#[test]
fn a_move_that_makes_a_path_too_long_is_refused() {
    let node = alone(&[]);
    let (drive, long) = (DriveClient::new(&node), "x".repeat(200));
    let deep = format!("docs/a/{}", [&*long; 20].join("/"));
    change(&node, &["mkdir", "-p", &deep, "other"]);
    drive.dav(&format!("PUT {deep}/f"), &[], "x", 201);
    for to in [format!("docs/{long}"), format!("other/{long}"), long.clone()] {
        drive.dav("MOVE docs/a", &[("Destination", &format!("/dav/{to}"))], "", 400);
    }
    for to in ["docs", "other"] {
        assert!(node.run_json(["mv", "docs/a", &format!("{to}/{long}")]).failure(2, "usage").contains("4096"));
    }
    drive.dav("MOVE docs/a", &[("Destination", "/dav/docs/abc")], "", 201);
    drive.dav("PUT docs/letter", &[], "letter", 201);
    assert_eq!(cat(&node, "docs/letter"), "letter");
}

#[test]
fn content_is_not_overtaken_by_its_placeholder_in_another_unicode_form() {
    let node = alone(&[]);
    let drive = DriveClient::new(&node);
    drive.dav("MKCOL docs", &[], "", 201);
    drive.dav("PUT docs/caf%C3%A9", &[], "", 201);
    drive.dav("PUT docs/cafe%CC%81", &[], "my life", 204);
    wait_until("the journal is empty", TIMEOUT, || check(node.status()["unpublished"]["writes"] == 0, "it is not"));
    assert_eq!(cat(&node, "docs/café"), "my life");
}

#[test]
fn an_unchanged_file_keeps_its_date_when_its_versions_are_gone() {
    let (node, work) = (alone(&[]), ScratchDir::new("dates"));
    let drive = DriveClient::new(&node);
    let add = |content: &str| {
        write(&work.join("notes/plan"), content);
        change(&node, &["add", "--name", "notes", "--keep", "2", utf8(&work.join("notes"))]);
    };
    let date = |file| drive.dav(&format!("HEAD notes/{file}"), &[], "", 200).header("last-modified").to_owned();
    write(&work.join("notes/sub/list"), "list");
    add("0");
    let (first, mut plans) = (date("sub/list"), vec![date("plan")]);
    // Versions are added until they span several seconds. Otherwise all would have the same date as the first.
    wait_until("a later second has a version", TIMEOUT, || {
        add(&plans.len().to_string());
        assert!(!plans.contains(&date("plan")), "other content has another date");
        plans.push(date("plan"));
        assert_eq!(date("sub/list"), first);
        let top = drive.dav("PROPFIND notes", &[("Depth", "0")], "", 207).text();
        check(plans.len() > 3 && !top.contains(&first), "not yet")
    });
    assert!(!versions(&node, "notes").contains(&1));
    assert!(drive.dav("PROPFIND notes/sub", &[("Depth", "1")], "", 207).text().contains(&first));
}

#[test]
fn a_folder_moves_to_the_top_with_its_policy() {
    let (node, work) = (alone(&[]), ScratchDir::new("top"));
    let drive = DriveClient::new(&node);
    write(&work.join("Photos/trip/a"), "a");
    change(&node, &["add", "--name", "Photos", "--encrypt", utf8(&work.join("Photos"))]);
    drive.dav("PUT Photos/trip/b", &[], "b", 201);
    drive.dav("MOVE Photos/trip/b", &[("Destination", "/dav/b")], "", 403);
    drive.dav("MOVE Photos/trip", &[("Destination", "/dav/trip")], "", 201);
    drive.dav("GET Photos/trip", &[], "", 404);
    assert_eq!([cat(&node, "trip/a"), cat(&node, "trip/b")], ["a", "b"]);
    assert!(node.json_lines(["ls"]).iter().all(|name| name["kind"] == "encrypted"));

    drive.dav("MKCOL Photos@2024", &[], "", 201);
    drive.dav("PUT Photos@2024/c", &[], "c", 201);
    assert_eq!(cat(&node, "Photos@2024/c"), "c");
}

#[test]
fn hidden_links_are_not_deleted() {
    let (node, work) = (alone(&[]), ScratchDir::new("links"));
    let drive = DriveClient::new(&node);
    write(&work.join("music/song"), "tune");
    std::fs::create_dir_all(work.join("music/best/ever")).expect("create dir");
    symlink("../../song", work.join("music/best/ever/song")).expect("link");
    change(&node, &["add", "--name", "music", utf8(&work.join("music"))]);
    for line in ["DELETE music/best/ever", "DELETE music/best", "DELETE music", "PUT music/best/ever/song"] {
        assert!(drive.dav(line, &[], "", 403).text().contains("symbolic link"), "{line}");
    }
    drive.dav("DELETE music/best/ever/song", &[], "", 404);
    drive.dav("COPY music/song", &[("Destination", "/dav/music/best")], "", 403);
    drive.dav("MOVE music/best", &[("Destination", "/dav/music/top")], "", 201);
    assert_eq!(node.json_lines(["ls", "music/top/ever"])[0]["kind"], "symlink");
}
