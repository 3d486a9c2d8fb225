//! Publishes the *trash trees* of a name, which keep its deleted files (`SPEC.md`, "Trash trees").
//!
//! A tree is encrypted with a single content key, so a publisher has one tree for each key that the name has had within
//! its trash period.

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{EntryKey, Publication, Role, RoleMark, SnapshotSeries, VersionParent};

use super::{Catalogue, CataloguePublisher, PublicationDraft, PublishError, now_milliseconds};

/// Returns the current trash trees among `versions`, which are ordered newest first: the newest tree for each
/// publisher, key and tree number.
pub(super) fn newest_trees<'a>(versions: impl Iterator<Item = &'a Publication>) -> Vec<Publication> {
    let slot = |tree: &Publication| (tree.publisher, tree.wrapped_key, tree.role());
    let mut trees: Vec<Publication> = Vec::new();
    for tree in versions.filter(|tree| tree.is_trash_tree()) {
        // A crash can leave an outdated tree next to its replacement, so only the newest is taken.
        if trees.iter().all(|newer| slot(newer) != slot(tree)) {
            trees.push(tree.clone());
        }
    }
    trees
}

impl Catalogue {
    /// Returns the trash trees of a name from all publishers.
    pub fn trash_trees(&self, name: &str) -> Vec<Publication> {
        newest_trees(self.named(&SnapshotSeries::Trash.name(name)).versions())
    }

    /// Returns whether this node created the tree itself, as opposed to having [adopted](super::adoption) or received
    /// it.
    pub fn is_own_trash_tree(&self, tree: &Publication) -> bool {
        tree.publisher == self.ledger.local() && tree.role() == Role::TrashTree { number: 0 }
    }
}

impl CataloguePublisher {
    /// Replaces this node's trash trees of a name. The old trees are dropped when the last new tree is published.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn set_trash_trees(&self, name: &str, trees: Vec<PublicationDraft>) -> Result<(), PublishError> {
        let local = self.ledger.local();
        let name = SnapshotSeries::Trash.name(name);
        if let Some(newest) = self.current(&local, &EntryKey::named(&local, &name)).filter(|newest| !newest.removed) {
            if newest.is_ordinary() {
                return Err(PublishError::invalid(&newest, "a stored folder has that name".to_owned()));
            }
            if trees.is_empty() {
                return self.remove_series(newest).await;
            }
        }
        let count = trees.len() as u64;
        for (number, tree) in (1..).zip(trees) {
            let keep = if number == count { count } else { 0 };
            let draft = PublicationDraft { name: Some(name.clone()), keep, parent: VersionParent::Unknown, ..tree };
            self.publish_marked(draft, RoleMark::trash_tree(0).into(), now_milliseconds()).await?;
        }
        Ok(())
    }
}
