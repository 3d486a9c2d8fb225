//! Compares two trees, fetching their nodes as needed, and distinguishes moves from other changes.

use std::{collections::HashMap, hash::Hash};

use futures::future::try_join_all;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    dag::{ChildLink, DiffDepth, PathChange, TreeDiff},
};

use super::{DraftNodes, OpenTree, TreePath, Trees};
use crate::{Result, error::FsError};

/// Maximum number of DAG nodes that a comparison reads, the same limit as for counting chunk uses.
const MAX_READS: usize = 1 << 25;

/// Compares an old and a new tree, which may have different keys. All methods are cancel-safe.
pub(crate) struct TreeComparer<'a, S> {
    pub(crate) sides: [&'a DraftNodes<S>; 2],
    /// The number of nodes that may still be read. Exceeding it fails with [`FsError::TooLarge`].
    pub(crate) budget: usize,
}

impl<'a, S: ChunkSource> TreeComparer<'a, S> {
    pub(crate) fn new(old: &'a DraftNodes<S>, new: &'a DraftNodes<S>) -> Self {
        Self { sides: [old, new], budget: MAX_READS }
    }

    /// Calls `visit` for each difference at or below the `starts`.
    pub(crate) async fn visit(
        &mut self,
        starts: Vec<PathChange>,
        depth: DiffDepth,
        mut visit: impl FnMut(PathChange),
    ) -> Result<()> {
        let (mut diff, named) = (TreeDiff::new(starts, depth), self.sides[1]);
        while let Some(wanted) = diff.wanted() {
            let wanted: Vec<_> = self
                .sides
                .iter()
                .zip(wanted)
                .flat_map(|(side, cids)| cids.into_iter().map(|cid| (*side, cid)))
                .collect();
            self.budget = self.budget.checked_sub(wanted.len()).ok_or_else(|| FsError::TooLarge(named.name.clone()))?;
            let reads: Vec<_> = wanted.iter().map(|(side, cid)| side.read(*cid)).collect();
            let chunks = try_join_all(reads).await?;
            let chunks = wanted.iter().map(|(_, cid)| *cid).zip(chunks).collect();
            named.valid(diff.advance(&chunks))?.into_iter().for_each(&mut visit);
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Returns the differences at or below the `starts`, sorted by path.
    pub(crate) async fn list(&mut self, starts: Vec<PathChange>, depth: DiffDepth) -> Result<Vec<PathChange>> {
        let mut changes = Vec::new();
        self.visit(starts, depth, |change| changes.push(change)).await?;
        changes.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(changes)
    }
}

/// Returns the `starts` argument for comparing two whole trees.
pub(crate) fn roots(old: Cid, new: Cid) -> Vec<PathChange> {
    let [old, new] = [old, new].map(|cid| Some(ChildLink { cid, tsize: 0 }));
    vec![PathChange { path: Vec::new(), old, new }]
}

/// Returns the changes from the directory `old` to `new`. No returned path is below another. Removals come first;
/// otherwise, replaying a change of only a name's Unicode form would remove the new entry. Cancel-safe.
pub async fn diff<S: ChunkSource>(nodes: &DraftNodes<S>, old: Cid, new: Cid) -> Result<Vec<PathChange>> {
    let mut changes = TreeComparer::new(nodes, nodes).list(roots(old, new), DiffDepth::Topmost).await?;
    changes.sort_by_key(|change| change.new.is_some());
    Ok(changes)
}

/// Removes from `changes` the entries that were deleted at one path and added at another, and returns those pairs of
/// paths. Among identical entries, a move that keeps the file name is preferred.
pub(crate) fn take_moves(changes: &mut Vec<PathChange>) -> Vec<(TreePath, TreePath)> {
    take_moves_by(changes, |root| root)
}

/// Like [`take_moves`], for entries whose roots have the same `identity`.
pub(crate) fn take_moves_by<K: Hash + Eq>(
    changes: &mut Vec<PathChange>,
    identity: impl Fn(Cid) -> K,
) -> Vec<(TreePath, TreePath)> {
    let mut moves = Vec::new();
    for keeps_name in [true, false] {
        let key = |change: &PathChange, link: ChildLink| {
            let name = if keeps_name { change.path.last().cloned() } else { None };
            (identity(link.cid), name)
        };
        let mut gone: HashMap<_, Vec<usize>> = HashMap::new();
        for (at, change) in changes.iter().enumerate().rev().filter(|(_, change)| change.new.is_none()) {
            change.old.into_iter().for_each(|old| gone.entry(key(change, old)).or_default().push(at));
        }
        let mut is_moved = vec![false; changes.len()];
        for (to, change) in changes.iter().enumerate().filter(|(_, change)| change.old.is_none()) {
            if let Some(from) = change.new.and_then(|new| gone.get_mut(&key(change, new))?.pop()) {
                (is_moved[from], is_moved[to]) = (true, true);
                moves.push((changes[from].path.clone(), change.path.clone()));
            }
        }
        let mut is_moved = is_moved.into_iter();
        changes.retain(|_| is_moved.next() == Some(false));
    }
    moves
}

impl Trees {
    /// Returns the highest paths at which two trees differ. They may have different keys.
    pub(crate) async fn topmost_changes(&self, old: &dyn OpenTree, new: &dyn OpenTree) -> Result<Vec<PathChange>> {
        let starts = roots(old.roots().content, new.roots().content);
        TreeComparer::new(&self.nodes(old), &self.nodes(new)).list(starts, DiffDepth::Topmost).await
    }

    /// Returns the files and links that differ between two versions with the same key, removals first. Cancel-safe.
    #[boxed]
    pub async fn changed_files(&self, old: &dyn OpenTree, new: &dyn OpenTree) -> Result<Vec<PathChange>> {
        let nodes = self.nodes(new);
        let mut changes = TreeComparer::new(&nodes, &nodes)
            .list(roots(old.roots().content, new.roots().content), DiffDepth::Files)
            .await?;
        changes.sort_by_key(|change| change.new.is_some());
        Ok(changes)
    }
}
