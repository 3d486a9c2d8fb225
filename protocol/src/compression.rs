//! Compresses a chunk into one zstd frame (RFC 8878), and decompresses untrusted frames (`SPEC.md`, "Compressed
//! chunks").

use std::{
    cell::RefCell,
    sync::{Mutex, PoisonError},
};

use zstd_safe::{CCtx, DCtx};

use crate::MAX_CHUNK_BYTES;

const LEVEL: i32 = 3;
/// Chunks shorter than this are not compressed. They consist mostly of hashes, and the saving would be smaller than
/// their entry in the store's index.
const MIN_BYTES: usize = 256;
/// Compression must save at least 1/16 of a chunk's size. A smaller saving is not worth decompressing the chunk at
/// every read.
const MIN_SAVING_FRACTION: usize = 16;
/// Chunks up to this size compress in about 0.1 ms, so they are compressed without testing a sample first.
pub const QUICK_BYTES: usize = 16 * 1024;
const SAMPLE_PIECES: usize = 4;
const SAMPLE_PIECE_BYTES: usize = 2048;

const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The `Single_Segment_flag` of a zstd frame header. A frame with this flag states its content size, and needs no
/// window buffer apart from that content.
const SINGLE_SEGMENT: u8 = 0x20;

/// Shared zstd contexts for large chunks. Each takes 1.3 MiB once it is used, which is too much to give every blocking
/// thread its own.
static LARGE_COMPRESSORS: [Mutex<Option<CCtx<'static>>>; 4] = [const { Mutex::new(None) }; 4];

thread_local! {
    /// The zstd context for inputs up to [`QUICK_BYTES`]. It is per thread, so that a small input never waits for a
    /// large one.
    static SMALL_COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Returns whether `bytes` are likely to compress well. For a large chunk only a sample is compressed, so that little
/// time is wasted on photos and videos.
pub fn may_compress(bytes: &[u8]) -> bool {
    if bytes.len() <= QUICK_BYTES {
        return bytes.len() >= MIN_BYTES;
    }
    let mut sample = Vec::with_capacity(SAMPLE_PIECES * SAMPLE_PIECE_BYTES);
    for part in bytes.chunks_exact(bytes.len() / SAMPLE_PIECES) {
        // Sample the middle of each part, because a photo starts with text and padding that compress well.
        sample.extend_from_slice(&part[part.len() / 2..][..SAMPLE_PIECE_BYTES]);
    }
    // ASCII uses seven bits of each byte, so entropy coding alone saves enough.
    sample.is_ascii() || compress(&sample).is_some()
}

/// Compresses a chunk into a zstd frame, or returns `None` if that saves too little. For inputs above [`QUICK_BYTES`],
/// this blocks the thread for milliseconds.
pub fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    if !may_compress(bytes) {
        return None;
    }
    // The capacity enforces the minimum saving, because zstd fails if the frame does not fit.
    let mut frame = Vec::with_capacity(bytes.len() - bytes.len() / MIN_SAVING_FRACTION);
    if bytes.len() <= QUICK_BYTES {
        SMALL_COMPRESSOR.with_borrow_mut(|context| context.compress(&mut frame, bytes, LEVEL)).ok()?;
    } else {
        let any = &LARGE_COMPRESSORS[usize::from(bytes[0]) % LARGE_COMPRESSORS.len()];
        let idle = LARGE_COMPRESSORS.iter().find_map(|context| context.try_lock().ok());
        let mut context = idle.unwrap_or_else(|| any.lock().unwrap_or_else(PoisonError::into_inner));
        context.get_or_insert_with(CCtx::create).compress(&mut frame, bytes, LEVEL).ok()?;
    }
    frame.shrink_to_fit();
    (unpacked_length(&frame) == Some(bytes.len())).then_some(frame)
}

/// Returns the content length that `frame` declares, or `None` if the frame is not a valid payload for a chunk.
pub fn unpacked_length(frame: &[u8]) -> Option<usize> {
    let flags = frame.strip_prefix(&MAGIC)?.first()?;
    if flags & SINGLE_SEGMENT == 0 || zstd_safe::find_frame_compressed_size(frame) != Ok(frame.len()) {
        return None;
    }
    let length = usize::try_from(zstd_safe::get_frame_content_size(frame).ok()??).ok()?;
    (frame.len() < length && length <= MAX_CHUNK_BYTES).then_some(length)
}

/// Decompresses `frame` without verifying the content. Even a hostile frame needs at most the memory of one chunk,
/// because single-pass zstd uses the output buffer as its window.
pub fn decompress(frame: &[u8]) -> Option<Vec<u8>> {
    let length = unpacked_length(frame)?;
    let mut bytes = Vec::with_capacity(length);
    DECOMPRESSOR.with_borrow_mut(|context| context.decompress(&mut bytes, frame)).ok()?;
    (bytes.len() == length).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Chunk, ChunkError, ChunkRef, Codec};

    fn text(length: usize) -> Vec<u8> {
        (0..).flat_map(|line| format!("line {line}\n").into_bytes()).take(length).collect()
    }

    /// Returns a zstd frame that has `header` and `blocks` run-length blocks, each of which repeats one byte 131,072
    /// times.
    fn run_length_frame(header: &[u8], blocks: usize) -> Vec<u8> {
        [&MAGIC, header, &[2, 0, 0x10, 7].repeat(blocks - 1), &[3, 0, 0x10, 7]].concat()
    }

    #[test]
    fn text_of_every_size_is_compressed_and_noise_is_not() {
        for length in [MIN_BYTES, QUICK_BYTES, QUICK_BYTES + 1, 200_000, MAX_CHUNK_BYTES] {
            let mut bytes = text(length);
            let frame = compress(&bytes).expect("it compresses");
            assert!(frame.len() < length / 2 && decompress(&frame).as_ref() == Some(&bytes), "{length}");
            blake3::Hasher::new().finalize_xof().fill(&mut bytes);
            assert_eq!(compress(&bytes), None);
            assert_eq!(may_compress(&bytes), length <= QUICK_BYTES);
        }
    }

    #[test]
    fn even_random_ascii_is_worth_compressing() {
        let mut bytes = vec![0; 4 * QUICK_BYTES];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes.iter_mut().for_each(|byte| *byte &= 0x7f);
        assert!(compress(&bytes[..SAMPLE_PIECES * SAMPLE_PIECE_BYTES]).is_some());
        assert!(compress(&bytes).is_some());
    }

    #[test]
    fn only_one_frame_of_its_stated_size_is_unpacked() {
        let full = run_length_frame(&[0xa0, 0, 0, 0x20, 0], 16);
        assert_eq!(decompress(&full), Some(vec![7; MAX_CHUNK_BYTES]));
        for (fault, frame) in [
            ("over a chunk's limit", run_length_frame(&[0xa0, 0, 0, 0x22, 0], 17)),
            ("a GiB more than it states", run_length_frame(&[0xa0, 0, 0, 0x20, 0], 8208)),
            ("less than it states", run_length_frame(&[0xa0, 0, 0, 0x20, 0], 15)),
            ("a window of a GiB", run_length_frame(&[0x80, 20 << 3, 0, 0, 0x20, 0], 16)),
            ("no size", run_length_frame(&[0, 11 << 3], 16)),
            ("a dictionary", run_length_frame(&[0xa1, 9, 0, 0, 0x20, 0], 16)),
            ("two frames", full.repeat(2)),
            ("cut off", full[..full.len() - 1].to_vec()),
        ] {
            assert!(decompress(&frame).is_none(), "{fault}");
        }
    }

    #[test]
    fn frame_with_other_bytes_never_becomes_a_chunk() {
        let [chunk, other] = [text(1000), vec![0; 1000]].map(|bytes| Chunk::new(Codec::Raw, bytes).expect("short"));
        let entry = chunk.to_ref();
        let frame = chunk.clone().compressed().payload().clone();
        assert_eq!(Chunk::unpack(entry, frame.clone()), Ok(chunk));
        let mismatch = Err(ChunkError::Mismatch { cid: entry.cid });
        assert_eq!(Chunk::unpack(entry, other.compressed().payload().clone()), mismatch);
        assert_eq!(Chunk::unpack(ChunkRef { length: 999, ..entry }, frame), mismatch);
    }
}
