//! The inodes that the kernel knows, and their paths.
//!
//! An inode's id is the hash of its *slot*: its parent's id and its name. So it takes no memory once the kernel has
//! forgotten it, and gets the same number again. Only an inode with another id, as after a move, stays in the table.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use p2p_node_platform::FileTime;
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::drive::DriveKind;

use crate::{MountFaultKind, Result};

/// What the kernel calls a file or directory by.
pub type InodeId = u64;

/// The mounted directory, as FUSE numbers it.
pub const ROOT_INODE: InodeId = 1;

/// Whether an inode's path still leads to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InodeStanding {
    Linked,
    /// A change from outside this mount has taken its path. What is written to it is saved there all the same.
    Superseded,
    Deleted,
}

/// There may be millions, so rare fields are in [`InodeTable`].
#[derive(Debug)]
pub struct MountedInode {
    pub(crate) parent: InodeId,
    pub(crate) name: Box<str>,
    pub(crate) kind: DriveKind,
    pub(crate) standing: InodeStanding,
    /// Whether it is the hidden directory of a name's versions.
    pub(crate) lists_versions: bool,
    /// The tag of the attributes that the kernel was given last.
    pub(crate) tag: u64,
    /// Whether any pages that the kernel has are of the content with that tag.
    pub(crate) has_valid_pages: bool,
    /// The kernel's lookups, and the inodes and open files that depend on it.
    references: u64,
}

/// The times that no version stores.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct UnstoredTimes {
    pub(crate) accessed: Option<FileTime>,
    pub(crate) changed: FileTime,
}

/// The maps are trees, because a hash table takes three times its size while it grows.
#[derive(Debug)]
pub struct InodeTable {
    pub inodes: BTreeMap<InodeId, MountedInode>,
    /// The linked inodes whose id is not their slot, by their slot. Each has a reference for that.
    pub displaced: BTreeMap<u64, InodeId>,
    /// The files that show the number of one that they have superseded. That has a reference for each.
    pub numbers: BTreeMap<InodeId, InodeId>,
    pub(crate) times: BTreeMap<InodeId, UnstoredTimes>,
}

/// Returns 63 bits, because some programs keep inode numbers in signed integers.
pub(crate) fn slot(parent: InodeId, name: &str) -> u64 {
    (BuildHasherDefault::<DefaultHasher>::default().hash_one((parent, composed(name))) >> 1).max(ROOT_INODE)
}

impl MountedInode {
    fn new(parent: InodeId, name: &str, kind: DriveKind) -> Self {
        Self {
            parent,
            name: name.into(),
            kind,
            standing: InodeStanding::Linked,
            lists_versions: false,
            tag: 0,
            has_valid_pages: false,
            references: 1,
        }
    }
}

impl Default for InodeTable {
    fn default() -> Self {
        let inodes = [(ROOT_INODE, MountedInode::new(ROOT_INODE, "", DriveKind::Directory))].into();
        Self { inodes, displaced: BTreeMap::new(), numbers: BTreeMap::new(), times: BTreeMap::new() }
    }
}

impl InodeTable {
    pub(crate) fn get(&self, id: InodeId) -> Result<&MountedInode> {
        Ok(self.inodes.get(&id).ok_or(MountFaultKind::Stale)?)
    }

    pub(crate) fn get_mut(&mut self, id: InodeId) -> Result<&mut MountedInode> {
        Ok(self.inodes.get_mut(&id).ok_or(MountFaultKind::Stale)?)
    }

    /// Returns the number that `stat` shows.
    pub fn number(&self, id: InodeId) -> u64 {
        self.numbers.get(&id).copied().unwrap_or(id)
    }

    /// Returns `id` and the directories above it, without the root.
    pub(crate) fn ancestry(&self, id: InodeId) -> impl Iterator<Item = InodeId> {
        std::iter::successors(Some(id), |id| Some(self.inodes.get(id)?.parent)).take_while(|id| *id != ROOT_INODE)
    }

    pub fn child(&self, parent: InodeId, name: &str) -> Option<InodeId> {
        let slot = slot(parent, name);
        let id = self.displaced.get(&slot).copied().unwrap_or(slot);
        let inode = self.inodes.get(&id).filter(|inode| inode.standing == InodeStanding::Linked)?;
        (inode.parent == parent && composed(&inode.name) == composed(name)).then_some(id)
    }

    /// Makes an inode with one reference. One that has its path is superseded, and passes its number on.
    pub fn add(&mut self, parent: InodeId, name: &str, kind: DriveKind) -> InodeId {
        let old = self.child(parent, name);
        let mut id = slot(parent, name);
        while self.inodes.contains_key(&id) {
            id = slot(rand::random(), name);
        }
        self.inodes.insert(id, MountedInode::new(parent, name, kind));
        self.hold(parent);
        if let Some(old) = old {
            if kind == DriveKind::File && self.inodes[&old].kind == kind {
                self.numbers.insert(id, self.number(old));
                self.hold(self.number(old));
            }
            self.unlink(old, InodeStanding::Superseded);
        }
        self.place(id, slot(parent, name));
        id
    }

    fn place(&mut self, id: InodeId, slot: u64) {
        if id != slot {
            self.displaced.insert(slot, id);
            self.hold(id);
        }
    }

    /// Takes an inode out of its directory, or keeps it there under another `standing` for a move.
    pub fn unlink(&mut self, id: InodeId, standing: InodeStanding) {
        let Some(inode) = self.inodes.get_mut(&id) else { return };
        inode.standing = standing;
        let slot = slot(inode.parent, &inode.name);
        if self.displaced.get(&slot) == Some(&id) {
            self.displaced.remove(&slot);
            self.release(id, 1);
        }
    }

    /// Moves an inode that the kernel holds, and deletes the one in its way.
    pub fn rename(&mut self, id: InodeId, parent: InodeId, name: &str) -> Result<()> {
        if let Some(old) = self.child(parent, name).filter(|old| *old != id) {
            self.unlink(old, InodeStanding::Deleted);
        }
        self.unlink(id, InodeStanding::Linked);
        let inode = self.get_mut(id)?;
        inode.name = name.into();
        let left = std::mem::replace(&mut inode.parent, parent);
        self.hold(parent);
        self.release(left, 1);
        self.place(id, slot(parent, name));
        Ok(())
    }

    pub(crate) fn hold(&mut self, id: InodeId) {
        self.inodes.entry(id).and_modify(|inode| inode.references += 1);
    }

    pub fn release(&mut self, id: InodeId, count: u64) {
        let mut released = vec![(id, count)];
        while let Some((id, count)) = released.pop() {
            let Some(inode) = self.inodes.get_mut(&id).filter(|_| id != ROOT_INODE) else { continue };
            inode.references = inode.references.saturating_sub(count);
            if inode.references == 0 {
                released.push((inode.parent, 1));
                released.extend(self.numbers.remove(&id).map(|number| (number, 1)));
                self.inodes.remove(&id);
                self.times.remove(&id);
            }
        }
    }
}
