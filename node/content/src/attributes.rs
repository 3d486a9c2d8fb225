//! Reads a version's [attribute tree](p2p_protocol::dag::EntryAttributes).

use std::collections::BTreeMap;

use libp2p::PeerId;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{ChildLink, DirectoryEditor, EntryAttributes, MAX_ENTRIES, OWN_ATTRIBUTES, attribute_name},
};

use crate::inspect::{ReadError, dag_error, fetch_error};

/// Size hint for fetching a node of the attribute tree, which is typically a directory with few entries.
const NODE_BYTES: u64 = 4096;

/// The location of one entry's attributes in the attribute tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttributePlace {
    /// Link to the entry's subtree of the attribute tree, if it has one.
    pub link: Option<ChildLink>,
    /// The user and group that own the entry's parent directory.
    inherited: Option<(u32, u32)>,
}

/// The attributes of one entry, and the links to those of its children.
#[derive(Default, Debug)]
pub struct AttributeNode {
    /// The entry's own attributes. If they name no owner, the owner is inherited from the parent directory.
    pub own: EntryAttributes,
    entries: BTreeMap<String, ChildLink>,
    /// The chunks that were read, and who sent them.
    pub(crate) chunks: Vec<(Chunk, PeerId)>,
}

impl AttributeNode {
    /// Returns the location of the attributes of this directory's child `name`.
    pub fn child(&self, name: &str) -> AttributePlace {
        AttributePlace { link: self.entries.get(&*attribute_name(name)).copied(), inherited: self.own.owner }
    }
}

impl AttributePlace {
    /// Locates the entry at `path` in the attribute tree at `root`. `path` is spelled as in the content DAG.
    ///
    /// # Errors
    /// Fails if a node of the tree on the way to the entry is unavailable.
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

    /// Returns a fingerprint that is equal for two locations if they give the same attributes to an entry and to
    /// everything below it.
    pub fn key(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.link.as_ref().map_or(&[0; 32], |link| &link.cid.hash.digest));
        let (user, group) = self.inherited.unwrap_or((u32::MAX, u32::MAX));
        let hash = hasher.update(&user.to_be_bytes()).update(&group.to_be_bytes()).finalize();
        hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// Fetches and decodes the entry's attributes. A leaf in the format of a later release is treated as empty.
    ///
    /// # Errors
    /// Fails if a required chunk is unavailable.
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
