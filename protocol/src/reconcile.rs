//! Range-based set reconciliation: finds the difference between two peers' sets of 32-byte ids.
//!
//! Sources: A. Meyer, "Range-Based Set Reconciliation", SRDS 2023, and D. Hoyte's Negentropy, the model for the
//! additive fingerprint. Peers compare fingerprints of id ranges and split differing ranges until they are small enough
//! to list. Equal sets cost one round trip of about twenty bytes each way. Otherwise, bytes grow with the difference
//! and round trips with the logarithm of the set size.
//!
//! The [`Initiator`] holds the state and learns the difference; [`respond`] is stateless. Each call takes the set as an
//! [`IdRanges`], so the set may live behind a lock and change at any time, even during a call. An id added or removed
//! during a session may be missed, or reported though it is gone.
//!
//! The sender bounds its messages. A full response covers only a prefix of the request, and the initiator requests the
//! rest again. The format is in `SPEC.md`, "Set reconciliation".
//!
//! Limitation: a publisher that chooses tens of thousands of ids can make a sum modulo 2^256 collide (D. Wagner, 2002).
//! That can hide a difference in *its own* ids and, with great effort, one more id. A collision never invents a
//! difference, and nothing is trusted because of it.

mod fingerprint;
mod idset;
mod initiator;
mod message;

#[cfg(test)]
mod tests;

use std::ops::Range;

pub use fingerprint::{Fingerprint, IdSum};
pub use idset::{IdMap, IdSet};
pub use initiator::{Initiator, ReconcileLimits, ReconcileStep, respond};
pub use message::{MIN_MESSAGE_BYTES, ReconcileError};

/// An element of a reconciled set. Ids are hashes, so they are uniformly distributed.
pub type ItemId = [u8; 32];

/// A boundary in the id space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IdBound {
    /// Just below this id.
    At(ItemId),
    /// Above every id.
    End,
}

impl IdBound {
    /// Below every id.
    pub const START: Self = Self::At([0; 32]);
}

/// Ids from `start` (included) to `end` (not included).
pub type IdRange = Range<IdBound>;

/// A sorted set of ids that supports range queries.
pub trait IdRanges {
    /// Returns the number of ids in the range.
    fn count(&self, span: &IdRange) -> usize;
    /// Returns the fingerprint of the ids in the range.
    fn fingerprint(&self, span: &IdRange) -> Fingerprint;
    /// Returns the first `limit` ids in the range, ascending.
    fn ids(&self, span: &IdRange, limit: usize) -> Vec<ItemId>;
    /// Returns the id at position `skip` in the range.
    fn nth(&self, span: &IdRange, skip: usize) -> Option<ItemId>;
}
