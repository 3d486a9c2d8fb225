//! Persists this node's assigned key ranges, and each publication's *coverage*: the key ranges over which it has been
//! indexed.
//!
//! Both are stored as notes (named metadata records) beside the rows of the reference table.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use p2p_node_store::{MAX_NOTE_BYTES, StoreError};
use p2p_protocol::replication::KeyRangeSet;

use super::{NoteUpdate, ReferenceTable};

/// Prefix of the coverage notes, followed by the eight-byte id of a publication or pin that has a manifest.
const COVERED_PREFIX: &[u8] = b"covered/";
/// Prefix of the notes that hold the assigned key ranges. The number of copies to which the ranges apply follows it.
const RANGES_PREFIX: &[u8] = b"part/";
/// Notes read per page. The page is small because most histories have fewer versions than this, and the rest of the
/// page would be read for nothing.
const NOTES_PER_PAGE: usize = 32;

impl ReferenceTable {
    /// Returns the indexed key ranges by publication id. Equal ranges are shared, so an entry takes about 24 bytes.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn covered(&self) -> Result<BTreeMap<u64, Arc<KeyRangeSet>>, StoreError> {
        let mut shared: BTreeMap<Bytes, Arc<KeyRangeSet>> = BTreeMap::new();
        self.notes(COVERED_PREFIX, |name, value| {
            let publication = u64::from_be_bytes(name.try_into().ok()?);
            let ranges = match shared.get(value) {
                Some(ranges) => ranges.clone(),
                None => {
                    let ranges = Arc::new(KeyRangeSet::from_bytes(value)?);
                    shared.insert(Bytes::copy_from_slice(value), ranges.clone());
                    ranges
                }
            };
            Some((publication, ranges))
        })
    }

    /// Returns whether a publication with a manifest was indexed over any range.
    pub(crate) fn is_covered(&self, publication: u64) -> Result<bool, StoreError> {
        Ok(self.inner.keys.note(&covered_name(publication))?.is_some_and(|ranges| !ranges.is_empty()))
    }

    /// Returns the key ranges for which this node keeps rows, keyed by the wanted number of copies.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn ranges(&self) -> Result<BTreeMap<u8, KeyRangeSet>, StoreError> {
        self.notes(RANGES_PREFIX, |name, value| Some((*name.first()?, KeyRangeSet::from_bytes(value)?)))
    }

    /// Saves a publication's indexed ranges, ordered after all earlier changes. `None` means it has no references.
    /// Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn set_covered(&self, publication: u64, covered: Option<&KeyRangeSet>) -> Result<(), StoreError> {
        self.apply(Vec::new(), vec![covered_note(publication, covered)])
    }

    /// Saves the assigned key ranges for `copies`. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn set_ranges(&self, copies: u8, ranges: &KeyRangeSet) -> Result<(), StoreError> {
        self.before_range_change()?;
        self.apply(Vec::new(), vec![note([RANGES_PREFIX, &[copies]].concat(), Some(ranges))])
    }

    /// Decodes all notes whose names start with `prefix`. `read` receives each name without the prefix, and the value.
    pub(super) fn notes<K: Ord, V>(
        &self,
        prefix: &[u8],
        mut read: impl FnMut(&[u8], &[u8]) -> Option<(K, V)>,
    ) -> Result<BTreeMap<K, V>, StoreError> {
        let mut found = BTreeMap::new();
        let mut after: Option<Bytes> = None;
        loop {
            let page = self.inner.keys.notes(after.as_deref().or(Some(prefix)), NOTES_PER_PAGE)?;
            let ended = page.len() < NOTES_PER_PAGE;
            for (name, value) in page {
                let Some(rest) = name.strip_prefix(prefix) else { return Ok(found) };
                found.extend(read(rest, &value));
                after = Some(name);
            }
            if ended {
                return Ok(found);
            }
        }
    }
}

/// Builds the note update that saves the key ranges over which a publication is indexed.
pub(super) fn covered_note(publication: u64, covered: Option<&KeyRangeSet>) -> NoteUpdate {
    note(covered_name(publication), covered)
}

fn note(name: Vec<u8>, ranges: Option<&KeyRangeSet>) -> NoteUpdate {
    // Oversized ranges are saved as empty, so they are re-indexed after the next start.
    let fits = |bytes: Vec<u8>| if bytes.len() <= MAX_NOTE_BYTES { bytes } else { KeyRangeSet::new().to_bytes() };
    (name.into(), ranges.map(KeyRangeSet::to_bytes).map(fits).map(Bytes::from))
}

/// Returns the name of the note that holds the key ranges over which a publication is indexed.
pub(super) fn covered_name(publication: u64) -> Vec<u8> {
    [COVERED_PREFIX, &publication.to_be_bytes()].concat()
}
