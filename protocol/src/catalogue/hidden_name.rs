//! The names of *hidden entries*, which hold snapshots, trash trees and notes: `STEM@KIND-TAG` (`SPEC.md`, "Notes").
//!
//! The tag distinguishes long names that the stem truncates, and avoids collisions with names that users choose.

use std::fmt;

use super::{Timeline, TimelineOrigin};

/// Maximum number of bytes of a name that are repeated in the names of its hidden entries.
const STEM_BYTES: usize = 200;

/// Each kind, and the word for it in an entry's name.
const WORDS: [(HiddenKind, &str); 11] = [
    (HiddenKind::Series(SnapshotSeries::Days), "days"),
    (HiddenKind::Series(SnapshotSeries::Months), "months"),
    (HiddenKind::Series(SnapshotSeries::Deleted), "deleted"),
    (HiddenKind::Series(SnapshotSeries::Trash), "trash"),
    (HiddenKind::Timeline(NoteKind::Forget), "forget"),
    (HiddenKind::Timeline(NoteKind::Copies), "copies"),
    (HiddenKind::Timeline(NoteKind::Renamed), "renamed"),
    (HiddenKind::Dropped, "dropped"),
    (HiddenKind::ErasureListing, "erasure"),
    (HiddenKind::ErasurePart, "erase"),
    (HiddenKind::ErasureReport, "erased"),
];

/// What a hidden entry holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HiddenKind {
    /// Content that is kept for a name.
    Series(SnapshotSeries),
    /// The notes on one timeline of a name.
    Timeline(NoteKind),
    /// The announcements of a name's dropped versions.
    Dropped,
    /// The notes that list a request to erase. These entries are named after consecutive numbers.
    ErasureListing,
    /// One part of a request to erase.
    ErasurePart,
    /// The machines' reports on a request to erase.
    ErasureReport,
}

impl HiddenKind {
    /// Returns the name of the entry of this kind that belongs to `of`.
    pub fn name(self, of: &str) -> String {
        HiddenName { stem: stem_of(of), kind: self, tag: &name_tag(of) }.to_string()
    }
}

/// An entry that keeps content of a name after the name's own entry has dropped it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotSeries {
    /// The last version of each day.
    Days,
    /// The last version of each month.
    Months,
    /// The versions from just before a path was deleted. Their publisher drops them after its trash period.
    Deleted,
    /// The trash trees. They are not snapshots of a version, but are removed together with the snapshots.
    Trash,
}

impl SnapshotSeries {
    /// The series that hold snapshots of versions.
    pub const OF_VERSIONS: [Self; 3] = [Self::Days, Self::Months, Self::Deleted];
    /// All series, in the order in which an announcement of dropped versions lists them.
    pub const ALL: [Self; 4] = [Self::Days, Self::Months, Self::Deleted, Self::Trash];

    /// Returns the name of this series' entry for the name `of`.
    pub fn name(self, of: &str) -> String {
        HiddenKind::Series(self).name(of)
    }
}

/// The kinds of [note](super::Note) that belong to a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoteKind {
    /// Requests to forget versions.
    Forget,
    /// Settings of the replica count.
    Copies,
    /// Records of a rename.
    Renamed,
}

impl NoteKind {
    /// Returns the entry name under which notes of this kind are published for the timeline of `name` with this origin.
    pub fn entry_name(self, name: &str, origin: &TimelineOrigin) -> String {
        let tag = tag_of(&[&origin.founder.0[..], &origin.generation.to_be_bytes(), name.as_bytes()].concat());
        HiddenName { stem: stem_of(name), kind: HiddenKind::Timeline(self), tag: &tag }.to_string()
    }

    /// Returns the entry names under which a timeline may have notes of this kind, one per origin. New notes use the
    /// first name.
    pub fn entry_names(self, line: &Timeline) -> Vec<String> {
        let Some(name) = &line.current().name else { return Vec::new() };
        line.current().origins().iter().map(|origin| self.entry_name(name, origin)).collect()
    }
}

/// The parts of a hidden entry's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HiddenName<'a> {
    /// The beginning of the name that the entry belongs to.
    pub stem: &'a str,
    /// What the entry holds.
    pub kind: HiddenKind,
    /// The [tag](name_tag) of that name or, for a note on a timeline, of the name and the timeline's origin.
    pub tag: &'a str,
}

impl<'a> HiddenName<'a> {
    /// Splits an entry's name. A user may choose such a name too, so for a publication use
    /// [`hidden_name`](super::Publication::hidden_name).
    pub fn parse(entry: &'a str) -> Option<Self> {
        let (stem, ending) = entry.rsplit_once('@')?;
        let (word, tag) = ending.split_once('-')?;
        let (kind, _) = WORDS.into_iter().find(|(_, known)| *known == word)?;
        Some(Self { stem, kind, tag })
    }

    /// Returns whether this entry belongs to `name` as a whole. A note on a timeline never does.
    pub fn belongs_to(&self, name: &str) -> bool {
        self.stem == stem_of(name) && self.tag == name_tag(name)
    }
}

impl fmt::Display for HiddenName<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, word) = WORDS.into_iter().find(|(kind, _)| *kind == self.kind).ok_or(fmt::Error)?;
        write!(formatter, "{}@{word}-{}", self.stem, self.tag)
    }
}

/// Returns a name's tag: the hex digits of its hash, with which the names of its hidden entries end.
pub fn name_tag(name: &str) -> String {
    tag_of(name.as_bytes())
}

fn tag_of(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..16].to_owned()
}

fn stem_of(name: &str) -> &str {
    &name[..name.floor_char_boundary(STEM_BYTES)]
}
