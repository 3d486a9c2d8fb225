//! Applies edits, drive writes, whole trees and restores to a two-way name.
//!
//! Each replaces only the writes (dots) that its author saw.

use std::collections::{BTreeMap, HashSet};

use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::ChildLink,
    seal::ContentKey,
    two_way::{StateWrite, TwoWayState},
};

use super::{
    TwoWayCommit, TwoWayName, TwoWayWishes,
    absorb::{TreeAbsorber, TreeAuthor},
    draw::DrawnTree,
    groups::reset_for,
    repositories_in,
    reseal::Resealer,
};
use crate::{
    Result,
    error::FsError,
    names::{database::database_of_log, opening::EditableTree, view::View},
    trees::{CopyWait, PathMoves, Placed, TreeDraft, TreeEdit, apply_groups, composed_path, confirm_root, diff},
    writer::{
        commit::EditSource,
        receipt::{Receipt, VersionRemark},
        tree_request::{TreeParent, TreeRequest},
        volume::{Publisher, Volume},
    },
};

impl Volume {
    /// Applies the `admitted` groups, whose content has the key of `tree`, to the merged tree.
    #[boxed]
    pub(crate) async fn edit_two_way<'a>(
        &self,
        publisher: &mut Publisher,
        tree: &'a EditableTree,
        (groups, mut admitted): (&'a [Vec<TreeEdit>], Vec<Result<Placed>>),
        wait: CopyWait,
        source: EditSource<'a>,
    ) -> Result<Receipt> {
        let wishes = TwoWayWishes { wait, ..TwoWayWishes::default() };
        let mut commit = TwoWayCommit::begin(self, Box::new(publisher), wishes).await?;
        if commit.nodes.key() != tree.content_key() {
            let write = commit.write();
            commit.prepare(write).publish().await?;
            return Err(FsError::Changed(tree.name.clone()));
        }
        commit.device = source.device().map(str::to_owned);
        let seen = commit.draw().await?;
        let merged = View::of_nodes(self.writer.names(), commit.nodes.clone(), seen.root(), tree.clone());
        let groups = &source.extend(&merged, &commit.nodes, groups, &mut admitted).await;
        let is_journal = matches!(source, EditSource::Journal { .. });
        let applied: Vec<_> =
            groups.iter().map(|group| if is_journal { acknowledged(group) } else { group.clone() }).collect();
        let (nodes, root, placed) = apply_groups(&commit.nodes, seen.root(), &applied, admitted).await?;
        source.check_tried(&self.writer, &placed)?;
        commit.nodes = nodes;
        let done = groups.iter().zip(&placed).filter(|(_, placed)| placed.is_ok()).flat_map(|(group, _)| group);
        let author = commit.author_of(done.cloned().collect(), &seen).await?;
        match source {
            EditSource::Command(_) => {
                let changes = diff(&commit.nodes, seen.root(), root).await?;
                commit.replaced = source.replaced(tree, &changes);
            }
            EditSource::Journal { writer, replaced, .. } => {
                commit.replaced = replaced.cloned();
                commit.sequence = commit.sequence.max(writer.sequence);
                let mut authored = TreeDraft::new(commit.nodes.clone(), root);
                commit.publisher.repositories.clear();
                for path in repositories_in(&groups.concat()) {
                    let root = authored.link(&path).await?.map(|link| link.cid);
                    commit.publisher.repositories.push((path, root));
                }
            }
            EditSource::Rebase(own) => commit.parents.extend(placed.iter().all(Result::is_ok).then(|| own.clone())),
        }
        let write = commit.write();
        Ok(Receipt { placed, ..commit.absorb(&seen, root, &author, write).await?.0 })
    }

    /// Applies the changes in the stored folder `root`, which is encrypted with `key`. With [`TreeParent::Everything`],
    /// the folder replaces the whole tree. Otherwise only its changes since its base version are applied. A folder
    /// without a base deletes nothing, and loses every conflict.
    #[boxed]
    pub(crate) async fn add_to_two_way(
        &self,
        mut root: Cid,
        key: Option<ContentKey>,
        request: &TreeRequest,
    ) -> Result<Receipt> {
        let writer = &self.writer;
        let replaces = request.parent == TreeParent::Everything;
        let TreeRequest { replicas, keep, wait, folder, .. } = *request;
        let wishes =
            TwoWayWishes { founds: false, encrypts: key.is_some(), replaces_heads: replaces, replicas, keep, wait };
        let mut publisher = self.publisher.lock().await;
        self.publish_earlier_writes(&mut publisher).await?;
        let mut commit = TwoWayCommit::begin(self, Box::new(publisher), wishes).await?;
        if key != commit.nodes.key() {
            let [from, to] =
                [key, commit.nodes.key()].map(|key| writer.trees().new_nodes(&self.name, commit.replicas, key));
            let job = writer.trees().begin_job(wait.replication(commit.replicas)).await?;
            root = Resealer { from: &from, to: &to, job: &job }.dag(root, 0, &mut commit.nodes).await?.cid;
            job.finish().await?;
        }
        let now = commit.snapshot();
        let base = match &folder {
            _ if replaces => Some(now.layout.clone()),
            Some(folder) => TwoWayName(self.clone()).base_of(folder, &now).await,
            None => None,
        };
        let base = base.filter(|base| now.layout.state.seen.covers(&base.state.seen));
        let mut write = commit.write();
        if base.is_none() {
            write.yield_to_base(rand::random());
        }
        let is_stranger = base.is_none();
        let seen = DrawnTree::undrawn(base.unwrap_or_default());
        let (mut receipt, entries) = commit.absorb(&seen, root, &TreeAuthor::Whole, write).await?;
        if let Some(before) = receipt.before.clone().filter(|old| is_stranger && old.root != receipt.publication.root) {
            receipt.remarks.push(VersionRemark::MixedIn(Box::new(before)));
        }
        if let Some(folder) = folder {
            writer
                .remember_added(&folder, &writer.names().open_version(receipt.publication.clone())?, root, entries)
                .await;
        }
        Ok(receipt)
    }

    /// Makes the files of `version` current. They are written as new changes, because merging the old state would add
    /// nothing.
    pub(crate) async fn restore_two_way(&self, version: Publication) -> Result<Receipt> {
        let tree = self.writer.names().open_version(version)?;
        let request = TreeRequest { parent: TreeParent::Everything, ..TreeRequest::default() };
        let root = self.writer.trees().link_with_modes(&tree, &[], ChildLink { cid: tree.root(), tsize: 0 }).await?;
        self.add_to_two_way(root.cid, tree.content_key(), &request).await
    }
}

/// Rewrites journalled edits so that they still apply after concurrent changes from other machines.
pub(crate) fn acknowledged(group: &[TreeEdit]) -> Vec<TreeEdit> {
    let fitted = |edit: &TreeEdit| match edit {
        TreeEdit::Expect { path, cid } => Vec::from_iter(reset_for(path, *cid)),
        TreeEdit::Put { path, .. } | TreeEdit::MakeDirectory { path, .. } | TreeEdit::Move { to: path, .. } => {
            let above = path[..path.len().saturating_sub(1)].to_vec();
            vec![TreeEdit::MakeDirectory { path: above, parents: true }, edit.clone()]
        }
        _ => vec![edit.clone()],
    };
    group.iter().flat_map(fitted).collect()
}

impl TwoWayCommit<'_> {
    pub(super) async fn draw(&mut self) -> Result<DrawnTree> {
        let state = &self.publisher.two_way;
        state.drawn.redraw(state.layout.clone(), &mut self.nodes).await
    }

    /// Finds the moves among `edits`, and the paths at which `merged` differs from what the edits expect.
    async fn author_of(&self, edits: Vec<TreeEdit>, merged: &DrawnTree) -> Result<TreeAuthor> {
        let mut moves = PathMoves::default();
        // Only the first edit of a path shows what its author saw of other machines' writes.
        let mut expected = BTreeMap::new();
        for edit in edits {
            let (path, cid) = match edit {
                TreeEdit::Move { from, to, .. } => {
                    moves.0.push((composed_path(&from), composed_path(&to)));
                    continue;
                }
                TreeEdit::Expect { path, cid } => (path, Some(cid)),
                TreeEdit::Put { path, .. } | TreeEdit::Remove { path } => (path, None),
                _ => continue,
            };
            if let Some(origin) = moves.origin(&composed_path(&path), moves.0.len())
                && !(1..=origin.len()).any(|end| expected.contains_key(&origin[..end]))
            {
                expected.insert(origin, cid);
            }
        }
        let mut draft = TreeDraft::new(self.nodes.clone(), merged.root());
        let mut spared = HashSet::new();
        for (path, cid) in expected {
            if cid.is_some() && cid != Some(draft.link(&path).await?.map(|link| link.cid)) {
                spared.extend(database_of_log(&path));
                spared.insert(path);
            }
        }
        Ok(TreeAuthor::Edits { moves, spared })
    }

    /// Publishes the changes from the tree `seen` to `root`. Also returns the entries that the author now has.
    async fn absorb(
        self,
        seen: &DrawnTree,
        root: Cid,
        author: &TreeAuthor,
        mut write: StateWrite,
    ) -> Result<(Receipt, TwoWayState)> {
        let writer = &self.volume.writer;
        let now = self.state().layout.clone();
        let mut has = TreeAbsorber { nodes: &self.nodes, seen, now: &now, author }.run(root, &mut write).await?;
        let replication = self.wishes.wait.replication(self.replicas);
        let prepared = self.prepare(write);
        has.seen = prepared.layout.state.seen.clone();
        let mut receipt = prepared.publish().await?;
        if receipt.report.is_none() {
            let job = writer.trees().begin_job(replication).await?;
            let unchanged = writer.names().open_version(receipt.publication.clone())?;
            confirm_root(&writer.trees().nodes(&unchanged), unchanged.root(), &job).await?;
            receipt.report = Some(job.finish().await?);
        }
        Ok((receipt, has))
    }
}
