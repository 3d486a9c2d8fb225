//! Encodes and decodes the entries of one directory in a scan cache.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::RecordedEntry;

/// Maximum size of a directory's entries: over a million files, or 6 TiB in chunks of 1 MiB. A larger directory is not
/// recorded. Reading a directory can hold twice this amount in memory.
pub(super) const MAX_DIRECTORY_BYTES: usize = 256 << 20;

/// The hash of a path in a recorded folder.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct PathId(pub(crate) [u8; 16]);

impl PathId {
    pub(super) fn root(identity: &[u8], secret: &[u8]) -> Self {
        Self(*b"p2p-node scan 1.").child(identity).child(secret)
    }

    /// Returns the id of the entry `name` in this directory.
    pub(crate) fn child(self, name: &[u8]) -> Self {
        let (mut key, mut id) = ([0; 32], [0; 16]);
        key[..16].copy_from_slice(&self.0);
        id.copy_from_slice(&blake3::keyed_hash(&key, name).as_bytes()[..16]);
        Self(id)
    }

    /// Returns a uniformly distributed number that identifies the entry within its directory.
    pub(crate) fn number(self) -> u64 {
        (&self.0[..]).get_u64()
    }
}

/// The recorded entries of a directory, decoded on demand.
#[derive(Default, Debug)]
pub(crate) struct RecordedDirectory {
    pub(super) block: Bytes,
    /// The offset of each entry in `block`, keyed by `PathId::number`.
    offsets: HashMap<u64, usize>,
}

impl RecordedDirectory {
    /// Decodes a block whose checksum has been verified. Returns `None` for an empty block, which means that the
    /// directory is not recorded.
    pub(super) fn decode(block: Bytes) -> Option<Self> {
        let (mut offsets, mut at, end) = (HashMap::new(), 0, block.len().checked_sub(1)?);
        while at < end {
            let (id, entry) = Self::entry_at(&block, at);
            offsets.insert(id.number(), at);
            at += RecordedBlock::HEAD_BYTES + entry.len();
        }
        Some(Self { block, offsets })
    }

    fn entry_at(block: &[u8], at: usize) -> (PathId, &[u8]) {
        let mut rest = &block[at..];
        let (id, length) = (PathId(rest.get_u128().to_be_bytes()), rest.get_u32());
        (id, &rest[..length as usize])
    }

    pub(crate) fn get(&self, id: PathId) -> Option<RecordedEntry> {
        RecordedEntry::decode(Self::entry_at(&self.block, *self.offsets.get(&id.number())?).1)
    }

    pub(crate) fn contains(&self, id: PathId) -> bool {
        self.offsets.contains_key(&id.number())
    }

    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = PathId> {
        self.offsets.values().map(|at| Self::entry_at(&self.block, *at).0)
    }
}

/// Builds the encoding of a [`RecordedDirectory`]: each entry's id, length and fields, and a final zero byte. Equal
/// entries in the same order give equal bytes.
#[derive(Default, Debug)]
pub(crate) struct RecordedBlock(Vec<u8>);

impl RecordedBlock {
    const HEAD_BYTES: usize = 20;

    pub(crate) fn put(&mut self, id: PathId, entry: &RecordedEntry) {
        if self.0.len() <= MAX_DIRECTORY_BYTES {
            self.0.put_slice(&id.0);
            self.0.put_u32(0);
            let start = self.0.len();
            entry.encode(&mut self.0);
            let length = (self.0.len() - start) as u32;
            self.0[start - 4..start].copy_from_slice(&length.to_be_bytes());
        }
    }

    /// Returns the encoded block, or an empty block if the entries exceeded `MAX_DIRECTORY_BYTES`.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.push(0);
        if self.0.len() > MAX_DIRECTORY_BYTES { Vec::new() } else { self.0 }
    }
}
