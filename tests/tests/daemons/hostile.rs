//! Tests daemons against malicious peers and malicious input.
//!
//! Honest daemons must keep serving correct bytes with bounded memory. A `get` that cannot succeed must report an error
//! and leave nothing at its output path.
//!
//! No test asserts the 15 s timeout for opening a catalogue sync stream. Nor does any test assert that the shares are
//! exactly one half, both for the connections from one address and for the bytes in flight from unknown peers.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir, TIMEOUT,
    evil::{self, EvilPeer, Tactic},
    forge::{self, Chunks, ForgedChunk, ForgedLink},
    text, tree, utf8,
    wait::check,
    wait_until,
};
use tokio::{io::AsyncReadExt as _, net::TcpSocket};

use super::NODE;

/// The project's limit on a daemon's peak resident bytes.
const MAX_MEMORY: u64 = 256 << 20;

/// Asserts that every node is alive, is within the memory limit and serves `root` correctly.
#[track_caller]
fn assert_healthy(nodes: &mut [Daemon], root: &str, source: &Path) {
    for node in nodes {
        assert!(node.is_alive(), "{} died: {}", node.peer_id(), node.log());
        let peak = node.peak_memory();
        assert!(peak < MAX_MEMORY, "{} had {} MiB resident", node.peer_id(), peak >> 20);
        assert!(!node.log().contains("panicked"), "{}", node.log());
        node.assert_serves(root, source);
    }
}

#[test]
fn garbage_and_partial_handshakes_are_harmless() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("garbage");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 301, 2 << 20);
    let address = ("127.0.0.1", cluster[0].tcp_port());
    let multistream = b"\x13/multistream/1.0.0\n";
    let openings: [Vec<u8>; 7] = [
        tree::seeded_bytes(302, 100_000),
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        multistream.to_vec(),
        [&multistream[..], b"\x07/noise\n", &[0, 32], &[9; 10]].concat(),
        [&multistream[..], b"\x0b/tls/1.0.0\n", &[22, 3, 1, 0xff, 0xff], &[1; 100]].concat(),
        vec![0xff; 10_000],
        Vec::new(),
    ];
    for opening in &openings {
        for _ in 0..5 {
            let mut stream = TcpStream::connect(address).expect("connect");
            stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a duration");
            // The daemon may close the connection mid-write.
            let _ = stream.write_all(opening);
            let _ = stream.read(&mut [0; 1000]);
        }
    }
    // The test holds up to 3000 idle connections, as far as its file limit allows.
    let mut silent: Vec<TcpStream> = Vec::new();
    for index in 0..3000 {
        let Ok(mut stream) = TcpStream::connect(address) else { break };
        let _ = stream.write_all(&openings[index % openings.len()][..openings[index % openings.len()].len().min(30)]);
        silent.push(stream);
    }
    assert!(silent.len() > 500, "only {} connections could be opened, too few for this test", silent.len());
    let files = fs::read_dir(format!("/proc/{}/fd", cluster[0].pid())).expect("read dir").count();
    assert!(files < 2500, "{files} files are open for idle connections");
    assert_healthy(&mut cluster.nodes, &root, &file);
    // A real peer can join while the idle connections are still open.
    let late = NODE.daemon().bootstrap(&cluster[0]).bootstrap(&cluster[1]).start();
    wait_until("a real peer connects", TIMEOUT, || check(late.known_peers() > 0, "not yet"));
    drop(silent);
    late.wait_for_peers(2);
    late.assert_serves(&root, &file);
}

/// One address gets only a share of the inbound connections, so a peer at another address can still connect.
#[test]
fn reconnecting_idle_connections_do_not_block_peers() {
    let node = NODE.daemon().start();
    let files = || fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("read dir").count();
    let before = files();
    let target = SocketAddr::from(([127, 0, 0, 1], node.tcp_port()));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    for _ in 0..200 {
        runtime.spawn(async move {
            loop {
                let socket = TcpSocket::new_v4().expect("create socket");
                // A different source address looks like another machine to the node.
                socket.bind(([127, 0, 0, 2], 0).into()).expect("all of 127.0.0.0/8 is this machine");
                if let Ok(mut stream) = socket.connect(target).await {
                    while let Ok(1..) = stream.read(&mut [0; 64]).await {}
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }
    wait_until("the idle connections are open", TIMEOUT, || {
        let more = files().saturating_sub(before);
        check(more > 50, format!("{more} connections"))
    });
    let late = NODE.daemon().bootstrap(&node).start();
    late.wait_for_peers(1);
    runtime.shutdown_background();
}

#[test]
fn peer_that_sends_bad_chunks_is_dropped_without_harm() {
    let mut cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("liar");
    let kept = work.join("kept");
    let root = cluster[0].add_random(&kept, 311, 3 << 20);
    let unknown_cid = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku";
    let tactics =
        [Tactic::WrongBytes, Tactic::HugeFrame, Tactic::Garbage, Tactic::Truncate, Tactic::Flood, Tactic::Silence];
    for (index, tactic) in tactics.into_iter().enumerate() {
        let honest: Vec<_> = cluster.nodes.iter().collect();
        let evil = EvilPeer::start("main", &honest, tactic, Chunks::new());
        evil.wait_until_known_by(&cluster[0], 2);

        // Only the malicious peer claims to hold this chunk.
        let target = work.join(format!("nobodys-{index}"));
        cluster[0].run_json(["get", unknown_cid, "-o", utf8(&target)]).failure(4, "not_found");
        assert!(!target.exists(), "{tactic:?}");
        if matches!(tactic, Tactic::WrongBytes | Tactic::HugeFrame | Tactic::Garbage | Tactic::Flood) {
            evil.wait_until_dropped_by(&cluster[0]);
        }
        // The malicious peer is in some replica sets, so the add places those copies elsewhere or reports them missing.
        let file = work.join(format!("file-{index}"));
        tree::write_random(&file, 320 + index as u64, 6 << 20);
        let output = cluster[1].run_json(["add", utf8(&file)]);
        assert!(matches!(output.code, 0 | 5), "{tactic:?}: {output}");
        let line = output.json_lines().into_iter().find(|line| line.get("cid").is_some());
        let line = line.unwrap_or_else(|| panic!("{tactic:?}: {output}"));
        assert!(line["replicas"]["min"].as_u64().expect("a number") >= 2, "{tactic:?}: {line}");
        assert_healthy(&mut cluster.nodes, &text(&line["cid"]), &file);
        assert_healthy(&mut cluster.nodes, &root, &kept);
        drop(evil);
        for node in &cluster.nodes {
            wait_until("the evil peer is gone", TIMEOUT, || {
                let known = node.known_peers();
                check(known == 2, format!("{tactic:?}: {known} storing peers are known"))
            });
        }
    }
}

#[test]
fn streams_full_of_garbage_are_closed_and_memory_stays_bounded() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("streams");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 331, 3 << 20);
    let payloads = |protocol: &str| -> Vec<Vec<u8>> {
        let after_handshake = |frame: Vec<u8>| [evil::handshake(), frame].concat();
        let mut cid = vec![1, 0x55, 0x1e, 32];
        cid.extend_from_slice(&[7; 32]);
        if protocol == "catalogue" {
            return vec![
                tree::seeded_bytes(332, 100_000),
                evil::oversized_header(1, 0),
                evil::oversized_header(0x10, 1),
                evil::oversized_header(0x77, 1),
                evil::frame(0x10, 1, &tree::seeded_bytes(333, 65_536)),
                evil::frame(0x20, 1, &tree::seeded_bytes(334, 0x4000)),
                evil::frame(0x30, 1, &tree::seeded_bytes(335, 1024)),
                vec![9; 9],
            ];
        }
        vec![
            tree::seeded_bytes(336, 100_000),
            evil::oversized_header(1, 0),
            after_handshake(evil::oversized_header(0x31, 1)),
            after_handshake(evil::oversized_header(0x77, 1)),
            after_handshake(evil::frame(0x10, 1, &[])),
            after_handshake(evil::frame(0x10, 1, &[0x1e, 33])),
            after_handshake(evil::frame(0x10, 1, &tree::seeded_bytes(337, 340))),
            // These frames have bytes that do not match their CID, or impossible parameters.
            after_handshake(evil::frame(0x31, 1, &[&cid[..], &[3, 0], &tree::seeded_bytes(338, 1 << 20)].concat())),
            after_handshake(evil::frame(0x31, 1, &[&cid[..], &[200, 0xff], b"x"].concat())),
            after_handshake(evil::frame(0x30, 1, &[&cid[..], &u32::MAX.to_be_bytes(), &[3, 0]].concat())),
            // This frame is a response where a request is expected.
            after_handshake(evil::frame(0x11, 1, &[0; 1000])),
            Vec::new(),
        ]
    };
    for protocol in ["transfer", "catalogue"] {
        for bytes in payloads(protocol) {
            // Each payload needs a new peer, because a protocol violation gets its sender banned.
            let evil = EvilPeer::start("main", &[&cluster[0]], Tactic::Silence, Chunks::new());
            evil.wait_until_known_by(&cluster[0], 1);
            evil.send_raw(&cluster[0], protocol, bytes, Duration::from_secs(2));
            drop(evil);
            cluster[0].wait_for_peers(1);
        }
    }
    assert_healthy(&mut cluster.nodes, &root, &file);
    assert!(cluster[0].status()["chunks"].as_u64().expect("a number") >= 4);

    // The response queue stays bounded for a peer that sends requests but never reads.
    let stat = cluster[0].json(["stat", &root]);
    let mut wants = Vec::new();
    for row in stat["placement"].as_array().expect("rows") {
        wants.extend_from_slice(&p2p_tests::process::placement::decode_base32(&text(&row["cid"]))[2..]);
    }
    let mut requests = evil::handshake();
    for request in 0..2000_u32 {
        requests.extend(evil::frame(0x10, request * 16, &wants));
    }
    for protocol in ["transfer", "catalogue", "kad", "gossip"] {
        let evil = EvilPeer::start("main", &[&cluster[0]], Tactic::Silence, Chunks::new());
        evil.wait_until_known_by(&cluster[0], 1);
        evil.open_stalled_streams(&cluster[0], protocol, if protocol == "transfer" { &requests } else { &[1] }, 300);
        for _ in 0..20 {
            assert_healthy(&mut cluster.nodes, &root, &file);
        }
        drop(evil);
        cluster[0].wait_for_peers(1);
    }
}

#[test]
fn unknown_frames_are_answered_with_bounded_memory_and_no_ban() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("unknown");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 381, 1 << 20);
    let evil = EvilPeer::start("main", &[&cluster[0]], Tactic::Serve, Chunks::new());
    evil.wait_until_known_by(&cluster[0], 1);
    for (protocol, handshake) in [("transfer", evil::handshake()), ("catalogue", Vec::new())] {
        // The peer sends ten frames of maximum size and reads the responses.
        let mut few = handshake.clone();
        for request in 1..=10 {
            few.extend(evil::frame(0x42, request, &[9; 65_536]));
        }
        let received = evil.send_raw(&cluster[0], protocol, few, Duration::from_secs(3));
        let responses: Vec<u8> = (1..=10).flat_map(|request| evil::frame(0x7f, request, &[])).collect();
        assert!(received.ends_with(&responses), "{protocol}: {received:?}");
        // The peer sends 100,000 frames and reads no response.
        let mut many = handshake;
        for request in 0..100_000 {
            many.extend(evil::frame(0x42, request, &[]));
        }
        evil.open_stalled_streams(&cluster[0], protocol, &many, 2);
    }
    // These messages and publications use future format versions.
    evil.gossip((0..200_u8).map(|seed| [&[1 + seed % 2, 2 + seed / 2][..], &[seed; 2000]].concat()).collect());
    assert_healthy(&mut cluster.nodes, &root, &file);
    assert_eq!(cluster[1].known_peers(), 2, "unknown messages were forwarded, or their sender was dropped");
    assert_eq!(cluster[0].known_peers(), 2, "{}", cluster[0].log());
    assert_eq!(cluster[0].json_lines(["ls"]).len(), 1);
    let log = cluster[0].log();
    assert!(!log.contains("violated the"), "{log}");
}

/// Unknown peers may use only a share of the budget for chunk bytes in flight, however slowly they send.
#[test]
fn slow_puts_from_unknown_peers_do_not_block_known_peers() {
    const MIB: usize = 1 << 20;
    // Storing peers pass probation immediately. Peers that only put never pass it.
    let cluster = Cluster::start_with(NODE, 3, |_, options| options.environment("P2P_NODE_PROBATION", "1ms"));
    let work = ScratchDir::new("trickle");
    // Each 2 MiB put stalls after 64 KiB. Sixteen such puts would fill a node's inbound budget.
    let chunk = forge::raw(&mut Chunks::new(), &[0; 2 * MIB]);
    let mut partial = evil::frame(0x31, 1, &[&chunk.cid[..], &[0; 2 * MIB]].concat());
    partial.truncate(64 << 10);
    let partial = [evil::handshake(), partial].concat();
    let received = || cluster[0].status()["transfers"]["received_bytes"].as_u64().expect("a number");
    let before = received();
    let attackers: Vec<_> =
        (0..10).map(|_| EvilPeer::start("main", &[&cluster[0]], Tactic::RequestOnly, Chunks::new())).collect();
    for attacker in &attackers {
        attacker.wait_until_connected_to(&cluster[0]);
        attacker.open_trickling_streams(&cluster[0], "transfer", &partial, 2);
    }
    wait_until("the slow puts have started", TIMEOUT, || {
        let more = received() - before;
        check(more > 8 * 60_000, format!("{more} bytes received"))
    });
    for seed in 0..4 {
        let file = work.join(format!("file-{seed}"));
        tree::write_random(&file, 390 + seed, 12 * MIB as u64);
        let added = cluster[1].add(&file);
        assert_eq!(added["replicas"], serde_json::json!({"wanted": 3, "min": 3}), "{added}");
    }
}

#[test]
fn unsigned_gossip_is_neither_stored_nor_forwarded() {
    let mut cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("gossip");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 341, 1 << 20);
    let honest: Vec<_> = cluster.nodes.iter().collect();
    let evil = EvilPeer::start("main", &honest, Tactic::Serve, Chunks::new());
    evil.wait_until_known_by(&cluster[2], 2);
    // Invalid messages of a known format are sent first, then random bytes, most of which could be a future format.
    let invalid = |seed: u8| [&[1, 2, 0, 0, 3][..], &tree::seeded_bytes(u64::from(seed) + 700, 400)].concat();
    let mut messages: Vec<Vec<u8>> = (0..100).map(invalid).collect();
    messages.extend((0..200).map(|seed| tree::seeded_bytes(350 + seed, 300)));
    messages.extend((0..100_u8).map(|seed| [&[1][..], &tree::seeded_bytes(u64::from(seed) + 600, 400)].concat()));
    messages.extend([Vec::new(), vec![1], vec![0xff; 60_000], vec![1; 679]]);
    evil.gossip(messages);
    // The receivers drop the sender and store none of its messages.
    evil.wait_until_dropped_by(&cluster[0]);
    for node in &cluster.nodes {
        assert_eq!(node.json_lines(["ls"]).len(), 1, "{:?}", node.json_lines(["ls"]));
    }
    // Gossip works as before.
    let second = work.join("second");
    let second_root = cluster[1].add_random(&second, 342, 1 << 20);
    for node in &cluster.nodes {
        wait_until("the next publication is everywhere", TIMEOUT, || {
            let lines = node.json_lines(["ls"]);
            check(
                lines.len() == 2 && lines.iter().any(|line| line["cid"] == second_root.as_str()),
                format!("{lines:?}"),
            )
        });
    }
    assert_healthy(&mut cluster.nodes, &root, &file);
    drop(evil);

    // Bad data is also harmless in the catalogue sync that starts each connection.
    for (index, tactic) in
        [Tactic::CatalogueGarbage, Tactic::CatalogueHuge, Tactic::CatalogueTruncate, Tactic::CatalogueSilence]
            .into_iter()
            .enumerate()
    {
        let honest: Vec<_> = cluster.nodes.iter().collect();
        let evil = EvilPeer::start("main", &honest, tactic, Chunks::new());
        if matches!(tactic, Tactic::CatalogueGarbage | Tactic::CatalogueHuge) {
            wait_until("the protocol violation is logged", TIMEOUT, || {
                let log = cluster[0].log();
                check(log.contains(&evil.peer_id()), format!("{tactic:?}: {log}"))
            });
            evil.wait_until_dropped_by(&cluster[0]);
        }
        let name = format!("catalogue-{index}");
        let next = work.join(&name);
        let next_root = cluster[index % 3].add_random_best_effort(&next, 343 + index as u64, 100_000);
        for node in &cluster.nodes {
            wait_until("the next publication is everywhere", TIMEOUT, || {
                let lines = node.json_lines(["ls"]);
                check(lines.len() == 3 + index, format!("{tactic:?}: {lines:?}"))
            });
        }
        assert_healthy(&mut cluster.nodes, &next_root, &next);
    }
}

/// Starts a lone daemon and a peer that serves it the forged `chunks`.
fn start_with_forged_chunks(chunks: Chunks) -> (Daemon, EvilPeer) {
    let node = NODE.daemon().start();
    let evil = EvilPeer::start("main", &[&node], Tactic::Serve, chunks);
    evil.wait_until_known_by(&node, 0);
    (node, evil)
}

/// Asserts that `get` of the forged root fails and writes nothing at or above the output path.
#[track_caller]
fn assert_get_refused(node: &mut Daemon, what: &str, forged: &ForgedChunk) {
    let work = ScratchDir::new("refused");
    let target = work.join("inner/target");
    fs::create_dir(work.join("inner")).expect("create dir");
    // The peer must still be connected, or the get would fail for the wrong reason.
    assert_eq!(node.known_peers(), 1, "{what}: {}", node.log());
    let output = node.run_json(["get", &forged.text(), "-o", utf8(&target)]);
    assert!(matches!(output.code, 1 | 4 | 6), "{what}: {output}");
    assert!(!output.stderr.trim().is_empty(), "{what}: {output}");
    assert!(fs::symlink_metadata(&target).is_err(), "{what}: the output path exists");
    assert!(tree::unexpected_names(work.path(), &["inner"]).is_empty(), "{what}: something was written outside");
    assert!(node.is_alive(), "{what}: {}", node.log());
    assert!(node.peak_memory() < MAX_MEMORY, "{what}: {} MiB resident", node.peak_memory() >> 20);
    assert_eq!(node.status()["peer_id"], node.peer_id());
}

#[test]
fn names_that_would_escape_are_refused() {
    let outside = ScratchDir::new("outside");
    let mut chunks = Chunks::new();
    let content = forge::raw(&mut chunks, b"escaped");
    let mut forged = Vec::new();
    let absolute = outside.join("absolute");
    let names: [&[u8]; 10] = [
        b"../x",
        b"..",
        b".",
        b"",
        b"a/b",
        b"/etc/x",
        utf8(&absolute).as_bytes(),
        b"nul\0inside",
        b"../../../../../../../../tmp/x",
        b"bad\xff",
    ];
    for name in names {
        let directory = forge::directory(&mut chunks, &[content.named("fine"), content.named(name)]);
        forged.push((String::from_utf8_lossy(name).into_owned(), directory));
    }
    let nested = forge::directory(&mut chunks, &[content.named("../../x")]);
    forged.push(("nested".into(), forge::directory(&mut chunks, &[nested.named("fine")])));
    // An escaping link and a directory share a name, so that a file could be written through the link.
    let escaping_link = forge::symlink(&mut chunks, utf8(outside.path()));
    let through = forge::directory(&mut chunks, &[content.named("escaped")]);
    for entries in [[escaping_link.named("s"), through.named("s")], [through.named("s"), escaping_link.named("s")]] {
        forged.push(("a link and a directory of one name".into(), forge::directory(&mut chunks, &entries)));
    }
    forged.push(("one name twice".into(), forge::directory(&mut chunks, &[content.named("a"), content.named("a")])));
    let long = vec![b'n'; 100_000];
    forged.push(("a very long name".into(), forge::directory(&mut chunks, &[content.named(long)])));
    // The remaining cases are malformed nodes.
    forged.push(("noise as dag-pb".into(), forge::insert(&mut chunks, 0x70, tree::seeded_bytes(361, 5000), 1)));
    let data = forge::unixfs(99, None, None, &[]);
    forged.push(("an unknown type".into(), forge::node(&mut chunks, &[], &data, 1)));
    let link = ForgedLink { name: b"x".to_vec(), cid: vec![1, 0x71, 0x1e, 2, 0, 0], size: 1 };
    forged.push(("a link with an unsupported CID".into(), forge::directory(&mut chunks, &[link])));
    let empty = forge::symlink(&mut chunks, "");
    forged.push(("a link without a target".into(), forge::directory(&mut chunks, &[empty.named("s")])));

    let good = forge::directory(&mut chunks, &[content.named("fine"), escaping_link.named("link")]);
    let (mut node, _evil) = start_with_forged_chunks(chunks);
    for (what, forged) in &forged {
        assert_get_refused(&mut node, what, forged);
    }
    assert_eq!(fs::read_dir(outside.path()).expect("read dir").count(), 0, "a file was written through the link");
    // An escaping link alone is valid: it is created as a link and never followed.
    let work = ScratchDir::new("good");
    node.get(&good.text(), &work.join("good"));
    assert_eq!(fs::read(work.join("good/fine")).expect("read"), b"escaped");
    assert_eq!(fs::read_link(work.join("good/link")).expect("a link"), outside.path());
}

#[test]
fn dags_that_are_bombs_or_lie_about_their_sizes_are_refused() {
    let mut chunks = Chunks::new();
    let leaf = forge::raw(&mut chunks, &tree::seeded_bytes(371, 1000));

    // Twenty chunks expand to 2^50 bytes.
    let mut bomb = leaf.clone();
    for _ in 0..20 {
        let part = (bomb.clone(), bomb.size);
        bomb = forge::file(&mut chunks, &[part.clone(), part.clone(), part.clone(), part]);
    }
    // Thirty directories expand to 2^30 files.
    let mut forest = forge::directory(&mut chunks, &[leaf.named("leaf")]);
    for _ in 0..30 {
        forest = forge::directory(&mut chunks, &[forest.named("a"), forest.named("b")]);
    }
    let mut deep = forge::directory(&mut chunks, &[leaf.named("leaf")]);
    for _ in 0..5000 {
        deep = forge::directory(&mut chunks, &[deep.named("d")]);
    }
    let mut deep_file = leaf.clone();
    for _ in 0..5000 {
        deep_file = forge::file(&mut chunks, &[(deep_file, 1000)]);
    }
    let short = forge::file(&mut chunks, &[(leaf.clone(), 500), (leaf.clone(), 500)]);
    let long = forge::file(&mut chunks, &[(leaf.clone(), 5000), (leaf.clone(), 1000)]);
    let overflow = forge::file(&mut chunks, &[(leaf.clone(), u64::MAX), (leaf.clone(), u64::MAX)]);
    let inner = forge::directory(&mut chunks, &[leaf.named("x")]);
    let directory_in_file = forge::file(&mut chunks, &[(inner, 1000)]);
    let missing = ForgedChunk { cid: vec![1, 0x55, 0x1e, 32].into_iter().chain([5; 32]).collect(), size: 10 };
    let incomplete = forge::directory(&mut chunks, &[leaf.named("here"), missing.named("missing")]);

    let (mut node, _evil) = start_with_forged_chunks(chunks);
    for (what, forged) in [
        ("a file of 2^50 bytes", &bomb),
        ("a deeply nested file", &deep_file),
        ("parts longer than claimed", &short),
        ("parts shorter than claimed", &long),
        ("overflowing sizes", &overflow),
        ("a directory inside a file", &directory_in_file),
        ("a missing chunk", &incomplete),
    ] {
        assert_get_refused(&mut node, what, forged);
    }
    // A tree deeper than the path length limit is written or refused, without a stack overflow.
    let work = ScratchDir::new("deep");
    let output = node.run_json(["get", &deep.text(), "-o", utf8(&work.join("deep"))]);
    assert!(matches!(output.code, 0 | 1), "{output}");
    assert_eq!(output.code == 0, work.join("deep").exists(), "{output}");
    assert!(node.is_alive() && node.peak_memory() < MAX_MEMORY);

    // The cost of inspection depends on the distinct chunks, not on the claimed size.
    let stat = node.json(["stat", &bomb.text(), "--no-placement"]);
    assert_eq!(stat["chunks"], 21);
    let stat = node.json(["stat", &forest.text(), "--no-placement"]);
    assert_eq!(stat["chunks"], 32);
    assert_eq!(node.json_lines(["ls", &forest.text()]).len(), 2);
    let part = node.run(["cat", &bomb.text(), "--offset", "1000000000000", "--length", "2500"]).ok().stdout;
    assert!(part == tree::seeded_bytes(371, 1000).repeat(3)[..2500]);
}
