//! Sybil peers, which place themselves next to chosen chunks. They acknowledge puts and renewals, claim to hold
//! everything and report every set as equal, but store nothing.
//!
//! A peer's position depends only on its key (`SPEC.md`, "Placement and lookups"), and keys are cheap, so keys are
//! generated until one is near enough.

use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

use futures::AsyncWriteExt as _;
use libp2p::{PeerId, Stream, identity::Keypair};

use super::{
    evil::{frame, handshake, handshake_reply, read_frame},
    placement,
};

/// Counts of the requests that a Sybil peer has received, by sender.
#[derive(Debug, Default)]
pub struct RequestStats {
    by_peer: Mutex<BTreeMap<PeerId, RequestCounts>>,
}

/// Numbers of chunks in one node's requests.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RequestCounts {
    /// Chunks offered or put.
    pub offered: u64,
    /// Chunks renewed.
    pub renewed: u64,
    /// Chunks in `HAVE` queries.
    pub queried: u64,
    /// Chunks for which a proof was requested.
    pub challenged: u64,
}

impl RequestStats {
    /// Returns the counts for the node with this base58 peer id.
    pub fn for_peer(&self, peer: &str) -> RequestCounts {
        let peer: PeerId = peer.parse().expect("a peer id");
        self.lock().get(&peer).copied().unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, RequestCounts>> {
        // Nothing under this lock panics.
        self.by_peer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, peer: PeerId, change: impl FnOnce(&mut RequestCounts)) {
        change(self.lock().entry(peer).or_default());
    }
}

/// Generates `count` keys that are nearer to each of `chunks` than any of `others`. For one chunk, about one key in
/// `others.len()` qualifies.
///
/// # Panics
/// If a million attempts are not enough, which happens when `others` lie on both sides of the chunks.
pub fn nearest_keys(chunks: &[&str], others: &[&str], count: usize) -> Vec<Keypair> {
    let mut found = Vec::new();
    for _ in 0..1_000_000 {
        if found.len() == count {
            return found;
        }
        let keypair = Keypair::generate_ed25519();
        let peer = keypair.public().to_peer_id().to_string();
        let all = || others.iter().copied().chain([peer.as_str()]);
        if chunks.iter().all(|chunk| placement::closest(chunk, all(), 1) == [peer.as_str()]) {
            found.push(keypair);
        }
    }
    panic!("no key lies nearer to {chunks:?} than {others:?}");
}

/// Frame kinds of the transfer protocol.
const HANDSHAKE: u8 = 0x01;
const GREET: u8 = 0x02;
const WANT: u8 = 0x10;
const MISSING: u8 = 0x12;
const HAVE: u8 = 0x20;
const HOLDINGS: u8 = 0x21;
const OFFER: u8 = 0x30;
const PUT: u8 = 0x31;
const KEPT: u8 = 0x32;
const RENEW: u8 = 0x36;
const RENEWED: u8 = 0x37;
/// Frame kinds for set comparison, in audits and catalogue sync.
const COMPARE: u8 = 0x10;
const COMPARED: u8 = 0x11;
const COMPARE_NOTES: u8 = 0x18;
/// Frame kinds of the audit protocol.
const PROVE: u8 = 0x20;
const PROOFS: u8 = 0x21;
/// Frame kinds for requesting and pushing entries in catalogue sync.
const WANT_ENTRIES: u8 = 0x20;
const ENTRIES: u8 = 0x21;
const PUSH: u8 = 0x30;
const TAKEN: u8 = 0x31;
/// A frame kind of every protocol.
const UNSUPPORTED: u8 = 0x7f;
const HASH_BYTES: usize = 34;
const OFFER_BYTES: usize = 40;
const NONCE_BYTES: usize = 32;
/// A set reconciliation message that reports no differences.
const EQUAL: [u8; 2] = [0xff, 0];

/// Serves one inbound stream, acknowledging every request.
pub(super) async fn acknowledge_all(
    mut stream: Stream,
    protocol: &str,
    requester: PeerId,
    stats: &RequestStats,
) -> io::Result<()> {
    if protocol == "transfer" {
        stream.write_all(&handshake()).await?;
    }
    stream.flush().await?;
    loop {
        let (kind, request, body) = read_frame(&mut stream).await?;
        let response = match (protocol, kind) {
            (_, HANDSHAKE) => continue,
            ("transfer", GREET) => handshake_reply(request),
            ("transfer", _) => transfer_responses(kind, request, &body, requester, stats),
            ("audit", COMPARE) => frame(COMPARED, request, &[&[0; 5][..], &EQUAL].concat()),
            ("audit", PROVE) => {
                let count = (body.len() - NONCE_BYTES) / HASH_BYTES;
                stats.count(requester, |counts| counts.challenged += count as u64);
                // Each proof is 16 arbitrary bytes.
                frame(PROOFS, request, &[1; 17].repeat(count))
            }
            ("catalogue", COMPARE | COMPARE_NOTES) => frame(COMPARED, request, &EQUAL),
            ("catalogue", WANT_ENTRIES) => frame(ENTRIES, request, &((body.len() / 32) as u16).to_be_bytes()),
            ("catalogue", PUSH) => frame(TAKEN, request, &count_entries(&body).to_be_bytes()),
            _ => frame(UNSUPPORTED, request, &[]),
        };
        stream.write_all(&response).await?;
        stream.flush().await?;
    }
}

/// Returns the responses to one transfer request.
fn transfer_responses(kind: u8, request: u32, body: &[u8], requester: PeerId, stats: &RequestStats) -> Vec<u8> {
    let each = |kind, count| (0..count as u32).flat_map(move |index| frame(kind, request.wrapping_add(index), &[]));
    let hashes = body.len() / HASH_BYTES;
    match kind {
        OFFER => {
            let count = body.len() / OFFER_BYTES;
            stats.count(requester, |counts| counts.offered += count as u64);
            each(KEPT, count).collect()
        }
        PUT => {
            stats.count(requester, |counts| counts.offered += 1);
            each(KEPT, 1).collect()
        }
        RENEW => {
            stats.count(requester, |counts| counts.renewed += hashes as u64);
            frame(RENEWED, request, &vec![1; hashes])
        }
        HAVE => {
            stats.count(requester, |counts| counts.queried += hashes as u64);
            // Every chunk is claimed with a size of 1 MiB.
            frame(HOLDINGS, request, &[1, 0, 0, 0, 0, 0x10, 0, 0].repeat(hashes))
        }
        WANT => each(MISSING, hashes).collect(),
        _ => frame(UNSUPPORTED, request, &[]),
    }
}

/// Counts the entries in a `PUSH` body. Each has a two-byte length prefix.
fn count_entries(mut body: &[u8]) -> u16 {
    let mut count = 0;
    while let Some((length, rest)) = body.split_first_chunk::<2>() {
        body = rest.get(usize::from(u16::from_be_bytes(*length))..).unwrap_or_default();
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_are_nearest_to_the_chunk() {
        let chunk = crate::process::forge::raw(&mut Default::default(), b"a chunk").text();
        let others: Vec<String> = (0..8).map(|_| PeerId::random().to_string()).collect();
        let others: Vec<&str> = others.iter().map(String::as_str).collect();
        let found = nearest_keys(&[&chunk], &others, 3);
        let found: Vec<String> = found.iter().map(|key| key.public().to_peer_id().to_string()).collect();
        let all = others.iter().copied().chain(found.iter().map(String::as_str));
        let closest = placement::closest(&chunk, all, 3);
        assert!(closest.iter().all(|peer| found.iter().any(|one| one == peer)), "{closest:?} are not {found:?}");
    }

    #[test]
    fn pushed_entries_are_counted() {
        assert_eq!(count_entries(&[]), 0);
        assert_eq!(count_entries(&[0, 1, 7, 0, 2, 7, 7]), 2);
    }
}
