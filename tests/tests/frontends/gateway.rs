//! Tests the public, read-only IPFS gateway as third-party clients use it.

use std::{fs, net::SocketAddr};

use p2p_protocol::{
    Chunk, Cid,
    car::{CarItem, CarReader},
    dag,
};
use p2p_tests::{
    http::{Response, request},
    process::{Cluster, Daemon, ScratchDir, segments::corrupt, text, tree, utf8},
};
use tar::Archive;

use super::NODE;

struct GatewayClient(SocketAddr);

impl GatewayClient {
    fn new(node: &Daemon) -> Self {
        let ready: serde_json::Value = serde_json::from_str(node.ready_line()).expect("JSON");
        let address = text(&ready["gateway"]);
        Self(address.strip_prefix("http://").expect(&address).parse().expect("an address"))
    }

    fn request(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        request(self.0, "GET", path, headers, b"")
    }

    #[track_caller]
    fn get(&self, path: &str) -> Response {
        let response = self.request(path, &[]);
        assert!(response.status == 200 && response.complete, "{path}: {} {}", response.status, response.text());
        response
    }

    /// Fetches a CAR archive and returns its verified blocks in order.
    #[track_caller]
    fn blocks(&self, path: &str) -> Vec<Chunk> {
        let (mut reader, mut chunks) = (CarReader::default(), Vec::new());
        reader.push(&self.get(path).body);
        while let Some(part) = reader.next_item().expect("valid CAR") {
            if let CarItem::Block(cid, bytes) = part {
                chunks.push(Chunk::verify(cid, bytes).expect("valid chunk"));
            }
        }
        reader.finish().expect("complete CAR");
        chunks
    }
}

fn cids(chunks: &[Chunk]) -> Vec<Cid> {
    chunks.iter().map(|chunk| *chunk.cid()).collect()
}

#[test]
fn gateway_serves_only_reads_by_cid() {
    let cluster = Cluster::start_with(NODE, 2, |index, options| {
        if index == 1 {
            options.arguments(["--json", "--gateway", "127.0.0.1:0", "--gateway-timeout", "2s"])
        } else {
            options
        }
    });
    let gateway = GatewayClient::new(&cluster[1]);
    let work = ScratchDir::new("site");
    let site = work.join("site");
    fs::create_dir_all(site.join("docs <b>")).expect("create dir");
    fs::create_dir(site.join("page")).expect("create dir");
    fs::write(site.join("page/index.html"), "<h1>a page</h1>").expect("write file");
    fs::write(site.join("docs <b>/ü 100%.txt"), "text").expect("write file");
    fs::write(site.join("film.mp4"), tree::seeded_bytes(3, 2_500_000)).expect("write file");
    std::os::unix::fs::symlink("film.mp4", site.join("link")).expect("symlink");
    let cid = text(&cluster[0].json(["add", "--name", "site", utf8(&site)])["cid"]);

    // Files are served with caching, range and CORS headers.
    let film = gateway.get(&format!("/ipfs/{cid}/film.mp4"));
    assert_eq!((film.header("content-type"), film.body.len()), ("video/mp4", 2_500_000));
    assert_eq!(film.header("cache-control"), "public, max-age=29030400, immutable");
    assert_eq!((film.header("access-control-allow-origin"), film.header("accept-ranges")), ("*", "bytes"));
    assert_eq!(film.header("x-ipfs-path"), format!("/ipfs/{cid}/film.mp4"));
    let roots: Vec<&str> = film.header("x-ipfs-roots").split(',').collect();
    assert_eq!((roots.len(), roots[0], film.header("etag")), (2, cid.as_str(), format!("\"{}\"", roots[1]).as_str()));
    let part = gateway.request(&format!("/ipfs/{cid}/film.mp4"), &[("Range", "bytes=-3")]);
    assert_eq!((part.status, &part.body[..]), (206, &film.body[2_499_997..]));
    let same = gateway.request(&format!("/ipfs/{cid}/film.mp4"), &[("If-None-Match", film.header("etag"))]);
    assert_eq!(same.status, 304);
    assert_eq!(gateway.get(&format!("/ipfs/{cid}/link")).body, b"film.mp4");

    // A directory serves its index.html, or else a listing with escaped names.
    let page = gateway.get(&format!("/ipfs/{cid}/page/"));
    assert_eq!((page.header("content-type"), page.text().as_str()), ("text/html", "<h1>a page</h1>"));
    let moved = gateway.request(&format!("/ipfs/{cid}?x=1"), &[]);
    assert_eq!((moved.status, moved.header("location")), (301, format!("/ipfs/{cid}/?x=1").as_str()));
    let listing = gateway.get(&format!("/ipfs/{cid}/"));
    let html = listing.text();
    assert!(html.contains("docs &lt;b&gt;</a>") && !html.contains("docs <b>"), "{html}");
    assert_eq!(gateway.request(&format!("/ipfs/{cid}/"), &[("If-None-Match", listing.header("etag"))]).status, 304);
    let inside = format!("/ipfs/{cid}/docs%20%3Cb%3E/");
    let html = gateway.get(&inside).text();
    let link = html.split('"').find(|part| part.contains("100%25")).expect(&html);
    assert_eq!(gateway.get(link).text(), "text");

    // Missing content, names and dashboard routes return errors.
    for (path, status) in [
        (format!("/ipfs/{cid}/nothing"), 404),
        (format!("/ipfs/{cid}/film.mp4/inside"), 404),
        ("/ipfs/no-cid".to_owned(), 400),
        ("/ipfs/site/film.mp4".to_owned(), 400),
        (format!("/ipfs/{cid}?format=zip"), 400),
        (format!("/ipfs/{}", Cid::of(p2p_protocol::Codec::Raw, b"nobody has it")), 504),
        ("/content/site".to_owned(), 404),
        ("/api/v1/ls".to_owned(), 404),
        ("/".to_owned(), 404),
    ] {
        let response = gateway.request(&path, &[]);
        assert_eq!(response.status, status, "{path}");
        assert!(status != 504 || response.header("retry-after") == "60");
    }
    assert_eq!(request(gateway.0, "POST", &format!("/ipfs/{cid}"), &[], b"x").status, 405);
    let here = [("Cache-Control", "only-if-cached")];
    assert_eq!(
        gateway.request(&format!("/ipfs/{}", Cid::of(p2p_protocol::Codec::Raw, b"not here")), &here).status,
        412
    );
}

#[test]
fn trustless_client_gets_verifiable_blocks() {
    let node = NODE.daemon().arguments(["--json", "--gateway", "127.0.0.1:0"]).start();
    let gateway = GatewayClient::new(&node);
    let work = ScratchDir::new("blocks");
    let top = work.join("top");
    fs::create_dir_all(top.join("inner")).expect("create dir");
    fs::write(top.join("inner/file"), tree::seeded_bytes(1, 10_000)).expect("write file");
    fs::write(top.join("inner/copy"), tree::seeded_bytes(1, 10_000)).expect("write file");
    fs::write(top.join("other"), "other").expect("write file");
    let cid = text(&node.json(["add", "--chunker", "size-1KiB", utf8(&top)])["cid"]);

    let raw = gateway.get(&format!("/ipfs/{cid}?format=raw"));
    assert_eq!(raw.header("content-type"), "application/vnd.ipld.raw");
    let root = Chunk::verify(cid.parse().expect("a CID"), raw.body).expect("valid chunk");
    let all = gateway.blocks(&format!("/ipfs/{cid}?format=car"));
    assert_eq!(all[0], root);
    assert_eq!(
        all.len(),
        1 + 1 + 11 + 1,
        "expected two directories, a ten-leaf file (its copy deduplicated) and a small file"
    );
    assert_eq!(gateway.blocks(&format!("/ipfs/{cid}?format=car&car-dups=y")).len(), all.len() + 11);

    // The archive of a path holds the blocks along the path and those of its target.
    let file = gateway.blocks(&format!("/ipfs/{cid}/inner/file?format=car"));
    assert_eq!((file.len(), &file[0]), (2 + 11, &root));
    let within = |query: &str| cids(&gateway.blocks(&format!("/ipfs/{cid}/inner/file?format=car&{query}")));
    let parts: Vec<Cid> = dag::links(&file[2]).expect("dag-pb node").iter().map(|link| link.cid).collect();
    assert_eq!(within("dag-scope=block"), cids(&file[..3]));
    assert_eq!(within("dag-scope=entity&entity-bytes=1024:2047")[3..], parts[1..2]);
    assert_eq!(within("dag-scope=entity&entity-bytes=-1:*")[3..], parts[9..]);
    let entity = gateway.blocks(&format!("/ipfs/{cid}?format=car&dag-scope=entity"));
    assert_eq!(cids(&entity), [*root.cid()]);
    let accepted = gateway.request(&format!("/ipfs/{cid}"), &[("Accept", "application/vnd.ipld.car; dups=y")]);
    assert_eq!(accepted.header("content-type"), "application/vnd.ipld.car; version=1; order=dfs; dups=y");
    assert!(accepted.header("etag").starts_with("W/") && accepted.header("accept-ranges") == "none");
    assert_eq!(gateway.request(&format!("/ipfs/{cid}/nothing?format=car"), &[]).status, 404);

    let archive = gateway.get(&format!("/ipfs/{cid}?format=tar"));
    Archive::new(&archive.body[..]).unpack(work.join("unpacked")).expect("unpack archive");
    tree::assert_same(&top, &work.join("unpacked").join(&cid));
}

#[test]
fn unavailable_block_returns_504_instead_of_404() {
    let options = ["--json", "--gateway", "127.0.0.1:0", "--gateway-timeout", "5s", "--scrub-period", "0"];
    let node = NODE.daemon().arguments(options).start();
    let gateway = GatewayClient::new(&node);
    let work = ScratchDir::new("damaged");
    let file = work.join("film.mp4");
    fs::write(&file, tree::seeded_bytes(7, 3_000_000)).expect("write file");
    let cid = text(&node.json(["add", utf8(&file)])["cid"]);
    corrupt(&node, &file, &[0]);
    let response = gateway.request(&format!("/ipfs/{cid}"), &[]);
    assert_eq!((response.status, response.header("retry-after")), (504, "60"), "{}", response.text());
    // Once the response has started, the only way to signal an error is to truncate it.
    let archive = gateway.request(&format!("/ipfs/{cid}?format=tar"), &[]);
    assert_eq!((archive.status, archive.complete), (200, false));
    // Ranges outside the damaged block are still served.
    let end = gateway.request(&format!("/ipfs/{cid}"), &[("Range", "bytes=-3")]);
    assert_eq!((end.status, end.body.len()), (206, 3));
}

#[test]
fn filename_parameter_is_escaped_in_content_disposition() {
    let node = NODE.daemon().arguments(["--json", "--gateway", "127.0.0.1:0"]).start();
    let (gateway, work) = (GatewayClient::new(&node), ScratchDir::new("named"));
    let cid = node.add_random(&work.join("file"), 8, 100);
    let by_label = "attachment; filename=\"file\"; filename*=UTF-8''file";
    for (query, expected) in [
        ("filename=a.pdf", "inline; filename=\"a.pdf\"; filename*=UTF-8''a.pdf"),
        ("filename=a.pdf&download=1", "attachment; filename=\"a.pdf\"; filename*=UTF-8''a.pdf"),
        ("filename=%22%0D%0AX:%5C%C3%BC", "inline; filename=\"___X:__\"; filename*=UTF-8''%22%0D%0AX%3A%5C%C3%BC"),
        ("download=true&filename=", by_label),
        ("download", by_label),
        ("download=0", ""),
    ] {
        assert_eq!(gateway.get(&format!("/ipfs/{cid}?{query}")).header("content-disposition"), expected, "{query}");
    }
    assert_eq!(gateway.get(&format!("/ipfs/{cid}?filename=a.pdf")).header("content-type"), "application/pdf");
}

#[test]
fn probes_service_workers_and_other_formats_get_the_status_of_the_specification() {
    let node = NODE.daemon().arguments(["--json", "--gateway", "127.0.0.1:0"]).start();
    let (gateway, work) = (GatewayClient::new(&node), ScratchDir::new("statuses"));
    fs::write(work.join("worker.js"), "").expect("write file");
    let cid = text(&node.add(work.path())["cid"]);
    let worker = ("Service-Worker", "script");
    for (rest, header, status) in [
        ("", worker, 400),
        ("%2Fworker.js", worker, 400),
        ("/worker.js", worker, 200),
        ("?format=dag-json", ("Accept", "*/*"), 406),
        ("?format=dag-cbor", ("Accept", "*/*"), 406),
        ("/", ("Accept", "application/vnd.ipld.dag-json"), 406),
        ("/", ("Accept", "application/vnd.ipld.dag-json, application/vnd.ipld.raw;q=0.5"), 200),
        ("/worker.js", ("Accept", "application/json"), 200),
    ] {
        assert_eq!(gateway.request(&format!("/ipfs/{cid}{rest}"), &[header]).status, status, "{rest} {header:?}");
    }
    assert!(gateway.get("/ipfs/bafkqaaa").body.is_empty());
    assert_eq!(request(gateway.0, "HEAD", "/ipfs/bafkqaaa", &[], b"").status, 200);
    let raw = gateway.get("/ipfs/bafkqaaa?format=raw");
    assert_eq!((raw.header("content-type"), raw.body.len()), ("application/vnd.ipld.raw", 0));
    let car = gateway.get("/ipfs/bafkqaaa?format=car").body;
    assert_eq!((usize::from(car[0]), &car[13..17]), (car.len() - 1, &[1, 0x55, 0, 0][..]), "a header with the root");
}

#[test]
fn gateway_never_decrypts() {
    let node = NODE.daemon().arguments(["--json", "--gateway", "127.0.0.1:0"]).start();
    let work = ScratchDir::new("sealed");
    let file = work.join("diary");
    fs::write(&file, "Dear diary").expect("write file");
    let added = node.json(["add", "--encrypt", "--name", "diary", utf8(&file)]);
    let (cid, key) = (text(&added["cid"]), text(&added["key"]));
    for path in ["/content/diary", "/ipfs/diary", &format!("/ipfs/{cid}"), &format!("/ipfs/{cid}%23{key}")] {
        for format in ["", "?format=raw", "?format=tar"] {
            let refused = GatewayClient::new(&node).request(&format!("{path}{format}"), &[]);
            assert!(refused.status >= 400 && !refused.text().contains("Dear"), "{path}{format}: {}", refused.text());
        }
    }
}
