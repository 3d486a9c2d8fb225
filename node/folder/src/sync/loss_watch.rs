//! Decides when a synced folder checks whether the store has lost any of its files. The check is expensive, because it
//! costs as much as listing all the folder's chunks.

use std::time::Duration;

use p2p_protocol::ChunkRef;
use tokio::time::Instant;

use super::SyncDeps;

/// The longest time between two checks. A bad sector on another machine raises no event, so only a periodic check finds
/// it.
const MAX_INTERVAL: Duration = Duration::from_hours(24);
/// Maximum number of damaged chunks that are compared to detect new damage. Further damage is found after
/// `MAX_INTERVAL`.
const MAX_DAMAGED: usize = 256;

/// A snapshot of the indicators that the store may have lost data.
#[derive(Debug)]
pub(super) struct LossSigns {
    /// How many times the set of peers has changed.
    peer_changes: u64,
    damaged: Vec<ChunkRef>,
    at: Instant,
}

impl LossSigns {
    pub(super) fn now(deps: &SyncDeps) -> Self {
        let peer_changes = *deps.locate.changes().borrow();
        Self { peer_changes, damaged: deps.store.damaged(None, MAX_DAMAGED).unwrap_or_default(), at: Instant::now() }
    }

    /// Returns whether a check for losses would be meaningful. While this machine is offline, everything stored on
    /// other machines would appear lost.
    pub(super) fn can_be_checked(&self, deps: &SyncDeps) -> bool {
        let is_own_loss = deps.fs.trees().attendance().is_all_connected() || !self.damaged.is_empty();
        deps.locate.reachable() > 0 || (deps.store.takes_copies() && is_own_loss)
    }

    /// Returns whether data may have been lost since the last check, at which the indicators were `looked`.
    pub(super) fn are_new_since(&self, looked: Option<&Self>) -> bool {
        let Some(looked) = looked else { return true };
        self.peer_changes != looked.peer_changes
            || self.damaged.iter().any(|chunk| !looked.damaged.contains(chunk))
            || self.at >= looked.at + MAX_INTERVAL
    }
}
