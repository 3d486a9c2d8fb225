//! Decides when a synced folder looks for files that the store has lost, which costs as much as listing all its chunks.

use std::time::Duration;

use p2p_protocol::ChunkRef;
use tokio::time::Instant;

use super::SyncDeps;

/// Nothing tells of a bad sector on another machine, so the folder also looks this often.
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Damaged chunks that are compared. Further ones wait for that interval.
const MAX_DAMAGED: usize = 256;

/// The signs of a possible loss at one moment.
#[derive(Debug)]
pub(super) struct LossSigns {
    /// The count of changes among the peers.
    peer_changes: u64,
    damaged: Vec<ChunkRef>,
    at: Instant,
}

impl LossSigns {
    pub(super) fn now(deps: &SyncDeps) -> Self {
        let peer_changes = *deps.locate.changes().borrow();
        Self { peer_changes, damaged: deps.store.damaged(None, MAX_DAMAGED).unwrap_or_default(), at: Instant::now() }
    }

    /// Returns whether looking is of use. Offline, all that the other machines have would seem lost.
    pub(super) fn can_be_checked(&self, deps: &SyncDeps) -> bool {
        let is_own_loss = deps.fs.is_all_connected() || !self.damaged.is_empty();
        deps.locate.reachable() > 0 || (deps.store.takes_copies() && is_own_loss)
    }

    /// Returns whether something may have been lost since the folder `looked` last.
    pub(super) fn are_new_since(&self, looked: Option<&Self>) -> bool {
        let Some(looked) = looked else { return true };
        self.peer_changes != looked.peer_changes
            || self.damaged.iter().any(|chunk| !looked.damaged.contains(chunk))
            || self.at >= looked.at + MAX_INTERVAL
    }
}
