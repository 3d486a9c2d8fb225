//! The entries in the record of a `get`: enough to recognise a file and to find its chunks in it, but not its name.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use p2p_protocol::{Cid, Codec, cid::CID_BYTES, dag::FileMetadata};
use rustix::fs::{FileType, Stat};

use crate::scan_record::{ScanId, ScanStamp};

/// Maximum size of a directory's encoded entries: 800,000 small files. A larger directory is not recorded.
const MAX_DIRECTORY_BYTES: usize = 128 << 20;
/// An entry's kind is stored as its index here.
const KINDS: [FileType; 3] = [FileType::RegularFile, FileType::Directory, FileType::Symlink];

/// A chunk of an entry, with the number of content bytes that it holds itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct WrittenPiece {
    pub(super) cid: Cid,
    pub(super) length: u32,
    /// Hash of the content, where `cid` is not: the chunk is encrypted, or wraps its content.
    digest: Option<[u8; 16]>,
}

impl WrittenPiece {
    /// Describes a chunk that has only links.
    pub(super) fn node(cid: Cid) -> Self {
        Self { cid, length: 0, digest: None }
    }

    pub(super) fn new(cid: Cid, content: &[u8], decrypted: bool) -> Self {
        let digest = (decrypted || cid.codec != Codec::Raw).then(|| digest(cid, content));
        Self { cid, length: content.len() as u32, digest }
    }

    pub(super) fn matches(&self, content: &[u8]) -> bool {
        match self.digest {
            Some(expected) => expected == digest(self.cid, content),
            None => self.cid.hash.code.digest(content) == self.cid.hash.digest,
        }
    }
}

fn digest(cid: Cid, content: &[u8]) -> [u8; 16] {
    (&blake3::keyed_hash(&cid.hash.digest, content).as_bytes()[..]).get_u128().to_be_bytes()
}

/// A file, symbolic link or directory that a `get` wrote.
#[derive(Clone, Debug)]
pub(super) struct WrittenEntry {
    pub(super) kind: FileType,
    pub(super) cid: Cid,
    /// Whether another `get` of `cid` would have nothing to write or report here.
    pub(super) complete: bool,
    /// Content bytes; for a directory, of all files below it.
    pub(super) size: u64,
    pub(super) stamp: ScanStamp,
    /// The mode and time in the DAG. A file has its mode on disk instead.
    pub(super) metadata: FileMetadata,
    /// In the order of the content. For a directory, its shards.
    pub(super) pieces: Vec<WrittenPiece>,
}

impl WrittenEntry {
    pub(super) fn directory(cid: Cid, metadata: FileMetadata) -> Self {
        let stamp = ScanStamp { attributes: 0, inode: 0 };
        Self { kind: FileType::Directory, cid, complete: true, size: 0, stamp, metadata, pieces: Vec::new() }
    }

    pub(super) fn link(cid: Cid, target: &[u8]) -> Self {
        let pieces = vec![WrittenPiece::new(cid, target, false)];
        Self { kind: FileType::Symlink, pieces, ..Self::directory(cid, FileMetadata::default()) }
    }

    pub(super) fn file(cid: Cid, stat: &Stat, metadata: FileMetadata, pieces: Vec<WrittenPiece>) -> Self {
        let (size, metadata) = (stat.st_size as u64, FileMetadata { mode: metadata_of(stat).mode, ..metadata });
        Self { kind: FileType::RegularFile, cid, complete: true, size, stamp: ScanStamp::of(stat), metadata, pieces }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.kind == FileType::Directory
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let FileMetadata { mode, mtime } = self.metadata;
        let (seconds, nanoseconds) = mtime.unwrap_or((0, u32::MAX));
        out.put_u8(KINDS.iter().position(|kind| *kind == self.kind).unwrap_or(0) as u8);
        out.put_u8(self.complete.into());
        for number in [self.size, self.stamp.attributes, self.stamp.inode, seconds as u64] {
            out.put_u64(number);
        }
        out.put_u32(nanoseconds);
        out.put_u32(mode.unwrap_or(u32::MAX));
        out.put_slice(&self.cid.to_bytes());
        for WrittenPiece { cid, length, digest } in &self.pieces {
            out.put_slice(&cid.to_bytes());
            out.put_u32(*length);
            out.put_u8(digest.is_some().into());
            out.put_slice(digest.as_slice().as_flattened());
        }
    }

    /// `bytes` have passed the checksum of their block.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let (kind, complete) = (*KINDS.get(usize::from(bytes.get_u8()))?, bytes.get_u8() == 1);
        let [size, attributes, inode, seconds] = [(); 4].map(|()| bytes.get_u64());
        let [nanoseconds, mode] = [(); 2].map(|()| Some(bytes.get_u32()).filter(|number| *number != u32::MAX));
        let metadata = FileMetadata { mode, mtime: nanoseconds.map(|nanoseconds| (seconds as i64, nanoseconds)) };
        let (cid, mut pieces) = (Cid::from_bytes(&bytes.split_to(CID_BYTES)).ok()?, Vec::new());
        while bytes.has_remaining() {
            let (cid, length) = (Cid::from_bytes(&bytes.split_to(CID_BYTES)).ok()?, bytes.get_u32());
            let digest = (bytes.get_u8() == 1).then(|| bytes.get_u128().to_be_bytes());
            pieces.push(WrittenPiece { cid, length, digest });
        }
        Some(Self { kind, cid, complete, size, stamp: ScanStamp { attributes, inode }, metadata, pieces })
    }
}

/// Returns the permissions and the modification time of a file on disk.
#[allow(clippy::unnecessary_cast)] // The widths of the fields differ between systems.
pub(super) fn metadata_of(stat: &Stat) -> FileMetadata {
    let mtime = Some((stat.st_mtime as i64, stat.st_mtime_nsec as u32));
    FileMetadata { mode: Some(stat.st_mode as u32 & 0o7777), mtime }
}

/// The recorded entries of a directory, decoded on demand.
#[derive(Default, Debug)]
pub(super) struct WrittenDirectory(HashMap<ScanId, Bytes>);

impl WrittenDirectory {
    /// Returns `None` for an empty block, which stands for an unknown directory.
    pub(super) fn decode(mut block: Bytes) -> Option<Self> {
        block.truncate(block.len().checked_sub(1)?);
        let mut entries = HashMap::new();
        while block.has_remaining() {
            let (id, length) = (ScanId(block.get_u128().to_be_bytes()), block.get_u32());
            entries.insert(id, block.split_to(length as usize));
        }
        Some(Self(entries))
    }

    pub(super) fn get(&self, id: ScanId) -> Option<WrittenEntry> {
        WrittenEntry::decode(self.0.get(&id)?.clone())
    }

    pub(super) fn contains(&self, id: ScanId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn ids(&self) -> impl ExactSizeIterator<Item = ScanId> {
        self.0.keys().copied()
    }
}

/// Encodes a [`WrittenDirectory`]: for each entry its id, length and fields, then a zero byte.
#[derive(Default, Debug)]
pub(super) struct WrittenBlock(Vec<u8>);

impl WrittenBlock {
    pub(super) fn put(&mut self, id: ScanId, entry: &WrittenEntry) {
        if self.0.len() <= MAX_DIRECTORY_BYTES {
            self.0.put_slice(&id.0);
            self.0.put_u32(0);
            let start = self.0.len();
            entry.encode(&mut self.0);
            let length = (self.0.len() - start) as u32;
            self.0[start - 4..start].copy_from_slice(&length.to_be_bytes());
        }
    }

    /// Returns an empty block if entries were left out.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.push(0);
        if self.0.len() > MAX_DIRECTORY_BYTES { Vec::new() } else { self.0 }
    }
}
