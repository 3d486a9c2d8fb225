//! Reads a version's [attribute tree](p2p_protocol::dag::EntryAttributes).

use std::collections::BTreeMap;

use libp2p::PeerId;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{ChildLink, DirectoryEditor, EntryAttributes, MAX_ENTRIES, OWN_ATTRIBUTES, attribute_name},
};

use crate::inspect::{ReadError, dag_error, fetch_error};

/// Size hint for a node: a directory with a few exceptions.
const NODE_BYTES: u64 = 4096;

/// Where the attributes of one entry are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttributePlace {
    /// The entry's part of the tree, if it has one.
    pub link: Option<ChildLink>,
    /// The owner of its directory.
    inherited: Option<(u32, u32)>,
}

/// What the attribute tree says of an entry.
#[derive(Default, Debug)]
pub struct AttributeNode {
    /// With the inherited owner if it has no other.
    pub own: EntryAttributes,
    entries: BTreeMap<String, ChildLink>,
    /// The chunks that were read, and who sent them.
    pub(crate) chunks: Vec<(Chunk, PeerId)>,
}

impl AttributeNode {
    /// Returns the place of an entry of this directory.
    pub fn child(&self, name: &str) -> AttributePlace {
        AttributePlace { link: self.entries.get(&*attribute_name(name)).copied(), inherited: self.own.owner }
    }
}

impl AttributePlace {
    /// Finds the entry at `path`, as the content spells it, in the tree at `root`.
    ///
    /// # Errors
    /// Fails if a part of the tree above it is unavailable.
    pub async fn find(
        source: &impl ChunkSource,
        root: Cid,
        path: &[String],
        reference: &str,
    ) -> Result<Self, ReadError> {
        let mut place = Self { link: Some(ChildLink { cid: root, tsize: NODE_BYTES }), inherited: None };
        for name in path {
            place = place.read(source, reference).await?.child(name);
        }
        Ok(place)
    }

    /// Returns a number that is equal for places that say the same of an entry and of all below it.
    pub fn key(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.link.as_ref().map_or(&[0; 32], |link| &link.cid.hash.digest));
        let (user, group) = self.inherited.unwrap_or((u32::MAX, u32::MAX));
        let hash = hasher.update(&user.to_be_bytes()).update(&group.to_be_bytes()).finalize();
        hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// Reads the entry's part. A leaf that a later release has made says nothing.
    ///
    /// # Errors
    /// Fails if it is unavailable.
    pub async fn read(&self, source: &impl ChunkSource, reference: &str) -> Result<AttributeNode, ReadError> {
        let (mut node, mut leaf) = (AttributeNode::default(), self.link);
        let fetch =
            |cid, bytes| async move { source.chunk(cid, bytes).await.map_err(|why| fetch_error(reference, &why)) };
        let invalid = |why| dag_error(reference, why);
        if let Some(link) = self.link.filter(|link| link.cid.codec != Codec::Raw) {
            node.chunks.push(fetch(link.cid, NODE_BYTES).await?);
            let mut directory = DirectoryEditor::new(&node.chunks[0].0).map_err(invalid)?;
            while !directory.unread_shards().is_empty() {
                if directory.entries().len() > MAX_ENTRIES {
                    return Err(ReadError::TooManyEntries { reference: reference.to_owned(), most: MAX_ENTRIES });
                }
                let shards = directory.unread_shards().into_iter().map(|cid| fetch(cid, NODE_BYTES));
                for shard in futures::future::try_join_all(shards).await? {
                    directory.supply(&shard.0).map_err(invalid)?;
                    node.chunks.push(shard);
                }
            }
            node.entries = directory.entries().clone();
            leaf = node.entries.get(OWN_ATTRIBUTES).copied();
        }
        if let Some(link) = leaf {
            let (chunk, from) = fetch(link.cid, link.tsize.min(p2p_protocol::MAX_CHUNK_BYTES as u64)).await?;
            node.own = EntryAttributes::decode(chunk.bytes()).unwrap_or_default();
            node.chunks.push((chunk, from));
        }
        node.own.owner = node.own.owner.or(self.inherited);
        Ok(node)
    }
}
