//! Fuzzes the frames of compressed chunks.

use crate::{
    MAX_CHUNK_BYTES,
    compression::{compress, decompress, unpacked_length},
};

/// Takes the input as a frame, which unpacks to its stated length within a chunk's limit or not at all; and as the
/// bytes of a chunk, which survive compression.
pub fn compression(input: &[u8]) {
    if let Some(bytes) = decompress(input) {
        assert_eq!(unpacked_length(input), Some(bytes.len()));
        assert!(input.len() < bytes.len() && bytes.capacity() <= MAX_CHUNK_BYTES);
    }
    if let Some(frame) = compress(input) {
        assert_eq!(decompress(&frame).as_deref(), Some(input));
    }
}
