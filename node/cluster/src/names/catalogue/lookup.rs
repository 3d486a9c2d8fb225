//! Looks up the signed bytes of retained publications, in the log or among the pending writes.

use std::collections::HashMap;

use bytes::Bytes;
use p2p_node_store::{Store, StoreError};
use p2p_protocol::catalogue::{Publication, SignedBytesSource, SignedPublication, VersionKey};

use super::records::{self, NetworkTag};

/// Merged publications that are not on disk yet, with the sequence number of their change. Bounded by the queue plus
/// one batch.
#[derive(Debug, Default)]
pub(super) struct UnwrittenPublications(HashMap<VersionKey, (u64, Bytes)>);

impl UnwrittenPublications {
    /// Records that change `number` will write these bytes.
    pub(super) fn put(&mut self, key: VersionKey, number: u64, signed_bytes: Bytes) {
        self.0.insert(key, (number, signed_bytes));
    }

    /// Drops the bytes of change `number`, which is on disk, unless a later change has replaced them.
    pub(super) fn on_written(&mut self, key: &VersionKey, number: u64) {
        if self.0.get(key).is_some_and(|(latest, _)| *latest == number) {
            self.0.remove(key);
            // Memory allocated during a burst is released.
            if self.0.is_empty() {
                self.0.shrink_to_fit();
            }
        }
    }

    pub(super) fn get(&self, key: &VersionKey) -> Option<Bytes> {
        self.0.get(key).map(|(_, bytes)| bytes.clone())
    }
}

/// The map's source of signed bytes.
pub(crate) struct PublicationLookup<'a> {
    pub(super) pending: &'a UnwrittenPublications,
    pub(super) store: &'a Store,
    pub(super) network: NetworkTag,
}

impl PublicationLookup<'_> {
    /// Reads a publication for a listing. A disk error is returned rather than logged, so that the listing fails
    /// instead of being silently incomplete.
    pub(super) fn publication(&self, key: &VersionKey) -> Result<Option<Publication>, StoreError> {
        let signed = match self.pending.get(key) {
            Some(bytes) => SignedPublication::decode_trusted(&bytes).ok(),
            None => {
                let saved = records::PUBLICATIONS.get_readable(self.store, &records::key(key))?;
                saved.filter(|(record, _)| record.network == self.network).map(|(_, signed)| signed)
            }
        };
        Ok(signed.map(|signed| signed.into_parts().0))
    }
}

impl SignedBytesSource for PublicationLookup<'_> {
    fn signed_bytes(&self, key: &VersionKey) -> Option<Bytes> {
        self.pending.get(key).or_else(|| match read(self.store, self.network, key) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "cannot read a catalogue entry from disk");
                None
            }
        })
    }
}

/// Reads the signed bytes under `key` from the log. Blocks on the disk.
pub(super) fn read(store: &Store, network: NetworkTag, key: &VersionKey) -> Result<Option<Bytes>, StoreError> {
    let value = records::HEADERS.get_readable(store, &records::key(key))?;
    Ok(value.filter(|value| value.network == network).map(|value| value.signed_bytes))
}
