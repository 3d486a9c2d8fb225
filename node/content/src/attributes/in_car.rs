//! Carries the modes of an attribute tree through a CAR file (`SPEC.md`, "Attribute trees").
//!
//! Both `export` and `import` build a tree that has nothing but modes. The exporter's patterns and owners are not the
//! recipient's business, and an owner or a capability from a foreign file must not gain the importer's signature.

use std::collections::{BTreeMap, HashSet};

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::acl::{ACCESS_ACL, mode_without_acl, widest_mode};
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{DagLink, DirectoryBuilder, EntryAttributes, FileMetadata, OWN_ATTRIBUTES, attribute_name},
};

use super::{AttributePlace, RecordedMode};
use crate::inspect::{ReadError, dag_error};

/// The start of the block that names a root and its attribute tree.
const LABEL: &[u8] = b"p2p-node modes 1\n";
const OTHERS_READ: u32 = 0o004;

/// Returns the permission bits that an entry may keep without its ACL and its group, if it depends on either. The
/// node's mode is not known here, so an entry with a group of its own is closed to the group, and with it all that it
/// contains.
pub(super) fn mode_limit(own: &EntryAttributes, has_own_group: bool) -> Option<u32> {
    let by_acl = own.extended.get(ACCESS_ACL).map(|acl| mode_without_acl(widest_mode(acl), acl));
    if has_own_group { Some(by_acl.unwrap_or(0o777) & 0o707) } else { by_acl }
}

/// An attribute tree that has only modes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ModeTree {
    pub(crate) root: Cid,
    /// All its chunks, each once.
    pub(crate) chunks: Vec<Chunk>,
}

impl ModeTree {
    /// Returns the blocks that follow the content `root` in a CAR, which is at `path` in a version with this tree of
    /// `attributes`. There are none unless some entry is private.
    pub(crate) async fn blocks_for(
        source: &impl ChunkSource,
        root: Cid,
        attributes: Cid,
        path: &[String],
        reference: &str,
    ) -> Result<Vec<Chunk>, ReadError> {
        let read = async {
            AttributePlace::find(source, attributes, path, reference).await?.recorded_modes(source, reference).await
        };
        let modes = match read.await {
            // Lost modes must not prevent an export, but any entry may have been private.
            Err(ReadError::Missing { .. }) => {
                vec![RecordedMode { path: Vec::new(), mode: 0o700, is_directory: true, is_limit: false }]
            }
            read => read?,
        };
        if modes.iter().all(|recorded| recorded.mode & OTHERS_READ != 0 && !recorded.is_limit) {
            return Ok(Vec::new());
        }
        let tree = Self::build(modes, reference)?;
        let label = raw_chunk([LABEL, &root.to_bytes(), &tree.root.to_bytes()].concat());
        // The label comes first, so that a file that is cut off after it is found to be incomplete.
        Ok([label].into_iter().chain(tree.chunks).collect())
    }

    /// Returns the root and the attribute tree that a CAR's block names, if it is such a label. Content cannot forge
    /// the label of its own root, because the root's hash covers it.
    pub(crate) fn labelled_by(block: &[u8]) -> Option<(Cid, Cid)> {
        let both = block.strip_prefix(LABEL)?;
        let (root, attributes) = both.split_at(both.len() / 2);
        Cid::from_bytes(root).ok().zip(Cid::from_bytes(attributes).ok())
    }

    /// Copies the modes of the tree of `attributes`.
    pub(crate) async fn read(source: &impl ChunkSource, attributes: Cid, reference: &str) -> Result<Self, ReadError> {
        let top = AttributePlace::find(source, attributes, &[], reference).await?;
        Self::build(top.recorded_modes(source, reference).await?, reference)
    }

    fn build(modes: Vec<RecordedMode>, reference: &str) -> Result<Self, ReadError> {
        let mut chunks = Vec::new();
        let mut known = HashSet::new();
        let mut keep = |chunk: Chunk| chunks.extend(known.insert(*chunk.cid()).then_some(chunk));
        let mut directories = BTreeMap::<_, Vec<_>>::from([(Vec::new(), Vec::new())]);
        for RecordedMode { mut path, mode, is_directory, .. } in modes {
            let attributes = EntryAttributes { mode: Some(mode), ..EntryAttributes::default() };
            let leaf = raw_chunk(attributes.encode().expect("it has no extended attributes"));
            let name = path.pop_if(|_| !is_directory).map_or(OWN_ATTRIBUTES.into(), |name| escaped(&name));
            directories.entry(path).or_default().push((name, DagLink::leaf(&leaf)));
            keep(leaf);
        }
        // A path sorts after its ancestors, so every directory is finished before its parent, and the top is last.
        let root = loop {
            let (mut path, entries) = directories.pop_last().expect("the top ends the loop");
            let mut builder = DirectoryBuilder::new(FileMetadata::default());
            let added = entries.into_iter().try_for_each(|(name, link)| builder.add_entry(name, link));
            let link = added.and_then(|()| builder.finish(&mut keep)).map_err(|why| dag_error(reference, why))?;
            let Some(name) = path.pop() else { break link.cid };
            directories.entry(path).or_default().push((escaped(&name), link));
        };
        Ok(Self { root, chunks })
    }
}

fn escaped(name: &str) -> String {
    attribute_name(name).into_owned()
}

fn raw_chunk(bytes: Vec<u8>) -> Chunk {
    Chunk::new(Codec::Raw, bytes).expect("it has a few dozen bytes")
}
