//! Tracks the peers that a reader has repeatedly failed to reach, so that it can skip them.
//!
//! Otherwise every chunk that no connected peer has would wait twice for each such peer's dial backoff, which adds up
//! to minutes for fifty lost files.

use std::{collections::HashMap, ops::Range, sync::Mutex, time::Duration};

use p2p_node_util::lock;
use p2p_protocol::PeerId;
use tokio::time::Instant;

/// How long a peer must keep failing before it is skipped. This spans more attempts than the fetch of a single chunk
/// makes.
const MIN_FAILING: Duration = Duration::from_secs(3);
/// Time after its last failure at which a skipped peer is dialled again. It exceeds the longest dial backoff.
const REDIAL_PAUSE: Duration = Duration::from_secs(10);

/// For each peer, the times of the first and the latest of its consecutive failures.
#[derive(Default, Debug)]
pub(super) struct AbsentPeers(Mutex<HashMap<PeerId, Range<Instant>>>);

impl AbsentPeers {
    pub(super) fn note_failure(&self, peer: PeerId) {
        let now = Instant::now();
        lock(&self.0).entry(peer).or_insert(now..now).end = now;
    }

    pub(super) fn note_answer(&self, peer: &PeerId) {
        lock(&self.0).remove(peer);
    }

    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        let failures = lock(&self.0).get(peer).cloned();
        failures.is_some_and(|Range { start, end }| end - start >= MIN_FAILING && end.elapsed() < REDIAL_PAUSE)
    }
}
