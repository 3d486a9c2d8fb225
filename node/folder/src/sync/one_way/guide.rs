//! Tells the walk of a synced folder where to look, and gives it the previous version for everything else.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_cluster::copies::replicate::UploadPace;
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    ingest::{FileAdvice, FoundFile, PreviousEntry, PreviousVersion, WalkFinding, WalkGuide},
    scanner::{FolderFilter, companions},
};
use p2p_node_fs::{
    Fs, FsError, View,
    tree::{EditableTree, TreePath},
};
use p2p_node_platform::{FileStatus, OpenFiles};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink},
};

use crate::sync::{
    busy::{BusyFiles, BusySign, MAX_DISTRUSTED_BYTES, is_unfinished},
    changes::{ChangedPaths, FolderWatcher},
    intake::{ChangedFile, FileIntake, IntakeVerdict, SMALL_BYTES, SmallAllowance},
    lock,
    room::NO_ROOM,
    save_watch::{SaveWatch, WaitCause},
};

/// A file whose time is this near counts as being written.
const BUSY: Duration = Duration::from_millis(1500);
/// Bytes of the paths of mount points that are remembered, which must fit into the folder's record.
const MAX_MOUNT_BYTES: usize = 16 << 10;

pub(super) const UNMOUNTED: &str = "its disk is not mounted";
const MOUNTED_OVER: &str = "another disk is mounted over it";

/// The guide of one walk.
#[derive(Debug)]
pub(super) struct RoundGuide {
    pub(super) changed: ChangedPaths,
    pub(super) watcher: Arc<FolderWatcher>,
    pub(super) save_watch: Arc<Mutex<SaveWatch>>,
    pub(super) resends_directories: bool,
    /// Whether mount points may come and go.
    pub(super) accepts_mounts: bool,
    /// Whether new ones may come, because the record is from a release that saw only some kinds.
    pub(super) accepts_new_mounts: bool,
    pub(super) mounts: Mutex<BTreeSet<TreePath>>,
    pub(super) filter: FolderFilter,
    /// [`PendingChanges::closed`](crate::sync::changes::PendingChanges::closed).
    pub(super) closed: HashSet<TreePath>,
    /// Until when files may be postponed, or `None` if a user waits for this walk.
    pub(super) postponed_before: Option<BusyFiles>,
    pub(super) intake: Arc<Mutex<FileIntake>>,
    pub(super) scope: WalkScope,
    pub(super) pace: Arc<UploadPace>,
    /// Listing all processes' descriptors takes long, so it is done once.
    pub(super) open_files: Mutex<OpenFiles>,
    pub(super) found: Mutex<GuideFindings>,
}

/// Which of the changed files a walk reads.
#[derive(Debug)]
pub(super) enum WalkScope {
    All,
    /// The large ones are left to the next round.
    Small,
    /// It passes another walk, which has locked the folder's record. So only the reported paths count as changed, and
    /// these are their sizes in the previous version.
    Overtaking(HashMap<TreePath, u64>),
}

/// What a walk has told its guide.
#[derive(Default, Debug)]
pub(super) struct GuideFindings {
    /// The files that the next round must look at, and until when they may be postponed.
    pub(super) postponed: BusyFiles,
    pub(super) repositories: BTreeSet<TreePath>,
    /// Whether a file with several names has changed.
    pub(super) has_changed_link: bool,
    /// Whether it has read a changed file.
    pub(super) has_read: bool,
    /// The changed files that it has left to the next round.
    pub(super) later: ChangedPaths,
    /// The files of which [`SaveWatch`] was told, and that stay unsaved.
    pub(super) unsaved: HashSet<TreePath>,
    /// What a small round has taken on.
    pub(super) allowance: SmallAllowance,
    pub(super) read_in_passing: Vec<TreePath>,
}

fn owned(path: &[&str]) -> TreePath {
    path.iter().map(|&name| name.to_owned()).collect()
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

    fn verdict(&self, file: ChangedFile) -> IntakeVerdict {
        let intake = &mut *lock(&self.intake);
        match self.scope {
            WalkScope::All => intake.admit(file, false),
            WalkScope::Small => intake.admit(file, file.size >= SMALL_BYTES),
            WalkScope::Overtaking(_) => match intake.room.verdict(&file) {
                IntakeVerdict::Read if !lock(&self.found).allowance.take(file.size) => IntakeVerdict::Later,
                verdict => verdict,
            },
        }
    }
}

impl WalkGuide for RoundGuide {
    fn filter(&self) -> FolderFilter {
        self.filter.clone()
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
        let FileStatus { size, modified, .. } = found.status;
        let own_path = owned(path);
        let saved_size = match &self.scope {
            WalkScope::Overtaking(_) if !self.is_reported(path) => return FileAdvice::Keep,
            WalkScope::Overtaking(sizes) => sizes.get(&own_path).copied(),
            WalkScope::All | WalkScope::Small => found.saved_size,
        };
        if let Some(before) = self.postponed_before.as_ref().filter(|_| !found.is_new)
            && let Some(sign) = self.busy_sign(path, found, saved_size)
            && lock(&self.found).postponed.postpone(own_path.clone(), size, sign, before)
        {
            return FileAdvice::Postpone;
        }
        let stamp = (modified.0 as u64) << 32 | u64::from(modified.1);
        let verdict = self.verdict(ChangedFile::new(path, size, saved_size, stamp));
        let findings = &mut *lock(&self.found);
        let (advice, cause) = match verdict {
            IntakeVerdict::Read => {
                findings.has_read = true;
                if matches!(self.scope, WalkScope::Overtaking(_)) {
                    findings.read_in_passing.push(own_path.clone());
                }
                (FileAdvice::Read, WaitCause::Sending)
            }
            IntakeVerdict::Later => {
                findings.later.extend([own_path.clone()]);
                if let Some(before) = &self.postponed_before {
                    findings.postponed.keep_due(&own_path, before);
                }
                (FileAdvice::Keep, WaitCause::Sending)
            }
            IntakeVerdict::NoRoom => (FileAdvice::Refuse(NO_ROOM), WaitCause::NoRoom),
        };
        if lock(&self.save_watch).note_unsaved(own_path.clone(), cause) && advice != FileAdvice::Read {
            findings.unsaved.insert(own_path);
        }
        advice
    }

    fn keeps_repositories(&self) -> bool {
        matches!(self.scope, WalkScope::Overtaking(_))
    }

    fn pace(&self) -> Arc<UploadPace> {
        self.pace.clone()
    }

    fn distrusts(&self, file: &[&str], status: &FileStatus) -> bool {
        !self.closed.is_empty() && status.size <= MAX_DISTRUSTED_BYTES && self.closed.contains(&owned(file))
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

/// Looks up links in the previous version. Their sizes and kinds are not set, because directories store neither.
pub(super) struct PreviousLinks {
    fs: Fs,
    content: Mutex<View>,
    attributes: Option<Mutex<View>>,
}

impl PreviousLinks {
    pub(super) fn new(fs: &Fs, tree: &EditableTree) -> Self {
        let attributes = View::of_attributes(fs, tree.clone()).map(Mutex::new);
        Self { fs: fs.clone(), content: View::of(fs, tree.clone()).into(), attributes }
    }

    /// Returns the bytes of the file at `path`, if there is one.
    pub(super) async fn size(&self, path: &[String]) -> Result<Option<u64>, FsError> {
        let view = uncrowded(&self.content, |tree| Some(View::of(&self.fs, tree)));
        Ok(view.lookup(path).await?.filter(|entry| entry.kind == ContentKind::File).map(|entry| entry.content.size))
    }

    /// Returns the part of the attribute tree for the entry at `path`.
    pub(super) async fn attributes(&self, path: &[String]) -> Result<Option<ChildLink>, FsError> {
        let Some(view) = &self.attributes else { return Ok(None) };
        let view = uncrowded(view, |tree| View::of_attributes(&self.fs, tree));
        view.link(&p2p_protocol::dag::attribute_path(path)).await
    }
}

fn uncrowded(view: &Mutex<View>, open: impl FnOnce(EditableTree) -> Option<View>) -> View {
    let mut view = lock(view);
    if view.is_crowded()
        && let Some(fresh) = open(view.tree().clone())
    {
        *view = fresh;
    }
    view.clone()
}

impl PreviousVersion for PreviousLinks {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        let entry = async move {
            let view = uncrowded(&self.content, |tree| Some(View::of(&self.fs, tree)));
            let Some(ChildLink { cid, tsize }) = view.link(&path).await? else { return Ok(None) };
            let (link, attributes) = (DagLink { cid, size: 0, tsize }, self.attributes(&path).await?);
            Ok(Some(PreviousEntry { link, kind: ContentKind::File, attributes }))
        };
        entry.map(|entry: Result<_, FsError>| entry.map_err(|why| why.to_string())).boxed()
    }

    fn list(&self, _: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        ready(Ok(distinct)).boxed()
    }
}
