//! Tracks whether the reference table is fully indexed, for the health verdict. Comparisons with peers cannot detect a
//! missing chunk that has no row yet.

use std::sync::{Arc, Mutex};

use p2p_node_util::lock;
use p2p_protocol::replication::indexer::{IndexerInput, ManifestIndexer};

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct IndexProgress {
    pub(super) is_reading: bool,
    /// Whether reading a manifest has failed since the indexer was last idle.
    has_failed: bool,
    /// Whether a failed manifest read has had to wait for a retry. Giving up on the manifest resumes garbage
    /// collection, but does not clear this flag.
    pub(super) is_stuck: bool,
    /// Number of times that the indexer was asked to re-read the whole catalogue.
    pub(super) replays: u64,
}

/// Shared handle to the indexing progress, which the indexer's driver updates. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub(super) struct SharedIndexProgress(Arc<Mutex<IndexProgress>>);

impl SharedIndexProgress {
    pub(super) fn get(&self) -> IndexProgress {
        *lock(&self.0)
    }

    pub(super) fn note_input(&self, input: &IndexerInput) {
        if matches!(input, IndexerInput::Done { complete: false, .. }) {
            lock(&self.0).has_failed = true;
        }
    }

    pub(super) fn note_replay(&self) {
        let mut progress = lock(&self.0);
        progress.replays += 1;
        progress.is_reading = true;
    }

    pub(super) fn note_state(&self, indexer: &ManifestIndexer, is_replaying: bool) {
        let mut progress = lock(&self.0);
        progress.is_reading = is_replaying || indexer.pending() > 0;
        if indexer.is_idle() {
            progress.has_failed = false;
            progress.is_stuck = false;
        } else {
            progress.is_stuck |= progress.has_failed && !progress.is_reading;
        }
    }
}
