//! Recognises a file that is renamed while it has an unsaved change, so that its saved version moves to the new path.
//!
//! Otherwise the rename would look like a deletion and a new file: a half-written file would be saved at once, and a
//! file that does not fit into the store would disappear from the current version.
//!
//! A rename is recognised only if the disk records birth times, and either Linux reported the rename or a round since
//! startup saw the file waiting under its old name. If the file is moved over a saved file, that path keeps its own
//! saved version until the change is saved.

use std::{
    collections::HashMap,
    mem,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_content::scanner::{SearchStep, search};
use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;

/// Maximum number of tracked files, and (`MAX_PATHS`) of paths per file. Earlier paths are needed until a version
/// includes the rename.
const MAX_FILES: usize = 4096;
const MAX_PATHS: usize = 4;

/// The renames that the watches have reported since a round last checked, as a map from new path to old path. They
/// reveal files that were changed and renamed before any round had postponed them.
#[derive(Clone, Default, Debug)]
pub(crate) struct ReportedRenames(HashMap<TreePath, TreePath>);

impl ReportedRenames {
    pub(super) fn add(&mut self, from: &[String], to: &[String]) {
        let first = self.0.remove(from).unwrap_or_else(|| from.to_vec());
        if self.0.len() < MAX_FILES {
            self.0.insert(to.to_vec(), first);
        }
    }

    pub(super) fn extend(&mut self, later: &Self) {
        later.0.iter().for_each(|(to, from)| self.add(from, to));
    }

    /// Returns where an entry was before it or a directory above it was renamed.
    pub(super) fn former_path(&self, path: &[String]) -> Option<TreePath> {
        (1..=path.len()).rev().find_map(|end| Some([self.0.get(&path[..end])?, &path[end..]].concat()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the files inside renamed directories that were changed at or after the Unix time `since`. Blocks.
    pub(super) fn with_changed_files(mut self, top: &Path, since: Duration) -> Self {
        for (to, from) in self.0.clone() {
            search(top, &to, |path, is_directory| {
                let status = p2p_node_platform::link_status(&top.join(path.join("/")));
                if !is_directory && status.is_ok_and(|status| status.changed.0 >= since.as_secs().cast_signed()) {
                    self.0.entry(path.to_vec()).or_insert_with(|| [&from, &path[to.len()..]].concat());
                }
                if self.0.len() < MAX_FILES { SearchStep::Enter } else { SearchStep::Found }
            });
        }
        self
    }

    pub(super) fn old_paths(&self) -> impl Iterator<Item = TreePath> {
        self.0.values().cloned()
    }

    /// Adds to `tracker` each renamed file for whose old path `saved_size` returns a size. Blocks.
    pub(super) fn track(self, top: &Path, tracker: &RenameTracker, saved_size: impl Fn(&[String]) -> Option<u64>) {
        for (to, from) in self.0 {
            let Some(saved_size) = saved_size(&from) else { continue };
            let Ok(status) = p2p_node_platform::link_status(&top.join(to.join("/"))) else { continue };
            let file = FileInFolder { top, path: &to, inode: status.id.inode };
            let Some(born) = file.birth_time() else { continue };
            if tracker.recall(file).is_none() {
                tracker.insert(file.inode, TrackedFile { paths: vec![from], saved_size, born, waits: false });
            }
        }
    }
}

/// A changed file on the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileInFolder<'a> {
    pub(super) top: &'a Path,
    pub(super) path: &'a [String],
    pub(super) inode: u64,
}

impl FileInFolder<'_> {
    /// Returns the file's birth time. An inode number alone does not identify a file, because ext4 reuses it at once.
    fn birth_time(&self) -> Option<Duration> {
        p2p_node_platform::birth_time(&self.top.join(self.path.join("/"))).filter(|time| !time.is_zero())
    }
}

/// What is known about a file that has an unsaved change.
#[derive(Clone, Debug)]
pub(super) struct TrackedFile {
    /// The paths that the file has had, newest first. Its saved version is at the first of them that exists in the
    /// store.
    pub(super) paths: Vec<TreePath>,
    pub(super) saved_size: u64,
    born: Duration,
    /// Whether the current round has left the file unread.
    waits: bool,
}

/// Tracks, by inode, the files that have a saved version and an unsaved change. Clones share the same state.
#[derive(Clone, Default, Debug)]
pub(crate) struct RenameTracker(Arc<Mutex<HashMap<u64, TrackedFile>>>);

impl RenameTracker {
    /// Returns what an earlier round recorded about a file, if the file has been renamed. Blocks.
    pub(super) fn recall(&self, file: FileInFolder<'_>) -> Option<TrackedFile> {
        let known = lock(&self.0).get(&file.inode)?.clone();
        (known.paths != [file.path] && file.birth_time() == Some(known.born)).then_some(known)
    }

    /// Notes that a round leaves a file unread. Blocks.
    pub(super) fn note_waiting(&self, file: FileInFolder<'_>, saved_size: u64) {
        let Some(born) = file.birth_time() else { return };
        let mut paths = match lock(&self.0).remove(&file.inode) {
            Some(known) if known.born == born => known.paths,
            _ => Vec::new(),
        };
        paths.retain(|path| path != file.path);
        paths.insert(0, file.path.to_vec());
        paths.truncate(MAX_PATHS);
        self.insert(file.inode, TrackedFile { paths, saved_size, born, waits: true });
    }

    fn insert(&self, inode: u64, file: TrackedFile) {
        let files = &mut *lock(&self.0);
        if files.len() < MAX_FILES {
            files.insert(inode, file);
        }
    }

    /// Forgets the files that are no longer waiting. Call it at the end of a round that has examined every waiting
    /// file.
    pub(super) fn end_round(&self) {
        lock(&self.0).retain(|_, file| mem::take(&mut file.waits));
    }
}
