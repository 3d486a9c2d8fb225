//! Small chunks travel in batches: one task, one commit and one frame for each peer.
//!
//! A batch makes one attempt. What then lacks a copy goes on alone, and so finds other peers (`job.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use futures::future::join_all;
use p2p_protocol::{Chunk, PeerId, wire::transfer::MAX_PUTS};

use super::{HEDGE_DELAY, InFlightCopy, job::ReplicationJobState};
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
        let stored = join_all(shares.iter().map(|(peer, share)| self.send_share(*peer, share, &batch))).await;
        for position in stored.iter().flatten() {
            copies[*position] += 1;
        }
        let mut short = Vec::new();
        for (position, outgoing) in batch.into_iter().enumerate() {
            if copies[position] == wanted[position] {
                self.progress().tally.record_chunk(copies[position] as u8);
                continue;
            }
            let holders = shares.keys().zip(&stored).filter(|(_, stored)| stored.contains(&position));
            // A silent peer may yet store it.
            short.push(OutgoingChunk {
                holders: holders.map(|(peer, _)| *peer).collect(),
                may_exist: true,
                ..outgoing
            });
        }
        short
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
