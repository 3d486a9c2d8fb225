//! Counts the existing copies of this node's assigned chunks without reading their rows.
//!
//! Rows are counted by key prefix ([`PrefixCounts`]). Keys with the same prefix have the same nearest peers, so one
//! ranking serves a whole group of keys, and also adjacent groups with no peer between them. Only chunks known to be
//! missing somewhere are examined individually.
//!
//! A copy counts if its holder is reachable. An offline peer keeps its rank, so its copies count as missing
//! immediately, and until audits have found replacements. If a peer is full, has lied, has lacked the chunk for too
//! long, or is new and still fetching its chunks, the next nearest peer is assumed to hold the copy instead.

use std::collections::BTreeSet;

use libp2p_identity::PeerId;

use super::{
    PeerView,
    holdings::PeerHoldings,
    prefix_counts::{CopyHistogram, PREFIX_BITS, PrefixCounts},
    repair_queue::{RepairQueue, queried_ranks},
};
use crate::{key::Key, placement::KeyedPeer, ranking::Ranking};

/// Assigned chunks by number of existing copies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CopyCounts {
    /// Chunk counts, indexed by number of copies.
    pub by_copies: CopyHistogram,
    /// Chunks with fewer copies than wanted.
    pub under_replicated: u64,
}

/// The state from which copies are counted.
pub(super) struct CopyCounter<'a> {
    pub(super) view: &'a PeerView,
    pub(super) holdings: &'a PeerHoldings,
    pub(super) queue: &'a RepairQueue,
    pub(super) counts: &'a PrefixCounts,
    /// Number of peers beyond the k nearest that may hold a chunk in place of a nearer peer.
    pub(super) stand_ins: usize,
}

impl CopyCounter<'_> {
    /// Counts all copies. Cost: O(groups), at most 65,536, plus a ranking for each chunk known to be missing somewhere.
    pub(super) fn count(&self) -> CopyCounts {
        let ranking = self.ranking();
        let bits = ranking.significant_bits().min(PREFIX_BITS);
        let (mut found, mut last) = (CopyCounts::default(), None);
        for (first, wanted, chunks) in self.counts.groups(bits) {
            // Keys that share `bits` bits rank all peers in the same order.
            let cell = (u16::from_be_bytes([first.0[0], first.0[1]]).checked_shr(PREFIX_BITS - bits), wanted);
            let copies = match last {
                Some((known, copies)) if known == cell => copies,
                _ => self.copies_of(&ranking, &first, wanted, false),
            };
            last = Some((cell, copies));
            found.add(wanted, copies, chunks);
        }
        let lacking: BTreeSet<&Key> = self.holdings.lacked().chain(self.queue.missing()).collect();
        for key in lacking {
            let Some(wanted) = self.counts.wanted_copies(key) else { continue };
            if found.remove(wanted, self.copies_of(&ranking, key, wanted, false)) {
                found.add(wanted, self.copies_of(&ranking, key, wanted, true), 1);
            }
        }
        found
    }

    /// Ranks the peers in view and the departed peers whose copies are not yet replaced.
    fn ranking(&self) -> Ranking {
        let mut ranking = self.view.ranking().clone();
        self.view.departed().keys().for_each(|peer| ranking.insert(KeyedPeer::from(*peer)));
        ranking
    }

    /// Counts a chunk's copies, up to `wanted`. If `known` is set, also takes into account which peers are recorded as
    /// holding or lacking this particular chunk.
    fn copies_of(&self, ranking: &Ranking, key: &Key, wanted: u8, known: bool) -> u8 {
        let (mut slots, mut copies) = (usize::from(wanted), 0);
        // If peers were queried for the chunk, only those peers are considered. The chunk is not assumed to be on a
        // more distant peer.
        let is_queried = known && self.queue.is_missing(key);
        let reach = if is_queried {
            queried_ranks(wanted, self.view.nearer(key), self.stand_ins)
        } else {
            slots + self.stand_ins
        };
        for (rank, peer) in ranking.nearest(key, reach).iter().enumerate() {
            let local = *peer == self.view.local();
            let available = (local || self.view.is_connected(peer)) && !self.view.is_liar(peer);
            let lacks = known && if local { self.queue.is_missing(key) } else { self.holdings.is_missing(key, peer) };
            if rank >= slots {
                // This peer is outside the replica set. Its cached copy is known only if the chunk is missing locally,
                // because the holders of such chunks were queried.
                copies += u8::from(known && available && self.queue.is_holder(key, peer));
            } else if available && !lacks {
                copies += 1;
            } else if !local && self.is_replaced(key, peer, lacks) {
                slots += 1;
            }
        }
        copies.min(wanted)
    }

    /// Returns whether the next nearest peer holds the copy in place of `peer`.
    fn is_replaced(&self, key: &Key, peer: &PeerId, lacks: bool) -> bool {
        if self.view.is_liar(peer) {
            return !self.view.departed().contains_key(peer);
        }
        lacks && (self.view.is_full(peer) || !self.view.is_complete(peer) || self.holdings.is_overdue(key, peer))
    }
}

impl CopyCounts {
    fn add(&mut self, wanted: u8, copies: u8, chunks: u64) {
        self.by_copies[usize::from(copies)] += chunks;
        self.under_replicated += if copies < wanted { chunks } else { 0 };
    }

    /// Removes one chunk from the counts. Returns `false` if none was counted with `copies`.
    fn remove(&mut self, wanted: u8, copies: u8) -> bool {
        let counted = &mut self.by_copies[usize::from(copies)];
        if *counted == 0 {
            return false;
        }
        *counted -= 1;
        self.under_replicated = self.under_replicated.saturating_sub(u64::from(copies < wanted));
        true
    }
}
