//! Remembers the peers that one reader has tried to reach in vain.
//!
//! Each chunk that no connected peer has would wait twice for such a peer's back-off: minutes for fifty lost files.

use std::{collections::HashMap, ops::Range, sync::Mutex, time::Duration};

use p2p_node_util::lock;
use p2p_protocol::PeerId;
use tokio::time::Instant;

/// A peer that has failed for this long has had more attempts than a single chunk gives it.
const MIN_FAILING: Duration = Duration::from_secs(3);
/// Time after which it is dialled again. It exceeds the longest back-off.
const REDIAL_PAUSE: Duration = Duration::from_secs(10);

/// The first and the last of each peer's failures in a row.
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
