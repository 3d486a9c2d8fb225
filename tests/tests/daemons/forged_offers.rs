//! Tests that forged chunk offers cannot change a chunk's number of copies, which depends only on the publications.

use std::time::Duration;

use p2p_tests::process::{
    ScratchDir,
    evil::{self, EvilPeer, Tactic},
    forge::Chunks,
    placement::{self, chunks_by_node, wait_for_gc_cycle},
};

use super::NODE;

const K: usize = 3;
const OFFER: u8 = 0x30;

/// Encodes well-formed offers of 1 MiB chunks.
fn offers(chunks: &[String]) -> Vec<u8> {
    let offer = |cid: &String| [placement::decode_base32(cid), (1_u32 << 20).to_be_bytes().to_vec()].concat();
    frames(chunks, offer)
}

/// Encodes offers with extra fields: a number of copies, a flag that demands them, and optionally a root.
fn offers_with_copy_count(chunks: &[String], copies: u8, flags: u8) -> Vec<u8> {
    let root = placement::decode_base32(&chunks[0]);
    let offer = |cid: &String| {
        let length = (1_u32 << 20).to_be_bytes();
        let root = if flags & 2 == 0 { &[][..] } else { &root };
        [&placement::decode_base32(cid)[..], &length, &[copies, flags], root].concat()
    };
    frames(chunks, offer)
}

fn frames(chunks: &[String], offer: impl Fn(&String) -> Vec<u8>) -> Vec<u8> {
    let mut out = evil::handshake();
    for (index, part) in chunks.chunks(200).enumerate() {
        let body: Vec<u8> = part.iter().flat_map(&offer).collect();
        out.extend(evil::frame(OFFER, 1 + 200 * index as u32, &body));
    }
    out
}

#[test]
fn offers_cannot_raise_the_number_of_copies() {
    let cluster = NODE.fast_cluster(8, "4s");
    let work = ScratchDir::new("raised");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 93, 12 << 20);
    let chunks = placement::chunks(&cluster[1], &root);
    let honest: Vec<_> = cluster.nodes.iter().collect();
    for flags in [None, Some(1), Some(3)] {
        // Each round needs a new peer, because a malformed frame gets its sender banned.
        let attacker = EvilPeer::start("main", &honest, Tactic::Serve, Chunks::new());
        attacker.wait_until_known_by(&cluster[0], 7);
        for node in &cluster.nodes {
            let requests = flags.map_or_else(|| offers(&chunks), |flags| offers_with_copy_count(&chunks, 16, flags));
            attacker.send_raw(node, "transfer", requests, Duration::from_secs(1));
        }
    }
    wait_for_gc_cycle(&cluster.nodes, 95);
    let held = chunks_by_node(&cluster.nodes);
    for chunk in &chunks {
        let copies = held.iter().filter(|held| held.contains(chunk)).count();
        // The bound covers the k nearest nodes, the adding node, and one substitute for each attacker that refused its
        // copy.
        assert!((K..=K + 4).contains(&copies) && copies < 8, "{copies} copies of {chunk}");
    }
}
