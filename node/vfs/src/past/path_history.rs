//! Lists the changes of one path, from the versions of its name and from the trash.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{Lineage, Publication},
    dag::ChildLink,
};

use super::{CONCURRENT_VERSIONS, FileChangeKind, trash_tree::TrashBatch};
use crate::{
    FsEntry, FsError, Past, Result,
    database::DatabaseLogs,
    tree::{TreePath, join_path},
};

/// A version in which a path changed.
#[derive(Clone, Debug)]
pub struct PathVersion {
    /// The version of the whole name.
    pub version: Publication,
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

impl Past<'_> {
    /// Returns the path in a reference, and the versions in which it changed, newest first. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no version has the path, or if a directory above it cannot be read in one.
    #[boxed]
    pub async fn path_history(&self, reference: &str) -> Result<(TreePath, Vec<PathVersion>)> {
        let (found, path, versions) = self.find_past(reference).await?;
        let states: Vec<_> = versions.into_iter().map(|version| self.path_state(version, &path)).collect();
        let mut states: Vec<_> = stream::iter(states).buffered(CONCURRENT_VERSIONS).try_collect().await?;
        // An unreachable trash must not hide the versions, so its error is deferred.
        let trash = self.add_states_from_trash(&found, &path, &mut states).await;

        let mut changed = Vec::new();
        for (at, new) in states.iter().enumerate() {
            let (change, described) = match (states.get(at + 1).and_then(|old| old.link), new.link) {
                (None, Some(_)) => (FileChangeKind::Added, new),
                (Some(_), None) => (FileChangeKind::Removed, &states[at + 1]),
                (Some(old), Some(link)) if old.cid != link.cid || states[at + 1].logs != new.logs => {
                    (FileChangeKind::Changed, new)
                }
                _ => continue,
            };
            let path = &path;
            changed.push(async move {
                let entry = match &described.batch {
                    Some(batch) => batch.view.lookup(&batch.name.locate(path)).await?,
                    None => self.fs.view_of(&described.version)?.lookup(path).await?,
                };
                Ok::<_, FsError>(entry.map(|entry| PathVersion { version: new.version.clone(), change, entry }))
            });
        }
        let changed: Vec<_> = stream::iter(changed).buffered(CONCURRENT_VERSIONS).try_collect().await?;
        if changed.is_empty() {
            trash?;
            return Err(FsError::NeverHad(join_path(found.name.as_deref().unwrap_or_default(), &path)));
        }
        Ok((path, changed.into_iter().flatten().collect()))
    }

    async fn path_state(&self, version: Publication, path: &[String]) -> Result<PathState> {
        let view = self.fs.view_of(&version)?;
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
    ) -> Result<()> {
        for batch in self.trash_batches(found).await? {
            let number = batch.name.version;
            if !batch.has(path).await? {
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
                lineage: Lineage { snapshot_of: Some(number), ..Lineage::default() },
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
