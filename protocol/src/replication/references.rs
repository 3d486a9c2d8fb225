//! Defines a row of the reference table, which records what references a chunk, how many copies are requested, and
//! since when the chunk has been unreferenced.
//!
//! Rows are derived from the catalogue and the manifests. Each reference records its publication, so adding and
//! removing are idempotent, and interrupted work can simply be repeated.

use std::{cmp::Reverse, time::Duration};

use bytes::Buf as _;
use libp2p_identity::PeerId;

use super::history::VersionSpan;
use crate::{ChunkRef, key::Key, manifest::ENTRY_BYTES};

/// Seconds on a node's local clock, which is monotonic, advances only while the node runs and is saved on disk. It is
/// never compared with another node's clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LocalTime(pub u64);

impl LocalTime {
    /// Adds `time`, rounded up to whole seconds.
    #[must_use]
    pub fn plus(self, time: Duration) -> Self {
        // Rounding up ensures that a deadline is never early.
        Self(self.0.saturating_add(time.as_secs()).saturating_add(u64::from(time.subsec_nanos() > 0)))
    }
}

/// Maximum number of references in an encoded row. Further references *spill*: the reference table stores each of them
/// as a separate record, and must change such a row with [`ReferenceRow::change_with`].
pub const MAX_REFERENCES: usize = 16;

/// The `copies` value that marks a pin, which keeps the chunk on this node but requests no replicas. The value is above
/// the number of copies that a publication can request.
pub const PIN: u8 = 0x80;

/// A publication, history or local pin that references a chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Referrer {
    /// The eight-byte id of the publication, history or pin.
    pub publication: u64,
    /// The requested number of copies, or [`PIN`] for a pin.
    pub copies: u8,
}

/// The versions of a [history](super::history) that need a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanReference {
    /// The epoch in which the history was last rebuilt.
    pub epoch: u32,
    /// Whether the chunk is needed as part of the versions' manifests rather than as content. A file with the same
    /// bytes has a separate reference.
    pub is_node: bool,
    /// The range of version numbers that need the chunk.
    pub versions: VersionSpan,
}

/// One reference in a row. Only a reference from a history (the versions of one entry) has a span of versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowReference {
    by: Referrer,
    span: Option<SpanReference>,
}

/// Flag bit in the `copies` byte of an encoded reference. It is set if a version span follows.
const HAS_SPAN: u8 = 0x40;
/// Flag bits of an encoded span. Most spans contain all versions, in which case the version numbers are omitted.
const IS_NODE: u8 = 1;
const HAS_NUMBERS: u8 = 2;
/// Maximum length of an encoded reference, reached when it has a span with version numbers.
const MAX_REFERENCE_BYTES: usize = 30;

impl RowReference {
    /// Returns the key under which this reference is stored if it does not fit in its row. The key consists of the
    /// number of copies, the referrer's id and the kind of reference.
    pub fn place(&self) -> Vec<u8> {
        let role = self.span.map_or(0, |span| 1 + u8::from(span.is_node));
        [&[self.by.copies][..], &self.by.publication.to_be_bytes(), &[role]].concat()
    }

    /// Encodes the reference as in a row.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(MAX_REFERENCE_BYTES);
        self.encode(&mut bytes);
        bytes
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        Self::decode(&mut bytes).filter(|_| bytes.is_empty())
    }

    /// Returns the fields that tell the references of a row apart.
    fn identity(&self) -> (u64, Option<bool>) {
        (self.by.publication, self.span.map(|span| span.is_node))
    }

    fn is_pin(&self) -> bool {
        self.by.copies == PIN
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.by.publication.to_be_bytes());
        let Some(SpanReference { epoch, is_node, versions }) = self.span else { return out.push(self.by.copies) };
        let has_numbers = versions != VersionSpan::ALL;
        out.extend([self.by.copies | HAS_SPAN, u8::from(is_node) * IS_NODE + u8::from(has_numbers) * HAS_NUMBERS]);
        out.extend_from_slice(&epoch.to_be_bytes());
        if has_numbers {
            out.extend([versions.first, versions.last].into_iter().flat_map(u64::to_be_bytes));
        }
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let (publication, copies) = (rest.try_get_u64().ok()?, rest.try_get_u8().ok()?);
        let by = Referrer { publication, copies: copies & !HAS_SPAN };
        if copies & HAS_SPAN == 0 {
            return Some(Self { by, span: None });
        }
        let (flags, epoch) = (rest.try_get_u8().ok()?, rest.try_get_u32().ok()?);
        let versions = match flags & !IS_NODE {
            0 => VersionSpan::ALL,
            HAS_NUMBERS => VersionSpan { first: rest.try_get_u64().ok()?, last: rest.try_get_u64().ok()? },
            _ => return None,
        };
        Some(Self { by, span: Some(SpanReference { epoch, is_node: flags & IS_NODE != 0, versions }) })
    }
}

/// Flag bits of an encoded row.
const OVERFLOW: u8 = 1;
const WAS_REFERENCED: u8 = 2;
const PIN_OVERFLOW: u8 = 4;
const HAS_UPLOADER: u8 = 8;

/// Identifies the peer that uploaded a chunk: the first eight bytes of its key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct UploaderId(pub u64);

impl From<&PeerId> for UploaderId {
    fn from(peer: &PeerId) -> Self {
        Self(Key::from(peer).head())
    }
}

/// The references and retention times of one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReferenceRow {
    /// The chunk's CID and length.
    pub entry: ChunkRef,
    /// The references from publications and pins that are stored in the row itself. If further references have spilled
    /// into separate records, this list still includes a reference with the highest number of copies.
    references: Vec<RowReference>,
    /// Whether a publication's reference did not fit in the row and is stored separately.
    overflow: bool,
    /// Whether a pin's reference did not fit in the row and is stored separately.
    pin_overflow: bool,
    /// Whether the chunk has ever been referenced.
    was_referenced: bool,
    /// When the chunk became unreferenced. Meaningless while it is referenced.
    unreferenced_at: LocalTime,
    /// When the chunk arrived or was last acknowledged.
    renewed_at: LocalTime,
    /// The peer that last uploaded or renewed the chunk, until it is first referenced.
    uploader: Option<UploaderId>,
}

impl ReferenceRow {
    /// Creates an unreferenced row for a chunk that arrived or is about to be referenced.
    pub fn new(entry: ChunkRef, now: LocalTime) -> Self {
        Self {
            entry,
            references: Vec::new(),
            overflow: false,
            pin_overflow: false,
            was_referenced: false,
            unreferenced_at: now,
            renewed_at: now,
            uploader: None,
        }
    }

    /// Records an upload. An unreferenced chunk is treated as new, regardless of its previous uploader.
    pub fn record_upload(&mut self, uploader: UploaderId, now: LocalTime) {
        if self.is_referenced() {
            return self.renew(now);
        }
        *self = Self { uploader: Some(uploader), ..Self::new(self.entry, now) };
    }

    /// Records a renewal by a peer, which becomes the uploader if the chunk was never referenced.
    pub fn renew_for(&mut self, uploader: UploaderId, now: LocalTime) {
        self.renew(now);
        if !self.was_referenced {
            self.uploader = Some(uploader);
        }
    }

    /// Adds a reference from a publication or pin.
    pub fn add_reference(&mut self, by: Referrer) {
        self.insert(RowReference { by, span: None });
    }

    /// Records that the versions in `span` need the chunk. An existing span of the same history is extended if it has
    /// the same epoch, and replaced otherwise.
    pub fn include_versions(&mut self, by: Referrer, mut span: SpanReference) {
        if let Some((_, known)) = self.find_span(by.publication, &span) {
            span.versions = span.versions.including(known);
        }
        self.insert(RowReference { by, span: Some(span) });
    }

    /// Records that the versions in `span` do not need the chunk. An existing span from another epoch is left
    /// unchanged.
    pub fn exclude_versions(&mut self, history: u64, span: SpanReference, now: LocalTime) {
        let Some((at, known)) = self.find_span(history, &span) else { return };
        match known.excluding(span.versions) {
            Some(versions) => self.references[at].span = Some(SpanReference { versions, ..span }),
            None => self.remove_if(now, |known| known.identity() == (history, Some(span.is_node))),
        }
    }

    /// Removes the references of `history` that are older than its rebuild in `epoch`.
    pub fn sweep(&mut self, history: u64, epoch: u32, now: LocalTime) {
        self.remove_if(now, |known| {
            known.by.publication == history && known.span.is_some_and(|span| span.epoch < epoch)
        });
    }

    /// Yields the id and epoch of each reference from a history.
    pub fn epochs(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.references.iter().filter_map(|known| Some((known.by.publication, known.span?.epoch)))
    }

    /// Returns the index and versions of the reference from `history` that has the same `is_node` flag and epoch as
    /// `like`.
    fn find_span(&self, history: u64, like: &SpanReference) -> Option<(usize, VersionSpan)> {
        let at = self.references.iter().position(|known| known.identity() == (history, Some(like.is_node)))?;
        self.references[at].span.filter(|span| span.epoch == like.epoch).map(|span| (at, span.versions))
    }

    fn insert(&mut self, reference: RowReference) {
        (self.was_referenced, self.uploader) = (true, None);
        if let Some(known) = self.references.iter_mut().find(|known| known.identity() == reference.identity()) {
            *known = reference;
        } else {
            self.references.push(reference);
        }
    }

    /// Removes the reference of a publication or pin at time `now`.
    pub fn remove_reference(&mut self, publication: u64, now: LocalTime) {
        self.remove_if(now, |reference| reference.by.publication == publication);
    }

    fn remove_if(&mut self, now: LocalTime, ends: impl Fn(&RowReference) -> bool) {
        let before = self.references.len();
        self.references.retain(|reference| !ends(reference));
        if self.references.len() < before && !self.is_referenced() {
            self.unreferenced_at = now;
        }
    }

    /// Records an acknowledgement, which restarts the grace period.
    pub fn renew(&mut self, now: LocalTime) {
        self.renewed_at = self.renewed_at.max(now);
    }

    /// Returns when the chunk arrived or was last acknowledged.
    pub fn renewed_at(&self) -> LocalTime {
        self.renewed_at
    }

    /// Returns whether a publication references the chunk.
    pub fn is_published(&self) -> bool {
        self.overflow || self.references.iter().any(|reference| !reference.is_pin())
    }

    /// Returns whether a pin keeps the chunk on this node.
    pub fn is_pinned(&self) -> bool {
        self.pin_overflow || self.references.iter().any(RowReference::is_pin)
    }

    /// Returns whether a publication or pin references the chunk, which protects it from garbage collection.
    pub fn is_referenced(&self) -> bool {
        self.overflow || self.pin_overflow || !self.references.is_empty()
    }

    /// Returns whether the chunk has ever been referenced. This is `false` for the chunks of an unfinished add.
    pub fn was_referenced(&self) -> bool {
        self.was_referenced
    }

    /// Returns the peer whose upload quota the chunk counts against, as long as the chunk has never been referenced.
    pub fn uploader(&self) -> Option<UploaderId> {
        self.uploader
    }

    /// Returns whether a peer may renew the chunk without uploading it. Only a chunk that lost its last reference at
    /// least `grace` ago must be uploaded again.
    pub fn is_renewable(&self, now: LocalTime, grace: Duration) -> bool {
        self.is_referenced() || !self.was_referenced || now < self.unreferenced_at.plus(grace)
    }

    /// Returns whether the row records a reference from this publication or pin.
    pub fn has_reference(&self, publication: u64) -> bool {
        self.references.iter().any(|reference| reference.by.publication == publication)
    }

    /// Yields the ids of the recorded publications and pins.
    pub fn publications(&self) -> impl Iterator<Item = u64> + '_ {
        self.references.iter().map(|reference| reference.by.publication)
    }

    /// Returns the highest number of copies that any referencing publication requests, or 0 if no publication
    /// references the chunk.
    pub fn copies(&self) -> u8 {
        let publications = self.references.iter().filter(|reference| !reference.is_pin());
        publications.map(|reference| reference.by.copies).max().unwrap_or(0)
    }

    /// Returns when the chunk became unreferenced, or `None` while it is referenced.
    pub fn unreferenced_at(&self) -> Option<LocalTime> {
        (!self.is_referenced()).then_some(self.unreferenced_at)
    }

    /// Returns when the chunk may be deleted: `grace` after it became unreferenced or was last acknowledged, whichever
    /// is later. Returns `None` while it is referenced.
    pub fn grace_ends(&self, grace: Duration) -> Option<LocalTime> {
        (!self.is_referenced()).then(|| self.unreferenced_at.max(self.renewed_at).plus(grace))
    }

    /// Returns whether some references did not fit in the row and are stored separately (have *spilled*).
    pub fn has_more(&self) -> bool {
        self.overflow || self.pin_overflow
    }

    /// Like [`has_more`](Self::has_more), but reads the flags directly from an encoded row.
    pub fn spills(bytes: &[u8]) -> bool {
        bytes.get(ENTRY_BYTES + 16).is_some_and(|flags| flags & (OVERFLOW | PIN_OVERFLOW) != 0)
    }

    /// Moves separately stored references back into the row. The row may then have too many references to be encoded.
    pub fn absorb(&mut self, spilled: impl IntoIterator<Item = RowReference>) {
        (self.overflow, self.pin_overflow) = (false, false);
        self.references.extend(spilled);
    }

    /// Applies `change` to a row that has separately stored (spilled) references, and returns the references to store
    /// in place of `spilled`.
    ///
    /// `spilled` need not be complete. It must include all spilled references of the referrer that `change` concerns
    /// and, for each number of copies, either all spilled references or at least four.
    pub fn change_with(
        &mut self,
        spilled: impl IntoIterator<Item = RowReference>,
        change: &RowChange,
    ) -> Vec<RowReference> {
        self.absorb(spilled);
        self.change(change);
        let publications = self.references.iter().enumerate().filter(|(_, reference)| !reference.is_pin());
        if let Some((strongest, _)) = publications.min_by_key(|(_, reference)| Reverse(reference.by.copies)) {
            self.references.swap(0, strongest);
        }
        let spilled = self.references.split_off(self.references.len().min(MAX_REFERENCES));
        self.overflow = spilled.iter().any(|reference| !reference.is_pin());
        self.pin_overflow = spilled.iter().any(RowReference::is_pin);
        spilled
    }

    /// Applies a change without limiting the resulting number of references. The row must hold all references of the
    /// referrer that the change concerns.
    pub fn change(&mut self, change: &RowChange) {
        match *change {
            RowChange::Renew(_, now) => {
                self.renew(now);
                // This node needs the chunk itself, so the chunk no longer counts against a peer's upload quota.
                self.uploader = None;
            }
            RowChange::Upload(_, uploader, now) => self.record_upload(uploader, now),
            RowChange::RenewFor(_, uploader, now) => self.renew_for(uploader, now),
            RowChange::AddReference(_, by, _) => self.add_reference(by),
            RowChange::RemoveReference(publication, now) => self.remove_reference(publication, now),
            RowChange::Include(_, by, span, _) => self.include_versions(by, span),
            RowChange::Exclude(by, span, now) => self.exclude_versions(by.publication, span, now),
            RowChange::Sweep(history, epoch, now) => self.sweep(history, epoch, now),
            RowChange::SetReferences(ref row) => *self = Self { renewed_at: self.renewed_at, ..row.clone() },
            RowChange::DeleteIfEqual(_) => {}
        }
    }

    /// Encodes the row: the entry, two 8-byte times, flags, an optional 8-byte uploader, and the references.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES + 25 + MAX_REFERENCE_BYTES * self.references.len());
        bytes.extend_from_slice(&self.entry.to_bytes());
        bytes.extend_from_slice(&self.unreferenced_at.0.to_be_bytes());
        bytes.extend_from_slice(&self.renewed_at.0.to_be_bytes());
        let flags =
            [(self.overflow, OVERFLOW), (self.was_referenced, WAS_REFERENCED), (self.pin_overflow, PIN_OVERFLOW)];
        let flags = flags.into_iter().chain([(self.uploader.is_some(), HAS_UPLOADER)]);
        bytes.push(flags.filter(|(is, _)| *is).map(|(_, flag)| flag).sum());
        bytes.extend(self.uploader.into_iter().flat_map(|UploaderId(uploader)| uploader.to_be_bytes()));
        self.references.iter().for_each(|reference| reference.encode(&mut bytes));
        bytes
    }

    /// Decodes a row. Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (entry, rest) = bytes.split_first_chunk::<ENTRY_BYTES>()?;
        let (unreferenced, rest) = rest.split_first_chunk::<8>()?;
        let (renewed, rest) = rest.split_first_chunk::<8>()?;
        let (flags, rest) = rest.split_first()?;
        let (uploaded, mut rest) = match flags & HAS_UPLOADER {
            0 => (None, rest),
            _ => rest
                .split_first_chunk::<8>()
                .map(|(uploader, rest)| (Some(UploaderId(u64::from_be_bytes(*uploader))), rest))?,
        };
        let mut references = Vec::new();
        while !rest.is_empty() && references.len() < MAX_REFERENCES {
            references.push(RowReference::decode(&mut rest)?);
        }
        if *flags > OVERFLOW | WAS_REFERENCED | PIN_OVERFLOW | HAS_UPLOADER || !rest.is_empty() {
            return None;
        }
        Some(Self {
            entry: ChunkRef::from_bytes(entry)?,
            references,
            overflow: flags & OVERFLOW != 0,
            pin_overflow: flags & PIN_OVERFLOW != 0,
            was_referenced: flags & WAS_REFERENCED != 0,
            unreferenced_at: LocalTime(u64::from_be_bytes(*unreferenced)),
            renewed_at: LocalTime(u64::from_be_bytes(*renewed)),
            uploader: uploaded,
        })
    }
}

/// A change to a row, which the store merges into the row's current value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RowChange {
    /// This node itself stored or renewed the chunk.
    Renew(ChunkRef, LocalTime),
    /// A peer uploaded the chunk.
    Upload(ChunkRef, UploaderId, LocalTime),
    /// A peer renewed the chunk without uploading it.
    RenewFor(ChunkRef, UploaderId, LocalTime),
    /// A publication references the chunk.
    AddReference(ChunkRef, Referrer, LocalTime),
    /// A publication no longer references the chunk.
    RemoveReference(u64, LocalTime),
    /// Some versions of a history need the chunk; see [`ReferenceRow::include_versions`].
    Include(ChunkRef, Referrer, SpanReference, LocalTime),
    /// Some versions of a history do not need the chunk; see [`ReferenceRow::exclude_versions`].
    Exclude(Referrer, SpanReference, LocalTime),
    /// Removes a history's references from before its last rebuild; see [`ReferenceRow::sweep`].
    Sweep(u64, u32, LocalTime),
    /// Replaces the row with the result of [`ReferenceRow::change_with`], but keeps the current renewal time, which may
    /// have advanced in the meantime.
    SetReferences(ReferenceRow),
    /// Deletes the row if it still has these bytes.
    DeleteIfEqual(Vec<u8>),
}

impl RowChange {
    /// Returns the id of the publication, history or pin whose references change.
    pub fn referrer(&self) -> Option<u64> {
        match self {
            Self::AddReference(_, by, _) | Self::Include(_, by, ..) | Self::Exclude(by, ..) => Some(by.publication),
            Self::RemoveReference(id, _) | Self::Sweep(id, ..) => Some(*id),
            Self::Renew(..)
            | Self::Upload(..)
            | Self::RenewFor(..)
            | Self::SetReferences(_)
            | Self::DeleteIfEqual(_) => None,
        }
    }

    /// Encodes the change for [`merge`], in at most 1 + [`MAX_ROW_BYTES`] bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let with_span = |mut bytes: Vec<u8>, by: &Referrer, span: &SpanReference| {
            RowReference { by: *by, span: Some(*span) }.encode(&mut bytes);
            bytes
        };
        match self {
            Self::Renew(entry, now) => [&[0][..], &entry.to_bytes(), &now.0.to_be_bytes()].concat(),
            Self::AddReference(entry, reference, now) => {
                let publication = reference.publication.to_be_bytes();
                [&[1][..], &entry.to_bytes(), &now.0.to_be_bytes(), &publication, &[reference.copies]].concat()
            }
            Self::RemoveReference(publication, now) => {
                [&[2][..], &publication.to_be_bytes(), &now.0.to_be_bytes()].concat()
            }
            Self::DeleteIfEqual(row) => [&[3], &row[..]].concat(),
            Self::SetReferences(row) => [&[9], &row.to_bytes()[..]].concat(),
            Self::Upload(entry, uploader, now) => {
                [&[4][..], &entry.to_bytes(), &uploader.0.to_be_bytes(), &now.0.to_be_bytes()].concat()
            }
            Self::RenewFor(entry, uploader, now) => {
                [&[5][..], &entry.to_bytes(), &uploader.0.to_be_bytes(), &now.0.to_be_bytes()].concat()
            }
            Self::Include(entry, by, span, now) => {
                with_span([&[6][..], &entry.to_bytes(), &now.0.to_be_bytes()].concat(), by, span)
            }
            Self::Exclude(by, span, now) => with_span([&[7][..], &now.0.to_be_bytes()].concat(), by, span),
            Self::Sweep(history, epoch, now) => {
                [&[8][..], &history.to_be_bytes(), &now.0.to_be_bytes(), &epoch.to_be_bytes()].concat()
            }
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let number = |bytes: &[u8]| Some(u64::from_be_bytes(bytes.try_into().ok()?));
        let entry = |bytes: &[u8]| ChunkRef::from_bytes(bytes.try_into().ok()?);
        Some(match (kind, rest.len()) {
            (0, 48) => Self::Renew(entry(&rest[..40])?, LocalTime(number(&rest[40..])?)),
            (1, 57) => {
                let reference = Referrer { publication: number(&rest[48..56])?, copies: rest[56] };
                Self::AddReference(entry(&rest[..40])?, reference, LocalTime(number(&rest[40..48])?))
            }
            (2, 16) => Self::RemoveReference(number(&rest[..8])?, LocalTime(number(&rest[8..])?)),
            (3, _) => Self::DeleteIfEqual(rest.to_vec()),
            (4 | 5, 56) => {
                let (entry, uploader, now) =
                    (entry(&rest[..40])?, UploaderId(number(&rest[40..48])?), LocalTime(number(&rest[48..])?));
                if *kind == 4 { Self::Upload(entry, uploader, now) } else { Self::RenewFor(entry, uploader, now) }
            }
            (6, 48..) => {
                let RowReference { by, span } = RowReference::decode(&mut &rest[48..])?;
                Self::Include(entry(&rest[..40])?, by, span?, LocalTime(number(&rest[40..48])?))
            }
            (7, 8..) => {
                let RowReference { by, span } = RowReference::decode(&mut &rest[8..])?;
                Self::Exclude(by, span?, LocalTime(number(&rest[..8])?))
            }
            (8, 20) => Self::Sweep(number(&rest[..8])?, (&rest[16..]).get_u32(), LocalTime(number(&rest[8..16])?)),
            (9, _) => Self::SetReferences(ReferenceRow::from_bytes(rest)?),
            _ => return None,
        })
    }
}

/// Maximum length of an encoded row.
pub const MAX_ROW_BYTES: usize = ENTRY_BYTES + 25 + MAX_REFERENCE_BYTES * MAX_REFERENCES;

/// Applies the output of [`RowChange::to_bytes`] to the `current` row. A malformed row counts as absent and is rebuilt
/// by indexing. A malformed change is ignored.
///
/// If the resulting row has [spilled](ReferenceRow::spills) references, a change to its references was not applied, and
/// the caller must apply it with [`ReferenceRow::change_with`]. Until then, the overflow flag protects the chunk from
/// deletion.
pub fn merge(current: Option<&[u8]>, change: &[u8]) -> Option<Vec<u8>> {
    let row = current.and_then(ReferenceRow::from_bytes);
    let Some(change) = RowChange::from_bytes(change) else { return row.map(|row| row.to_bytes()) };
    let mut row = match change {
        RowChange::DeleteIfEqual(ref seen) if current == Some(&seen[..]) => return None,
        RowChange::Renew(entry, now)
        | RowChange::Upload(entry, _, now)
        | RowChange::RenewFor(entry, _, now)
        | RowChange::AddReference(entry, _, now)
        | RowChange::Include(entry, _, _, now) => row.unwrap_or_else(|| ReferenceRow::new(entry, now)),
        _ => row?,
    };
    if !row.has_more() || change.referrer().is_none() {
        row.change(&change);
    }
    if row.references.len() > MAX_REFERENCES {
        row.references.truncate(MAX_REFERENCES);
        row.overflow = true;
    }
    Some(row.to_bytes())
}

#[cfg(test)]
mod tests;
