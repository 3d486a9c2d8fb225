//! Reads and writes individual pack files, for which `rustic_core` has no API (restic's references, "Pack Format").

use rustic_core::jiff::Timestamp;
use serde::{Serialize, Serializer};
use std::num::NonZeroU32;

use bytes::{Buf as _, BufMut as _, Bytes};
use rustic_core::{
    FileType, Id, ReadBackend as _,
    repofile::{BlobType, IndexFile, IndexId, IndexPack},
};

use super::{cipher::RepositoryCipher, faults::FileFault, session::RepositorySession};
use crate::{
    error::Result,
    storage::files::{RepositoryPart, id_bytes},
};

/// Flags in the first byte of each entry in a pack's header.
const TREE_BIT: u8 = 1;
const COMPRESSED_BIT: u8 = 2;

/// A blob's place in a pack. It is serialised as in an index file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub(crate) struct PackedBlob {
    pub(crate) id: Id,
    #[serde(rename = "type", serialize_with = "serialize_kind")]
    pub(crate) is_tree: bool,
    offset: u32,
    length: u32,
    /// The uncompressed length, if the blob is compressed.
    #[serde(rename = "uncompressed_length", skip_serializing_if = "Option::is_none")]
    plain_length: Option<NonZeroU32>,
}

fn serialize_kind<S: Serializer>(is_tree: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    if *is_tree { BlobType::Tree } else { BlobType::Data }.serialize(serializer)
}

impl PackedBlob {
    /// Describes a blob that is not in a pack yet.
    pub(crate) fn new(id: Id, is_tree: bool, plain_length: Option<NonZeroU32>) -> Self {
        Self { id, is_tree, offset: 0, length: 0, plain_length }
    }

    pub(crate) fn all_in(pack: &IndexPack) -> impl Iterator<Item = Self> {
        pack.blobs.iter().map(|blob| Self {
            id: *blob.id,
            is_tree: blob.tpe == BlobType::Tree,
            offset: blob.location.offset,
            length: blob.location.length,
            plain_length: blob.location.uncompressed_length,
        })
    }

    /// Returns the length of the blob's plaintext, after decompression.
    pub(crate) fn size(&self) -> u32 {
        /// The encryption overhead: a nonce and a MAC.
        const SEAL_BYTES: u32 = 32;
        self.plain_length.map_or(self.length.saturating_sub(SEAL_BYTES), NonZeroU32::get)
    }

    /// Returns the blob's encrypted bytes, or `None` if they are unreadable. An error means that the whole target has
    /// failed.
    pub(crate) fn read(&self, session: &RepositorySession, pack: Id) -> Result<Option<Bytes>> {
        let read = session.backend.read_partial(FileType::Pack, &pack, self.is_tree, self.offset, self.length);
        session.backend.check().map(|()| read.ok())
    }

    /// Decrypts and decompresses the blob. Returns `None` unless the content matches the blob's id.
    pub(crate) fn open(&self, cipher: &RepositoryCipher, sealed: &[u8]) -> Option<Bytes> {
        let mut content = cipher.open(sealed)?;
        if let Some(length) = self.plain_length {
            let frame = std::mem::replace(&mut content, Vec::with_capacity(length.get() as usize));
            zstd_safe::decompress(&mut content, &frame).ok()?;
        }
        (RepositoryPart::Data.file_for(&content).id == self.id).then(|| content.into())
    }
}

/// Calls `visit` for each pack that a readable index file lists.
pub(crate) fn each_indexed(session: &RepositorySession, mut visit: impl FnMut(&IndexPack) -> Result<()>) -> Result<()> {
    for id in session.backend.outcome(session.repository.list::<IndexId>())? {
        let index = session.repository.get_file::<IndexFile>(&id);
        session.backend.check()?;
        match index {
            Ok(index) => index.packs.iter().try_for_each(&mut visit)?,
            Err(_) => session.connection.faults.note(RepositoryPart::Index.file(*id), FileFault::Changed),
        }
    }
    Ok(())
}

/// Compares the index with the target's list of packs, and records a fault for each pack that is missing or has the
/// wrong size. Returns whether any pack is unindexed.
pub(crate) fn survey(session: &RepositorySession) -> Result<bool> {
    let mut indexed = Vec::new();
    each_indexed(session, |pack| {
        indexed.push((*pack.id, pack.pack_size()));
        Ok(())
    })?;
    indexed.sort_unstable();
    indexed.dedup();
    // Writers store packs before their index file, so the packs must be listed after the index is read.
    let mut listed = session.list(FileType::Pack)?;
    for (pack, size) in indexed {
        match listed.remove(&pack) {
            Some(found) if found == size => {}
            Some(_) => session.connection.faults.note(RepositoryPart::Data.file(pack), FileFault::Changed),
            None => session.connection.faults.note(RepositoryPart::Data.file(pack), FileFault::Missing),
        }
    }
    Ok(!listed.is_empty())
}

/// Reads a whole pack, and returns whether it is intact and contains `blobs`. Records a fault if not.
pub(crate) fn check_pack(session: &RepositorySession, pack: Id, blobs: &[PackedBlob]) -> Result<bool> {
    let file = RepositoryPart::Data.file(pack);
    let Some(bytes) = session.connection.fetch_whole(file)? else { return Ok(false) };
    let sealed = |blob: &PackedBlob| bytes.get(blob.offset as usize..)?.get(..blob.length as usize);
    let is_whole = blobs.iter().all(|blob| sealed(blob).and_then(|sealed| session.cipher.open(sealed)).is_some());
    if !is_whole {
        session.connection.faults.note(file, FileFault::Changed);
    }
    Ok(is_whole)
}

/// Returns the blobs listed in the header of a pack of `size` bytes, or an empty list if the header is unreadable.
pub(crate) fn read_header(session: &RepositorySession, pack: Id, size: u32) -> Result<Vec<PackedBlob>> {
    let read = |end: u32, length: u32| {
        session.backend.read_partial(FileType::Pack, &pack, false, end.checked_sub(length)?, length).ok()
    };
    let sealed = read(size, 4).and_then(|mut length| read(size - 4, length.get_u32_le()));
    session.backend.check()?;
    Ok(sealed.and_then(|sealed| decode_header(&session.cipher.open(&sealed)?)).unwrap_or_default())
}

fn decode_header(mut header: &[u8]) -> Option<Vec<PackedBlob>> {
    let mut blobs = Vec::new();
    let mut offset = 0;
    while let Ok(kind) = header.try_get_u8() {
        let length = header.try_get_u32_le().ok()?;
        let plain_length =
            if kind & COMPRESSED_BIT == 0 { None } else { NonZeroU32::new(header.try_get_u32_le().ok()?) };
        let mut id = [0; 32];
        header.try_copy_to_slice(&mut id).ok()?;
        blobs.push(PackedBlob { id: Id::new(id), is_tree: kind & TREE_BIT != 0, offset, length, plain_length });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// A pack that is being built in memory.
#[derive(Default)]
pub(crate) struct NewPack {
    content: Vec<u8>,
    blobs: Vec<PackedBlob>,
}

/// The entry of a pack in an index file.
#[derive(Serialize)]
pub(crate) struct WrittenPack {
    id: Id,
    pub(crate) blobs: Vec<PackedBlob>,
    time: Timestamp,
}

impl NewPack {
    pub(crate) fn len(&self) -> usize {
        self.content.len()
    }

    pub(crate) fn blob_count(&self) -> usize {
        self.blobs.len()
    }

    pub(crate) fn add(&mut self, blob: &PackedBlob, sealed: &[u8]) {
        self.blobs.push(PackedBlob { offset: self.content.len() as u32, length: sealed.len() as u32, ..*blob });
        self.content.put(sealed);
    }

    pub(crate) fn add_tree(&mut self, cipher: &RepositoryCipher, tree: &[u8]) -> Result<Id> {
        let id = RepositoryPart::Data.file_for(tree).id;
        self.add(&PackedBlob::new(id, true, None), &cipher.seal(tree)?);
        Ok(id)
    }

    /// Writes the pack unless it is empty. Does not add it to the index.
    pub(crate) fn write(self, session: &RepositorySession) -> Result<Option<WrittenPack>> {
        let Self { mut content, blobs } = self;
        if blobs.is_empty() {
            return Ok(None);
        }
        let mut header = Vec::new();
        for blob in &blobs {
            let kind = if blob.is_tree { TREE_BIT } else { 0 };
            header.put_u8(kind | blob.plain_length.map_or(0, |_| COMPRESSED_BIT));
            header.put_u32_le(blob.length);
            header.extend(blob.plain_length.iter().flat_map(|length| length.get().to_le_bytes()));
            header.extend(id_bytes(blob.id));
        }
        let header = session.cipher.seal(&header)?;
        content.put_slice(&header);
        content.put_u32_le(header.len() as u32);
        let file = RepositoryPart::Data.file_for(&content);
        session.storage().write(file, vec![content.into()])?;
        Ok(Some(WrittenPack { id: file.id, blobs, time: Timestamp::now() }))
    }
}
