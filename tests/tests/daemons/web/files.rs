//! Tests the HTTP routes of the dashboard's file browser: listings, thumbnails, ZIP downloads and resumable uploads.

use std::{collections::BTreeMap, fs, io::Write as _, net::TcpStream};

use p2p_tests::process::{ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until};
use serde_json::{Value, json};

use super::{DashboardClient, NODE};

/// A GIF of one pixel.
const PICTURE: &[u8] = b"GIF89a\x01\0\x01\0\x80\0\0\xff\0\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";

impl DashboardClient {
    #[track_caller]
    pub(super) fn post(&self, route: &str, body: &Value) -> Vec<Value> {
        let json = [("Content-Type", "application/json")];
        let response = self.request("POST", &format!("/api/v1/{route}"), &json, body.to_string().as_bytes());
        assert_eq!(response.status, 200, "{}", response.text());
        response.json_lines()
    }

    #[track_caller]
    pub(super) fn browse(&self, query: &str) -> Value {
        self.get(&format!("/api/v1/browse?reference={query}")).json_lines().remove(0)
    }

    fn names(&self, query: &str) -> Vec<String> {
        self.browse(query)["entries"].as_array().expect("rows").iter().map(|row| text(&row["name"])).collect()
    }

    /// Uploads a file into the folder `album` in a single request.
    fn send(&self, id: usize, path: &str, content: &[u8]) -> String {
        let address = format!("/api/v1/uploads/{id}?into=album&path={path}&size={}&modified={id}000", content.len());
        assert_eq!(self.request("PUT", &address, &[], content).json_lines()[0]["done"], true);
        id.to_string()
    }

    fn commit(&self, ids: &[String], taken: &str) -> Vec<String> {
        let lines = self.post("uploads", &json!({ "into": "album", "ids": ids, "taken": taken }));
        lines
            .iter()
            .map(|line| format!("{} {}", text(&line["outcome"]), line["stored_as"].as_str().unwrap_or("-")))
            .collect()
    }
}

pub(super) fn unzip(archive: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let archive = rawzip::ZipArchive::from_slice(archive).expect("a ZIP");
    let entries = archive.entries().map(|header| {
        let header = header.expect("an entry");
        let content = archive.get_entry(header.wayfinder()).expect("its content").data().to_vec();
        (String::from_utf8_lossy(header.file_path().as_ref()).into_owned(), content)
    });
    entries.collect()
}

#[test]
fn upload_resumes_within_a_part_and_keeps_no_copy() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    node.run(["mkdir", "album"]).ok();
    let film = tree::seeded_bytes(1, 3_000_000);
    let address = "/api/v1/uploads/film?into=album&path=2026/film&size=3000000";
    let mut stalled = TcpStream::connect(client.address).expect("connect");
    let head = format!("Host: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: 3000000", client.token);
    write!(stalled, "PUT {address} HTTP/1.1\r\n{head}\r\n\r\n")
        .and_then(|()| stalled.write_all(&film[..1_234_567]))
        .expect("write");
    wait_until("the start has arrived", TIMEOUT, || {
        let position = client.get("/api/v1/uploads/film").text();
        check(position.contains("1234567"), position)
    });
    assert_eq!(fs::read_dir(node.data_dir().join("tmp")).expect("read dir").count(), 0);
    assert_eq!(client.commit(&["film".into()], "ask"), ["unknown -"]);
    let again = client.request("PUT", address, &[], b"from the start");
    assert_eq!((again.status, &again.json_lines()[0]["offset"]), (409, &1_234_567.into()));
    assert_eq!(client.request("PUT", &format!("{address}&offset=1234567"), &[], &film[1_234_567..]).status, 200);
    assert_eq!(client.commit(&["film".into()], "ask"), ["added album/2026/film"]);
    assert!(client.get("/content/album/2026/film").body == film);

    let batch = [
        client.send(1, "2026/film", &film),
        client.send(2, "a", b"1"),
        client.send(3, "a", b""),
        client.send(4, "a", b"1"),
    ];
    assert_eq!(
        client.commit(&batch, "replace"),
        ["unchanged album/2026/film", "added album/a", "added album/a (2)", "unchanged album/a"]
    );
    assert_eq!(node.json_lines(["history", "album"]).len(), 3, "a batch is one version");
    let next = [client.send(5, "a", b"next")];
    assert_eq!([client.commit(&next, "ask"), client.commit(&next, "replace")], [["taken album/a"], ["added album/a"]]);
    for query in ["into=album&path=../a&size=2", "into=album&path=&size=2", "path=a/b&size=2", "path=a&size=1"] {
        assert_eq!(client.request("PUT", &format!("/api/v1/uploads/x?{query}"), &[], b"ab").status, 400, "{query}");
    }
}

#[test]
fn sharded_folder_is_listed_whole_and_large_photos_have_their_times() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let work = ScratchDir::new("sharded");
    let names: Vec<_> = (0..1200).map(|number| format!("{number}{}", "x".repeat(230))).collect();
    names.iter().for_each(|name| fs::write(work.join(name), "").expect("write file"));
    let jpeg = [b"\xff\xd8\xff\xe0\0\x02", &[0; 1_500_000][..]].concat();
    fs::write(work.join("z.jpg"), p2p_tests::photos::with_exif(&jpeg, 1, "2001:02:03 04:05:06")).expect("write file");
    node.run(["add", "--name", "album", utf8(work.path())]).ok();
    assert!([client.names("album"), client.names("album&offset=200&limit=1000")].concat() == names);
    wait_until("the time is read", TIMEOUT, || {
        let first = client.browse("album&sort=taken&limit=1");
        check(first["entries"][0]["taken"] == "2001-02-03T04:05:06", first.to_string())
    });
}

#[test]
fn encrypted_folder_has_rows_thumbnails_and_archives() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let work = ScratchDir::new("rows");
    fs::create_dir(work.join("zoo")).expect("create dir");
    node.run(["add", "--encrypt", "--name", "album", utf8(work.path())]).ok();
    client.commit(
        &[client.send(3, "P9.gif", PICTURE), client.send(1, "p10.jpg", b"torn"), client.send(2, "%C3%BC:1", b"1")],
        "ask",
    );
    assert_eq!(client.names("album"), ["zoo", "P9.gif", "p10.jpg", "ü:1"]);
    assert_eq!(client.names("album&sort=taken"), ["zoo", "p10.jpg", "ü:1", "P9.gif"]);
    assert_eq!(client.names("album&sort=size&descending=true&offset=1&limit=2"), ["P9.gif", "p10.jpg"]);
    assert_eq!(client.names("album&search=U%CC%88"), ["ü:1"]);
    assert_eq!(client.browse("album/P9.gif")["modified"], "1970-01-01T00:00:03Z");
    assert!(client.browse("album@1")["refusal"].is_string() && client.browse("album@2")["refusal"].is_null());

    let address = format!("/thumbnail/album/P9.gif?v={}", text(&client.browse("album/P9.gif")["cid"]));
    let thumbnail = client.get(&address);
    assert_eq!((&thumbnail.body[6..10], thumbnail.header("cache-control")), (&b"JFIF"[..], "no-store"));
    assert_eq!(client.request("GET", "/thumbnail/album/p10.jpg", &[], b"").status, 415);
    let inside = |directory| fs::read_dir(directory).expect("read dir").map(|entry| entry.expect("an entry").path());
    for cached in inside(node.data_dir().join("thumbnails")).flat_map(inside) {
        assert!(!fs::read(&cached).expect("read file").windows(6).any(|bytes| bytes == &thumbnail.body[6..12]));
        fs::write(cached, "damaged").expect("write file");
    }
    assert_eq!(client.get(&address).body, thumbnail.body);

    let selected = client.post("zip", &json!({ "reference": "album", "names": ["zoo", "ü:1", "P9.gif"] }));
    let expected =
        [("zoo/", &b""[..]), ("ü_1", b"1"), ("P9.gif", PICTURE)].map(|(name, bytes)| (name.into(), bytes.into()));
    assert_eq!(unzip(&client.get(&text(&selected[0]["url"])).body), expected.into());
}
