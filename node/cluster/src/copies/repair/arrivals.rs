//! Detects newly connected peers, so that failed fetches can be retried at once. A laptop with the last copy of a chunk
//! may go offline again before a backoff of an hour ends.

use std::{collections::BTreeSet, time::Duration};

use p2p_protocol::PeerId;
use tokio::time::{Instant, sleep_until};

use super::RepairDeps;

/// Interval between checks for new peers, and therefore the minimum time between the retries that they trigger.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct PeerArrivals {
    connected: BTreeSet<PeerId>,
    next_check: Instant,
}

impl PeerArrivals {
    pub(super) fn new() -> Self {
        Self { connected: BTreeSet::new(), next_check: Instant::now() + CHECK_INTERVAL }
    }

    /// Waits until a member or a long-standing peer has connected. Unknown peers are ignored, because by connecting
    /// repeatedly they could defeat every backoff. Cancel-safe.
    pub(super) async fn next(&mut self, deps: &RepairDeps) {
        loop {
            sleep_until(self.next_check).await;
            self.next_check = Instant::now() + CHECK_INTERVAL;
            let before = std::mem::replace(&mut self.connected, deps.locate.connected().into_iter().collect());
            let is_known = |peer| deps.references.are_all_members() || deps.references.is_established(peer);
            if self.connected.difference(&before).any(is_known) {
                return;
            }
        }
    }
}
