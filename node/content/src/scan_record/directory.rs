//! One directory of a scan record: its entries as they were, and as the running scan finds them.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use p2p_protocol::{ChunkRef, Cid, cid::CID_BYTES, dag::DagLink, manifest::ENTRY_BYTES};

use super::ScanStamp;

/// An entry without its chunks: its number (8 bytes), the length of its chunks (4), stamp (16), sizes (16) and CID.
const FIXED_BYTES: usize = 44 + CID_BYTES;
/// Maximum size of a directory's entries: a million files, or 3 TiB in chunks of 1 MiB. Further ones are not recorded.
const MAX_DIRECTORY_BYTES: usize = 128 << 20;

/// The hash of a path in a recorded tree.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct ScanId(pub(crate) [u8; 16]);

impl ScanId {
    /// The constant is the version of the format, so records of another version are ignored.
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

    /// Returns an evenly distributed number, which identifies the entry within its directory.
    pub(crate) fn number(self) -> u64 {
        (&self.0[..]).get_u64()
    }
}

/// A file, symbolic link or directory as a scan found it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecordedEntry {
    /// `None` if equal attributes would not show that the content is unchanged.
    pub(crate) stamp: Option<ScanStamp>,
    pub(crate) link: DagLink,
    /// Its own chunks. For a directory, those of its entries are not included.
    pub(crate) chunks: Vec<ChunkRef>,
}

/// The entries of a directory.
#[derive(Debug)]
pub(crate) struct RecordedDirectory {
    id: ScanId,
    old: Bytes,
    /// Offsets into `old`, by entry number.
    offsets: HashMap<u64, usize>,
    new: Vec<u8>,
}

impl RecordedDirectory {
    /// Maximum number of chunks of an entry that can be recorded.
    pub(crate) const MAX_CHUNKS: usize = MAX_DIRECTORY_BYTES / ENTRY_BYTES;

    pub(super) fn new(id: ScanId, old: Bytes) -> Self {
        let (mut offsets, mut at) = (HashMap::new(), 0);
        while let Some(mut entry) = old.get(at..at + FIXED_BYTES) {
            offsets.insert(entry.get_u64(), at);
            at += FIXED_BYTES + entry.get_u32() as usize;
        }
        Self { id, new: Vec::with_capacity(old.len()), old, offsets }
    }

    pub(crate) fn id(&self) -> ScanId {
        self.id
    }

    /// Returns an entry as the last scan recorded it.
    pub(crate) fn get(&self, entry: ScanId) -> Option<RecordedEntry> {
        let mut rest = &self.old[self.offsets.get(&entry.number())? + 8..];
        let length = rest.get_u32() as usize;
        let [attributes, inode, size, tsize] = [(); 4].map(|()| rest.get_u64());
        let (cid, chunks) = rest.get(..CID_BYTES + length)?.split_at(CID_BYTES);
        Some(RecordedEntry {
            stamp: (attributes != 0).then_some(ScanStamp { attributes, inode }),
            link: DagLink { cid: Cid::from_bytes(cid).ok()?, size, tsize },
            chunks: chunks.as_chunks().0.iter().map(ChunkRef::from_bytes).collect::<Option<_>>()?,
        })
    }

    /// Records an entry for the next scan. Equal entries in the same order leave the directory unchanged.
    pub(crate) fn put(&mut self, entry: ScanId, RecordedEntry { stamp, link, chunks }: &RecordedEntry) {
        let length = chunks.len() * ENTRY_BYTES;
        if self.new.len() + FIXED_BYTES + length > MAX_DIRECTORY_BYTES {
            return;
        }
        let (attributes, inode) = stamp.map_or((0, 0), |stamp| (stamp.attributes, stamp.inode));
        self.new.put_u64(entry.number());
        self.new.put_u32(length as u32);
        [attributes, inode, link.size, link.tsize].into_iter().for_each(|number| self.new.put_u64(number));
        self.new.extend_from_slice(&link.cid.to_bytes());
        chunks.iter().for_each(|chunk| self.new.extend_from_slice(&chunk.to_bytes()));
    }

    /// Returns the encoded new entries, if they differ from the old.
    pub(super) fn changed(&self) -> Option<&[u8]> {
        (self.old != self.new).then_some(&self.new)
    }
}
