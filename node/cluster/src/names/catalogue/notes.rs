//! Publishes and reads *notes*, which attach metadata to a timeline without creating a version (`SPEC.md`, "Notes"). A
//! note records a request to forget versions, a replica count or a rename.
//!
//! A note is encoded as a removal in a separate entry. It therefore keeps no content alive, reaches machines that were
//! offline, and is passed on by releases that do not know its kind.

use p2p_protocol::catalogue::{EntrySubject, Lineage, NoteKind, Publication, Timeline};

use super::{Catalogue, PublishError, ledger::PublishDecision, now_milliseconds};

/// A note is ignored if its version number exceeds that of the previous note by more than this. Otherwise one machine
/// could take the highest number and prevent all later notes.
const MAX_GAP: u64 = 1 << 32;

impl Catalogue {
    /// Returns the latest note of a kind. Of two concurrent notes, the one with the higher value wins.
    pub(super) fn latest_note(&self, kind: NoteKind, line: &Timeline) -> Option<Publication> {
        let mut notes: Vec<_> = kind.entry_names(line).iter().flat_map(|name| self.current_with_name(name)).collect();
        notes.retain(|note| note.note().is_some());
        if !self.shares_names() {
            notes.retain(|note| note.publisher == line.current().publisher);
        }
        notes.sort_by_key(|note| (note.version, note.note(), note.publisher));
        let mut latest: Option<Publication> = None;
        for note in notes {
            if note.version - latest.as_ref().map_or(0, |latest| latest.version) <= MAX_GAP {
                latest = Some(note);
            }
        }
        latest
    }

    /// Publishes a note that supersedes the latest note of its kind. `lineage` has its [mark](Lineage::mark).
    pub(super) async fn publish_note(
        &self,
        kind: NoteKind,
        line: &Timeline,
        label: String,
        lineage: Lineage,
    ) -> Result<Publication, PublishError> {
        let name = kind.entry_names(line).into_iter().next().ok_or(PublishError::NotFound)?;
        let latest = self.latest_note(kind, line).map_or(0, |note| note.version);
        let current = line.current().clone();
        self.publish_derived(EntrySubject::Name(name.clone()), move |notes, local| {
            let own = notes.versions().filter(|note| note.publisher == local);
            let version = own.map(|note| note.version).fold(latest, u64::max).checked_add(1)?;
            let note = Publication { publisher: local, name: Some(name), label, lineage, ..as_note(current, version) };
            Some(PublishDecision::Publish(note))
        })
        .await
    }
}

/// Turns `base` into a removal that is dated now and supersedes all versions before `version`.
pub(super) fn as_note(base: Publication, version: u64) -> Publication {
    let time_milliseconds = now_milliseconds();
    Publication { version, floor: version, time_milliseconds, removed: true, wrapped_key: None, ..base }
}
