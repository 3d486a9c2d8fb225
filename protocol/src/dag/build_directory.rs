//! Builds the UnixFS nodes of flat directories, sharded directories and symbolic links.

use bytes::Bytes;

use super::{
    ChildLink, DagError, DagLink, DagProfile, FileMetadata, MAX_NAME_BYTES, check_name, hamt,
    pb::{framed_data_bytes, framed_link_bytes, put_data, put_link},
    unixfs::{MURMUR3_X64_64, UnixFsData, UnixFsType},
};
use crate::{Chunk, Codec};

/// Maximum number of entries in a directory. The builder holds about 100 bytes per entry until it finishes.
pub const MAX_ENTRIES: usize = 1 << 20;
/// Maximum length of a symbolic link's target (Linux's PATH_MAX).
pub const MAX_TARGET_BYTES: usize = 4096;

/// Collects up to [`MAX_ENTRIES`] entries of a directory in memory until [`finish`](Self::finish).
#[derive(Debug)]
pub struct DirectoryBuilder {
    profile: DagProfile,
    metadata: FileMetadata,
    entries: Vec<NamedLink>,
    /// Encoded size of the links if the directory is not sharded.
    flat_link_bytes: usize,
}

/// A directory entry, with the sizes from its link.
#[derive(Debug)]
struct NamedLink {
    name: Box<str>,
    link: DagLink,
}

impl NamedLink {
    fn shard_item(&self) -> ShardItem<'_> {
        let link = ChildLink { cid: self.link.cid, tsize: self.link.tsize };
        ShardItem { hash: hamt::hash(&self.name), name: &self.name, level: None, link }
    }
}

/// An entry of a sharded directory, or an existing shard, which has a level and an empty name.
#[derive(Clone, Copy)]
pub(super) struct ShardItem<'a> {
    pub(super) hash: u64,
    pub(super) name: &'a str,
    pub(super) level: Option<usize>,
    pub(super) link: ChildLink,
}

impl DirectoryBuilder {
    /// Creates a builder with the standard profile.
    pub fn new(metadata: FileMetadata) -> Self {
        Self::with_profile(metadata, DagProfile::STANDARD)
    }

    /// Creates a builder with the given profile.
    pub fn with_profile(metadata: FileMetadata, profile: DagProfile) -> Self {
        Self { profile, metadata, entries: Vec::new(), flat_link_bytes: 0 }
    }

    /// Adds an entry, in any order. An error leaves the builder unchanged. Duplicate names are detected by
    /// [`finish`](Self::finish).
    pub fn add_entry(&mut self, name: String, link: DagLink) -> Result<(), DagError> {
        check_new_name(&name)?;
        if self.entries.len() == MAX_ENTRIES {
            return Err(DagError::TooManyEntries(MAX_ENTRIES));
        }
        self.flat_link_bytes += framed_link_bytes(name.len(), link.tsize);
        self.entries.push(NamedLink { name: name.into(), link });
        Ok(())
    }

    /// Passes the directory's chunks to `out`, root last, and returns the link to the root.
    ///
    /// # Errors
    ///
    /// [`DagError::DuplicateName`], before any chunk is emitted, or [`DagError::TooDeep`] if the hashes of two names in
    /// a sharded directory collide.
    pub fn finish(mut self, out: &mut dyn FnMut(Chunk)) -> Result<DagLink, DagError> {
        let message = UnixFsData { metadata: self.metadata, ..UnixFsData::new(UnixFsType::Directory) }.encode();
        self.entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        if let Some(pair) = self.entries.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(DagError::DuplicateName { name: pair[0].name.to_string() });
        }
        let size = self.entries.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.link.size));
        let is_sharded = self.flat_link_bytes + framed_data_bytes(message.len()) > self.profile.shard_threshold;
        let ChildLink { cid, tsize } = if is_sharded {
            self.entries.sort_by_cached_key(|entry| hamt::hash(&entry.name));
            build_shard(&self.profile, &self.entries, NamedLink::shard_item, 0, self.metadata, out)?
        } else {
            let mut bytes = Vec::new();
            let mut children_tsize = 0_u64;
            for NamedLink { name, link } in &self.entries {
                put_link(&mut bytes, &link.cid, &[name], link.tsize);
                children_tsize = children_tsize.saturating_add(link.tsize);
            }
            put_data(&mut bytes, &message);
            emit(&self.profile, bytes, children_tsize, out)
        };
        Ok(DagLink { cid, size, tsize })
    }
}

/// Validates the name of a new directory entry. Unlike a name that is read, it must also be within the length limit.
pub fn check_new_name(name: &str) -> Result<(), DagError> {
    check_name(name.as_bytes())?;
    if name.len() > MAX_NAME_BYTES {
        let name = String::from_utf8_lossy(&name.as_bytes()[..MAX_NAME_BYTES]).into_owned();
        return Err(DagError::Name { name, why: "it is over 1024 bytes long" });
    }
    Ok(())
}

/// Builds the shard for `items` and its child shards. The items are sorted by hash and share their first `level` slots.
/// Recursion ends at level 8, where the hash runs out of bits.
///
/// `describe` converts each item on demand, so that a large directory is not held in memory twice.
pub(super) fn build_shard<T>(
    profile: &DagProfile,
    items: &[T],
    describe: fn(&T) -> ShardItem<'_>,
    level: usize,
    metadata: FileMetadata,
    out: &mut dyn FnMut(Chunk),
) -> Result<ChildLink, DagError> {
    let fanout = hamt::STANDARD;
    if level == fanout.levels() {
        return Err(DagError::TooDeep(level));
    }
    let slot_of = |item: &T| fanout.slot(describe(item).hash, level);
    let mut slots = Vec::new();
    let mut bytes = Vec::new();
    let mut children_tsize = 0_u64;
    for group in items.chunk_by(|a, b| slot_of(a) == slot_of(b)) {
        let first = describe(&group[0]);
        let (name, link) = if group.len() == 1 && first.level.is_none_or(|own| own == level + 1) {
            (first.name, first.link)
        } else {
            ("", build_shard(profile, group, describe, level + 1, FileMetadata::default(), out)?)
        };
        let slot = fanout.slot(first.hash, level);
        slots.push(slot);
        put_link(&mut bytes, &link.cid, &[&fanout.prefix(slot), name], link.tsize);
        children_tsize = children_tsize.saturating_add(link.tsize);
    }
    let message = UnixFsData {
        data: Some(fanout.bitfield(slots.into_iter()).into()),
        hash_type: Some(MURMUR3_X64_64),
        fanout: Some(fanout.slots() as u64),
        metadata,
        ..UnixFsData::new(UnixFsType::HamtShard)
    };
    put_data(&mut bytes, &message.encode());
    Ok(emit(profile, bytes, children_tsize, out))
}

fn emit(profile: &DagProfile, bytes: Vec<u8>, children_tsize: u64, out: &mut dyn FnMut(Chunk)) -> ChildLink {
    let (cid, chunk) = profile.chunk(Codec::DagPb, bytes);
    let tsize = children_tsize.saturating_add(chunk.len() as u64);
    out(chunk);
    ChildLink { cid, tsize }
}

/// Builds a symbolic link's chunk and its link (content size 0). The target has 1 to [`MAX_TARGET_BYTES`] bytes, is
/// stored verbatim and is never followed.
pub fn symlink(target: &[u8], metadata: FileMetadata) -> Result<(Chunk, DagLink), DagError> {
    symlink_with_profile(target, metadata, &DagProfile::STANDARD)
}

/// Like [`symlink`], with the given profile.
pub fn symlink_with_profile(
    target: &[u8],
    metadata: FileMetadata,
    profile: &DagProfile,
) -> Result<(Chunk, DagLink), DagError> {
    if target.is_empty() || target.len() > MAX_TARGET_BYTES {
        return Err(DagError::Target { length: target.len() });
    }
    let message =
        UnixFsData { data: Some(Bytes::copy_from_slice(target)), metadata, ..UnixFsData::new(UnixFsType::Symlink) };
    let mut bytes = Vec::new();
    put_data(&mut bytes, &message.encode());
    let (cid, chunk) = profile.chunk(Codec::DagPb, bytes);
    let link = DagLink { cid, size: 0, tsize: chunk.len() as u64 };
    Ok((chunk, link))
}
