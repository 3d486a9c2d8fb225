//! Decodes a leaf of a manifest, which holds up to 128 entries in strictly ascending key order.

use super::{ENTRY_BYTES, LEAF_ENTRIES, MalformedManifest};
use crate::{ChunkRef, Key};

/// A decoded leaf: valid entries in strictly ascending key order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManifestLeaf {
    /// 1 to [`LEAF_ENTRIES`] entries, with their keys.
    entries: Vec<(Key, ChunkRef)>,
}

impl ManifestLeaf {
    /// Decodes a leaf. The whole leaf is malformed unless it has 1 to [`LEAF_ENTRIES`] valid entries in strictly
    /// ascending order.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedManifest> {
        let (entries, rest) = bytes.as_chunks::<ENTRY_BYTES>();
        if !rest.is_empty() || entries.is_empty() || entries.len() > LEAF_ENTRIES {
            return Err(MalformedManifest("a leaf must have 1 to 128 entries of 40 bytes"));
        }
        let mut read: Vec<(Key, ChunkRef)> = Vec::with_capacity(entries.len());
        for bytes in entries {
            let entry = ChunkRef::from_bytes(bytes).ok_or(MalformedManifest("an entry is not valid"))?;
            let key = entry.key();
            if read.last().is_some_and(|(before, _)| *before >= key) {
                return Err(MalformedManifest("the entries of a leaf are out of order"));
            }
            read.push((key, entry));
        }
        Ok(Self { entries: read })
    }

    /// Returns the entries with their keys, ascending.
    pub fn entries(&self) -> &[(Key, ChunkRef)] {
        &self.entries
    }

    /// Converts the leaf into its entries.
    pub fn into_entries(self) -> Vec<(Key, ChunkRef)> {
        self.entries
    }

    /// Returns the smallest key.
    pub fn first(&self) -> Key {
        self.entries[0].0
    }

    /// Returns the largest key.
    pub fn last(&self) -> Key {
        self.entries[self.entries.len() - 1].0
    }
}
