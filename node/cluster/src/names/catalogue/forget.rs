//! Drops the old versions of a timeline at a user's request (`SPEC.md`, "Forgetting").
//!
//! Only its publisher can drop a version, so the request is published too, as a [note](super::notes).

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{
    EntrySubject, Note, NoteKind, Publication, RoleMark, SharedName, SnapshotSeries, Timeline,
};

use super::{Catalogue, CataloguePublisher, PublishError, ledger::PublishDecision, shared::unless_gone};

impl Catalogue {
    /// Returns whether any machine has asked to forget versions in the timeline of `current`. The check reads no other
    /// version of the timeline.
    pub fn has_request_to_forget(&self, current: &Publication) -> bool {
        let Some(name) = &current.name else { return false };
        current
            .origins()
            .iter()
            .any(|origin| !self.current_with_name(&NoteKind::Forget.entry_name(name, origin)).is_empty())
    }

    /// Returns this node's last publication in each entry that keeps content of `name`: its versions, its snapshots and
    /// its trash. These are the publications that tell the other machines what this node has dropped.
    pub fn own_latest_for(&self, name: &str) -> Vec<Publication> {
        let local = self.ledger.local();
        let entries = [name.to_owned()].into_iter().chain(SnapshotSeries::ALL.map(|series| series.name(name)));
        entries.filter_map(|entry| self.current(&local, &EntrySubject::Name(entry).key(&local))).collect()
    }

    /// Returns the version number below which a member has asked to forget a timeline's versions, or 0 if there is no
    /// request.
    pub fn forgotten_below(&self, line: &Timeline) -> u64 {
        let Some(name) = line.current().name.as_ref().filter(|_| self.shares_names()) else { return 0 };
        let origins = line.current().origins();
        let requests =
            origins.iter().flat_map(|origin| self.current_with_name(&NoteKind::Forget.entry_name(name, origin)));
        let requests = requests.filter(|request| !self.is_excluded(&request.publisher));
        // A request above the newest version is ignored, so that it cannot affect future versions.
        let possible = requests.filter_map(|request| match request.note()? {
            Note::Forget { below } => Some(below),
            _ => None,
        });
        possible.filter(|below| *below <= line.versions()[0].version).max().unwrap_or(0)
    }
}

impl CataloguePublisher {
    /// Asks the other machines to forget the versions of a timeline whose number is less than `below`. Returns the
    /// published request.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn ask_to_forget(&self, line: &Timeline, below: u64) -> Result<Publication, PublishError> {
        let below = below.max(self.forgotten_below(line));
        let lineage = RoleMark::note(Note::Forget { below }).into();
        self.publish_note(NoteKind::Forget, line, line.current().label.clone(), lineage).await
    }

    /// Drops this node's versions and snapshots of a timeline whose number is less than `below`, except for heads.
    /// Snapshots taken before deletions use the bound `deleted_below` instead.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn forget(&self, line: &Timeline, below: u64, deleted_below: u64) -> Result<(), PublishError> {
        let current = line.current().clone();
        // A machine's snapshots belong to the timeline in which it has versions, so there is nothing to drop if this
        // node has no version in `line`.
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
