//! Random-access reads of a stored file, independent of later changes to its path.

pub mod patch;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::future::try_join_all;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob, FetchPurpose};
use p2p_node_content::inspect::{dag_error, fetch_error};
use p2p_node_util::{boxed, recent::RecentValues};
use p2p_protocol::{
    Cid, Codec, PeerId,
    catalogue::Publication,
    dag::{ChildLink, DagError, DagLink, DagNode, MAX_DEPTH, decode},
    seal::{ContentKey, WrappedKey},
};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

pub use self::patch::{FilePatch, LEAF_BYTES, MAX_FILE_BYTES};
use super::Names;
use crate::{Result, error::FsError};

/// Size hint for an inner node.
const NODE_BYTES: u64 = 64 << 10;
/// Only the requested range of a stored leaf is read if it is at most the leaf's length divided by this number.
const PARTIAL_READ_DIVISOR: u64 = 16;
/// Maximum number of a DAG node's children that are read concurrently.
const CONCURRENT_PARTS: usize = 16;

/// A cache of inner nodes and of partly read leaves. It holds at most 32 MiB.
pub(crate) type RecentNodes = Arc<RecentValues<Cid, Arc<OnceCell<Arc<DagNode>>>, 16>>;

/// Everything needed to read one version of a file's content. It stays valid when the node restarts.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct FileToken {
    /// Its path, for errors.
    shown: String,
    root: Vec<u8>,
    size: u64,
    tsize: u64,
    wrapped_key: Option<Vec<u8>>,
    /// The root and the publisher of a version that contains the file, used to locate peers that hold its chunks.
    version: (Vec<u8>, Vec<u8>),
    replicas: u8,
    pub(crate) standing: FileStanding,
}

/// What protects the chunks of a file from garbage collection.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum FileStanding {
    /// A version or the journal references the chunks.
    Committed,
    /// Only the grace period protects the new chunks. Holds the committed root that the file was derived from, whose
    /// chunks are referenced.
    Staged(Option<Vec<u8>>),
}

impl FileToken {
    pub(crate) fn new(version: &Publication, shown: String, link: DagLink) -> Self {
        Self {
            shown,
            root: link.cid.to_bytes().to_vec(),
            size: link.size,
            tsize: link.tsize,
            wrapped_key: version.wrapped_key.map(Vec::from),
            version: (version.root.to_bytes().to_vec(), version.publisher.to_bytes()),
            replicas: version.replicas,
            standing: FileStanding::Committed,
        }
    }

    /// Returns the file's length in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn root(&self) -> Result<Cid> {
        self.parsed(Cid::from_bytes(&self.root))
    }

    pub(crate) fn link(&self) -> Result<ChildLink> {
        Ok(ChildLink { cid: self.root()?, tsize: self.tsize })
    }

    /// Returns the file's root if it is committed, and otherwise the committed root that it was derived from.
    pub(crate) fn origin(&self) -> Option<Vec<u8>> {
        match &self.standing {
            FileStanding::Committed => Some(self.root.clone()),
            FileStanding::Staged(origin) => origin.clone(),
        }
    }

    fn parsed<T, E>(&self, field: Result<T, E>) -> Result<T> {
        field.map_err(|_| FsError::NotFound(self.shown.clone()))
    }
}

/// An open [`FileToken`]. Its reads are cancel-safe, and give up when no peer is sending.
#[derive(Clone, Debug)]
pub(crate) struct StoredFile {
    pub(crate) token: FileToken,
    pub(crate) link: DagLink,
    pub(crate) key: Option<ContentKey>,
    source: FetchJob,
    nodes: RecentNodes,
}

impl StoredFile {
    pub(crate) fn open(names: &Names, token: FileToken, nodes: RecentNodes) -> Result<Self> {
        let version = token.parsed(Cid::from_bytes(&token.version.0))?;
        let publisher = token.parsed(PeerId::from_bytes(&token.version.1))?;
        let mut source =
            names.deps.fetch.for_purpose(FetchPurpose::Read).begin(version, vec![publisher], token.replicas);
        let mut key = None;
        if let Some(wrapped) = token.wrapped_key.clone() {
            let root = names.trees().unwrap_key(&token.parsed(WrappedKey::try_from(wrapped))?);
            let root = root.ok_or_else(|| FsError::NoKey(token.shown.clone()))?;
            source = source.with_key(root.key.clone(), names.deps.blocking.clone());
            key = Some(root.key);
        }
        let link = DagLink { cid: token.root()?, size: token.size, tsize: token.tsize };
        Ok(Self { token, link, key, source: source.impatient(), nodes })
    }

    /// Returns a handle to the same file for a reader that streams all of it.
    pub(crate) fn streaming(&self) -> Self {
        Self { source: self.source.clone().streaming(self.link.size), ..self.clone() }
    }

    /// Reads the part of `range` that lies within the file, in pieces.
    pub(crate) async fn read_at(&self, range: Range<u64>) -> Result<Vec<Bytes>> {
        let range = within(&range, 0, self.link.size);
        if range.is_empty() { Ok(Vec::new()) } else { self.read_part(self.link, range, 0).await }
    }

    #[boxed]
    async fn read_part(&self, link: DagLink, range: Range<u64>, depth: usize) -> Result<Vec<Bytes>> {
        if depth > MAX_DEPTH {
            return Err(self.invalid(DagError::TooDeep(MAX_DEPTH)));
        }
        if link.cid.codec == Codec::Raw
            && range.end - range.start <= link.size / PARTIAL_READ_DIVISOR
            && let Some(bytes) =
                self.source.read_range(link.cid, link.size, range.start as usize..range.end as usize).await
        {
            return Ok(vec![bytes]);
        }
        let is_used_up = link.cid.codec == Codec::Raw && range == (0..link.size);
        let node = if is_used_up { self.checked(link, self.fetch(link).await?)? } else { self.node(link).await? };
        let (inline, parts) = match &*node {
            DagNode::Leaf(leaf) => (&leaf.bytes, &[][..]),
            DagNode::File { inline, parts, .. } => (inline, &parts[..]),
            _ => return Err(self.invalid(DagError::NotAFile(link.cid))),
        };
        let mut start = inline.len() as u64;
        let own = within(&range, 0, start);
        let mut pieces = vec![inline.slice(own.start as usize..own.end as usize)];
        let mut wanted = Vec::new();
        for part in parts {
            let inside = within(&range, start, part.size);
            if !inside.is_empty() {
                wanted.push((DagLink { cid: part.cid, size: part.size, tsize: part.tsize }, inside));
            }
            start += part.size;
        }
        for batch in wanted.chunks(CONCURRENT_PARTS) {
            let reads =
                Vec::from_iter(batch.iter().map(|(part, inside)| self.read_part(*part, inside.clone(), depth + 1)));
            pieces.extend(try_join_all(reads).await?.into_iter().flatten());
        }
        Ok(pieces)
    }

    /// Returns a DAG node of the file, after checking that it has the size that `link` declares.
    pub(crate) async fn node(&self, link: DagLink) -> Result<Arc<DagNode>> {
        let cell = self.nodes.get(&link.cid).unwrap_or_else(|| self.nodes.insert(link.cid, Arc::default()));
        self.checked(link, cell.get_or_try_init(|| self.fetch(link)).await?.clone())
    }

    async fn fetch(&self, link: DagLink) -> Result<Arc<DagNode>> {
        let bytes = if link.cid.codec == Codec::Raw { link.size } else { NODE_BYTES };
        let fetched = ChunkSource::chunk(&self.source, link.cid, bytes).await;
        let (chunk, _) = fetched.map_err(|why| fetch_error(&self.token.shown, &why))?;
        decode(&chunk).map(Arc::new).map_err(|why| self.invalid(why))
    }

    fn checked(&self, link: DagLink, node: Arc<DagNode>) -> Result<Arc<DagNode>> {
        match node.file_size() {
            Some(found) if found == link.size => Ok(node),
            Some(found) => Err(self.invalid(DagError::Length { cid: link.cid, expected: link.size, found })),
            None => Err(self.invalid(DagError::NotAFile(link.cid))),
        }
    }

    fn invalid(&self, why: DagError) -> FsError {
        dag_error(&self.token.shown, why).into()
    }
}

/// Returns the intersection of `range` with `start..start + length`, relative to `start`.
pub fn within(range: &Range<u64>, start: u64, length: u64) -> Range<u64> {
    range.start.saturating_sub(start).min(length)..range.end.saturating_sub(start).min(length)
}
