//! Stores the log locations of up to millions of publication records compactly: 40 bytes each in memory, and packed
//! into rows of twenty in the index.
//!
//! This layer presents the locations as ordinary index entries. Storing them directly would be costly: a sled leaf
//! holds at most 16 entries, has about 500 bytes of memory overhead, and writes its changes one by one.
//!
//! The rows form a log in which the last change of a key wins. Once obsolete changes outnumber live ones, the live
//! changes of the oldest rows are appended again and those rows are deleted.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::Bytes;
use p2p_protocol::block_map::BlockMap;

use super::{
    Index, IndexPair, IndexVisitor, IndexWrite, StoreError,
    table::{RECORD, prefix_end},
    walk_pages,
};

/// Key prefix of publication records. It is followed by 16 bytes of a hash and an 8-byte version.
pub const PUBLICATION_PREFIX: &[u8] = b"publication/";
/// The first byte of the index keys of rows.
const ROW: u8 = 9;
/// Key length after [`PUBLICATION_PREFIX`].
const SUFFIX_BYTES: usize = 24;
/// Bytes of a value: segment (4), offset (8), length (4), checksum (8).
const VALUE_BYTES: usize = 24;
/// Number of location changes per row. With 100 per row, sled used 7 MiB more memory.
const ROW_CHANGES: usize = 20;
/// Number of obsolete changes that are always tolerated before old rows are rewritten, even if there are no live ones.
const SLACK: usize = 4 * ROW_CHANGES;
/// Maximum rows that one batch rewrites.
const MAX_REWRITTEN_ROWS: usize = 8;

/// A key without its prefix and the high bytes of its version. Sorts like the full key. A key whose high bytes are not
/// zero is stored as an ordinary entry.
type PackedKey = [u8; 19];
/// A location without the high bytes of its offset and length, which are zero.
type PackedLocation = [u8; 19];
/// A key and its new location, or [`TOMBSTONE`] if the record was removed.
type LocationChange = (PackedKey, PackedLocation);
const TOMBSTONE: PackedLocation = [u8::MAX; 19];
const CHANGE_BYTES: usize = size_of::<LocationChange>();

/// Index layer that keeps the locations of publication records in memory.
pub(crate) struct CompactLocations {
    index: Arc<dyn Index>,
    locations: RwLock<BlockMap<PackedKey, PackedLocation>>,
    /// Locked for the duration of each change.
    rows: Mutex<LocationRows>,
}

/// State of the rows in the underlying index.
#[derive(Clone, Debug, Default)]
struct LocationRows {
    /// Number of the oldest row.
    first: u64,
    /// Number and content of the row that is being appended to.
    last: u64,
    changes: Vec<LocationChange>,
    /// Number of changes in all rows.
    total: usize,
}

impl CompactLocations {
    /// Loads the rows. Fails if a location is stored outside them, so that the index is rebuilt.
    pub(crate) fn open(index: Arc<dyn Index>) -> Result<Self, StoreError> {
        let (mut locations, mut rows, mut first) = (BlockMap::default(), LocationRows::default(), None);
        let (mut from, end) = (vec![ROW], [ROW + 1]);
        // Rows are read one at a time, because sled evicts nothing before 16,384 accesses. A walk makes one access per
        // leaf, so sled would cache all rows of a million records: 40 MiB.
        while let Some((key, value)) = index.range(&from, &end, 1)?.pop() {
            let number = key.get(1..).and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
            let (Some(number), Some(changes)) = (number, decode(&value)) else {
                return Err(StoreError::Index("a row of record locations is malformed".into()));
            };
            set(&mut locations, &changes);
            first.get_or_insert(number);
            rows.total += changes.len();
            (rows.last, rows.changes) = (number, changes);
            from = [&key[..], &[0]].concat();
        }
        rows.first = first.unwrap_or_default();
        let [start, end] = prefix_bounds();
        if index.range(&start, &end, super::MAX_BATCH)?.iter().any(|(key, _)| pack_key(key).is_some()) {
            return Err(StoreError::Index("it has record locations outside their rows".into()));
        }
        Ok(Self { index, locations: RwLock::new(locations), rows: Mutex::new(rows) })
    }

    /// Applies `changes` and the unrelated `writes` in one batch.
    fn change(&self, changes: Vec<LocationChange>, mut writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        if changes.is_empty() {
            return self.index.apply(writes);
        }
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let next = self.plan_rows(&rows, &changes, &mut writes)?;
        self.index.apply(writes)?;
        set(&mut self.locations.write().unwrap_or_else(PoisonError::into_inner), &changes);
        *rows = next;
        Ok(())
    }

    /// Adds the row writes for `changes` to `writes`, and returns the resulting row state.
    fn plan_rows(
        &self,
        rows: &LocationRows,
        changes: &[LocationChange],
        writes: &mut Vec<IndexWrite>,
    ) -> Result<LocationRows, StoreError> {
        let mut rows = rows.clone();
        let mut appended = Vec::new();
        let locations = self.locations.read().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..MAX_REWRITTEN_ROWS {
            if rows.total <= 2 * locations.len() + SLACK || rows.first >= rows.last {
                break;
            }
            let key = row_key(rows.first);
            let old = self.index.get(&key)?.and_then(|row| decode(&row)).unwrap_or_default();
            let is_live = |(key, place): &&LocationChange| {
                locations.get(key) == Some(place) && !changes.iter().any(|(changed, _)| changed == key)
            };
            appended.extend(old.iter().filter(is_live));
            rows.total -= old.len();
            rows.first += 1;
            writes.push((key, None));
        }
        appended.extend_from_slice(changes);
        rows.total += appended.len();
        for change in appended {
            if rows.changes.len() == ROW_CHANGES {
                writes.push(rows.row());
                rows.last += 1;
                rows.changes.clear();
            }
            rows.changes.push(change);
        }
        writes.push(rows.row());
        Ok(rows)
    }
}

impl LocationRows {
    /// Returns the write that stores the last row.
    fn row(&self) -> IndexWrite {
        let changes = self.changes.iter().flat_map(|(key, place)| [key, place]);
        (row_key(self.last), Some(changes.flatten().copied().collect()))
    }
}

impl Index for CompactLocations {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(short) = pack_key(key) else { return self.index.get(key) };
        let locations = self.locations.read().unwrap_or_else(PoisonError::into_inner);
        Ok(locations.get(&short).map(unpack))
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        let mut found = self.index.range(start, end, limit)?;
        if overlaps(start, end) {
            let locations = self.locations.read().unwrap_or_else(PoisonError::into_inner);
            let pairs =
                locations.iter_from(lower_bound(start)).map(|(short, place)| (unpack_key(short), unpack(place)));
            let pairs = pairs.skip_while(|(key, _)| key[..] < *start).take_while(|(key, _)| key[..] < *end);
            found.extend(pairs.take(limit));
            found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            found.truncate(limit);
        }
        Ok(found)
    }

    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        if overlaps(start, end) { walk_pages(self, start, end, visit) } else { self.index.walk(start, end, visit) }
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        let (mut changes, mut others) = (Vec::new(), Vec::with_capacity(writes.len()));
        for (key, value) in writes {
            match pack_key(&key) {
                Some(short) => changes.push((short, value.as_deref().map_or(Ok(TOMBSTONE), pack)?)),
                None => others.push((key, value)),
            }
        }
        self.change(changes, others)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.index.sync()
    }
}

fn set(locations: &mut BlockMap<PackedKey, PackedLocation>, changes: &[LocationChange]) {
    for (key, place) in changes {
        if *place == TOMBSTONE {
            locations.remove(key)
        } else {
            locations.insert(*key, *place)
        };
    }
}

fn decode(row: &[u8]) -> Option<Vec<LocationChange>> {
    let (changes, rest) = row.as_chunks::<CHANGE_BYTES>();
    let change = |bytes: &[u8; CHANGE_BYTES]| Some((*bytes.first_chunk()?, *bytes.last_chunk()?));
    changes.iter().map(change).collect::<Option<Vec<_>>>().filter(|_| rest.is_empty())
}

/// Packs an index key. Returns `None` if the key is not stored in rows.
fn pack_key(key: &[u8]) -> Option<PackedKey> {
    let rest =
        key.strip_prefix(&[RECORD])?.strip_prefix(PUBLICATION_PREFIX).filter(|rest| rest.len() == SUFFIX_BYTES)?;
    let mut short = PackedKey::default();
    short[..16].copy_from_slice(&rest[..16]);
    short[16..].copy_from_slice(&rest[21..]);
    (rest[16..21] == [0; 5]).then_some(short)
}

fn unpack_key(short: &PackedKey) -> Bytes {
    [&[RECORD], PUBLICATION_PREFIX, &short[..16], &[0; 5], &short[16..]].concat().into()
}

fn pack(value: &[u8]) -> Result<PackedLocation, StoreError> {
    // Segments are under 4 GiB, and values under 16 MiB.
    if value.len() != VALUE_BYTES || value[4..8] != [0; 4] || value[12] != 0 {
        return Err(StoreError::Index("a record location is invalid".into()));
    }
    let mut place = PackedLocation::default();
    place[..4].copy_from_slice(&value[..4]);
    place[4..8].copy_from_slice(&value[8..12]);
    place[8..].copy_from_slice(&value[13..]);
    Ok(place)
}

fn unpack(place: &PackedLocation) -> Bytes {
    [&place[..4], &[0; 4], &place[4..8], &[0], &place[8..]].concat().into()
}

fn row_key(number: u64) -> Vec<u8> {
    [&[ROW], &number.to_be_bytes()[..]].concat()
}

/// Returns the start and end of the index keys of publication records.
fn prefix_bounds() -> [Vec<u8>; 2] {
    let start = [&[RECORD], PUBLICATION_PREFIX].concat();
    let end = prefix_end(&start);
    [start, end]
}

/// Returns whether `start..end` overlaps the keys of publication records.
fn overlaps(start: &[u8], end: &[u8]) -> bool {
    let [first, after] = prefix_bounds();
    start < &after[..] && end > &first[..]
}

/// Returns a lower bound for the packed form of all index keys from `start` on.
fn lower_bound(start: &[u8]) -> PackedKey {
    let mut short = PackedKey::default();
    if let Some(rest) = start.strip_prefix(&prefix_bounds()[0][..]) {
        let length = rest.len().min(16);
        short[..length].copy_from_slice(&rest[..length]);
    }
    short
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::index::memory::MemoryIndex;

    fn key(place: u16, version: u64) -> Vec<u8> {
        let place = blake3::hash(&place.to_be_bytes());
        [&[RECORD], PUBLICATION_PREFIX, &place.as_bytes()[..16], &version.to_be_bytes()].concat()
    }

    fn value(seed: u32) -> Vec<u8> {
        let [a, b, c, d] = seed.to_be_bytes();
        [&[a, 1, b, 2, 0, 0, 0, 0, c, 3, d, 4, 0, a, b, c], &[d; 8][..]].concat()
    }

    /// Test versions. Only the last one is too large to be packed into a row.
    const VERSIONS: [u64; 4] = [0, 1, 0xff_ffff, 1 << 24];

    #[test]
    fn matches_a_plain_index_and_rows_stay_bounded() {
        let change = (0_u16..700, 0_usize..4, prop::option::weighted(0.7, any::<u32>()));
        let batch = vec(change, 1..80);
        let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(12));
        runner
            .run(&(vec(batch, 0..150), any::<u64>()), |(batches, reopen_bits)| {
                let (inner, plain) = (Arc::new(MemoryIndex::default()), MemoryIndex::default());
                let mut layer = CompactLocations::open(inner.clone()).expect("it is empty");
                for (number, batch) in batches.into_iter().enumerate() {
                    let change = |(place, version, seed): (u16, usize, Option<u32>)| {
                        (key(place, VERSIONS[version]), seed.map(value))
                    };
                    let writes: Vec<_> = batch.into_iter().map(change).chain([(vec![RECORD, 1], None)]).collect();
                    plain.apply(writes.clone()).expect("it is in memory");
                    layer.apply(writes).expect("it is in memory");
                    if reopen_bits >> (number % 64) & 7 == 0 {
                        layer = CompactLocations::open(inner.clone()).expect("it reads");
                    }
                }
                let all = |index: &dyn Index, start: &[u8], end: &[u8], limit| {
                    index.range(start, end, limit).expect("it reads")
                };
                let held = all(&plain, &[], &[u8::MAX], usize::MAX);
                prop_assert_eq!(all(&layer, &[RECORD], &[RECORD + 1], usize::MAX), &held[..]);
                for (place, (key, value)) in held.iter().enumerate().step_by(37) {
                    prop_assert_eq!(layer.get(key).expect("it reads"), Some(value.clone()));
                    let after = [&key[..], &[0]].concat();
                    let rest = &held[place + 1..];
                    prop_assert_eq!(all(&layer, &after, &[RECORD + 1], 5), &rest[..rest.len().min(5)]);
                    prop_assert_eq!(all(&layer, &[RECORD], key, usize::MAX), &held[..place]);
                }
                let mut walked = Vec::new();
                layer
                    .walk(&[RECORD], &[RECORD + 1], &mut |key, value| {
                        walked.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                        Ok(())
                    })
                    .expect("it reads");
                prop_assert_eq!(&walked, &held);
                let rows = all(&*inner, &[ROW], &[ROW + 1], usize::MAX);
                let (changes, live) = (rows.iter().map(|(_, row)| row.len()).sum::<usize>() / CHANGE_BYTES, held.len());
                prop_assert!(changes <= 2 * live + 2 * SLACK, "{} changes for {}", changes, live);
                prop_assert!(rows.iter().all(|(_, row)| row.len() <= 4096));
                Ok(())
            })
            .unwrap();
    }

    #[test]
    fn location_outside_the_rows_fails_the_index_unless_it_cannot_be_packed() {
        for (version, opens) in [(7, false), (u64::MAX, true)] {
            let inner = Arc::new(MemoryIndex::default());
            inner.apply(vec![(key(1, version), Some(value(5)))]).expect("it is in memory");
            assert_eq!(CompactLocations::open(inner).is_ok(), opens);
        }
    }
}
