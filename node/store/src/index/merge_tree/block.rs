//! Encoding of blocks and rows as sequences of entries. Blocks are sorted and store the common key prefix once.

use bytes::Bytes;

use super::MemtableKey;
use crate::{StoreError, record::array};

/// Target block size; a large entry may exceed it. sled's cost is mostly per block: adding 500,000 chunks of 1 KiB
/// takes 11 s, against 14 to 17 s with 1 KiB blocks.
const BLOCK_BYTES: usize = 4096;
/// Entry header: key length (2 bytes) and value length (4 bytes).
pub(super) const HEADER_BYTES: usize = 6;
/// Value length that marks a deletion.
const TOMBSTONE: u32 = u32::MAX;

/// A key, and its value if it has one.
pub(super) type BlockEntry<'k, 'v> = (&'k [u8], Option<&'v [u8]>);

/// The first key of a block, and the encoded block.
type KeyedBlock = (Vec<u8>, Vec<u8>);

/// Sequential reader of the entries of a block or row.
pub(super) struct BlockEntries<'a> {
    rest: &'a [u8],
    /// The current key. Its first `shared` bytes are the common prefix.
    key: Vec<u8>,
    shared: usize,
}

impl<'a> BlockEntries<'a> {
    pub(super) fn of_row(row: &'a [u8]) -> Self {
        Self { rest: row, key: Vec::new(), shared: 0 }
    }

    /// Starts reading a block. An empty slice has no entries.
    pub(super) fn of_block(block: &'a [u8]) -> Result<Self, StoreError> {
        let Some(shared) = array(block, 0).map(u16::from_be_bytes) else { return Ok(Self::of_row(&[])) };
        let shared = usize::from(shared);
        let key = block.get(2..2 + shared).ok_or_else(unreadable)?.to_vec();
        Ok(Self { rest: &block[2 + shared..], key, shared })
    }

    /// Returns the next entry.
    pub(super) fn next(&mut self) -> Result<Option<BlockEntry<'_, 'a>>, StoreError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (suffix, value) = split(&mut self.rest)?;
        self.key.truncate(self.shared);
        self.key.extend_from_slice(suffix);
        Ok(Some((&self.key, value)))
    }
}

/// Takes the first entry off `rest`.
fn split<'a>(rest: &mut &'a [u8]) -> Result<BlockEntry<'a, 'a>, StoreError> {
    let head = || Some((u16::from_be_bytes(array(rest, 0)?), u32::from_be_bytes(array(rest, 2)?)));
    let (key, value) = head().ok_or_else(unreadable)?;
    let (key, deleted) = (HEADER_BYTES + usize::from(key), value == TOMBSTONE);
    let end = if deleted { key } else { key + value as usize };
    let entry = rest.split_off(..end).ok_or_else(unreadable)?;
    Ok((&entry[HEADER_BYTES..key], (!deleted).then_some(&entry[key..])))
}

/// Appends an entry. The key must be under 64 KiB.
pub(super) fn push_entry(out: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
    let length =
        value.map_or(Some(TOMBSTONE), |value| u32::try_from(value.len()).ok().filter(|length| *length != TOMBSTONE));
    let (Ok(key_length), Some(length)) = (u16::try_from(key.len()), length) else {
        return Err(StoreError::Index("an entry is too long".into()));
    };
    out.extend_from_slice(&key_length.to_be_bytes());
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value.unwrap_or_default());
    Ok(())
}

/// Returns the value of `key` in `block`.
pub(super) fn find(block: &[u8], key: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let BlockEntries { mut rest, key: shared, .. } = BlockEntries::of_block(block)?;
    let Some(target) = key.strip_prefix(&shared[..]) else { return Ok(None) };
    while !rest.is_empty() {
        let (suffix, value) = split(&mut rest)?;
        if suffix >= target {
            return Ok(value.filter(|_| suffix == target).map(Bytes::copy_from_slice));
        }
    }
    Ok(None)
}

/// Merges sorted, non-empty `changes` into `block`. Returns the resulting blocks with their first keys.
pub(super) fn merge(block: &[u8], changes: &[BlockEntry<'_, '_>]) -> Result<Vec<KeyedBlock>, StoreError> {
    let mut merged: Vec<(MemtableKey, &[u8])> = Vec::new();
    let mut changes = changes.iter().peekable();
    let mut entries = BlockEntries::of_block(block)?;
    while let Some((key, value)) = entries.next()? {
        while let Some((key, value)) = changes.next_if(|(changed, _)| *changed < key) {
            merged.extend(value.map(|value| (MemtableKey::from(*key), value)));
        }
        let value = changes.next_if(|(changed, _)| *changed == key).map_or(value, |(_, value)| *value);
        merged.extend(value.map(|value| (MemtableKey::from(key), value)));
    }
    merged.extend(changes.filter_map(|(key, value)| Some((MemtableKey::from(*key), (*value)?))));
    let bytes = |(key, value): &(MemtableKey, &[u8])| HEADER_BYTES + key.len() + value.len();
    let total: usize = merged.iter().map(bytes).sum();
    let share = total.div_ceil(total.div_ceil(BLOCK_BYTES).max(1));
    let (mut parts, mut part_bytes, mut start) = (Vec::new(), 0, 0);
    for (number, entry) in merged.iter().enumerate() {
        part_bytes += bytes(entry);
        if part_bytes >= share || number + 1 == merged.len() {
            parts.push((merged[start].0.to_vec(), encode(&merged[start..=number])?));
            (part_bytes, start) = (0, number + 1);
        }
    }
    Ok(parts)
}

/// Encodes sorted, non-empty `entries` as a block.
fn encode(entries: &[(MemtableKey, &[u8])]) -> Result<Vec<u8>, StoreError> {
    let [first, last] = [entries.first(), entries.last()].map(|entry| entry.map_or(&[][..], |(key, _)| key));
    let shared = first.iter().zip(last).take_while(|(one, other)| one == other).count();
    // The prefix is no longer than a key, so it fits in `u16`.
    let mut out = Vec::with_capacity(BLOCK_BYTES);
    out.extend_from_slice(&(shared as u16).to_be_bytes());
    out.extend_from_slice(&first[..shared]);
    for (key, value) in entries {
        push_entry(&mut out, &key[shared..], Some(value))?;
    }
    Ok(out)
}

fn unreadable() -> StoreError {
    StoreError::Index("a block is malformed".into())
}
