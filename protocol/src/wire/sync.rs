//! Frames of the catalogue sync (anti-entropy) protocol `/p2p-node/<network>/catalogue/<number>` (`SPEC.md`,
//! "Catalogue sync").
//!
//! The opener of the stream sends one request at a time: `RECONCILE` is
//! answered by `DIFFERENCE`, `WANT` by `ENTRIES`, `PUSH` by `TAKEN`, and `ASK` by `TOLD`. Neither side buffers more
//! than one frame.

use bytes::Bytes;

use super::{
    frame::{EXTENSIBLE_LIMIT, UNKNOWN_LIMIT, UNSUPPORTED},
    fresh_read::{FreshRequest, FreshResponse, StateDigest},
    session::{SessionFrame, SessionFrameError},
};
use crate::{catalogue::MAX_ENTRY_BYTES, reconcile::ItemId};

/// Maximum payload size of a frame. At this size, syncing 65,536 publications takes a few hundred round trips, and one
/// buffer per session stays cheap. Frames of unknown kinds have the same limit, so one buffer fits any frame.
pub const MAX_PAYLOAD_BYTES: usize = UNKNOWN_LIMIT as usize;
/// Maximum number of ids in a `WANT` frame. It is twice the number of publications that an `ENTRIES` frame holds on
/// average.
pub const MAX_WANT_IDS: usize = 512;

const RECONCILE: u8 = 0x10;
const DIFFERENCE: u8 = 0x11;
const RECONCILE_NOTES: u8 = 0x18;
const WANT: u8 = 0x20;
const ENTRIES: u8 = 0x21;
const PUSH: u8 = 0x30;
const TAKEN: u8 = 0x31;
const ASK: u8 = 0x40;
const TOLD: u8 = 0x41;
const ASK_BRIEFLY: u8 = 0x48;
const MEMBERS_DIFFER: u8 = 0x49;

/// A frame of the catalogue sync protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogueSyncFrame {
    /// A set reconciliation request for the set of publications.
    Reconcile(Bytes),
    /// A set reconciliation request for the set of membership notes.
    ReconcileNotes(Bytes),
    /// Response to `Reconcile` and `ReconcileNotes`.
    Difference(Bytes),
    /// Requests publications by id.
    Want(Vec<ItemId>),
    /// Signed publications, in the order of the WANT.
    Entries {
        /// Number of leading WANT ids that this frame covers. Publications that no longer exist are omitted.
        answered: u16,
        /// The signed publications, unverified.
        entries: Vec<Bytes>,
    },
    /// Signed publications that the receiver lacks, unverified.
    Push(Vec<Bytes>),
    /// Response to `Push`: the number of pushed publications that the receiver retains and has on disk.
    Taken(u16),
    /// Requests the receiver's versions of a name and its known storing peers.
    Ask(FreshRequest),
    /// Like `Ask`, but with a digest instead of the list of members. The `Told` response omits its list of members too.
    AskBriefly(StateDigest, FreshRequest),
    /// Response to `AskBriefly` if the digests of the members differ. The requester must send a full `Ask`.
    MembersDiffer,
    /// Response to `Ask` and `AskBriefly`.
    Told(FreshResponse),
    /// The request is not understood.
    Unsupported,
}

impl SessionFrame for CatalogueSyncFrame {
    const UNSUPPORTED: Self = Self::Unsupported;

    fn limit(kind: u8) -> Option<u32> {
        Some(match kind {
            UNSUPPORTED => EXTENSIBLE_LIMIT,
            MEMBERS_DIFFER => 0,
            RECONCILE | RECONCILE_NOTES | DIFFERENCE | ENTRIES | PUSH | ASK | ASK_BRIEFLY | TOLD => {
                MAX_PAYLOAD_BYTES as u32
            }
            WANT => (MAX_WANT_IDS * size_of::<ItemId>()) as u32,
            TAKEN => 2,
            _ => return None,
        })
    }

    /// Appends the payload. All entries must have been accepted by [`try_pack`].
    fn encode_payload(&self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Reconcile(message) => {
                out.extend_from_slice(message);
                RECONCILE
            }
            Self::ReconcileNotes(message) => {
                out.extend_from_slice(message);
                RECONCILE_NOTES
            }
            Self::Difference(message) => {
                out.extend_from_slice(message);
                DIFFERENCE
            }
            Self::Want(ids) => {
                ids.iter().for_each(|id| out.extend_from_slice(id));
                WANT
            }
            Self::Entries { answered, entries } => {
                out.extend_from_slice(&answered.to_be_bytes());
                put_entries(out, entries);
                ENTRIES
            }
            Self::Push(entries) => {
                put_entries(out, entries);
                PUSH
            }
            Self::Taken(count) => {
                out.extend_from_slice(&count.to_be_bytes());
                TAKEN
            }
            Self::Ask(request) => {
                request.encode(out);
                ASK
            }
            Self::AskBriefly(digest, request) => {
                digest.encode(out);
                request.encode(out);
                ASK_BRIEFLY
            }
            Self::MembersDiffer => MEMBERS_DIFFER,
            Self::Told(response) => {
                response.encode(out);
                TOLD
            }
            Self::Unsupported => UNSUPPORTED,
        }
    }

    fn decode(kind: u8, payload: Bytes) -> Result<Self, SessionFrameError> {
        Ok(match kind {
            RECONCILE => Self::Reconcile(payload),
            RECONCILE_NOTES => Self::ReconcileNotes(payload),
            DIFFERENCE => Self::Difference(payload),
            WANT => {
                let (ids, rest) = payload.as_chunks();
                if !rest.is_empty() {
                    return Err(SessionFrameError::Malformed("truncated ids"));
                }
                Self::Want(ids.to_vec())
            }
            ENTRIES => {
                let (&answered, _) =
                    payload.split_first_chunk().ok_or(SessionFrameError::Malformed("missing count of answered ids"))?;
                Self::Entries { answered: u16::from_be_bytes(answered), entries: take_entries(payload.slice(2..))? }
            }
            PUSH => Self::Push(take_entries(payload)?),
            TAKEN => match payload[..].try_into() {
                Ok(count) => Self::Taken(u16::from_be_bytes(count)),
                Err(_) => return Err(SessionFrameError::Malformed("missing count of accepted entries")),
            },
            ASK => Self::Ask(FreshRequest::decode(&payload)?),
            ASK_BRIEFLY => {
                let (digest, rest) =
                    StateDigest::decode(&payload).ok_or(SessionFrameError::Malformed("missing digest"))?;
                Self::AskBriefly(digest, FreshRequest::decode(rest)?)
            }
            MEMBERS_DIFFER if payload.is_empty() => Self::MembersDiffer,
            MEMBERS_DIFFER => return Err(SessionFrameError::Malformed("unexpected payload")),
            TOLD => Self::Told(FreshResponse::decode(&payload)?),
            UNSUPPORTED => Self::Unsupported,
            kind => return Err(SessionFrameError::Unsupported(kind)),
        })
    }
}

/// Returns whether an entry of `length` bytes fits a frame that has `packed` bytes of entries, and if so adds it to
/// `packed`.
pub fn try_pack(packed: &mut usize, length: usize) -> bool {
    // Two bytes are reserved for the count of answered ids.
    let fits = length <= MAX_ENTRY_BYTES && *packed + 2 + length <= MAX_PAYLOAD_BYTES - 2;
    if fits {
        *packed += 2 + length;
    }
    fits
}

pub(super) fn put_entries(out: &mut Vec<u8>, entries: &[Bytes]) {
    for entry in entries {
        // `try_pack` guarantees that the length fits a `u16`.
        out.extend_from_slice(&(entry.len() as u16).to_be_bytes());
        out.extend_from_slice(entry);
    }
}

pub(super) fn take_entries(mut payload: Bytes) -> Result<Vec<Bytes>, SessionFrameError> {
    let mut entries = Vec::new();
    while !payload.is_empty() {
        let (&length, _) = payload.split_first_chunk().ok_or(SessionFrameError::Malformed("truncated entry length"))?;
        let length = usize::from(u16::from_be_bytes(length));
        // Empty entries are rejected, because one frame could otherwise hold tens of thousands of them.
        if length == 0 || length > MAX_ENTRY_BYTES || payload.len() < 2 + length {
            return Err(SessionFrameError::Malformed("invalid entry length"));
        }
        entries.push(payload.slice(2..2 + length));
        payload = payload.slice(2 + length..);
    }
    Ok(entries)
}

#[cfg(test)]
mod tests;
