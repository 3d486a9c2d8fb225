//! Finds the missing chunks of a published version, and stores them again.
//!
//! No new version is published: chunks are content-addressed, so storing the same content restores them.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::Publication,
    dag::{DagNode, DirectoryEntry, decode},
};

use super::{Features, search::index::entries_of};
use crate::{
    Result,
    error::FsError,
    trees::{CopyWait, DraftNodes, TreePath},
    writer::transaction::ChunkStaging,
};

/// Number of chunks looked up per request.
const BATCH: usize = 1024;
const CONCURRENT_READS: usize = 64;

/// A leaf chunk of a file that no connected machine holds.
#[derive(Clone, Copy, Debug)]
pub struct LostLeaf {
    /// The CID of its plaintext.
    pub cid: Cid,
    /// Its offset in the file, in bytes.
    pub offset: u64,
    /// Its length in bytes.
    pub size: u64,
}

/// A file, link or directory with missing chunks, not counting those of its child entries.
#[derive(Clone, Debug)]
pub struct EntryGap {
    /// The CID of its root's plaintext.
    pub root: Cid,
    /// The CID of the root's only child, if it is known to have exactly one. Otherwise the same as `root`.
    pub content: Cid,
    /// The lost leaves that surviving inner nodes link to.
    pub leaves: Vec<LostLeaf>,
    /// The lost inner nodes. Their descendants are unknown.
    pub nodes: Vec<Cid>,
}

/// The missing chunks of a version, excluding those of its manifest.
#[derive(Clone, Default, Debug)]
pub struct VersionGaps {
    /// The gaps in its files and folders.
    pub content: BTreeMap<TreePath, EntryGap>,
    /// The gaps in its attribute tree or its two-way state.
    pub second: BTreeMap<TreePath, EntryGap>,
}

/// A chunk that is still to be looked for.
struct SoughtChunk {
    /// The path and the root of its entry.
    entry: Arc<(TreePath, Cid)>,
    content: Cid,
    cid: Cid,
    offset: u64,
    size: u64,
}

impl SoughtChunk {
    fn root(path: TreePath, cid: Cid, size: u64) -> Self {
        Self { entry: Arc::new((path, cid)), content: cid, cid, offset: 0, size }
    }

    fn children(&self, node: DagNode) -> Vec<Self> {
        let content = match &node {
            DagNode::File { parts, .. } if parts.len() == 1 && self.cid == self.entry.1 => parts[0].cid,
            _ => self.content,
        };
        let inner = |cid, offset, size| Self { entry: self.entry.clone(), content, cid, offset, size };
        let entry = |DirectoryEntry { name, cid, tsize }: DirectoryEntry| {
            if name.is_empty() {
                inner(cid, 0, 0)
            } else {
                Self::root([&self.entry.0[..], &[name]].concat(), cid, tsize)
            }
        };
        match node {
            DagNode::File { inline, parts, .. } => {
                let mut offset = self.offset.saturating_add(inline.len() as u64);
                let mut children = Vec::new();
                for part in parts {
                    children.push(inner(part.cid, offset, part.size));
                    offset = offset.saturating_add(part.size);
                }
                children
            }
            other => entries_of(other).into_iter().map(entry).collect(),
        }
    }

    fn add_to(&self, gaps: &mut BTreeMap<TreePath, EntryGap>) {
        let Self { content, cid, offset, size, .. } = *self;
        let (path, root) = &*self.entry;
        let gap = gaps.entry(path.clone()).or_insert(EntryGap {
            root: *root,
            content,
            leaves: Vec::new(),
            nodes: Vec::new(),
        });
        match cid.codec {
            Codec::Raw => gap.leaves.push(LostLeaf { cid, offset, size }),
            Codec::DagPb => gap.nodes.push(cid),
        }
    }
}

impl Features {
    /// Returns whether the connected machines report that they hold every chunk of `version`. Fails if the store fails.
    #[boxed]
    pub async fn is_whole(&self, version: &Publication) -> Result<bool> {
        Ok(self.deps.inspect.is_whole(version).await?)
    }

    /// Begins to store chunks with the encryption key and number of copies of `version`. Fails if this node lacks the
    /// key.
    #[boxed]
    pub async fn stage_for(&self, version: Publication) -> Result<ChunkStaging> {
        let tree = self.names().open_content(version)?;
        ChunkStaging::begin(self.writer(), self.trees().nodes(&tree), CopyWait::default(), tree.head.replicas).await
    }

    /// Looks for every chunk of a version, and reads this machine's copies. Chunks that are found only in a cache are
    /// submitted to `staging`.
    #[boxed]
    pub async fn find_gaps(&self, version: Publication, staging: &ChunkStaging) -> Result<VersionGaps> {
        let tree = self.names().open_content(version)?;
        let search =
            GapSearch { features: self, nodes: self.trees().nodes(&tree), replicas: tree.head.replicas, staging };
        let mut gaps = VersionGaps { content: search.below(tree.root(), tree.head.size).await?, ..Default::default() };
        if let Some(root) = tree.head.lineage.attributes {
            gaps.second = search.below(root, 0).await?;
        }
        Ok(gaps)
    }

    /// Stores the manifest of `version` again. Fails if a directory or the root of a file is still lost.
    #[boxed]
    pub async fn repair_manifest(&self, version: &Publication) -> Result<()> {
        let Some((form, _)) = version.listing.manifest() else { return Ok(()) };
        let tree = self.names().open_content(version.clone())?;
        let job = self.trees().begin_job(CopyWait::default().replication(version.replicas)).await?;
        self.writer().lend_reserve(&tree.name, &job).await;
        self.trees().store_manifest(&tree, form, &job).await?;
        job.finish().await?;
        Ok(())
    }
}

struct GapSearch<'a> {
    features: &'a Features,
    nodes: DraftNodes<FetchJob>,
    replicas: u8,
    staging: &'a ChunkStaging,
}

impl GapSearch<'_> {
    async fn below(&self, root: Cid, size: u64) -> Result<BTreeMap<TreePath, EntryGap>> {
        let mut gaps = BTreeMap::new();
        let mut waiting = vec![SoughtChunk::root(TreePath::new(), root, size)];
        while !waiting.is_empty() {
            let batch = waiting.split_off(waiting.len().saturating_sub(BATCH));
            let hashes = Vec::from_iter(batch.iter().map(|sought| sought.cid.hash));
            let held = self.features.deps.inspect.are_held(&hashes, self.replicas).await?;
            let mut unread = Vec::from_iter(batch.into_iter().zip(held));
            unread.retain(|(sought, is_held)| !is_held || sought.cid.codec != Codec::Raw);
            let read =
                |(sought, is_held): (SoughtChunk, bool)| async move { (self.read(sought.cid, is_held).await, sought) };
            let mut reads = stream::iter(unread).map(read).buffer_unordered(CONCURRENT_READS);
            while let Some((read, sought)) = reads.next().await {
                match read {
                    Ok(chunk) => waiting.extend(sought.children(self.nodes.valid(decode(&chunk))?)),
                    Err(FsError::Read(ReadError::Missing { .. })) => sought.add_to(&mut gaps),
                    Err(why) => return Err(why),
                }
            }
        }
        Ok(gaps)
    }

    async fn read(&self, cid: Cid, is_held: bool) -> Result<Chunk> {
        let chunk = self.nodes.read(cid).await?;
        if !is_held {
            let stored = match self.nodes.key() {
                Some(key) => key.seal(cid.codec, chunk.bytes()).map(|(_, sealed)| sealed),
                None => Some(chunk.clone()),
            };
            self.staging.submit(Vec::from_iter(stored)).await?;
        }
        Ok(chunk)
    }
}
