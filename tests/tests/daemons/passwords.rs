//! Tests that each password grants access to only one frontend. The drive password grants access to files, the restic
//! password to repositories, and the dashboard token to everything.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use p2p_tests::{
    drive::DriveClient,
    http::request,
    process::{Daemon, ScratchDir, TIMEOUT},
};

use super::{NODE, shared_names::versions};

/// The SHA-256 digest of `x`, and so restic's name for a file with that content.
const ID: &str = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";

fn append_only_node() -> Daemon {
    NODE.daemon().arguments(["--replicas", "1", "--append-only"]).start()
}

/// Adds the next version of `name`, with `files` that all have the content `x`.
fn add(node: &Daemon, name: &str, files: &[&str], options: &[&str]) {
    let work = ScratchDir::new("passwords");
    for file in files {
        fs::create_dir_all(work.join(file).parent().expect("a folder")).expect("create dir");
        fs::write(work.join(file), "x").expect("write");
    }
    node.run([&["add", "--name", name, work.path().to_str().expect("UTF-8")], options].concat()).ok();
}

#[track_caller]
fn restic(client: &DriveClient, line: &str, status: u16) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let body: &[u8] = if method == "POST" { b"x" } else { b"" };
    let response = client.request(method, &format!("/restic/{}", path.replace("ID", ID)), &[], body);
    assert_eq!(response.status, status, "{line}: {}", response.text());
}

fn init(client: &DriveClient, name: &str) {
    restic(client, &format!("HEAD {name}/config"), 404);
    for path in ["?create=true", "keys/ID", "config"] {
        restic(client, &format!("POST {name}/{path}"), 200);
    }
}

/// Returns whether the client's secret grants access to each of: the drive, restic, the commands, the join code and the
/// login.
fn opens(client: &DriveClient) -> [bool; 5] {
    let bearer = format!("Bearer {}", client.password);
    let cookie = format!("p2p-node-{}={}", client.address.port(), client.password);
    let login = format!("/login?token={}", client.password);
    ["/dav/", "/restic/backup/config", "/api/v1/status", "/join.svg", &login].map(|path| {
        let with = |header| request(client.address, "GET", path, &[header], b"").status;
        let statuses =
            [client.request("GET", path, &[], b"").status, with(("Authorization", &bearer)), with(("Cookie", &cookie))];
        statuses.iter().any(|status| !matches!(status, 401 | 403))
    })
}

#[test]
fn each_secret_opens_its_part_until_the_token_is_replaced() {
    let mut node = append_only_node();
    let clients = |node: &Daemon| ["drive", "restic", "api"].map(|scope| DriveClient::with_password(node, scope));
    let expected = [[true, false, false, false, false], [false, true, false, false, false], [true; 5]];
    let old = clients(&node);
    assert_eq!(old.each_ref().map(opens), expected);
    assert_eq!(node.run(["web", "--password"]).ok().text().trim(), old[0].password);
    assert_eq!(DriveClient::with_password(&node, "all").password, old[2].password);
    assert_eq!(old[2].request("GET", "/api/v1/status", &[], b"").status, 401, "browsers resend Basic passwords");
    assert_ne!(old[1].request("GET", "/restic/../dav/", &[], b"").status, 200);

    let mut live = TcpStream::connect(old[2].address).expect("connect");
    live.set_read_timeout(Some(TIMEOUT)).expect("set timeout");
    let head = format!("Host: {}\r\nAuthorization: Bearer {}", old[2].address, old[2].password);
    write!(live, "GET /api/v1/live HTTP/1.1\r\n{head}\r\n\r\n").expect("write");
    let mut status = [0; 12];
    live.read_exact(&mut status).expect("read");
    assert_eq!(&status, b"HTTP/1.1 200");

    let link = node.run(["web", "--new-token"]).ok().text();
    // The live stream must have been closed. It sends an update every second, so a stream that stayed open would reach
    // the byte limit.
    assert!(live.take(1 << 16).read_to_end(&mut Vec::new()).is_ok_and(|bytes| bytes < 1 << 16));
    for _ in 0..2 {
        let new = clients(&node);
        assert!(link.contains(&new[2].password));
        assert_eq!(new.each_ref().map(opens), expected);
        assert_eq!(old.clone().map(|old| opens(&DriveClient { address: new[0].address, ..old })), [[false; 5]; 3]);
        node.kill();
        node.restart();
    }
}

#[test]
fn restic_opens_no_other_name() {
    let node = append_only_node();
    let client = DriveClient::with_password(&node, "restic");
    let key = format!("keys/{ID}");
    for draft in ["one", "two", "three"] {
        add(&node, "docs", &[draft], &[]);
    }
    add(&node, "kube", &["config", "data/salaries.ods"], &["--encrypt"]);
    add(&node, "ssh", &["config", "keys/id_ed25519"], &[]);
    add(&node, "mixed", &["config", &key, "diary"], &[]);
    add(&node, "emptied", &["diary"], &[]);
    node.run(["rm", "emptied/diary"]).ok();
    for name in ["docs", "docs@1", "kube", "ssh", "mixed", "emptied"] {
        for line in ["GET config", "GET data/", "GET keys/ID", "POST ?create=true", "POST locks/ID", "DELETE locks/ID"]
        {
            restic(&client, &line.replace(' ', &format!(" {name}/")), 403);
        }
    }
    assert_eq!(versions(&node, "docs").len(), 3);

    add(&node, "from-disk", &["config", &key], &[]);
    restic(&client, "GET from-disk/config", 200);
    node.run(["mkdir", "prepared"]).ok();
    init(&client, "prepared");
    // A name in the trash can be used for a new repository, and its old versions stay in the trash.
    node.run(["rm", "docs"]).ok();
    init(&client, "docs");
    restic(&client, "POST docs/snapshots/ID", 200);
    node.run(["restore", "docs@1"]).ok();
    node.wait_for_file("docs/one", Some("x"));
}

#[test]
fn the_drive_changes_no_repository() {
    let node = append_only_node();
    let [drive, backup, owner] = ["drive", "restic", "api"].map(|scope| DriveClient::with_password(&node, scope));
    init(&backup, "backup");
    drive.dav("MKCOL docs", &[], "", 201);
    drive.dav("PUT docs/file", &[], "other", 201);
    for _ in ["with its writer", "released"] {
        for line in ["DELETE backup", "DELETE backup/config", "PUT backup/config", "MKCOL backup/new"] {
            drive.dav(line, &[], "", 403);
        }
        drive.dav("MOVE backup", &[("Destination", "/dav/gone")], "", 403);
        drive.dav("COPY docs/file", &[("Destination", "/dav/backup/config")], "", 403);
        assert_eq!(drive.dav("GET backup/config", &[], "", 200).text(), "x");
        node.run(["release", "backup"]).ok();
    }
    restic(&backup, "GET backup/config", 200);
    owner.dav("DELETE backup", &[], "", 204);

    // While a repository is being copied onto the drive, the drive may still add its remaining files.
    drive.dav("MKCOL copied", &[], "", 201);
    drive.dav("MKCOL copied/keys", &[], "", 201);
    drive.dav(&format!("PUT copied/keys/{ID}"), &[], "x", 201);
    node.run(["release", "copied"]).ok();
    drive.dav("PUT copied/config", &[], "x", 201);
}
