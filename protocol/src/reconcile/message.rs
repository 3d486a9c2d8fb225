//! Encodes and decodes set reconciliation messages, each of which describes consecutive ranges of the id space in
//! ascending order (`SPEC.md`, "Set reconciliation").

use super::{Fingerprint, IdBound, ItemId};

/// Smallest allowed message limit. It fits 32 ids or 16 fingerprints, so every message makes progress.
pub const MIN_MESSAGE_BYTES: usize = 2048;

const SKIP: u8 = 0;
const FINGERPRINT: u8 = 1;
const IDS: u8 = 2;
const END: u8 = 0xff;
const ID_BYTES: usize = 32;
/// Maximum header length: a bound (length byte and 32 bytes) and a mode byte.
const HEAD_BYTES: usize = 1 + ID_BYTES + 1;

/// A message's payload for one range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RangePayload {
    /// The range is not requested, or is equal on both sides.
    Skip,
    /// The sender's fingerprint of the range.
    Fingerprint(Fingerprint),
    /// All the sender's ids in the range, ascending.
    Ids(Vec<ItemId>),
}

/// Decodes a message into consecutive ranges, each with its upper bound. Never panics, and allocates only a small
/// multiple of the input length.
pub(super) fn decode(bytes: &[u8]) -> Result<Vec<(IdBound, RangePayload)>, ReconcileError> {
    let rest = &mut &*bytes;
    let mut parts = Vec::new();
    let mut from = IdBound::START;
    while !rest.is_empty() {
        let to = take_bound(rest)?;
        if to <= from {
            return Err(ReconcileError::Malformed("bounds that do not ascend"));
        }
        let part = match take::<1>(rest)? {
            [SKIP] => RangePayload::Skip,
            [FINGERPRINT] => RangePayload::Fingerprint(Fingerprint(take(rest)?)),
            [IDS] => RangePayload::Ids(take_ids(rest, from, to)?),
            _ => return Err(ReconcileError::Malformed("an unknown mode")),
        };
        parts.push((to, part));
        from = to;
    }
    Ok(parts)
}

fn take_bound(rest: &mut &[u8]) -> Result<IdBound, ReconcileError> {
    let [length] = take(rest)?;
    if length == END {
        return Ok(IdBound::End);
    }
    let given = rest.split_off(..usize::from(length)).ok_or(ReconcileError::Malformed("a truncated bound"))?;
    let mut id = [0; ID_BYTES];
    id.get_mut(..given.len()).ok_or(ReconcileError::Malformed("a bound over 32 bytes"))?.copy_from_slice(given);
    if given.last() == Some(&0) {
        return Err(ReconcileError::Malformed("a bound that ends in zero"));
    }
    Ok(IdBound::At(id))
}

fn take_ids(rest: &mut &[u8], from: IdBound, to: IdBound) -> Result<Vec<ItemId>, ReconcileError> {
    let count = usize::from(u16::from_be_bytes(take(rest)?));
    // The claimed count is checked before memory is allocated for it.
    if rest.len() < count * ID_BYTES {
        return Err(ReconcileError::Malformed("fewer ids than declared"));
    }
    let mut ids: Vec<ItemId> = Vec::with_capacity(count);
    for _ in 0..count {
        let id = take(rest)?;
        let bound = IdBound::At(id);
        if bound < from || bound >= to || ids.last().is_some_and(|last| *last >= id) {
            return Err(ReconcileError::Malformed("ids that are unsorted or out of range"));
        }
        ids.push(id);
    }
    Ok(ids)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], ReconcileError> {
    crate::take_array(rest).ok_or(ReconcileError::Malformed("a truncated range"))
}

/// Writes a message of bounded length.
pub(super) struct ReconcileWriter {
    out: Vec<u8>,
    limit: usize,
    /// End of the ranges written so far, including a pending skip.
    at: IdBound,
    /// Whether a skip is pending. Consecutive skips are merged and written lazily.
    skip: bool,
}

impl ReconcileWriter {
    /// Starts a message of at most `limit` bytes, raised to at least [`MIN_MESSAGE_BYTES`].
    pub(super) fn new(limit: usize) -> Self {
        Self { out: Vec::new(), limit: limit.max(MIN_MESSAGE_BYTES), at: IdBound::START, skip: false }
    }

    /// Returns the start of the next range.
    pub(super) fn at(&self) -> IdBound {
        self.at
    }

    /// Skips the ids up to `to`. Always fits.
    pub(super) fn skip(&mut self, to: IdBound) {
        if to > self.at {
            self.at = to;
            self.skip = true;
        }
    }

    /// Writes a fingerprint for the range up to `to`. Returns `false` if it does not fit.
    pub(super) fn fingerprint(&mut self, to: IdBound, fingerprint: Fingerprint) -> bool {
        if self.remaining() < HEAD_BYTES + fingerprint.0.len() {
            return false;
        }
        self.head(to, FINGERPRINT);
        self.out.extend_from_slice(&fingerprint.0);
        true
    }

    /// Returns how many ids still fit in a list, or `None` if not even an empty list fits.
    pub(super) fn ids_that_fit(&self) -> Option<usize> {
        let space = self.remaining().checked_sub(HEAD_BYTES + 2)?;
        Some((space / ID_BYTES).min(usize::from(u16::MAX)))
    }

    /// Writes the ids of the range up to `to`, at most [`ids_that_fit`](Self::ids_that_fit).
    pub(super) fn ids(&mut self, to: IdBound, ids: &[ItemId]) {
        self.head(to, IDS);
        // `ids_that_fit` limits the count to 65,535.
        self.out.extend_from_slice(&(ids.len() as u16).to_be_bytes());
        ids.iter().for_each(|id| self.out.extend_from_slice(id));
    }

    /// Returns the encoded message.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.flush_skip();
        self.out
    }

    /// Returns the bytes left for a range, reserving space for a skip before and after it.
    fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.out.len() + 2 * HEAD_BYTES)
    }

    fn head(&mut self, to: IdBound, mode: u8) {
        self.flush_skip();
        self.bound(to);
        self.out.push(mode);
        self.at = to;
    }

    fn flush_skip(&mut self) {
        if std::mem::take(&mut self.skip) {
            self.bound(self.at);
            self.out.push(SKIP);
        }
    }

    fn bound(&mut self, bound: IdBound) {
        match bound {
            IdBound::End => self.out.push(END),
            IdBound::At(id) => {
                let length = id.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
                self.out.push(length as u8);
                self.out.extend_from_slice(&id[..length]);
            }
        }
    }
}

/// Why a session failed. All but [`LimitExceeded`](Self::LimitExceeded) are the peer's fault.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReconcileError {
    /// A message could not be decoded.
    #[error("the reconciliation message is malformed: {0}")]
    Malformed(&'static str),
    /// A response covers a range that was not requested.
    #[error("the response covers a range that was not requested")]
    Unrequested,
    /// A response that covers nothing.
    #[error("the response makes no progress")]
    NoProgress,
    /// More rounds, ids or open ranges than the limits allow.
    #[error("the reconciliation takes more {0} than allowed")]
    LimitExceeded(&'static str),
}
