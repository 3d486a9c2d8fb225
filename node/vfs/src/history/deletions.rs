//! Determines which entries a version deleted, and which of them the trash keeps.

use std::collections::{HashMap, HashSet};

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{Publication, Timeline},
    dag::{ChildLink, DiffDepth, PathChange},
};

use super::{History, short_id};
use crate::{
    Result,
    trees::{TreeComparer, TreePath, roots, take_moves},
};

/// Deletions separated by a longer pause count as separate operations. A program removes a folder file by file, and a
/// drive or a synced folder publishes a version every few seconds while it does.
const MAX_PAUSE_MILLISECONDS: u64 = 60_000;

/// A file or a whole folder that a version deleted.
pub(super) struct Deletion {
    pub(super) path: TreePath,
    pub(super) link: ChildLink,
    /// The number of files in it that were deleted rather than moved.
    pub(super) files: u64,
}

/// Removes moves from the topmost `changes`. This includes a file that moved into a new folder, or that replaced
/// another file, as the chosen side of a conflict does.
pub(super) async fn skip_moves(comparer: &mut TreeComparer<'_, FetchJob>, changes: &mut Vec<PathChange>) {
    take_moves(changes);
    let gone = changes.iter().filter(|change| change.new.is_none()).filter_map(|change| change.old);
    let mut arrivals: HashMap<ChildLink, usize> = gone.map(|link| (link, 0)).collect();
    if arrivals.is_empty() {
        return;
    }
    let count = |file: PathChange| {
        if let Some(arrived) = file.new.and_then(|link| arrivals.get_mut(&link)) {
            *arrived += 1;
        }
    };
    let written = changes.iter().filter(|change| change.new.is_some()).cloned().collect();
    // Ignore read errors: a file not seen at a new path counts as deleted, so an unreadable folder hides no deletion.
    let _unreadable = comparer.visit(written, DiffDepth::Files, count).await;
    // If several identical files disappeared, only as many count as moved as appeared elsewhere.
    changes.retain(|change| match change.old.and_then(|link| arrivals.get_mut(&link)) {
        Some(arrived @ 1..) if change.new.is_none() => {
            *arrived -= 1;
            false
        }
        _ => true,
    });
}

impl History {
    /// Returns the entries of `old` that are missing from `new`, sorted by path.
    #[boxed]
    pub(super) async fn deletions(&self, old: &Publication, new: &Publication) -> Result<Vec<Deletion>> {
        let old = self.names().open_version(old.clone())?;
        let new = self.names().open_version(new.clone())?;
        let [before, after] = [&old, &new].map(|tree| self.trees().nodes(tree));
        let mut comparer = TreeComparer::new(&before, &after);
        let mut changes = comparer.list(roots(old.root(), new.root()), DiffDepth::Topmost).await?;
        if changes.first().is_some_and(|change| change.path.is_empty()) {
            // One of the two roots is a single file. If it replaced a folder, everything in that folder was deleted.
            let entries = before.entries(old.root()).await?.into_iter().flatten();
            changes = entries.map(|(name, link)| PathChange { path: vec![name], old: Some(link), new: None }).collect();
        }
        skip_moves(&mut comparer, &mut changes).await;
        let (changed, added): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| change.old.is_some());

        // Short ids keep this at 16 bytes per file, so that a million files fit in memory.
        let mut gone = Vec::new();
        let mut arrived = HashSet::new();
        let note = |file: PathChange| match (file.old, file.new) {
            (_, Some(new)) => _ = arrived.insert(short_id(new.cid)),
            (Some(old), None) => gone.push((changed.partition_point(|of| of.path <= file.path) - 1, short_id(old.cid))),
            (None, None) => {}
        };
        comparer.visit(changed.clone(), DiffDepth::Files, note).await?;
        if !gone.is_empty() {
            let note = |file: PathChange| arrived.extend(file.new.map(|new| short_id(new.cid)));
            comparer.visit(added, DiffDepth::Files, note).await?;
        }
        let mut counts = vec![0; changed.len()];
        for (at, content) in gone {
            counts[at] += u64::from(!arrived.contains(&content));
        }
        let deleted = changed.into_iter().zip(counts).filter(|(change, files)| *files > 0 || change.new.is_none());
        Ok(deleted
            .filter_map(|(change, files)| Some(Deletion { path: change.path, link: change.old?, files }))
            .collect())
    }

    /// Returns the topmost paths of `old` that are missing from `new`, each with its number of files. Moved files are
    /// not counted. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a directory that differs cannot be read.
    #[boxed]
    pub async fn count_deleted(&self, old: &Publication, new: &Publication) -> Result<Vec<(TreePath, u64)>> {
        let with_files = self.deletions(old, new).await?.into_iter().filter(|deletion| deletion.files > 0);
        Ok(with_files.map(|deletion| (deletion.path, deletion.files)).collect())
    }

    /// Returns the version that has the folder `path` as it was before a program began to empty it. `versions` starts
    /// with the last version that has the folder, followed by the earlier ones. The folder itself was deleted at
    /// `removed_milliseconds`.
    pub(super) async fn before_emptying<'a>(
        &self,
        versions: &'a [Publication],
        path: &[String],
        removed_milliseconds: u64,
    ) -> &'a Publication {
        let mut found = &versions[0];
        let mut next_deletion = removed_milliseconds;
        for earlier in &versions[1..] {
            // A version without a writer comes from a command, which deletes a folder in one step.
            let may_belong = found.writer_kind().is_some()
                && next_deletion.abs_diff(found.time_milliseconds) <= MAX_PAUSE_MILLISECONDS;
            if !may_belong || !matches!(self.only_deletes(earlier, found, path).await, Ok(true)) {
                break;
            }
            next_deletion = found.time_milliseconds;
            found = earlier;
        }
        found
    }

    /// Returns whether `new` deleted entries from the folder `path` of `old`, and changed nothing else in it.
    #[boxed]
    async fn only_deletes(&self, old: &Publication, new: &Publication, path: &[String]) -> Result<bool> {
        let before = self.names().view_of(old)?;
        let after = self.names().view_of(new)?;
        let start = PathChange { path: path.to_vec(), old: before.link(path).await?, new: after.link(path).await? };
        let [old_nodes, new_nodes] = [&before, &after].map(|view| self.trees().nodes(view.tree()));
        let changes = TreeComparer::new(&old_nodes, &new_nodes).list(vec![start], DiffDepth::Topmost).await?;
        Ok(!changes.is_empty() && changes.iter().all(|change| change.new.is_none()))
    }

    /// Returns the version that restoring a removed name brings back. This is its trash marker, unless the folder was
    /// first emptied through a drive, as `rm -r` and file managers do.
    #[boxed]
    pub async fn content_in_trash(&self, line: &Timeline) -> Publication {
        let mark = line.current();
        if mark.size == 0 {
            let versions: Vec<_> = line.versions().iter().filter(|of| of.is_content()).cloned().collect();
            let empty = versions.iter().take_while(|version| version.root == mark.root).count();
            if let Some(at) = empty.checked_sub(1) {
                let full = self.before_emptying(&versions[at..], &[], versions[at].time_milliseconds).await;
                if full.root != mark.root {
                    return full.clone();
                }
            }
        }
        mark.clone()
    }
}
