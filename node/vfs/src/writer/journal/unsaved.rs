//! Saves the files of writes that can no longer be applied to their name.
//!
//! They go into a new name, `NAME unsaved`, at the paths where the user last saw them. This happens, for example, if
//! the original name has a new encryption key, or if a folder has taken the file's place.

use std::collections::{BTreeMap, HashSet};

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::dag::ChildLink;

use super::JournalEntry;
use crate::{
    Result,
    error::FsError,
    names::notices::FsNotice,
    trees::{CopyWait, DraftNodes, TreeEdit, TreePath, WhenTaken, composed_path, join_path, numbered_name},
    writer::{Writer, side_effects::is_side_effect},
};

/// Maximum number of bytes of the original name that are used in `NAME unsaved`.
const STEM_BYTES: usize = 200;

struct WrittenFile {
    link: ChildLink,
    /// Whether the original name contains the file at this path.
    is_placed: bool,
}

/// The files that remain after a series of writes, taking their own moves and removals into account.
#[derive(Default)]
pub(super) struct WrittenFiles {
    files: BTreeMap<TreePath, WrittenFile>,
    /// The paths at which a write replaced an existing file. These are not temporary paths.
    replaced: HashSet<TreePath>,
    /// Edits that remove files which were written under a temporary path, but could not be moved to their final path.
    pub(super) leftovers: Vec<Vec<TreeEdit>>,
}

impl WrittenFiles {
    /// Tracks the effect of the next write. `is_placed` says whether it was applied to the name.
    pub(super) fn follow(&mut self, entry: &JournalEntry, is_placed: bool) {
        let is_moved =
            |path| entry.edits.iter().any(|edit| matches!(edit, TreeEdit::Move { from, .. } if from == path));
        for edit in &entry.edits {
            match edit {
                TreeEdit::Put { path, link, .. } => {
                    let old = self.files.insert(composed_path(path), WrittenFile { link: *link, is_placed });
                    // A move that adds a mode begins with a put, which hides the temporary file from the move.
                    if let Some(old) = old
                        && !is_placed
                        && is_moved(path)
                    {
                        self.note_unmoved(&composed_path(path), &old);
                    }
                }
                TreeEdit::Remove { path } => drop(self.take(path)),
                TreeEdit::Move { from, to, .. } => {
                    for (path, mut file) in self.take(from) {
                        if !is_placed {
                            self.note_unmoved(&path, &file);
                        }
                        file.is_placed &= is_placed;
                        self.files.insert([&composed_path(to), &path[from.len()..]].concat(), file);
                    }
                }
                _ => {}
            }
        }
        let replaced = entry.expects.iter().filter(|(_, before)| before.is_some());
        self.replaced.extend(replaced.map(|(path, _)| composed_path(path)));
    }

    /// Queues the removal of a `file` that could not be moved away from `path`, if that path was temporary.
    fn note_unmoved(&mut self, path: &TreePath, file: &WrittenFile) {
        if file.is_placed && !self.replaced.contains(path) {
            let expect = TreeEdit::Expect { path: path.clone(), cid: Some(file.link.cid) };
            self.leftovers.push(vec![expect, TreeEdit::Remove { path: path.clone() }]);
        }
    }

    fn take(&mut self, top: &[String]) -> Vec<(TreePath, WrittenFile)> {
        let top = composed_path(top);
        let below = self.files.range(top.clone()..).map(|(path, _)| path).take_while(|path| path.starts_with(&top));
        let paths: Vec<_> = below.cloned().collect();
        paths.iter().filter_map(|path| self.files.remove_entry(path)).collect()
    }
}

impl Writer {
    /// Publishes the `written` files that are missing from their name under a new name, and reports those whose content
    /// is lost. `sample` is any one of the writes, which all have the same key.
    pub(super) async fn save_elsewhere(&self, sample: &JournalEntry, written: &WrittenFiles) -> Result<()> {
        let JournalEntry { name, replicas, wrapped_key, .. } = sample;
        let key = wrapped_key.and_then(|wrapped| self.trees().unwrap_key(&wrapped)).map(|root| root.key);
        let nodes = self.trees().new_nodes(name, *replicas, key.clone());
        let mut in_folders = Vec::new();
        let mut flat = Vec::new();
        for (path, file) in &written.files {
            if file.is_placed || is_side_effect(path) || !self.is_stored(&nodes, path, file.link, *replicas).await? {
                continue;
            }
            let (above, file_name) = path.split_at(path.len().saturating_sub(1));
            let put =
                |path: &[String]| TreeEdit::Put { path: path.to_vec(), link: file.link, taken: WhenTaken::KeepBoth };
            in_folders.extend([TreeEdit::MakeDirectory { path: above.to_vec(), parents: true }, put(path)]);
            flat.push(put(file_name));
        }
        if flat.is_empty() {
            return Ok(());
        }
        let wanted = format!("{} unsaved", &name[..name.floor_char_boundary(STEM_BYTES)]);
        let mut names = std::iter::once(wanted.clone()).chain((2..).map(|number| numbered_name(&wanted, number)));
        let saved_as = names.find(|name| self.deps.catalogue.by_name(name).is_empty()).unwrap_or_default();
        match self.create_with_key(saved_as.clone(), *replicas, key.clone(), in_folders).await {
            // Fall back to a flat layout, in which no path is too long or collides with another.
            Err(FsError::NotFolder(_) | FsError::BadPath { .. }) => {
                self.create_with_key(saved_as.clone(), *replicas, key, flat).await?
            }
            created => created?,
        };
        Ok(self.names().give_notice(FsNotice::Unsaved { name: name.clone(), saved_as }).await?)
    }

    /// Returns whether the content that was written to `path` is complete, and records a notice if it is lost.
    pub(crate) async fn is_stored(
        &self,
        nodes: &DraftNodes<FetchJob>,
        path: &[String],
        link: ChildLink,
        replicas: u8,
    ) -> Result<bool> {
        let is_stored = self.is_confirmed(nodes, link, replicas).await?;
        if !is_stored {
            let path = join_path(&nodes.name, path);
            self.names().give_notice(FsNotice::Lost { name: nodes.name.clone(), path, at: self.names().now() }).await?;
        }
        Ok(is_stored)
    }

    /// Confirms the copies of everything below `link`. Returns `false` if a chunk is lost.
    pub(crate) async fn is_confirmed(
        &self,
        nodes: &DraftNodes<FetchJob>,
        link: ChildLink,
        replicas: u8,
    ) -> Result<bool> {
        let job = self.trees().begin_job(CopyWait::default().replication(replicas)).await?;
        self.lend_reserve(&nodes.name, &job).await;
        match self.trees().confirm_in(nodes, link, &job).await {
            Err(why) if self.trees().is_lost(&why) => return Ok(false),
            confirmed => confirmed?,
        }
        job.finish().await?;
        Ok(true)
    }
}
