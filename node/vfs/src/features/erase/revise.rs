//! Removes the erased entries from what this machine keeps: its own publications, those of departed machines, and the
//! versions that it holds as an archive. Only directory nodes and manifests are written.

use std::collections::{BTreeSet, HashSet};

use p2p_protocol::{
    Cid, PeerId,
    catalogue::{Lineage, Publication, Timeline, WriterKind},
    dag::attribute_path,
};

use super::{Erasing, find::TaintedVersion};
use crate::{
    Result,
    history::{
        erasure_requests::PathErasure,
        rules::batches::{BatchKind, BatchName, TrashEntry},
    },
    names::{opening::attribute_root, view::View},
    trees::{CopyWait, StoredTree, TreeEdit, TreeRoots},
};

/// Revisions that are published together. Their new nodes have only the grace period to protect them until then.
const BATCH: usize = 32;

struct RevisedVersion {
    publication: Publication,
    /// Whether its new nodes would survive the loss of this machine, as far as the network allows. Only then may it
    /// replace the original, because the version's other files are reached through those nodes.
    is_acknowledged: bool,
}

impl Erasing<'_> {
    /// Stores a copy of a publication without its erased entries, and without its two-way state, which names them too.
    /// `neighbour` is an earlier copy that the manifest can be derived from.
    async fn revised(&self, tainted: &TaintedVersion, neighbour: Option<&Publication>) -> Result<RevisedVersion> {
        let old = &tainted.kept;
        let mut tree = self.names().open_version(old.clone())?;
        if !tainted.is_trash() {
            // Use counts are cached by name, so under its own name a snapshot would be counted from scratch.
            tree.name.clone_from(&tainted.name);
        }
        let start = TreeRoots { content: tree.root(), attributes: attribute_root(old) };
        let edits = tainted.entries.iter().map(|entry| TreeEdit::Remove { path: entry.place.clone() }).collect();
        let (nodes, roots) = self.trees().edit_tree(self.trees().nodes(&tree), Some(start), edits).await?;

        let job = self.trees().begin_job(CopyWait::default().replication(old.replicas)).await?;
        job.allow_reserve();
        // A manifest that lists a state differs from the copy's in every block of that state.
        let neighbour = neighbour.filter(|copy| old.lineage.has_state && copy.wrapped_key == old.wrapped_key);
        let base = self.names().open_version(neighbour.unwrap_or(old).clone())?;
        self.writer().lend_reserve(&nodes.name, &job).await;
        let stored = match self.trees().store_tree(&nodes, Some(&base), roots, (&job, true)).await {
            // The difference to the neighbour includes other files, which may be lost.
            Err(_) if neighbour.is_some() => self.trees().store_tree(&nodes, Some(&tree), roots, (&job, true)).await,
            stored => stored,
        };
        let StoredTree { listing, chunks, size } = stored?;
        let copies = job.finish().await?.min;
        let is_awaited = |machine: &PeerId| self.deps.catalogue.member_list().current().stores(machine);
        let is_acknowledged =
            copies >= old.replicas.min(2) || !self.trees().attendance().absent_members().iter().any(is_awaited);
        let revision = Some(old.next_revision());
        let lineage = Lineage { attributes: roots.attributes, has_state: false, revision, ..old.lineage.clone() };
        let root = nodes.stored(roots.content, 0).0;
        let publication = Publication { root, listing, chunks, size, lineage, ..old.clone() };
        Ok(RevisedVersion { publication, is_acknowledged })
    }

    /// Revises this machine's publications among `tainted`, except those that must wait for a merge or a rebase.
    /// `revived` are the erased roots that a concurrent change has written.
    pub(super) async fn revise_own(&self, tainted: &[TaintedVersion], revived: &HashSet<Cid>) -> Result<()> {
        let own = Vec::from_iter(tainted.iter().filter(|version| version.kept.publisher == self.names().local()));
        let mut neighbour = None;
        for batch in own.chunk_by(|a, b| a.name == b.name).flat_map(|of_name| of_name.chunks(BATCH)) {
            let volume = self.writer().volume(&batch[0].name);
            let mut publisher = volume.publisher.lock().await;
            let _reported_by_the_journal = volume.publish_earlier_writes(&mut publisher).await;
            let shared = self.names().writable(&batch[0].name);
            let mut revisions = Vec::new();
            for version in batch {
                let is_revived = version.entries.iter().any(|entry| revived.contains(&entry.link.cid));
                let old = &version.kept;
                let line = shared.timeline_of(old).filter(|line| old.is_ordinary() && line.is_active());
                let may_revise = match line {
                    Some(line) => !publisher.is_settling(old) && self.can_revise(line, old, is_revived).await?,
                    None => true,
                };
                if may_revise {
                    let revised = self.revised(version, neighbour.as_ref()).await?;
                    if !revised.is_acknowledged {
                        break;
                    }
                    revisions.push(revised.publication);
                    neighbour = revisions.last().cloned();
                }
            }
            self.deps.catalogue.revise(revisions).await?;
        }
        Ok(())
    }

    /// Returns whether revising `old`, a version of the active `line`, loses nothing but the erased entries.
    async fn can_revise(&self, line: &Timeline, old: &Publication, is_revived: bool) -> Result<bool> {
        if line.heads().any(|head| head.version_key() == old.version_key()) {
            // A synced folder would supply the file again.
            return Ok(!is_revived && !old.lineage.has_state && old.writer_kind() != Some(WriterKind::Sync));
        }
        Ok(!old.lineage.has_state || self.writer().is_merged_into_head(line, old).await?)
    }

    /// Revises the withdrawn versions that this archive holds.
    pub(super) async fn revise_held(&self, held: &[TaintedVersion]) -> Result<()> {
        let Some(archive) = &self.deps.archive else { return Ok(()) };
        let mut neighbour = None;
        for version in held {
            let revision = self.revised(version, neighbour.as_ref()).await?.publication;
            archive.revise(neighbour.insert(revision).clone()).await?;
        }
        Ok(())
    }

    /// Replaces the versions, snapshots and trash of the departed machines that have `tainted` ones in `line` with
    /// this machine's copies. Whatever cannot be replaced expires as usual.
    pub(super) async fn act_for_departed(&self, line: &Timeline, tainted: &[TaintedVersion]) -> Result<()> {
        let catalogue = &self.deps.catalogue;
        let name = line.current().name.as_deref().unwrap_or_default();
        let publishers = tainted.iter().filter(|version| version.name == name).map(|version| version.kept.publisher);
        for machine in BTreeSet::from_iter(publishers).into_iter().filter(|machine| catalogue.has_departed(machine)) {
            let volume = self.writer().volume(name);
            let _publisher = volume.publisher.lock().await;
            let droppable = catalogue.droppable_of(line, machine);
            if self.copy_departed(line, machine, &droppable, tainted).await? {
                catalogue.drop_departed(droppable).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the members have a copy of each of the `droppable` publications of `machine`.
    async fn copy_departed(
        &self,
        line: &Timeline,
        machine: PeerId,
        droppable: &[Publication],
        tainted: &[TaintedVersion],
    ) -> Result<bool> {
        let catalogue = &self.deps.catalogue;
        let name = line.current().name.as_deref().unwrap_or_default();
        let (trash, mut uncopied): (Vec<_>, Vec<_>) = droppable.iter().partition(|old| old.is_trash_tree());
        uncopied.retain(|old| !catalogue.has_copy_of(line, old));
        let newest_of = |machine: &PeerId| line.newest_by(machine).map(|newest| newest.version);
        if !uncopied.is_empty() && newest_of(&self.names().local()) <= newest_of(&machine) {
            // Otherwise the publisher of the current version makes the copies.
            if !catalogue.has_departed(&line.current().publisher) {
                return Ok(false);
            }
            catalogue.adopt_current(line).await?;
        }
        let cleaned = async |old: &Publication| match tainted.iter().find(|version| version.kept == *old) {
            Some(version) => self.revised(version, None).await,
            None => Ok(RevisedVersion { publication: old.clone(), is_acknowledged: true }),
        };
        for old in uncopied {
            let RevisedVersion { publication, is_acknowledged: true } = cleaned(old).await? else { return Ok(false) };
            catalogue.copy_as_snapshot(name, publication).await?;
        }
        let mut entries = Vec::new();
        for tree in trash {
            entries.extend(self.history().batches_as_entries(&cleaned(tree).await?.publication).await?);
        }
        self.history().add_to_trash(line.current(), entries).await.map(|()| true)
    }

    /// Links into this machine's trash the erased entries that other machines' publications have, or had until they
    /// were revised. They then stay restorable until this machine agrees to the erasure, whatever the others do.
    pub(super) async fn keep_until_agreed(
        &self,
        erasure: &PathErasure,
        line: &Timeline,
        tainted: &[TaintedVersion],
    ) -> Result<()> {
        let (own, mut foreign): (Vec<_>, Vec<_>) =
            tainted.iter().partition(|of| of.kept.publisher == self.names().local());
        let own = own.iter().filter(|version| version.is_trash()).flat_map(|version| &version.entries);
        let mut kept = HashSet::<_>::from_iter(own.map(|entry| (&entry.path, entry.link.cid)));
        let folder = &erasure.request.folder;
        foreign.retain(|version| version.name == folder.name);
        foreign.sort_by_key(|version| std::cmp::Reverse(version.entries[0].number));
        let mut entries = Vec::new();
        for version in foreign {
            let attributes =
                View::of_attributes(self.features.names(), self.names().open_version(version.kept.clone())?);
            for entry in version.entries.iter().filter(|entry| entry.number <= folder.last) {
                if !kept.insert((&entry.path, entry.link.cid)) {
                    continue;
                }
                let attributes = match &attributes {
                    Some(view) if !version.kept.lineage.has_state => view.link(&attribute_path(&entry.place)).await?,
                    _ => None,
                };
                let batch = BatchName {
                    version: entry.number,
                    removed_milliseconds: erasure.listing.time_milliseconds,
                    since: self.names().now(),
                    depth: entry.path.len(),
                    kind: BatchKind::Deleted,
                    ancestry: version.ancestry_of(entry),
                };
                let wrapped_key = version.kept.wrapped_key;
                entries.push(TrashEntry { batch, path: entry.path.clone(), link: entry.link, attributes, wrapped_key });
            }
        }
        let volume = self.writer().volume(&folder.name);
        let _publisher = volume.publisher.lock().await;
        self.history().add_to_trash(line.current(), entries).await
    }
}
