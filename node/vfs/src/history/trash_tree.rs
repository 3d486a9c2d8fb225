//! Reads and writes the trees that keep the deleted files of a name (`SPEC.md`, "Trash trees").
//!
//! ```text
//! 12-1767000000000-86400-2.ANCESTRY/taxes/2025.ods
//! ```
//!
//! Each top-level directory is a *batch*. This one holds the entries deleted after version 12, at the given Unix time,
//! and was linked when the writer's running-time clock read 86400. Its deleted entries are at depth 2. `taxes` is
//! therefore only their parent, and must never be mistaken for that version's complete folder. The name of a
//! batch of [handovers](super::handovers) ends in `-replaced`.

use std::{cmp::Reverse, collections::HashSet};

use p2p_node_cluster::names::catalogue::PublicationDraft;
use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication, SnapshotSeries},
    dag::{ChildLink, attribute_path},
    seal::WrappedKey,
};

use super::{
    History,
    rules::batches::{BatchName, TrashEntry, plan_edits},
};
use crate::{
    Result,
    names::{anchor::PathAnchor, opening::EditableTree, view::View},
    trees::{CopyWait, OpenTree, StoredTree, TreeEdit, TreePath, join_path},
};

/// Entries that were deleted or replaced together.
#[derive(Clone)]
pub(crate) struct TrashBatch {
    pub(crate) name: BatchName,
    /// The whole trash tree.
    pub(super) view: View,
    /// When the tree's grace period ends, in Unix milliseconds. Set only if a user has dropped the tree.
    pub(super) dropped_until: Option<u64>,
}

impl TrashBatch {
    /// Returns whether a grant for the batch's timeline may read it.
    pub(crate) fn is_shown_by(&self, grant: &PathAnchor) -> bool {
        grant.shows_record(self.name.version, self.name.ancestry.as_ref())
    }

    /// Returns whether `path` is one of the batch's deleted entries, or is inside one.
    pub(super) async fn has(&self, path: &[String]) -> Result<bool> {
        Ok(path.len() >= self.name.depth && self.view.link(&self.name.locate(path)).await?.is_some())
    }

    /// Returns the batch's deleted entries below `top`, or `top` itself if it is inside a deleted entry.
    pub(super) async fn entries(&self, top: &[String]) -> Result<Vec<(TreePath, ChildLink)>> {
        let mut open = Vec::from_iter(self.view.link(&self.name.locate(top)).await?.map(|link| (top.to_vec(), link)));
        let mut entries = Vec::new();
        while let Some((path, link)) = open.pop() {
            if path.len() >= self.name.depth {
                entries.push((path, link));
                continue;
            }
            for (name, link) in self.view.links(&self.name.locate(&path)).await? {
                open.push(([&path[..], &[name]].concat(), link));
            }
        }
        Ok(entries)
    }
}

impl History {
    /// Publishes pending writes as [`prepare_read`](crate::Writer::prepare_read) does, and returns the
    /// [readable form](Self::readable_reference) of `reference`.
    pub(crate) async fn prepare_reference(&self, reference: &str, fresh: bool) -> Result<String, ReadError> {
        self.writer().prepare_read(reference, fresh).await?;
        Ok(self.readable_reference(reference).await)
    }

    pub(super) async fn batches_in(&self, tree: &Publication) -> Result<Vec<TrashBatch>> {
        let view = self.names().view_of(tree)?;
        let names = view.links(&[]).await?.into_iter().filter_map(|(name, _)| BatchName::parse(&name));
        Ok(names.map(|name| TrashBatch { name, view: view.clone(), dropped_until: None }).collect())
    }

    /// Returns each batch of `tree` as a single entry, to be linked into another trash tree.
    pub(crate) async fn batches_as_entries(&self, tree: &Publication) -> Result<Vec<TrashEntry>> {
        let attribute_view = View::of_attributes(self.names(), self.names().open_version(tree.clone())?);
        let mut entries = Vec::new();
        for batch in self.batches_in(tree).await? {
            let directory = batch.name.locate(&[]);
            let Some(link) = batch.view.link(&directory).await? else { continue };
            let attributes = match &attribute_view {
                Some(view) => view.link(&attribute_path(&directory)).await?,
                None => None,
            };
            // Another machine's running time is meaningless here, so its batches start a new trash period.
            let since = if self.deps.catalogue.is_own_trash_tree(tree) { batch.name.since } else { self.names().now() };
            let batch = BatchName { since, ..batch.name };
            entries.push(TrashEntry { batch, path: Vec::new(), link, attributes, wrapped_key: tree.wrapped_key });
        }
        Ok(entries)
    }

    /// Returns the trash trees that may have files of the timeline of `version`.
    pub(super) fn trash_trees_of(&self, version: &Publication) -> Vec<Publication> {
        let Some(name) = &version.name else { return Vec::new() };
        let mut trees = self.deps.catalogue.trash_trees(name);
        if trees.is_empty() {
            return trees;
        }
        let shared = self.names().named(name);
        trees.retain(|tree| match shared.timeline_by(&tree.publisher) {
            Some(line) => line.includes(version),
            None => self.names().shares_names(),
        });
        trees
    }

    /// Returns the batches of the timeline of `version`, the highest version first.
    #[boxed]
    pub(super) async fn trash_batches(&self, version: &Publication) -> Result<Vec<TrashBatch>> {
        let mut batches = Vec::new();
        for tree in self.trash_trees_of(version) {
            batches.extend(self.batches_in(&tree).await?);
        }
        for dropped in self.dropped_trash_trees(version)? {
            // Skip an unreadable tree: machines with a shorter grace period may have freed it.
            for batch in self.batches_in(&dropped.version).await.unwrap_or_default() {
                batches.push(TrashBatch { dropped_until: Some(dropped.until_milliseconds), ..batch });
            }
        }
        let grant = version.name.as_deref().and_then(|name| self.names().grant_for(name));
        batches.retain(|batch| grant.is_none_or(|grant| batch.is_shown_by(grant)));
        batches.sort_by_key(|batch| Reverse(batch.name.version));
        Ok(batches)
    }

    /// Returns the roots of the entries at `path` that the readable part of the trash keeps of the versions before the
    /// number `below`.
    pub(crate) async fn deleted_roots(&self, version: &Publication, path: &[String], below: u64) -> HashSet<Cid> {
        let mut roots = HashSet::new();
        for batch in self.trash_batches(version).await.unwrap_or_default() {
            if batch.name.version < below && batch.has(path).await.unwrap_or(false) {
                roots.extend(batch.view.link(&batch.name.locate(path)).await.ok().flatten().map(|link| link.cid));
            }
        }
        roots
    }

    /// Finds `NAME@VERSION/path` in the trash, if no version has it. Returns the current version, the batch and the
    /// path.
    #[boxed]
    pub(crate) async fn find_in_trash(&self, reference: &str) -> Option<(Publication, TrashBatch, TreePath)> {
        let asked = self.deps.inspect.numbered_path(reference).filter(|asked| !asked.path.is_empty())?;
        // Check that the retained version has the path, because after a rename a different version may have that
        // number.
        if let Ok((retained, path)) = self.names().find_version(reference)
            && (self.trash_trees_of(&retained).is_empty()
                || self.names().link_in(&retained, &path).await.ok()?.is_some())
        {
            return None;
        }
        for line in self.names().named(&asked.name).active() {
            if asked.machine.is_some_and(|machine| line.by(machine).next().is_none()) {
                continue;
            }
            let mut batches = self.trash_batches(line.current()).await.ok()?;
            // Another machine may have used the same number. Its batch still counts, because it may have adopted it.
            batches.sort_by_key(|batch| asked.machine != Some(batch.view.tree().head.publisher));
            for batch in batches {
                if batch.name.version == asked.version && batch.has(&asked.path).await.ok()? {
                    return Some((line.current().clone(), batch, asked.path));
                }
            }
        }
        None
    }

    /// Rewrites `reference` to point into the trash if its content is only there. This keeps `NAME@VERSION/path` valid
    /// for a deleted file after that version is pruned.
    pub(crate) async fn readable_reference(&self, reference: &str) -> String {
        match self.find_in_trash(reference).await {
            Some((_, batch, path)) => join_path(&self.batch_reference(&batch), &path),
            None => reference.to_owned(),
        }
    }

    fn batch_reference(&self, batch: &TrashBatch) -> String {
        let tree = &batch.view.tree().head;
        // A dropped tree is not in the catalogue.
        let root =
            if batch.dropped_until.is_some() { tree.root.to_string() } else { self.names().exact_reference(tree) };
        format!("{root}/{}", batch.name)
    }

    /// Links `entries` into this node's trash trees for the name of `current`, and removes the batches that are `over`.
    /// Returns the start of the oldest remaining trash period. The caller holds the name's lock.
    #[boxed]
    pub(super) async fn change_trash(
        &self,
        current: &Publication,
        mut entries: Vec<TrashEntry>,
        over: &(dyn Fn(&BatchName) -> bool + Sync),
        wait: CopyWait,
    ) -> Result<Option<u64>> {
        let name = current.name.as_deref().unwrap_or_default();
        let mut trees = self.deps.catalogue.trash_trees(name);
        trees.retain(|tree| tree.publisher == self.names().local());
        let adopted = Vec::from_iter(trees.extract_if(.., |tree| !self.deps.catalogue.is_own_trash_tree(tree)));
        for tree in &adopted {
            match self.batches_as_entries(tree).await {
                Err(why) if self.trees().is_lost(&why) => {}
                batches => entries.extend(batches?),
            }
        }
        let mut keys: Vec<_> = trees.iter().map(|tree| tree.wrapped_key).collect();
        for entry in &entries {
            if !keys.contains(&entry.wrapped_key) {
                keys.push(entry.wrapped_key);
            }
        }
        let mut drafts = Vec::new();
        let mut starts = Vec::new();
        let mut is_changed = !adopted.is_empty();
        for key in keys {
            let old = trees.iter().find(|tree| tree.wrapped_key == key);
            let batches = match old {
                Some(old) => self.batches_in(old).await,
                None => Ok(Vec::new()),
            };
            let (old, batches) = match batches {
                // A tree whose root is lost is useless. Replace it, so that files deleted later can still be kept.
                Err(why) if self.trees().is_lost(&why) => {
                    is_changed = true;
                    (None, Vec::new())
                }
                batches => (old, batches?),
            };
            let new = entries.iter().filter(|entry| entry.wrapped_key == key).collect();
            let names = Vec::from_iter(batches.into_iter().map(|batch| batch.name));
            let (edits, oldest) = plan_edits(&names, new, over, self.names().now());
            is_changed |= !edits.is_empty();
            let Some(oldest) = oldest else { continue };
            starts.push(oldest);
            drafts.push(match old {
                Some(old) if edits.is_empty() => PublicationDraft::repeating(old, 0),
                _ => self.store_trash_tree(current, old, key, edits, wait).await?,
            });
        }
        if is_changed {
            self.deps.catalogue.set_trash_trees(name, drafts).await?;
        }
        Ok(starts.into_iter().min())
    }

    async fn store_trash_tree(
        &self,
        current: &Publication,
        old: Option<&Publication>,
        wrapped_key: Option<WrappedKey>,
        edits: Vec<TreeEdit>,
        wait: CopyWait,
    ) -> Result<PublicationDraft> {
        let name = SnapshotSeries::Trash.name(current.name.as_deref().unwrap_or_default());
        let old = old.map(|old| self.names().open_version(old.clone())).transpose()?;
        let key = wrapped_key.and_then(|wrapped| self.trees().unwrap_key(&wrapped)).map(|root| root.key);
        let nodes = self.trees().new_nodes(&name, current.replicas, key);
        let start = old.as_ref().map(EditableTree::roots);
        let (nodes, roots) = self.trees().edit_tree(nodes, start, edits).await?;
        let job = self.trees().begin_job(wait.replication(current.replicas)).await?;
        // Use the reserved space: no version is pruned until this tree is stored, so a full store could otherwise never
        // be emptied.
        job.allow_reserve();
        // The files are still in live versions, so only the new directories need copies.
        let StoredTree { listing, chunks, size } =
            self.trees().store_tree(&nodes, old.as_ref().map(|old| old as _), roots, (&job, true)).await?;
        job.finish().await?;
        Ok(PublicationDraft {
            root: nodes.stored(roots.content, 0).0,
            attributes: roots.attributes,
            has_state: false,
            kind: if wrapped_key.is_some() { ContentKind::Sealed } else { ContentKind::Directory },
            size,
            chunks,
            listing,
            wrapped_key,
            ..PublicationDraft::repeating(current, 0)
        })
    }
}
