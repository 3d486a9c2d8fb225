//! The state that a mount keeps on top of the daemon's drive: its inodes, and its open files and directories.
//!
//! [`entries`] looks up and changes entries, [`files`] reads and writes files, and [`listings`] lists directories.
//! [`paths`] maps inodes to paths on the drive, and [`turns`] locks a path against concurrent changes.

mod databases;
mod entries;
mod files;
mod listings;
mod paths;
mod turns;

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use p2p_node_platform::FileTime;
use p2p_node_util::{boxed, lock};
use p2p_node_vfs::drive::{DriveKind, DrivePath, DriveStatus, file_time_now};
use tokio::sync::Notify;

pub use self::{
    entries::AttributeChanges,
    files::{OpenMode, PageState},
};
use self::{
    files::{MountedFile, RefusedOpen},
    listings::{MountedListing, QuestionCount},
    turns::TurnClaim,
};
use crate::{
    DaemonLink, InodeId, Result,
    blocks::BlockReader,
    inodes::{InodeStanding, InodeTable},
    wire::MountRequest,
};

/// A mounted part of the drive, with one method for each file system call. Every method that returns an entry
/// increments its lookup count, which [`forget`](Self::forget) decrements. Methods that change nothing are cancel-safe.
#[derive(Debug)]
pub struct MountedTree {
    link: Arc<DaemonLink>,
    root: DrivePath,
    blocks: BlockReader,
    state: Mutex<MountState>,
    turn_ended: Notify,
}

#[derive(Default, Debug)]
struct MountState {
    inodes: InodeTable,
    files: HashMap<InodeId, MountedFile>,
    refused_opens: Vec<RefusedOpen>,
    /// The listing that each open directory handle is reading.
    directories: HashMap<u64, Arc<MountedListing>>,
    /// Cached directory listings, newest first.
    listings: VecDeque<Arc<MountedListing>>,
    /// The directories whose entries were last looked up one by one, newest first.
    questions: VecDeque<QuestionCount>,
    /// A counter that is incremented whenever a cached listing may have become outdated.
    changes: u64,
    turns: Vec<Arc<TurnClaim>>,
}

/// The attributes of an inode.
#[derive(Clone, Copy, Debug)]
pub struct InodeStatus {
    /// The inode.
    pub id: InodeId,
    /// The inode number that programs see. It differs from `id` if the file was replaced while it was open.
    pub number: u64,
    /// The attributes that are stored, or that the next save will store.
    pub stored: DriveStatus,
    /// The access time that a program has set, or else the modification time.
    pub accessed: FileTime,
    /// The time of the last change of any kind.
    pub changed: FileTime,
    /// Whether the inode has been deleted.
    pub is_deleted: bool,
    /// Whether the kernel may briefly cache these attributes.
    pub is_current: bool,
}

impl MountedTree {
    /// Opens the folder at `reference`, or the root that lists all stored names if there is no reference.
    #[boxed]
    pub async fn open(link: DaemonLink, reference: Option<String>) -> Result<Self> {
        let root = match reference {
            Some(reference) => link.call(MountRequest::Locate(reference)).await?,
            None => DrivePath::default(),
        };
        let link = Arc::new(link);
        let blocks = BlockReader::new(link.clone());
        Ok(Self { link, root, blocks, state: Mutex::default(), turn_ended: Notify::new() })
    }

    /// Makes the daemon cache the chunks that are read, up to `bytes` or else its default limit.
    pub async fn use_cache(&self, bytes: Option<u64>) -> Result<()> {
        self.link.call(MountRequest::UseCache(bytes)).await
    }

    /// Returns whether the tree is one fixed version, which never changes.
    pub fn is_version(&self) -> bool {
        self.root.version.is_some()
    }

    /// Returns the used and the free bytes of the network, counted for one copy of the data.
    pub async fn space(&self) -> Result<(u64, u64)> {
        self.link.call(MountRequest::Space).await
    }

    /// Decrements an inode's lookup count by `count`.
    pub fn forget(&self, id: InodeId, count: u64) {
        self.state().inodes.release(id, count);
    }

    fn state(&self) -> MutexGuard<'_, MountState> {
        lock(&self.state)
    }

    /// Sends a request that changes the drive.
    async fn change<T: serde::de::DeserializeOwned>(&self, request: MountRequest) -> Result<T> {
        let answer = self.link.call(request).await;
        self.state().changes += 1;
        answer
    }
}

impl MountState {
    /// Returns the attributes of inode `id`, given the `stored` status at its path, and records that the kernel
    /// receives them. An open file reports its own status instead of `stored`.
    fn show(&mut self, id: InodeId, stored: DriveStatus) -> Result<InodeStatus> {
        let mut stored = self.files.get(&id).map_or(stored, MountedFile::status);
        if stored.kind == DriveKind::Directory {
            stored.modified = self.new_files(id).map(|(_, file)| file.opened).fold(stored.modified, Ord::max);
        }
        let inode = self.inodes.get_mut(id)?;
        inode.has_valid_pages &= inode.tag == stored.tag;
        inode.tag = stored.tag;
        let is_deleted = inode.standing == InodeStanding::Deleted;
        let times = self.inodes.times.get(&id);
        let changed = match times {
            Some(times) if stored.modified > file_time_now() => times.changed,
            Some(times) => times.changed.max(stored.modified),
            None => stored.modified,
        };
        let accessed = times.and_then(|times| times.accessed).unwrap_or(stored.modified);
        Ok(InodeStatus { id, number: self.inodes.number(id), stored, accessed, changed, is_deleted, is_current: true })
    }

    /// Returns the files in a directory that have never been saved, with their names.
    fn new_files(&self, directory: InodeId) -> impl Iterator<Item = (&str, &MountedFile)> {
        self.files.iter().filter(|(_, file)| file.is_new()).filter_map(move |(id, file)| {
            let inode = self.inodes.get(*id).ok()?;
            (inode.parent == directory && inode.standing == InodeStanding::Linked).then_some((&*inode.name, file))
        })
    }

    fn note_change(&mut self, id: InodeId) {
        if self.inodes.get(id).is_ok() {
            self.inodes.times.entry(id).or_default().changed = file_time_now();
        }
    }
}
