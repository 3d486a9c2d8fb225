//! Applies edits to a version's attribute tree, so that attributes are moved and deleted with their entry.
//!
//! A replaced file keeps its mode, owner and access control list, like a file that is overwritten on a disk. A file
//! that inherits its owner from its directory takes the owner of the new directory when an edit moves it.

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid,
    dag::{DirectoryEditor, PathChange, attribute_path},
};

use super::{DraftNodes, Placed, TreeDraft, TreeEdit, TreeRoots, WhenTaken, apply_groups};
use crate::{Fs, FsError, Result};

impl Fs {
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
        let groups = [edits];
        let (nodes, content, placed) =
            apply_groups(&nodes, start.content, &groups, vec![Ok(Placed::default())]).await?;
        placed[0].clone()?;
        let (nodes, attributes) = self.edit_attributes(nodes, start.attributes, &groups, &placed).await?;
        Ok((nodes, TreeRoots { content, attributes }))
    }

    /// Applies the `groups` that succeeded according to `placed` to the attribute tree at `root`. Returns the nodes and
    /// the new root.
    pub(crate) async fn edit_attributes(
        &self,
        mut nodes: DraftNodes<FetchJob>,
        root: Option<Cid>,
        groups: &[Vec<TreeEdit>],
        placed: &[Result<Placed>],
    ) -> Result<(DraftNodes<FetchJob>, Option<Cid>)> {
        let done = groups.iter().zip(placed).filter_map(|(group, placed)| Some((group, placed.as_ref().ok()?)));
        let done: Vec<_> = done.collect();
        let brings_any =
            done.iter().any(|(group, _)| group.iter().any(|edit| matches!(edit, TreeEdit::Attributes { .. })));
        let start = match root {
            Some(root) => root,
            None if brings_any => nodes.write(DirectoryEditor::default()).await?.cid,
            None => return Ok((nodes, None)),
        };
        let mut draft = TreeDraft::new(nodes.clone(), start);
        let edit = async {
            for (group, placed) in done {
                for (at, edit) in group.iter().enumerate() {
                    // For the last edit, use the final path, because the preceding put may have chosen a different
                    // name.
                    follow(&mut draft, edit, (at + 1 == group.len()).then_some(&placed.path[..])).await?;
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
}

async fn follow(draft: &mut TreeDraft<FetchJob>, edit: &TreeEdit, placed: Option<&[String]>) -> Result<()> {
    let (path, last) = match edit {
        TreeEdit::Remove { path } | TreeEdit::Swap(PathChange { path, new: None, .. }) => (attribute_path(path), None),
        TreeEdit::Move { from, to, replace } => {
            let (from, to) = (attribute_path(from), attribute_path(to));
            if super::composed_path(&from) == super::composed_path(&to) && draft.link(&from).await?.is_some() {
                return draft.apply_all(&[TreeEdit::Move { from, to, replace: false }]).await.map(drop);
            }
            let has_any = draft.link(&from).await?.is_some();
            if *replace && !has_any {
                return Ok(());
            }
            (to.clone(), has_any.then_some(TreeEdit::Move { from, to, replace: false }))
        }
        TreeEdit::Attributes { path, link } => {
            let path = attribute_path(placed.unwrap_or(path));
            let put = TreeEdit::Put { path: path.clone(), link: *link, taken: WhenTaken::Merge };
            // Try a merge first, so that a merged folder keeps its existing attributes.
            if draft.link(&path).await?.is_some() && draft.apply_all(std::slice::from_ref(&put)).await.is_ok() {
                return Ok(());
            }
            (path, Some(put))
        }
        _ => return Ok(()),
    };
    let mut edits = Vec::new();
    if draft.link(&path).await?.is_some() {
        edits.push(TreeEdit::Remove { path: path.clone() });
    }
    if let Some(last) = last {
        edits.extend([TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true }, last]);
    }
    match draft.apply_all(&edits).await {
        // Names are longer in the attribute tree. If that pushes a path over a limit, the entry gets no attributes.
        Err(FsError::NotFolder(_) | FsError::BadPath { .. }) => Ok(()),
        applied => applied.map(drop),
    }
}
