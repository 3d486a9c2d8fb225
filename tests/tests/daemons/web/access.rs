//! Tests which resources a share link and a phone's login give access to.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
};

use p2p_tests::{
    http::request,
    process::{ScratchDir, TIMEOUT, UserHome, text, utf8, wait::check, wait_until},
};
use serde_json::json;

use super::{DashboardClient, NODE, files::unzip};

#[test]
fn link_opens_what_was_shared_and_nothing_else() {
    let node = NODE.daemon().arguments(["--share-listen", "127.0.0.1:0"]).start();
    let client = DashboardClient::new(&node);
    client.upload("job=1&named=true", "Private/secret.txt", "hidden");
    let cid = text(&client.upload("job=1&into=Private/trip", "<b>.html", "<script>1</script>")["cid"]);
    let made = node.json(["share", "Private/trip", "--for", "7d"]);
    let url = text(&made["url"]);
    let (public, link) = url.split_at(url.find("/s/").expect("a path"));
    let public = public.trim_start_matches("http://").parse().expect("an address");
    assert_eq!((&made["ref"], &node.json(["share"])["url"]), (&"Private/trip".into(), &made["url"]));
    for address in [public, client.address] {
        let visit = |rest: &str| request(address, "GET", &format!("{link}{rest}"), &[], b"");
        let outside = ["/../secret.txt", "/%2e%2e/secret.txt", "/..%2fsecret.txt", "/secret.txt", "0"];
        for rest in ["", ".", "/%3Cb%3E.html"].iter().chain(&outside) {
            let page = visit(rest);
            assert_eq!(page.status, if outside.contains(rest) { 404 } else { 200 }, "{rest}");
            assert!(
                page.header("content-security-policy")
                    .starts_with("sandbox allow-downloads allow-scripts; default-src 'none';")
            );
            assert!(["Private", "<b>", "<script", &cid].iter().all(|text| !page.text().contains(text)), "{rest}");
        }
        assert_eq!(visit("/%3Cb%3E.html?raw=1").header("content-type"), "text/plain; charset=utf-8");
        assert_eq!(visit("/%3Cb%3E.html?download=1").text(), "<script>1</script>");
        assert_eq!(Vec::from_iter(unzip(&visit("?download=1").body).keys()), ["trip/", "trip/<b>.html"]);
        assert_eq!(request(address, "PUT", &format!("{link}/new"), &[], b"new").status, 405);
    }
    let owner = DashboardClient { address: public, token: client.token.clone() };
    for path in ["/", "/api/v1/status", "/dav/", "/content/Private/secret.txt", &format!("/ipfs/{cid}")] {
        assert_eq!(owner.request("GET", path, &[], b"").status, 404, "{path}");
    }

    node.run(["share", "--stop", &text(&made["id"])]).ok();
    assert_eq!(request(public, "GET", link, &[], b"").status, 404);
    node.run(["share", "--stop", &text(&made["id"])]).expect_code(4);
    node.run(["share", "Private/none"]).expect_code(4);
    node.run(["share", "Private", "--for", "400d"]).expect_code(2);
    node.run(["share", "Private", "--for", "1s"]).ok();
    wait_until("the link expires", TIMEOUT, || check(node.json_lines(["share"]).is_empty(), "it is listed"));
    assert!(!node.log().contains(link));
}

#[test]
fn phone_has_a_login_of_its_own() {
    let mut node = NODE.daemon().arguments(["--http-origin", "http://localhost"]).start();
    let client = DashboardClient::new(&node);
    let [first, second] = [0, 1].map(|_| {
        let link = text(&node.json(["web", "--phone"])["url"]).replace("http://localhost", "");
        let scan = || request(client.address, "GET", &link, &[("User-Agent", "(iPhone; like Mac) Safari")], b"");
        let [preview, cookie] =
            [(); 2].map(|()| scan().header("set-cookie").split(';').next().expect("a cookie").to_owned());
        let visit = |cookie: &str| request(client.address, "GET", "/", &[("Cookie", cookie)], b"");
        assert_eq!(visit(&preview).status, 401, "a link's preview neither uses it up nor keeps a login");
        assert!(visit(&cookie).header("set-cookie").starts_with(&cookie), "a visit renews it");
        assert_eq!(scan().status, 403, "a code works once");
        cookie
    });
    let status = |cookie: &str, path: &str| request(client.address, "GET", path, &[("Cookie", cookie)], b"").status;
    for path in ["/join.svg", "/api/v1/network/code", "/api/v1/login-code", "/api/v1/local-folders"] {
        assert_eq!(status(&first, path), 403, "{path}");
    }
    let post = |command: &str, body: serde_json::Value| {
        let headers = [("Cookie", first.as_str()), ("Content-Type", "application/json")];
        request(client.address, "POST", &format!("/api/v1/{command}"), &headers, body.to_string().as_bytes()).status
    };
    for command in ["drain", "role", "forget", "copies", "gc", "unpin", "release", "dismiss", "connect", "settings"] {
        assert_eq!(post(command, json!({})), 403, "{command}");
    }
    assert_eq!(post("mkdir", json!({ "references": ["Photos"] })), 200);
    assert_eq!(post("rm", json!({ "references": ["Photos"], "now": true })), 403);
    assert_eq!(post("rm", json!({ "references": ["Photos"] })), 200);
    assert_eq!([status(&first, "/api/v1/ls"), status(&first, "/dav/")], [200, 401]);
    assert_eq!(client.request("GET", "/api/v1/local-folders", &[], b"").status, 403, "it may come through the proxy");

    let logins = node.json_lines(["web", "--logins"]);
    assert_eq!((logins.len(), &logins[0]["label"]), (2, &"Safari on iPhone".into()));
    let mut live = TcpStream::connect(client.address).expect("connect");
    let head = format!("GET /api/v1/live HTTP/1.1\r\nHost: localhost\r\nCookie: {first}\r\n\r\n");
    std::io::Write::write_all(&mut live, head.as_bytes()).and_then(|()| live.read_exact(&mut [0; 99])).expect("events");
    node.run(["web", "--end-login", &text(&logins[0]["id"])]).ok();
    wait_until("its updates end", TIMEOUT, || check(!matches!(live.read(&mut [0; 65536]), Ok(1..)), "they go on"));
    assert_eq!([status(&first, "/"), status(&second, "/")], [401, 200]);

    node.terminate();
    node.restart();
    assert_eq!(node.json(["web", "--logins"])["id"], logins[1]["id"]);
    node.run(["web", "--new-token"]).ok();
    assert!(node.json_lines(["web", "--logins"]).is_empty());
}

#[test]
fn device_gets_a_name_and_limits_also_in_its_events() {
    let node = NODE.daemon().arguments(["--http-origin", "http://localhost"]).start();
    let client = DashboardClient::new(&node);
    node.run(["mkdir", "Photos", "Secret"]).ok();
    for wrong in ["--read-only", "--password --only Photos", "--logins --label a", "--phone --only Photos/2026"] {
        node.run(["web"].into_iter().chain(wrong.split(' '))).expect_code(2);
    }
    node.run(["web", "--phone", "--only", ""]).expect_code(2);
    assert!(node.run(["web", "--phone", "--only", "photos"]).ok().stderr.contains("did you mean Photos?"));

    let password = node.run(["web", "--new-password", "Uploader", "--only", "Photos/"]).ok().text();
    let app = DashboardClient { address: client.address, token: password.trim().to_owned() };
    let put = |name: &str| app.request("PUT", &format!("/dav/{name}/a"), &[], b"a").status;
    assert_eq!([put("Photos"), put("Secret")], [201, 403]);
    let listed = node.json(["web", "--logins"]);
    assert_eq!(json!([listed["label"], listed["kind"], listed["only"]]), json!(["Uploader", "drive", ["Photos"]]));
    node.run(["web", "--end-login", &text(&listed["id"])]).ok();
    assert_eq!(put("Photos"), 401);

    let link = text(&node.json(["web", "--phone", "--label", "Tablet", "--only", "Later"])["url"]);
    let scanned = request(client.address, "GET", &link.replace("http://localhost", ""), &[], b"");
    let cookie = scanned.header("set-cookie").split(';').next().expect("a cookie");
    assert_eq!(node.json(["web", "--logins"])["label"], "Tablet");
    for route in ["live", "watch"] {
        let mut events = TcpStream::connect(client.address).expect("connect");
        events.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        write!(events, "GET /api/v1/{route}?since=0 HTTP/1.1\r\nHost: localhost\r\nCookie: {cookie}\r\n\r\n")
            .expect("write");
        let mut lines = BufReader::new(events).lines().map(|line| line.expect("an event"));
        let mut read_until = |word: &str| {
            let found = lines.find(|line| [word, "Secret", "glance"].iter().any(|word| line.contains(word)));
            assert!(found.as_ref().is_some_and(|line| line.contains(word)), "{found:?}");
        };
        if route == "live" {
            read_until("level");
            node.run(["mkdir", "Secret/new", "Later"]).ok();
        }
        read_until("Later");
    }
}

#[test]
fn browser_gets_pages_where_a_program_gets_text() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    let open = |path: &str, site| {
        request(client.address, "GET", path, &[("Accept", "text/html,*/*"), ("Sec-Fetch-Site", site)], b"")
    };
    for (path, status, words) in [("/", 401, "Log in a phone"), ("/login?code=0", 403, "Ask for a new")] {
        let page = open(path, "none");
        assert_eq!(page.status, status);
        assert!(page.text().contains(words) && page.text().contains("name=viewport"), "{}", page.text());
    }
    let link = format!("/login?token={}", client.token);
    assert_eq!([open(&link, "none").status, open(&link, "cross-site").status], [200, 200]);
}

#[test]
fn zip_has_times_in_any_zone_and_is_refused_before_it_begins() {
    let home = UserHome::new(
        NODE.daemon().start(),
        "mkdir -p Trip/day Deep/$(printf 'd/%.0s' $(seq 130)); echo a >Trip/day/a; touch -d @1777838400 Trip/day{/a,}
        touch Trip/{.DS_Store,Thumbs.db,._day}",
    );
    let client = DashboardClient::new(&home.node);
    let visit = |name: &str, rest: &str| {
        home.run(&format!("add --preserve --name {name} {name}")).ok();
        let url = home.text(&format!("share {name}"));
        request(client.address, "GET", &format!("{}{rest}", &url[url.find("/s/").expect("a path")..]), &[], b"")
    };
    let archive = visit("Trip", "?download=1").body;
    // The ZIP extended timestamp field: id, length, flag and time. The folder and the file each have it twice, in their
    // local header and in the central directory.
    let field = [&b"UT\x05\0\x01"[..], &1_777_838_400_u32.to_le_bytes()].concat();
    assert_eq!(archive.windows(field.len()).filter(|bytes| *bytes == field).count(), 4);
    assert!(visit("Trip", "").text().contains("1 item "), "the systems' litter is not listed");
    assert_eq!(Vec::from_iter(unzip(&archive).keys()), ["Trip/", "Trip/day/", "Trip/day/a"]);
    let own = text(&client.post("zip", &json!({ "reference": "Trip" }))[0]["url"]);
    assert!(unzip(&client.get(&own).body).contains_key("Trip/._day"));
    assert_eq!(home.node.json(["find", "_day"])["unlisted"], true);

    let refused = visit("Deep", "?download=1");
    assert!(refused.status == 413 && refused.text().contains("128 levels"), "{}", refused.text());
    let json = [("Content-Type", "application/json")];
    assert_eq!(client.request("POST", "/api/v1/zip", &json, br#"{"reference":"Deep"}"#).status, 403);
}

#[test]
fn only_a_browser_on_the_machine_syncs_its_folders() {
    let node = NODE.daemon().start();
    let client = DashboardClient::new(&node);
    node.run(["web", "--phone"]).expect_code(6);
    let work = ScratchDir::new("local");
    fs::write(work.join("a"), "a").expect("write file");
    let start = json!({ "path": format!(" \"{}/\" ", utf8(work.path())), "name": "work" });
    let proxied = [("Content-Type", "application/json"), ("X-Forwarded-For", "127.0.0.9")];
    assert_eq!(client.request("POST", "/api/v1/folder-start", &proxied, start.to_string().as_bytes()).status, 403);
    assert_eq!(client.request("POST", "/api/v1/setting", &proxied, br#"{"phone_access":true}"#).status, 403);
    for (key, headers) in [("trash-period", &proxied[..]), ("alert-url", &proxied), ("on-alert", &proxied[..1])] {
        let refusal =
            client.request("POST", "/api/v1/settings-form", headers, json!({ key: "" }).to_string().as_bytes());
        assert!(refusal.status == 400 && refusal.json_lines()[0]["fields"][key].is_string(), "{key}");
    }
    assert_eq!(client.post("folder-start", &start)[0]["state"], "in_step");
    assert!(text(&client.browse("work")["refusal"]).contains(utf8(work.path())));
    assert_eq!(client.request("PUT", "/api/v1/uploads/1?into=work&path=b&size=1", &[], b"b").status, 403);
    client.post("folder-stop", &json!({ "name": "work" }));
    assert!(client.browse("work")["refusal"].is_null());
}

#[test]
fn zip_is_sent_in_small_pieces_so_that_a_stalled_one_holds_little() {
    let home = UserHome::new(NODE.daemon().start(), "mkdir Films; head -c 2000000 /dev/urandom >Films/film");
    home.run("add --name Films Films").ok();
    let url = home.text("share Films");
    let path = &url[url.find("/s/").expect("a path")..];
    let mut answer = BufReader::new(DashboardClient::new(&home.node).begin(&format!("GET {path}?download=1"), b""));
    let next_line = |answer: &mut BufReader<TcpStream>| answer.lines().next().expect("a line").expect("text");
    while !next_line(&mut answer).is_empty() {}
    let mut total = 0;
    while total < 2_000_000 {
        let length = usize::from_str_radix(&next_line(&mut answer), 16).expect("the length of an HTTP chunk");
        assert!(length < 200_000, "a piece of {length} bytes");
        answer.read_exact(&mut vec![0; length + "\r\n".len()]).expect("read");
        total += length;
    }
}
