//! Buffers the writes to a file that have not been stored yet.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::within;

/// Maximum size of a file that can be patched, the same as on ext4. Each save processes one link per GiB.
pub const MAX_FILE_BYTES: u64 = 16 << 40;
/// The size of a standard leaf chunk. Reading one byte fetches a whole leaf, and changing one byte stores a whole leaf.
pub const LEAF_BYTES: u64 = p2p_protocol::chunker::STANDARD_CHUNK_BYTES as u64;
/// Memory used per write in addition to its data.
const WRITE_OVERHEAD_BYTES: u64 = 128;

/// A modified file, represented as a prefix of a stored *base*, followed by zeros, with writes overlaid. Clones share
/// the written bytes.
///
/// The [`writes`](Self::writes) are not serialised, so that a sender can transmit them separately without copying.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct FilePatch {
    /// The length of the prefix of the base that remains after truncations.
    kept: u64,
    size: u64,
    /// The written data by offset. Entries are never empty and never overlap.
    #[serde(skip)]
    writes: BTreeMap<u64, Bytes>,
    #[serde(skip)]
    memory_bytes: u64,
}

impl FilePatch {
    /// Returns the patch that changes nothing in a base of `size` bytes.
    pub fn new(size: u64) -> Self {
        Self { kept: size, size, ..Self::default() }
    }

    /// Returns the length of the patched file.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns an upper bound on the memory that the patch uses.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Returns what was written, by offset.
    pub fn writes(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.writes.iter().map(|(offset, bytes)| (*offset, bytes))
    }

    pub(crate) fn kept(&self) -> u64 {
        self.kept
    }

    pub(crate) fn leaves_unchanged(&self, base_bytes: u64) -> bool {
        self.writes.is_empty() && self.kept == base_bytes && self.size == base_bytes
    }

    /// Writes `bytes`, which must end within [`MAX_FILE_BYTES`].
    pub fn write_at(&mut self, offset: u64, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len() as u64;
        self.split_at(offset);
        self.split_at(end);
        self.writes.extract_if(offset..end, |_, _| true).for_each(drop);
        self.size = self.size.max(end);
        self.memory_bytes += bytes.len() as u64 + WRITE_OVERHEAD_BYTES;
        self.writes.insert(offset, bytes);
    }

    /// Sets the file's length to `size`, truncating it or extending it with zeros.
    pub fn truncate(&mut self, size: u64) {
        self.split_at(size);
        self.writes.split_off(&size);
        self.kept = self.kept.min(size);
        self.size = size;
    }

    fn split_at(&mut self, offset: u64) {
        if let Some((start, bytes)) = self.writes.range_mut(..offset).next_back()
            && offset - start < bytes.len() as u64
        {
            let rest = bytes.split_off((offset - start) as usize);
            self.writes.insert(offset, rest);
        }
    }

    /// Returns what was written in `range`, with its offsets in the file, last first.
    fn writes_in(&self, range: Range<u64>) -> impl Iterator<Item = (u64, Bytes)> {
        self.writes.range(..range.end).rev().map_while(move |(start, bytes)| {
            let inside = within(&range, *start, bytes.len() as u64);
            (!inside.is_empty())
                .then(|| (start + inside.start, bytes.slice(inside.start as usize..inside.end as usize)))
        })
    }

    pub(crate) fn has_writes_in(&self, range: Range<u64>) -> bool {
        self.writes_in(range).next().is_some()
    }

    /// Returns a patch with only the writes in `range`. Reads within that range give the same result.
    #[must_use]
    pub fn only(&self, range: Range<u64>) -> Self {
        let writes = self.writes_in(range).collect();
        Self { writes, ..*self }
    }

    /// Returns the range of the base that a read of `range` needs. It is a prefix of `range`, and may be empty.
    pub fn base_range(&self, range: &Range<u64>) -> Range<u64> {
        let base = range.start..range.end.min(self.kept).max(range.start);
        let written: u64 = self.writes_in(base.clone()).map(|(_, bytes)| bytes.len() as u64).sum();
        if written == base.end - base.start { base.start..base.start } else { base }
    }

    /// Returns the patched file's bytes in `range`, given the pieces of its [`base_range`](Self::base_range).
    pub fn read(&self, range: Range<u64>, base: &[Bytes]) -> Bytes {
        let range = within(&range, 0, self.size);
        let length = (range.end - range.start) as usize;
        let topmost = self.writes_in(range.clone()).next().map(|(_, written)| written).or(base.first().cloned());
        if let Some(whole) = topmost.filter(|piece| piece.len() == length) {
            return whole;
        }
        let mut bytes = vec![0; length];
        let mut filled = 0;
        for piece in base {
            bytes[filled..][..piece.len()].copy_from_slice(piece);
            filled += piece.len();
        }
        for (start, written) in self.writes_in(range.clone()) {
            bytes[(start - range.start) as usize..][..written.len()].copy_from_slice(&written);
        }
        bytes.into()
    }
}
