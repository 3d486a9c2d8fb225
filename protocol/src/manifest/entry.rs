//! Encodes a manifest entry, which holds a chunk's codec, multihash and length in 40 bytes (`SPEC.md`, "Manifests").

use crate::{ChunkRef, Cid, Codec, MAX_CHUNK_BYTES, Multihash, cid::MULTIHASH_BYTES};

/// Size of an encoded entry: codec, multihash, length and a reserved byte.
pub const ENTRY_BYTES: usize = 1 + MULTIHASH_BYTES + 4 + 1;

impl ChunkRef {
    /// Encodes a manifest entry. The reserved byte is zero.
    pub fn to_bytes(&self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        bytes[0] = self.cid.codec.code();
        bytes[1..35].copy_from_slice(&self.cid.hash.to_bytes());
        bytes[35..39].copy_from_slice(&self.length.to_be_bytes());
        bytes
    }

    /// Decodes a manifest entry. Returns `None` for an unsupported codec or hash function, an excessive length, or a
    /// non-zero reserved byte.
    pub fn from_bytes(bytes: &[u8; ENTRY_BYTES]) -> Option<Self> {
        let codec = Codec::from_code(u64::from(bytes[0]))?;
        let hash = Multihash::from_bytes(&bytes[1..35]).ok()?;
        let length = u32::from_be_bytes(bytes[35..39].try_into().ok()?);
        let valid = length as usize <= MAX_CHUNK_BYTES && bytes[39] == 0;
        valid.then_some(Self { cid: Cid { codec, hash }, length })
    }
}
