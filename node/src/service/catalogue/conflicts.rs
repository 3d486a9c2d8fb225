//! Publications of other machines whose version number was used twice, kept until their publisher has seen them.
//!
//! A restored data directory that first meets a peer which is behind uses a number again. The catalogue keeps one of the two
//! publications, and only the publisher can give the other a new number ([`own`](super::own)). The two may meet on any node,
//! so each node saves the one that it had, and returns it in its next comparison with the publisher.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use p2p_protocol::{
    PeerId,
    catalogue::{MAX_VERSIONS, Publication},
};
use tokio::sync::Notify;

use super::{ledger::Ledger, records};
use crate::store::{Store, StoreError};

/// Publications that are saved for one publisher: the longest history of a name.
const PER_PUBLISHER: usize = MAX_VERSIONS;
/// Publications that are saved in all, 6 MiB at the most: a hostile publisher can use numbers twice on purpose.
const TOTAL: usize = 4 * PER_PUBLISHER;

/// The saved publications.
#[derive(Debug)]
pub(super) struct Conflicts {
    /// The records of the log: signed bytes by key.
    saved: Mutex<BTreeMap<Bytes, Bytes>>,
    /// The publisher of the latest conflict.
    latest: Mutex<Option<PeerId>>,
    found: Notify,
}

impl Conflicts {
    /// Reads what an earlier run saved.
    pub(super) fn load(store: &Store, network: records::NetworkTag) -> Result<Self, StoreError> {
        let saved = store.records(&[records::CONFLICT, &network].concat(), None, TOTAL)?.into_iter().collect();
        Ok(Self { saved: Mutex::new(saved), latest: Mutex::default(), found: Notify::new() })
    }
}

/// Nothing under these locks panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ledger {
    /// Saves the publication that has the number of `incoming` and other content, before a merge may drop it.
    pub(super) async fn save_conflict(&self, incoming: &Publication) {
        let publisher = incoming.publisher;
        let standing = self.look(|map, kept| map.version(&publisher, &incoming.key(), incoming.version, kept));
        let rival = standing.filter(|standing| !standing.removed && !standing.has_content_of(incoming));
        let Some(signed) = rival.and_then(|rival| self.bytes_of(&rival)) else { return };
        if lock(&self.conflicts.saved).len() >= TOTAL || self.conflicts_of(&publisher).len() >= PER_PUBLISHER {
            return;
        }
        let key = self.conflict_key(&publisher, &signed);
        if let Err(error) = self.store().put_record(key.clone(), signed.clone()).await {
            tracing::debug!(%error, "a publication whose number was used twice is kept in memory only");
        }
        lock(&self.conflicts.saved).insert(key, signed);
        *lock(&self.conflicts.latest) = Some(publisher);
        self.conflicts.found.notify_one();
    }

    /// Waits for a conflict and gives its publisher. One that is missed waits for a routine comparison. Cancel-safe.
    pub(in crate::service) async fn next_conflict(&self) -> Option<PeerId> {
        self.conflicts.found.notified().await;
        *lock(&self.conflicts.latest)
    }

    /// The signed publications that are to be returned to `publisher`.
    pub(in crate::service) fn conflicts_of(&self, publisher: &PeerId) -> Vec<Bytes> {
        let (prefix, saved) = (self.conflict_prefix(publisher), lock(&self.conflicts.saved));
        let of_publisher = saved.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        of_publisher.map(|(_, signed)| signed.clone()).collect()
    }

    /// Forgets publications that `publisher` has received.
    pub(in crate::service) async fn forget_conflicts(&self, publisher: &PeerId, returned: &[Bytes]) {
        let removals: Vec<_> = returned.iter().map(|signed| (self.conflict_key(publisher, signed), None)).collect();
        for (key, _) in &removals {
            lock(&self.conflicts.saved).remove(key);
        }
        if let Err(error) = self.store().change_records(removals).await {
            tracing::debug!(%error, "publications are returned to their publisher once more after a restart");
        }
    }

    fn conflict_prefix(&self, publisher: &PeerId) -> Bytes {
        [records::CONFLICT, &self.network_tag(), &publisher.to_bytes()].concat().into()
    }

    fn conflict_key(&self, publisher: &PeerId, signed: &[u8]) -> Bytes {
        [&self.conflict_prefix(publisher), &blake3::hash(signed).as_bytes()[..16]].concat().into()
    }
}
