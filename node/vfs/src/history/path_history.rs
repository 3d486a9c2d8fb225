//! Lists the changes of one path and of its former paths, from the versions of its name and from the trash.

use std::cmp::Reverse;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{ContentKind, Lineage, Publication, RoleMark},
    dag::ChildLink,
};
use tokio::time::timeout;

use super::{CONCURRENT_VERSIONS, FileChange, FileChangeKind, History, changes::COUNTING_TIME, trash_tree::TrashBatch};
use crate::{
    Result,
    error::FsError,
    names::{database::DatabaseLogs, view::FsEntry},
    trees::{TreePath, join_path},
};

/// A version in which a path changed.
#[derive(Clone, Debug)]
pub struct PathVersion {
    /// The version of the whole name.
    pub version: Publication,
    /// The path that the entry had in this version.
    pub path: TreePath,
    /// If the version has moved the entry away from the path, where to.
    pub moved_to: Option<TreePath>,
    /// How the path changed since the previous retained version.
    pub change: FileChangeKind,
    /// The entry at the path in this version, or the entry before its removal.
    pub entry: FsEntry,
}

/// What one version has at the path.
struct PathState {
    version: Publication,
    link: Option<ChildLink>,
    /// The logs, if the entry is an SQLite database. Its newest rows exist only in the logs.
    logs: DatabaseLogs,
    /// Set if the version was pruned, and only the trash has this content.
    batch: Option<TrashBatch>,
}

impl History {
    /// Returns the versions in which the path in a reference changed, newest first. If an entry was moved there, its
    /// changes under its former path are included. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no version has the path, or if a directory above it cannot be read in one.
    #[boxed]
    pub async fn path_history(&self, reference: &str) -> Result<Vec<PathVersion>> {
        let (found, path, versions) = self.find_past(reference).await?;
        let mut history = self.changes_at(&found, &path, &versions, u64::MAX).await?;
        let own_changes = history.len();
        let mut next = 0;
        while let Some(PathVersion { change, version, .. }) = history.get(next) {
            next += 1;
            let FileChangeKind::MovedFrom(former) = change else { continue };
            let mut earlier = self.changes_at(&found, former, &versions, version.version).await.unwrap_or_default();
            // Before the entry arrived at its former path, that path belonged to other entries.
            let is_arrival =
                |old: &PathVersion| matches!(old.change, FileChangeKind::Added | FileChangeKind::MovedFrom(_));
            earlier.truncate(earlier.iter().position(is_arrival).map_or(usize::MAX, |arrival| arrival + 1));
            earlier.retain(|old| history.iter().all(|known| known.version != old.version || known.path != old.path));
            history.extend(earlier);
        }
        if history.len() > own_changes {
            history[1..].sort_by_key(|change| Reverse(change.version.version));
        }
        Ok(history)
    }

    /// Returns the changes of `path` in those `versions` whose number is below `end`.
    async fn changes_at(
        &self,
        found: &Publication,
        path: &[String],
        versions: &[Publication],
        end: u64,
    ) -> Result<Vec<PathVersion>> {
        let versions = versions.iter().filter(|version| version.version < end);
        let states: Vec<_> = versions.map(|version| self.path_state(version.clone(), path)).collect();
        let mut states: Vec<_> = stream::iter(states).buffered(CONCURRENT_VERSIONS).try_collect().await?;
        // An unreachable trash must not hide the versions, so its error is deferred.
        let trash = self.add_states_from_trash(found, path, &mut states, end).await;
        let mut changed = Vec::new();
        for (at, new) in states.iter().enumerate() {
            let old = states.get(at + 1);
            let (change, described) = match (old.and_then(|old| old.link), new.link) {
                (None, Some(_)) => (FileChangeKind::Added, new),
                (Some(_), None) => (FileChangeKind::Removed, &states[at + 1]),
                (Some(old), Some(link)) if old.cid != link.cid || states[at + 1].logs != new.logs => {
                    (FileChangeKind::Changed, new)
                }
                _ => continue,
            };
            changed.push(async move {
                let entry = match &described.batch {
                    Some(batch) => batch.view.lookup(&batch.name.locate(path)).await?,
                    None => self.names().view_of(&described.version)?.lookup(path).await?,
                };
                let Some(entry) = entry else { return Ok(None) };
                let version = new.version.clone();
                let mut line = PathVersion { version, path: path.to_vec(), moved_to: None, change, entry };
                if let Some(old) = old.filter(|old| old.batch.is_none() && new.batch.is_none()) {
                    self.recognise_move(&old.version, &mut line).await;
                }
                Ok::<_, FsError>(Some(line))
            });
        }
        let changed: Vec<_> = stream::iter(changed).buffered(CONCURRENT_VERSIONS).try_collect().await?;
        if changed.is_empty() {
            trash?;
            return Err(FsError::NeverHad(join_path(found.name.as_deref().unwrap_or_default(), path)));
        }
        Ok(changed.into_iter().flatten().collect())
    }

    /// Notes in `line` whether its addition or removal since the version `old` was a move of the entry, or of a folder
    /// above it. Empty files are all alike, so they are never taken for moved.
    async fn recognise_move(&self, old: &Publication, line: &mut PathVersion) {
        let is_empty = line.entry.kind != ContentKind::Directory && line.entry.content.size == 0;
        if line.change == FileChangeKind::Changed || is_empty {
            return;
        }
        let Ok(Ok(Some(changes))) = timeout(COUNTING_TIME, self.changes_between(old, &line.version)).await else {
            return;
        };
        for FileChange { path: to, kind } in changes {
            let FileChangeKind::MovedFrom(from) = kind else { continue };
            if let Some(inside) = line.path.strip_prefix(&to[..]) {
                line.change = FileChangeKind::MovedFrom([&from, inside].concat());
            } else if let Some(inside) = line.path.strip_prefix(&from[..]) {
                line.moved_to = Some([&to, inside].concat());
            }
        }
    }

    async fn path_state(&self, version: Publication, path: &[String]) -> Result<PathState> {
        let view = self.names().view_of(&version)?;
        let link = view.link(path).await?;
        // An unreachable database log must not hide the versions.
        let logs = view.logs_of(path).await.unwrap_or_default();
        Ok(PathState { version, link, logs, batch: None })
    }

    /// Inserts into `states` the contents of `path` that are in the trash, dated by their deletion. Once a new file has
    /// the same path, no other listing shows them.
    async fn add_states_from_trash(
        &self,
        found: &Publication,
        path: &[String],
        states: &mut Vec<PathState>,
        end: u64,
    ) -> Result<()> {
        for batch in self.trash_batches(found).await? {
            let number = batch.name.version;
            if number >= end || !batch.has(path).await? {
                continue;
            }
            let link = batch.view.link(&batch.name.locate(path)).await?;
            // Machines that were apart use the same numbers, so a number alone does not identify the content.
            if states.iter().any(|state| state.version.version == number && state.link == link) {
                continue;
            }
            let version = Publication {
                version: number,
                publisher: batch.view.tree().head.publisher,
                time_milliseconds: batch.name.removed_milliseconds,
                lineage: Lineage { ancestry: batch.name.ancestry.clone(), ..RoleMark::snapshot(number).into() },
                ..found.clone()
            };
            let logs = batch.view.logs_of(&batch.name.locate(path)).await.unwrap_or_default();
            // The current version stays first, whatever its number.
            let at = (1..states.len()).find(|at| states[*at].version.version < number).unwrap_or(states.len());
            states.insert(at, PathState { version, link, logs, batch: Some(batch) });
        }
        Ok(())
    }
}
