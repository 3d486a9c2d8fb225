//! Replicates small chunks in batches, which share one task, one store commit and one frame per peer.
//!
//! A batch is sent only once, to each chunk's k closest peers. Chunks that still lack a copy afterwards are retried
//! individually, which can fall back to more distant peers (`job.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use futures::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use p2p_protocol::{Chunk, PeerId, replicate::QUICK_COPIES, wire::transfer::MAX_PUTS};
use tokio::time::{Instant, sleep_until};

use super::{HEDGE_DELAY, InFlightCopy, job::ReplicationJobState, slow::patience_ends};
use crate::copies::transfer::is_offered_first;

/// Uncompressed size at which a batch is complete. A batch then occupies a slow link no longer than one large chunk
/// does.
const BATCH_BYTES: usize = 1 << 20;

/// A chunk that is being replicated.
#[derive(Debug)]
pub(super) struct OutgoingChunk {
    pub(super) chunk: Chunk,
    /// Whether the chunk was absent from the local store when it was submitted.
    pub(super) missing: bool,
    /// Whether a peer may already have the chunk. If so, it is offered before its bytes are sent.
    pub(super) may_exist: bool,
    pub(super) is_here: bool,
    /// The peers that have acknowledged storing the chunk.
    pub(super) holders: BTreeSet<PeerId>,
}

/// Groups the small chunks in `chunks` into batches. Each large chunk forms a batch of its own.
pub(super) fn into_batches(chunks: Vec<Chunk>) -> Vec<Vec<Chunk>> {
    let mut batches = Vec::new();
    let mut small = Vec::new();
    let mut bytes = 0;
    for chunk in chunks {
        if is_offered_first(&chunk) {
            batches.push(vec![chunk]);
            continue;
        }
        bytes += chunk.len();
        small.push(chunk);
        if small.len() == MAX_PUTS || bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut small));
            bytes = 0;
        }
    }
    batches.extend(Some(small).filter(|small| !small.is_empty()));
    batches
}

impl ReplicationJobState {
    /// Sends each chunk to its k closest peers. Returns the chunks that at least one of these peers did not
    /// acknowledge.
    pub(super) async fn send_batch(&self, batch: Vec<OutgoingChunk>) -> Vec<OutgoingChunk> {
        let local = self.shared.locate.local();
        let mut shares = BTreeMap::<PeerId, Vec<usize>>::new();
        let mut wanted = Vec::with_capacity(batch.len());
        let mut copies = vec![0; batch.len()];
        for (position, outgoing) in batch.iter().enumerate() {
            let mut nearest = self.candidates(&outgoing.chunk.cid().hash).await;
            nearest.truncate(self.quorum.into());
            wanted.push(nearest.len().max(1));
            for peer in nearest {
                match peer == local {
                    true => copies[position] += usize::from(outgoing.is_here),
                    false => shares.entry(peer).or_default().push(position),
                }
            }
        }
        let stored = self.send_shares(&shares, &batch, &mut copies).await;
        let mut short = Vec::new();
        for (position, outgoing) in batch.into_iter().enumerate() {
            if copies[position] == wanted[position] {
                self.progress().tally.record_chunk(copies[position] as u8);
                continue;
            }
            let holders = stored.iter().filter(|(_, stored)| stored.contains(&position));
            // A peer that has not answered may still store the chunk, so the retry offers it first.
            short.push(OutgoingChunk {
                holders: holders.map(|(peer, _)| *peer).collect(),
                may_exist: true,
                ..outgoing
            });
        }
        short
    }

    /// Sends each peer the chunks at its indices in `shares`, and increments `copies[i]` for each acknowledgement of
    /// `batch[i]`. Returns the indices that each peer acknowledged.
    async fn send_shares(
        &self,
        shares: &BTreeMap<PeerId, Vec<usize>>,
        batch: &[OutgoingChunk],
        copies: &mut [usize],
    ) -> BTreeMap<PeerId, Vec<usize>> {
        let mut sending = FuturesUnordered::new();
        for (&peer, share) in shares {
            let bytes = share.iter().map(|at| batch[*at].chunk.payload().len()).sum();
            let upload = self.unless_slow(peer, bytes, self.send_share(peer, share, batch));
            sending.push(async move { (peer, upload.await.unwrap_or_default()) });
        }
        let mut stored = BTreeMap::new();
        let began = Instant::now();
        let mut patience = None;
        while !sending.is_empty() {
            if self.leaves_slow() && patience.is_none() && copies.iter().any(|count| *count >= QUICK_COPIES.into()) {
                patience = Some(patience_ends(began));
            }
            tokio::select! {
                biased;
                Some((peer, positions)) = sending.next() => {
                    positions.iter().for_each(|position| copies[*position] += 1);
                    stored.insert(peer, positions);
                }
                Some(()) = OptionFuture::from(patience.map(sleep_until)) => {
                    let late = shares.keys().filter(|peer| !stored.contains_key(*peer));
                    late.for_each(|peer| self.shared.slow.insert(*peer));
                    patience = None;
                }
            }
        }
        stored
    }

    /// Sends `peer` the chunks of `batch` at the indices in `share`, and returns the indices that it acknowledged.
    async fn send_share(&self, peer: PeerId, share: &[usize], batch: &[OutgoingChunk]) -> Vec<usize> {
        let shared = &self.shared;
        if shared.backoff_error(&peer).is_some() {
            return Vec::new();
        }
        let _counted: Vec<_> = share.iter().map(|_| InFlightCopy::new(&shared.in_flight)).collect();
        let chunks: Vec<_> = share.iter().map(|at| (&batch[*at].chunk, batch[*at].may_exist)).collect();
        let outcomes = tokio::select! {
            biased;
            outcomes = shared.transfer.store_all(peer, &chunks) => outcomes.unwrap_or_else(|error| vec![Err(error)]),
            () = shared.transfer.wait_until_idle(peer, HEDGE_DELAY) => Vec::new(),
        };
        let mut stored = Vec::with_capacity(share.len());
        for (position, outcome) in share.iter().zip(outcomes) {
            match outcome {
                Ok(()) => {
                    self.note_promise(peer, batch[*position].chunk.to_ref()).await;
                    stored.push(*position);
                }
                Err(error) => shared.start_backoff(peer, &error),
            }
        }
        if !stored.is_empty() {
            shared.mark_proven(peer);
        }
        self.copies.fetch_add(stored.len() as u64, Ordering::Relaxed);
        stored
    }
}
