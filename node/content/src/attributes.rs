//! Reads a version's [attribute tree](p2p_protocol::dag::EntryAttributes).

pub(crate) mod in_car;

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use libp2p::PeerId;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{ChildLink, DirectoryEditor, EntryAttributes, MAX_ENTRIES, OWN_ATTRIBUTES, attribute_name, entry_name},
};

use crate::inspect::{MAX_PATH_BYTES, ReadError, ResolvedNode, dag_error, fetch_error};

/// Size hint for fetching a node of the attribute tree, which is typically a directory with few entries.
const NODE_BYTES: u64 = 4096;
const CONCURRENT_READS: usize = 64;
/// Maximum number of entries whose modes are collected. A few nodes with repeated links can describe any number.
pub const MAX_MODES: usize = 1 << 22;

/// The location of one entry's attributes in the attribute tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AttributePlace {
    /// Link to the entry's subtree of the attribute tree, if it has one.
    pub link: Option<ChildLink>,
    /// The user and group that own the entry's parent directory.
    inherited: Option<(u32, u32)>,
    is_unknown: bool,
}

/// The mode that an attribute tree records for one entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RecordedMode {
    path: Vec<String>,
    mode: u32,
    is_directory: bool,
    /// Whether the entry's node has its mode, and `mode` is what remains of any mode without the entry's ACL and group.
    is_limit: bool,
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

impl<S: ChunkSource> ResolvedNode<S> {
    /// Returns the mode that the version's attribute tree records for this entry.
    pub async fn recorded_mode(&self) -> Option<u32> {
        let root = self.attributes?;
        let read =
            async { AttributePlace::find(&self.source, root, &self.path, "").await?.read(&self.source, "").await };
        read.await.unwrap_or_else(|_| AttributeNode::unknown()).own.mode
    }
}

impl AttributeNode {
    /// Returns the attributes of an entry whose own cannot be read. It may be private.
    pub fn unknown() -> Self {
        Self { own: EntryAttributes { mode: Some(0o600), ..EntryAttributes::default() }, ..Self::default() }
    }

    /// Returns the location of the attributes of this directory's child `name`.
    pub fn child(&self, name: &str) -> AttributePlace {
        let link = self.entries.get(&*attribute_name(name)).copied();
        AttributePlace { link, inherited: self.own.owner, is_unknown: false }
    }
}

impl AttributePlace {
    /// The place of an entry that could not be located. It reads as [`AttributeNode::unknown`].
    pub const UNKNOWN: Self = Self { link: None, inherited: None, is_unknown: true };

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
        let mut place =
            Self { link: Some(ChildLink { cid: root, tsize: NODE_BYTES }), inherited: None, is_unknown: false };
        for name in path {
            place = place.read(source, reference).await?.child(name);
        }
        Ok(place)
    }

    /// Returns the recorded modes of this entry and of everything below it, sorted by their relative paths.
    ///
    /// # Errors
    /// Fails if a node of the tree is unavailable.
    pub async fn modes(self, source: &impl ChunkSource, reference: &str) -> Result<Vec<(Vec<String>, u32)>, ReadError> {
        let modes = self.recorded_modes(source, reference).await?;
        Ok(modes
            .into_iter()
            .filter(|recorded| !recorded.is_limit)
            .map(|RecordedMode { path, mode, .. }| (path, mode))
            .collect())
    }

    async fn recorded_modes(self, source: &impl ChunkSource, reference: &str) -> Result<Vec<RecordedMode>, ReadError> {
        let mut modes = Vec::new();
        let mut count = 0;
        let mut top_group = None;
        let mut level = vec![(Vec::<String>::new(), self)];
        while !level.is_empty() {
            let read = |(path, place): (Vec<String>, Self)| async move { (path, place.read(source, reference).await) };
            let mut nodes = stream::iter(std::mem::take(&mut level)).map(read).buffered(CONCURRENT_READS).boxed();
            while let Some((path, node)) = nodes.next().await {
                let node = node?;
                count += node.entries.len();
                if count > MAX_MODES || path.len() > MAX_PATH_BYTES {
                    return Err(ReadError::TooManyEntries { reference: reference.to_owned(), most: MAX_MODES });
                }
                for name in node.entries.keys().filter_map(|stored| entry_name(stored)) {
                    level.push(([&path[..], &[name.to_owned()]].concat(), node.child(name)));
                }
                let is_directory = !node.entries.is_empty();
                let group = node.own.owner.map(|(_, group)| group);
                let has_own_group = *top_group.get_or_insert(group) != group;
                let is_limit = node.own.mode.is_none();
                let mode = node.own.mode.or_else(|| in_car::mode_limit(&node.own, has_own_group));
                modes.extend(mode.map(|mode| RecordedMode { path, mode, is_directory, is_limit }));
            }
        }
        modes.sort_unstable();
        Ok(modes)
    }

    /// Returns a fingerprint that is equal for two locations if they give the same attributes to an entry and to
    /// everything below it. Returns `None` if they give none, as a version without an attribute tree does.
    pub fn key(&self) -> Option<u64> {
        if self.link.is_none() && self.inherited.is_none() {
            return None;
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.link.as_ref().map_or(&[0; 32], |link| &link.cid.hash.digest));
        let (user, group) = self.inherited.unwrap_or((u32::MAX, u32::MAX));
        let hash = hasher.update(&user.to_be_bytes()).update(&group.to_be_bytes()).finalize();
        hash.as_bytes().first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Fetches and decodes the entry's attributes. A leaf in the format of a later release is treated as empty.
    ///
    /// # Errors
    /// Fails if a required chunk is unavailable.
    pub async fn read(&self, source: &impl ChunkSource, reference: &str) -> Result<AttributeNode, ReadError> {
        if self.is_unknown {
            return Ok(AttributeNode::unknown());
        }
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
