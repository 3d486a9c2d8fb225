//! Tells the walk of a synced folder where to look, and gives it the previous version for everything else.

use std::{
    collections::{BTreeSet, HashSet},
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
    scanner::FolderFilter,
};
use p2p_node_fs::{
    Fs, FsError, View,
    tree::{EditableTree, TreePath},
};
use p2p_node_platform::FileStatus;
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink},
};

use crate::sync::{
    busy::{BusyFiles, MAX_DISTRUSTED_BYTES},
    changes::{ChangedPaths, FolderWatcher},
    lock,
    save_watch::SaveWatch,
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
    pub(super) found: Mutex<GuideFindings>,
}

/// What a walk has told its guide.
#[derive(Default, Debug)]
pub(super) struct GuideFindings {
    /// The files that the next round must look at, and until when they may be postponed.
    pub(super) postponed: BusyFiles,
    pub(super) repositories: BTreeSet<TreePath>,
    /// Whether a file with several names has changed.
    pub(super) has_changed_link: bool,
}

fn owned(path: &[&str]) -> TreePath {
    path.iter().map(|&name| name.to_owned()).collect()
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
        let Some(before) = self.postponed_before.as_ref().filter(|_| !found.is_new) else { return FileAdvice::Read };
        let modified = Duration::new(found.status.modified.0.max(0) as u64, found.status.modified.1);
        let is_busy = UNIX_EPOCH.elapsed().unwrap_or_default().abs_diff(modified) < BUSY;
        if is_busy && lock(&self.found).postponed.postpone(owned(path), found.status.size, before) {
            return FileAdvice::Postpone;
        }
        FileAdvice::Read
    }

    fn keeps_repositories(&self) -> bool {
        false
    }

    fn pace(&self) -> Arc<UploadPace> {
        Arc::default()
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
