//! A row of the reference table: a chunk's references, its wanted copies, and since when it is unreferenced.
//!
//! Rows are derived from the catalogue and the manifests. Each reference records its publication, so adding and
//! removing are idempotent, and interrupted work can simply be repeated.

use std::time::Duration;

use libp2p_identity::PeerId;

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

/// Maximum number of references in a row. More set an overflow flag that only a table rebuild clears, so the chunk is
/// kept too long rather than deleted early.
pub const MAX_REFERENCES: usize = 16;

/// The `copies` value that marks a pin, which keeps the chunk on this node but wants no replicas. No publication can
/// want this many.
pub const PIN: u8 = 0x80;

/// A publication or local pin that references a chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Referrer {
    /// The eight-byte id of the publication or pin.
    pub publication: u64,
    /// Wanted copies, or [`PIN`] for a pin.
    pub copies: u8,
}

impl Referrer {
    fn is_pin(&self) -> bool {
        self.copies == PIN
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
        let [a, b, c, d, e, f, g, h, ..] = Key::from(peer).0;
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

/// The references and retention times of one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReferenceRow {
    /// The chunk's CID and length.
    pub entry: ChunkRef,
    /// At most [`MAX_REFERENCES`] publications and pins.
    references: Vec<Referrer>,
    /// Whether a publication's reference did not fit.
    overflow: bool,
    /// Whether a pin's reference did not fit.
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

/// Wanted copies assumed for a row whose references overflowed.
const MAX_COPIES: u8 = crate::placement::MAX_REPLICAS;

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
    pub fn add_reference(&mut self, reference: Referrer) {
        (self.was_referenced, self.uploader) = (true, None);
        if let Some(known) = self.references.iter_mut().find(|known| known.publication == reference.publication) {
            known.copies = reference.copies;
        } else if self.references.len() < MAX_REFERENCES {
            self.references.push(reference);
        } else if !reference.is_pin() {
            self.overflow = true;
        } else if let Some(known) = self.references.iter_mut().find(|known| !known.is_pin()) {
            // The pin displaces a publication, because an unrecorded pin could never be removed.
            *known = reference;
            self.overflow = true;
        } else {
            self.pin_overflow = true;
        }
    }

    /// Removes the reference of a publication or pin at time `now`.
    pub fn remove_reference(&mut self, publication: u64, now: LocalTime) {
        let before = self.references.len();
        self.references.retain(|reference| reference.publication != publication);
        if self.references.len() < before && !self.is_referenced() {
            self.unreferenced_at = now;
        }
    }

    /// Records an acknowledgement, which restarts the grace period.
    pub fn renew(&mut self, now: LocalTime) {
        self.renewed_at = self.renewed_at.max(now);
    }

    /// Returns whether a publication references the chunk.
    pub fn is_published(&self) -> bool {
        self.overflow || self.references.iter().any(|reference| !reference.is_pin())
    }

    /// Returns whether a pin keeps the chunk on this node.
    pub fn is_pinned(&self) -> bool {
        self.pin_overflow || self.references.iter().any(Referrer::is_pin)
    }

    /// Returns whether a publication or pin references the chunk, which protects it from garbage collection.
    pub fn is_referenced(&self) -> bool {
        self.overflow || self.pin_overflow || !self.references.is_empty()
    }

    /// Returns whether the chunk has ever been referenced, unlike the chunks of an unfinished add.
    pub fn was_referenced(&self) -> bool {
        self.was_referenced
    }

    /// Returns the peer that is charged for a chunk that was never referenced.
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
        self.references.iter().any(|reference| reference.publication == publication)
    }

    /// Yields the ids of the recorded publications and pins.
    pub fn publications(&self) -> impl Iterator<Item = u64> + '_ {
        self.references.iter().map(|reference| reference.publication)
    }

    /// Returns the wanted copies, or 0 if no publication references the chunk.
    pub fn copies(&self) -> u8 {
        let publications = self.references.iter().filter(|reference| !reference.is_pin());
        let max = publications.map(|reference| reference.copies).max().unwrap_or(0);
        if self.overflow { max.max(MAX_COPIES) } else { max }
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

    /// Encodes the row: the entry, two 8-byte times, flags, an optional 8-byte uploader, and 9 bytes per reference.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES + 25 + 9 * self.references.len());
        bytes.extend_from_slice(&self.entry.to_bytes());
        bytes.extend_from_slice(&self.unreferenced_at.0.to_be_bytes());
        bytes.extend_from_slice(&self.renewed_at.0.to_be_bytes());
        let flags =
            [(self.overflow, OVERFLOW), (self.was_referenced, WAS_REFERENCED), (self.pin_overflow, PIN_OVERFLOW)];
        let flags = flags.into_iter().chain([(self.uploader.is_some(), HAS_UPLOADER)]);
        bytes.push(flags.filter(|(is, _)| *is).map(|(_, flag)| flag).sum());
        bytes.extend(self.uploader.into_iter().flat_map(|UploaderId(uploader)| uploader.to_be_bytes()));
        for reference in &self.references {
            bytes.extend_from_slice(&reference.publication.to_be_bytes());
            bytes.push(reference.copies);
        }
        bytes
    }

    /// Decodes a row. Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (entry, rest) = bytes.split_first_chunk::<ENTRY_BYTES>()?;
        let (unreferenced, rest) = rest.split_first_chunk::<8>()?;
        let (renewed, rest) = rest.split_first_chunk::<8>()?;
        let (flags, rest) = rest.split_first()?;
        let (uploaded, rest) = match flags & HAS_UPLOADER {
            0 => (None, rest),
            _ => rest
                .split_first_chunk::<8>()
                .map(|(uploader, rest)| (Some(UploaderId(u64::from_be_bytes(*uploader))), rest))?,
        };
        if *flags > OVERFLOW | WAS_REFERENCED | PIN_OVERFLOW | HAS_UPLOADER
            || rest.len() > 9 * MAX_REFERENCES
            || rest.len() % 9 != 0
        {
            return None;
        }
        let reference = |bytes: &[u8]| {
            let (publication, copies) = bytes.split_first_chunk::<8>()?;
            Some(Referrer { publication: u64::from_be_bytes(*publication), copies: *copies.first()? })
        };
        Some(Self {
            entry: ChunkRef::from_bytes(entry)?,
            references: rest.chunks(9).map(reference).collect::<Option<_>>()?,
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
    /// Deletes the row if it still has these bytes.
    DeleteIfEqual(Vec<u8>),
}

impl RowChange {
    /// Encodes the change for [`merge`], in at most 1 + [`MAX_ROW_BYTES`] bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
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
            Self::Upload(entry, uploader, now) => {
                [&[4][..], &entry.to_bytes(), &uploader.0.to_be_bytes(), &now.0.to_be_bytes()].concat()
            }
            Self::RenewFor(entry, uploader, now) => {
                [&[5][..], &entry.to_bytes(), &uploader.0.to_be_bytes(), &now.0.to_be_bytes()].concat()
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
            _ => return None,
        })
    }
}

/// Maximum length of an encoded row.
pub const MAX_ROW_BYTES: usize = ENTRY_BYTES + 25 + 9 * MAX_REFERENCES;

/// Applies the output of [`RowChange::to_bytes`] to the `current` row. A malformed row counts as absent and is rebuilt
/// by indexing. A malformed change is ignored.
pub fn merge(current: Option<&[u8]>, change: &[u8]) -> Option<Vec<u8>> {
    let row = current.and_then(ReferenceRow::from_bytes);
    let changed = match (row, RowChange::from_bytes(change)) {
        (_, Some(RowChange::DeleteIfEqual(seen))) if current == Some(&seen[..]) => None,
        (Some(mut row), Some(RowChange::Renew(_, now))) => {
            row.renew(now);
            // This node needs the chunk itself, so no peer is charged.
            row.uploader = None;
            Some(row)
        }
        (row, Some(RowChange::Upload(entry, uploader, now))) => {
            let mut row = row.unwrap_or_else(|| ReferenceRow::new(entry, now));
            row.record_upload(uploader, now);
            Some(row)
        }
        (row, Some(RowChange::RenewFor(entry, uploader, now))) => {
            let mut row = row.unwrap_or_else(|| ReferenceRow::new(entry, now));
            row.renew_for(uploader, now);
            Some(row)
        }
        (None, Some(RowChange::Renew(entry, now))) => Some(ReferenceRow::new(entry, now)),
        (row, Some(RowChange::AddReference(entry, reference, now))) => {
            let mut row = row.unwrap_or_else(|| ReferenceRow::new(entry, now));
            row.add_reference(reference);
            Some(row)
        }
        (Some(mut row), Some(RowChange::RemoveReference(publication, now))) => {
            row.remove_reference(publication, now);
            Some(row)
        }
        (row, _) => row,
    };
    changed.map(|row| row.to_bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{Cid, Codec};

    const GRACE: Duration = Duration::from_secs(100);

    fn row() -> ReferenceRow {
        ReferenceRow::new(ChunkRef { cid: Cid::of(Codec::Raw, b"a chunk"), length: 7 }, LocalTime(10))
    }

    proptest! {
        /// Compares a row with a map of references, repeating some steps. 17 copies stand for a pin.
        #[test]
        fn a_row_is_a_set_of_references(
            steps in vec((0..20_u64, 0..=17_u8, any::<bool>()), 0..60),
        ) {
            let (mut row, mut model, mut overflowed) = (row(), BTreeMap::new(), false);
            for (at, (publication, copies, twice)) in (11..).zip(steps) {
                let copies = if copies > 16 { PIN } else { copies };
                for _ in 0..=u8::from(twice) {
                    if copies == 0 {
                        let before = model.len();
                        model.remove(&publication);
                        row.remove_reference(publication, LocalTime(at));
                        if before == 1 && model.is_empty() && !overflowed {
                            prop_assert_eq!(row.unreferenced_at(), Some(LocalTime(at)));
                        }
                    } else {
                        overflowed |= model.len() == MAX_REFERENCES && !model.contains_key(&publication);
                        if model.len() < MAX_REFERENCES || model.contains_key(&publication) {
                            model.insert(publication, copies);
                        }
                        row.add_reference(Referrer { publication, copies });
                        if copies == PIN {
                            prop_assert!(row.is_pinned(), "regardless of other references");
                        }
                    }
                }
                prop_assert_eq!(row.is_referenced(), overflowed || !model.is_empty());
                prop_assert_eq!(row.unreferenced_at().is_none(), row.is_referenced());
                if !overflowed {
                    let publications = || model.values().copied().filter(|copies| *copies != PIN);
                    prop_assert_eq!(row.copies(), publications().max().unwrap_or(0));
                    prop_assert_eq!(row.is_published(), publications().count() > 0);
                    prop_assert_eq!(row.is_pinned(), model.values().any(|copies| *copies == PIN));
                }
                prop_assert_eq!(ReferenceRow::from_bytes(&row.to_bytes()), Some(row.clone()));
            }
        }
    }

    #[test]
    fn pin_wants_no_copies_and_is_removable_from_a_full_row() {
        let pin = |publication| Referrer { publication, copies: PIN };
        let mut row = row();
        row.add_reference(pin(1));
        assert!(row.is_pinned() && row.is_referenced() && !row.is_published());
        assert_eq!((row.copies(), row.grace_ends(GRACE)), (0, None));
        row.remove_reference(1, LocalTime(20));
        assert_eq!(
            (row.is_pinned(), row.grace_ends(GRACE)),
            (false, Some(LocalTime(120))),
            "from the end of the pin on"
        );
        // In a full row, the pin displaces a publication.
        (1..=20).for_each(|publication| row.add_reference(Referrer { publication, copies: 3 }));
        row.add_reference(pin(30));
        assert!(row.has_reference(30) && row.is_pinned());
        row.remove_reference(30, LocalTime(30));
        assert!(!row.is_pinned() && row.is_published() && row.copies() == MAX_COPIES);
        // A pin overflow lasts until the table is rebuilt.
        (40..60).for_each(|publication| row.add_reference(pin(publication)));
        (40..60).for_each(|publication| row.remove_reference(publication, LocalTime(40)));
        assert!(row.is_pinned() && ReferenceRow::from_bytes(&row.to_bytes()).is_some_and(|row| row.is_pinned()));
    }

    #[test]
    fn grace_runs_from_the_later_of_removal_and_renewal() {
        let mut row = row();
        assert_eq!(row.grace_ends(GRACE), Some(LocalTime(110)), "never referenced");
        row.add_reference(Referrer { publication: 1, copies: 3 });
        assert_eq!(row.grace_ends(GRACE), None);
        row.remove_reference(2, LocalTime(20));
        assert_eq!(row.grace_ends(GRACE), None, "a different publication was removed");
        row.remove_reference(1, LocalTime(30));
        row.remove_reference(1, LocalTime(50));
        assert_eq!(row.grace_ends(GRACE), Some(LocalTime(130)), "the first removal counts");
        row.renew(LocalTime(70));
        row.renew(LocalTime(60));
        assert_eq!(row.grace_ends(GRACE), Some(LocalTime(170)));
        assert_eq!(LocalTime(1).plus(Duration::from_millis(1)), LocalTime(2));
    }

    #[test]
    fn changes_merge_into_the_current_row() {
        let (entry, one) = (row().entry, Referrer { publication: 1, copies: 3 });
        let after = |row: Option<&[u8]>, change: RowChange| merge(row, &change.to_bytes());
        let stored = after(None, RowChange::Renew(entry, LocalTime(10)));
        assert_eq!(stored, Some(row().to_bytes()));
        let referenced = after(stored.as_deref(), RowChange::AddReference(entry, one, LocalTime(20))).expect("a row");
        assert_eq!(ReferenceRow::from_bytes(&referenced).map(|row| row.copies()), Some(3));
        assert_eq!(
            after(Some(&referenced), RowChange::DeleteIfEqual(row().to_bytes())),
            Some(referenced.clone()),
            "the row has changed"
        );
        let unreferenced = after(Some(&referenced), RowChange::RemoveReference(1, LocalTime(30))).expect("a row");
        assert_eq!(ReferenceRow::from_bytes(&unreferenced).and_then(|row| row.unreferenced_at()), Some(LocalTime(30)));
        assert_eq!(after(Some(&unreferenced), RowChange::DeleteIfEqual(unreferenced.clone())), None);
        assert_eq!(after(None, RowChange::RemoveReference(1, LocalTime(30))), None, "a removal creates no row");
        assert_eq!(merge(Some(&referenced), &[9, 9]), Some(referenced.clone()), "a malformed change is ignored");
        assert_eq!(
            after(Some(&[1, 2]), RowChange::RemoveReference(1, LocalTime(1))),
            None,
            "a malformed row is dropped"
        );
        const { assert!(MAX_ROW_BYTES < 256) };
    }

    #[test]
    fn last_uploader_or_renewer_is_recorded_until_the_chunk_is_referenced() {
        let (entry, one) = (row().entry, Referrer { publication: 1, copies: 3 });
        let (a, b) = (UploaderId(7), UploaderId(8));
        let after = |row: Option<&[u8]>, change: RowChange| merge(row, &change.to_bytes());
        let read = |bytes: &Option<Vec<u8>>| ReferenceRow::from_bytes(bytes.as_deref().expect("a row")).expect("a row");
        let uploaded = after(None, RowChange::Upload(entry, a, LocalTime(10)));
        assert_eq!((read(&uploaded).uploader(), read(&uploaded).unreferenced_at()), (Some(a), Some(LocalTime(10))));
        let taken = after(uploaded.as_deref(), RowChange::RenewFor(entry, b, LocalTime(50)));
        assert_eq!((read(&taken).uploader(), read(&taken).grace_ends(GRACE)), (Some(b), Some(LocalTime(150))));
        assert!(read(&taken).is_renewable(LocalTime(10_000), GRACE), "an add may take as long as it likes");
        let own = after(taken.as_deref(), RowChange::Renew(entry, LocalTime(60)));
        assert_eq!(read(&own).uploader(), None, "this node renewed it");

        let referenced = after(taken.as_deref(), RowChange::AddReference(entry, one, LocalTime(70)));
        let again = after(referenced.as_deref(), RowChange::RenewFor(entry, a, LocalTime(80)));
        let once_more = after(referenced.as_deref(), RowChange::Upload(entry, a, LocalTime(80)));
        assert_eq!(again, once_more);
        assert_eq!((read(&again).uploader(), read(&again).is_published()), (None, true));
        assert!(read(&again).is_renewable(LocalTime(10_000), GRACE));

        let removed = after(again.as_deref(), RowChange::RemoveReference(1, LocalTime(100)));
        assert!(
            read(&removed).is_renewable(LocalTime(199), GRACE) && !read(&removed).is_renewable(LocalTime(200), GRACE)
        );
        let renewed = after(removed.as_deref(), RowChange::RenewFor(entry, a, LocalTime(199)));
        assert_eq!((read(&renewed).uploader(), read(&renewed).grace_ends(GRACE)), (None, Some(LocalTime(299))));
        assert!(!read(&renewed).is_renewable(LocalTime(200), GRACE), "a renewal does not count as a removal");
        let back = after(renewed.as_deref(), RowChange::Upload(entry, a, LocalTime(250)));
        assert_eq!(read(&back), read(&after(None, RowChange::Upload(entry, a, LocalTime(250)))), "treated as new");
    }

    #[test]
    fn row_encoding_matches_the_specification() {
        let peer = Keypair::ed25519_from_bytes([1; 32]).expect("32 bytes").public().to_peer_id();
        let mut row = row();
        row.renew_for(UploaderId::from(&peer), LocalTime(11));
        let hex: String = row.to_bytes()[ENTRY_BYTES..].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "000000000000000a000000000000000b082ea99e04b7226ebb");
        row.add_reference(Referrer { publication: 0x0102_0304_0506_0708, copies: 3 });
        let hex: String = row.to_bytes()[ENTRY_BYTES..].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "000000000000000a000000000000000b02010203040506070803");
    }

    #[test]
    fn malformed_rows_are_rejected() {
        let bytes = row().to_bytes();
        assert!((0..bytes.len()).all(|cut| ReferenceRow::from_bytes(&bytes[..cut]).is_none()));
        let mut uploaded = row();
        uploaded.record_upload(UploaderId(9), LocalTime(10));
        let uploaded_bytes = uploaded.to_bytes();
        assert_eq!(ReferenceRow::from_bytes(&uploaded_bytes), Some(uploaded));
        assert!((0..uploaded_bytes.len()).all(|cut| ReferenceRow::from_bytes(&uploaded_bytes[..cut]).is_none()));
        assert_eq!(ReferenceRow::from_bytes(&[&bytes[..], &[0; 8]].concat()), None);
        assert_eq!(ReferenceRow::from_bytes(&[&bytes[..], &[0; 9 * 17]].concat()), None);
    }
}
