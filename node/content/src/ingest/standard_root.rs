//! Computes the root CID that a plain `add` would give a file, while the file is being split by a different chunker.

use p2p_protocol::{
    Cid, Codec, HashCode, Multihash,
    chunker::STANDARD_CHUNK_BYTES,
    dag::{DagLink, FileBuilder, FileMetadata},
};

#[derive(Debug)]
pub(super) struct StandardRoot {
    leaf: blake3::Hasher,
    builder: FileBuilder,
}

impl Default for StandardRoot {
    fn default() -> Self {
        Self { leaf: blake3::Hasher::new(), builder: FileBuilder::new(FileMetadata::default()) }
    }
}

impl StandardRoot {
    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.leaf.count() == u64::from(STANDARD_CHUNK_BYTES) {
                self.end_leaf();
            }
            let space = STANDARD_CHUNK_BYTES as usize - self.leaf.count() as usize;
            let (taken, rest) = bytes.split_at(space.min(bytes.len()));
            self.leaf.update(taken);
            bytes = rest;
        }
    }

    fn end_leaf(&mut self) {
        let hash = Multihash { code: HashCode::Blake3, digest: self.leaf.finalize().into() };
        let size = self.leaf.count();
        self.builder.add_leaf(DagLink { cid: Cid { codec: Codec::Raw, hash }, size, tsize: size }, &mut Vec::new());
        self.leaf.reset();
    }

    pub(super) fn finish(mut self) -> Cid {
        self.end_leaf();
        self.builder.finish(&mut Vec::new()).cid
    }
}

/// Returns whether a file of `size` bytes, whose first leaf has `first_leaf_bytes`, is split into smaller chunks than a
/// plain `add` would produce.
pub(super) fn has_small_cuts(size: u64, first_leaf_bytes: u64) -> bool {
    first_leaf_bytes < size.min(STANDARD_CHUNK_BYTES.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::{ReadOptions, hash_only_stream};

    #[test]
    fn it_is_the_root_of_a_plain_add() {
        for length in [0, 1, 1 << 20, (1 << 20) + 1, 3 << 20] {
            let bytes = vec![7; length];
            let mut root = StandardRoot::default();
            bytes.chunks(70_001).for_each(|piece| root.update(piece));
            assert_eq!(Some(root.finish()), hash_only_stream(&mut &bytes[..], ReadOptions::default()).ok());
        }
    }
}
