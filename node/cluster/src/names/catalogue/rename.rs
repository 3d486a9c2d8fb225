//! Renames a timeline by republishing its history under the new name, and publishes a note that points to the new name.
//!
//! Versions keep their timestamps, and keep their numbers unless the new name has already used them. The current
//! version is published first, so that an earlier version never appears current, either to another machine or after a
//! crash.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{
        ContentKind, EntrySubject, Lineage, MAX_VERSIONS, NamePolicy, NextVersion, Note, NoteKind, Publication,
        RoleMark, SnapshotSeries, Timeline, VersionParent, VersionTerms,
    },
    evidence::{Coverage, Horizon},
};

use super::{Catalogue, CataloguePublisher, PublishError};

/// The new number of each earlier version, keyed by its old number and its root. The root is needed because two
/// machines may have used the same number.
type Renumbering = BTreeMap<(u64, Vec<u8>), u64>;

fn place_of(number: u64, root: &Cid) -> (u64, Vec<u8>) {
    (number, root.to_bytes().to_vec())
}

/// Returns `old` rewritten as version `number` of the new timeline, whose name and lineage are taken from `first`.
fn renamed(old: &Publication, first: &Publication, number: u64, policy: NamePolicy) -> Publication {
    // A sole writer's claim is not carried over. Its versions are marked as edits, so that they are still pruned in the
    // same way.
    let is_edit = old.terms().is_edit || old.lineage.writer.is_some();
    let terms = VersionTerms { policy, is_edit, is_provisional: false, ..old.terms() };
    Publication {
        publisher: first.publisher,
        name: first.name.clone(),
        label: first.label.clone(),
        version: number,
        floor: first.floor,
        lineage: Lineage { terms: Some(terms), attributes: old.lineage.attributes, ..first.lineage.clone() },
        ..old.clone()
    }
}

impl Catalogue {
    /// Returns the version that adding the content of `head` under `name` would create, or `None` if the name is in
    /// use.
    fn first_version(&self, head: &Publication, name: &str) -> Option<Publication> {
        let target = self.writable(name);
        if target.active().next().is_some() {
            return None;
        }
        // A file keeps its original label only if the new name has no extension, which the label then supplies.
        let keeps_label = head.kind == ContentKind::File && !name.contains('.');
        let content = Publication {
            publisher: self.ledger.local(),
            name: Some(name.to_owned()),
            label: if keeps_label { head.label.clone() } else { name.to_owned() },
            lineage: Lineage::default(),
            ..head.clone()
        };
        match target.add(content, &VersionParent::Unknown, 0)? {
            NextVersion::New(first) => Some(first),
            NextVersion::Unchanged(_) => None,
        }
    }

    /// Returns `snapshots` as the next versions of this node's entry `series`.
    pub(super) fn appended(&self, series: String, mut snapshots: Vec<Publication>) -> Vec<Publication> {
        let local = self.ledger.local();
        let existing = self.history(&local, &EntrySubject::Name(series.clone()).key(&local));
        // Snapshots that the series already has are skipped. This happens when a folder is renamed back to its former
        // name.
        let identity = |snapshot: &Publication| (snapshot.root, snapshot.time_milliseconds);
        let mut seen: HashSet<_> = existing.iter().filter(|old| !old.removed).map(identity).collect();
        snapshots.retain(|snapshot| seen.insert(identity(snapshot)));
        snapshots.sort_by_key(Publication::shown_number);
        let last = existing.first().map_or(0, |last| last.version);
        let floor = existing.iter().map(|old| old.floor).fold(1, u64::max);
        let append = |(snapshot, version): (Publication, u64)| Publication {
            publisher: local,
            name: Some(series.clone()),
            version,
            floor,
            lineage: snapshot.lineage.own_part(),
            ..snapshot
        };
        snapshots.into_iter().zip(last + 1..).map(append).collect()
    }

    /// Returns the names of the entries that hold a timeline's rename notes, so that a caller can fetch them with a
    /// fresh (quorum) read.
    pub fn rename_entries(&self, line: &Timeline) -> Vec<String> {
        NoteKind::Renamed.entry_names(line)
    }

    /// Returns the rename note if the last removal of `line` was a rename. The note has the new name as its label, and
    /// the origins of the new timeline.
    pub fn rename_of(&self, line: &Timeline) -> Option<Publication> {
        let removal = line.versions().iter().find(|version| version.lineage.trash).unwrap_or(line.current());
        if removal.is_content() {
            return None;
        }
        let note = self.latest_note(NoteKind::Renamed, line)?;
        let is_restored = line.heads().any(|head| head.continues(removal));
        (removal.stems_from(&note.root) && !is_restored && !self.is_excluded(&note.publisher)).then_some(note)
    }

    /// Returns `name` and the names that its folders were renamed to, directly or in several steps.
    fn with_later_names(&self, name: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let mut pending = vec![name.to_owned()];
        while let Some(name) = pending.pop() {
            // The whole history is read only for a name that some machine has removed.
            if names.insert(name.clone()) && !self.current_with_name(&name).iter().all(Publication::is_content) {
                pending.extend(
                    self.writable(&name)
                        .timelines()
                        .iter()
                        .filter_map(|line| Some(self.latest_note(NoteKind::Renamed, line)?.label)),
                );
            }
        }
        names
    }

    /// Returns the coverage of a holder that keeps the `chosen` folders, or all if none is chosen. It includes the
    /// former and later names under which `horizon` has those folders.
    pub fn coverage(&self, chosen: &[String], horizon: &Horizon) -> Coverage {
        if chosen.is_empty() {
            return Coverage::All;
        }
        let mut names = BTreeSet::from_iter(chosen.iter().cloned());
        let mut others = horizon.folders().filter(|name| !chosen.contains(name)).peekable();
        if others.peek().is_some() {
            let related = BTreeSet::from_iter(chosen.iter().flat_map(|name| self.with_later_names(name)));
            names.extend(others.filter(|name| !self.with_later_names(name).is_disjoint(&related)).cloned());
        }
        Coverage::Only(names)
    }
}

impl CataloguePublisher {
    /// Publishes all machines' versions and snapshots of `line` under the unused `name`, and returns the current
    /// version. The caller must prevent other writers on this node from using `name` meanwhile.
    ///
    /// # Errors
    /// [`PublishError::Outdated`] if the name is in use, or a version cannot be read; otherwise as
    /// [`publish`](Self::publish).
    #[boxed]
    pub async fn publish_history(
        &self,
        line: &Timeline,
        name: &str,
        policy: NamePolicy,
    ) -> Result<Publication, PublishError> {
        let head = line.current();
        if !self.ledger.read_shared(&head.subject()).1 {
            return Err(PublishError::Outdated(head.name.clone().unwrap_or_default()));
        }
        let first = self.first_version(head, name).ok_or_else(|| PublishError::Outdated(name.to_owned()))?;
        let earlier: Vec<_> = line.versions().iter().rev().filter(|old| old.is_content() && *old != head).collect();
        let mut series = SnapshotSeries::OF_VERSIONS.map(|series| (series, self.snapshots_in(line, &[series])));

        let all = earlier.iter().copied().chain(series.iter().flat_map(|(_, snapshots)| snapshots));
        let mut numbers: Renumbering = all.map(|old| (place_of(old.version, &old.root), 0)).collect();
        let mut next = first.version;
        for ((old, _), new) in &mut numbers {
            *new = next.max(head.version.min(*old));
            next = *new + 1;
        }
        let current = renamed(head, &first, next.max(head.version), policy);

        // Several machines together can retain more versions than one entry holds.
        let space = MAX_VERSIONS.saturating_sub(1 + self.history(&first.publisher, &first.key()).len());
        let (excess, earlier) = earlier.split_at(earlier.len().saturating_sub(space));
        let number_of = |old: &Publication| numbers[&place_of(old.version, &old.root)];
        let mut past: Vec<_> = earlier.iter().map(|old| renamed(old, &first, number_of(old), policy)).collect();
        past.sort_by_key(|version| version.version);
        past.dedup_by_key(|version| version.version);
        for (series, snapshots) in &mut series {
            if matches!(series, SnapshotSeries::Months) {
                snapshots.extend(excess.iter().copied().cloned());
            }
            for snapshot in snapshots.iter_mut() {
                // The history is one line under the new name, so the snapshot gets the ancestry of its place in it.
                let Lineage { mark, ancestry, .. } =
                    renamed(snapshot, &first, number_of(snapshot), policy).snapshot_lineage();
                snapshot.lineage.mark = mark;
                snapshot.lineage.ancestry = ancestry;
            }
            past.extend(self.appended(series.name(name), std::mem::take(snapshots)));
        }
        let ledger = self.ledger.clone();
        self.run_to_completion(async move { ledger.publish_with_past(current, past).await }).await
    }

    /// Publishes a note that `line` was renamed to `successor`, for machines that have unpublished changes to it.
    /// Returns the note.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn note_rename(&self, line: &Timeline, successor: &Publication) -> Result<Publication, PublishError> {
        let mark = RoleMark::note(Note::Renamed { last_version: line.current().version });
        let lineage = Lineage { mark, origins: successor.origins(), ..Lineage::default() };
        self.publish_note(NoteKind::Renamed, line, successor.name.clone().unwrap_or_default(), lineage).await
    }
}
