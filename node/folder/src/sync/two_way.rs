//! Two-way sync: keeps a local folder and a two-way name identical (`docs/dev/folders.md`).
//!
//! A [`round`] first [`send`]s: a [`scan`] compares the [`disk`] with the [`record`] of what was last synced, changed
//! files are [`read`], and a pure [`plan`] turns them into a commit. The round then [`receive`]s: it creates, moves and
//! removes [`directories`], [`fetch`]es the [`wanted`] files, and puts each in place with a [`swap`]. Rounds for small
//! files can [`overtake`] a long transfer.

mod admission;
mod backlog;
mod checkpoint;
mod choice;
mod cross_device;
mod dates;
mod direction;
mod directories;
mod disk;
mod displaced;
mod entry;
mod fetch;
mod first_contact;
mod former_access;
mod git_fetches;
mod losses;
mod metadata;
mod opening;
mod overtake;
mod partial;
mod pattern_files;
mod plan;
mod read;
mod receive;
mod record;
mod repository;
mod resend;
mod round;
mod scan;
mod send;
pub(crate) mod settings;
mod side_effects;
mod small_files;
mod stored_names;
mod swap;
mod twins;
mod wanted;

use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    sync::{Arc, Mutex},
};

use p2p_node_content::scanner::FolderFilter;
use p2p_node_platform::Dir;
use p2p_node_util::{io_reason::SkipCause, lock};
use p2p_node_vfs::tree::TreePath;

pub use self::{backlog::BatchLimit, first_contact::FirstContact, pattern_files::WithheldEntries};
pub(super) use self::{
    direction::TwoWayRounds,
    stored_names::{RecordAccess, recorded_name},
};
use self::{
    disk::FolderDisk,
    record::{DirectoryKey, TwoWayRecord},
    settings::FolderSettingsFile,
};
use super::{
    changes::{ChangedPaths, FolderWatcher},
    save_watch::SaveWatch,
    unblock,
    worker::FolderWorker,
};

type TwoWayWorker = FolderWorker<TwoWayRounds>;

/// What a round could not finish.
#[derive(Default, Debug)]
struct RoundFindings {
    /// The paths that cannot be read or written, with the reasons.
    skipped: BTreeMap<TreePath, (SkipCause, String)>,
    /// The paths that have changed since the scan, or that were deferred to the next scan.
    revisit: ChangedPaths,
    /// The number of changes that are waiting to be sent.
    unsent: u64,
    /// The number of changes from other machines that are not yet written to disk.
    unwritten: u64,
    /// Whether the round has moved a replaced file aside, which must soon be checked for late writes.
    has_displaced: bool,
    /// Whether a hard-linked file has changed. The watches report no event for its other paths.
    has_changed_link: bool,
    /// The files that arrived with unchanged content, and whose modification times still have to be applied.
    resent: Vec<dates::ResentFile>,
}

impl RoundFindings {
    fn skip(&mut self, directory: &[String], name: &str, why: impl fmt::Display) {
        self.skip_for(SkipCause::Other, directory, name, why);
    }

    fn skip_for(&mut self, cause: SkipCause, directory: &[String], name: &str, why: impl fmt::Display) {
        self.skipped.insert(child_path(directory, name), (cause, why.to_string()));
    }

    fn look_again(&mut self, directory: &[String], name: &str) {
        self.revisit.extend([child_path(directory, name)]);
    }
}

/// The state of a two-way folder that is open for one round. Every method blocks.
#[derive(Debug)]
struct OpenFolder {
    /// Declared first so that it is dropped first: its file must be closed while `disk` still holds the folder's lock.
    record: TwoWayRecord,
    disk: Arc<FolderDisk>,
    settings: FolderSettingsFile,
    filter: FolderFilter,
    watcher: Arc<FolderWatcher>,
    save_watch: Arc<Mutex<SaveWatch>>,
    /// Whether the record was first opened in this run. If so, every round scans the whole folder until one has sent
    /// all changes.
    must_scan: bool,
    /// The slots (numbered staging files) in use by a long download that this round is overtaking.
    busy_slots: Range<u64>,
    findings: RoundFindings,
}

impl OpenFolder {
    /// Opens a recorded directory. Fails with `NotFound` if the user has moved it since the scan.
    fn open(&self, key: DirectoryKey) -> io::Result<Dir> {
        self.disk.open_path(&self.record.path(key), self.record.directory(key).note.identity)
    }
}

/// Shares an [`OpenFolder`] with the blocking thread pool.
#[derive(Clone, Debug)]
struct SharedFolder(Arc<Mutex<OpenFolder>>);

impl SharedFolder {
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut OpenFolder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = self.0.clone();
        unblock(move || work(&mut lock(&folder))).await
    }
}

fn child_path(directory: &[String], name: &str) -> TreePath {
    directory.iter().map(String::as_str).chain([name]).map(str::to_owned).collect()
}
