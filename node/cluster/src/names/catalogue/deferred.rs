//! Defers the removals that other machines sign on behalf of a departed machine, until this node
//! [agrees](crate::maintenance::departed_versions) to them.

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

/// Maximum number of deferred removals: about 4 MiB, enough for a year of ten ephemeral machines a day. A removal
/// beyond the limit is received again in a later catalogue sync.
const MAX_DEFERRED: usize = 4096;
/// Maximum number of peers recorded as having accepted a removal. It exceeds the number of witnesses needed, because
/// some of the peers may be light machines, which do not count.
const MAX_HOLDERS: usize = 16;

/// Returns whether `publication` is a tombstone: a removal with an empty lineage, which affects no other entry.
/// Removals signed on another machine's behalf have this form.
pub(crate) fn is_tombstone(publication: &Publication) -> bool {
    publication.removed && publication.lineage == Lineage::default()
}

#[derive(Clone)]
pub(crate) struct DeferredRemoval {
    pub(crate) signed: SignedPublication,
    /// The peers that have accepted the removal.
    pub(crate) holders: BTreeSet<PeerId>,
}

#[derive(Default)]
pub(crate) struct DeferredRemovals {
    waiting: Mutex<BTreeMap<PublicationId, DeferredRemoval>>,
    /// Notified when a removal is deferred, or when another peer is found to have accepted one.
    pub(crate) news: Notify,
    /// Unix time in seconds before which the tombstones of ephemeral machines are no longer needed.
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

    /// Returns all deferred removals, lowest version first. A higher version may be the only one that supersedes a
    /// lower version, and can then be removed only after it.
    pub(crate) fn list(&self) -> Vec<DeferredRemoval> {
        let mut all = Vec::from_iter(lock(&self.waiting).values().cloned());
        all.sort_by_key(|removal| removal.signed.publication().version);
        all
    }
}

impl Ledger {
    /// Handles a removal signed on behalf of a publisher that is not locked out. It is merged at once if it drops no
    /// version here, and is otherwise deferred.
    pub(super) fn receive_for_departed(&self, signed: SignedPublication) -> MergeOutcome {
        let removal = signed.publication();
        // The publisher's membership note or lock-out may not have arrived yet. A later catalogue sync then fetches the
        // removal again.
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

    /// Returns the versions that a removal would drop on this node, excluding earlier tombstones. Returns `None` if a
    /// version cannot be read.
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
        self.merge(signed)
    }

    /// Returns whether `publication` is a *spent* tombstone, which can be deleted: it belongs to an ephemeral machine,
    /// every machine has had it for a long time, and it drops no version on this node.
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
