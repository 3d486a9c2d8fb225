//! Tests the WebDAV frontend with individual requests. Where a test's comment has a link, it leads to a trace of the
//! real client, whose sequence of requests the test follows. The traces show few headers, so most headers are taken
//! from RFC 4918.

use std::collections::HashMap;

use p2p_tests::{drive::DriveClient, http::request, process::Daemon};

use super::{
    NODE,
    shared_names::{machines, versions},
};

pub const LOCK: &str = r#"<?xml version="1.0" encoding="utf-8"?><D:lockinfo xmlns:D="DAV:">
    <D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype>
    <D:owner><D:href>someone</D:href></D:owner></D:lockinfo>"#;
const TIMES: &str = r#"<?xml version="1.0" encoding="utf-8" ?>
    <D:propertyupdate xmlns:D="DAV:" xmlns:Z="urn:schemas-microsoft-com:"><D:set><D:prop>
    <Z:Win32LastModifiedTime>Sun, 03 May 2020 10:00:00 GMT</Z:Win32LastModifiedTime>
    <Z:Win32FileAttributes>00000020</Z:Win32FileAttributes></D:prop></D:set></D:propertyupdate>"#;
const DEPTH_0: (&str, &str) = ("Depth", "0");

/// Starts a daemon whose drive has the empty folder `docs`.
pub fn drive() -> (Daemon, DriveClient) {
    let node = NODE.daemon().arguments(["--replicas", "1"]).start();
    let client = DriveClient::with_password(&node, "drive");
    client.dav("MKCOL docs", &[], "", 201);
    (node, client)
}

/// Locks a path, and returns the token and an `If` header with it.
#[track_caller]
fn lock(client: &DriveClient, path: &str, status: u16) -> (String, String) {
    let response = client.dav(&format!("LOCK {path}"), &[DEPTH_0, ("Timeout", "Second-600")], LOCK, status);
    (response.header("lock-token").to_owned(), format!("({})", response.header("lock-token")))
}

/// Waits until a file in `docs` has this content, and checks that the file is not empty in any version.
#[track_caller]
fn assert_never_empty(node: &Daemon, file: &str, content: &str) {
    node.wait_for_file(&format!("docs/{file}"), Some(content));
    for version in versions(node, "docs") {
        let read = node.run(["cat", &format!("docs@{version}/{file}")]);
        assert!(read.code == 4 || !read.text().is_empty(), "{read}");
    }
}

/// Sends requests for files in `docs`, written like `MOVE from to = 201`, and supplies the tokens of earlier locks as a
/// real client would. The third word of a `PUT` is its content. Like Windows Explorer, it sends `LOCK` without a
/// `Depth` header.
#[track_caller]
fn replay(client: &DriveClient, requests: &str) {
    let mut tokens = HashMap::<&str, String>::new();
    for request in requests.split(';') {
        let (words, status) = request.split_once('=').expect("a status");
        let words: Vec<_> = words.split_whitespace().collect();
        let (method, file, argument) = (words[0], words[1], words.get(2).copied().unwrap_or_default());
        let (header, body) = match method {
            "LOCK" => (("Timeout", "Second-3600".to_owned()), LOCK),
            "UNLOCK" => (("Lock-Token", tokens.remove(file).expect("a lock")), ""),
            "MOVE" => (("Destination", format!("http://{}/dav/docs/{argument}", client.address)), ""),
            "PROPFIND" => (("Depth", "0".to_owned()), ""),
            "PROPPATCH" => (("Translate", "f".to_owned()), TIMES),
            _ => (("Translate", "f".to_owned()), argument),
        };
        let condition = tokens.get(file).map(|token| format!("({token})"));
        let headers = [(header.0, &*header.1)].into_iter().chain(condition.as_deref().map(|text| ("If", text)));
        let status = status.trim().parse().expect("a number");
        let response = client.dav(&format!("{method} docs/{file}"), &headers.collect::<Vec<_>>(), body, status);
        match method {
            "LOCK" => drop(tokens.insert(file, response.header("lock-token").to_owned())),
            "MOVE" | "DELETE" => drop(tokens.remove(file)),
            "PROPPATCH" => assert!(!response.text().contains("HTTP/1.1 4"), "{}", response.text()),
            _ => {}
        }
    }
}

/// Follows the traces of Finder in <https://github.com/owncloud/core/issues/24753> and
/// <https://github.com/pydio/pydio-core/issues/581>.
#[test]
fn finder_writes_attributes_into_a_file_beside() {
    let (node, client) = drive();
    replay(
        &client,
        "PROPFIND a.jpg = 404; PUT a.jpg = 201; PROPFIND ._a.jpg = 404; LOCK a.jpg = 200; PROPFIND ._. = 404;
         PUT ._a.jpg = 201; LOCK ._a.jpg = 200; UNLOCK ._a.jpg = 204; LOCK ._a.jpg = 200; GET ._a.jpg = 200;
         PUT a.jpg picture = 204; PUT ._a.jpg attributes = 204; UNLOCK ._a.jpg = 204; UNLOCK a.jpg = 204",
    );
    assert_never_empty(&node, "a.jpg", "picture");
}

#[test]
fn finder_puts_an_empty_file_first_which_makes_no_version() {
    let (node, client) = drive();
    assert_eq!(client.dav("OPTIONS ", &[], "", 200).header("dav"), "1, 2");
    let quota = r#"<D:propfind xmlns:D="DAV:"><D:prop><D:quota-available-bytes/><D:quota/></D:prop></D:propfind>"#;
    assert!(client.dav("PROPFIND ", &[DEPTH_0], quota, 207).text().contains("quota-available-bytes>"));
    // Finder sends accented letters in decomposed form (NFD).
    let path = "docs/Re%CC%81sume%CC%81.txt";
    client.dav(&format!("PROPFIND {path}"), &[DEPTH_0], "", 404);
    client.dav(&format!("PUT {path}"), &[("Content-Length", "0")], "", 201);
    client.dav("PUT docs/._Re%CC%81sume%CC%81.txt", &[], "attributes", 201);
    let (token, condition) = lock(&client, path, 200);
    client.dav(&format!("PUT {path}"), &[], "another client's", 423);
    let headers = [("If", &*condition), ("Transfer-Encoding", "chunked"), ("X-Expected-Entity-Length", "7")];
    client.dav(&format!("PUT {path}"), &headers, "3\r\ncon\r\n0\r\n\r\n", 400);
    client.dav(&format!("PUT {path}"), &headers, "7\r\ncontent\r\n0\r\n\r\n", 204);
    client.dav(&format!("UNLOCK {path}"), &[("Lock-Token", &token)], "", 204);
    assert_eq!(client.dav("GET docs/R%C3%A9sum%C3%A9.txt", &[("Range", "bytes=3-")], "", 206).text(), "tent");
    assert_never_empty(&node, "Résumé.txt", "content");
}

/// Follows the trace of Windows Explorer in <https://github.com/mar10/wsgidav/issues/112>, and for the second file the
/// trace in <https://github.com/haiwen/seafdav/pull/99>.
#[test]
fn explorer_sets_the_times_of_what_it_copies() {
    let (node, client) = drive();
    assert_eq!(request(client.address, "OPTIONS", "/", &[], b"").header("ms-author-via"), "DAV");
    replay(
        &client,
        "PROPFIND a.jpg = 404; PUT a.jpg = 201; LOCK a.jpg = 200; PROPPATCH a.jpg = 207; HEAD a.jpg = 200;
         PUT a.jpg picture = 204; PROPPATCH a.jpg = 207; UNLOCK a.jpg = 204;
         PUT b.jpg = 201; LOCK b.jpg = 200; DELETE b.jpg = 204; PUT b.jpg other = 201; LOCK b.jpg = 200",
    );
    assert_never_empty(&node, "a.jpg", "picture");
    assert_never_empty(&node, "b.jpg", "other");
    assert!(client.dav("PROPFIND docs", &[("Depth", "1")], "", 207).text().contains("03 May 2020 10:00:00"));
}

/// Follows the trace of Excel in <https://github.com/nextcloud/server/issues/9790> up to the last lock. The moves after
/// that were added to complete the save.
#[test]
fn excel_locks_every_file_that_it_writes_or_moves() {
    let (node, client) = drive();
    replay(
        &client,
        "PUT a.xlsx first = 201; LOCK a.xlsx = 200; PROPFIND ~$a.xlsx = 404; PUT ~$a.xlsx = 201; LOCK ~$a.xlsx = 200;
         PROPPATCH ~$a.xlsx = 207; PROPFIND a.xlsx = 207; PUT new.tmp = 201; LOCK new.tmp = 200;
         PUT new.tmp second = 204; PROPPATCH new.tmp = 207; UNLOCK new.tmp = 204; UNLOCK a.xlsx = 204;
         PROPFIND old.tmp = 404; PROPFIND new.tmp = 207; LOCK new.tmp = 200;
         MOVE a.xlsx old.tmp = 201; MOVE new.tmp a.xlsx = 201; LOCK a.xlsx = 200; DELETE old.tmp = 204",
    );
    assert_never_empty(&node, "a.xlsx", "second");
}

#[test]
fn an_office_program_saves_aside_and_moves_over() {
    let (node, client) = drive();
    let tag = client.dav("PUT docs/letter.docx", &[], "first", 201).header("etag").to_owned();
    node.wait_for_file("docs/letter.docx", Some("first"));
    let (_, condition) = lock(&client, "docs/letter.docx", 200);
    let to = |file: &str| format!("http://{}/dav/docs/{file}", client.address);
    client.dav("PUT docs/~$letter.docx", &[], "owner", 201);
    client.dav("PUT docs/~WRD0001.tmp", &[], "second", 201);
    client.dav("MOVE docs/~WRD0001.tmp", &[("Destination", &to("letter.docx"))], "", 423);
    client.dav("MOVE docs/letter.docx", &[("Destination", &to("~WRL0002.tmp")), ("If", &condition)], "", 201);
    client.dav("MOVE docs/~WRD0001.tmp", &[("Destination", &to("letter.docx")), ("Overwrite", "F")], "", 201);
    client.dav("DELETE docs/~WRL0002.tmp", &[], "", 204);
    client.dav("DELETE docs/~$letter.docx", &[], "", 204);
    client.dav("PUT docs/letter.docx", &[("If-Match", &tag)], "based on the first", 412);
    assert_never_empty(&node, "letter.docx", "second");
    node.wait_for_file("docs/~$letter.docx", None);
}

#[test]
fn one_machine_writes_a_name_until_it_is_released() {
    let cluster = machines(2, &["--replicas", "2"]);
    let [laptop, nas] = [0, 1].map(|index| DriveClient::new(&cluster[index]));
    laptop.dav("MKCOL docs", &[], "", 201);
    laptop.dav("PUT docs/file", &[], "text", 201);
    cluster[1].wait_for_file("docs/file", Some("text"));
    assert_eq!(nas.dav("GET docs/file", &[], "", 200).text(), "text");
    assert!(nas.dav("PUT docs/file", &[], "other", 403).text().contains("laptop"));
    cluster[1].run(["release", "docs"]).ok();
    nas.dav("PUT docs/file", &[], "other", 204);
    cluster[0].wait_for_file("docs/file", Some("other"));
    assert!(laptop.dav("DELETE docs/file", &[], "", 403).text().contains("nas"));

    nas.dav("MOVE docs", &[("Destination", "/dav/papers")], "", 201);
    nas.dav("DELETE papers", &[], "", 204);
    cluster[0].run(["restore", "papers"]).ok();
    cluster[0].wait_for_file("papers/file", Some("other"));
}

#[test]
fn unpublished_writes_are_applied_once_after_a_kill() {
    let (mut node, client) = drive();
    client.dav("PUT docs/a", &[], "first", 201);
    client.dav("MOVE docs/a", &[("Destination", "/dav/docs/b")], "", 201);
    client.dav("PUT docs/a", &[], "second", 201);
    for _ in 0..2 {
        node.kill();
        node.restart();
        let client = DriveClient::new(&node);
        assert_eq!(
            ["a", "b"].map(|file| client.dav(&format!("GET docs/{file}"), &[], "", 200).text()),
            ["second", "first"]
        );
        node.wait_for_file("docs/a", Some("second"));
    }
}

/// Sets properties of a file with `PROPPATCH`, and then returns the properties that rclone would query.
#[track_caller]
fn patch(client: &DriveClient, path: &str, properties: &str) -> String {
    let spaces = r#"xmlns="DAV:" xmlns:o="http://owncloud.org/ns""#;
    let update = format!("<propertyupdate {spaces}><set><prop>{properties}</prop></set></propertyupdate>");
    assert!(!client.dav(&format!("PROPPATCH {path}"), &[], update, 207).text().contains("HTTP/1.1 4"));
    let query = format!("<propfind {spaces}><prop><getlastmodified/><o:checksums/></prop></propfind>");
    client.dav(&format!("PROPFIND {path}"), &[DEPTH_0], query, 207).text()
}

#[test]
fn checksums_survive_a_new_time_and_end_with_the_content() {
    const SHA1: &str = "SHA1:11f6ad8ec52a2984abaafd7c3b516503785c2072";
    const MD5: &str = "MD5:9dd4e461268c8034f5c8564e155c67a6";
    let (_node, client) = drive();
    client.dav("PUT docs/f", &[("OC-Checksum", SHA1)], "x", 201);
    for given in [SHA1, "sha1:00", ""] {
        let properties =
            format!("<lastmodified>0</lastmodified><o:checksums><o:checksum>{given}</o:checksum></o:checksums>");
        assert!(patch(&client, "docs/f", &properties).contains(&format!(">{SHA1} {MD5}<")), "{given}");
    }
    for wrong in [SHA1, MD5] {
        client.dav("PUT docs/f", &[("OC-Checksum", wrong)], "y", 400);
    }
    client.dav("PUT docs/f", &[], "y", 204);
    assert!(!patch(&client, "docs/f", "<lastmodified>0</lastmodified>").contains("MD5"));
}

#[test]
fn dates_before_1970_are_shown_set_and_compared() {
    const MOON: &str = "Sun, 20 Jul 1969 12:00:00 GMT";
    let (_node, client) = drive();
    assert_eq!(client.dav("PUT docs/f", &[("X-OC-Mtime", "-14212800")], "x", 201).header("last-modified"), MOON);
    client.dav("GET docs/f", &[("If-Modified-Since", MOON)], "", 304);
    for (given, shown) in [
        ("Sat, 06 Jan 1872 08:00:00 GMT", "Sat, 06 Jan 1872 08:00:00 GMT"),
        ("Sun Nov  6 08:49:37 1994", "Sun, 06 Nov 1994 08:49:37 GMT"),
        ("-9223372036854775808", "Mon, 01 Jan 0001 00:00:00 GMT"),
        ("9223372036854775807", "Dec 9999"),
    ] {
        assert!(patch(&client, "docs/f", &format!("<lastmodified>{given}</lastmodified>")).contains(shown), "{given}");
    }
}

#[test]
fn a_proxy_may_put_the_drive_below_a_prefix() {
    let (_node, client) = drive();
    // Each case has the drive's root path as the client sees it, the same path as the daemon sees it, and the header
    // that the proxy adds.
    for (outside, inside, added) in [
        ("/my%20store/dav", "/dav", ("X-Forwarded-Prefix", "/my%20store/")),
        ("/a/b/dav", "/dav", ("X-Forwarded-Prefix", "/a, /b")),
        ("/dav/dav", "/dav", ("X-Forwarded-Prefix", "/dav")),
        ("/store/dav", "/store/dav", ("Via", "1.1 proxy")),
        ("/store/dav", "/store/dav", ("X-Forwarded-Prefix", "/store")),
        ("/files", "/dav", ("X-Original-URI", "/files/PATH")),
    ] {
        let send = |method: &str, path: &str, headers: &[(&str, &str)], body: &str, status: u16| {
            let value = added.1.replace("PATH", path);
            let headers = [headers, &[(added.0, &*value)]].concat();
            let response = client.request(method, &format!("{inside}/{path}"), &headers, body.as_bytes());
            assert_eq!(response.status, status, "{method} below {outside}: {}", response.text());
            response
        };
        let href = |path: &str| format!("<D:href>{outside}/{path}</D:href>");
        let locked = send("LOCK", "docs/a", &[], LOCK, 201);
        assert!(locked.text().contains(&href("docs/a")), "{}", locked.text());
        assert!(send("PROPFIND", "", &[("Depth", "1")], "", 207).text().contains(&href("docs/")));
        let listing = send("PROPFIND", "docs/", &[("Depth", "1")], "", 207).text();
        assert_eq!(listing.matches(&href("docs/a")).count(), 2, "the entry and its lock: {listing}");
        let condition = format!("<https://nas.example{outside}/docs/a> ({})", locked.header("lock-token"));
        assert!(send("PROPPATCH", "docs/a", &[("If", &condition)], TIMES, 207).text().contains(&href("docs/a")));
        let to = format!("https://nas.example{outside}/docs/b");
        send("MOVE", "docs/a", &[("If", &condition), ("Destination", &to)], "", 201);
        client.dav("DELETE docs/b", &[], "", 204);
    }
    assert!(client.dav("COPY docs", &[("Destination", "/store/dav/b")], "", 502).text().contains("X-Forwarded-Prefix"));
    assert_eq!(client.request("GET", "/store/restic/backup/config", &[], b"").status, 401);
    assert_eq!(client.request("GET", "/store/api/v1/status", &[], b"").status, 401);
}
