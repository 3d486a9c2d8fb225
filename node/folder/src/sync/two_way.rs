//! Keeps a folder and a two-way name the same (`docs/dev/folders.md`).
//!
//! A [`round`] first [`send`]s: a [`scan`] compares the [`disk`] with the [`record`], changed files are [`read`], and a
//! pure [`plan`] makes a commit of them. Then it [`receive`]s: the [`directories`] are arranged, the [`wanted`] files
//! [`fetch`]ed, and each put in place by a [`swap`]. Small rounds [`overtake`] a long transfer.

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
    worker::FolderWorker,
};

type TwoWayWorker = FolderWorker<TwoWayRounds>;

/// What a round could not finish.
#[derive(Default, Debug)]
struct RoundFindings {
    /// The paths that cannot be read or written, with the reasons.
    skipped: BTreeMap<TreePath, (SkipCause, String)>,
    /// What has changed since the scan, or was left for the next one.
    revisit: ChangedPaths,
    /// The changes that wait to be sent.
    unsent: u64,
    /// The changes of other machines that are not on the disk.
    unwritten: u64,
    /// Whether it has moved a file out of the way, which must be examined soon.
    has_displaced: bool,
    /// Whether a file has changed that has further names, for which no event comes.
    has_changed_link: bool,
    /// The files whose dates are still to be applied.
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

/// A folder during one round. Every method blocks.
#[derive(Debug)]
struct OpenFolder {
    /// It is dropped first, so that its file is closed while the disk is still claimed.
    record: TwoWayRecord,
    disk: Arc<FolderDisk>,
    settings: FolderSettingsFile,
    filter: FolderFilter,
    watcher: Arc<FolderWatcher>,
    save_watch: Arc<Mutex<SaveWatch>>,
    /// Whether the record is new to this run, so that every round scans everything until one has sent all.
    must_scan: bool,
    /// The slots of a download that a round is overtaking.
    busy_slots: Range<u64>,
    findings: RoundFindings,
}

impl OpenFolder {
    /// Opens a recorded directory. Fails with `NotFound` if the user has moved it since the scan.
    fn open(&self, key: DirectoryKey) -> io::Result<Dir> {
        self.disk.open_path(&self.record.path(key), self.record.directory(key).note.identity)
    }
}

/// Lends an [`OpenFolder`] to blocking threads.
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

async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let (reply, done) = tokio::sync::oneshot::channel();
    // Boxed, so that the runtime's task code is compiled once.
    let job: Box<dyn FnOnce() + Send> = Box::new(move || drop(reply.send(work())));
    tokio::task::spawn_blocking(job).await?;
    done.await.map_err(io::Error::other)?
}

fn child_path(directory: &[String], name: &str) -> TreePath {
    directory.iter().map(String::as_str).chain([name]).map(str::to_owned).collect()
}
