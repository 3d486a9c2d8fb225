//! Framing of binary responses: `[kind u8][length u32 BE][bytes]`.
//!
//! Frames can report an error after the first byte, where a plain body could only be truncated.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use p2p_node_daemon::error::{Error, Result};

/// Frame kind: content.
const BYTES: u8 = 0;
/// Frame kind: successful end, without payload.
const END: u8 = 1;
/// Frame kind: an [`Error`] as JSON.
const ERROR: u8 = 2;

/// Bytes before each frame's payload.
const HEADER_BYTES: usize = 5;
/// Maximum payload length: a chunk is at most 2 MiB.
const MAX_PAYLOAD_BYTES: u32 = 2 * 1024 * 1024;
/// Maximum length of an encoded error.
const MAX_ERROR_BYTES: u32 = 64 * 1024;

fn header(kind: u8, length: usize) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES);
    out.put_u8(kind);
    // Callers split payloads at MAX_PAYLOAD_BYTES, so the length always fits.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    out.freeze()
}

/// Frames `content` as alternating headers and payloads, without copying.
pub fn content(mut content: Bytes) -> Vec<Bytes> {
    let mut out = Vec::with_capacity(2);
    while !content.is_empty() {
        let payload = content.split_to(content.len().min(MAX_PAYLOAD_BYTES as usize));
        out.push(header(BYTES, payload.len()));
        out.push(payload);
    }
    out
}

/// Returns an empty content frame.
pub fn keep_alive() -> Bytes {
    header(BYTES, 0)
}

/// Returns the frame that ends a successful response.
pub fn end() -> Bytes {
    header(END, 0)
}

/// Returns the header and payload that end a failed response.
pub fn error(error: &Error) -> Vec<Bytes> {
    let mut text = serde_json::to_vec(error).unwrap_or_default();
    if text.len() > MAX_ERROR_BYTES as usize {
        text.clear();
    }
    vec![header(ERROR, text.len()), Bytes::from(text)]
}

/// The outcome of one decoding step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodedFrame {
    /// The next content bytes.
    Bytes(Bytes),
    /// The response ended successfully.
    End,
    /// More input is needed.
    NeedMore,
}

/// Decodes frames from input pieces of any size, without copying content.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    input: Bytes,
    /// Content bytes remaining in the current frame.
    remaining: usize,
    ended: bool,
}

impl FrameDecoder {
    /// Appends input. Call it only when [`FrameDecoder::next`] needs more, so that at most one piece and one header (or
    /// error) are buffered.
    pub fn push(&mut self, piece: Bytes) {
        if self.input.is_empty() {
            self.input = piece;
        } else {
            // The copy is rare: the leftover is a partial header or error.
            self.input = [&self.input[..], &piece[..]].concat().into();
        }
    }

    /// Decodes the next content bytes or the end. Fails on an error frame or on malformed input.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<DecodedFrame> {
        if self.ended {
            return Ok(DecodedFrame::End);
        }
        if self.remaining == 0 {
            let Some((header, _)) = self.input.split_first_chunk::<HEADER_BYTES>() else {
                return Ok(DecodedFrame::NeedMore);
            };
            let [kind, a, b, c, d] = *header;
            let length = u32::from_be_bytes([a, b, c, d]);
            match kind {
                BYTES if length <= MAX_PAYLOAD_BYTES => {
                    self.input.advance(HEADER_BYTES);
                    self.remaining = length as usize;
                    if length == 0 {
                        return Ok(DecodedFrame::Bytes(Bytes::new()));
                    }
                }
                END => {
                    self.ended = true;
                    return Ok(DecodedFrame::End);
                }
                ERROR if length <= MAX_ERROR_BYTES => {
                    let Some(text) = self.input.get(HEADER_BYTES..HEADER_BYTES + length as usize) else {
                        return Ok(DecodedFrame::NeedMore);
                    };
                    let failed = || Error::failed("The daemon failed without giving a reason; see its log");
                    return Err(serde_json::from_slice(text).unwrap_or_else(|_| failed()));
                }
                _ => return Err(Error::failed("The daemon's response cannot be read: it contains an invalid frame")),
            }
        }
        if self.input.is_empty() {
            return Ok(DecodedFrame::NeedMore);
        }
        let bytes = self.input.split_to(self.remaining.min(self.input.len()));
        self.remaining -= bytes.len();
        Ok(DecodedFrame::Bytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes `wire` in pieces of `piece` bytes. Returns the content and whether an end frame was seen.
    fn read(wire: &[u8], piece: usize) -> (Vec<u8>, Result<bool>) {
        let mut reader = FrameDecoder::default();
        let mut pieces = wire.chunks(piece);
        let mut out = Vec::new();
        loop {
            match reader.next() {
                Ok(DecodedFrame::Bytes(bytes)) => out.extend_from_slice(&bytes),
                Ok(DecodedFrame::End) => return (out, Ok(true)),
                Ok(DecodedFrame::NeedMore) => match pieces.next() {
                    Some(piece) => reader.push(Bytes::copy_from_slice(piece)),
                    None => return (out, Ok(false)),
                },
                Err(error) => return (out, Err(error)),
            }
        }
    }

    proptest! {
        #[test]
        fn content_round_trips_for_any_split(bytes: Vec<u8>, more: Vec<u8>, piece in 1_usize..64) {
            let mut wire: Vec<u8> = content(bytes.clone().into()).concat();
            wire.extend(content(more.clone().into()).concat());
            let whole = [bytes, more].concat();
            prop_assert_eq!(read(&wire, piece), (whole.clone(), Ok(false)), "the stream is incomplete without an end frame");
            wire.extend(end());
            prop_assert_eq!(read(&wire, piece), (whole, Ok(true)));
        }

        #[test]
        fn arbitrary_input_does_not_panic(wire: Vec<u8>, piece in 1_usize..64) {
            let _outcome = read(&wire, piece);
        }
    }

    #[test]
    fn error_after_first_byte_is_reported() {
        let failure = Error::not_found("nobody has it").hint("wait");
        let mut wire = content(Bytes::from_static(b"some")).concat();
        wire.extend(error(&failure).concat());
        assert_eq!(read(&wire, 3), (b"some".to_vec(), Err(failure)));
    }

    #[test]
    fn invalid_header_is_rejected_immediately() {
        for wire in [[0, 0xff, 0xff, 0xff, 0xff], [2, 0, 2, 0, 0], [9, 0, 0, 0, 0]] {
            assert!(read(&wire, 5).1.is_err());
        }
    }

    #[test]
    fn big_content_is_split() {
        let big = Bytes::from(vec![7; 5 << 20]);
        assert_eq!(content(big.clone()).len(), 6);
        let wire = [content(big.clone()).concat(), end().to_vec()].concat();
        assert_eq!(read(&wire, 1 << 16), (big.to_vec(), Ok(true)));
    }
}
