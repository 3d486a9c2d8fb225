//! Applies edits to a version's attribute tree, so that attributes are moved and deleted with their entry.
//!
//! A replaced file keeps its mode, owner and access control list, like a file that is overwritten on a disk. A moved
//! entry keeps its owner: if it inherits one that it would not inherit at the target, the owner is recorded on it. A
//! file without attributes that is moved over another counts as a replacement, because programs save that way.

use std::ops::Range;

use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob, FetchPurpose};
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, DirectoryEditor, EntryAttributes, OWN_ATTRIBUTES, attribute_path},
};

use super::{
    DraftNodes, EntryChange, MovedEntry, OpenTree, Placed, TreeDraft, TreeEdit, TreePath, TreeRoots, Trees, WhenTaken,
    apply_groups, join_path,
};
use crate::{Result, error::FsError};

/// Size of the smallest leaf with an owner: the flags and two ids. A leaf with only a mode is smaller, and is not read.
const MIN_OWNER_LEAF_BYTES: u64 = 9;

/// A user id and a group id.
type Owner = (u32, u32);

impl Trees {
    /// Applies one group of `edits` to the tree at `start`, or to an empty folder, and to its attribute tree.
    pub(crate) async fn edit_tree(
        &self,
        mut nodes: DraftNodes<FetchJob>,
        start: Option<TreeRoots>,
        edits: Vec<TreeEdit>,
    ) -> Result<(DraftNodes<FetchJob>, TreeRoots)> {
        let start = match start {
            Some(start) => start,
            None => nodes.write(DirectoryEditor::default()).await?.cid.into(),
        };
        let (nodes, roots, placed) =
            self.apply_edits(&nodes, start, &[edits], vec![Ok(Placed::default())], false).await?;
        placed[0].clone()?;
        Ok((nodes, roots))
    }

    /// Like [`apply_groups`], but also edits the attribute tree. A journalled write replaces a file by removing it
    /// first, which must not drop its attributes.
    pub(crate) async fn apply_edits(
        &self,
        nodes: &DraftNodes<FetchJob>,
        start: TreeRoots,
        groups: &[Vec<TreeEdit>],
        mut admitted: Vec<Result<Placed>>,
        is_journalled: bool,
    ) -> Result<(DraftNodes<FetchJob>, TreeRoots, Vec<Result<Placed>>)> {
        loop {
            let (nodes, content, placed) = apply_groups(nodes, start.content, groups, admitted).await?;
            let mut refused = Vec::new();
            let (nodes, attributes) =
                self.edit_attributes(nodes, start.attributes, (groups, &placed), is_journalled, &mut refused).await?;
            if refused.is_empty() {
                return Ok((nodes, TreeRoots { content, attributes }, placed));
            }
            admitted = placed;
            for (at, path) in refused {
                admitted[at] = Err(FsError::Changed(join_path(&nodes.name, &path)));
            }
        }
    }

    /// Applies the `groups` that succeeded according to `placed` to the attribute tree at `root`. Returns the nodes and
    /// the new root. Adds the index and path of each replayed change whose attributes conflict to `refused`.
    async fn edit_attributes(
        &self,
        mut nodes: DraftNodes<FetchJob>,
        root: Option<Cid>,
        (groups, placed): (&[Vec<TreeEdit>], &[Result<Placed>]),
        is_journalled: bool,
        refused: &mut Vec<(usize, TreePath)>,
    ) -> Result<(DraftNodes<FetchJob>, Option<Cid>)> {
        let outcomes = groups.iter().zip(placed).enumerate();
        let done = outcomes.filter_map(|(number, (group, placed))| Some((number, group, placed.as_ref().ok()?)));
        let done: Vec<_> = done.collect();
        let brings_any = done.iter().flat_map(|(_, group, _)| *group).any(|edit| match edit {
            TreeEdit::Swap(change) => change.attributes[1].is_some(),
            _ => matches!(edit, TreeEdit::Attributes { .. }),
        });
        let start = match root {
            Some(root) => root,
            None if brings_any => nodes.write(DirectoryEditor::default()).await?.cid,
            None => return Ok((nodes, None)),
        };
        let mut draft = TreeDraft::new(nodes.clone(), start);
        let edit = async {
            for (number, group, placed) in done {
                let mut moved = placed.moved.iter();
                for (at, edit) in group.iter().enumerate() {
                    if let TreeEdit::Swap(change) = edit {
                        if !Box::pin(replay(&mut draft, change, placed.was_absent)).await? {
                            refused.push((number, change.content.path.clone()));
                        }
                        continue;
                    }
                    if is_journalled
                        && let TreeEdit::Remove { path } = edit
                        && let Some(new) = arrival_at(path, &group[at + 1..], moved.as_slice())
                        && Box::pin(is_file_over_file(&mut draft, path, new)).await?
                    {
                        continue;
                    }
                    let mut replaces = false;
                    if let TreeEdit::Move { from, to, .. } = edit
                        && let Some(entry) = moved.next()
                    {
                        let is_cleared = |edit: &TreeEdit| matches!(edit, TreeEdit::Remove { path } if path == to);
                        replaces = entry.replaces || group[..at].iter().any(is_cleared);
                        let entry = MovedEntry { replaces, ..*entry };
                        match Box::pin(keep_owner(&mut draft, &attribute_path(from), &attribute_path(to), entry)).await
                        {
                            // One lost leaf must not cause the whole attribute tree to be dropped.
                            Err(why) if self.is_lost(&why) => {}
                            kept => kept?,
                        }
                    }
                    // For the last edit, use the final path, because the preceding put may have chosen a different
                    // name.
                    follow(&mut draft, edit, (at + 1 == group.len()).then_some(&placed.path[..]), replaces).await?;
                }
            }
            draft.finish().await
        };
        match edit.await {
            // An attribute tree that is already lost is dropped, so that it blocks no change.
            Err(why) if self.is_lost(&why) => Ok((nodes, None)),
            edited => edited.map(|(nodes, root)| (nodes, Some(root))),
        }
    }

    /// Returns the stored attribute subtree for the entry `from` of `source` in another tree. The subtree records the
    /// entry's inherited owner, unless `target` resolves to a tree and a path at which the entry would inherit it too.
    /// `target` is awaited only if the entry inherits an owner.
    pub(crate) async fn attributes_for_other_tree<T: OpenTree>(
        &self,
        source: &dyn OpenTree,
        from: &[String],
        target: impl Future<Output = Option<(T, TreePath)>>,
    ) -> Result<Option<ChildLink>> {
        let Some(root) = source.attribute_root() else { return Ok(None) };
        let mut draft = TreeDraft::new(self.nodes(source), root);
        let path = attribute_path(from);
        let Some(owner) = inherited_owner(&mut draft, &path, 0..path.len()).await? else {
            return draft.link(&path).await;
        };
        if let Some((tree, to)) = target.await
            && let Some(root) = tree.attribute_root()
        {
            if draft.link(&path).await?.is_none()
                && TreeDraft::new(self.nodes_for(FetchPurpose::Read, &tree), tree.roots().content)
                    .link(&to)
                    .await?
                    .is_some()
            {
                return Ok(None);
            }
            let mut other = TreeDraft::new(self.nodes(&tree), root);
            // Recording the owner is always correct, so an unreadable target is not an error.
            if inherited_owner(&mut other, &attribute_path(&to), 0..to.len()).await.unwrap_or(None) == Some(owner) {
                return draft.link(&path).await;
            }
        }
        let content = self.locate_entry(source, from).await?.link.cid;
        record_owner(&mut draft, &path, owner, content).await?;
        let (nodes, root) = draft.finish().await?;
        self.store_locally(nodes.clone(), source.origin().replicas).await?;
        TreeDraft::new(nodes, root).link(&path).await
    }

    /// Returns a stored attribute subtree with only the owner of the directory at `path` in `source`, if it has one.
    pub(crate) async fn owner_of_directory(&self, source: &dyn OpenTree, path: &[String]) -> Result<Option<ChildLink>> {
        let Some(root) = source.attribute_root() else { return Ok(None) };
        let mut nodes = self.nodes(source);
        let mut draft = TreeDraft::new(nodes.clone(), root);
        let Some(owner) = inherited_owner(&mut draft, &attribute_path(path), 0..path.len() + 1).await? else {
            return Ok(None);
        };
        let empty = nodes.write(DirectoryEditor::default()).await?.cid;
        let mut draft = TreeDraft::new(nodes, empty);
        let name = path[path.len() - 1..].to_vec();
        record_owner(&mut draft, &name, owner, empty).await?;
        let (nodes, root) = draft.finish().await?;
        self.store_locally(nodes.clone(), source.origin().replicas).await?;
        TreeDraft::new(nodes, root).link(&name).await
    }
}

/// Returns the root of the first entry that `edits` put at `path` or move there. `moved` has the entry of each move.
fn arrival_at(path: &[String], edits: &[TreeEdit], moved: &[MovedEntry]) -> Option<Cid> {
    let mut moved = moved.iter();
    edits.iter().find_map(|edit| match edit {
        TreeEdit::Put { path: to, link, .. } if to.as_slice() == path => Some(link.cid),
        TreeEdit::Move { to, .. } => moved.next().filter(|_| to.as_slice() == path).map(|entry| entry.root),
        _ => None,
    })
}

/// Returns whether `path` has the attributes of a file, and the content `new` is not a directory either.
async fn is_file_over_file(draft: &mut TreeDraft<FetchJob>, path: &[String], new: Cid) -> Result<bool> {
    let old = draft.link(&attribute_path(path)).await?;
    Ok(old.is_some_and(|old| old.cid.codec == Codec::Raw) && !draft.nodes.is_directory(new).await.unwrap_or(true))
}

/// Records the inherited owner of the `entry` at `from`, if it would inherit another at `to`.
async fn keep_owner(draft: &mut TreeDraft<FetchJob>, from: &[String], to: &[String], entry: MovedEntry) -> Result<()> {
    if entry.replaces && draft.link(from).await?.is_none() {
        return Ok(());
    }
    // The directories above both paths, starting with the root, matter only if the remaining ones differ in owner.
    let shared = 1 + from.iter().zip(to).take_while(|(from, to)| from == to).count();
    let old = inherited_owner(draft, from, shared..from.len()).await?;
    let new = inherited_owner(draft, to, shared..to.len()).await?;
    if old == new {
        return Ok(());
    }
    let above = inherited_owner(draft, from, 0..shared).await?;
    match old.or(above) {
        Some(owner) if Some(owner) != new.or(above) => record_owner(draft, from, owner, entry.root).await,
        _ => Ok(()),
    }
}

/// Returns the owner of the deepest directory above `path` that records one, among those at `depths`.
async fn inherited_owner(
    draft: &mut TreeDraft<FetchJob>,
    path: &[String],
    depths: Range<usize>,
) -> Result<Option<Owner>> {
    for depth in depths.rev() {
        if let Some(leaf) = draft.link(&own_leaf(&path[..depth])).await?
            && leaf.tsize >= MIN_OWNER_LEAF_BYTES
        {
            let chunk = draft.nodes.read(leaf.cid).await?;
            if let Some(owner) = EntryAttributes::decode(chunk.bytes()).and_then(|own| own.owner) {
                return Ok(Some(owner));
            }
        }
    }
    Ok(None)
}

/// Records `owner` for the entry at `path`, whose root is `content`, unless it records an owner already.
async fn record_owner(draft: &mut TreeDraft<FetchJob>, path: &[String], owner: Owner, content: Cid) -> Result<()> {
    let is_directory = match draft.link(path).await? {
        Some(link) => link.cid.codec != Codec::Raw,
        // Unreadable content must stay movable, and readers accept the layout of a directory for any entry.
        None => draft.nodes.is_directory(content).await.unwrap_or(true),
    };
    let path = if is_directory { own_leaf(path) } else { path.to_vec() };
    let own = match draft.link(&path).await? {
        Some(leaf) => EntryAttributes::decode(draft.nodes.read(leaf.cid).await?.bytes()),
        None => Some(EntryAttributes::default()),
    };
    // A leaf in the format of a later release, or one that would become too large, is left unchanged.
    let own = own.filter(|own| own.owner.is_none());
    let Some(bytes) = own.and_then(|own| EntryAttributes { owner: Some(owner), ..own }.encode()) else { return Ok(()) };
    let link = draft.nodes.write_leaf(bytes)?;
    let parent = TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true };
    apply_within_limits(draft, &[parent, TreeEdit::Put { path, link, taken: WhenTaken::Replace }]).await
}

/// Returns the path of the leaf that holds a directory's own attributes.
fn own_leaf(directory: &[String]) -> TreePath {
    [directory, &[OWN_ATTRIBUTES.to_owned()]].concat()
}

/// Applies `edit` to the attribute tree. `replaces` says whether it is a move to a path that was taken.
async fn follow(
    draft: &mut TreeDraft<FetchJob>,
    edit: &TreeEdit,
    placed: Option<&[String]>,
    replaces: bool,
) -> Result<()> {
    let (path, last) = match edit {
        TreeEdit::Remove { path } => (attribute_path(path), None),
        TreeEdit::Move { from, to, .. } => {
            let (from, to) = (attribute_path(from), attribute_path(to));
            if super::composed_path(&from) == super::composed_path(&to) && draft.link(&from).await?.is_some() {
                return draft.apply_all(&[TreeEdit::Move { from, to, replace: false }]).await.map(drop);
            }
            let has_any = draft.link(&from).await?.is_some();
            if replaces && !has_any {
                return Ok(());
            }
            (to.clone(), has_any.then_some(TreeEdit::Move { from, to, replace: false }))
        }
        TreeEdit::Attributes { path, link } => {
            return merge_in(draft, attribute_path(placed.unwrap_or(path)), *link).await;
        }
        _ => return Ok(()),
    };
    replace(draft, path, last).await
}

/// Replays `change` on the attribute tree. `was_absent` says whether it has created the entry in the content tree.
/// Returns `false` if this tree has changed the entry's attributes differently.
async fn replay(draft: &mut TreeDraft<FetchJob>, change: &EntryChange, was_absent: bool) -> Result<bool> {
    let (path, [old, new]) = (change.attribute_path(), change.attributes);
    if change.is_removal() {
        return replace(draft, path, None).await.map(|()| true);
    }
    // Attributes that the edit has left unchanged must not undo a change that this tree has.
    if old == new && !was_absent {
        return Ok(true);
    }
    let is_leaf = |link: Option<ChildLink>| link.is_some_and(|link| link.cid.codec == Codec::Raw);
    let here = if is_leaf(new.or(old)) { file_leaf(draft, &path).await? } else { draft.link(&path).await? };
    match new {
        _ if here == new => {}
        Some(_) if is_leaf(new) && here.is_some() && here != old && !was_absent => return Ok(false),
        Some(new) => merge_in(draft, path, new).await?,
        None if here == old => replace(draft, path, None).await?,
        None => {}
    }
    Ok(true)
}

/// Returns the leaf of the file at `path`, which may have the layout of a directory.
pub(super) async fn file_leaf<S: ChunkSource>(draft: &mut TreeDraft<S>, path: &[String]) -> Result<Option<ChildLink>> {
    match draft.link(path).await? {
        Some(link) if link.cid.codec != Codec::Raw => draft.link(&own_leaf(path)).await,
        leaf => Ok(leaf),
    }
}

/// Puts the attribute subtree `link` at `path`.
async fn merge_in(draft: &mut TreeDraft<FetchJob>, path: TreePath, link: ChildLink) -> Result<()> {
    let put = TreeEdit::Put { path: path.clone(), link, taken: WhenTaken::Merge };
    // Try a merge first, so that a merged folder keeps its existing attributes.
    if draft.link(&path).await?.is_some() && draft.apply_all(std::slice::from_ref(&put)).await.is_ok() {
        return Ok(());
    }
    replace(draft, path, Some(put)).await
}

/// Removes what is at `path`, and then applies `last`, which puts something there.
async fn replace(draft: &mut TreeDraft<FetchJob>, path: TreePath, last: Option<TreeEdit>) -> Result<()> {
    let mut edits = Vec::new();
    if draft.link(&path).await?.is_some() {
        edits.push(TreeEdit::Remove { path: path.clone() });
    }
    if let Some(last) = last {
        edits.extend([TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true }, last]);
    }
    apply_within_limits(draft, &edits).await
}

async fn apply_within_limits(draft: &mut TreeDraft<FetchJob>, edits: &[TreeEdit]) -> Result<()> {
    match draft.apply_all(edits).await {
        // Names are longer in the attribute tree. If that pushes a path over a limit, the entry gets no attributes.
        Err(FsError::NotFolder(_) | FsError::BadPath { .. }) => Ok(()),
        applied => applied.map(drop),
    }
}
