//! An independent implementation of placement, compared with what the daemons actually hold.
//!
//! It follows the specification and uses none of the code under test for base32 (RFC 4648, multibase `b`), base58btc,
//! CIDv1, SHA-256 or XOR, so a bug in the product cannot mask itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{Daemon, ScratchDir, tree, wait::check, wait_until};

/// Decodes multibase base32.
///
/// # Panics
/// If `text` is invalid.
pub fn decode_base32(text: &str) -> Vec<u8> {
    let digits = text.strip_prefix('b').expect("CIDs are written in base32");
    let mut bytes = Vec::new();
    let (mut bits, mut bit_count) = (0_u32, 0);
    for digit in digits.bytes() {
        let value = match digit {
            b'a'..=b'z' => digit - b'a',
            b'2'..=b'7' => digit - b'2' + 26,
            _ => panic!("{text} is not base32"),
        };
        bits = (bits << 5) | u32::from(value);
        bit_count += 5;
        if bit_count >= 8 {
            bit_count -= 8;
            bytes.push((bits >> bit_count) as u8);
            bits &= (1 << bit_count) - 1;
        }
    }
    bytes
}

/// Decodes base58btc.
///
/// # Panics
/// If `text` is invalid.
pub fn decode_base58(text: &str) -> Vec<u8> {
    const DIGITS: &str = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
    let mut bytes: Vec<u8> = Vec::new();
    for digit in text.chars() {
        let mut carry = DIGITS.find(digit).unwrap_or_else(|| panic!("{text} is not base58"));
        for byte in &mut bytes {
            carry += usize::from(*byte) * 58;
            *byte = (carry & 0xff) as u8;
            carry >>= 8;
        }
        while carry > 0 {
            bytes.push((carry & 0xff) as u8);
            carry >>= 8;
        }
    }
    bytes.extend(text.chars().take_while(|digit| *digit == '1').map(|_| 0));
    bytes.reverse();
    bytes
}

/// Returns the Kademlia key of a chunk.
///
/// # Panics
/// If `cid` is not a CIDv1 with a one-byte codec.
pub fn chunk_key(cid: &str) -> [u8; 32] {
    let bytes = decode_base32(cid);
    assert_eq!(bytes[0], 1, "{cid} is not a CIDv1");
    Sha256::digest(&bytes[2..]).into()
}

/// Returns the Kademlia key of a peer.
pub fn peer_key(peer: &str) -> [u8; 32] {
    Sha256::digest(decode_base58(peer)).into()
}

/// Returns the XOR distance from `key` to a peer.
pub fn distance(key: &[u8; 32], peer: &str) -> [u8; 32] {
    let peer = peer_key(peer);
    std::array::from_fn(|at| key[at] ^ peer[at])
}

/// Returns the `count` peers nearest to the chunk `cid`, sorted by peer id.
pub fn closest<'a>(cid: &str, peers: impl IntoIterator<Item = &'a str>, count: usize) -> Vec<&'a str> {
    let key = chunk_key(cid);
    let mut ranked = Vec::from_iter(peers.into_iter().map(|peer| (distance(&key, peer), peer)));
    ranked.sort();
    let mut nearest: Vec<_> = ranked.into_iter().take(count).map(|(_, peer)| peer).collect();
    nearest.sort_unstable();
    nearest
}

/// Returns the chunks in a node's store, each with its role (such as `replica` or `cache`).
#[track_caller]
pub fn local_chunks(node: &Daemon) -> BTreeMap<String, String> {
    let lines = node.json_lines(["stat", "--local"]);
    lines.iter().map(|line| (field(line, "cid"), field(line, "role"))).collect()
}

/// Returns the chunks in a node's store.
#[track_caller]
pub fn stored_chunks(node: &Daemon) -> BTreeSet<String> {
    local_chunks(node).into_keys().collect()
}

/// Returns the chunks in each node's store.
pub fn chunks_by_node(nodes: &[Daemon]) -> Vec<BTreeSet<String>> {
    nodes.iter().map(stored_chunks).collect()
}

/// Adds and removes a small file on the first of `nodes`, and waits until all have freed it. By then a grace
/// period has expired, and each of the file's holders has collected garbage.
#[track_caller]
pub fn wait_for_gc_cycle<'a>(nodes: impl IntoIterator<Item = &'a Daemon>, seed: u64) {
    // The timeout covers a grace period, a catalogue sync and a range scan in sequence.
    const TIMEOUT: Duration = Duration::from_secs(400);
    let (nodes, work) = (Vec::from_iter(nodes), ScratchDir::new("decoy"));
    let file = work.join("decoy");
    tree::write_random(&file, seed, 3 << 15);
    // The file is split into several chunks so that it reaches more nodes than a single chunk would.
    let root = nodes[0].add_best_effort(&file, &["--chunker", "size-32768"]);
    let removed = BTreeSet::from_iter(chunks(nodes[0], &root));
    let output = nodes[0].run(["rm", &root]);
    // A stopped peer cannot confirm the removal.
    assert!(matches!(output.code, 0 | 5), "{output}");
    wait_until("the removed file is freed", TIMEOUT, || {
        let left: Vec<_> = nodes.iter().flat_map(|node| &stored_chunks(node) & &removed).collect();
        check(left.is_empty(), format!("{left:?}"))
    });
}

/// Returns the chunks of a DAG, as `stat` lists them.
#[track_caller]
pub fn chunks(node: &Daemon, reference: &str) -> Vec<String> {
    let stat = node.json(["stat", reference]);
    let placement = stat["placement"].as_array().unwrap_or_else(|| panic!("no placement in {stat}"));
    placement.iter().map(|row| field(row, "cid")).collect()
}

/// Describes each chunk whose replicas are not on exactly its `copies` nearest nodes.
#[track_caller]
pub fn misplaced(nodes: &[Daemon], chunks: &[String], copies: usize) -> Vec<String> {
    let stores: Vec<_> = nodes.iter().map(|node| (node.peer_id(), local_chunks(node))).collect();
    let mut wrong = Vec::new();
    for cid in chunks {
        let expected = closest(cid, nodes.iter().map(Daemon::peer_id), copies);
        let mut found: Vec<_> = stores
            .iter()
            .filter(|(_, store)| store.get(cid).is_some_and(|role| role == "replica"))
            .map(|(peer, _)| *peer)
            .collect();
        found.sort_unstable();
        if found != expected {
            wrong.push(format!("{cid} belongs to {expected:?} and is a replica on {found:?}"));
        }
    }
    wrong
}

fn field(line: &Value, name: &str) -> String {
    line[name].as_str().unwrap_or_else(|| panic!("no {name} in {line}")).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base32_and_base58_match_test_vectors() {
        // RFC 4648, section 10: "foobar".
        assert_eq!(decode_base32("bmzxw6ytboi"), b"foobar");
        // draft-msporny-base58, test vectors.
        assert_eq!(decode_base58("2NEpo7TZRRrLZSi2U"), b"Hello World!");
        assert_eq!(decode_base58("111233QC4"), [0, 0, 0, 0x28, 0x7f, 0xb4, 0xcd]);
    }
}
