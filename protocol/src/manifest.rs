//! Reads and writes manifests, which list the distinct chunks of a DAG in Kademlia key order (`SPEC.md`, "Manifests").
//!
//! A publication lists the chunks of a small DAG inline, and those of a larger DAG in a manifest, which has one of two
//! [forms](ManifestForm): flat, or a prefix tree. In each form, the same DAG always yields the same manifest CID.
//! [`ManifestWriter`] writes both forms, and [`ManifestDiff`] reads and compares prefix trees.
//!
//! For a flat manifest, [`ManifestReader`] reads the entries in a key range, and [`ManifestWalker`] lists the chunks in
//! which the manifest itself is stored. Both derive the exact [`ManifestShape`] from the entry count, so a hostile
//! manifest cannot have an arbitrary file layout.

mod entry;
mod leaf;
mod prefix_tree;
mod read;
mod search;
mod shape;
#[cfg(test)]
mod tests;
mod walk;
mod write;

pub use entry::ENTRY_BYTES;
pub use leaf::ManifestLeaf;
pub use prefix_tree::{ManifestChange, ManifestDiff, ManifestEditStep, ManifestEditor};
pub use read::ManifestReader;
pub use shape::{LEAF_BYTES, LEAF_ENTRIES, MAX_ENTRIES, ManifestLink, ManifestShape, TreePosition};
pub use walk::ManifestWalker;
pub use write::{ManifestWriteError, ManifestWriter};

use crate::{Chunk, ChunkRef, Cid, Key};

/// Maximum number of entries inlined in a publication. A larger DAG has a manifest.
pub const MAX_INLINE_ENTRIES: usize = 8;

/// Number of malformed nodes after which a reader abandons the manifest (a guess). A hostile manifest that reuses a few
/// chunks could otherwise cause work proportional to its claimed entry count.
const MAX_MALFORMED: u32 = 64;

/// The layout of a manifest.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ManifestForm {
    /// The entries are concatenated into one UnixFS file. Inserting one entry changes all later leaves, so new
    /// versions use a prefix tree.
    #[default]
    Flat,
    /// The entries form a prefix tree over their keys, so the manifests of successive versions share most nodes.
    PrefixTree,
}

/// A publication's list of chunks.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ChunkListing {
    /// Up to [`MAX_INLINE_ENTRIES`] chunks, in key order.
    Inline(Vec<ChunkRef>),
    /// The root of a flat manifest.
    Manifest(Cid),
    /// The root of a manifest that is a prefix tree.
    PrefixTree(Cid),
}

impl ChunkListing {
    /// Builds the listing for `entries`, which must be in strictly ascending key order. Appends all manifest chunks, if
    /// any, to `out`: 40 bytes per entry plus inner nodes. [`ManifestWriter`] does the same incrementally.
    pub fn build(
        form: ManifestForm,
        entries: impl IntoIterator<Item = ChunkRef>,
        out: &mut Vec<Chunk>,
    ) -> Result<Self, ManifestWriteError> {
        let mut writer = ManifestWriter::with_form(form);
        for entry in entries {
            writer.push(entry, out)?;
        }
        Ok(writer.finish_listing(out))
    }

    /// Returns the form and root of the manifest, or `None` for an inline listing.
    pub fn manifest(&self) -> Option<(ManifestForm, Cid)> {
        match self {
            Self::Inline(_) => None,
            Self::Manifest(root) => Some((ManifestForm::Flat, *root)),
            Self::PrefixTree(root) => Some((ManifestForm::PrefixTree, *root)),
        }
    }

    /// Returns the manifest of a listing with `entries` entries, if it is a prefix tree.
    pub fn prefix_tree(&self, entries: u64) -> Option<ManifestRef> {
        match self {
            Self::PrefixTree(root) => Some(ManifestRef { root: *root, entries }),
            Self::Inline(_) | Self::Manifest(_) => None,
        }
    }
}

/// A reference to a manifest.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ManifestRef {
    /// The manifest's root.
    pub root: Cid,
    /// Number of listed chunks, 1 to [`MAX_ENTRIES`].
    pub entries: u64,
}

/// The error for a manifest node that is invalid or in the wrong position. All entries of a malformed leaf are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed manifest: {0}")]
pub struct MalformedManifest(pub(crate) &'static str);

/// A reader was supplied with a chunk that it did not request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} was not requested")]
pub struct UnrequestedChunk(pub Cid);

/// The next step of a manifest reader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ManifestStep {
    /// Fetch this chunk and pass it to `supply`. The step repeats until the chunk is supplied. A chunk with a different
    /// `length` is invalid.
    Need(ChunkRef),
    /// A non-empty batch of entries in the range, with their keys, ascending.
    Entries(Vec<(Key, ChunkRef)>),
    /// The node at this position is malformed, so its subtree is skipped. If the position is the root's, the reader has
    /// abandoned the rest of the manifest.
    Malformed(TreePosition),
    /// The whole range has been read.
    Done,
}
