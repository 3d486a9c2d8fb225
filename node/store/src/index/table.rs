//! Schema of the index: its key spaces and value encodings.
//!
//! The first byte selects the key space. Chunks are stored under their Kademlia key, so that a key range is contiguous.
//! Damage marks have their own space, so listing them does not scan the chunks.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use p2p_protocol::{ChunkRef, Cid, Codec, Key, MAX_CHUNK_BYTES, Multihash, cid::MULTIHASH_BYTES};

use super::{
    Index, IndexWrite, change_tracker::ChangeTracker, compact_locations::CompactLocations,
    key_table_index::KeyTableIndex,
};
use crate::{
    StoreError,
    record::{MAX_VALUE_BYTES, SegmentSalt, VALUE_HEADER_BYTES, array, body_checksum, first_eight},
    segment::LogLocation,
};

const POSITION: u8 = 0;
/// Second byte of the checksum's key, after [`POSITION`].
const SUM: u8 = 1;
const CHUNK: u8 = 1;
const DAMAGED: u8 = 2;
pub(super) const RECORD: u8 = 5;
const META: u8 = 6;
/// Size of a value's index entry: segment, offset, length, checksum.
const VALUE_BYTES: usize = 24;
/// Maximum length of a metadata tree's name. The key stores the length in one byte.
pub(crate) const MAX_TREE_BYTES: usize = 255;

/// A stored chunk and its location.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IndexedChunk {
    pub(crate) location: LogLocation,
    pub(crate) entry: ChunkRef,
    pub(crate) payload_bytes: u32,
}

impl IndexedChunk {
    pub(crate) fn is_compressed(&self) -> bool {
        self.payload_bytes < self.entry.length
    }
}

/// Length and checksum of a value, which are needed to read and verify it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ValueInfo {
    /// Length of the value in bytes.
    pub(crate) length: u32,
    /// Checksum of key and value, as in the record header.
    pub(crate) checksum: [u8; 8],
}

impl ValueInfo {
    /// Describes `value` under `key`. Callers have already checked `MAX_VALUE_BYTES`.
    pub(crate) fn of(key: &[u8], value: &[u8]) -> Self {
        Self { length: value.len() as u32, checksum: body_checksum(key, value) }
    }

    /// Returns the size of the value's record in the log.
    pub(crate) fn record_bytes(&self, key: &[u8]) -> u64 {
        (VALUE_HEADER_BYTES + key.len()) as u64 + u64::from(self.length)
    }
}

/// Location, length and checksum of a stored value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IndexedValue {
    pub(crate) location: LogLocation,
    pub(crate) content: ValueInfo,
}

/// The point up to which the log is indexed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogPosition {
    pub(crate) segment: u32,
    pub(crate) salt: SegmentSalt,
    /// The end of the last record that is indexed.
    pub(crate) offset: u64,
}

impl LogPosition {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.segment.to_be_bytes()[..], &self.salt.0, &self.offset.to_be_bytes()].concat()
    }

    /// Decodes the position at the start of `bytes`.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            segment: u32::from_be_bytes(array(bytes, 0)?),
            salt: SegmentSalt(array(bytes, 4)?),
            offset: u64::from_be_bytes(array(bytes, 20)?),
        })
    }
}

/// Typed access to the index. Cheap to clone.
#[derive(Clone)]
pub(crate) struct IndexTable {
    index: Arc<ChangeTracker>,
    backend: Arc<dyn Index>,
    keys: Arc<KeyTableIndex>,
    /// Whether the index had damage marks when it was opened.
    had_damage: bool,
}

impl IndexTable {
    pub(crate) fn new(backend: Arc<dyn Index>) -> Result<Self, StoreError> {
        let index = Arc::new(ChangeTracker::new(Arc::new(CompactLocations::open(backend.clone())?)));
        let keys = Arc::new(KeyTableIndex::open(index.clone())?);
        let had_damage = !index.range(&[DAMAGED], &[DAMAGED + 1], 1)?.is_empty();
        Ok(Self { index, backend, keys, had_damage })
    }

    /// See [`ChangeTracker::take_changed`].
    pub(crate) fn take_changed(&self) -> Vec<u16> {
        self.index.take_changed()
    }

    pub(crate) fn lookups(&self) -> u64 {
        self.index.lookups.load(Ordering::Relaxed)
    }

    /// Returns the key table.
    pub(crate) fn keys(&self) -> &KeyTableIndex {
        &self.keys
    }

    pub(crate) fn index(&self) -> &dyn Index {
        &*self.index
    }

    /// Returns the lowest layer, for maintenance that changes no entry.
    pub(crate) fn backend(&self) -> &dyn Index {
        &*self.backend
    }

    /// Returns whether an index trim is due; see [`Index::poll_trim`]. Called at each periodic disk check.
    pub(crate) fn poll_trim(&self) -> bool {
        self.index.shrink_cache_at_rest();
        self.backend.poll_trim()
    }

    pub(crate) fn position(&self) -> Result<Option<LogPosition>, StoreError> {
        let Some(value) = self.index.get(&[POSITION])? else { return Ok(None) };
        LogPosition::decode(&value).map(Some).ok_or_else(|| StoreError::Index("its log position cannot be read".into()))
    }

    /// Returns the stored checksum over all chunks and values.
    pub(crate) fn sum(&self) -> Result<u64, StoreError> {
        let value = self.index.get(&[POSITION, SUM])?;
        Ok(value.and_then(|value| array(&value, 0)).map_or(0, u64::from_be_bytes))
    }

    pub(crate) fn chunk(&self, key: &Key) -> Result<Option<IndexedChunk>, StoreError> {
        self.index.get(&chunk_key(key))?.map(|value| decode_chunk(&value)).transpose()
    }

    /// Looks a chunk up by hash, trying the cache of recent writes first.
    pub(crate) fn chunk_by_hash(&self, hash: &Multihash) -> Result<Option<IndexedChunk>, StoreError> {
        let key = Key::from(hash);
        self.index.find_recent(hash, &key).map_or_else(|| self.chunk(&key), |indexed| Ok(Some(indexed)))
    }

    /// Returns up to `limit` chunks in key order, strictly after `after`.
    pub(crate) fn chunks(&self, after: Option<Key>, limit: usize) -> Result<Vec<(Key, IndexedChunk)>, StoreError> {
        let pairs = self.index.range(&start(CHUNK, after), &[CHUNK + 1], limit)?;
        pairs.iter().map(|(key, value)| Ok((decode_key(key)?, decode_chunk(value)?))).collect()
    }

    /// Calls `visit`, in key order, with each chunk whose first key byte is in `part` (a subrange of `0..256`), and
    /// with its fingerprint.
    pub(crate) fn walk_chunks(
        &self,
        part: &Range<u16>,
        mut visit: impl FnMut(Key, IndexedChunk, u64) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let [start, end] = bounds(&[CHUNK], part);
        self.index.walk(&start, &end, &mut |key, value| {
            let key = decode_key(key)?;
            visit(key, decode_chunk(value)?, fingerprint(&key.0, value))
        })
    }

    /// Calls `visit` with the key and location of every value, in key order.
    pub(crate) fn walk_values(
        &self,
        mut visit: impl FnMut(&[u8], IndexedValue) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.index.walk(&[RECORD], &[RECORD + 1], &mut |key, value| visit(&key[1..], decode_value(value)?))
    }

    /// Returns which of the ascending `keys` have a stored chunk. Uses one range read, which beats single lookups
    /// unless many other chunks lie between the keys.
    pub(crate) fn present(&self, keys: &[Key]) -> Result<Vec<bool>, StoreError> {
        let [first, .., last] = keys else {
            return keys.iter().map(|key| Ok(self.chunk(key)?.is_some())).collect();
        };
        let limit = keys.len() + keys.len() / 4;
        let end = [&chunk_key(last)[..], &[0]].concat();
        let found = self.index.range(&chunk_key(first), &end, limit)?;
        let seen = if found.len() < limit { None } else { found.last().map(|(key, _)| decode_key(key)).transpose()? };
        let mut found = found.iter().map(|(key, _)| decode_key(key)).peekable();
        let mut present = Vec::with_capacity(keys.len());
        for key in keys {
            // Keys beyond the range that was read are looked up individually.
            if seen.is_some_and(|seen| *key > seen) {
                present.push(self.chunk(key)?.is_some());
                continue;
            }
            while found.next_if(|found| found.as_ref().is_ok_and(|found| found < key)).is_some() {}
            match found.peek() {
                Some(Ok(found)) => present.push(found == key),
                None => present.push(false),
                Some(Err(error)) => return Err(error.clone()),
            }
        }
        Ok(present)
    }

    /// Returns up to `limit` damaged chunks not yet replaced, in key order, strictly after `after`.
    pub(crate) fn all_damaged(&self, after: Option<Key>, limit: usize) -> Result<Vec<ChunkRef>, StoreError> {
        let pairs = self.index.range(&start(DAMAGED, after), &[DAMAGED + 1], limit)?;
        pairs.iter().map(|(_, value)| decode_chunk(value).map(|indexed| indexed.entry)).collect()
    }

    /// Returns the chunk's damage mark, if any.
    pub(crate) fn damaged(&self, key: &Key) -> Result<Option<ChunkRef>, StoreError> {
        // Skip the lookup if the store has no damage marks, which is the usual case. Every new chunk is checked for a
        // mark.
        if !self.had_damage && !self.index.wrote_damage.load(Ordering::SeqCst) {
            return Ok(None);
        }
        let value = self.index.get(&damaged_key(key))?;
        value.map(|value| decode_chunk(&value).map(|indexed| indexed.entry)).transpose()
    }

    /// Returns the location of the value of `key`.
    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<IndexedValue>, StoreError> {
        self.index.get(&prefixed(RECORD, key))?.map(|value| decode_value(&value)).transpose()
    }

    /// Returns up to `limit` keys under `prefix` with their locations, in key order, strictly after `after`.
    pub(crate) fn values(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, IndexedValue)>, StoreError> {
        let space = prefixed(RECORD, prefix);
        let mut from = prefixed(RECORD, after.unwrap_or_default());
        if after.is_some() {
            from.push(0);
        }
        let end = prefix_end(&space);
        let pairs = self.index.range(&from.max(space), &end, limit)?;
        pairs.into_iter().map(|(key, value)| Ok((key.slice(1..), decode_value(&value)?))).collect()
    }

    /// Returns all entries of metadata tree `tree` in key order.
    pub(crate) fn meta(&self, tree: &str) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let prefix = meta_key(tree, &[])?;
        let end = prefix_end(&prefix);
        let pairs = self.index.range(&prefix, &end, usize::MAX)?;
        Ok(pairs.into_iter().map(|(key, value)| (key.slice(prefix.len()..), value)).collect())
    }

    pub(crate) fn set_meta(&self, tree: &str, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        self.index.apply(vec![(meta_key(tree, key)?, value.map(<[u8]>::to_vec))])
    }
}

/// Returns the write that stores the checksum. Every batch includes it, so it always matches the contents.
pub(crate) fn sum_write(sum: u64) -> IndexWrite {
    (vec![POSITION, SUM], Some(sum.to_be_bytes().to_vec()))
}

/// Returns the hash of a chunk's entry that is combined into the checksum by XOR.
pub(crate) fn chunk_fingerprint(key: &Key, indexed: &IndexedChunk) -> u64 {
    fingerprint(&key.0, &encode_chunk(indexed))
}

/// Returns a value's contribution to the index checksum. Hashing the key and location suffices, as each new value has a
/// new location.
pub(crate) fn value_fingerprint(key: &[u8], location: LogLocation) -> u64 {
    let [segment, offset] = [u64::from(location.segment), location.offset].map(u64::to_be_bytes);
    fingerprint(&[&segment[..], &offset].concat(), key)
}

fn fingerprint(one: &[u8], other: &[u8]) -> u64 {
    u64::from_be_bytes(first_eight(blake3::Hasher::new().update(one).update(other)))
}

/// Returns the write that records how far the log is indexed.
pub(crate) fn position_write(position: &LogPosition) -> IndexWrite {
    (vec![POSITION], Some(position.encode()))
}

pub(crate) fn chunk_key(key: &Key) -> Vec<u8> {
    prefixed(CHUNK, &key.0)
}

pub(crate) fn damaged_key(key: &Key) -> Vec<u8> {
    prefixed(DAMAGED, &key.0)
}

pub(super) fn is_damaged_key(key: &[u8]) -> bool {
    key.first() == Some(&DAMAGED)
}

/// Extracts the Kademlia key from a chunk's index key.
pub(super) fn kademlia_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[CHUNK]).filter(|key| key.len() == 32)
}

/// Returns the write that stores or removes a value's location.
pub(crate) fn value_write(key: &[u8], value: Option<IndexedValue>) -> IndexWrite {
    let value = value.map(|IndexedValue { location, content }| {
        [&location.to_bytes()[..], &content.length.to_be_bytes(), &content.checksum].concat()
    });
    (prefixed(RECORD, key), value)
}

pub(crate) fn encode_chunk(indexed: &IndexedChunk) -> Vec<u8> {
    let IndexedChunk { location, entry: ChunkRef { cid, length }, payload_bytes } = indexed;
    let mut out = Vec::with_capacity(21 + MULTIHASH_BYTES);
    out.extend_from_slice(&location.to_bytes());
    out.extend_from_slice(&length.to_be_bytes());
    out.push(cid.codec.code());
    out.extend_from_slice(&cid.hash.to_bytes());
    if indexed.is_compressed() {
        out.extend_from_slice(&payload_bytes.to_be_bytes());
    }
    out
}

pub(super) fn decode_chunk(value: &[u8]) -> Result<IndexedChunk, StoreError> {
    let indexed = || {
        let location = LogLocation::decode(value, 0)?;
        let length = u32::from_be_bytes(array(value, 12)?);
        let codec = Codec::from_code(u64::from(*value.get(16)?))?;
        let (hash, rest) = value.get(17..)?.split_at_checked(MULTIHASH_BYTES)?;
        let hash = Multihash::from_bytes(hash).ok()?;
        let payload_bytes = if rest.is_empty() { length } else { u32::from_be_bytes(rest.try_into().ok()?) };
        let indexed = IndexedChunk { location, entry: ChunkRef { cid: Cid { codec, hash }, length }, payload_bytes };
        (payload_bytes <= length && length as usize <= MAX_CHUNK_BYTES).then_some(indexed)
    };
    indexed().ok_or_else(|| StoreError::Index("a chunk entry is malformed".into()))
}

fn decode_value(value: &[u8]) -> Result<IndexedValue, StoreError> {
    let indexed = || {
        let location = LogLocation::decode(value, 0)?;
        let content = ValueInfo { length: u32::from_be_bytes(array(value, 12)?), checksum: array(value, 16)? };
        let fits = value.len() == VALUE_BYTES && content.length as usize <= MAX_VALUE_BYTES;
        fits.then_some(IndexedValue { location, content })
    };
    indexed().ok_or_else(|| StoreError::Index("a record entry is malformed".into()))
}

fn decode_key(key: &[u8]) -> Result<Key, StoreError> {
    let bytes = array(key, 1).filter(|_| key.len() == 33);
    bytes.map(Key).ok_or_else(|| StoreError::Index("a key has the wrong length".into()))
}

/// Returns the bounds of the keys under `space` whose next byte is in `part`, a subrange of `0..256`. A range starting
/// at 0 includes `space` itself.
pub(super) fn bounds(space: &[u8], part: &Range<u16>) -> [Vec<u8>; 2] {
    [part.start, part.end].map(|byte| match u8::try_from(byte) {
        Ok(0) => space.to_vec(),
        Ok(byte) => [space, &[byte]].concat(),
        Err(_) => prefix_end(space),
    })
}

/// Returns the first key after all keys under `prefix`, whose first byte must be below 255.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.last() == Some(&u8::MAX) {
        end.pop();
    }
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

fn prefixed(space: u8, key: &[u8]) -> Vec<u8> {
    [&[space], key].concat()
}

fn start(space: u8, after: Option<Key>) -> Vec<u8> {
    match after {
        None => vec![space],
        Some(key) => [&[space][..], &key.0, &[0]].concat(),
    }
}

fn meta_key(tree: &str, key: &[u8]) -> Result<Vec<u8>, StoreError> {
    let length = u8::try_from(tree.len())
        .map_err(|_| StoreError::Index(format!("a tree's name has at most {MAX_TREE_BYTES} bytes")))?;
    Ok([&[META, length], tree.as_bytes(), key].concat())
}
