//! Finds where the entries in the trash went, if they were moved to another name. Such a move is stored as an addition
//! to one name and a removal from the other, and nothing links the two.

use std::collections::{HashMap, hash_map::Entry};

use futures::TryStreamExt as _;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{Publication, Timeline},
    dag::{ChildLink, DiffDepth, PathChange},
    two_way::ContentId,
};
use tokio::time::timeout;

use super::{
    History,
    changes::{COUNTING_TIME, MAX_COMPARED_FILES, MAX_COUNTING_READS},
    moves::{MoveKey, MoveKeys},
};
use crate::{
    Result,
    trees::{TreeComparer, TreePath, join_path},
};

/// The most time between the two halves of a move, in milliseconds. Two synced folders save them independently.
const MOVE_MILLISECONDS: u64 = 120_000;

/// An entry that was removed from a name, or a whole name that was.
#[derive(Clone, Debug)]
pub struct RemovedEntry {
    /// The name that had it.
    pub name: String,
    /// Its root or, for a file, the CID of its bytes.
    pub content: Cid,
    /// When it was removed, in Unix milliseconds.
    pub milliseconds: u64,
}

impl History {
    /// Returns the name that a removed name was renamed to. A limited login learns of no other names.
    pub fn new_name_of(&self, line: &Timeline) -> Option<String> {
        if self.names().is_limited() { None } else { self.deps.catalogue.rename_of(line).map(|note| note.label) }
    }

    /// Returns for each entry the reference at which the same content arrived in another name at the time of its
    /// removal, if it is still there. The search is brief, and what it does not find counts as deleted.
    #[boxed]
    pub async fn destinations(&self, removed: &[RemovedEntry]) -> Vec<Option<String>> {
        let mut found = vec![None; removed.len()];
        if self.names().is_limited() {
            return found;
        }
        let Some(first) = removed.iter().map(|entry| entry.milliseconds).min() else { return found };
        let search = async {
            let mut names = self.writer().list_names().await;
            while let Ok(Some(current)) = names.try_next().await {
                if current.time_milliseconds.saturating_add(MOVE_MILLISECONDS) >= first {
                    let _unreadable = self.find_arrivals(&current, removed, &mut found).await;
                }
            }
        };
        let _unfinished = timeout(COUNTING_TIME, search).await;
        found
    }

    async fn find_arrivals(
        &self,
        current: &Publication,
        removed: &[RemovedEntry],
        found: &mut [Option<String>],
    ) -> Result<()> {
        let shared = self.deps.catalogue.shared(&current.subject());
        let (Some(name), Some(line)) = (&current.name, shared.timeline_of(current)) else { return Ok(()) };
        let mut versions = [line.versions(), &self.names().snapshots(line)].concat();
        versions.retain(Publication::is_content);
        versions.sort_by_key(|version| version.version);
        let view = self.names().view_of(current)?;
        let mut arrivals = HashMap::new();
        for (entry, found) in removed.iter().zip(found).filter(|(entry, _)| entry.name != *name) {
            let Some((old, new)) = versions_around(&versions, entry.milliseconds) else { continue };
            let step = (old.map(Publication::version_key), new.version_key());
            let arrived = match arrivals.entry(step) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new_step) => new_step.insert(self.arrivals_between(old, new).await?),
            };
            let digest = entry.content.hash.digest;
            if let Some(path) = arrived.get(&digest)
                && let Some(now) = view.lookup(path).await?
                && [now.link.cid, now.content.cid].iter().any(|cid| cid.hash.digest == digest)
                && view.has_content(path).await?
            {
                *found = Some(join_path(name, path));
            }
        }
        Ok(())
    }

    /// Returns the paths that `new` has and `old` lacks, by the digests of their roots and of their bytes.
    async fn arrivals_between(
        &self,
        old: Option<&Publication>,
        new: &Publication,
    ) -> Result<HashMap<ContentId, TreePath>> {
        let after = self.names().open_version(new.clone())?;
        let before = self.names().open_version(old.unwrap_or(new).clone())?;
        let link = |cid| ChildLink { cid, tsize: 0 };
        let start =
            PathChange { path: Vec::new(), old: old.map(|_| link(before.root())), new: Some(link(after.root())) };
        let nodes = [&before, &after].map(|tree| self.trees().nodes(tree));
        let mut comparer = TreeComparer::new(&nodes[0], &nodes[1]);
        comparer.budget = MAX_COUNTING_READS;
        let mut added = comparer.list(vec![start], DiffDepth::Topmost).await?;
        added.retain(|change| change.old.is_none());
        let inside = comparer.list(added.clone(), DiffDepth::Files).await.unwrap_or_default();
        let mut keys = MoveKeys::default();
        keys.read(&nodes[1], inside.iter().filter_map(|change| change.new).take(MAX_COMPARED_FILES).collect()).await?;
        let mut paths = HashMap::new();
        for PathChange { path, new, .. } in inside.into_iter().chain(added) {
            let Some(link) = new else { continue };
            if let MoveKey::Content(id) = keys.of(link.cid) {
                paths.insert(id, path.clone());
            }
            paths.insert(link.cid.hash.digest, path);
        }
        Ok(paths)
    }
}

/// Returns the two of `versions`, oldest first, between which a move at this time would have arrived. The first is
/// `None` if the name may have begun with the move.
fn versions_around(versions: &[Publication], milliseconds: u64) -> Option<(Option<&Publication>, &Publication)> {
    let first =
        versions.iter().position(|of| of.time_milliseconds.saturating_add(MOVE_MILLISECONDS) >= milliseconds)?;
    let old = versions[..first].last();
    let is_in_time = |of: &&Publication| of.time_milliseconds <= milliseconds.saturating_add(MOVE_MILLISECONDS);
    match versions[first..].iter().take_while(is_in_time).last() {
        // A name that begins earlier than the move may have had the content from the start.
        Some(new) if old.is_none() && new.version > 1 => Some((Some(&versions[0]), new)),
        Some(new) => Some((old, new)),
        // The version of the move may have been pruned.
        None => old.filter(|old| old.version + 1 < versions[first].version).map(|old| (Some(old), &versions[first])),
    }
}
