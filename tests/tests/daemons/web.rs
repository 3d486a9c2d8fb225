//! Tests the dashboard's HTTP server, which serves only clients that have the token.

mod access;
mod files;

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use p2p_tests::{
    http::{Response, request},
    process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until},
};
use serde_json::Value;
use tar::{Archive, Builder, Header};

use super::NODE;

/// An authenticated HTTP client of the dashboard.
struct DashboardClient {
    address: SocketAddr,
    token: String,
}

impl DashboardClient {
    fn new(node: &Daemon) -> Self {
        let link = text(&node.json(["web"])["url"]);
        let (address, token) =
            link.strip_prefix("http://").and_then(|link| link.split_once("/login?token=")).expect(&link);
        Self { address: address.parse().expect("an address"), token: token.to_owned() }
    }

    fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let bearer = format!("Bearer {}", self.token);
        request(self.address, method, path, &[&[("Authorization", bearer.as_str())], headers].concat(), body)
    }

    #[track_caller]
    fn get(&self, path: &str) -> Response {
        let response = self.request("GET", path, &[], b"");
        assert!(response.status == 200 && response.complete, "{path}: {} {}", response.status, response.text());
        response
    }

    /// Uploads one file or folder, and returns the first JSON line of the response.
    #[track_caller]
    fn upload(&self, query: &str, path: &str, content: &str) -> Value {
        let sent = archive(&[(path, content.as_bytes())]);
        let response = self.request("POST", &format!("/api/v1/upload?{query}"), &[], &sent);
        assert_eq!(response.status, 200, "{}", response.text());
        response.json_lines().remove(0)
    }

    /// Sends a request, and leaves the response unread.
    fn begin(&self, method_and_path: &str, body: &[u8]) -> TcpStream {
        let (Self { address, token }, length) = (self, body.len());
        let head = format!(
            "{method_and_path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
             Content-Length: {length}\r\n\r\n"
        );
        let mut stream = TcpStream::connect(address).expect("connect");
        stream.write_all(&[head.as_bytes(), body].concat()).expect("write");
        stream
    }
}

#[test]
fn requests_without_token_or_from_other_origins_are_refused() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let asked = |headers: &[(&str, &str)]| request(client.address, "GET", "/api/v1/status", headers, b"").status;
    let (bearer, port) = (format!("Bearer {}", client.token), client.address.port());
    let token = ("Authorization", bearer.as_str());
    let origin = format!("http://{}", client.address);
    assert_eq!(asked(&[token]), 200);
    assert_eq!(asked(&[token, ("Origin", &origin)]), 200);
    assert_eq!(asked(&[token, ("Host", &format!("localhost:{port}"))]), 200);
    for (what, headers) in [
        ("DNS rebinding", &[token, ("Host", "evil.example")][..]),
        ("a foreign origin", &[token, ("Origin", "http://evil.example")]),
        ("a null origin", &[token, ("Origin", "null")]),
        ("another port of this machine", &[token, ("Origin", "http://127.0.0.1:1")]),
    ] {
        assert_eq!(asked(headers), 403, "{what}");
    }
    // Health probes may use any host name.
    assert_eq!(request(client.address, "GET", "/health/ready", &[("Host", "nas.example")], b"").status, 200);
    assert_eq!(asked(&[]), 401);
    assert_eq!(asked(&[("Authorization", "Bearer 1234")]), 401);
    for path in
        ["/", "/main.js", "/ipfs/x", "/content/x", "/join.svg", "/api/v1/live", "/api/v1/network/code", "/nothing"]
    {
        let refused = request(client.address, "GET", path, &[], b"");
        assert_eq!(refused.status, 401, "{path}");
        assert!(refused.text().contains("p2p-node web"), "{path}: {}", refused.text());
    }
    assert_eq!(request(client.address, "GET", "/health/live", &[], b"").status, 200);
    assert_eq!(request(client.address, "GET", "/health/ready", &[], b"").status, 200);

    // The login link sets a cookie that scripts cannot read and cross-site requests do not include.
    let login = request(client.address, "GET", &format!("/login?token={}", client.token), &[], b"");
    assert_eq!(login.status, 303);
    let cookie = login.header("set-cookie");
    let path = login.header("location").trim_end_matches('/');
    assert!(path.starts_with("/b/") && cookie.contains(&format!("; Path={path};")), "{path}: {cookie}");
    assert!(!cookie.contains(&client.token), "{cookie}");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let cookie = cookie.split(';').next().expect("a cookie");
    assert_eq!(asked(&[("Cookie", cookie)]), 200);
    assert_eq!(request(client.address, "GET", "/login?token=1234", &[], b"").status, 403);
    // A cross-site form cannot set the JSON content type.
    let form = client.request("POST", "/api/v1/rm", &[("Content-Type", "text/plain")], br#"{"references":["x"]}"#);
    assert_eq!(form.status, 400);
    // Commands that name local files are not available over HTTP.
    for command in ["add", "get"] {
        let asked =
            client.request("POST", &format!("/api/v1/{command}"), &[("Content-Type", "application/json")], b"{}");
        assert_eq!(asked.status, 404, "{command}");
    }
    let page = client.get("/");
    let policy = page.header("content-security-policy");
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), "nosniff");
    let again = client.request("GET", "/", &[("If-None-Match", page.header("etag"))], b"");
    assert_eq!((again.status, again.body.len()), (304, 0));
}

#[test]
fn api_responses_match_the_command_line() {
    let cluster = Cluster::start(NODE, 2);
    let client = DashboardClient::new(&cluster[0]);
    let work = ScratchDir::new("verbs");
    let source = work.join("tree");
    fs::create_dir_all(source.join("inner")).expect("create dir");
    fs::write(source.join("inner/film.mp4"), tree::seeded_bytes(1, 3_000_000)).expect("write file");
    fs::write(source.join("page.html"), "<script>alert(1)</script>").expect("write file");
    let added = cluster[0].json(["add", "--name", "a tree", utf8(&source)]);
    let cid = text(&added["cid"]);

    let status = &client.get("/api/v1/status").json_lines()[0];
    assert_eq!(status["peer_id"], cluster[0].peer_id());
    assert_eq!(client.get("/api/v1/ls").json_lines(), cluster[0].json_lines(["ls"]));
    let inside = client.get(&format!("/api/v1/ls-inside?reference={cid}")).json_lines();
    assert_eq!(inside, cluster[0].json_lines(["ls", &cid]));
    let stat = &client.get(&format!("/api/v1/stat?reference={cid}")).json_lines()[0];
    assert_eq!((&stat["cid"], &stat["replicas"]["min"]), (&added["cid"], &2.into()));
    let missing = client.request("GET", "/api/v1/history?reference=nothing", &[], b"");
    assert_eq!((missing.status, &missing.json_lines()[0]["error"]["kind"]), (404, &"not_found".into()));
    assert_eq!(client.request("GET", "/api/v1/stat", &[], b"").status, 400);
    assert_eq!(client.request("GET", "/api/v1/gc", &[], b"").status, 405, "mutating commands must reject GET");

    // Content supports full, range, conditional and HEAD requests, with a safe content type.
    let film = fs::read(source.join("inner/film.mp4")).expect("read");
    let path = format!("/ipfs/{cid}/inner/film.mp4");
    let whole = client.get(&path);
    assert_eq!((whole.header("content-type"), whole.header("content-length")), ("video/mp4", "3000000"));
    assert!(whole.body == film && whole.header("cache-control").contains("immutable"));
    let part = client.request("GET", &path, &[("Range", "bytes=1048570-1048590")], b"");
    assert_eq!((part.status, part.header("content-range")), (206, "bytes 1048570-1048590/3000000"));
    assert_eq!(part.body, film[1_048_570..=1_048_590]);
    assert_eq!(client.request("GET", &path, &[("Range", "bytes=3000000-")], b"").status, 416);
    assert_eq!(client.request("GET", &path, &[("If-None-Match", whole.header("etag"))], b"").status, 304);
    let head = client.request("HEAD", &path, &[], b"");
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, "3000000", 0));
    let html = client.get("/content/a%20tree/page.html");
    assert_eq!(html.header("content-type"), "text/plain; charset=utf-8");
    assert!(html.header("content-security-policy").starts_with("sandbox;"));
    assert_eq!(client.request("GET", "/ipfs/no-cid", &[], b"").status, 400);
    assert_eq!(client.request("GET", &format!("/ipfs/{cid}/nothing"), &[], b"").status, 404);

    // A directory is served as a sandboxed listing or as an archive.
    let listed = client.get(&format!("/ipfs/{cid}/"));
    assert!(listed.header("content-security-policy").starts_with("sandbox;") && listed.text().contains(">inner</a>"));
    assert_eq!(listed.header("cache-control"), "private, no-cache");
    let by_name = client.get("/content/a%20tree/inner/");
    assert!(by_name.text().contains("<a href=\"/content/a%20tree\">a tree</a>"), "{}", by_name.text());
    let archive = client.get(&format!("/ipfs/{cid}?format=tar"));
    let unpacked = work.join("unpacked");
    Archive::new(&archive.body[..]).unpack(&unpacked).expect("unpack archive");
    tree::assert_same(&source, &unpacked.join("tree"));
}

/// Builds a tar archive as the dashboard does, with paths in PAX headers.
fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        builder.append_pax_extensions([("path", path.as_bytes())]).expect("write archive");
        header.set_path("entry").expect("set path");
        header.set_cksum();
        builder.append(&header, *content).expect("write archive");
    }
    builder.into_inner().expect("write archive")
}

#[test]
fn upload_gives_the_same_cid_as_add() {
    let cluster = Cluster::start(NODE, 3);
    let client = DashboardClient::new(&cluster[1]);
    let work = ScratchDir::new("upload");
    let source = work.join("album");
    let long = "n".repeat(200);
    fs::create_dir_all(source.join("ü")).expect("create dir");
    fs::write(source.join("ü").join(&long), tree::seeded_bytes(5, 2_500_000)).expect("write file");
    fs::write(source.join("b"), "b").expect("write file");
    let paths = [format!("album/ü/{long}"), "album/b".to_owned()];
    let contents = [tree::seeded_bytes(5, 2_500_000), b"b".to_vec()];
    let sent = archive(&[(&paths[0], &contents[0]), (&paths[1], &contents[1])]);
    let tar = [("Content-Type", "application/x-tar")];
    let added = client.request("POST", "/api/v1/upload?job=1", &tar, &sent);
    assert_eq!(added.status, 200, "{}", added.text());
    let added = &added.json_lines()[0];
    assert_eq!((&added["path"], &added["replicas"]["min"]), (&"album".into(), &3.into()));
    let expected = cluster[0].json(["add", "--only-hash", utf8(&source)]);
    assert_eq!(added["cid"], expected["cid"], "the CID must match that of the command line");
    cluster[2].assert_serves(&text(&added["cid"]), &source);

    let mut sparse = Builder::new(Vec::new());
    sparse.append_pax_extensions([("GNU.sparse.major", &b"1"[..]), ("GNU.sparse.minor", b"0")]).expect("write archive");
    let mut header = Header::new_ustar();
    header.set_size(3);
    sparse.append_data(&mut header, "GNUSparseFile.0/a", &b"map"[..]).expect("write archive");
    let refusal = client.request("POST", "/api/v1/upload?job=1", &tar, sparse.get_ref()).text();
    assert!(refusal.contains("without --sparse"), "{refusal}");

    let overlong = archive(&[(&"n".repeat(4 << 20), b"")]);
    let refusal = client.request("POST", "/api/v1/upload?job=1", &tar, &overlong).text();
    assert!(refusal.contains("over 1 MiB long"), "{refusal:.300}");

    // Truncated, escaping and empty archives are refused.
    for (what, sent) in [
        ("half", &sent[..sent.len() / 2]),
        ("no end marker", &sent[..sent.len() - 1024]),
        ("outside", &archive(&[("../../out", b"out")])[..]),
        ("twice", &archive(&[("a/b", b"1"), ("a/b/c", b"2")])[..]),
        ("nothing", &archive(&[])[..]),
    ] {
        let refused = client.request("POST", "/api/v1/upload?job=1", &tar, sent);
        assert!(refused.status >= 400, "{what}: {}", refused.text());
    }
    assert_eq!(cluster[1].json_lines(["ls"]).len(), 1);
    wait_until("no temporary files are left", TIMEOUT, || {
        let left = fs::read_dir(cluster[1].data_dir().join("tmp")).expect("read dir").count();
        check(left == 0, format!("{left} entries"))
    });
}

#[test]
fn uploads_with_one_file_name_are_all_kept_once() {
    let cluster = Cluster::start(NODE, 2);
    let [client, other] = &[0, 1].map(|index| DashboardClient::new(&cluster[index]));
    client.upload("job=1&named=true", "album/first", "first");
    for (place, folder) in [("named=true", ""), ("into=album", "album/")] {
        let upload = |job: usize| client.upload(&format!("job={job}&{place}"), "image.jpg", &(job % 3).to_string());
        let mut stored = thread::scope(|scope| {
            let uploads = [0, 1, 2, 3, 4, 5].map(|job| scope.spawn(move || upload(job)));
            uploads.map(|upload| text(&upload.join().expect("an upload")["stored_as"]))
        });
        assert_eq!(stored[..3], stored[3..], "the same content has one name");
        for (content, name) in stored[..3].iter().enumerate() {
            assert_eq!(cluster[1].run(["cat", name]).ok().text().trim(), content.to_string());
            let again = other.upload(&format!("job=1&{place}&ask=60"), "image.jpg", &content.to_string());
            assert_eq!((&text(&again["stored_as"]), &again["unchanged"]), (name, &true.into()));
            assert_eq!(again["replicas"]["min"], 2);
        }
        stored[..3].sort();
        assert_eq!(stored[..3], ["image (2).jpg", "image (3).jpg", "image.jpg"].map(|name| format!("{folder}{name}")));
    }
    assert_eq!([cluster[1].json_lines(["ls"]).len(), cluster[1].json_lines(["ls", "album"]).len()], [4, 4]);
}

#[test]
fn any_file_name_becomes_a_name() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let stored = |path: &str, content| text(&client.upload("job=1&named=true", path, content)["stored_as"]);
    assert_eq!([stored("u\u{308}.txt", "a"), stored("ü.txt", "b")], ["ü.txt", "ü (2).txt"]);
    assert_eq!(stored("two\tparts", "a"), "two_parts");
    assert_eq!(stored(node.peer_id(), "a"), format!("{} (2)", node.peer_id()));
    let long = format!("{}.jpg", "ä".repeat(125));
    assert_eq!(stored(&long, "a"), long);
    assert!(stored(&long, "b").ends_with("ä (2).jpg"));

    // Without `named` an upload has no name, and it is recognised when it is sent again.
    assert_eq!(client.upload("job=1", "old.txt", "old")["stored_as"], Value::Null);
    assert_eq!(client.get("/api/v1/entry?name=old.txt").text(), "");
    assert_eq!(client.upload("job=1&named=true", "old.txt", "old")["unchanged"], true);
    client.upload("job=1&name=letter", "letter.docx", "Dear all");
    assert!(client.get("/content/letter?download=true").header("content-disposition").contains("\"letter.docx\""));
    for query in ["name=a&named=true", "name=a&into=b", "batch=true", "batch=true&into=b", "named=true&ask=9999"] {
        let refused = client.request("POST", &format!("/api/v1/upload?job=1&{query}"), &[], &archive(&[("a", b"a")]));
        assert_eq!(refused.status, 400, "{query}");
    }
}

#[test]
fn unanswered_question_keeps_both_even_if_the_page_is_closed() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    client.upload("job=1&named=true", "image.jpg", "one");
    assert_eq!(client.upload("job=1&named=true&ask=1", "image.jpg", "two")["stored_as"], "image (2).jpg");
    let json = [("Content-Type", "application/json")];
    assert_eq!(client.request("POST", "/api/v1/upload/answer", &json, br#"{"job":"1","replace":true}"#).status, 404);

    let page = client.begin("POST /api/v1/upload?job=2&named=true&ask=120", &archive(&[("image.jpg", b"three")]));
    let mut events = BufReader::new(client.begin("GET /api/v1/live", b"")).lines();
    wait_until("the question is asked", TIMEOUT, || {
        let line = events.next().expect("an event").expect("read");
        check(line.contains(r#""questions":["2"]"#), line)
    });
    drop(page);
    wait_until("both are kept", TIMEOUT, || {
        let content = client.request("GET", "/content/image%20(3).jpg", &[], b"").text();
        check(content == "three", content)
    });
    assert_eq!(client.get("/content/image.jpg").text(), "one");
}

/// At most eight uploads run at once, however long they last, and their data is streamed to the store.
#[test]
fn endless_uploads_fill_neither_memory_nor_scratch_directory() {
    const UPLOAD_BYTES: usize = 24 << 20;
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let begin = |job: usize| {
        let mut stream = TcpStream::connect(client.address).expect("connect");
        let head = format!(
            "POST /api/v1/upload?job=held-{job} HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/x-tar\r\nContent-Length: {}\r\n\r\n",
            client.address,
            client.token,
            1_u64 << 40
        );
        stream.write_all(head.as_bytes()).expect("write");
        let mut file = Header::new_ustar();
        file.set_path(format!("endless-{job}")).expect("set path");
        file.set_size(1 << 32);
        file.set_mode(0o644);
        file.set_cksum();
        stream.write_all(file.as_bytes()).expect("write");
        stream
    };
    // The first eight of these uploads take all the slots.
    let mut held: Vec<TcpStream> = (0..12).map(begin).collect();
    let another = || client.request("POST", "/api/v1/upload?job=own", &[], &archive(&[("a", b"a")]));
    let scratch = || fs::read_dir(node.data_dir().join("tmp")).expect("read dir").count();
    let mut events = BufReader::new(client.begin("GET /api/v1/live", b"")).lines();
    wait_until("all upload slots are taken", TIMEOUT, || {
        let line = events.next().expect("an event").expect("read");
        check(line.matches("held-").count() == 8, line)
    });
    let refused = another();
    assert!(refused.status == 403 && refused.text().contains("Too many uploads"), "{}", refused.text());
    let (before, piece) = (node.resident_memory(), vec![0; UPLOAD_BYTES]);
    let taken = held.iter_mut().filter_map(|stream| stream.write_all(&piece).ok()).count();
    // Data that the refused uploads continue to send is discarded.
    assert!(taken >= 8 && scratch() == 0, "{taken} were taken");
    let grown = node.resident_memory().saturating_sub(before);
    assert!(
        grown < (8 * UPLOAD_BYTES / 4) as u64,
        "{grown} bytes more in memory after {taken} times {UPLOAD_BYTES} were sent"
    );
    drop(held);
    wait_until("a slot is free and no temporary files are left", TIMEOUT, || {
        let (response, left) = (another(), scratch());
        check(response.status == 200 && left == 0, format!("{left} entries, {}", response.text()))
    });
}

#[test]
fn dashboard_keeps_its_address_and_honours_the_http_option() {
    // Another test may take the default port during the restart. At least one of two nodes has a different port.
    let mut nodes = [NODE.daemon().start(), NODE.daemon().start()];
    if DashboardClient::new(&nodes[0]).address.port() == 4280 {
        nodes.swap(0, 1);
    }
    let [node, _other] = &mut nodes;
    let first = DashboardClient::new(node);
    // The address and token persist across a restart.
    node.restart();
    let again = DashboardClient::new(node);
    assert_eq!((first.address, &first.token), (again.address, &again.token));
    let taken = first.address.to_string();
    let refused = NODE.daemon().arguments(["--http", &taken]).try_start().expect_err("already in use");
    assert!(refused.1.contains("--http"), "{refused:?}");
    let without = NODE.daemon().arguments(["--http", "off"]).start();
    without.run_json(["web"]).failure(1, "failed");
}

#[test]
fn configured_address_in_use_does_not_prevent_start() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("local address");
    // An address in use is fatal only when it is given on the command line.
    for option in ["--gateway", "--metrics"] {
        let refused = NODE.daemon().arguments([option, &address.to_string()]).try_start().expect_err("already in use");
        assert!(refused.1.contains(option), "{refused:?}");
    }
    let options = NODE.daemon().arguments(["--json"]).environment("P2P_NODE_METRICS", &address.to_string());
    let node = options.environment("P2P_NODE_HTTP", &address.to_string()).start();
    let ready: Value = serde_json::from_str(node.ready_line()).expect("JSON");
    assert_eq!((&ready["http"], &ready["metrics"]), (&Value::Null, &Value::Null), "{ready}");
    node.run_json(["web"]).failure(1, "failed");
    assert!(node.log().contains(&address.to_string()), "{}", node.log());
    drop(taken);
    wait_until("the daemon listens on the freed address", TIMEOUT, || {
        let connection = TcpStream::connect(address);
        check(connection.is_ok(), format!("{connection:?}"))
    });
    node.status();
}

#[test]
fn reverse_proxy_is_accepted_for_the_configured_origin() {
    let node = NODE.daemon().arguments(["--http-origin", "https://nas.example"]).start();
    let urls = node.json(["web"])["urls"].clone();
    assert!(urls[1].as_str().is_some_and(|url| url.starts_with("https://nas.example/login?token=")), "{urls}");
    let client = DashboardClient::new(&node);
    let asked = |host: &str, origin: &str| {
        client.request("GET", "/api/v1/status", &[("Host", host), ("Origin", origin)], b"").status
    };
    let own = client.address.to_string();
    assert_eq!([asked("nas.example", "https://nas.example"), asked(&own, "https://nas.example")], [200, 200]);
    assert_eq!([asked("nas.example", "http://nas.example"), asked("other.example", "https://nas.example")], [403, 403]);
    for origin in ["https://nas.example:8443", "https://nas.example.org", "https://a.nas.example", "null"] {
        assert_eq!(asked("nas.example", origin), 403, "{origin}");
    }
    assert_eq!(request(client.address, "GET", "/", &[("Host", "nas.example")], b"").status, 401);
    let login = format!("/login?token={}", client.token);
    let secure =
        |header| request(client.address, "GET", &login, &[header], b"").header("set-cookie").contains("Secure");
    let headers = [("Host", "nas.example"), ("X-Forwarded-Proto", "https"), ("Host", "localhost")];
    assert_eq!(headers.map(secure), [true, true, false]);
    assert_eq!(client.get("/api/v1/status").header("x-accel-buffering"), "no");
    // The client adds three headers of its own.
    let with = |count: usize| client.request("GET", "/", &vec![("Via", "1.1 proxy"); count - 3], b"").status;
    assert_eq!([with(100), with(101)], [200, 431]);
}

/// The server handles at most 256 connections at once.
#[test]
fn idle_connections_do_not_block_clients_for_long() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let silent: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(client.address).expect("connect")).collect();
    for mut stream in &silent {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: ").expect("write");
    }
    // The command line uses a separate socket.
    node.status();
    client.get("/api/v1/status");
    drop(silent);
}

#[test]
fn settings_and_log_are_served_to_the_owner() {
    let node = NODE.daemon().arguments(["--repair-rate", "3MiB"]).start();
    let client = DashboardClient::new(&node);
    let settings: Value = serde_json::from_str(&client.get("/api/v1/settings").text()).expect("JSON");
    let value = |name: &str| settings.as_array()?.iter().find(|pair| pair[0] == name).map(|pair| pair[1].clone());
    assert_eq!(value("repair-rate"), Some("3MiB".into()), "{settings}");
    assert_eq!(value("relay"), Some(Value::Null), "{settings}");
    let (seen, log) = (client.get("/api/v1/log").text(), node.log());
    // The two logs have separate timestamps.
    let without_time = |line: &'_ str| line.split_once(' ').map_or_else(String::new, |(_, rest)| rest.to_owned());
    assert!(!seen.is_empty() && seen.lines().all(|line| log.contains(&without_time(line))), "{seen}\n\n{log}");
    assert_eq!(request(client.address, "GET", "/api/v1/log", &[], b"").status, 401);
}
