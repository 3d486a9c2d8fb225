//! Holds a two-way folder while it is open for a round.

pub(crate) mod settings;

use std::{
    collections::{BTreeMap, HashSet},
    fmt,
    io::{self, ErrorKind},
    ops::Range,
    sync::{Arc, Mutex},
};

use p2p_node_content::scanner::FolderFilter;
use p2p_node_platform::{self as platform, Dir, FileKind};
use p2p_node_util::{
    io_reason::{SkipCause, reason},
    lock,
};
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::dag::ChildLink;

use self::settings::FolderSettingsFile;
use super::{
    disk::{DirectoryCursor, FolderDisk, child_path, entry::DiskEntry, status_in},
    inventory::{DirectoryKey, FileNote, Inventory},
};
use crate::sync::{
    changes::{ChangedPaths, FolderWatcher},
    save_watch::SaveWatch,
    unblock,
};

/// What a round could not finish.
#[derive(Default, Debug)]
pub(crate) struct RoundFindings {
    /// The paths that cannot be read or written, with the reasons.
    pub(crate) skipped: BTreeMap<TreePath, (SkipCause, String)>,
    /// The paths that have changed since the scan, or that were deferred to the next scan.
    pub(crate) revisit: ChangedPaths,
    /// The number of changes that are waiting to be sent.
    pub(crate) unsent: u64,
    /// The number of changes from other machines that are not yet written to disk.
    pub(crate) unwritten: u64,
    /// Whether the round has moved a replaced file aside, which must soon be checked for late writes.
    pub(crate) has_displaced: bool,
    /// Whether a hard-linked file has changed. The watches report no event for its other paths.
    pub(crate) has_changed_link: bool,
    /// The files that arrived with unchanged content, and whose modification times still have to be applied.
    pub(crate) resent: Vec<ResentFile>,
}

impl RoundFindings {
    pub(crate) fn skip(&mut self, directory: &[String], name: &str, why: impl fmt::Display) {
        self.skip_for(SkipCause::Other, directory, name, why);
    }

    pub(crate) fn skip_for(&mut self, cause: SkipCause, directory: &[String], name: &str, why: impl fmt::Display) {
        self.skipped.insert(child_path(directory, name), (cause, why.to_string()));
    }

    pub(crate) fn look_again(&mut self, directory: &[String], name: &str) {
        self.revisit.extend([child_path(directory, name)]);
    }
}

/// The state of a two-way folder that is open for one round. Every method blocks.
#[derive(Debug)]
pub(crate) struct OpenFolder {
    /// Declared first so that it is dropped first: its file must be closed while `disk` still holds the folder's lock.
    pub(crate) inventory: Inventory,
    pub(crate) disk: Arc<FolderDisk>,
    pub(crate) settings: FolderSettingsFile,
    pub(crate) filter: FolderFilter,
    pub(crate) watcher: Arc<FolderWatcher>,
    pub(crate) save_watch: Arc<Mutex<SaveWatch>>,
    /// Whether the inventory was first opened in this run. If so, every round scans the whole folder until one has sent
    /// all changes.
    pub(crate) must_scan: bool,
    /// The slots (numbered staging files) in use by a long download that this round is overtaking.
    pub(crate) busy_slots: Range<u64>,
    pub(crate) findings: RoundFindings,
}

impl OpenFolder {
    /// Opens a recorded directory. Fails with `NotFound` if the user has moved it since the scan.
    pub(crate) fn open(&self, key: DirectoryKey) -> io::Result<Dir> {
        self.disk.open_path(&self.inventory.path(key), self.inventory.directory(key).note.identity)
    }

    /// Records why a change from another machine could not be written. If the user has changed that path, it is scanned
    /// again first.
    pub(crate) fn note_unwritten(&mut self, directory: &[String], name: &str, why: &io::Error) {
        self.findings.unwritten += 1;
        match why.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists => self.findings.look_again(directory, name),
            io::ErrorKind::WouldBlock => {}
            kind => {
                let cause = if kind == io::ErrorKind::ResourceBusy { SkipCause::InUse } else { SkipCause::Other };
                self.findings.skip_for(cause, directory, name, format!("it cannot be written: {}", reason(why)));
            }
        }
    }

    /// Makes the entries of the `touched` directories durable, and then the inventory.
    pub(crate) fn flush(&mut self, touched: HashSet<DirectoryKey>) -> io::Result<()> {
        let is_few = touched.len() <= MAX_SINGLE_SYNCS || !platform::SYNCS_TREES;
        let mut touched = touched.into_iter().filter(|key| self.inventory.directories.contains_key(key));
        if !is_few || touched.try_for_each(|key| self.open(key)?.sync()).is_err() {
            self.disk.private.sync_tree()?;
        }
        self.settings.save(&self.disk.private)?;
        self.inventory.flush()
    }

    /// Returns the entry at `name` if it still matches `noted`. Fails with `NotFound` or `AlreadyExists` otherwise.
    pub(crate) fn check_unchanged(
        &self,
        directory: &Dir,
        name: &str,
        noted: Option<&FileNote>,
    ) -> io::Result<Option<DiskEntry>> {
        let Some(note) = noted else {
            return match status_in(directory, name)?.map(|status| status.kind) {
                None => Ok(None),
                Some(FileKind::File | FileKind::Symlink) => Err(ErrorKind::AlreadyExists.into()),
                Some(_) => Err(io::Error::other("a folder or special file is in its place")),
            };
        };
        let entry = DiskEntry::at(directory, name)?.ok_or(ErrorKind::NotFound)?;
        let is_same = entry.kind == note.kind
            && entry.size() == note.size
            && note.has_mode(self.disk.mode(entry.status()))
            && (note.stamp == Some(entry.stamp(&self.disk)) || entry.has_digest(directory, name, note.digest)?);
        if is_same { Ok(Some(entry)) } else { Err(ErrorKind::NotFound.into()) }
    }

    /// As [`check_unchanged`](Self::check_unchanged), and also fails if a program is using the entry.
    pub(crate) fn check_replaceable(
        &self,
        key: DirectoryKey,
        name: &str,
        cursor: &mut DirectoryCursor,
    ) -> io::Result<(Arc<Dir>, Option<DiskEntry>)> {
        let directory =
            cursor.open(&self.disk, &self.inventory.path(key), self.inventory.directory(key).note.identity)?;
        let entry = self.check_unchanged(&directory, name, self.inventory.file(key, name))?;
        match entry.as_ref().map_or(Ok(None), |entry| entry.user(&directory, name))? {
            Some(why) => Err(io::Error::new(io::ErrorKind::ResourceBusy, why)),
            None => Ok((directory, entry)),
        }
    }

    /// Returns how many bytes of disk space incoming files may use.
    pub(crate) fn available_bytes(&self) -> io::Result<u64> {
        let space = self.disk.private.disk_space()?;
        Ok(if space.total_bytes == 0 { u64::MAX } else { space.free_bytes.saturating_sub(RESERVE_BYTES) })
    }

    pub(crate) fn note_memory(&mut self) {
        if let Some(memory) = self.filter.take_changed_memory() {
            self.settings.now.remembered = memory;
        }
    }
}

/// Shares an [`OpenFolder`] with the blocking thread pool.
#[derive(Clone, Debug)]
pub(crate) struct SharedFolder(pub(crate) Arc<Mutex<OpenFolder>>);

impl SharedFolder {
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut OpenFolder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = self.0.clone();
        unblock(move || work(&mut lock(&folder))).await
    }
}

/// A recorded file that another machine has sent again with the same bytes, and perhaps with another date.
#[derive(Debug)]
pub(crate) struct ResentFile {
    pub(crate) directory: DirectoryKey,
    pub(crate) disk_name: String,
    pub(crate) root: ChildLink,
}

/// The free space that is reserved for the inventory, because no change can be sent if the inventory cannot be written.
const RESERVE_BYTES: u64 = 1 << 20;

/// Up to this many directories or files are fsynced individually. For more, syncing the whole file system is cheaper,
/// although it also waits for other programs' writes.
pub(crate) const MAX_SINGLE_SYNCS: usize = 16;
