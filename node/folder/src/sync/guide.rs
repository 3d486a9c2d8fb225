//! Tells the walk of a synced folder where to look, and gives it the previous version for everything else.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    ingest::{PreviousVersion, WalkGuide},
};
use p2p_node_fs::{
    Fs, View,
    tree::{EditableTree, TreePath},
};
use p2p_protocol::{Cid, catalogue::ContentKind, dag::DagLink};
use rustix::fs::Stat;
use tokio::time::Instant;

use super::{
    changes::{ChangedPaths, FolderWatcher},
    lock,
};

/// A file whose time is this near counts as being written.
const BUSY: Duration = Duration::from_millis(1500);
/// How long a file that is never quiet waits for a version. Each MiB adds a second, because it is read whole.
const PATIENCE: Duration = Duration::from_secs(60);
/// Files that can be postponed at once. Further ones are saved as they are.
const MAX_POSTPONED: usize = 4096;
/// Bytes of the paths of mount points that are remembered, which must fit into the folder's record.
const MAX_MOUNT_BYTES: usize = 16 << 10;

pub(super) const UNMOUNTED: &str = "its disk is not mounted";
const MOUNTED_OVER: &str = "another disk is mounted over it";

/// The guide of one walk.
#[derive(Debug)]
pub(super) struct RoundGuide {
    pub(super) changed: ChangedPaths,
    pub(super) watcher: Arc<FolderWatcher>,
    pub(super) resends_directories: bool,
    /// Whether mount points may come and go.
    pub(super) accepts_mounts: bool,
    pub(super) mounts: Mutex<BTreeSet<TreePath>>,
    /// Since when files have been postponed, or `None` if a user waits for this walk.
    pub(super) postponed_before: Option<HashMap<TreePath, Instant>>,
    pub(super) postponed: Mutex<HashMap<TreePath, Instant>>,
}

fn owned(path: &[&str]) -> TreePath {
    path.iter().map(|&name| name.to_owned()).collect()
}

impl WalkGuide for RoundGuide {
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
            (false, true, false) if has_space() => return Err(MOUNTED_OVER.to_owned()),
            (false, true, true) if has_space() => _ = mounts.insert(path),
            _ => {}
        }
        self.watcher.watch(directory);
        Ok(())
    }

    #[allow(clippy::unnecessary_cast)] // The widths of these fields differ between systems.
    fn postpones(&self, file: &[&str], stat: &Stat) -> bool {
        let Some(before) = &self.postponed_before else { return false };
        let modified = Duration::new(stat.st_mtime.max(0) as u64, stat.st_mtime_nsec as u32);
        if UNIX_EPOCH.elapsed().unwrap_or_default().abs_diff(modified) >= BUSY {
            return false;
        }
        let (path, mut postponed) = (owned(file), lock(&self.postponed));
        let since = before.get(&path).copied().unwrap_or_else(Instant::now);
        let waits = since.elapsed() < PATIENCE + Duration::from_secs(stat.st_size as u64 >> 20);
        waits && postponed.len() < MAX_POSTPONED && postponed.insert(path, since).is_none()
    }
}

/// Looks up links in the previous version. Their sizes and kinds are not set, because directories store neither.
pub(super) struct PreviousLinks {
    fs: Fs,
    view: Mutex<View>,
}

impl PreviousLinks {
    pub(super) fn new(fs: &Fs, tree: &EditableTree) -> Self {
        Self { fs: fs.clone(), view: View::of(fs, tree.clone()).into() }
    }

    fn view(&self) -> View {
        let mut view = lock(&self.view);
        if view.is_crowded() {
            *view = View::of(&self.fs, view.tree().clone());
        }
        view.clone()
    }
}

impl PreviousVersion for PreviousLinks {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<(DagLink, ContentKind)>, String>> {
        async move {
            let link = self.view().link(&path).await.map_err(|why| why.to_string())?;
            Ok(link.map(|link| (DagLink { cid: link.cid, size: 0, tsize: link.tsize }, ContentKind::File)))
        }
        .boxed()
    }

    fn list(&self, _: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        ready(Ok(distinct)).boxed()
    }
}
