//! Small chunks travel in batches: one task, one commit and one frame for each peer.
//!
//! A batch makes one attempt. What then lacks a copy goes on alone, and so finds other peers (`job.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use futures::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use p2p_protocol::{Chunk, PeerId, replicate::QUICK_COPIES, wire::transfer::MAX_PUTS};
use tokio::time::{Instant, sleep_until};

use super::{HEDGE_DELAY, InFlightCopy, job::ReplicationJobState, slow::patience_ends};
use crate::copies::transfer::is_offered_first;

/// Plain bytes of a batch, which holds up a slow link no longer than a large chunk does.
const BATCH_BYTES: usize = 1 << 20;

/// A chunk on its way to its holders.
#[derive(Debug)]
pub(super) struct OutgoingChunk {
    pub(super) chunk: Chunk,
    /// Whether this node lacked it.
    pub(super) missing: bool,
    /// Whether a peer may have it, so that it is offered first.
    pub(super) may_exist: bool,
    pub(super) is_here: bool,
    /// The peers that have acknowledged it.
    pub(super) holders: BTreeSet<PeerId>,
}

/// Groups the small ones of `chunks`. A large chunk is a batch of its own.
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
    /// Sends each chunk to its nearest peers. Returns the chunks that are not on all of those now.
    pub(super) async fn send_batch(&self, batch: Vec<OutgoingChunk>) -> Vec<OutgoingChunk> {
        let local = self.shared.locate.local();
        let mut shares = BTreeMap::<PeerId, Vec<usize>>::new();
        let mut wanted = Vec::with_capacity(batch.len());
        let mut copies = vec![0; batch.len()];
        for (position, outgoing) in batch.iter().enumerate() {
            let nearest = self.shared.locate.ranked(&outgoing.chunk.cid().hash, self.options.wanted.into()).await;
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
            // A silent peer may yet store it.
            short.push(OutgoingChunk {
                holders: holders.map(|(peer, _)| *peer).collect(),
                may_exist: true,
                ..outgoing
            });
        }
        short
    }

    /// Sends each peer its share, and counts the `copies` by position. Returns the positions that each has acknowledged.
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

    /// Sends the chunks at the positions `share` to a peer, and returns the positions that it has acknowledged.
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
