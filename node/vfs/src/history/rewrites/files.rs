//! Finds the files whose content a version has replaced. Only directories and the roots of files are read.

use std::collections::{HashMap, HashSet};

use futures::future::{join_all, try_join_all};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::{ChildLink, DiffDepth, PathChange},
};
use rand::seq::SliceRandom as _;

use crate::{
    Result,
    history::{History, is_scratch},
    names::opening::EditableTree,
    trees::{DraftNodes, TreeComparer, TreePath, roots, take_moves},
    writer::{
        side_effects::is_side_effect,
        two_way::{DescribedLink, describe_root},
    },
};

/// Maximum number of DAG nodes that one comparison reads. A larger change is judged by the part that was read, because
/// the folder's sync waits meanwhile.
const MAX_READS: usize = 1 << 14;
const CONCURRENT_READS: usize = 32;

pub(super) struct RewrittenFile {
    pub(super) path: TreePath,
    /// The id of its new content.
    content: [u8; 32],
    /// The file's root CIDs before and after the rewrite.
    pub(super) old: Cid,
    pub(super) new: Cid,
}

pub(super) fn path_hash(path: &[String]) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(path.join("/").as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the files of `old` that have different content in `new`, in random order, and stops soon after `enough`
/// files. Content that came from one of the `merged` heads is excluded, as are unreadable files.
pub(super) async fn rewritten_files(
    history: &History,
    old: &EditableTree,
    merged: &[EditableTree],
    new: &EditableTree,
    enough: usize,
) -> Vec<RewrittenFile> {
    let mut replaced = replacements(changes(history, old, new).await);
    for head in merged {
        let differing: HashSet<_> = changes(history, head, new).await.into_iter().map(|change| change.path).collect();
        replaced.retain(|change| (1..=change.path.len()).any(|end| differing.contains(&change.path[..end])));
    }
    replaced.shuffle(&mut rand::rng());
    let [before, after] = [old, new].map(|tree| history.trees().nodes(tree));
    let mut files = Vec::new();
    for batch in replaced.chunks(CONCURRENT_READS) {
        let reads: Vec<_> = batch.iter().map(|change| compare(&before, &after, change)).collect();
        files.extend(join_all(reads).await.into_iter().flatten());
        if files.len() >= enough {
            break;
        }
    }
    files
}

/// Returns the changes between two trees, ignoring temporary and side-effect files. A directory that is in only one
/// tree is not read.
async fn changes(history: &History, old: &EditableTree, new: &EditableTree) -> Vec<PathChange> {
    let [before, after] = [old, new].map(|tree| history.trees().nodes(tree));
    let mut comparer = TreeComparer::new(&before, &after);
    comparer.budget = MAX_READS;
    let mut changes = Vec::new();
    let note = |change: PathChange| {
        if !change.path.is_empty() && !is_scratch(&change.path, false) && !is_side_effect(&change.path) {
            changes.push(change);
        }
    };
    if let Err(error) = comparer.visit(roots(old.root(), new.root()), DiffDepth::Topmost, note).await {
        tracing::debug!(%error, "only a part of a version is searched for rewritten files");
    }
    changes
}

/// Returns the changes that replace one entry with another. Ransomware renames `a.jpg` to `a.jpg.locked` or to a random
/// name, so a new entry is also paired with one that was removed from the same directory.
fn replacements(mut changes: Vec<PathChange>) -> Vec<PathChange> {
    take_moves(&mut changes);
    changes.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    let mut removed: HashMap<TreePath, Vec<ChildLink>> = HashMap::new();
    for change in changes.iter().rev().filter(|change| change.new.is_none()) {
        removed.entry(change.path[..change.path.len() - 1].to_vec()).or_default().extend(change.old);
    }
    for added in changes.iter_mut().filter(|change| change.old.is_none()) {
        added.old = removed.get_mut(&added.path[..added.path.len() - 1]).and_then(Vec::pop);
    }
    changes.retain(|change| change.old.is_some() && change.new.is_some());
    changes
}

async fn compare(
    before: &DraftNodes<FetchJob>,
    after: &DraftNodes<FetchJob>,
    change: &PathChange,
) -> Option<RewrittenFile> {
    let old = content_id(before, change.old).await?;
    let content = content_id(after, change.new).await?;
    if old == content {
        return None;
    }
    Some(RewrittenFile { path: change.path.clone(), content, old: change.old?.cid, new: change.new?.cid })
}

/// Returns an id of a file's content that does not depend on its time or mode.
async fn content_id(nodes: &DraftNodes<FetchJob>, link: Option<ChildLink>) -> Option<[u8; 32]> {
    match describe_root(nodes, link?).await.ok()? {
        DescribedLink::Entry(content) => Some(content.id),
        DescribedLink::Directory(_) => None,
    }
}

/// Returns whether `version` has the new content of all these files.
pub(super) async fn has_all(history: &History, version: &Publication, files: &[&RewrittenFile]) -> Result<bool> {
    let view = history.names().view_of(version)?;
    let nodes = history.trees().nodes(view.tree());
    for file in files {
        if content_id(&nodes, view.link(&file.path).await?).await != Some(file.content) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts the files of `tree` outside `.git`, and stops soon after `enough`.
pub(super) async fn count_files(history: &History, tree: &EditableTree, enough: usize) -> Result<usize> {
    let nodes = history.trees().nodes(tree);
    let mut unread = vec![tree.root()];
    let mut files = 0;
    while files < enough && !unread.is_empty() {
        let batch = unread.split_off(unread.len().saturating_sub(CONCURRENT_READS));
        let reads: Vec<_> = batch.into_iter().map(|cid| nodes.entries(cid)).collect();
        for entries in try_join_all(reads).await? {
            match entries {
                Some(entries) => {
                    unread.extend(entries.into_iter().filter(|(name, _)| name != ".git").map(|(_, link)| link.cid));
                }
                None => files += 1,
            }
        }
    }
    Ok(files)
}
