//! Compares two trees, reading only the directories and shards that differ.

use std::collections::BTreeSet;

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, MAX_ENTRIES},
};

use super::{DraftNodes, TreePath};
use crate::Result;

/// A path at which two trees differ, and not just below it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathChange {
    /// The path.
    pub path: TreePath,
    /// What the old tree has there.
    pub old: Option<ChildLink>,
    /// What the new tree has there.
    pub new: Option<ChildLink>,
}

/// Returns the changes from the directory `old` to `new`. No path is below another. Removals come first, because
/// a name that only gets another Unicode form would remove itself otherwise. Cancel-safe.
pub(crate) async fn diff<S: ChunkSource>(nodes: &DraftNodes<S>, old: Cid, new: Cid) -> Result<Vec<PathChange>> {
    let mut changes = Vec::new();
    let mut differing = Vec::from_iter((old != new).then(|| (TreePath::new(), old, new)));
    while let Some((path, old, new)) = differing.pop() {
        let (mut before, mut after) = (nodes.open(old, &path).await?, nodes.open(new, &path).await?);
        loop {
            before.drop_shared_shards(&mut after);
            if before.unread_shards().is_empty() && after.unread_shards().is_empty() {
                break;
            }
            nodes.read_shards(&mut before, MAX_ENTRIES).await?;
            nodes.read_shards(&mut after, MAX_ENTRIES).await?;
        }
        for name in BTreeSet::from_iter(before.entries().keys().chain(after.entries().keys())) {
            let (old, new) = (before.entries().get(name).copied(), after.entries().get(name).copied());
            let path = || [&path[..], std::slice::from_ref(name)].concat();
            match old.zip(new).map(|(old, new)| (old.cid, new.cid)) {
                Some((old, new)) if old == new => {}
                Some((old, new))
                    if old.codec != Codec::Raw && nodes.is_directory(new).await? && nodes.is_directory(old).await? =>
                {
                    differing.push((path(), old, new));
                }
                _ => changes.push(PathChange { path: path(), old, new }),
            }
        }
        tokio::task::coop::consume_budget().await;
    }
    changes.sort_by_key(|change| change.new.is_some());
    Ok(changes)
}
