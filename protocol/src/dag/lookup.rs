//! Looks up one name in a directory, requesting only the shards on its path.

use super::{
    DagError, DagNode, DirectoryEntry, ShardLink, decode,
    hamt::{self, Fanout, ShardPosition},
    walk_directory::{check_fanout, check_slot},
};
use crate::{Chunk, Cid};

/// State of a name lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NameLookupState {
    /// Fetch this shard and [`supply`](NameLookup::supply) it.
    NeedShard(Cid),
    /// The directory contains the name.
    Found(DirectoryEntry),
    /// The directory does not contain the name.
    Absent,
}

/// A lookup of one name. Reads one shard per level: at most 8 with the standard fanout.
#[derive(Debug)]
pub struct NameLookup {
    name: String,
    fanout: Option<Fanout>,
    position: ShardPosition,
    state: NameLookupState,
}

impl NameLookup {
    /// Starts a lookup of `name` in the directory at `root`.
    pub fn new(root: &Chunk, name: &str) -> Result<Self, DagError> {
        let mut lookup =
            Self { name: name.to_owned(), fanout: None, position: ShardPosition::ROOT, state: NameLookupState::Absent };
        match decode(root)? {
            DagNode::Directory { entries, .. } => {
                if let Some(entry) = entries.into_iter().find(|entry| entry.name == name) {
                    lookup.state = NameLookupState::Found(entry);
                }
            }
            DagNode::Shard { fanout, links, .. } => lookup.descend(fanout, links)?,
            DagNode::Leaf(_) | DagNode::File { .. } | DagNode::Symlink { .. } => {
                return Err(DagError::NotADirectory(*root.cid()));
            }
        }
        Ok(lookup)
    }

    /// Returns the result, or the shard that is needed next.
    pub fn state(&self) -> &NameLookupState {
        &self.state
    }

    /// Supplies the requested shard.
    ///
    /// # Errors
    ///
    /// [`DagError::Unrequested`] for any other chunk; the lookup can continue. Other errors mean the directory is
    /// invalid.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        if self.state != NameLookupState::NeedShard(*chunk.cid()) {
            return Err(DagError::Unrequested(*chunk.cid()));
        }
        match decode(chunk)? {
            DagNode::Shard { fanout, links, .. } => self.descend(fanout, links),
            _ => Err(DagError::Shard("its child is not a shard")),
        }
    }

    /// Continues the lookup in the shard at the current position.
    fn descend(&mut self, fanout: u64, links: Vec<ShardLink>) -> Result<(), DagError> {
        let fanout = check_fanout(&mut self.fanout, fanout)?;
        let slot = fanout.slot(hamt::hash(&self.name), self.position.level);
        self.state = match links.into_iter().find(|link| link.slot == slot) {
            None => NameLookupState::Absent,
            Some(ShardLink { cid, tsize, name: Some(name), .. }) => {
                check_slot(self.position, fanout, slot, &name)?;
                if name == self.name {
                    NameLookupState::Found(DirectoryEntry { name, cid, tsize })
                } else {
                    NameLookupState::Absent
                }
            }
            Some(ShardLink { cid, name: None, .. }) => {
                self.position = self.position.child(fanout, slot)?;
                NameLookupState::NeedShard(cid)
            }
        };
        Ok(())
    }
}
