//! Drops the old versions of a timeline at a user's request (`SPEC.md`, "Forgetting").
//!
//! Only its publisher can drop a version, so the request is published too, as a [note](super::notes).

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{Lineage, Publication, SharedName, Timeline};

use super::{
    Catalogue, CataloguePublisher, PublishError, ledger::PublishDecision, notes::NoteKind, shared::unless_gone,
};

impl Catalogue {
    /// Returns whether anyone has asked to forget versions of the timeline of `current`. It reads no other version.
    pub fn has_request_to_forget(&self, current: &Publication) -> bool {
        let Some(name) = &current.name else { return false };
        current
            .origins()
            .iter()
            .any(|origin| !self.current_with_name(&NoteKind::Forget.entry_name(name, origin)).is_empty())
    }

    /// Returns the number under which a member has asked to forget the versions of a timeline, or else 0.
    pub fn forgotten_below(&self, line: &Timeline) -> u64 {
        let Some(name) = line.current().name.as_ref().filter(|_| self.shares_names()) else { return 0 };
        let origins = line.current().origins();
        let requests =
            origins.iter().flat_map(|origin| self.current_with_name(&NoteKind::Forget.entry_name(name, origin)));
        let requests = requests.filter(|request| request.removed && !self.is_excluded(&request.publisher));
        // No request reaches versions that are yet to be made.
        let possible = requests.filter_map(|request| request.lineage.snapshot_of);
        possible.filter(|below| *below <= line.versions()[0].version).max().unwrap_or(0)
    }
}

impl CataloguePublisher {
    /// Asks the other machines to forget the versions of a timeline with a number under `below`. Returns the request.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn ask_to_forget(&self, line: &Timeline, below: u64) -> Result<Publication, PublishError> {
        let below = below.max(self.forgotten_below(line));
        let lineage = Lineage { snapshot_of: Some(below), ..Lineage::default() };
        self.publish_note(NoteKind::Forget, line, line.current().label.clone(), lineage).await
    }

    /// Drops this node's versions and snapshots of a timeline with a number under `below`, except for heads. For
    /// snapshots from before deletions the bound is `deleted_below`.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn forget(&self, line: &Timeline, below: u64, deleted_below: u64) -> Result<(), PublishError> {
        let current = line.current().clone();
        // A machine's snapshots are those of the timeline in which it has versions.
        let has_part = line.by(self.ledger.local()).next().is_some();
        let Some(name) = current.name.as_ref().filter(|_| has_part) else { return Ok(()) };
        self.forget_snapshots(name, below, deleted_below).await?;
        let subject = current.subject();
        let forget = move |name: &SharedName, local| {
            let line = name.timeline_of(&current).filter(|line| line.is_active())?;
            name.forget(local, line, below).map(PublishDecision::Publish)
        };
        unless_gone(self.publish_derived(subject, forget).await)
    }
}
