//! Publishes the replica count that a user sets for a timeline, and derives this node's [rules](super::copy_rules) from
//! the settings of all machines (`SPEC.md`, "Notes").

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use p2p_node_store::StoreError;
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    PeerId,
    catalogue::{EntrySubject, Note, NoteKind, Publication, RoleMark, ShortPublisher, Timeline},
};

use super::{
    Catalogue, CataloguePublisher, PublishError,
    copy_rules::{CopyRule, RuledTimeline},
};
use crate::names::trash_clock::TrashClock;

/// If `note` sets a replica count, returns the name that it applies to.
pub fn name_of_setting(note: &Publication) -> Option<String> {
    matches!(note.note(), Some(Note::Copies { .. })).then(|| note.label.clone())
}

/// Returns the replica count that a note sets, or 0 if each version's own count applies.
fn count_in(note: &Publication) -> u8 {
    if let Some(Note::Copies { count: Some(count) }) = note.note() { count } else { 0 }
}

impl Catalogue {
    /// Returns the replica count that a user last set for a timeline. This node may still apply a higher count.
    pub fn copy_setting(&self, line: &Timeline) -> Option<u8> {
        self.latest_note(NoteKind::Copies, line).as_ref().map(count_in).filter(|count| *count > 0)
    }

    /// Returns, by name, the replica counts set by other machines that take effect only after this node's trash period.
    pub fn awaited_copy_settings(&self) -> BTreeMap<String, u8> {
        self.ledger.copy_rules.awaited_settings()
    }

    /// Returns the names of the entries that hold a timeline's replica setting, so that a caller can fetch them with a
    /// fresh (quorum) read.
    pub fn copy_setting_entries(&self, line: &Timeline) -> Vec<String> {
        NoteKind::Copies.entry_names(line)
    }

    /// Updates the rules to match the settings, and saves them.
    pub(crate) async fn apply_copy_settings(
        &self,
        clock: impl Fn() -> TrashClock,
        trash_period: Duration,
    ) -> Result<(), StoreError> {
        let rules = &self.ledger.copy_rules;
        while let Some(name) = rules.next_unreviewed() {
            self.review_copies(&name);
            tokio::task::coop::consume_budget().await;
        }
        let now = clock();
        // Names are reviewed again before their waiting period ends. The machine that made the setting may have been
        // locked out meanwhile, and a lock-out triggers no review by itself.
        for name in rules.ending_waits(now, trash_period) {
            self.review_copies(&name);
        }
        rules.advance(now, trash_period);
        rules.save(self.ledger.store()).await
    }

    /// Waits until [`apply_copy_settings`](Self::apply_copy_settings) has work to do.
    pub(crate) async fn copy_settings_changed(&self) {
        self.ledger.copy_rules.has_work.notified().await;
    }

    fn review_copies(&self, name: &str) {
        let rules = &self.ledger.copy_rules;
        let _reviewing = lock(&rules.reviewing);
        let (shared, is_whole) = self.ledger.read_shared(&EntrySubject::Name(name.to_owned()));
        let before = rules.timelines_of(name);
        if !is_whole && !before.is_empty() {
            return;
        }
        let mut timelines = Vec::new();
        for line in shared.timelines().iter().filter(|line| line.is_active() || line.is_in_trash()) {
            let origins = line.versions().iter().flat_map(Publication::origins);
            let origins: BTreeSet<_> = origins.map(|origin| (origin.founder.0, origin.generation)).collect();
            let earlier = before.iter().find(|ruled| !ruled.origins.is_disjoint(&origins)).map(|ruled| ruled.rule);
            let rule = match (self.latest_note(NoteKind::Copies, line), earlier) {
                (Some(note), _) if note.publisher == self.ledger.local() => CopyRule::obeying(count_in(&note)),
                (Some(note), earlier) => {
                    let earlier = earlier.unwrap_or(CopyRule::obeying(0));
                    earlier.asked_by_other(count_in(&note), self.is_excluded(&note.publisher))
                }
                // The earlier rule is kept, so that an unreadable note cannot lower the replica count.
                (None, Some(earlier)) => earlier,
                (None, None) => continue,
            };
            let has_snapshots_here = |peer: &PeerId| shared.timeline_by(peer).is_none_or(|own| own == line);
            let publishers = line.keepers().into_iter().filter(has_snapshots_here);
            let publishers = publishers.map(|peer| ShortPublisher::from(&peer).0).collect();
            timelines.push(RuledTimeline { origins, publishers, rule });
        }
        rules.replace(name, timelines);
    }
}

impl CataloguePublisher {
    /// Sets the replica count of all versions and snapshots of a timeline. With `None`, each version's own count
    /// applies again. This node applies the setting immediately. Returns the published note.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn set_copies(&self, line: &Timeline, copies: Option<u8>) -> Result<Publication, PublishError> {
        let name = line.current().name.clone().ok_or(PublishError::NotFound)?;
        let lineage = RoleMark::note(Note::Copies { count: copies }).into();
        let note = self.publish_note(NoteKind::Copies, line, name.clone(), lineage).await?;
        self.review_copies(&name);
        Ok(note)
    }
}
