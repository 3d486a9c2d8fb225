//! What this machine leaves out of a folder. It is neither sent nor written.

use std::sync::Arc;

use p2p_node_content::ingest::{PATTERN_FILE, database_of, may_be_database};
use p2p_node_fs::tree::{TreePath, composed_path};
use p2p_node_util::lock;

use super::{OpenFolder, child_path};
use crate::sync::{changes::ChangeInbox, patterns::is_litter};

#[derive(Clone, Debug)]
pub(super) struct PathFilter {
    /// Has the patterns.
    pub(super) inbox: Arc<ChangeInbox>,
    /// Unless there are none, only these are synced, and the directories and pattern files above them. In composed form.
    pub(super) only: Vec<TreePath>,
}

impl PathFilter {
    pub(super) fn new(inbox: Arc<ChangeInbox>, only: &[TreePath]) -> Self {
        lock(&inbox.patterns).is_two_way = true;
        Self { inbox, only: only.iter().map(|path| composed_path(path)).collect() }
    }

    /// Returns whether an entry of an included directory is left out.
    pub(super) fn excludes(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let patterns = lock(&self.inbox.patterns);
        if self.only.is_empty() && patterns.is_empty() {
            return is_litter(name);
        }
        let path = child_path(directory, name);
        !self.has_chosen(&path, is_directory) || patterns.exclude_entry(&path, is_directory)
    }

    /// Returns whether an entry is left out only until the user agrees to another machine's patterns.
    pub(super) fn withholds(&self, path: &[String], is_directory: bool) -> bool {
        lock(&self.inbox.patterns).withhold(path, is_directory) && self.has_chosen(path, is_directory)
    }

    pub(super) fn has_chosen(&self, path: &[String], is_directory: bool) -> bool {
        if self.only.is_empty() {
            return true;
        }
        let path = composed_path(path);
        let is_above = |only: &TreePath| match path.split_last() {
            Some((name, directory)) if name == PATTERN_FILE => only.starts_with(directory),
            _ => is_directory && only.starts_with(&path),
        };
        self.only.iter().any(|only| path.starts_with(only) || is_above(only))
    }
}

impl OpenFolder {
    /// As [`PathFilter::excludes`], with the logs of an excluded database. SQLite would apply another machine's to it.
    pub(super) fn leaves_out(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        if self.filter.excludes(directory, name, is_directory) {
            return true;
        }
        let Some(database) = database_of(name) else { return false };
        if is_directory || !self.filter.excludes(directory, database, false) {
            return false;
        }
        let found = self.disk.open_path(directory, None).and_then(|above| above.status_of(database));
        found.is_ok_and(|found| may_be_database(&found))
    }
}
