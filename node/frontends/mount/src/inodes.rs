//! The table of the inodes that the kernel currently knows, and their paths.
//!
//! An inode's id is normally its *slot*, the hash of its parent's id and its name. An inode therefore needs no memory
//! once the kernel has forgotten it, and gets the same id at the next lookup. Only an inode whose id differs from its
//! slot, such as after a move, stays in the table.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use p2p_node_platform::FileTime;
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::drive::DriveKind;

use crate::{MountFaultKind, Result};

/// The id by which the kernel refers to a file or directory.
pub type InodeId = u64;

/// The id that FUSE gives to the root of the mount.
pub const ROOT_INODE: InodeId = 1;

/// Whether an inode's path still leads to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InodeStanding {
    Linked,
    /// A change made outside this mount has replaced or removed the entry at the inode's path. Writes to the inode are
    /// still saved to that path.
    Superseded,
    Deleted,
}

/// An inode that the kernel knows. There may be millions, so rarely used fields are kept in separate maps of
/// [`InodeTable`].
#[derive(Debug)]
pub struct MountedInode {
    pub(crate) parent: InodeId,
    pub(crate) name: Box<str>,
    pub(crate) kind: DriveKind,
    pub(crate) standing: InodeStanding,
    /// Whether this is the hidden `.versions` directory of a stored name.
    pub(crate) lists_versions: bool,
    /// The content tag of the attributes that were last sent to the kernel.
    pub(crate) tag: u64,
    /// Whether any pages in the kernel's cache belong to the content that `tag` identifies.
    pub(crate) has_valid_pages: bool,
    /// The reference count: the kernel's lookups, plus the inodes and open files that depend on this inode.
    references: u64,
}

/// The access and change times of an inode, which are kept only in memory because versions do not store them.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct UnstoredTimes {
    pub(crate) accessed: Option<FileTime>,
    pub(crate) changed: FileTime,
}

/// All inodes that are in use. The maps are B-trees, because a hash table needs three times its size while it grows.
#[derive(Debug)]
pub struct InodeTable {
    pub inodes: BTreeMap<InodeId, MountedInode>,
    /// The linked inodes whose id differs from their slot, keyed by slot. Each entry holds a reference to its inode.
    pub displaced: BTreeMap<u64, InodeId>,
    /// Maps a file to the superseded file whose inode number it reports. Each entry holds a reference to the superseded
    /// inode.
    pub numbers: BTreeMap<InodeId, InodeId>,
    pub(crate) times: BTreeMap<InodeId, UnstoredTimes>,
}

/// Returns the slot of a directory entry: a hash of its parent and name. It has 63 bits, because some programs keep
/// inode numbers in signed integers.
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

    /// Creates an inode with one reference. Any existing inode at the same path is superseded and, if both are files,
    /// the new inode inherits its number.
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

    /// Releases an inode's slot in its directory and sets its `standing`. A move passes `Linked`, and then places the
    /// inode at its new path.
    pub fn unlink(&mut self, id: InodeId, standing: InodeStanding) {
        let Some(inode) = self.inodes.get_mut(&id) else { return };
        inode.standing = standing;
        let slot = slot(inode.parent, &inode.name);
        if self.displaced.get(&slot) == Some(&id) {
            self.displaced.remove(&slot);
            self.release(id, 1);
        }
    }

    /// Moves an inode that the kernel holds a reference to, and marks any inode at the destination as deleted.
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
