//! Finds what a new tree lacks of an old one.

use std::collections::{HashMap, HashSet};

use futures::future::try_join_all;
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_util::boxed;
use p2p_protocol::{Cid, dag::ChildLink};

use super::{DraftNodes, EditableTree, TreePath, diff};
use crate::{Fs, FsError, Result};

/// Nodes read at once, which hides the latency of a slow link.
const CONCURRENT_READS: usize = 64;
/// Entries at which a count gives up, as the walk for use counts does.
const MAX_VISITED: usize = 1 << 25;

/// What a new tree lacks.
#[derive(Default, Debug)]
pub struct RemovedEntries {
    /// The topmost entries that are gone, except those that are unchanged at another path.
    pub entries: Vec<(TreePath, ChildLink)>,
    /// Number of files in them whose content is not among the new files either.
    pub files: u64,
}

impl Fs {
    /// Compares `old` with the stored tree at `new`, which has the same key. Cancel-safe.
    #[boxed]
    pub async fn removed_entries(&self, old: &EditableTree, new: Cid) -> Result<RemovedEntries> {
        let nodes = self.nodes(old);
        let changes = diff(&nodes, old.root(), new).await?;
        let added: HashSet<_> = changes.iter().filter_map(|change| Some(change.new?.cid)).collect();
        let removed = changes.into_iter().filter(|change| change.new.is_none());
        let mut entries: Vec<_> = removed.filter_map(|change| Some((change.path, change.old?))).collect();
        entries.retain(|(_, link)| !added.contains(&link.cid));
        // A million vanished files take 16 MiB by the start of their hashes.
        let short = |cid: Cid| cid.hash.digest.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let mut gone: HashMap<u64, u64> = HashMap::new();
        let roots = entries.iter().map(|(_, link)| link.cid).collect();
        visit_files(&nodes, roots, |file| *gone.entry(short(file)).or_default() += 1).await?;
        if !gone.is_empty() {
            visit_files(&nodes, added.into_iter().collect(), |file| _ = gone.remove(&short(file))).await?;
        }
        Ok(RemovedEntries { entries, files: gone.values().sum() })
    }
}

/// Calls `visit` for everything at or below `unread` that is no directory.
async fn visit_files(nodes: &DraftNodes<FetchJob>, mut unread: Vec<Cid>, mut visit: impl FnMut(Cid)) -> Result<()> {
    let mut visited = 0;
    while !unread.is_empty() {
        let round = unread.split_off(unread.len().saturating_sub(CONCURRENT_READS));
        for (cid, entries) in round.iter().zip(try_join_all(round.iter().map(|cid| nodes.entries(*cid))).await?) {
            match entries {
                Some(entries) => unread.extend(entries.values().map(|link| link.cid)),
                None => visit(*cid),
            }
        }
        visited += round.len();
        if visited + unread.len() > MAX_VISITED {
            return Err(FsError::TooLarge(nodes.name.clone()));
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}
