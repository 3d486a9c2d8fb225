//! Tells the verdict whether the reference table is whole. A chunk without a row is missed by no comparison.

use std::sync::{Arc, Mutex};

use p2p_node_util::lock;
use p2p_protocol::replication::indexer::{IndexerInput, ManifestIndexer};

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct IndexProgress {
    pub(super) is_reading: bool,
    /// A read has failed since the indexer was last idle.
    has_failed: bool,
    /// That read had to wait for another try. Unlike the pause of garbage collection, this cannot be given up.
    pub(super) is_stuck: bool,
    /// How often the indexer was asked to read the catalogue anew.
    pub(super) replays: u64,
}

/// Written by the indexer's driver. Cheap to clone.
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
