//! Decodes what a publication is: a version, a snapshot, a trash tree or a kind of note.
//!
//! All of them have the same encoding, so that every release stores and passes on the kinds that it does not know. The
//! lineage's *snapshot number* marks everything that listings omit, and the [entry's name](HiddenName) says what that
//! number means. No other module reads either.

use super::{HiddenKind, HiddenName, Lineage, MAX_REPLICAS, NoteKind, Publication, SnapshotSeries};

/// What a publication is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// A version of a name, or unnamed content.
    Version,
    /// Moves the versions that it replaces into the trash.
    TrashMarker,
    /// Ends its entry.
    Removal,
    /// Keeps the content of a version that its publisher's floor may have dropped.
    Snapshot {
        /// The number of that version.
        of: u64,
    },
    /// Keeps a name's deleted files.
    TrashTree {
        /// 0 for the publisher's own tree. The trees that it has adopted from other machines are numbered from 1.
        number: u64,
    },
    /// States something about other entries, and keeps no content.
    Note(Note),
    /// A removal that listings omit. It ends a series, drops a publisher's last version of a name that lives on, or is
    /// a note of a later release.
    HiddenRemoval,
}

/// What a note states, apart from its label (`SPEC.md`, "Notes"). Of two concurrent notes, the greater one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Note {
    /// Asks all publishers to drop a timeline's old versions.
    Forget {
        /// The lowest version number that stays.
        below: u64,
    },
    /// Sets the replica count of a timeline, whose name is the label.
    Copies {
        /// `None` means that each version's own count applies.
        count: Option<u8>,
    },
    /// A timeline was renamed to the label.
    Renamed {
        /// The number of its last version under the old name.
        last_version: u64,
    },
    /// A user dropped the versions that the label lists.
    Dropped {
        /// The number of the name's newest version at that time.
        newest: u64,
    },
    /// Lists the request to erase whose id is the label.
    ErasureListing {
        /// The number of the request's parts.
        parts: u64,
    },
    /// The label is a part of a request to erase.
    ErasurePart,
    /// The label is the publisher's report on a request to erase.
    ErasureReport,
}

/// The part of a [`Role`] that a lineage stores. The default marks nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RoleMark {
    pub(super) snapshot_of: Option<u64>,
}

impl RoleMark {
    /// Returns the mark of a snapshot of the version with the number `of`.
    pub const fn snapshot(of: u64) -> Self {
        Self { snapshot_of: Some(of) }
    }

    /// Returns the mark of a [trash tree](Role::TrashTree).
    pub const fn trash_tree(number: u64) -> Self {
        Self::snapshot(number)
    }

    /// Returns the mark of a note. The note must be a removal in an entry of its kind.
    pub fn note(note: Note) -> Self {
        Self::snapshot(match note {
            Note::Forget { below } => below,
            Note::Copies { count } => count.unwrap_or(0).into(),
            Note::Renamed { last_version } => last_version,
            Note::Dropped { newest } => newest,
            Note::ErasureListing { parts } => parts,
            Note::ErasurePart | Note::ErasureReport => 0,
        })
    }
}

impl From<RoleMark> for Lineage {
    fn from(mark: RoleMark) -> Self {
        Self { mark, ..Self::default() }
    }
}

impl Publication {
    /// Returns what this publication is.
    pub fn role(&self) -> Role {
        let Some(value) = self.lineage.mark.snapshot_of else {
            return match (self.removed, self.lineage.trash) {
                (true, _) => Role::Removal,
                (false, true) => Role::TrashMarker,
                (false, false) => Role::Version,
            };
        };
        let kind = self.hidden_name().map(|name| name.kind);
        if self.is_content() {
            // Version 0 never exists.
            let is_tree = value == 0 || kind == Some(HiddenKind::Series(SnapshotSeries::Trash));
            return if is_tree { Role::TrashTree { number: value } } else { Role::Snapshot { of: value } };
        }
        Role::Note(match kind.filter(|_kind| self.removed) {
            None | Some(HiddenKind::Series(_)) => return Role::HiddenRemoval,
            Some(HiddenKind::Timeline(NoteKind::Forget)) => Note::Forget { below: value },
            Some(HiddenKind::Timeline(NoteKind::Copies)) => {
                Note::Copies { count: (value > 0).then_some(value.min(MAX_REPLICAS.into()) as u8) }
            }
            Some(HiddenKind::Timeline(NoteKind::Renamed)) => Note::Renamed { last_version: value },
            Some(HiddenKind::Dropped) => Note::Dropped { newest: value },
            Some(HiddenKind::ErasureListing) => Note::ErasureListing { parts: value },
            Some(HiddenKind::ErasurePart) => Note::ErasurePart,
            Some(HiddenKind::ErasureReport) => Note::ErasureReport,
        })
    }

    /// Returns whether this is a version, a trash marker or a removal that listings show. In a hidden entry, that means
    /// that a user has chosen the entry's name for their own data.
    pub fn is_ordinary(&self) -> bool {
        self.lineage.mark == RoleMark::default()
    }

    /// Returns whether this is a snapshot.
    pub fn is_snapshot(&self) -> bool {
        matches!(self.role(), Role::Snapshot { .. })
    }

    /// Returns whether this is a trash tree.
    pub fn is_trash_tree(&self) -> bool {
        matches!(self.role(), Role::TrashTree { .. })
    }

    /// Returns what this publication states, if it is a note.
    pub fn note(&self) -> Option<Note> {
        if let Role::Note(note) = self.role() { Some(note) } else { None }
    }

    /// Returns the number by which users know the content: for a snapshot, that of its version, and for a trash tree,
    /// the tree's.
    pub fn shown_number(&self) -> u64 {
        match self.role() {
            Role::Snapshot { of: number } | Role::TrashTree { number } => number,
            _ => self.version,
        }
    }

    /// Returns the parts of the entry's name, if this is a publication of a hidden entry.
    pub fn hidden_name(&self) -> Option<HiddenName<'_>> {
        if self.is_ordinary() { None } else { HiddenName::parse(self.name.as_deref()?) }
    }

    /// Returns the name by which users know this publication. In a hidden entry, a long name is truncated.
    pub fn shown_name(&self) -> Option<&str> {
        self.hidden_name().map(|name| name.stem).or(self.name.as_deref())
    }
}
