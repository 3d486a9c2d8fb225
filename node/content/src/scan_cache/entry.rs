//! Defines an entry of a scan cache, which holds enough to recognise an unchanged file and list its chunks. It does
//! not hold the file's name.

use bytes::{Buf as _, BufMut as _};
use p2p_node_platform::{FileKind, FileStatus};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    cid::CID_BYTES,
    dag::{DagLink, FileMetadata},
};

use super::{FileStamp, directory::MAX_DIRECTORY_BYTES};

/// An entry's kind is stored as its index here.
pub(super) const KINDS: [FileKind; 3] = [FileKind::File, FileKind::Directory, FileKind::Symlink];

/// A chunk of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordedPiece {
    pub(crate) cid: Cid,
    /// For an entry that was read, the stored length of the chunk. For an entry that was written, the number of content
    /// bytes in the chunk itself.
    pub(crate) length: u32,
    /// Hash of the chunk's content. Set only if `cid` is not that hash, because the chunk is encrypted or wraps its
    /// content in a DAG node.
    pub(super) digest: Option<[u8; 16]>,
}

impl RecordedPiece {
    /// Maximum number of pieces per entry, which leaves half of the directory's block for the other entries.
    pub(crate) const MAX_PER_ENTRY: usize = MAX_DIRECTORY_BYTES / 2 / (CID_BYTES + 5);

    /// Describes a chunk that was produced by reading a file.
    pub(crate) fn stored(ChunkRef { cid, length }: ChunkRef) -> Self {
        Self { cid, length, digest: None }
    }

    /// Describes a chunk of a written entry that has only links and no content.
    pub(crate) fn node(cid: Cid) -> Self {
        Self { cid, length: 0, digest: None }
    }

    /// Describes a chunk whose `content` was written.
    pub(crate) fn new(cid: Cid, content: &[u8], decrypted: bool) -> Self {
        let digest = (decrypted || cid.codec != Codec::Raw).then(|| digest(cid, content));
        Self { cid, length: content.len() as u32, digest }
    }

    pub(crate) fn matches(&self, content: &[u8]) -> bool {
        match self.digest {
            Some(expected) => expected == digest(self.cid, content),
            None => self.cid.hash.code.digest(content) == self.cid.hash.digest,
        }
    }

    /// Decodes all of `bytes`.
    pub(super) fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let (cid, length) = (Cid::from_bytes(bytes.split_off(..CID_BYTES)?).ok()?, bytes.get_u32());
            let digest = (bytes.get_u8() == 1).then(|| bytes.get_u128().to_be_bytes());
            pieces.push(Self { cid, length, digest });
        }
        Some(pieces)
    }
}

fn digest(cid: Cid, content: &[u8]) -> [u8; 16] {
    (&blake3::keyed_hash(&cid.hash.digest, content).as_bytes()[..]).get_u128().to_be_bytes()
}

/// A file, symbolic link or directory that was read or written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecordedEntry {
    pub(crate) kind: FileKind,
    /// The link to the entry's root. For a directory, the size is the total of all files below it.
    pub(crate) link: DagLink,
    /// The file's stamp, or `None` if a matching stamp would not prove that the content is unchanged.
    pub(crate) stamp: Option<FileStamp>,
    /// Whether the entry was written completely, so that writing the same root again would have nothing to do or to
    /// report.
    pub(crate) complete: bool,
    /// For a written entry, the mode and mtime in the DAG. For a regular file, the mode is the actual mode on disk
    /// instead.
    pub(crate) metadata: FileMetadata,
    /// A fingerprint of the attributes that `metadata` does not cover, or `None` if they are unknown. For an entry that
    /// was read, it covers only the extended attributes, and 0 means that there are none.
    pub(crate) attributes: Option<u64>,
    /// The entry's own chunks, in content order. For a directory, the chunks of its children are not included.
    pub(crate) pieces: Vec<RecordedPiece>,
}

impl RecordedEntry {
    pub(crate) fn new(kind: FileKind, link: DagLink, pieces: Vec<RecordedPiece>) -> Self {
        Self { kind, link, stamp: None, complete: true, metadata: FileMetadata::default(), attributes: None, pieces }
    }

    /// Describes a written directory that has no entries yet.
    pub(crate) fn directory(cid: Cid, metadata: FileMetadata) -> Self {
        Self { metadata, ..Self::new(FileKind::Directory, DagLink { cid, size: 0, tsize: 0 }, Vec::new()) }
    }

    /// Describes a written symbolic link.
    pub(crate) fn symlink(cid: Cid, target: &[u8]) -> Self {
        Self::new(FileKind::Symlink, DagLink { cid, size: 0, tsize: 0 }, vec![RecordedPiece::new(cid, target, false)])
    }

    /// Describes a written file.
    pub(crate) fn file(cid: Cid, status: &FileStatus, metadata: FileMetadata, pieces: Vec<RecordedPiece>) -> Self {
        Self {
            stamp: Some(FileStamp::of(status)),
            metadata: FileMetadata { mode: Some(status.mode), ..metadata },
            ..Self::new(FileKind::File, DagLink { cid, size: status.size, tsize: 0 }, pieces)
        }
    }

    /// Returns whether this written entry already matches the root `cid` with these `attributes`, so that nothing needs
    /// to be written.
    pub(crate) fn stands_for(&self, cid: Cid, attributes: Option<u64>) -> bool {
        self.complete && self.link.cid == cid && (attributes.is_none() || attributes == self.attributes)
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let FileMetadata { mode, mtime } = self.metadata;
        let (seconds, nanoseconds) = mtime.unwrap_or((0, u32::MAX));
        let stamp = self.stamp.unwrap_or(FileStamp { attributes: 0, inode: 0 });
        out.put_u8(KINDS.iter().position(|kind| *kind == self.kind).unwrap_or(0) as u8);
        out.put_u8(self.complete.into());
        out.put_u8(self.attributes.is_some().into());
        let DagLink { cid, size, tsize } = self.link;
        for number in [size, tsize, stamp.attributes, stamp.inode, self.attributes.unwrap_or(0), seconds as u64] {
            out.put_u64(number);
        }
        out.put_u32(nanoseconds);
        out.put_u32(mode.unwrap_or(u32::MAX));
        out.put_slice(&cid.to_bytes());
        for RecordedPiece { cid, length, digest } in &self.pieces {
            out.put_slice(&cid.to_bytes());
            out.put_u32(*length);
            out.put_u8(digest.is_some().into());
            out.put_slice(digest.as_slice().as_flattened());
        }
    }

    /// Decodes an entry. `bytes` must come from a block whose checksum has been verified.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let [kind, complete, has_attributes] = [(); 3].map(|()| bytes.get_u8());
        let [size, tsize, stamp, inode, attributes, seconds] = [(); 6].map(|()| bytes.get_u64());
        let metadata = decode_metadata(seconds, &mut bytes);
        Some(Self {
            kind: *KINDS.get(usize::from(kind))?,
            link: DagLink { cid: Cid::from_bytes(bytes.split_off(..CID_BYTES)?).ok()?, size, tsize },
            stamp: FileStamp::recorded(stamp, inode),
            complete: complete == 1,
            metadata,
            attributes: (has_attributes == 1).then_some(attributes),
            pieces: RecordedPiece::decode_all(bytes)?,
        })
    }
}

/// Reads the nanoseconds and the mode that follow `seconds`.
pub(super) fn decode_metadata(seconds: u64, bytes: &mut &[u8]) -> FileMetadata {
    let [nanoseconds, mode] = [(); 2].map(|()| Some(bytes.get_u32()).filter(|number| *number != u32::MAX));
    FileMetadata { mode, mtime: nanoseconds.map(|nanoseconds| (seconds as i64, nanoseconds)) }
}
