//! Replaces versions with [revisions](p2p_protocol::catalogue::Revision), from which paths were erased.
//!
//! Only its publisher can revise a version. The versions of a departed machine are therefore copied as snapshots of
//! this node, and then dropped on that machine's behalf.

use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    catalogue::{MAX_VERSIONS, Publication, Role, SnapshotSeries, Timeline},
};

use super::{
    Catalogue, CataloguePublisher, PublishError, gossip_payload,
    ledger::{Ledger, PublishDecision},
    shared::unless_gone,
    writer,
};

type Result<T> = std::result::Result<T, PublishError>;

impl Ledger {
    /// Signs each revision whose predecessor is still retained. Not cancel-safe.
    async fn publish_revisions(&self, revisions: Vec<Publication>) -> Result<()> {
        let _publishing = self.own.publishing.lock().await;
        if self.is_publishing_disabled() {
            return Err(PublishError::DuplicateIdentity);
        }
        let mut payloads = Vec::new();
        for mut revision in revisions {
            let old =
                self.with_map(|map, stored| map.version(&self.local(), &revision.key(), revision.version, stored));
            let is_predecessor =
                |old: &Publication| !old.removed && revision.lineage.revision == Some(old.next_revision());
            let Some(old) = old.filter(is_predecessor) else { continue };
            revision.floor = old.floor;
            revision.replicas = old.replicas;
            while revision.to_unsigned_bytes().is_err() && revision.lineage.continues.pop_first().is_some() {}
            let signed = self.sign(&revision)?;
            payloads.push(gossip_payload(&signed));
            writer::wait_for_capacity(self).await;
            // The merge precedes the write, because it needs the old record to release the erased chunks.
            self.merge(signed);
        }
        self.flushed().await?;
        if self.own.has_compared() {
            for payload in payloads {
                self.gossip(payload).await;
            }
        }
        self.notify_new();
        Ok(())
    }
}

impl Catalogue {
    /// Returns whether a machine was locked out or has left, so that the others act for it.
    pub fn has_departed(&self, machine: &PeerId) -> bool {
        self.is_excluded(machine) || *machine != self.ledger.local() && self.member_list().is_gone(machine)
    }

    /// Returns the versions and snapshots of a departed `machine` in `line` that could be dropped on its behalf.
    pub fn droppable_of(&self, line: &Timeline, machine: PeerId) -> Vec<Publication> {
        let name = line.current().name.as_deref().unwrap_or_default();
        let lowest_head = line.heads().filter(|head| head.publisher == machine).map(|head| head.version).min();
        let mut kept = self.kept_for(name);
        kept.retain(|old| old.publisher == machine);
        // A floor drops all lower versions, including those of other timelines.
        if kept.iter().any(|old| old.is_ordinary() && !line.includes(old)) {
            return Vec::new();
        }
        kept.retain(|old| !old.is_ordinary() || lowest_head.is_none_or(|head| old.version < head));
        kept
    }

    /// Returns whether a machine that is still a member has a snapshot of the departed machine's `old` version or
    /// snapshot.
    pub fn has_copy_of(&self, line: &Timeline, old: &Publication) -> bool {
        let name = line.current().name.as_deref().unwrap_or_default();
        let number = old.shown_number();
        let is_copy = |copy: &Publication| {
            copy.role() == Role::Snapshot { of: number }
                && copy.time_milliseconds == old.time_milliseconds
                && !self.has_departed(&copy.publisher)
        };
        self.named(&series_of_copy(name, old).name(name)).versions().any(is_copy)
    }
}

/// Returns the series that keeps the copy of a departed machine's version or snapshot at least as long as that machine
/// would have.
fn series_of_copy(name: &str, old: &Publication) -> SnapshotSeries {
    let expires = old.name == Some(SnapshotSeries::Deleted.name(name));
    if expires { SnapshotSeries::Deleted } else { SnapshotSeries::Months }
}

impl CataloguePublisher {
    /// Replaces versions of this node with their `revisions`. A revision is skipped if its version was dropped or
    /// revised meanwhile.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn revise(&self, revisions: Vec<Publication>) -> Result<()> {
        self.wait_for_first_catalogue_sync().await;
        let ledger = self.ledger.clone();
        self.run_to_completion(async move { ledger.publish_revisions(revisions).await }).await
    }

    /// Republishes the current version of `line` as this node's, because a snapshot is valid only below a version of
    /// its publisher.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn adopt_current(&self, line: &Timeline) -> Result<()> {
        let head = line.current().clone();
        let adopting = self
            .publish_derived(head.subject(), move |name, local| name.adopt(local, &head).map(PublishDecision::Publish));
        unless_gone(adopting.await)
    }

    /// Keeps `old`, a departed machine's version or snapshot of `name`, as a snapshot of this node.
    ///
    /// # Errors
    /// [`PublishError::Invalid`] if that would push out another snapshot; otherwise as [`publish`](Self::publish).
    #[boxed]
    pub async fn copy_as_snapshot(&self, name: &str, mut old: Publication) -> Result<()> {
        let series = series_of_copy(name, &old).name(name);
        old.mark_as_snapshot();
        old.lineage.revision = None;
        for copy in self.appended(series, vec![old]) {
            if copy.version - copy.floor >= MAX_VERSIONS as u64 {
                return Err(PublishError::invalid(&copy, "it has too many snapshots".to_owned()));
            }
            self.publish_derived(copy.subject(), |_, _| Some(PublishDecision::Publish(copy))).await?;
        }
        Ok(())
    }

    /// Drops a departed machine's `versions` and all lower ones, unless that would change the heads of their name.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn drop_departed(&self, mut versions: Vec<Publication>) -> Result<()> {
        versions.sort_by_key(|old| (old.name.clone(), old.version));
        for last in versions.chunk_by(|a, b| a.name == b.name).filter_map(<[_]>::last) {
            if self.can_spare(last) {
                unless_gone(self.drop_on_behalf(last.clone()).await)?;
            }
        }
        Ok(())
    }
}
