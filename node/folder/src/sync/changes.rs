//! Watches a folder, and collects the paths that the operating system reports as changed.

#[cfg(feature = "simulated")]
pub(super) mod barrier;

use std::{
    collections::{BTreeSet, HashSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use notify::{
    Config, ErrorKind, Event, EventKind, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher as _,
    event::{AccessKind, AccessMode, ModifyKind, RenameMode},
};
use p2p_node_content::scanner::{DATABASE_INDEX, FolderFilter, PATTERN_FILE, SYNCTHING_FILE, database_of};
use p2p_node_platform::{PolledFiles, WATCH_MISSES_OPEN_FILES, WATCHES_TREES, is_on_local_disk, watch_defect};
use p2p_node_vfs::trees::TreePath;
use tokio::{sync::Notify, time::Instant};

use super::{busy::RunningCopies, handling::HandledPaths, lock, open_writers::OpenWriters, renames::ReportedRenames};

/// Maximum number of changed paths that are tracked. If there are more, the whole folder is scanned instead.
const MAX_PATHS: usize = 4096;

/// Maximum number of hard-linked files that get their own watch. Changes to further files are found by scans.
const MAX_WATCHED_FILES: usize = 4096;

const DATABASE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The parts of a folder that may have changed, as a set of paths. Each path includes everything below it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ChangedPaths(BTreeSet<TreePath>);

impl ChangedPaths {
    pub(super) fn everything() -> Self {
        Self([Vec::new()].into())
    }

    /// Returns a set of exactly these paths, without the `MAX_PATHS` limit.
    pub(super) fn exactly(paths: impl Iterator<Item = TreePath>) -> Self {
        Self(paths.collect())
    }

    pub(super) fn is_everything(&self) -> bool {
        self.0.first().is_some_and(Vec::is_empty)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names in `directory` at or below which something has changed, or `None` if any entry may have
    /// changed.
    pub(super) fn names_in(&self, directory: &[String]) -> Option<BTreeSet<String>> {
        if self.has_ancestor_of(directory) {
            return None;
        }
        let below = self.0.range(directory.to_vec()..).take_while(|path| path.starts_with(directory));
        below.map(|path| path.get(directory.len()).cloned()).collect()
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &TreePath> {
        self.0.iter()
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.extend(other.0);
    }

    /// Returns whether a walk must visit `directory` to see all changes.
    pub(super) fn touch(&self, directory: &[&str]) -> bool {
        let directory: TreePath = directory.iter().map(|&name| name.to_owned()).collect();
        self.has_ancestor_of(&directory)
            || self.0.range(directory.clone()..).next().is_some_and(|path| path.starts_with(&directory))
    }

    pub(super) fn has_ancestor_of(&self, path: &[String]) -> bool {
        (0..path.len()).any(|end| self.0.contains(&path[..end]))
    }
}

impl Extend<TreePath> for ChangedPaths {
    fn extend<T: IntoIterator<Item = TreePath>>(&mut self, paths: T) {
        for path in paths {
            if path.is_empty() || self.0.len() >= MAX_PATHS {
                *self = Self::everything();
            }
            if self.is_everything() {
                return;
            }
            self.0.insert(path);
        }
    }
}

/// The changes reported since the last sync round began.
#[derive(Default, Debug)]
pub(super) struct PendingChanges {
    pub(super) paths: ChangedPaths,
    /// The files that a program has closed after opening them for writing. A write through a memory map raises no
    /// other event, and need not change the file's time.
    pub(super) closed: HashSet<TreePath>,
    /// When the first and the last of these changes were reported.
    pub(super) times: Option<(Instant, Instant)>,
}

/// The state that the watcher's thread shares with the folder's worker.
#[derive(Default, Debug)]
pub(super) struct ChangeInbox {
    pub(super) pending: Mutex<PendingChanges>,
    pub(super) filter: FolderFilter,
    /// Notified when the first change arrives after the worker has taken the pending changes.
    pub(super) arrived: Notify,
    /// The directories whose pattern files have had a watch event since a round last checked.
    pub(super) pattern_events: Mutex<HashSet<TreePath>>,
    pub(super) pattern_event: Notify,
    pub(super) renames: Mutex<ReportedRenames>,
    pub(super) handled: Mutex<HandledPaths>,
    pub(super) writers: OpenWriters,
    pub(super) copies: RunningCopies,
}

impl ChangeInbox {
    /// Records a watch event, unless it concerns only excluded paths.
    fn receive(&self, top: &Path, event: &Event) {
        let mut paths: Vec<_> = event.paths.iter().map(|path| changed_path(top, path)).collect();
        paths.retain(|path| !self.filter.hides(path));
        match event.kind {
            EventKind::Access(AccessKind::Close(AccessMode::Write)) => {
                paths.iter().for_each(|path| self.copies.end(path));
                lock(&self.pending).closed.extend(paths.iter().cloned());
            }
            EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)) => {
                paths.iter().for_each(|path| self.copies.end(path));
            }
            // Only Linux reports the close that must follow.
            EventKind::Modify(ModifyKind::Data(_)) if cfg!(target_os = "linux") => {
                paths.iter().for_each(|path| self.copies.note_write(path));
            }
            _ => {}
        }
        if event.kind == EventKind::Modify(ModifyKind::Name(RenameMode::Both))
            && let [from, to] = &paths[..]
        {
            lock(&self.renames).add(from, to);
        }
        for file in event.paths.iter().filter(|path| path.ends_with(PATTERN_FILE)) {
            let directory = changed_path(top, file);
            if paths.contains(&directory) {
                lock(&self.pattern_events).insert(directory);
                self.pattern_event.notify_one();
            }
        }
        if !paths.is_empty() {
            self.report(paths.clone());
            lock(&self.handled).note(event.kind, &paths);
        }
    }

    /// Reports that events may have been missed.
    pub(super) fn report_unknown(&self) {
        self.report([Vec::new()]);
        lock(&self.handled).note_written(&[]);
    }

    pub(super) fn report(&self, paths: impl IntoIterator<Item = TreePath>) {
        let (mut pending, now) = (lock(&self.pending), Instant::now());
        pending.paths.extend(paths);
        let first = pending.times.map(|(first, _)| first);
        pending.times = Some((first.unwrap_or(now), now));
        if first.is_none() {
            self.arrived.notify_one();
        }
    }
}

/// Detects commits to open databases on systems whose watches miss writes to open files. It polls the write-ahead logs
/// and journals, since every commit writes to one of them.
#[derive(Default, Debug)]
struct DatabasePoller(Mutex<PolledFiles>);

impl DatabasePoller {
    /// Starts a thread that polls until the returned poller is dropped.
    fn start(top: PathBuf, inbox: Arc<ChangeInbox>, interval: Duration) -> Arc<Self> {
        let poller = Arc::default();
        let weak: Weak<Self> = Arc::downgrade(&poller);
        let _left_to_scans = thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(interval);
                let Some(poller) = weak.upgrade() else { return };
                let paths = lock(&poller.0).poll();
                inbox.receive(&top, &Event { paths, ..Event::default() });
            }
        });
        poller
    }

    /// Begins to poll the logs and journals among `paths`. Blocks.
    fn add(&self, paths: impl IntoIterator<Item = PathBuf>) {
        for path in paths {
            // Skip the shared-memory index, because readers of the database write to it too.
            if path.to_str().is_some_and(|path| database_of(path).is_some() && !path.ends_with(DATABASE_INDEX)) {
                lock(&self.0).add(path);
            }
        }
    }

    /// Starts polling the logs and journals in `directory`, to cover databases that were opened before the watch began.
    /// Blocks.
    fn add_directory(&self, directory: &Path) {
        if let Ok(entries) = directory.read_dir() {
            self.add(entries.flatten().map(|entry| entry.path()));
        }
    }
}

/// The watches of one folder.
#[derive(Debug)]
pub(crate) struct FolderWatcher {
    /// The canonical path.
    pub(super) root: PathBuf,
    /// The inodes of the files that have a watch.
    files: Mutex<HashSet<u64>>,
    /// Whether the folder is on a local disk, so that no other machine can change it without the watches noticing.
    is_local: bool,
    /// The directories in the folder on which a local disk was mounted when they were last listed.
    local_mounts: Mutex<HashSet<TreePath>>,
    /// The watcher, or the reason why the folder cannot be watched.
    watcher: Mutex<Result<RecommendedWatcher, String>>,
    databases: Option<Arc<DatabasePoller>>,
    #[cfg(feature = "simulated")]
    barrier: barrier::WatchBarrier,
}

impl FolderWatcher {
    /// Creates a watcher that has no watches yet.
    pub(super) fn new(root: &Path, inbox: Arc<ChangeInbox>) -> Arc<Self> {
        let top = root.to_owned();
        let databases =
            WATCH_MISSES_OPEN_FILES.then(|| DatabasePoller::start(top.clone(), inbox.clone(), DATABASE_POLL_INTERVAL));
        let poller = databases.clone();
        let handler = move |event: notify::Result<Event>| match event {
            Ok(event) if !event.need_rescan() => {
                if let Some(poller) = &poller {
                    poller.add(event.paths.iter().cloned());
                }
                inbox.receive(&top, &event);
            }
            _ => inbox.report_unknown(),
        };
        #[cfg(feature = "simulated")]
        let (barrier, handler) = barrier::WatchBarrier::around(handler);
        // Without the event mask, the reads of each scan would be reported as events.
        let config = Config::default()
            .with_event_kinds(EventKindMask::CORE | EventKindMask::ACCESS_CLOSE)
            .with_follow_symlinks(false);
        let watcher =
            RecommendedWatcher::new(handler, config).map_err(|why| format!("the system cannot watch it: {why}"));
        let folder = Self {
            root: root.to_owned(),
            files: Mutex::default(),
            is_local: is_on_local_disk(root),
            local_mounts: Mutex::default(),
            watcher: Mutex::new(watcher),
            databases,
            #[cfg(feature = "simulated")]
            barrier,
        };
        let folder = Arc::new(folder);
        #[cfg(feature = "simulated")]
        barrier::register(&folder);
        folder
    }

    /// Watches a directory that is about to be listed. If the system's watch limit is reached, all of this folder's
    /// watches are released, because other programs need watches too. Blocks.
    pub(super) fn watch(&self, directory: &[&str]) {
        let path = directory.iter().fold(self.root.clone(), |path, name| path.join(name));
        if let Some(databases) = &self.databases {
            databases.add_directory(&path);
        }
        let mut watcher = lock(&self.watcher);
        let Some(active) = watcher.as_mut().ok().filter(|_| !WATCHES_TREES || directory.is_empty()) else { return };
        let mode = if WATCHES_TREES { RecursiveMode::Recursive } else { RecursiveMode::NonRecursive };
        let Err(why) = active.watch(&path, mode) else { return };
        // On Linux, other errors concern one directory, which the scans still cover.
        if matches!(why.kind, ErrorKind::MaxFilesWatch) {
            *watcher = Err("the system has too few watches (fs.inotify.max_user_watches)".to_owned());
        } else if WATCHES_TREES {
            *watcher = Err(format!("the system cannot watch it: {why}"));
        }
    }

    /// Watches a hard-linked file directly, because a watch on its directory misses writes through a link in another
    /// directory. Blocks.
    pub(super) fn watch_file(&self, file: &[&str], inode: u64, is_read: bool) {
        let mut files = lock(&self.files);
        // Watch a changed file again even if its inode is known: it may be a new file that reuses the inode of a
        // deleted file, whose watch has ended.
        if files.len() < MAX_WATCHED_FILES && files.insert(inode) || is_read && files.contains(&inode) {
            self.watch(file);
        }
    }

    /// Records whether a local disk is mounted on a directory that is about to be listed. Blocks.
    pub(super) fn note_mount(&self, directory: &TreePath, is_mount_point: bool) {
        if is_mount_point && is_on_local_disk(&self.root.join(directory.join("/"))) {
            lock(&self.local_mounts).insert(directory.clone());
        } else {
            lock(&self.local_mounts).remove(directory);
        }
    }

    /// Returns whether the watches report every change in a folder with these mount points. They report neither a
    /// change on a network share, nor that a disk is mounted again.
    pub(super) fn sees_everything(&self, mounts: &BTreeSet<TreePath>) -> bool {
        let local_mounts = lock(&self.local_mounts);
        self.is_local && mounts.iter().all(|path| path.is_empty() || local_mounts.contains(path))
    }

    /// Returns why the folder is not watched, if it is not.
    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.watcher).as_ref().err().cloned().or_else(|| watch_defect().map(str::to_owned))
    }
}

/// Returns the path, relative to `root`, that must be rescanned after a change of `path`. For a pattern file, this is
/// its directory.
pub(super) fn changed_path(root: &Path, path: &Path) -> TreePath {
    let inside = path.strip_prefix(root).into_iter().flatten();
    let mut path: TreePath = inside.map(|name| name.to_string_lossy().into_owned()).collect();
    let is_at_top = path.len() == 1;
    path.pop_if(|name| name == PATTERN_FILE || is_at_top && name == SYNCTHING_FILE);
    path
}

#[cfg(test)]
mod tests {
    use std::{fs, thread::sleep};

    use super::*;

    #[test]
    #[cfg_attr(windows, ignore = "Wine, which runs these tests, does not report all changes")]
    fn a_busy_file_that_is_excluded_is_no_change() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let top = directory.path().canonicalize()?;
        fs::create_dir(top.join("cache"))?;
        let inbox = Arc::<ChangeInbox>::default();
        inbox.filter.set_given(&["*.log".into(), "cache".into()], &top);
        let watcher = FolderWatcher::new(&top, inbox.clone());
        watcher.watch(&[]);
        watcher.watch(&["cache"]);
        for file in ["app.log", "cache/file", "letter"] {
            fs::write(top.join(file), "line")?;
        }
        // Events arrive in order, so the event for the last file proves that all earlier events have arrived.
        let deadline = Instant::now() + Duration::from_mins(1);
        while !lock(&inbox.pending).paths.touch(&["letter"]) {
            assert!(Instant::now() < deadline, "no event came: {:?}", watcher.failure());
            sleep(Duration::from_millis(5));
        }
        assert_eq!(lock(&inbox.pending).paths.0, [vec!["letter".to_owned()]].into());
        Ok(())
    }

    #[test]
    fn the_log_of_a_database_is_polled_without_any_event() -> std::io::Result<()> {
        let top = tempfile::tempdir()?;
        let names = ["letter", "a.db-shm", "a.db-wal"];
        let write_all = |text| names.iter().try_for_each(|name| fs::write(top.path().join(name), text));
        write_all("")?;
        let inbox = Arc::<ChangeInbox>::default();
        let poller = DatabasePoller::start(top.path().to_owned(), inbox.clone(), Duration::from_millis(5));
        poller.add_directory(top.path());
        write_all("commit")?;
        let deadline = Instant::now() + Duration::from_mins(1);
        while lock(&inbox.pending).paths.is_empty() {
            assert!(Instant::now() < deadline, "the commit was not noticed");
            sleep(Duration::from_millis(5));
        }
        assert_eq!(lock(&inbox.pending).paths.0, [vec!["a.db-wal".to_owned()]].into());
        Ok(())
    }

    #[test]
    fn a_walk_visits_what_is_above_and_below_a_change() {
        let mut changed = ChangedPaths::default();
        let paths = ["/top/a/b/file", "/top/c/.p2pignore"];
        changed.extend(paths.map(|path| changed_path(Path::new("/top"), Path::new(path))));
        let visited = ["a", "a/b", "a/b/file/new", "a/bb", "a/a", "b", "c", "c/d/e"]
            .map(|directory| changed.touch(&directory.split('/').collect::<Vec<_>>()));
        assert_eq!(visited, [true, true, true, false, false, false, true, true]);
        changed.extend((0..MAX_PATHS).map(|number| vec![number.to_string()]));
        assert!(changed.is_everything() && changed.touch(&["b"]));
    }
}
