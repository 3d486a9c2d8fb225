//! Lists and counts the files in which two versions differ.

use std::{cmp::Reverse, time::Duration};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::Publication,
    dag::{ChildLink, DagProfile, DiffDepth, PathChange},
};
use tokio::time::{Instant, timeout_at};

use super::{CONCURRENT_VERSIONS, History, moves::MoveKeys};
use crate::{
    Result,
    error::FsError,
    trees::{DraftNodes, TreeComparer, TreePath, roots, take_moves, take_moves_by},
};

/// Limits on counting changes: the DAG nodes read per version, and the total time for all versions. A list of versions
/// must not wait for an offline machine or a large tree.
pub(super) const MAX_COUNTING_READS: usize = 4096;
pub(super) const COUNTING_TIME: Duration = Duration::from_secs(2);

/// The most added or removed files whose roots are read, to find moves that have changed a mode or a time.
pub(super) const MAX_COMPARED_FILES: usize = 256;

/// What happened to a path.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names document the variants")]
pub enum FileChangeKind {
    Added,
    Changed,
    Removed,
    MovedFrom(TreePath),
}

/// A file, link or empty folder in which two trees differ, or a folder that has only moved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileChange {
    /// Its path below the compared roots.
    pub path: TreePath,
    /// What happened to it.
    pub kind: FileChangeKind,
}

/// The numbers of [`FileChange`]s by their kind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[expect(missing_docs, reason = "the names document the fields")]
pub struct ChangeCounts {
    pub added: u64,
    pub changed: u64,
    pub removed: u64,
    pub moved: u64,
}

/// Returns the changes at or below the `starts`, sorted by path.
async fn file_changes(comparer: &mut TreeComparer<'_, FetchJob>, starts: Vec<PathChange>) -> Result<Vec<FileChange>> {
    let mut topmost = comparer.list(starts, DiffDepth::Topmost).await?;
    let mut moves = take_moves(&mut topmost);
    let mut files = comparer.list(topmost, DiffDepth::Leaves).await?;
    moves.extend(take_moves(&mut files));
    let removed = Vec::from_iter(files.iter().filter(|change| change.new.is_none()).filter_map(|change| change.old));
    let added = Vec::from_iter(files.iter().filter(|change| change.old.is_none()).filter_map(|change| change.new));
    if [&removed, &added].iter().all(|links| (1..=MAX_COMPARED_FILES).contains(&links.len())) {
        let mut keys = MoveKeys::default();
        for (nodes, links) in comparer.sides.into_iter().zip([removed, added]) {
            let _listed_as_not_moved = keys.read(nodes, links).await;
        }
        moves.extend(take_moves_by(&mut files, |root| keys.of(root)));
    }
    let moves = moves.into_iter().map(|(from, path)| FileChange { path, kind: FileChangeKind::MovedFrom(from) });
    let others = files.into_iter().map(|PathChange { path, old, new }| match (old, new) {
        (None, _) => FileChange { path, kind: FileChangeKind::Added },
        (_, None) => FileChange { path, kind: FileChangeKind::Removed },
        _ => FileChange { path, kind: FileChangeKind::Changed },
    });
    let mut changes: Vec<_> = moves.chain(others).collect();
    changes.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(changes)
}

impl History {
    /// Compares two references. Without `new`, `old` is compared with the same path in the current version of its name.
    /// One of the two paths need not exist. Returns the name of what was compared, and the changes. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a reference is unknown, or a directory that differs cannot be read.
    #[boxed]
    pub async fn diff(&self, old: &str, new: Option<String>) -> Result<(String, Vec<FileChange>)> {
        let new = match new {
            Some(new) => match (self.names().find_version(old), self.names().find_version(&new)) {
                // If only `old` has a path, and `new` is another version of the same name, use that path for both.
                (Ok((before, path)), Ok((after, own))) if own.is_empty() && before.subject() == after.subject() => {
                    crate::trees::join_path(&new, &path)
                }
                _ => new,
            },
            None => {
                let (_, path, versions) = self.find_past(old).await.map_err(|why| match why {
                    FsError::Read(ReadError::FreshRoot(cid)) => FsError::NoCurrent(cid),
                    why => why,
                })?;
                let current = versions.first().ok_or_else(|| FsError::NotFound(old.to_owned()))?;
                crate::trees::join_path(&self.names().exact_reference(current), &path)
            }
        };
        let is_absent = |why: &ReadError| matches!(why, ReadError::NoEntry { .. } | ReadError::InFile { .. });
        let resolve =
            async |reference: &str| self.deps.inspect.resolve(&self.prepare_reference(reference, false).await?).await;
        let (before, after) = match (resolve(old).await, resolve(&new).await) {
            (Ok(before), Ok(after)) => (Some(before), Some(after)),
            (Err(why), Ok(after)) if is_absent(&why) => (None, Some(after)),
            (Ok(before), Err(why)) if is_absent(&why) => (Some(before), None),
            (Err(why), _) | (_, Err(why)) => return Err(why.into()),
        };
        let link = |side: &Option<_>| {
            side.as_ref()
                .map(|node: &p2p_node_content::inspect::ResolvedNode| ChildLink { cid: *node.chunk.cid(), tsize: 0 })
        };
        let start = PathChange { path: Vec::new(), old: link(&before), new: link(&after) };
        let Some(named) = after.as_ref().or(before.as_ref()) else { return Ok(Default::default()) };
        let [before, after] = [(&before, old), (&after, &new)].map(|(side, reference)| {
            DraftNodes::new(side.as_ref().unwrap_or(named).source.clone(), reference, DagProfile::STANDARD, None)
        });
        Ok((named.label.clone(), file_changes(&mut TreeComparer::new(&before, &after), vec![start]).await?))
    }

    /// Counts the changes that each of `versions`, given newest first, made to its predecessor. The count is `None` for
    /// the oldest version, and where counting would take too long.
    #[boxed]
    pub async fn count_changes(&self, versions: &[Publication]) -> Vec<Option<ChangeCounts>> {
        let deadline = Instant::now() + COUNTING_TIME;
        let count = |at: usize| async move {
            let (new, mut earlier) = (&versions[at], versions[at + 1..].iter().filter(|old| old.is_content()));
            // Skip intervening versions that another machine may have made while the two were disconnected.
            let old = earlier.find(|old| new.continues(old) || old.publisher == new.publisher);
            timeout_at(deadline, self.count_between(old.filter(|_| Instant::now() < deadline)?, new))
                .await
                .ok()?
                .ok()?
        };
        let counts: Vec<_> = (0..versions.len()).map(count).collect();
        stream::iter(counts).buffered(CONCURRENT_VERSIONS).collect().await
    }

    async fn count_between(&self, old: &Publication, new: &Publication) -> Result<Option<ChangeCounts>> {
        let Some(changes) = self.changes_between(old, new).await? else { return Ok(None) };
        let mut counts = ChangeCounts::default();
        for change in changes {
            *match change.kind {
                FileChangeKind::Added => &mut counts.added,
                FileChangeKind::Changed => &mut counts.changed,
                FileChangeKind::Removed => &mut counts.removed,
                FileChangeKind::MovedFrom(_) => &mut counts.moved,
            } += 1;
        }
        Ok(Some(counts))
    }

    /// Returns the changes from `old` to `new`, or `None` if they cannot be compared. Fails if there are very many.
    pub(super) async fn changes_between(
        &self,
        old: &Publication,
        new: &Publication,
    ) -> Result<Option<Vec<FileChange>>> {
        let old = self.names().open_version(old.clone())?;
        let new = self.names().open_version(new.clone())?;
        // With a different key every file has a different CID.
        if !new.head.is_content() || old.content_key() != new.content_key() {
            return Ok(None);
        }
        let before = self.trees().nodes(&old);
        let after = self.trees().nodes(&new);
        let mut comparer = TreeComparer::new(&before, &after);
        comparer.budget = MAX_COUNTING_READS;
        file_changes(&mut comparer, roots(old.root(), new.root())).await.map(Some)
    }

    /// Returns the version that a reference reads from, the path in it, and all versions of its timeline that have
    /// content, newest first.
    pub(crate) async fn find_past(&self, reference: &str) -> Result<(Publication, TreePath, Vec<Publication>)> {
        self.writer().prepare_read(reference, false).await?;
        let reference = &self.deps.inspect.disambiguate(reference).await?;
        let (version, path) =
            self.names().find_after_catalogue_sync(reference, || self.names().find_version(reference)).await?;
        let shared = self.deps.catalogue.shared(&version.subject());
        let line = shared.timeline_of(&version).ok_or_else(|| ReadError::UnknownName(reference.clone()))?;
        let mut versions = [line.versions(), &self.names().snapshots(line)].concat();
        versions.retain(|version| version.is_content() && self.names().may_see(version));
        // Sort the current version first. A head made from an outdated base can have a higher number without being its
        // successor.
        versions.sort_by_key(|version| Reverse((version == line.current(), version.version)));
        Ok((version, path, versions))
    }
}
