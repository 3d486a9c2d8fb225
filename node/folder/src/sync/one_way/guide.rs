//! Directs the walk of a one-way folder: which directories to visit, and which of the changed files to read.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use p2p_node_cluster::copies::replicate::UploadPace;
use p2p_node_content::{
    ingest::{FileAdvice, FoundFile, FoundRepository, WalkFinding, WalkGuide},
    scanner::{FolderFilter, companions},
};
use p2p_node_platform::{FileStatus, OpenFiles};
use p2p_node_vfs::trees::TreePath;

use crate::sync::{
    busy::{BusyFiles, BusySign, is_unfinished, may_be_copying},
    changes::{ChangeInbox, ChangedPaths, FolderWatcher},
    intake::{ChangedFile, FileIntake, IntakeVerdict, SMALL_BYTES, SmallAllowance},
    lock,
    renames::FileInFolder,
    save_watch::{SaveWatch, WaitCause},
    space::NO_SPACE,
    verify::Difference,
};

/// A file whose modification time is this close to the current time counts as being written.
const BUSY: Duration = Duration::from_millis(1500);
/// Maximum total size of the remembered mount point paths, in bytes. They must fit into the folder's record.
const MAX_MOUNT_BYTES: usize = 16 << 10;

pub(super) const UNMOUNTED: &str = "its disk is not mounted";
const MOUNTED_OVER: &str = "another disk is mounted over it";

/// The `WalkGuide` for one walk of a folder.
#[derive(Debug)]
pub(super) struct RoundGuide {
    pub(super) changed: ChangedPaths,
    pub(super) watcher: Arc<FolderWatcher>,
    pub(super) save_watch: Arc<Mutex<SaveWatch>>,
    pub(super) resends_directories: bool,
    /// Whether the walk accepts that mount points have appeared or disappeared.
    pub(super) accepts_mounts: bool,
    /// Whether the walk accepts new mount points, because the record was written by a release that detected only some
    /// kinds of mount.
    pub(super) accepts_new_mounts: bool,
    pub(super) mounts: Mutex<BTreeSet<TreePath>>,
    pub(super) inbox: Arc<ChangeInbox>,
    /// [`PendingChanges::closed`](crate::sync::changes::PendingChanges::closed).
    pub(super) closed: HashSet<TreePath>,
    /// The reported differences. Their files may be damaged, so they keep their stored entries.
    pub(super) differences: Vec<Difference>,
    /// The files that the previous round postponed, with their deadlines. `None` if a user is waiting for this walk, in
    /// which case busy files are not postponed.
    pub(super) postponed_before: Option<BusyFiles>,
    pub(super) intake: Arc<Mutex<FileIntake>>,
    pub(super) scope: WalkScope,
    pub(super) pace: Arc<UploadPace>,
    /// The files that processes have open. Listing all their descriptors is slow, so it is done once per walk.
    pub(super) open_files: Mutex<OpenFiles>,
    pub(super) found: Mutex<GuideFindings>,
}

/// Which of the changed files a walk reads.
#[derive(Debug)]
pub(super) enum WalkScope {
    All,
    /// Only small files. Large files are deferred to the next round.
    Small,
    /// The walk runs alongside a longer walk, which has locked the folder's scan cache. Only the reported paths
    /// therefore count as changed, and the map gives their sizes in the previous version.
    Overtaking(HashMap<TreePath, u64>),
}

/// The information that a guide collects during a walk.
#[derive(Default, Debug)]
pub(super) struct GuideFindings {
    /// The files that the next round must look at, and until when they may be postponed.
    pub(super) postponed: BusyFiles,
    pub(super) repositories: BTreeSet<TreePath>,
    /// Whether a hard-linked file has changed.
    pub(super) has_changed_link: bool,
    /// Whether the walk has read a changed file.
    pub(super) has_read: bool,
    /// The changed files that the walk has deferred to the next round.
    pub(super) later: ChangedPaths,
    /// The files that were reported to [`SaveWatch`] and that this walk does not save.
    pub(super) unsaved: HashSet<TreePath>,
    /// The budget that a round for small files has used.
    pub(super) allowance: SmallAllowance,
    pub(super) read_in_passing: Vec<TreePath>,
    /// The earlier paths of each [renamed](crate::sync::renames) file, newest first.
    pub(super) former_paths: HashMap<TreePath, Vec<TreePath>>,
}

fn owned(path: &[&str]) -> TreePath {
    path.iter().map(|&name| name.to_owned()).collect()
}

fn stamp_of(status: &FileStatus) -> u64 {
    (status.modified.0 as u64) << 32 | u64::from(status.modified.1)
}

impl RoundGuide {
    fn is_reported(&self, path: &[&str]) -> bool {
        let Some((name, above)) = path.split_last() else { return true };
        self.changed.touch(path) || companions(name).any(|log| self.changed.touch(&[above, &[&log]].concat()))
    }

    fn busy_sign(&self, path: &[&str], found: &FoundFile<'_>, saved_size: Option<u64>) -> Option<BusySign> {
        if saved_size.is_some_and(|saved| found.status.size < saved)
            && let Some((file, name)) = found.file.zip(path.last())
            && is_unfinished(file, name, &lock(&self.open_files))
        {
            return Some(BusySign::Unfinished);
        }
        let modified = Duration::new(found.status.modified.0.max(0) as u64, found.status.modified.1);
        (UNIX_EPOCH.elapsed().unwrap_or_default().abs_diff(modified) < BUSY).then_some(BusySign::Written)
    }

    /// Calls `advise` with the size of an entry's saved version, which is under another path if the entry was renamed.
    fn follow_rename(
        &self,
        path: &[String],
        inode: u64,
        mut saved_size: Option<u64>,
        advise: impl FnOnce(Option<u64>) -> FileAdvice,
    ) -> FileAdvice {
        let renames = lock(&self.intake).renames.clone();
        let on_disk = FileInFolder { top: &self.watcher.root, path, inode };
        if let Some(tracked) = renames.recall(on_disk) {
            saved_size = Some(tracked.saved_size);
            lock(&self.found).former_paths.insert(path.to_vec(), tracked.paths);
        }
        let advice = advise(saved_size);
        if advice != FileAdvice::Read
            && let Some(size) = saved_size
        {
            renames.note_waiting(on_disk, size);
        }
        advice
    }

    fn is_being_copied(&self, path: &[String], found: &FoundFile<'_>, saved_size: Option<u64>) -> bool {
        may_be_copying(found.status.modified.0)
            && found
                .file
                .is_some_and(|file| self.inbox.copies.holds_back(file, path, saved_size, &lock(&self.open_files)))
    }

    /// Returns the advice for a file that waits because it is still being written.
    fn postpone(&self, path: &[&str], found: &FoundFile<'_>, saved_size: Option<u64>) -> Option<FileAdvice> {
        let before = self.postponed_before.as_ref()?;
        // Unlike other busy files, a copy in progress waits even if it has no saved version.
        let (sign, advice) = if self.is_being_copied(&owned(path), found, saved_size) {
            (BusySign::Unfinished, FileAdvice::Keep)
        } else if found.is_new {
            return None;
        } else {
            (self.busy_sign(path, found, saved_size)?, FileAdvice::Postpone)
        };
        lock(&self.found).postponed.postpone(owned(path), found.status.size, sign, before).then_some(advice)
    }

    fn note_verdict(&self, path: TreePath, verdict: IntakeVerdict) -> FileAdvice {
        let findings = &mut *lock(&self.found);
        let (advice, cause) = match verdict {
            IntakeVerdict::Read => {
                findings.has_read = true;
                if matches!(self.scope, WalkScope::Overtaking(_)) {
                    findings.read_in_passing.push(path.clone());
                }
                (FileAdvice::Read, WaitCause::Sending)
            }
            IntakeVerdict::Later => {
                findings.later.extend([path.clone()]);
                if let Some(before) = &self.postponed_before {
                    findings.postponed.keep_due(&path, before);
                }
                (FileAdvice::Keep, WaitCause::Sending)
            }
            IntakeVerdict::NoRoom => (FileAdvice::Refuse(NO_SPACE), WaitCause::NoRoom),
        };
        if lock(&self.save_watch).note_unsaved(path.clone(), cause) && advice != FileAdvice::Read {
            findings.unsaved.insert(path);
        }
        advice
    }

    fn verdict(&self, file: ChangedFile) -> IntakeVerdict {
        let intake = &mut *lock(&self.intake);
        match self.scope {
            WalkScope::All => intake.admit(file, false),
            WalkScope::Small => intake.admit(file, file.size >= SMALL_BYTES),
            WalkScope::Overtaking(_) => match intake.space.verdict(&file) {
                IntakeVerdict::Read if !lock(&self.found).allowance.take(file.size) => IntakeVerdict::Later,
                verdict => verdict,
            },
        }
    }
}

impl WalkGuide for RoundGuide {
    fn filter(&self) -> FolderFilter {
        self.inbox.filter.clone()
    }

    fn is_partial(&self) -> bool {
        !self.changed.is_everything()
    }

    fn resends_directories(&self) -> bool {
        self.resends_directories
    }

    fn skips(&self, directory: &[&str]) -> bool {
        !self.changed.touch(directory)
    }

    fn enter(&self, directory: &[&str], is_mount_point: bool, is_new: bool) -> Result<(), String> {
        let (mut mounts, path) = (lock(&self.mounts), owned(directory));
        self.watcher.note_mount(&path, is_mount_point);
        let has_space = || mounts.iter().flatten().map(|name| name.len() + 3).sum::<usize>() < MAX_MOUNT_BYTES;
        match (mounts.contains(&path), is_mount_point, is_new || self.accepts_mounts) {
            (true, false, false) => return Err(UNMOUNTED.to_owned()),
            (true, false, true) => _ = mounts.remove(&path),
            (false, true, false) if has_space() && !self.accepts_new_mounts => return Err(MOUNTED_OVER.to_owned()),
            (false, true, _) if has_space() => _ = mounts.insert(path),
            _ => {}
        }
        self.watcher.watch(directory);
        lock(&self.save_watch).step();
        Ok(())
    }

    fn advise(&self, path: &[&str], found: &FoundFile<'_>) -> FileAdvice {
        let own_path = owned(path);
        #[cfg(feature = "simulated")]
        if let Some((name, above)) = own_path.split_last()
            && crate::sync::blind_spots::overlooked_in(&self.watcher.root, above).contains(name)
        {
            return FileAdvice::Keep;
        }
        let saved_size = match &self.scope {
            WalkScope::Overtaking(_) if !self.is_reported(path) => return FileAdvice::Keep,
            WalkScope::Overtaking(sizes) => sizes.get(&own_path).copied(),
            WalkScope::All | WalkScope::Small => found.saved_size,
        };
        // A file without a stored entry is saved even if it may be damaged, because it has no other copy.
        if !found.is_new
            && let Some(known) =
                self.differences.iter().find(|known| known.is_about(&self.watcher.root, &own_path, &found.status))
        {
            lock(&self.found).former_paths.insert(own_path, vec![known.path.clone()]);
            return FileAdvice::Postpone;
        }
        self.follow_rename(&own_path, found.status.id.inode, saved_size, |saved_size| {
            if let Some(advice) = self.postpone(path, found, saved_size) {
                return advice;
            }
            let verdict = self.verdict(ChangedFile::new(path, found.status.size, saved_size, stamp_of(&found.status)));
            if let Some(file) = found.file.filter(|_| verdict == IntakeVerdict::Read) {
                self.inbox.writers.note(file, || own_path.clone());
            }
            self.note_verdict(own_path.clone(), verdict)
        })
    }

    fn advise_repository(&self, path: &[&str], found: &FoundRepository<'_>) -> FileAdvice {
        if matches!(self.scope, WalkScope::Overtaking(_)) {
            return FileAdvice::Keep;
        }
        // The top folder itself cannot be skipped, even if it is a repository.
        if path.is_empty() {
            return FileAdvice::Read;
        }
        let size = found.measure();
        if found.saved_size == Some(size) {
            return FileAdvice::Read;
        }
        self.follow_rename(&owned(path), found.inode, found.saved_size, |saved_size| {
            // A repository is never deferred in favour of small files, or a version would contain its work tree without
            // the repository.
            let verdict = lock(&self.intake).admit(ChangedFile::new(path, size, saved_size, 0), false);
            self.note_verdict(owned(path), verdict)
        })
    }

    fn pace(&self) -> Arc<UploadPace> {
        self.pace.clone()
    }

    fn distrusts(&self, file: &[&str], status: &FileStatus) -> bool {
        !self.closed.is_empty()
            && self.closed.contains(&owned(file))
            && self.inbox.writers.may_reread(owned(file), status.size)
    }

    fn notice(&self, path: &[&str], finding: WalkFinding) {
        match finding {
            WalkFinding::Vanished => lock(&self.found).postponed.postpone_once(owned(path)),
            WalkFinding::Repository => _ = lock(&self.found).repositories.insert(owned(path)),
            WalkFinding::HardLink { inode, is_read } => {
                lock(&self.found).has_changed_link |= is_read;
                self.watcher.watch_file(path, inode, is_read);
            }
        }
    }
}
