//! Implements `forget`, which drops the versions of a name from before a date.
//!
//! Other machines drop their own versions only after their trash period.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use p2p_node_cluster::copies::archive::HeldVersion;
use p2p_node_content::inspect::{ContentPathForm, ReadError};
use p2p_node_util::boxed;
use p2p_protocol::{PeerId, catalogue::Publication};

use super::{
    History,
    rules::{batches::BatchName, forgetting::ForgetBounds},
    usage::ChunkTally,
};
use crate::{Result, error::FsError, trees::CopyWait, writer::receipt::Receipt};

/// Whether `forget` changes anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForgetMode {
    /// Only report what would be dropped.
    DryRun,
    /// Drop the versions.
    Drop,
}

/// What `forget` has dropped, or has asked other machines to drop.
#[derive(Clone, Debug)]
pub struct Forgotten {
    /// The name.
    pub name: String,
    /// The number of versions and snapshots.
    pub versions: u64,
    /// The bytes per copy that are freed, because no other version of the name uses them.
    pub bytes: u64,
    /// The time until those bytes are freed, assuming that the other machines use the same periods as this one.
    pub delay: Duration,
    /// The machines that have versions of their own to drop.
    pub others: BTreeSet<PeerId>,
    /// The receipts for the request to those machines, and for each entry from which this machine has dropped content.
    pub receipts: Vec<Receipt>,
}

impl History {
    /// Drops the versions and snapshots of a name that were made before the Unix time `milliseconds`, and the paths
    /// that were deleted before then. Heads are kept.
    ///
    /// # Errors
    /// Fails if the reference is not a whole name that this machine may change.
    #[boxed]
    pub async fn forget(&self, reference: &str, milliseconds: u64, mode: ForgetMode) -> Result<Forgotten> {
        self.names().refresh(&[reference.to_owned()]).await;
        let (asked, path, _) = self.find_past(reference).await.map_err(|why| match why {
            FsError::Read(ReadError::FreshRoot(cid)) => FsError::Unnamed(cid),
            why => why,
        })?;
        let name = asked.name.clone().unwrap_or_default();
        if !path.is_empty() {
            return Err(ReadError::PathNotAllowed(reference.to_owned()).into());
        }
        if !matches!(self.deps.inspect.reference_form(reference), Ok(ContentPathForm::Name(_, text)) if text == name) {
            return Err(FsError::ForgetsOneVersion(reference.to_owned()));
        }
        if !self.names().may_change(&asked) {
            self.names().check_claim(&asked, None)?;
        }
        let catalogue = &self.deps.catalogue;
        let volume = self.writer().volume(&name);
        let publisher = volume.publisher.lock().await;
        let shared = catalogue.writable(&name);
        let line = shared.timeline_of(&asked).filter(|line| line.is_active()).ok_or(FsError::Changed(name.clone()))?;
        let (periodic, deletions) = catalogue.snapshots_by_purpose(line);
        let versions = [line.versions(), &periodic].concat();

        let dated = versions.iter().map(|version| (version.version, version.time_milliseconds));
        let lowest_head = line.heads().map(|head| head.version).min().unwrap_or(u64::MAX);
        let mut bounds = ForgetBounds::before(milliseconds, dated, line.versions()[0].version, lowest_head);
        let earlier = versions.iter().filter(|version| version.is_content() && version.version < bounds.below);
        if mode == ForgetMode::Drop
            && let Some(last) = earlier.map(|version| version.version).max()
            && let Err(error) = self.keep_deleted_since(line, milliseconds).await
            && !self.trees().is_lost(&error)
        {
            // Version `last` contains everything deleted since. The others are still dropped, because this is how a
            // full store frees space.
            tracing::warn!(%error, "cannot move the deleted files of {name} to the trash, so version {last} is kept");
            bounds = bounds.sparing(last);
        }
        let ForgetBounds { below, deleted_below } = bounds;
        let (mut dropped, mut staying): (Vec<_>, Vec<_>) =
            versions.into_iter().filter(Publication::is_content).partition(|version| version.version < below);
        let (gone, kept): (Vec<_>, Vec<_>) = deletions.into_iter().partition(|version| version.version < deleted_below);
        dropped.extend(gone);
        staying.extend(kept);

        let mut others: BTreeSet<_> =
            dropped.iter().map(|version| version.publisher).filter(|peer| *peer != self.names().local()).collect();
        let is_head = |old: &Publication| line.heads().any(|head| head.version_key() == old.version_key());
        let is_released = |old: &Publication| old.time_milliseconds < milliseconds && !is_head(old);
        let held = self.held(Some(&name))?.into_iter().filter_map(HeldVersion::into_version);
        dropped.extend(held.filter(is_released));
        let trash_trees = self.trash_trees_of(line.current());
        let mut published = Vec::new();
        if mode == ForgetMode::Drop {
            if !others.is_empty() {
                published.push(catalogue.ask_to_forget(line, below).await?);
            }
            self.release_held(&asked.subject(), &is_released).await?;
            let forget = async {
                catalogue.forget(line, below, deleted_below).await?;
                let is_over = |batch: &BatchName| batch.removed_milliseconds < milliseconds;
                if let Err(error) = self.change_trash(line.current(), Vec::new(), &is_over, CopyWait::default()).await {
                    tracing::warn!(%error, "cannot forget the deleted files, so they are kept for the trash period");
                }
                Ok(())
            };
            self.with_way_back(&name, forget).await?;
            // Unchanged entries are confirmed too, because this may repeat a command that no machine has confirmed.
            published.extend(catalogue.own_latest_for(&name));
            self.ask_for_overwrite().await;
        }
        drop(publisher);
        if mode == ForgetMode::Drop {
            let former = self.former_names_to_forget(line, milliseconds).await?;
            others.extend(self.drop_former_names(&former, milliseconds).await?.into_values().flatten());
            others.remove(&self.names().local());
        }

        // The manifests of the dropped versions are still readable during the grace period.
        let mut tally = ChunkTally::default();
        tally.add_versions(self, &staying).await;
        let mut emptied = Vec::new();
        for tree in trash_trees {
            // Unreadable trash trees are not counted.
            if tree.publisher != self.names().local() {
                tally.add_versions(self, &[tree]).await;
            } else if self.tally_deleted_since(&tree, milliseconds, &mut tally).await.unwrap_or(false) {
                emptied.push(tree);
            }
        }
        let bytes = tally.add_versions(self, &dropped).await + tally.add_versions(self, &emptied).await;
        let numbers: BTreeSet<_> = dropped.iter().map(|version| version.version).collect();
        let versions =
            numbers.iter().filter(|number| staying.iter().all(|other| other.version != **number)).count() as u64;
        let delay = self.deps.grace_period + if others.is_empty() { Duration::ZERO } else { self.deps.trash_period };
        let confirmations = published.into_iter().map(|it| self.writer().confirm(Receipt::of(it), CopyWait::default()));
        let receipts = join_all(confirmations).await;
        Ok(Forgotten { name, versions, bytes, delay, others, receipts })
    }

    /// Adds to `tally` the files in a trash tree that were deleted at or after the Unix time `milliseconds`. Returns
    /// whether the tree also has earlier deletions.
    async fn tally_deleted_since(&self, tree: &Publication, milliseconds: u64, tally: &mut ChunkTally) -> Result<bool> {
        let mut has_earlier = false;
        for batch in self.batches_in(tree).await? {
            if batch.name.removed_milliseconds < milliseconds {
                has_earlier = true;
            } else if let Some(link) = batch.view.link(&batch.name.locate(&[])).await? {
                tally.add_links(&self.trees().nodes(batch.view.tree()), vec![link]).await?;
            }
        }
        Ok(has_earlier)
    }
}
