//! Splits a byte stream into the leaf chunks of a file, at fixed sizes or by content (FastCDC 2020; Xia et al., IEEE
//! TPDS 31(9)).
//!
//! The caller reads directly into the [`spare`](Chunker::spare) buffer, and leaves are slices of that memory. The
//! fixed-size chunker therefore never copies the bytes of a large file. FastCDC copies the bytes after the last cut
//! when its buffer is full, each at most once. Cut points depend only on the content, never on read sizes.

mod style;

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::{self, Normalization};

pub use self::style::{CutStyle, HEAD_BYTES, SMALL_CUTS_END};
use crate::chunk::MAX_CHUNK_BYTES;

/// The leaf size of the `unixfs-v1-2025` profile (IPIP-499): 1 MiB.
pub const STANDARD_CHUNK_BYTES: u32 = 1024 * 1024;
/// Minimum fixed chunk size: 1 KiB. Below that, links would add over 5 % to the content.
pub const MIN_FIXED_BYTES: u32 = 1024;
/// Maximum fixed chunk size.
pub const MAX_FIXED_BYTES: u32 = MAX_CHUNK_BYTES as u32;
/// Minimum FastCDC chunk size, except for the last chunk.
pub const FASTCDC_MIN_BYTES: usize = 256 * 1024;
/// Target average FastCDC chunk size.
pub const FASTCDC_AVERAGE_BYTES: usize = 1024 * 1024;
/// Maximum FastCDC chunk size.
pub const FASTCDC_MAX_BYTES: usize = MAX_CHUNK_BYTES;

/// FastCDC buffer size. At twice the maximum chunk size, at least half is consumed before the remainder is moved, so no
/// byte moves twice.
const FASTCDC_BUFFER_BYTES: usize = 2 * FASTCDC_MAX_BYTES;
/// Size of a chunker's first buffer when the input is likely to be short. Zeroing a full-sized buffer takes longer than
/// storing a file of this size.
const SMALL_BUFFER_BYTES: usize = 32 * 1024;

/// Chunking algorithm.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ChunkerKind {
    /// Fixed-size chunks.
    Fixed {
        /// Chunk size, from [`MIN_FIXED_BYTES`] to [`MAX_FIXED_BYTES`].
        bytes: u32,
    },
    /// Content-defined chunks, so that versions of a file share most chunks. The parameters are fixed (SPEC.md), so
    /// equal files get equal CIDs on every node.
    FastCdc,
    /// Chooses a [`CutStyle`] for each file from the file's first bytes.
    Adaptive,
}

impl ChunkerKind {
    /// Returns the chunking algorithm for files that will have several versions. Encrypted files get fixed-size chunks,
    /// because chunk lengths that depend on the content would leak information about it.
    pub fn for_versions(is_encrypted: bool) -> Self {
        if is_encrypted { Self::default() } else { Self::Adaptive }
    }
}

impl Default for ChunkerKind {
    /// Fixed chunks of [`STANDARD_CHUNK_BYTES`].
    fn default() -> Self {
        Self::Fixed { bytes: STANDARD_CHUNK_BYTES }
    }
}

/// Splits byte streams into chunks, one stream at a time. Buffers at most 2 MiB (fixed sizes) or 4 MiB (FastCDC).
///
/// ```
/// # use p2p_protocol::chunker::{Chunker, ChunkerError, ChunkerKind};
/// # fn main() -> Result<(), ChunkerError> {
/// let mut file: &[u8] = &[7; 5000];
/// let mut leaves = Vec::new();
/// let mut chunker = Chunker::new(ChunkerKind::Fixed { bytes: 2048 })?;
/// loop {
///     let read = std::io::Read::read(&mut file, chunker.spare()).expect("a slice never fails");
///     if read == 0 {
///         break;
///     }
///     chunker.advance(read);
///     while let Some(leaf) = chunker.next_chunk() {
///         leaves.push(leaf);
///     }
/// }
/// leaves.extend(chunker.finish());
/// assert_eq!(leaves.iter().map(|leaf| leaf.len()).collect::<Vec<_>>(), [2048, 2048, 904]);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Chunker {
    kind: ChunkerKind,
    /// The style that an adaptive chunker uses for the current stream. `None` until the stream's first bytes have
    /// determined it.
    style: Option<CutStyle>,
    /// Number of bytes of the current stream that have already been returned as chunks.
    offset: u64,
    /// Fully initialised buffer. The first `filled` bytes are stream data that has not been cut yet.
    buffer: BytesMut,
    filled: usize,
}

#[derive(Clone, Copy, Debug)]
enum CutRule {
    Fixed(usize),
    FastCdc { min: usize, average: usize, max: usize },
}

impl CutRule {
    const FASTCDC: Self =
        Self::FastCdc { min: FASTCDC_MIN_BYTES, average: FASTCDC_AVERAGE_BYTES, max: FASTCDC_MAX_BYTES };
    const SMALL_FASTCDC: Self = Self::FastCdc { min: 32 * 1024, average: 64 * 1024, max: 256 * 1024 };

    /// Returns the number of buffered bytes that guarantees a cut which further input cannot change.
    fn window(self) -> usize {
        match self {
            Self::Fixed(bytes) => bytes,
            Self::FastCdc { max, .. } => max,
        }
    }

    fn buffer_size(self) -> usize {
        match self {
            Self::Fixed(bytes) => bytes,
            Self::FastCdc { max, .. } => (4 * max).min(FASTCDC_BUFFER_BYTES),
        }
    }

    /// Returns the length of the first chunk in `bytes`: at least 1 unless `bytes` is empty.
    fn first_cut(self, bytes: &[u8]) -> usize {
        match self {
            Self::Fixed(size) => size.min(bytes.len()),
            Self::FastCdc { min, average, max } => {
                let (mask_s, mask_l) = v2020::select_masks(average, Normalization::Level1);
                let (_, end) = v2020::cut(bytes, min, average, max, mask_s, mask_l, mask_s << 1, mask_l << 1);
                end
            }
        }
    }
}

impl Chunker {
    /// Creates an empty chunker. The first call to [`spare`](Self::spare) allocates the buffer.
    pub fn new(kind: ChunkerKind) -> Result<Self, ChunkerError> {
        if let ChunkerKind::Fixed { bytes } = kind
            && !(MIN_FIXED_BYTES..=MAX_FIXED_BYTES).contains(&bytes)
        {
            return Err(ChunkerError::Size { bytes });
        }
        Ok(Self { kind, style: None, offset: 0, buffer: BytesMut::new(), filled: 0 })
    }

    fn rule(&self) -> CutRule {
        match self.kind {
            ChunkerKind::Fixed { bytes } => CutRule::Fixed(bytes as usize),
            ChunkerKind::FastCdc => CutRule::FASTCDC,
            ChunkerKind::Adaptive => self.style.unwrap_or(CutStyle::Standard).rule_at(self.offset),
        }
    }

    /// Makes an adaptive chunker use `style` for the stream that begins now, instead of choosing a style from its first
    /// bytes.
    pub fn set_style(&mut self, style: CutStyle) {
        self.style = Some(style);
    }

    /// Makes the first buffer of a new chunker small, for input that is often short.
    #[must_use]
    pub fn starting_small(self) -> Self {
        Self { buffer: BytesMut::zeroed(SMALL_BUFFER_BYTES.min(self.rule().window())), filled: 0, ..self }
    }

    /// Returns the next chunk's length if it is fixed and nothing is buffered. A caller that has that many bytes can
    /// bypass the chunker.
    pub fn next_length(&self) -> Option<usize> {
        let is_constant = self.kind != ChunkerKind::Adaptive || self.style == Some(CutStyle::Standard);
        match self.rule() {
            CutRule::Fixed(bytes) if self.filled == 0 && is_constant => Some(bytes),
            _ => None,
        }
    }

    /// Returns buffer space to read into; report the bytes written with [`advance`](Self::advance). Empty only while a
    /// chunk is waiting for [`next_chunk`](Self::next_chunk).
    pub fn spare(&mut self) -> &mut [u8] {
        if self.buffer.len() == self.filled && self.filled < self.rule().window() {
            let mut next = BytesMut::zeroed(self.rule().buffer_size());
            next[..self.filled].copy_from_slice(&self.buffer[..self.filled]);
            self.buffer = next;
        }
        &mut self.buffer[self.filled..]
    }

    /// Marks the first `bytes` bytes of the last [`spare`](Self::spare) as filled, clamped to its length.
    pub fn advance(&mut self, bytes: usize) {
        self.filled = self.filled.saturating_add(bytes).min(self.buffer.len());
        if self.kind == ChunkerKind::Adaptive && self.style.is_none() && self.filled > HEAD_BYTES {
            self.style = Some(CutStyle::of(&self.buffer[..self.filled]));
        }
    }

    /// Copies `bytes` into the buffer and returns how many fit. To bound memory, the rest is accepted only after
    /// [`next_chunk`](Self::next_chunk).
    #[must_use = "the remaining bytes must be pushed again after next_chunk"]
    pub fn push(&mut self, bytes: &[u8]) -> usize {
        let spare = self.spare();
        let taken = spare.len().min(bytes.len());
        spare[..taken].copy_from_slice(&bytes[..taken]);
        self.advance(taken);
        taken
    }

    /// Returns the next chunk if enough bytes are buffered to determine its end. Call until it returns `None`.
    pub fn next_chunk(&mut self) -> Option<Bytes> {
        let window = self.rule().window();
        if self.filled < window {
            return None;
        }
        let end = self.rule().first_cut(&self.buffer[..window]);
        Some(self.split(end))
    }

    /// Ends the stream and returns the remaining chunks in order: at most one, or nine with FastCDC. The chunker can
    /// then be reused. It keeps its buffer if the remainder was small, so small files allocate only their own bytes.
    #[must_use = "these are the last bytes of the stream"]
    pub fn finish(&mut self) -> Vec<Bytes> {
        // A small remainder is copied, because a slice would keep the whole buffer alive. A large remainder takes
        // ownership of the buffer.
        let copy = self.filled <= self.rule().buffer_size() / 4;
        let mut chunks = Vec::new();
        let mut start = 0;
        while start < self.filled {
            let length = self.rule().first_cut(&self.buffer[start..self.filled]);
            if copy {
                chunks.push(Bytes::copy_from_slice(&self.buffer[start..start + length]));
                start += length;
                self.offset += length as u64;
            } else {
                chunks.push(self.split(length));
            }
        }
        if !copy {
            self.buffer = BytesMut::new();
        }
        self.filled = 0;
        self.offset = 0;
        self.style = None;
        chunks
    }

    fn split(&mut self, bytes: usize) -> Bytes {
        self.filled -= bytes;
        self.offset += bytes as u64;
        self.buffer.split_to(bytes).freeze()
    }
}

/// Error from creating a chunker.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChunkerError {
    /// The fixed size is out of range.
    #[error("invalid chunk size of {bytes} bytes: it must be from {MIN_FIXED_BYTES} to {MAX_FIXED_BYTES} bytes")]
    Size {
        /// The requested size.
        bytes: u32,
    },
}

#[cfg(test)]
mod tests;
