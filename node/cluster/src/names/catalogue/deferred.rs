//! Holds back the removals that other machines sign for one that has left, until this node
//! [agrees](crate::maintenance::departed_versions).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use p2p_node_util::lock;
use p2p_protocol::{
    PeerId,
    catalogue::{Lineage, MergeOutcome, Publication, PublicationId, SignedPublication},
    member_list::Departure,
};
use tokio::sync::Notify;

use super::ledger::Ledger;

/// A year of ten containers a day, in about 4 MiB. A further one comes again with a later catch-up.
const MAX_DEFERRED: usize = 4096;
/// More than are ever needed, since some may be light machines.
const MAX_HOLDERS: usize = 16;

/// Returns whether this is a bare removal, as one on another machine's behalf is. It says nothing of other entries.
pub(crate) fn is_tombstone(publication: &Publication) -> bool {
    publication.removed && publication.lineage == Lineage::default()
}

#[derive(Clone)]
pub(crate) struct DeferredRemoval {
    pub(crate) signed: SignedPublication,
    /// The peers that have accepted it.
    pub(crate) holders: BTreeSet<PeerId>,
}

#[derive(Default)]
pub(crate) struct DeferredRemovals {
    waiting: Mutex<BTreeMap<PublicationId, DeferredRemoval>>,
    /// Signals a new removal or holder.
    pub(crate) news: Notify,
    /// The tombstones of ephemeral machines from before this time, in Unix seconds, have served their purpose.
    pub(crate) spent_before: AtomicU64,
}

impl DeferredRemovals {
    /// Records that `peer` has these publications.
    pub(crate) fn record_holder(&self, peer: PeerId, ids: &[PublicationId]) {
        let mut waiting = lock(&self.waiting);
        for id in ids {
            if let Some(removal) = waiting.get_mut(id)
                && removal.holders.len() < MAX_HOLDERS
                && removal.holders.insert(peer)
            {
                self.news.notify_one();
            }
        }
    }

    /// Returns all, the lowest version first: it may be continued by a higher one alone.
    pub(crate) fn list(&self) -> Vec<DeferredRemoval> {
        let mut all = Vec::from_iter(lock(&self.waiting).values().cloned());
        all.sort_by_key(|removal| removal.signed.publication().version);
        all
    }
}

impl Ledger {
    /// Takes a removal on behalf of a publisher that is not locked out.
    pub(super) fn receive_for_departed(&self, signed: SignedPublication) -> MergeOutcome {
        let removal = signed.publication();
        // The note or the exclusion may not have arrived yet. A later catch-up then fetches the removal again.
        if self.member_list.departure(&removal.publisher).is_none() || !is_tombstone(removal) {
            return MergeOutcome::Refused;
        }
        if self.dropped_by(removal).is_some_and(|dropped| dropped.is_empty()) {
            return self.accept_removal(signed);
        }
        let mut waiting = lock(&self.deferred.waiting);
        if waiting.len() < MAX_DEFERRED && !waiting.contains_key(&signed.id()) {
            waiting.insert(signed.id(), DeferredRemoval { signed, holders: BTreeSet::new() });
            self.deferred.news.notify_one();
        }
        MergeOutcome::Refused
    }

    /// Returns what a removal would drop here, apart from earlier tombstones. `None` if a version cannot be read.
    pub(crate) fn dropped_by(&self, removal: &Publication) -> Option<Vec<Publication>> {
        let key = removal.key();
        self.with_map(|map, stored| {
            let mut versions = map.history(&removal.publisher, &key, stored);
            let is_whole = versions.len() == map.version_count(&removal.publisher, &key);
            versions.retain(|old| old.version <= removal.version && !is_tombstone(old));
            is_whole.then_some(versions)
        })
    }

    /// Merges a removal to which this node agrees.
    pub(crate) fn accept_removal(&self, signed: SignedPublication) -> MergeOutcome {
        lock(&self.deferred.waiting).remove(&signed.id());
        self.merge(signed).0
    }

    /// Returns whether this is a tombstone that every machine has had for long, and that drops nothing here.
    pub(crate) fn is_spent(&self, publication: &Publication) -> bool {
        publication.time_milliseconds / 1000 < self.deferred.spent_before.load(Ordering::Relaxed)
            && is_tombstone(publication)
            && self.member_list.departure(&publication.publisher).is_some_and(Departure::is_ephemeral)
            && self
                .map()
                .version_numbers(&publication.publisher, &publication.key())
                .iter()
                .all(|number| *number == publication.version)
            && self.dropped_by(publication).is_some_and(|dropped| dropped.is_empty())
    }
}
