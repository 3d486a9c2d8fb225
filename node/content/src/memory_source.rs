//! In-memory chunk source for tests, with simulated loss and reordering.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use libp2p::identity::Keypair;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_protocol::{Chunk, Cid, PeerId};

use crate::ingest::{AddError, ReadOptions, chunks_of};

/// Chunks in memory, each attributed to one of three peers.
#[derive(Clone, Debug, Default)]
pub struct MemorySource(Arc<Mutex<MemorySourceState>>);

#[derive(Debug, Default)]
struct MemorySourceState {
    chunks: BTreeMap<Cid, Chunk>,
    lost: BTreeSet<Cid>,
    asked: Vec<Cid>,
    /// Number of requests left before all further requests fail.
    answers: Option<usize>,
}

impl MemorySource {
    fn state(&self) -> MutexGuard<'_, MemorySourceState> {
        self.0.lock().expect("not poisoned")
    }

    /// Stores a chunk.
    pub fn insert(&self, chunk: Chunk) -> Cid {
        let cid = *chunk.cid();
        self.state().chunks.insert(cid, chunk);
        cid
    }

    /// Adds a file or tree and returns its root.
    pub fn add(&self, path: &Path, options: ReadOptions) -> Result<Cid, AddError> {
        chunks_of(path, options, |chunk| {
            self.insert(chunk);
        })
    }

    /// Returns a stored chunk.
    pub fn chunk_now(&self, cid: &Cid) -> Chunk {
        self.state().chunks[cid].clone()
    }

    /// Returns the CIDs of all chunks.
    pub fn cids(&self) -> Vec<Cid> {
        self.state().chunks.keys().copied().collect()
    }

    /// Makes reads of a chunk fail.
    pub fn lose(&self, cid: Cid) {
        self.state().lost.insert(cid);
    }

    /// Makes all reads succeed again.
    pub fn clear_faults(&self) {
        let mut state = self.state();
        state.lost.clear();
        state.answers = None;
    }

    /// Fails all requests after the next `answers`.
    pub fn fail_after(&self, answers: usize) {
        self.state().answers = Some(answers);
    }

    /// Returns the CIDs requested since the last call.
    pub fn take_requested(&self) -> Vec<Cid> {
        std::mem::take(&mut self.state().asked)
    }

    /// Derives a peer id from a seed.
    pub fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
    }
}

impl ChunkSource for MemorySource {
    async fn chunk(&self, cid: Cid, _: u64) -> Result<(Chunk, PeerId), FetchError> {
        // Yielding makes replies arrive out of order.
        for _ in 0..cid.hash.digest[1] % 5 {
            tokio::task::yield_now().await;
        }
        let mut state = self.state();
        state.asked.push(cid);
        let exhausted = match &mut state.answers {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        };
        if exhausted || state.lost.contains(&cid) {
            return Err(FetchError::NotFound { cid, asked: 3 });
        }
        let chunk = state.chunks.get(&cid).cloned().ok_or(FetchError::NotFound { cid, asked: 3 })?;
        Ok((chunk, Self::peer(1 + cid.hash.digest[0] % 3)))
    }
}
