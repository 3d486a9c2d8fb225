//! Defines the on-disk record of a version that an archive has stored completely (`SPEC.md`, "Archives").

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_protocol::catalogue::{EntryKey, Publication};
use serde::{Deserialize, Serialize};

pub(super) const ARCHIVED: RecordTable<ArchiveRecord> =
    RecordTable::new(RecordKind::Archived, ArchiveRecord::encode, |_, value| ArchiveRecord::decode(value));
/// The record whose presence marks a store as an archive.
pub(super) const IS_ARCHIVE: RecordTable<()> =
    RecordTable::new(RecordKind::IsArchive, |()| Bytes::new(), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&ARCHIVED, &IS_ARCHIVE];
pub(super) const PREFIX: &[u8] = ARCHIVED.prefix();
/// First byte of a record in layout 2 or later; the layout number follows. A layout 1 record has no number and starts
/// with the length of its publication, which is never 0.
const NUMBERED_LAYOUT: u8 = 0;
const DAY_SECONDS: u64 = 24 * 3600;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ArchiveRecord {
    #[serde(with = "unsigned")]
    pub(super) publication: Publication,
    /// As [`HeldVersion::name`](super::HeldVersion::name).
    pub(super) name: Option<String>,
    /// The day on which the version became completely stored, counted in the archive's running time.
    pub(super) day: u64,
    /// The version's position among the entry's versions of that day, starting at 1.
    pub(super) place: u64,
    /// Whether a higher version of the entry became completely stored on the same day.
    pub(super) is_followed: bool,
    /// Whether a command on the archive has ended the retention of this version.
    pub(super) is_released: bool,
    pub(super) withdrawal: Option<Withdrawal>,
}

/// When the archive noticed that a version had left the catalogue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Withdrawal {
    /// The archive's running time, in seconds.
    pub(super) since: u64,
    /// The wall-clock time in Unix milliseconds, for display.
    pub(super) milliseconds: u64,
}

pub(super) fn entry_prefix(entry: &EntryKey) -> Vec<u8> {
    [PREFIX, &entry.0].concat()
}

/// Returns the store key of a version's record. Within an entry, the highest version number sorts first.
pub(super) fn key(version: &Publication) -> Bytes {
    [&entry_prefix(&version.key())[..], &(!version.version).to_be_bytes()].concat().into()
}

impl ArchiveRecord {
    /// Creates a record that treats `version` as the first version of its day. `now` is the running time in seconds.
    pub(super) fn new(version: &Publication, name: Option<String>, now: u64) -> Self {
        Self {
            publication: version.clone(),
            name,
            day: now / DAY_SECONDS,
            place: 1,
            is_followed: false,
            is_released: false,
            withdrawal: None,
        }
    }

    pub(super) fn key(&self) -> Bytes {
        key(&self.publication)
    }

    pub(super) fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("what was signed can be encoded").into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        if value.first() == Some(&NUMBERED_LAYOUT) {
            return None;
        }
        // Trailing bytes are rejected, because fields that this release does not know would be lost when the record is
        // rewritten.
        let (record, rest) = postcard::take_from_bytes(value).ok()?;
        rest.is_empty().then_some(record)
    }
}

/// Serialises a publication as its encoded bytes without the signature.
mod unsigned {
    use serde::{Deserialize as _, Deserializer, Serializer, de, ser};

    use super::Publication;

    pub(super) fn serialize<S: Serializer>(publication: &Publication, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&publication.to_unsigned_bytes().map_err(ser::Error::custom)?)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Publication, D::Error> {
        Publication::from_unsigned_bytes(<&[u8]>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
