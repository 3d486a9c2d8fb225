//! Finds the paths that were deleted inside a name, in its versions and in its trash.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{ContentKind, Publication},
    dag::{ChildLink, DiffDepth, PathChange},
};

use super::{
    CONCURRENT_VERSIONS, History,
    deletions::skip_moves,
    is_scratch,
    rules::{batches::BatchKind, trash::deletes_into_trash},
    trash_tree::TrashBatch,
};
use crate::{
    Result,
    error::FsError,
    names::view::{FsEntry, View},
    trees::{
        TreeComparer, TreePath, join_path,
        text_match::{fold, is_match},
    },
};

/// A path that the current version lacks.
#[derive(Clone, Debug)]
pub struct RemovedPath {
    /// The name that had it.
    pub name: String,
    /// Its path in the name.
    pub path: TreePath,
    /// The entry as it was before the deletion.
    pub entry: FsEntry,
    /// The number of the version that it would be restored from.
    pub version: u64,
    /// The reference that reads and restores it.
    pub reference: String,
    /// The time of the next known version, in Unix milliseconds.
    pub removed_milliseconds: u64,
    /// The end of its trash period. It stays restorable for longer if a retained version has it. An entry that the
    /// trash excludes is restorable only from a version.
    pub until_milliseconds: u64,
}

/// An earlier version, or the part of one that is in the trash.
pub(super) struct FormerTree {
    pub(super) view: View,
    /// The path in `view` that corresponds to the root of the name.
    root: TreePath,
    version: u64,
    /// The reference that resolves to `root`.
    pub(super) reference: String,
}

impl FormerTree {
    /// Returns the path in the view for a path in the name.
    pub(super) fn locate(&self, path: &[String]) -> TreePath {
        [&self.root[..], path].concat()
    }
}

impl History {
    pub(super) fn former_version(&self, version: &Publication) -> Result<FormerTree> {
        let reference = self.names().numbered_reference(version);
        Ok(FormerTree { view: self.names().view_of(version)?, root: Vec::new(), version: version.version, reference })
    }

    pub(super) fn former_batch(&self, current: &Publication, batch: &TrashBatch) -> FormerTree {
        let name = current.name.as_deref().unwrap_or_default();
        let version = batch.name.version;
        let writer = batch.view.tree().head.publisher;
        let mut reference = format!("{name}@{version}");
        // Machines that were disconnected from each other may have used the same version number.
        if self.deps.catalogue.current_with_name(name).iter().any(|newest| newest.publisher != writer) {
            reference = format!("{}/{reference}", self.names().machine_in_reference(&writer));
        }
        FormerTree { view: batch.view.clone(), root: batch.name.locate(&[]), version, reference }
    }

    /// Returns the deleted files and folders at or below a reference, most recently deleted first. Moved entries are
    /// not included.
    ///
    /// A deleted folder is listed as one entry, unless `text` is given: then up to `limit` entries at any depth are
    /// matched against its words. If some versions could not be read, the first error is returned with the results.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails if the name is unknown.
    #[boxed]
    pub async fn removed_paths(
        &self,
        reference: &str,
        text: Option<String>,
        limit: usize,
    ) -> Result<(Vec<RemovedPath>, Option<FsError>)> {
        let (_, top, versions) = self.find_past(reference).await?;
        let Some(current) = versions.first() else { return Ok((Vec::new(), None)) };
        let text = text.as_deref().map(fold);
        let search = RemovalSearch {
            history: self,
            current: self.names().view_of(current)?,
            top: &top,
            text: text.as_deref(),
            limit,
        };
        let (mut batches, mut failure) = match self.trash_batches(current).await {
            Ok(batches) => (batches, None),
            Err(why) => (Vec::new(), Some(why)),
        };
        batches.retain(|batch| batch.name.kind == BatchKind::Deleted);
        let mut steps = Vec::new();
        let mut waiting = batches.iter().peekable();
        for at in 1..versions.len() {
            // Prefer the trash, which records the time of a deletion. The next snapshot may be a month later.
            while let Some(batch) = waiting.next_if(|batch| batch.name.version >= versions[at].version) {
                steps.push(search.in_batch(batch).boxed());
            }
            steps.push(search.between(&versions[at..], &versions[at - 1]).boxed());
        }
        for batch in waiting {
            steps.push(search.in_batch(batch).boxed());
        }
        let mut steps = stream::iter(steps).buffered(CONCURRENT_VERSIONS);
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        while found.len() < limit
            && let Some(step) = steps.next().await
        {
            match step {
                Ok(step) => found.extend(step.into_iter().filter(|removed| seen.insert(removed.path.clone()))),
                Err(why) => failure = failure.or(Some(why)),
            }
        }
        for removed in &mut found {
            removed.correct_time(&versions, self.names().trash_period());
        }
        found.sort_by_key(|removed| Reverse(removed.removed_milliseconds));
        found.truncate(limit);
        Ok((found, failure))
    }
}

impl RemovedPath {
    /// Corrects a deletion time that a wrong clock put before the last version that had the path. The trash period is
    /// measured in running time, so it cannot have begun before that version.
    fn correct_time(&mut self, versions: &[Publication], period: Duration) {
        let earlier = versions.iter().filter(|version| version.version <= self.version);
        let times = earlier.map(|version| version.time_milliseconds).filter(|time| *time <= now_milliseconds());
        let error = times.max().unwrap_or(0).saturating_sub(self.removed_milliseconds);
        // Do not shift the end of a dropped version's grace period, which comes from this machine's clock.
        if Duration::from_millis(self.until_milliseconds.saturating_sub(self.removed_milliseconds)) <= period {
            self.until_milliseconds = self.until_milliseconds.saturating_add(error);
        }
        self.removed_milliseconds += error;
    }
}

struct RemovalSearch<'a> {
    history: &'a History,
    current: View,
    top: &'a [String],
    /// The search text, normalised with `fold`.
    text: Option<&'a str>,
    limit: usize,
}

impl RemovalSearch<'_> {
    /// Returns the paths that `new` deleted from `versions[0]`. The rest of `versions` are its predecessors, newest
    /// first.
    async fn between(&self, versions: &[Publication], new: &Publication) -> Result<Vec<RemovedPath>> {
        let Self { history, top, .. } = *self;
        let before = history.names().view_of(&versions[0])?;
        let after = history.names().view_of(new)?;
        let [old_nodes, new_nodes] = [&before, &after].map(|view| history.trees().nodes(view.tree()));
        let start = PathChange { path: top.to_vec(), old: before.link(top).await?, new: after.link(top).await? };
        let mut comparer = TreeComparer::new(&old_nodes, &new_nodes);
        let mut gone = comparer.list(vec![start], DiffDepth::Topmost).await?;
        skip_moves(&mut comparer, &mut gone).await;
        let time = new.time_milliseconds;
        let mut removed = Vec::new();
        let mut entries = Vec::new();
        for PathChange { path, old, new } in gone {
            let Some(link) = old else { continue };
            // If a file or link replaced a folder, the folder's contents count as deleted.
            if old_nodes.is_directory(link.cid).await? {
                let full = history.before_emptying(versions, &path, time).await;
                if *full != versions[0]
                    && let Some(link) = history.names().link_in(full, &path).await?
                {
                    removed.extend(self.still_absent(&history.former_version(full)?, vec![(path, link)], time).await?);
                } else {
                    entries.push((path, link));
                }
            } else if new.is_none() {
                entries.push((path, link));
            }
        }
        if !entries.is_empty() {
            removed.extend(self.still_absent(&history.former_version(&versions[0])?, entries, time).await?);
        }
        for found in &mut removed {
            if !deletes_into_trash(new) || is_scratch(&found.path, found.entry.kind == ContentKind::Directory) {
                found.until_milliseconds = time;
            }
        }
        Ok(removed)
    }

    async fn in_batch(&self, batch: &TrashBatch) -> Result<Vec<RemovedPath>> {
        let source = self.history.former_batch(&self.current.tree().head, batch);
        let entries = batch.entries(self.top).await?;
        let mut removed = self.still_absent(&source, entries, batch.name.removed_milliseconds).await?;
        for found in &mut removed {
            found.until_milliseconds = batch.dropped_until.unwrap_or(found.until_milliseconds);
        }
        Ok(removed)
    }

    /// Returns the parts of these deleted `entries` of `source` that are still missing from the current version.
    async fn still_absent(
        &self,
        source: &FormerTree,
        entries: Vec<(TreePath, ChildLink)>,
        removed_milliseconds: u64,
    ) -> Result<Vec<RemovedPath>> {
        let Self { history, top, .. } = *self;
        let [old_nodes, current_nodes] = [&source.view, &self.current].map(|view| history.trees().nodes(view.tree()));
        let mut starts = Vec::new();
        for (path, link) in entries {
            starts.push(PathChange { new: self.current.link(&path).await?, old: Some(link), path });
        }
        let mut comparer = TreeComparer::new(&old_nodes, &current_nodes);
        let mut paths = BTreeSet::new();
        for change in comparer.list(starts, DiffDepth::Topmost).await? {
            let Some(link) = change.old else { continue };
            let is_opened = change.path == top || change.new.is_some();
            if self.text.is_some() {
                // Match the entry's own name only if nothing exists at its path now.
                let first = change.path.len() + usize::from(change.new.is_some());
                let start = vec![PathChange { new: None, ..change }];
                let visit = |file: PathChange| {
                    for end in (first.max(1)..=file.path.len()).filter(|end| self.matches(&file.path[..*end])) {
                        if paths.len() < self.limit {
                            paths.insert(file.path[..end].to_vec());
                        }
                    }
                };
                comparer.visit(start, DiffDepth::Leaves, visit).await?;
            } else if is_opened && let Some(entries) = old_nodes.entries(link.cid).await? {
                paths.extend(entries.into_keys().map(|name| [&change.path[..], &[name]].concat()));
            } else if change.new.is_none() {
                paths.insert(change.path);
            }
        }
        let period = u64::try_from(history.names().trash_period().as_millis()).unwrap_or(u64::MAX);
        let mut removed = Vec::new();
        for path in paths {
            if let Some(mut entry) = source.view.lookup(&source.locate(&path)).await? {
                // Report a folder's size as the total size of its chunks, which avoids walking it.
                entry.content.size =
                    if entry.kind == ContentKind::Directory { entry.link.tsize } else { entry.content.size };
                removed.push(RemovedPath {
                    name: self.current.tree().name.clone(),
                    reference: join_path(&source.reference, &path),
                    path,
                    entry,
                    version: source.version,
                    removed_milliseconds,
                    until_milliseconds: removed_milliseconds.saturating_add(period),
                });
            }
        }
        Ok(removed)
    }

    fn matches(&self, path: &[String]) -> bool {
        let Some((name, above)) = path.split_last() else { return false };
        let folder = join_path(&self.current.tree().name, above);
        self.text.is_some_and(|text| is_match(&fold(&folder), &fold(name), text))
    }
}
