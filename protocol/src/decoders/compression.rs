//! Fuzzes the compression and decompression of chunks.

use crate::{
    MAX_CHUNK_BYTES,
    compression::{compress, decompress, unpacked_length},
};

/// Uses the input in two ways. As a zstd frame, it must either be rejected or decompress to its declared length, within
/// the maximum chunk size. As the bytes of a chunk, it must round-trip through compression.
pub fn compression(input: &[u8]) {
    if let Some(bytes) = decompress(input) {
        assert_eq!(unpacked_length(input), Some(bytes.len()));
        assert!(input.len() < bytes.len() && bytes.capacity() <= MAX_CHUNK_BYTES);
    }
    if let Some(frame) = compress(input) {
        assert_eq!(decompress(&frame).as_deref(), Some(input));
    }
}
