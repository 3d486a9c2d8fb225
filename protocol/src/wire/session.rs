//! Framing shared by the request/response protocols, in which the opener of the stream sends one request at a time
//! (`SPEC.md`, "Catalogue sync" and "Audits").

use bytes::Bytes;

use super::frame::{FrameError, FrameHeader, HEADER_BYTES};

/// A frame of a request/response protocol.
pub trait SessionFrame: Sized + PartialEq {
    /// The answer to a request that is not understood.
    const UNSUPPORTED: Self;

    /// Returns the maximum payload bytes for `kind`, or `None` if it is unknown.
    fn limit(kind: u8) -> Option<u32>;

    /// Appends the payload and returns the kind. The caller must keep the frame within its [`limit`](Self::limit).
    fn encode_payload(&self, out: &mut Vec<u8>) -> u8;

    /// Decodes a payload of `kind` that is within its [`limit`](Self::limit). Never panics. The frame may share memory
    /// with `payload`.
    ///
    /// # Errors
    /// [`SessionFrameError::Unsupported`] and [`SessionFrameError::Malformed`].
    fn decode(kind: u8, payload: Bytes) -> Result<Self, SessionFrameError>;

    /// Encodes the header and payload.
    fn encode(&self, request: u32) -> Vec<u8> {
        let mut out = vec![0; HEADER_BYTES];
        let kind = self.encode_payload(&mut out);
        // The length always fits in practice. If it did not, the receiver would reject the saturated value.
        let length = u32::try_from(out.len() - HEADER_BYTES).unwrap_or(u32::MAX);
        out[..HEADER_BYTES].copy_from_slice(&FrameHeader { kind, request, length }.encode());
        out
    }
}

/// Error from decoding a session frame. All but [`Unsupported`](Self::Unsupported) are protocol violations.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionFrameError {
    /// The header is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame kind is unknown.
    #[error("unknown frame kind 0x{0:02x}")]
    Unsupported(u8),
    /// A payload that does not parse.
    #[error("the frame is malformed: {0}")]
    Malformed(&'static str),
}

/// Decodes exactly one frame, including its header.
#[cfg(test)]
pub(super) fn decode_whole<T: SessionFrame>(bytes: &[u8]) -> Result<T, SessionFrameError> {
    let (head, payload) = bytes.split_first_chunk().ok_or(SessionFrameError::Malformed("no header"))?;
    let header = FrameHeader::decode(head, T::limit)?;
    if header.length as usize != payload.len() {
        return Err(SessionFrameError::Malformed("wrong payload length"));
    }
    T::decode(header.kind, Bytes::copy_from_slice(payload))
}

/// Returns whether `bytes` either fail to decode or re-encode identically. For property tests.
#[cfg(test)]
pub(super) fn round_trips_or_fails<T: SessionFrame>(kind: u8, bytes: &[u8]) -> bool {
    let _ = decode_whole::<T>(bytes);
    match T::decode(kind, Bytes::copy_from_slice(bytes)) {
        // `UNSUPPORTED` need not round-trip, because decoding drops its payload.
        Ok(frame) if frame != T::UNSUPPORTED => frame.encode(7)[HEADER_BYTES..] == *bytes,
        _ => true,
    }
}
