//! Remembers publications refused by this node or a peer, so that not every session transfers them again.
//!
//! Sessions run every minute and after each publication, and would find the same difference each time. A refusal
//! expires within an hour, because a rising floor or a newly known publisher can make the publication fit.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use libp2p::PeerId;
use p2p_node_util::{lock, runner::now};
use p2p_protocol::{Key, reconcile::ItemId};

/// Maximum number of refusals: twice a full default catalogue, about 6 MiB. Beyond that the older half is forgotten and
/// transferred once more.
const MAX_REFUSALS: usize = 131_072;
/// Maximum lifetime of a refusal. The minimum is half of this.
const REFUSAL_TTL: Duration = Duration::from_secs(3600);

/// The refusing peer's key prefix and the publication id. A prefix collision only delays a publication by an hour.
type RefusalKey = ([u8; 8], ItemId);

/// A cache of recent refusals.
#[derive(Debug)]
pub(super) struct RefusalCache(Mutex<RefusalGenerations>);

/// Two generations of refusals, so that the older generation expires in one step.
#[derive(Debug)]
struct RefusalGenerations {
    /// Start of the `new` generation.
    started: Instant,
    new: HashSet<RefusalKey>,
    old: HashSet<RefusalKey>,
}

impl RefusalCache {
    pub(super) fn new() -> Self {
        Self(Mutex::new(RefusalGenerations { started: now(), new: HashSet::new(), old: HashSet::new() }))
    }

    /// Records that `refuser` refused these publications.
    pub(super) fn record(&self, refuser: &PeerId, ids: impl IntoIterator<Item = ItemId>) {
        let mut generations = self.generations();
        for id in ids {
            if generations.new.len() >= MAX_REFUSALS / 2 {
                generations.rotate();
            }
            generations.new.insert(refusal(refuser, &id));
        }
    }

    /// Removes from `ids` the publications that `refuser` recently refused.
    pub(super) fn remove_refused(&self, refuser: &PeerId, ids: &mut Vec<ItemId>) {
        let generations = self.generations();
        if generations.new.is_empty() && generations.old.is_empty() {
            return;
        }
        ids.retain(|id| {
            let refusal = refusal(refuser, id);
            !(generations.new.contains(&refusal) || generations.old.contains(&refusal))
        });
    }

    fn generations(&self) -> MutexGuard<'_, RefusalGenerations> {
        let mut generations = lock(&self.0);
        let age = now().saturating_duration_since(generations.started);
        if age >= REFUSAL_TTL {
            generations.rotate();
        }
        if age >= REFUSAL_TTL / 2 {
            generations.rotate();
        }
        generations
    }
}

impl RefusalGenerations {
    fn rotate(&mut self) {
        self.old = std::mem::take(&mut self.new);
        self.started = now();
    }
}

fn refusal(refuser: &PeerId, id: &ItemId) -> RefusalKey {
    let mut first = [0; 8];
    first.copy_from_slice(&Key::from(refuser).0[..8]);
    (first, *id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::peer;

    /// Returns how many of 100 ids are not refused.
    fn remaining(refused: &RefusalCache, refuser: u8) -> usize {
        let mut ids = (0..100).map(id).collect();
        refused.remove_refused(&peer(refuser), &mut ids);
        ids.len()
    }

    fn id(number: u32) -> ItemId {
        *blake3::hash(&number.to_be_bytes()).as_bytes()
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_applies_to_one_peer_for_30_to_60_minutes() {
        let refused = RefusalCache::new();
        refused.record(&peer(1), (0..30).map(id));
        assert_eq!((remaining(&refused, 1), remaining(&refused, 2)), (70, 100));
        tokio::time::sleep(REFUSAL_TTL / 2 - Duration::from_secs(1)).await;
        refused.record(&peer(1), (30..40).map(id));
        tokio::time::sleep(REFUSAL_TTL / 2 - Duration::from_secs(2)).await;
        assert_eq!(remaining(&refused, 1), 60);
        tokio::time::sleep(REFUSAL_TTL / 2).await;
        assert_eq!(remaining(&refused, 1), 100);
        refused.record(&peer(1), (0..30).map(id));
        tokio::time::sleep(2 * REFUSAL_TTL).await;
        assert_eq!(remaining(&refused, 1), 100, "refusals expire while the cache is idle");
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_bounded_and_the_oldest_go_first() {
        let refused = RefusalCache::new();
        let all: Vec<_> = (0..MAX_REFUSALS as u32 + 100).map(id).collect();
        refused.record(&peer(1), all.iter().copied());
        let mut forgotten = all.clone();
        refused.remove_refused(&peer(1), &mut forgotten);
        assert!((MAX_REFUSALS / 2..=MAX_REFUSALS).contains(&(all.len() - forgotten.len())));
        assert!(all.starts_with(&forgotten));
    }
}
