//! Saves other machines' publications whose version number was used twice, until their publisher has seen them.
//!
//! A data directory restored from a backup reuses a version number if the first peer that it syncs with is out of date.
//! The catalogue retains only one of the two publications, and only the publisher can renumber the other
//! ([`recovery`](super::recovery)). The two can collide on any node, so each node saves the publication that it had,
//! and returns it in its next catalogue sync with the publisher.

use std::{collections::BTreeMap, sync::Mutex};

use bytes::Bytes;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::lock;
use p2p_protocol::{
    PeerId,
    catalogue::{MAX_VERSIONS, Publication},
};
use tokio::sync::Notify;

use super::{ledger::Ledger, records};

/// Maximum number of saved publications per publisher: the longest history of a name.
const MAX_PER_PUBLISHER: usize = MAX_VERSIONS;
/// Maximum number of saved publications (6 MiB), because a hostile publisher can reuse numbers on purpose.
const MAX_TOTAL: usize = 4 * MAX_PER_PUBLISHER;

/// The saved publications.
#[derive(Debug)]
pub(super) struct VersionConflicts {
    /// Signed bytes by record key, mirroring the log.
    saved: Mutex<BTreeMap<Bytes, Bytes>>,
    /// The publisher of the latest conflict.
    latest: Mutex<Option<PeerId>>,
    found: Notify,
}

impl VersionConflicts {
    /// Loads the conflicts saved by earlier runs.
    pub(super) fn load(store: &Store, network: records::NetworkTag) -> Result<Self, StoreError> {
        let saved = records::CONFLICTS
            .page(store, &[records::CONFLICT, &network].concat(), None, MAX_TOTAL)?
            .into_iter()
            .collect();
        Ok(Self { saved: Mutex::new(saved), latest: Mutex::default(), found: Notify::new() })
    }
}

impl Ledger {
    /// Saves a retained publication with the same version as `incoming` but different content, before a merge can drop
    /// it.
    pub(super) async fn save_conflict(&self, incoming: &Publication) {
        let publisher = incoming.publisher;
        let retained = self.with_map(|map, stored| map.version(&publisher, &incoming.key(), incoming.version, stored));
        let rival = retained.filter(|retained| !retained.removed && !retained.has_same_content(incoming));
        let rival = rival.filter(|rival| !rival.is_other_revision_of(incoming));
        let Some(signed) = rival.and_then(|rival| self.bytes_of(&rival)) else { return };
        if lock(&self.conflicts.saved).len() >= MAX_TOTAL || self.conflicts_of(&publisher).len() >= MAX_PER_PUBLISHER {
            return;
        }
        let key = self.conflict_key(&publisher, &signed);
        if let Err(error) = self.store().put_record(key.clone(), signed.clone()).await {
            tracing::debug!(%error, "cannot save a version conflict; keeping it in memory only");
        }
        lock(&self.conflicts.saved).insert(key, signed);
        *lock(&self.conflicts.latest) = Some(publisher);
        self.conflicts.found.notify_one();
    }

    /// Waits for a conflict and returns its publisher. A conflict that is missed here is returned in the next routine
    /// catalogue sync. Cancel-safe.
    pub(crate) async fn next_conflict(&self) -> Option<PeerId> {
        self.conflicts.found.notified().await;
        *lock(&self.conflicts.latest)
    }

    /// Returns the signed publications to send back to `publisher`.
    pub(crate) fn conflicts_of(&self, publisher: &PeerId) -> Vec<Bytes> {
        let (prefix, saved) = (self.conflict_prefix(publisher), lock(&self.conflicts.saved));
        let of_publisher = saved.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        of_publisher.map(|(_, signed)| signed.clone()).collect()
    }

    /// Forgets publications that `publisher` has received.
    pub(crate) async fn forget_conflicts(&self, publisher: &PeerId, returned: &[Bytes]) {
        let removals: Vec<_> = returned.iter().map(|signed| (self.conflict_key(publisher, signed), None)).collect();
        for (key, _) in &removals {
            lock(&self.conflicts.saved).remove(key);
        }
        if let Err(error) = self.store().change_records(removals).await {
            tracing::debug!(%error, "cannot delete returned version conflicts; they will be sent again after a restart");
        }
    }

    fn conflict_prefix(&self, publisher: &PeerId) -> Bytes {
        [records::CONFLICT, &self.network_tag(), &publisher.to_bytes()].concat().into()
    }

    fn conflict_key(&self, publisher: &PeerId, signed: &[u8]) -> Bytes {
        [&self.conflict_prefix(publisher), &blake3::hash(signed).as_bytes()[..16]].concat().into()
    }
}
