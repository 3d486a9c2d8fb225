//! Changes single entries of a flat or sharded directory, reading only the shards that hold them.

use std::collections::BTreeMap;

use super::{
    ChildLink, DagError, DagLink, DagNode, DagProfile, DirectoryBuilder, FileMetadata, MAX_SHARD_REQUESTS, ShardLink,
    build_directory::{ShardItem, build_shard, check_new_name},
    decode,
    hamt::{self, Fanout, ShardPosition},
    pb::framed_link_bytes,
    walk_directory::{check_fanout, check_slot},
};
use crate::{Chunk, Cid};

/// A directory that is edited without reading all of its shards. The result equals that of a [`DirectoryBuilder`] with
/// the same entries.
///
/// Before reading or changing a name, [`supply`](Self::supply) its shards until [`shard_for`](Self::shard_for) returns
/// `None`.
#[derive(Clone, Default, Debug)]
pub struct DirectoryEditor {
    /// Mode and time of the directory.
    pub metadata: FileMetadata,
    fanout: Option<Fanout>,
    entries: BTreeMap<String, ChildLink>,
    unread: BTreeMap<ShardPosition, ChildLink>,
    /// Bytes that the entries read so far would take in a flat directory, not counting edits.
    read_bytes: usize,
}

impl DirectoryEditor {
    /// Opens the directory at `root`.
    pub fn new(root: &Chunk) -> Result<Self, DagError> {
        let node = decode(root)?;
        let mut editor = Self { metadata: node.metadata(), ..Self::default() };
        match node {
            DagNode::Directory { entries, .. } => {
                let links = entries.into_iter().map(|of| (of.name, ChildLink { cid: of.cid, tsize: of.tsize }));
                editor.entries = links.collect();
            }
            DagNode::Shard { fanout, links, .. } => editor.add_shard(ShardPosition::ROOT, fanout, links)?,
            _ => return Err(DagError::NotADirectory(*root.cid())),
        }
        Ok(editor)
    }

    /// Returns the shard that must be read next to find `name`, or `None` if no more shards are needed for it.
    pub fn shard_for(&self, name: &str) -> Option<Cid> {
        let (fanout, hash, mut position) = (self.fanout?, hamt::hash(name), ShardPosition::ROOT);
        loop {
            position = position.child(fanout, fanout.slot(hash, position.level)).ok()?;
            if let Some(link) = self.unread.get(&position) {
                return Some(link.cid);
            }
        }
    }

    /// Returns the next few unread shards, or none if all entries are known.
    pub fn unread_shards(&self) -> Vec<Cid> {
        self.unread.values().take(MAX_SHARD_REQUESTS).map(|link| link.cid).collect()
    }

    /// Removes the unread shards that both editors share from both. The remaining shards contain all differences
    /// between the two directories.
    pub fn drop_shared_shards(&mut self, other: &mut Self) {
        let is_shared = |at: &ShardPosition, link: &mut ChildLink| other.unread.get(at) == Some(link);
        let shared: Vec<_> = self.unread.extract_if(.., is_shared).collect();
        shared.iter().for_each(|(at, _)| _ = other.unread.remove(at));
    }

    /// Reads the entries of `chunk`, which must be one of the unread shards. An error leaves the editor unchanged.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        let found = self.unread.iter().find(|(_, link)| link.cid == *chunk.cid());
        let position = *found.ok_or(DagError::Unrequested(*chunk.cid()))?.0;
        match decode(chunk)? {
            DagNode::Shard { fanout, links, .. } if !links.is_empty() => self.add_shard(position, fanout, links),
            _ => Err(DagError::Shard("its child is empty or not a shard")),
        }
    }

    fn add_shard(&mut self, position: ShardPosition, fanout: u64, links: Vec<ShardLink>) -> Result<(), DagError> {
        let fanout = check_fanout(&mut self.fanout, fanout)?;
        let (mut entries, mut shards) = (Vec::new(), Vec::new());
        for ShardLink { slot, cid, tsize, name } in links {
            match name {
                Some(name) => {
                    check_slot(position, fanout, slot, &name)?;
                    entries.push((name, ChildLink { cid, tsize }));
                }
                None => shards.push((position.child(fanout, slot)?, ChildLink { cid, tsize })),
            }
        }
        self.read_bytes += entries.iter().map(|(name, link)| framed_link_bytes(name.len(), link.tsize)).sum::<usize>();
        self.entries.extend(entries);
        self.unread.remove(&position);
        self.unread.extend(shards);
        Ok(())
    }

    /// Returns the entries that are known so far, which excludes those in unread shards.
    pub fn entries(&self) -> &BTreeMap<String, ChildLink> {
        &self.entries
    }

    /// Adds or replaces the entry `name`, or removes it if `link` is `None`.
    pub fn set(&mut self, name: &str, link: Option<ChildLink>) -> Result<(), DagError> {
        match link {
            Some(link) => check_new_name(name).map(|()| self.entries.insert(name.to_owned(), link))?,
            None => self.entries.remove(name),
        };
        Ok(())
    }

    /// Returns whether more [shards](Self::unread_shards) must be read before [`finish`](Self::finish). A directory
    /// that shrank may have to become flat again, so its shards are read until it is known to be too large for that.
    pub fn needs_shards(&self, profile: &DagProfile) -> bool {
        let known: usize = self.entries.iter().map(|(name, link)| framed_link_bytes(name.len(), link.tsize)).sum();
        // A shard holds at least two entries.
        let least = known + self.unread.len() * 2 * framed_link_bytes(1, 0);
        let may_be_flat = known < self.read_bytes && least <= profile.shard_threshold;
        !self.unread.is_empty() && (may_be_flat || self.fanout != Some(hamt::STANDARD))
    }

    /// Passes the directory's chunks to `out`, except unread shards, and returns the link to the root.
    pub fn finish(self, profile: &DagProfile, out: &mut dyn FnMut(Chunk)) -> Result<ChildLink, DagError> {
        if self.unread.is_empty() {
            let mut builder = DirectoryBuilder::with_profile(self.metadata, profile.clone());
            for (name, ChildLink { cid, tsize }) in self.entries {
                builder.add_entry(name, DagLink { cid, size: 0, tsize })?;
            }
            return builder.finish(out).map(|link| ChildLink { cid: link.cid, tsize: link.tsize });
        }
        let entries =
            self.entries.iter().map(|(name, &link)| ShardItem { hash: hamt::hash(name), name, level: None, link });
        let shards =
            self.unread.iter().map(|(at, &link)| ShardItem { hash: at.path, name: "", level: Some(at.level), link });
        let mut items: Vec<_> = entries.chain(shards).collect();
        items.sort_unstable_by_key(|item| item.hash);
        build_shard(profile, &items, |item| *item, 0, self.metadata, out)
    }
}
