//! Tests requests that exceed the documented limits or use a wrong address. Each must be refused immediately, with the
//! reason.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use p2p_tests::{drive::DriveClient, http::request};

use super::webdav::{LOCK, drive};

#[test]
fn restic_stops_at_a_wrong_address() {
    let (node, _) = drive();
    let client = DriveClient::with_password(&node, "restic");
    for (method, path, cause) in [
        ("HEAD", "laptop/home/config", "cannot contain a slash"),
        ("HEAD", "laptop/data/config", "cannot contain a slash"),
        ("POST", "laptop/home/?create=true", "cannot contain a slash"),
        ("HEAD", "config", "/restic/NAME/"),
        ("POST", "?create=true", "/restic/NAME/"),
        ("HEAD", "a%2Fb/config", "not a valid"),
        ("POST", "a%0Ab/?create=true", "not allowed"),
        ("POST", "a%20/?create=true", "space"),
        ("HEAD", &format!("{}/config", "a".repeat(32_000)), "the limit is 255"),
        ("DELETE", "backup/", "p2p-node rm"),
    ] {
        let response = client.request(method, &format!("/restic/{path}"), &[], b"");
        assert!(response.status == 403 && response.reason.contains(cause), "{path:.40}: {}", response.reason);
    }
}

#[test]
fn a_refusal_reaches_a_client_that_is_still_sending() {
    let (node, client) = drive();
    let token = format!("Authorization: Bearer {}", DriveClient::new(&node).password);
    let film = vec![b'x'; 30 << 20];
    for (line, headers, cause) in [
        ("PUT /dav/docs/film", "Host: localhost".to_owned(), "401 Unauthorized: Any user name"),
        ("POST /restic/backup/config", "Host: localhost".to_owned(), "--password restic"),
        ("PUT /dav/docs/film", "Host: nas.lan".to_owned(), "--http-origin"),
        ("PUT /dav/docs/film", "Host: localhost\r\nOrigin: null".to_owned(), "other sites"),
        ("PUT /dav/docs/no/film", format!("Host: localhost\r\n{token}"), "the folder docs/no does not exist"),
        ("POST /api/v1/upload", format!("Host: localhost\r\n{token}"), "400"),
    ] {
        let mut stream = TcpStream::connect(client.address).expect("connect");
        write!(stream, "{line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", film.len())
            .expect("write");
        stream.write_all(&film).expect(line);
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect(line);
        assert!(answer.lines().next().is_some_and(|status| status.contains(cause)), "{answer}");
    }
}

#[test]
fn no_request_multiplies_the_size_of_an_answer() {
    let (_node, client) = drive();
    client.dav("PUT docs/f", &[], "x", 201);
    let many: String = (0..1000).map(|number| format!("<x:a{number}/>")).collect();
    let spaces = format!(r#"xmlns="DAV:" xmlns:x="{}""#, "u".repeat(50_000));
    for (method, body) in [
        ("PROPFIND", format!("<propfind {spaces}><prop>{many}</prop></propfind>")),
        ("PROPPATCH", format!("<propertyupdate {spaces}><remove><prop>{many}</prop></remove></propertyupdate>")),
        ("LOCK", format!("<lockinfo {spaces}><owner>{many}</owner></lockinfo>")),
    ] {
        client.dav(&format!("{method} docs/f"), &[], body, 413);
    }
    for _ in 0..100 {
        client.dav("LOCK docs/f", &[], LOCK.replace("exclusive", "shared").replace("someone", &"o".repeat(1900)), 200);
    }
    let repeated = format!(r#"<propfind xmlns="DAV:"><prop>{}</prop></propfind>"#, "<lockdiscovery/>".repeat(1000));
    assert!(client.dav("PROPFIND docs/f", &[], repeated, 207).body.len() < 64 << 10);
}

#[test]
fn long_names_paths_and_references_are_refused_everywhere() {
    let (node, client) = drive();
    let token = format!("Bearer {}", DriveClient::new(&node).password);
    let headers = [("Authorization", &*token), ("Content-Type", "application/json")];
    let deep = format!("docs/{}x", "a/".repeat(2048));
    for (reference, cause) in
        [("a".repeat(256), "the limit is 255"), (deep, "the limit is 4096"), ("a".repeat(20_000), "the limit is")]
    {
        for command in ["cat", "ls", "stat", "history", "pin", "unpin", "rm", "restore", "mkdir", "release", "verify"] {
            let refused = node.run([command, &reference]);
            assert!(refused.code == 2 && refused.stderr.contains(cause), "{command}: {:.200}", refused.stderr);
        }
        for response in [
            client.dav(&format!("PROPFIND {reference}"), &[], "", 400),
            client.dav(&format!("PUT {reference}"), &[], "x", 400),
            client.dav("COPY docs", &[("Destination", &format!("/dav/{reference}"))], "", 400),
            request(client.address, "GET", &format!("/content/{reference}"), &headers, b""),
            request(client.address, "POST", &format!("/api/v1/upload?job=a&into={reference}"), &headers, b""),
        ] {
            assert!(response.status == 400 && response.text().contains(cause), "{:.200}", response.text());
        }
    }
    // If the daemon's work were quadratic in the length of the reference, these requests would time out.
    for piece in ["a", "#z", "\u{301}\u{316}"] {
        let body = format!(r#"{{"references":["{}"]}}"#, piece.repeat(900_000));
        let response = request(client.address, "POST", "/api/v1/rm", &headers, body.as_bytes());
        assert!(response.status == 400 && response.body.len() < 1000, "{:.200}", response.text());
    }
    // The longest name can be read with a version, and in its decomposed form.
    let longest = format!("{}a", "\u{e9}".repeat(127));
    node.run(["mkdir", &longest]).ok();
    node.run(["ls", &format!("{}@1", longest.replace('\u{e9}', "e\u{301}"))]).ok();
}
