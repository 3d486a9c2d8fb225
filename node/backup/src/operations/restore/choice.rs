//! Chooses the snapshot that a restore takes for each path.

use std::collections::BTreeMap;

use p2p_node_util::plain_text::composed;
use p2p_node_vfs::FolderFate;
use p2p_protocol::catalogue::Publication;
use rustic_core::repofile::Node;

use super::context::{BackupRestore, BackupRestoreOptions};
use crate::{
    error::{BackupError, Result},
    operations::folders::fate_of,
    repository::snapshot::{VersionSnapshot, shown},
};

pub(super) struct ChosenSnapshot<'a> {
    pub(super) snapshot: &'a VersionSnapshot,
    /// All snapshots of the same folder, oldest first.
    pub(super) folder: &'a [VersionSnapshot],
    /// The current version of the same folder in this network, if any.
    pub(super) heir: Option<Publication>,
    /// The times of the last snapshots of other folders that once had the same path.
    pub(super) namesakes: Vec<i64>,
}

impl ChosenSnapshot<'_> {
    /// Returns the latest complete snapshot up to this one, from which missing entries can be taken.
    pub(super) fn last_complete(&self) -> Option<&VersionSnapshot> {
        self.folder.iter().rfind(|it| it.tags.is_complete && it.tags.number <= self.snapshot.tags.number)
    }

    /// Ranks how well `name` matches this snapshot: 0 for its own or its folder's current name, 1 for another name that
    /// the folder has had, and `None` for no match.
    fn fit(&self, name: &str) -> Option<usize> {
        let is_it = |other: &str| composed(shown(other)) == name;
        let is_now = self.heir.as_ref().and_then(|heir| heir.name.as_deref()).is_some_and(is_it);
        [is_now || is_it(&self.snapshot.path), self.folder.iter().any(|it| is_it(&it.path))]
            .iter()
            .position(|fits| *fits)
    }
}

impl BackupRestore<'_> {
    /// Returns the snapshots to restore, sorted by path. Fails if a requested name has no snapshot.
    pub(super) fn choose(&self) -> Result<Vec<ChosenSnapshot<'_>>> {
        let snapshots = self.snapshots;
        let BackupRestoreOptions { at, only, .. } = self.options;
        let mut by_path = BTreeMap::<_, Vec<_>>::new();
        for folder in snapshots.folders.values() {
            if let Some(last) = folder.iter().rfind(|snapshot| at.is_none_or(|at| snapshot.time <= at)) {
                by_path.entry(&last.path).or_default().push(last);
            }
        }
        let mut chosen = Vec::new();
        for mut rivals in by_path.into_values() {
            // Prefer non-empty snapshots, so that a recreated folder that is still empty does not hide the old folder's
            // files.
            rivals.sort_by_key(|it| (it.size > 0, it.tags.number, it.time));
            let Some(snapshot) = rivals.pop() else { continue };
            let folder = snapshots.of_folder(&snapshot.tags.folder);
            let others =
                rivals.iter().filter(|it| it.size > 0 && it.tags.traits.content != snapshot.tags.traits.content);
            let namesakes = others.map(|it| it.time).collect();
            chosen.push(ChosenSnapshot { snapshot, folder, heir: self.heir_of(folder)?, namesakes });
        }
        let date = if at.is_some() { " up to that date" } else { "" };
        let mut wanted = Vec::new();
        for name in only.iter().map(|name| composed(name)) {
            let best = chosen.iter().filter_map(|it| it.fit(&name)).min();
            let whole = if name.contains('/') { " (only whole stored folders can be chosen)" } else { "" };
            wanted.push((best.ok_or_else(|| BackupError::NoSnapshot(format!(" of {name}{date}{whole}")))?, name));
        }
        chosen.retain(|it| only.is_empty() || wanted.iter().any(|(best, name)| it.fit(name) == Some(*best)));
        if chosen.is_empty() { Err(BackupError::NoSnapshot(date.to_owned())) } else { Ok(chosen) }
    }

    /// Returns the entry at `path` in the newest snapshot before the chosen one in which it can be found and listed.
    pub(super) fn earlier_node(&self, chosen: &ChosenSnapshot<'_>, path: &str) -> Result<Option<Node>> {
        for earlier in chosen.folder.iter().rev().filter(|it| it.tags.number < chosen.snapshot.tags.number) {
            let Some(node) = self.blobs.find(earlier.tree, &format!("{}/{path}", earlier.path))? else { continue };
            match node.subtree {
                Some(tree) if self.blobs.nodes(tree)?.is_none() => {}
                _ => return Ok(Some(node)),
            }
        }
        Ok(None)
    }

    fn heir_of(&self, folder: &[VersionSnapshot]) -> Result<Option<Publication>> {
        // Unnamed content is identified by its CID, so it can be traced even if another network wrote the snapshot.
        let is_traceable =
            |last: &&VersionSnapshot| last.tags.network == self.deps.network() || last.path.contains('/');
        let Some(last) = folder.last().filter(is_traceable).cloned() else { return Ok(None) };
        self.ask(|fs| async move {
            Ok(match fate_of(&fs, &last).await {
                FolderFate::Stored(current) if last.tags.traits.is_conflict => {
                    fs.names().others(&current).into_iter().find(|head| last.tags.traits.describes(head))
                }
                FolderFate::Stored(current) => Some(*current),
                FolderFate::Removed(_) | FolderFate::Unknown => None,
            })
        })
    }
}
