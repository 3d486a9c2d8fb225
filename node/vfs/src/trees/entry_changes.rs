//! Lists what an edit has changed, in content and in attributes, so that it can be replayed on another tree.

use std::collections::{BTreeSet, HashSet};

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, DiffDepth, entry_name},
};

use super::{
    DraftNodes, EntryChange, PathChange, TreeComparer, TreeDraft, TreePath, TreeRoots, attributes::file_leaf, diff,
    roots,
};
use crate::Result;

/// Returns the changes from `old` to `new`, in the order in which to replay them. Cancel-safe.
///
/// The attributes of a changed entry, and of the directories above it, are listed even if they are unchanged, because
/// the other tree may have lost them together with the entry.
pub(crate) async fn entry_changes<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    old: TreeRoots,
    new: TreeRoots,
) -> Result<Vec<EntryChange>> {
    let mut contents = diff(nodes, old.content, new.content).await?;
    let changed = HashSet::from_iter(contents.iter().map(|change| change.path.clone()));
    // A new tree without attributes has dropped them because they were lost, which is not a change to replay.
    let attribute_roots = [new.attributes.and(old.attributes), new.attributes];
    let touched = touched_entries(nodes, attribute_roots, &changed).await?;

    let written = contents.iter().filter(|change| change.new.is_some()).map(|change| &change.path);
    let mut directories = BTreeSet::from_iter(written.flat_map(|path| (1..path.len()).map(|end| path[..end].to_vec())));
    let other_modes = TreeComparer::new(nodes, nodes).list(roots(old.content, new.content), DiffDepth::Modes).await?;
    directories.extend(other_modes.into_iter().map(|change| change.path).filter(|path| !path.is_empty()));
    let [mut old_tree, mut new_tree] = [old, new].map(|roots| TreeDraft::new(nodes.clone(), roots.content));
    for path in touched.iter().filter(|path| !changed.contains(*path)) {
        let Some(link) = new_tree.link(path).await? else { continue };
        if nodes.is_directory(link.cid).await? {
            directories.insert(path.clone());
        } else {
            contents.push(PathChange { path: path.clone(), old: Some(link), new: Some(link) });
        }
    }

    // A directory comes before its entries, which would create it without attributes.
    let mut changes = Vec::new();
    for path in directories {
        let modes = [old_tree.directory_mode(&path).await?, new_tree.directory_mode(&path).await?];
        changes.push(EntryChange { modes, ..PathChange { path, old: None, new: None }.into() });
    }
    changes.extend(contents.into_iter().map(EntryChange::from));
    let mut trees = attribute_roots.map(|root| Some(TreeDraft::new(nodes.clone(), root?)));
    for change in changes.iter_mut().filter(|change| !change.is_removal()) {
        change.attributes = match links_of(nodes, &mut trees, change).await {
            // The edit did not need these attributes, so it must not fail on a machine that cannot fetch them.
            Err(_) if !touched.contains(&change.content.path) => [None; 2],
            links => links?,
        };
    }
    changes.retain(|change| !change.is_of_directory() || change.attributes != [None; 2] || change.modes != [None; 2]);
    Ok(changes)
}

/// Returns the entries other than the root whose attributes differ between the attribute trees at `tops`. An entry in
/// `changed` stands for everything below it.
async fn touched_entries<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    tops: [Option<Cid>; 2],
    changed: &HashSet<TreePath>,
) -> Result<BTreeSet<TreePath>> {
    let [old, new] = tops.map(|root| root.map(|cid| ChildLink { cid, tsize: 0 }));
    let start = PathChange { path: Vec::new(), old, new };
    let mut pending = TreeComparer::new(nodes, nodes).list(vec![start], DiffDepth::Topmost).await?;
    let mut touched = BTreeSet::new();
    while let Some(PathChange { path: stored, old, new }) = pending.pop() {
        let path = TreePath::from_iter(stored.iter().filter_map(|name| entry_name(name)).map(str::to_owned));
        if let Some(end) = (1..=path.len()).find(|end| changed.contains(&path[..*end])) {
            touched.insert(path[..end].to_vec());
            continue;
        }
        for link in [old, new].into_iter().flatten() {
            let Some(entries) = nodes.entries(link.cid).await? else {
                touched.extend((!path.is_empty()).then(|| path.clone()));
                continue;
            };
            let child = |(name, link)| PathChange { path: [&stored[..], &[name]].concat(), old: None, new: Some(link) };
            pending.extend(entries.into_iter().map(child));
        }
    }
    Ok(touched)
}

/// Returns the links that the attribute `trees` have for the entry of `change`. A file's links are leaves in any layout,
/// so that they can be compared.
async fn links_of<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    trees: &mut [Option<TreeDraft<S>>; 2],
    change: &EntryChange,
) -> Result<[Option<ChildLink>; 2]> {
    let path = change.attribute_path();
    let mut links = [None; 2];
    for (link, tree) in links.iter_mut().zip(trees) {
        let Some(tree) = tree else { continue };
        *link = tree.link(&path).await?;
        if link.is_some_and(|link| link.cid.codec != Codec::Raw)
            && let Some(content) = change.content.new
            // Unreadable content must stay movable, and readers accept the layout of a directory for any entry.
            && !nodes.is_directory(content.cid).await.unwrap_or(true)
        {
            *link = file_leaf(tree, &path).await?;
        }
    }
    Ok(links)
}
