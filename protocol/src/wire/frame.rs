//! Framing shared by the binary protocols: `[kind u8][request u32][length u32][bytes]`, big-endian.
//!
//! The header is validated before the payload is allocated. An unknown kind is not a protocol violation: the frame is
//! skipped and answered with [`UNSUPPORTED`].

/// Size of a frame header.
pub const HEADER_BYTES: usize = 9;
/// Kind of the response to a frame that is not understood. It carries that frame's (first) request id.
pub const UNSUPPORTED: u8 = 0x7f;
/// Maximum payload bytes of a handshake or `UNSUPPORTED` frame. The limit leaves space for fields that later versions
/// append, which this version ignores.
pub const EXTENSIBLE_LIMIT: u32 = 256;
/// Maximum payload bytes of a frame of an unknown kind. It equals the limit for catalogue sync frames, and is cheap to
/// skip.
pub const UNKNOWN_LIMIT: u32 = 64 * 1024;

/// Header that precedes a frame's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    /// Payload type. Each protocol defines its own kinds.
    pub kind: u8,
    /// Id of the request that the frame makes or answers. The requester assigns ids, and they wrap.
    pub request: u32,
    /// Payload length in bytes.
    pub length: u32,
}

impl FrameHeader {
    /// Encodes the header.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[0] = self.kind;
        out[1..5].copy_from_slice(&self.request.to_be_bytes());
        out[5..].copy_from_slice(&self.length.to_be_bytes());
        out
    }

    /// Decodes a header and checks its length. `limit` returns a kind's maximum length, or `None` for an unknown kind,
    /// which is limited to [`UNKNOWN_LIMIT`].
    pub fn decode(bytes: &[u8; HEADER_BYTES], limit: impl Fn(u8) -> Option<u32>) -> Result<Self, FrameError> {
        let [kind, a, b, c, d, e, f, g, h] = *bytes;
        let request = u32::from_be_bytes([a, b, c, d]);
        let length = u32::from_be_bytes([e, f, g, h]);
        let limit = limit(kind).unwrap_or(UNKNOWN_LIMIT);
        if length > limit {
            return Err(FrameError::TooLong { kind, length, limit });
        }
        Ok(Self { kind, request, length })
    }
}

/// Error from decoding a frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The length exceeds the limit for the frame's kind.
    #[error("a frame of kind 0x{kind:02x} claims {length} bytes, over the limit of {limit}")]
    TooLong {
        /// The frame's kind.
        kind: u8,
        /// Declared length in bytes.
        length: u32,
        /// Maximum length in bytes.
        limit: u32,
    },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_frame_that_claims_four_gibibytes_is_refused_by_its_header() {
        let bytes = FrameHeader { kind: 7, request: 1, length: u32::MAX }.encode();
        let refused = FrameError::TooLong { kind: 7, length: u32::MAX, limit: 100 };
        assert_eq!(FrameHeader::decode(&bytes, |_| Some(100)), Err(refused));
        let refused = FrameError::TooLong { kind: 7, length: u32::MAX, limit: UNKNOWN_LIMIT };
        assert_eq!(FrameHeader::decode(&bytes, |_| None), Err(refused));
    }

    #[test]
    fn the_header_is_nine_bytes_in_network_order() {
        let header = FrameHeader { kind: 0x11, request: 0x0102_0304, length: 0x0a0b };
        assert_eq!(header.encode(), [0x11, 1, 2, 3, 4, 0, 0, 0x0a, 0x0b]);
    }

    proptest! {
        #[test]
        fn any_nine_bytes_are_a_header_or_refused(bytes: [u8; HEADER_BYTES], limit: u32) {
            let max = |kind| if kind < 128 { limit } else { UNKNOWN_LIMIT };
            match FrameHeader::decode(&bytes, |kind| (kind < 128).then_some(limit)) {
                Ok(header) => {
                    prop_assert!(header.length <= max(header.kind));
                    prop_assert_eq!(header.encode(), bytes);
                }
                Err(FrameError::TooLong { kind, length, .. }) => prop_assert!(length > max(kind)),
            }
        }
    }
}
