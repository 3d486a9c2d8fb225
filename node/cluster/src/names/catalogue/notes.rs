//! Publishes and reads *notes*, which attach metadata to a timeline without creating a version (`SPEC.md`, "Notes"). A
//! note records a request to forget versions, a replica count or a rename.
//!
//! A note is encoded as a removal in a separate entry. It therefore keeps no content alive, reaches machines that were
//! offline, and is passed on by releases that do not know its kind.

use p2p_protocol::catalogue::{EntrySubject, Lineage, Publication, Timeline, TimelineOrigin};

use super::{Catalogue, PublishError, ledger::PublishDecision, now_milliseconds, snapshots::STEM_BYTES};

/// A note is ignored if its version number exceeds that of the previous note by more than this. Otherwise one machine
/// could take the highest number and prevent all later notes.
const MAX_GAP: u64 = 1 << 32;

#[derive(Clone, Copy, Debug)]
pub(super) enum NoteKind {
    Forget,
    Copies,
    Renamed,
}

impl NoteKind {
    /// Returns the entry name under which notes of this kind are published for the timeline of `name` with this origin.
    pub(super) fn entry_name(self, name: &str, origin: &TimelineOrigin) -> String {
        let word = match self {
            Self::Forget => "forget",
            Self::Copies => "copies",
            Self::Renamed => "renamed",
        };
        let hash = blake3::hash(&[&origin.founder.0[..], &origin.generation.to_be_bytes(), name.as_bytes()].concat());
        format!("{}@{word}-{}", &name[..name.floor_char_boundary(STEM_BYTES)], &hash.to_hex()[..16])
    }

    /// Returns the entry names under which a timeline may have notes of this kind, one per origin. New notes use the
    /// first name.
    pub(super) fn entry_names(self, line: &Timeline) -> Vec<String> {
        let Some(name) = &line.current().name else { return Vec::new() };
        line.current().origins().iter().map(|origin| self.entry_name(name, origin)).collect()
    }
}

impl Catalogue {
    /// Returns the latest note of a kind. Of two concurrent notes, the one with the higher value wins.
    pub(super) fn latest_note(&self, kind: NoteKind, line: &Timeline) -> Option<Publication> {
        let mut notes: Vec<_> = kind.entry_names(line).iter().flat_map(|name| self.current_with_name(name)).collect();
        notes.retain(|note| note.removed && note.lineage.snapshot_of.is_some());
        if !self.shares_names() {
            notes.retain(|note| note.publisher == line.current().publisher);
        }
        notes.sort_by_key(|note| (note.version, note.lineage.snapshot_of, note.publisher));
        let mut latest: Option<Publication> = None;
        for note in notes {
            if note.version - latest.as_ref().map_or(0, |latest| latest.version) <= MAX_GAP {
                latest = Some(note);
            }
        }
        latest
    }

    /// Publishes a note that supersedes the latest note of its kind. The note's value is `lineage.snapshot_of`.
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
