//! The dashboard's side of a daemon: what it gives to whoever has the token, and to nobody else.

use std::{
    fs,
    io::Write as _,
    net::{SocketAddr, TcpListener, TcpStream},
};

use p2p_tests::{
    http::{Response, request},
    process::{Cluster, Daemon, LONG, Scratch, text, tree, until, utf8, wait::check},
};
use serde_json::Value;
use tar::{Archive, Builder, Header};

use super::NODE;

/// A browser that is logged in.
struct Browser {
    at: SocketAddr,
    token: String,
}

impl Browser {
    fn new(node: &Daemon) -> Self {
        let link = text(&node.json(["web"])["url"]);
        let (at, token) = link.strip_prefix("http://").and_then(|link| link.split_once("/login?token=")).expect(&link);
        Self { at: at.parse().expect("an address"), token: token.to_owned() }
    }

    fn with(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let bearer = format!("Bearer {}", self.token);
        request(self.at, method, path, &[&[("Authorization", bearer.as_str())], headers].concat(), body)
    }

    #[track_caller]
    fn get(&self, path: &str) -> Response {
        let response = self.with("GET", path, &[], b"");
        assert!(response.status == 200 && response.whole, "{path}: {} {}", response.status, response.text());
        response
    }
}

#[test]
fn nobody_comes_in_without_the_token_or_from_elsewhere() {
    let node = NODE.daemon().start();
    let browser = Browser::new(&node);
    let asked = |headers: &[(&str, &str)]| request(browser.at, "GET", "/api/v1/status", headers, b"").status;
    let (bearer, port) = (format!("Bearer {}", browser.token), browser.at.port());
    let token = ("Authorization", bearer.as_str());
    let origin = format!("http://{}", browser.at);
    assert_eq!(asked(&[token]), 200);
    assert_eq!(asked(&[token, ("Origin", &origin)]), 200);
    assert_eq!(asked(&[token, ("Host", &format!("localhost:{port}"))]), 200);
    for (what, headers) in [
        ("a name that leads here", &[token, ("Host", "evil.example")][..]),
        ("a page of others", &[token, ("Origin", "http://evil.example")]),
        ("a page of nobody", &[token, ("Origin", "null")]),
        ("another port of this machine", &[token, ("Origin", "http://127.0.0.1:1")]),
    ] {
        assert_eq!(asked(headers), 403, "{what}");
    }
    // Probes ask by whatever name they have.
    assert_eq!(request(browser.at, "GET", "/health/ready", &[("Host", "nas.example")], b"").status, 200);
    assert_eq!(asked(&[]), 401);
    assert_eq!(asked(&[("Authorization", "Bearer 1234")]), 401);
    for path in
        ["/", "/main.js", "/ipfs/x", "/content/x", "/join.svg", "/api/v1/live", "/api/v1/network/code", "/nothing"]
    {
        let refused = request(browser.at, "GET", path, &[], b"");
        assert_eq!(refused.status, 401, "{path}");
        assert!(refused.text().contains("p2p-node web"), "{path}: {}", refused.text());
    }
    assert_eq!(request(browser.at, "GET", "/health/live", &[], b"").status, 200);
    assert_eq!(request(browser.at, "GET", "/health/ready", &[], b"").status, 200);

    // The link leaves a cookie that pages of others are not sent with, and scripts cannot read.
    let login = request(browser.at, "GET", &format!("/login?token={}", browser.token), &[], b"");
    assert_eq!((login.status, login.header("location")), (303, "/"));
    let cookie = login.header("set-cookie");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let cookie = cookie.split(';').next().expect("a cookie");
    assert_eq!(asked(&[("Cookie", cookie)]), 200);
    assert_eq!(request(browser.at, "GET", "/login?token=1234", &[], b"").status, 403);
    // A form of another page can send no JSON.
    let form = browser.with("POST", "/api/v1/rm", &[("Content-Type", "text/plain")], br#"{"references":["x"]}"#);
    assert_eq!(form.status, 400);
    // Files of this machine are for its own programs.
    for verb in ["add", "get"] {
        let asked = browser.with("POST", &format!("/api/v1/{verb}"), &[("Content-Type", "application/json")], b"{}");
        assert_eq!(asked.status, 404, "{verb}");
    }
    let page = browser.get("/");
    let policy = page.header("content-security-policy");
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), "nosniff");
    let again = browser.with("GET", "/", &[("If-None-Match", page.header("etag"))], b"");
    assert_eq!((again.status, again.body.len()), (304, 0));
}

#[test]
fn the_verbs_answer_as_they_do_on_the_command_line() {
    let cluster = Cluster::start(NODE, 2);
    let browser = Browser::new(&cluster[0]);
    let work = Scratch::new("verbs");
    let source = work.join("tree");
    fs::create_dir_all(source.join("inner")).expect("made");
    fs::write(source.join("inner/film.mp4"), tree::noise(1, 3_000_000)).expect("written");
    fs::write(source.join("page.html"), "<script>alert(1)</script>").expect("written");
    let added = cluster[0].json(["add", "--name", "a tree", utf8(&source)]);
    let cid = text(&added["cid"]);

    let status = &browser.get("/api/v1/status").lines()[0];
    assert_eq!(status["peer_id"], cluster[0].peer_id());
    assert_eq!(browser.get("/api/v1/ls").lines(), cluster[0].json_lines(["ls"]));
    let inside = browser.get(&format!("/api/v1/ls-inside?reference={cid}")).lines();
    assert_eq!(inside, cluster[0].json_lines(["ls", &cid]));
    let stat = &browser.get(&format!("/api/v1/stat?reference={cid}")).lines()[0];
    assert_eq!((&stat["cid"], &stat["replicas"]["min"]), (&added["cid"], &2.into()));
    let missing = browser.with("GET", "/api/v1/history?reference=nothing", &[], b"");
    assert_eq!((missing.status, &missing.lines()[0]["error"]["kind"]), (404, &"not_found".into()));
    assert_eq!(browser.with("GET", "/api/v1/stat", &[], b"").status, 400);
    assert_eq!(browser.with("GET", "/api/v1/gc", &[], b"").status, 405, "what changes something is no GET");

    // Content: whole, in parts, asked about again, and as what it is.
    let film = fs::read(source.join("inner/film.mp4")).expect("it is there");
    let path = format!("/ipfs/{cid}/inner/film.mp4");
    let whole = browser.get(&path);
    assert_eq!((whole.header("content-type"), whole.header("content-length")), ("video/mp4", "3000000"));
    assert!(whole.body == film && whole.header("cache-control").contains("immutable"));
    let part = browser.with("GET", &path, &[("Range", "bytes=1048570-1048590")], b"");
    assert_eq!((part.status, part.header("content-range")), (206, "bytes 1048570-1048590/3000000"));
    assert_eq!(part.body, film[1_048_570..=1_048_590]);
    assert_eq!(browser.with("GET", &path, &[("Range", "bytes=3000000-")], b"").status, 416);
    assert_eq!(browser.with("GET", &path, &[("If-None-Match", whole.header("etag"))], b"").status, 304);
    let head = browser.with("HEAD", &path, &[], b"");
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, "3000000", 0));
    let html = browser.get("/content/a%20tree/page.html");
    assert_eq!(html.header("content-type"), "text/plain; charset=utf-8");
    assert!(html.header("content-security-policy").starts_with("sandbox;"));
    assert_eq!(browser.with("GET", "/ipfs/no-cid", &[], b"").status, 400);
    assert_eq!(browser.with("GET", &format!("/ipfs/{cid}/nothing"), &[], b"").status, 404);

    // A directory comes as a page that can do nothing, or as an archive.
    let listed = browser.get(&format!("/ipfs/{cid}/"));
    assert!(listed.header("content-security-policy").starts_with("sandbox;") && listed.text().contains(">inner</a>"));
    assert_eq!(listed.header("cache-control"), "private, no-cache");
    let archive = browser.get(&format!("/ipfs/{cid}?format=tar"));
    let unpacked = work.join("unpacked");
    Archive::new(&archive.body[..]).unpack(&unpacked).expect("it is one");
    tree::assert_same(&source, &unpacked.join("tree"));
}

/// As the page makes it: whatever is long stands in an extended header.
fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        builder.append_pax_extensions([("path", path.as_bytes())]).expect("it is in memory");
        header.set_path("entry").expect("it is short");
        header.set_cksum();
        builder.append(&header, *content).expect("it is in memory");
    }
    builder.into_inner().expect("it is in memory")
}

#[test]
fn what_is_dropped_on_the_page_is_kept_as_what_is_added() {
    let cluster = Cluster::start(NODE, 3);
    let browser = Browser::new(&cluster[1]);
    let work = Scratch::new("upload");
    let source = work.join("album");
    let long = "n".repeat(200);
    fs::create_dir_all(source.join("ü")).expect("made");
    fs::write(source.join("ü").join(&long), tree::noise(5, 2_500_000)).expect("written");
    fs::write(source.join("b"), "b").expect("written");
    let paths = [format!("album/ü/{long}"), "album/b".to_owned()];
    let contents = [tree::noise(5, 2_500_000), b"b".to_vec()];
    let sent = archive(&[(&paths[0], &contents[0]), (&paths[1], &contents[1])]);
    let tar = [("Content-Type", "application/x-tar")];
    let added = browser.with("POST", "/api/v1/upload?job=1", &tar, &sent);
    assert_eq!(added.status, 200, "{}", added.text());
    let added = &added.lines()[0];
    assert_eq!((&added["path"], &added["replicas"]["min"]), (&"album".into(), &3.into()));
    let expected = cluster[0].json(["add", "--only-hash", utf8(&source)]);
    assert_eq!(added["cid"], expected["cid"], "it is what the command line makes of it");
    cluster[2].gives(&text(&added["cid"]), &source);

    // What was cut off, and what leads elsewhere, is not added.
    for (what, sent) in [
        ("half", &sent[..sent.len() / 2]),
        ("outside", &archive(&[("../../out", b"out")])[..]),
        ("nothing", &archive(&[])[..]),
    ] {
        let refused = browser.with("POST", "/api/v1/upload?job=1", &tar, sent);
        assert!(refused.status >= 400, "{what}: {}", refused.text());
    }
    assert_eq!(cluster[1].json_lines(["ls"]).len(), 1);
    until("nothing of it is left behind", LONG, || {
        let left = fs::read_dir(cluster[1].data_dir().join("tmp")).expect("it is there").count();
        check(left == 0, format!("{left} entries"))
    });
}

/// Eight uploads are taken at once, however long they last, and what they send goes to the disk.
#[test]
fn many_uploads_that_never_end_fill_neither_the_memory_nor_the_scratch() {
    const EACH: usize = 24 << 20;
    let node = NODE.daemon().start();
    let browser = Browser::new(&node);
    let begin = |job: usize| {
        let mut stream = TcpStream::connect(browser.at).expect("it listens");
        let head = format!(
            "POST /api/v1/upload?job=held-{job} HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/x-tar\r\nContent-Length: {}\r\n\r\n",
            browser.at,
            browser.token,
            1_u64 << 40
        );
        stream.write_all(head.as_bytes()).expect("it is heard");
        let mut file = Header::new_ustar();
        file.set_path(format!("endless-{job}")).expect("it is short");
        file.set_size(1 << 32);
        file.set_mode(0o644);
        file.set_cksum();
        stream.write_all(file.as_bytes()).expect("it is taken");
        stream
    };
    // More than there are places: whichever come first have them.
    let mut held: Vec<TcpStream> = (0..12).map(begin).collect();
    let another = || browser.with("POST", "/api/v1/upload?job=own", &[], &archive(&[("a", b"a")]));
    let scratch = || fs::read_dir(node.data_dir().join("tmp")).expect("it is there").count();
    until("all places are taken", LONG, || check(scratch() == 8, format!("{} uploads", scratch())));
    let refused = another();
    assert!(refused.status == 403 && refused.text().contains("under way"), "{}", refused.text());
    let (before, piece) = (node.memory_now(), vec![0; EACH]);
    let taken = held.iter_mut().filter_map(|stream| stream.write_all(&piece).ok()).count();
    assert_eq!(taken, 8);
    let grown = node.memory_now().saturating_sub(before);
    assert!(grown < (taken * EACH / 4) as u64, "{grown} bytes more in memory after {taken} times {EACH} were sent");
    drop(held);
    until("there is room again, and nothing left", LONG, || {
        let (answer, left) = (another(), scratch());
        check(answer.status == 200 && left == 0, format!("{left} entries, {}", answer.text()))
    });
}

#[test]
fn a_dashboard_is_where_it_is_wanted_or_nowhere() {
    // The usual port may be anybody's who starts while this node does not run; one of two has another.
    let mut nodes = [NODE.daemon().start(), NODE.daemon().start()];
    if Browser::new(&nodes[0]).at.port() == 4280 {
        nodes.swap(0, 1);
    }
    let [node, _other] = &mut nodes;
    let first = Browser::new(node);
    // It stays where it was, and so does what lets a browser in.
    node.restart();
    let again = Browser::new(node);
    assert_eq!((first.at, &first.token), (again.at, &again.token));
    let taken = first.at.to_string();
    let refused = NODE.daemon().arguments(["--http", &taken]).try_start().expect_err("somebody is there");
    assert!(refused.1.contains("--http"), "{refused:?}");
    let without = NODE.daemon().arguments(["--http", "off"]).start();
    without.run_json(["web"]).failure(1, "failed");
}

#[test]
fn an_address_of_the_settings_that_cannot_be_had_keeps_nothing_else_from_working() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let at = taken.local_addr().expect("it is bound");
    // Typed on the command line it is an error.
    for option in ["--gateway", "--metrics"] {
        let refused = NODE.daemon().arguments([option, &at.to_string()]).try_start().expect_err("it is taken");
        assert!(refused.1.contains(option), "{refused:?}");
    }
    let options = NODE.daemon().arguments(["--json"]).environment("P2P_NODE_METRICS", &at.to_string());
    let node = options.environment("P2P_NODE_HTTP", &at.to_string()).start();
    let ready: Value = serde_json::from_str(node.ready_line()).expect("JSON");
    assert_eq!((&ready["http"], &ready["metrics"]), (&Value::Null, &Value::Null), "{ready}");
    node.run_json(["web"]).failure(1, "failed");
    assert!(node.log().contains(&at.to_string()), "{}", node.log());
    drop(taken);
    until("something listens there", LONG, || {
        let there = TcpStream::connect(at);
        check(there.is_ok(), format!("{there:?}"))
    });
    node.status();
}

#[test]
fn a_proxy_is_let_in_by_the_origin_that_the_settings_name() {
    let node = NODE.daemon().arguments(["--http-origin", "https://nas.example"]).start();
    let urls = node.json(["web"])["urls"].clone();
    assert!(urls[1].as_str().is_some_and(|url| url.starts_with("https://nas.example/login?token=")), "{urls}");
    let browser = Browser::new(&node);
    let asked = |host: &str, origin: &str| {
        browser.with("GET", "/api/v1/status", &[("Host", host), ("Origin", origin)], b"").status
    };
    let own = browser.at.to_string();
    assert_eq!([asked("nas.example", "https://nas.example"), asked(&own, "https://nas.example")], [200, 200]);
    assert_eq!([asked("nas.example", "http://nas.example"), asked("other.example", "https://nas.example")], [403, 403]);
    for origin in ["https://nas.example:8443", "https://nas.example.org", "https://a.nas.example", "null"] {
        assert_eq!(asked("nas.example", origin), 403, "{origin}");
    }
    assert_eq!(request(browser.at, "GET", "/", &[("Host", "nas.example")], b"").status, 401);
    let login = format!("/login?token={}", browser.token);
    let secure = |header| request(browser.at, "GET", &login, &[header], b"").header("set-cookie").contains("Secure");
    let headers = [("Host", "nas.example"), ("X-Forwarded-Proto", "https"), ("Host", "localhost")];
    assert_eq!(headers.map(secure), [true, true, false]);
    assert_eq!(browser.get("/api/v1/status").header("x-accel-buffering"), "no");
    // The client adds three headers of its own.
    let with = |count: usize| browser.with("GET", "/", &vec![("Via", "1.1 proxy"); count - 3], b"").status;
    assert_eq!([with(100), with(101)], [200, 431]);
}

/// 256 connections are served at once.
#[test]
fn those_who_connect_and_say_nothing_keep_nobody_out_for_long() {
    let node = NODE.daemon().start();
    let browser = Browser::new(&node);
    let silent: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(browser.at).expect("it listens")).collect();
    for mut stream in &silent {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: ").expect("it is heard, or waits");
    }
    // The command line has a door of its own.
    node.status();
    browser.get("/api/v1/status");
    drop(silent);
}

#[test]
fn the_owner_sees_what_the_node_runs_with_and_what_its_log_says() {
    let node = NODE.daemon().arguments(["--repair-rate", "3MiB"]).start();
    let browser = Browser::new(&node);
    let settings: Value = serde_json::from_str(&browser.get("/api/v1/settings").text()).expect("JSON");
    let value = |name: &str| settings.as_array()?.iter().find(|pair| pair[0] == name).map(|pair| pair[1].clone());
    assert_eq!(value("repair-rate"), Some("3MiB".into()), "{settings}");
    assert_eq!(value("relay"), Some(Value::Null), "{settings}");
    let (seen, log) = (browser.get("/api/v1/log").text(), node.log());
    // Each is stamped when it is written.
    let without_time = |line: &'_ str| line.split_once(' ').map_or_else(String::new, |(_, rest)| rest.to_owned());
    assert!(!seen.is_empty() && seen.lines().all(|line| log.contains(&without_time(line))), "{seen}\n\n{log}");
    assert_eq!(request(browser.at, "GET", "/api/v1/log", &[], b"").status, 401);
}
