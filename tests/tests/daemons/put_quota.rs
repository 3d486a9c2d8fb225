//! Tests that the unreferenced chunks that a peer uploads can fill only that peer's quota, and that renewals cannot
//! keep removed content for ever.

use std::time::Duration;

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir,
    evil::{self, EvilPeer, Tactic},
    forge::{self, Chunks},
    placement::{self, stored_chunks},
    text, tree,
    wait::check,
    wait_until,
};

use super::NODE;

const LONG_TIMEOUT: Duration = Duration::from_secs(400);
/// The name of the test network. It is an open network, because members of a private network have no quotas.
const OPEN_NETWORK: &str = "open-quotas";
const MIB: u64 = 1 << 20;
const OFFER: u8 = 0x30;
const PUT: u8 = 0x31;
const KEPT: u8 = 0x32;
const NO_SPACE: u8 = 0x34;
const RENEW: u8 = 0x36;
/// Size of each chunk that the unknown peers put.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns put frames for `count` random chunks, and references to those chunks.
fn puts(seed: u64, count: u32) -> (Vec<Vec<u8>>, Vec<forge::ForgedChunk>) {
    let forged: Vec<_> = (0..count)
        .map(|index| {
            let bytes = tree::seeded_bytes(seed * 1000 + u64::from(index), CHUNK_BYTES);
            (bytes.clone(), forge::raw(&mut Chunks::new(), &bytes))
        })
        .collect();
    let put = |(index, (bytes, forged)): (u32, &(Vec<u8>, forge::ForgedChunk))| {
        evil::frame(PUT, 1 + index, &[&forged.cid[..], bytes].concat())
    };
    ((0..).zip(&forged).map(put).collect(), forged.into_iter().map(|(_, forged)| forged).collect())
}

/// Puts `count` chunks and returns how many were stored. The rest must be refused for lack of space.
#[track_caller]
fn fill(stranger: &EvilPeer, node: &Daemon, seed: u64, count: u32) -> u64 {
    let responses = stranger.send_requests(node, &puts(seed, count).0, count as usize);
    assert!(responses.values().all(|kind| [KEPT, NO_SPACE].contains(kind)), "{responses:?}");
    responses.values().filter(|kind| **kind == KEPT).count() as u64
}

#[test]
fn unknown_peers_share_one_quota_and_do_not_block_honest_adds() {
    // Storing peers pass probation immediately. Peers that only put never pass it.
    let mut cluster = Cluster::start_with(NODE, 3, |_, options| {
        options.network(OPEN_NETWORK).capacity("32MiB").environment("P2P_NODE_PROBATION", "1ms")
    });
    let honest: Vec<&Daemon> = cluster.nodes.iter().collect();
    let start = |_| EvilPeer::start(OPEN_NETWORK, &honest, Tactic::RequestOnly, Chunks::new());
    let strangers: Vec<EvilPeer> = (0..4).map(start).collect();
    strangers.iter().for_each(|stranger| stranger.wait_until_connected_to(honest[0]));
    let kept = fill(&strangers[0], honest[0], 1, 80) * CHUNK_BYTES as u64;
    assert!(
        (14 * MIB..=16 * MIB).contains(&kept),
        "an unknown peer stored {kept} bytes, expected about half of 32 MiB"
    );
    let offered = forge::raw(&mut Chunks::new(), &tree::seeded_bytes(99, CHUNK_BYTES));
    let offer = evil::frame(OFFER, 1, &[&offered.cid[..], &(CHUNK_BYTES as u32).to_be_bytes()].concat());
    assert_eq!(
        strangers[0].send_requests(honest[0], &[offer], 1)[&1],
        NO_SPACE,
        "the offer must be refused before any bytes are sent"
    );
    let more: u64 = (2..5).zip(&strangers[1..]).map(|(seed, one)| fill(one, honest[0], seed, 40)).sum();
    let all = kept + more * CHUNK_BYTES as u64;
    assert!(all <= 16 * MIB, "four unknown peers stored {all} bytes, over their shared quota");

    // The exhausted quota does not affect known peers.
    let work = ScratchDir::new("put-space");
    let file = work.join("file");
    tree::write_random(&file, 601, 10 * MIB);
    let added = cluster[1].add(&file);
    assert_eq!(added["replicas"], serde_json::json!({"wanted": 3, "min": 3}), "{added}");
    let root = text(&added["cid"]);
    assert!(placement::chunks(&cluster[2], &root).iter().all(|chunk| stored_chunks(&cluster[0]).contains(chunk)));

    // Quota usage is restored after a restart.
    drop(strangers);
    cluster[0].kill();
    cluster[0].restart();
    let another = EvilPeer::start(OPEN_NETWORK, &[&cluster[0]], Tactic::RequestOnly, Chunks::new());
    another.wait_until_connected_to(&cluster[0]);
    assert!(fill(&another, &cluster[0], 7, 8) < 2);
    for node in &cluster.nodes {
        node.assert_serves(&root, &file);
    }
}

#[test]
fn passed_probation_survives_a_restart() {
    let mut node =
        NODE.daemon().network(OPEN_NETWORK).capacity("32MiB").environment("P2P_NODE_PROBATION", "10s").start();
    let machine = EvilPeer::start(OPEN_NETWORK, &[&node], Tactic::Acknowledge, Chunks::new());
    machine.wait_until_known_by(&node, 0);
    let uptime = || node.status()["uptime"].as_f64().expect("a number");
    let met = uptime();
    wait_until("the peer has passed probation", LONG_TIMEOUT, || {
        let now = uptime();
        check(now > met + 12.0, now)
    });
    node.keep_addresses();
    node.kill();
    node.restart();
    machine.wait_until_known_by(&node, 0);
    let kept = fill(&machine, &node, 8, 80);
    assert_eq!(kept, 80, "a known peer may exceed the 16 MiB quota of unknown peers");
}

#[test]
fn renewals_cannot_keep_removed_content_for_ever() {
    let short_delays = ["--repair-delay", "3s", "--gc-grace", "4s"];
    let cluster = Cluster::start_with(NODE, 3, |_, options| options.arguments(short_delays));
    let work = ScratchDir::new("renewed-for-ever");
    let root = cluster[0].add_random(&work.join("file"), 611, 3 * MIB);
    let chunks = placement::chunks(&cluster[1], &root);
    // This peer reports an equal catalogue, so it does not delay garbage collection.
    let honest: Vec<&Daemon> = cluster.nodes.iter().collect();
    let stranger = EvilPeer::start("main", &honest, Tactic::Acknowledge, Chunks::new());
    let hash = |cid: &String| placement::decode_base32(cid)[2..].to_vec();
    let renewal = evil::frame(RENEW, 1, &chunks.iter().flat_map(hash).collect::<Vec<_>>());
    let offer = |cid: &String| [placement::decode_base32(cid), (MIB as u32).to_be_bytes().to_vec()].concat();
    let offers = evil::frame(OFFER, 2, &chunks.iter().flat_map(offer).collect::<Vec<_>>());
    let requests = [renewal, offers];
    cluster[0].run(["rm", &root]).ok();
    wait_until("the removed file is freed despite renewals", LONG_TIMEOUT, || {
        for node in &cluster.nodes {
            stranger.send_requests(node, &requests, 1 + chunks.len());
        }
        let left: Vec<usize> = cluster
            .nodes
            .iter()
            .map(|node| chunks.iter().filter(|chunk| stored_chunks(node).contains(*chunk)).count())
            .collect();
        check(left.iter().all(|left| *left == 0), format!("{left:?} of {} chunks are left", chunks.len()))
    });
}
