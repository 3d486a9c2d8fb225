//! Frames of the audit protocol `/p2p-node/<network>/audit/<number>` (`SPEC.md`, "Audits").
//!
//! The opener of the stream sends one request at a time: `COMPARE` is answered
//! by `COMPARED`, and `PROVE` by `PROOFS`. The acceptor keeps no state between requests.

use bytes::Bytes;

use super::{
    frame::{EXTENSIBLE_LIMIT, UNSUPPORTED},
    session::{SessionFrame, SessionFrameError},
};
use crate::{
    Multihash,
    audit::{NONCE_BYTES, PROOF_BYTES},
    cid::MULTIHASH_BYTES,
    reconcile::Fingerprint,
    replication::REQUEST_KEYS,
};

/// Maximum size of a reconciliation message: about 200 fingerprints or ids. Bounds the acceptor's work per request.
pub const MAX_MESSAGE_BYTES: usize = 8 * 1024;
/// Maximum number of chunks in a PROVE request.
pub const MAX_PROOFS: usize = REQUEST_KEYS;
/// Number of chunk bytes after which the acceptor stops adding proofs to a response. It always proves the first chunk,
/// and reads at most this much plus one chunk.
pub const PROOF_BUDGET_BYTES: u64 = 8 * 1024 * 1024;

const COMPARE: u8 = 0x10;
const COMPARED: u8 = 0x11;
const PROVE: u8 = 0x20;
const PROOFS: u8 = 0x21;
/// Size of a PROOFS row: a presence flag and the proof.
const ROW_BYTES: usize = 1 + PROOF_BYTES;
/// Value of the state byte in a `COMPARED` frame which means that the two sides' catalogues or key ranges differ.
const DIVERGED: u8 = 1;

/// A frame of the audit protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuditFrame {
    /// Compares the chunks that the opener expects with those the acceptor holds.
    Compare {
        /// Fingerprint of all publications in the catalogue.
        catalogue: Fingerprint,
        /// Fingerprint of the common key range ([`crate::audit::CommonRange`]).
        range: Fingerprint,
        /// A set reconciliation request over the chunk keys.
        message: Bytes,
    },
    /// Response to `Compare`.
    Compared {
        /// Number of chunks that are assigned to the acceptor, in any key range, and that it still has to fetch.
        missing: u32,
        /// The reconciliation response, or `None` if the acceptor's catalogue or range differs or is not ready.
        message: Option<Bytes>,
    },
    /// Challenges the acceptor to prove that it holds chunks.
    Prove {
        /// Nonce that keys the proofs.
        nonce: [u8; NONCE_BYTES],
        /// 1 to [`MAX_PROOFS`] chunks.
        hashes: Vec<Multihash>,
    },
    /// Proofs for a non-empty prefix of the requested chunks, in order. `None` marks a missing chunk.
    Proofs(Vec<Option<[u8; PROOF_BYTES]>>),
    /// The request is not understood.
    Unsupported,
}

impl SessionFrame for AuditFrame {
    const UNSUPPORTED: Self = Self::Unsupported;

    fn limit(kind: u8) -> Option<u32> {
        Some(match kind {
            UNSUPPORTED => EXTENSIBLE_LIMIT,
            COMPARE => (2 * 16 + MAX_MESSAGE_BYTES) as u32,
            COMPARED => (1 + 4 + MAX_MESSAGE_BYTES) as u32,
            PROVE => (NONCE_BYTES + MAX_PROOFS * MULTIHASH_BYTES) as u32,
            PROOFS => (MAX_PROOFS * ROW_BYTES) as u32,
            _ => return None,
        })
    }

    fn encode_payload(&self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Compare { catalogue, range, message } => {
                out.extend_from_slice(&catalogue.0);
                out.extend_from_slice(&range.0);
                out.extend_from_slice(message);
                COMPARE
            }
            Self::Compared { missing, message } => {
                out.push(if message.is_some() { 0 } else { DIVERGED });
                out.extend_from_slice(&missing.to_be_bytes());
                out.extend_from_slice(message.as_deref().unwrap_or_default());
                COMPARED
            }
            Self::Prove { nonce, hashes } => {
                out.extend_from_slice(nonce);
                hashes.iter().for_each(|hash| out.extend_from_slice(&hash.to_bytes()));
                PROVE
            }
            Self::Proofs(proofs) => {
                for proof in proofs {
                    out.push(u8::from(proof.is_some()));
                    out.extend_from_slice(&proof.unwrap_or_default());
                }
                PROOFS
            }
            Self::Unsupported => UNSUPPORTED,
        }
    }

    fn decode(kind: u8, payload: Bytes) -> Result<Self, SessionFrameError> {
        Ok(match kind {
            COMPARE => {
                let (fingerprints, _) =
                    payload.split_first_chunk::<32>().ok_or(SessionFrameError::Malformed("no fingerprints"))?;
                let half = |from: usize| Fingerprint(std::array::from_fn(|at| fingerprints[from + at]));
                Self::Compare { catalogue: half(0), range: half(16), message: payload.slice(32..) }
            }
            COMPARED => {
                let ([state, missing @ ..], rest) =
                    payload.split_first_chunk::<5>().ok_or(SessionFrameError::Malformed("no state"))?;
                let message = match (state, rest.len()) {
                    (0, _) => Some(payload.slice(5..)),
                    (&DIVERGED, 0) => None,
                    _ => return Err(SessionFrameError::Malformed("invalid state")),
                };
                Self::Compared { missing: u32::from_be_bytes(*missing), message }
            }
            PROVE => {
                let (nonce, rest) = payload.split_first_chunk().ok_or(SessionFrameError::Malformed("no nonce"))?;
                let (rows, remainder) = rest.as_chunks::<MULTIHASH_BYTES>();
                if rows.is_empty() || !remainder.is_empty() {
                    return Err(SessionFrameError::Malformed("missing or truncated hashes"));
                }
                let hashes = rows.iter().map(|row| Multihash::from_bytes(row)).collect::<Result<_, _>>();
                let hashes = hashes.map_err(|_| SessionFrameError::Malformed("unsupported hash"))?;
                Self::Prove { nonce: *nonce, hashes }
            }
            PROOFS => {
                let (rows, remainder) = payload.as_chunks::<ROW_BYTES>();
                if rows.is_empty() || !remainder.is_empty() {
                    return Err(SessionFrameError::Malformed("missing or truncated proofs"));
                }
                let row = |[present, proof @ ..]: &[u8; ROW_BYTES]| match present {
                    1 => Ok(Some(*proof)),
                    0 if proof.iter().all(|byte| *byte == 0) => Ok(None),
                    _ => Err(SessionFrameError::Malformed("invalid state")),
                };
                Self::Proofs(rows.iter().map(row).collect::<Result<_, _>>()?)
            }
            UNSUPPORTED => Self::Unsupported,
            kind => return Err(SessionFrameError::Unsupported(kind)),
        })
    }
}

#[cfg(test)]
mod tests;
