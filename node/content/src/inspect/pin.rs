//! Resolves references for pinning and unpinning.

use std::time::{SystemTime, UNIX_EPOCH};

use p2p_node_cluster::copies::fetch::ChunkSource as _;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{MAX_SIZE_BYTES, MAX_TIME_MILLISECONDS, MIN_REPLICAS, Publication},
    manifest::ChunkListing,
    seal::OVERHEAD_BYTES,
};

use super::{
    Inspect, ReadError, ResolvedNode, Result, kind,
    level_walk::{LevelScope, walk},
    resolve::{ContentPathBase, find_by_name},
};
use crate::distinct_chunks::{DistinctChunks, SortedChunks};

/// The content that pinning a reference would keep.
#[derive(Debug)]
pub enum Pinnable {
    /// A name, following its current version.
    Name(Box<Publication>),
    /// One fixed publication, possibly an earlier or recently removed version.
    Published(Box<Publication>),
    /// An unpublished DAG, whose chunks are found by following its links.
    Walked(Box<WalkedDag>),
}

/// A DAG whose links were followed.
#[derive(Debug)]
pub struct WalkedDag {
    /// Description of the DAG. The listing and the chunk count are not set.
    pub content: Publication,
    /// The DAG's distinct chunks.
    pub sorted: SortedChunks,
}

/// The form of a reference, whether or not its target exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContentPathForm {
    /// A root CID.
    Root(Cid),
    /// An optional publisher and the name as written, possibly with a version.
    Name(Option<PeerId>, String),
    /// A path inside a DAG.
    Inside,
}

impl Inspect {
    /// Returns the form of a reference.
    ///
    /// # Errors
    /// Fails if the reference is malformed.
    pub fn reference_form(&self, reference: &str) -> Result<ContentPathForm> {
        let parsed = self.parse(reference)?;
        Ok(match parsed.base {
            _ if !parsed.path.is_empty() => ContentPathForm::Inside,
            ContentPathBase::Root(root) => ContentPathForm::Root(root),
            ContentPathBase::Name { peer, text } => ContentPathForm::Name(peer, text),
        })
    }

    /// Resolves a reference for pinning: to a name including its future versions, or else to fixed content. An
    /// unpublished DAG is walked, which fetches its inner nodes. Cancel-safe.
    ///
    /// # Errors
    /// As [`resolve`](Self::resolve). A walk also fails if the DAG is too wide or deep, or its chunk list does not fit
    /// on disk.
    #[boxed]
    pub async fn resolve_pinnable(&self, reference: &str) -> Result<Pinnable> {
        if let Some(found) = self.find_published(reference)? {
            return Ok(found);
        }
        self.wait_for_catalogue().await;
        match self.find_published(reference)? {
            Some(found) => Ok(found),
            None => Ok(Pinnable::Walked(Box::new(self.walk_unpublished(reference).await?))),
        }
    }

    /// Looks a reference up in the local catalogue. Returns `None` if no publication is known.
    fn find_published(&self, reference: &str) -> Result<Option<Pinnable>> {
        let parsed = self.parse(reference)?;
        if !parsed.path.is_empty() {
            return Ok(None);
        }
        let published = |content: Publication| Pinnable::Published(Box::new(content));
        match parsed.base {
            ContentPathBase::Root(root) => {
                let live = self.catalogue.by_root(&root).into_iter().next();
                // A removal still describes the removed content.
                let found = live.or_else(|| self.catalogue.all_with_root(&root).into_iter().next());
                Ok(found.map(published))
            }
            ContentPathBase::Name { peer, text } => match find_by_name(peer, &text, self) {
                Ok(found) if found.name.as_deref() == Some(&text) => Ok(Some(Pinnable::Name(Box::new(found)))),
                Ok(found) => Ok(Some(published(found))),
                Err(ReadError::UnknownName(_) | ReadError::InTrash(_) | ReadError::NoVersion { .. }) => Ok(None),
                Err(why) => Err(why),
            },
        }
    }

    async fn walk_unpublished(&self, reference: &str) -> Result<WalkedDag> {
        // An unknown name fails here with the proper error.
        let found = self.resolve(reference).await?;
        let root = *found.chunk.cid();
        let mut distinct = DistinctChunks::new(&self.scratch);
        // A stored encrypted chunk is longer than its plaintext.
        let overhead = if found.source.decrypts() { OVERHEAD_BYTES as u64 } else { 0 };
        let visit = |cid, bytes: u64| distinct.push_visited(cid, bytes.saturating_add(overhead));
        let size = walk(&found.source, &[root], reference, LevelScope::AllChunks, visit).await?.size;
        let sorted = self.sort(distinct).await?;
        Ok(WalkedDag { content: self.describe(&found, size), sorted })
    }

    fn describe(&self, found: &ResolvedNode, size: u64) -> Publication {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        Publication {
            publisher: self.network.local(),
            name: None,
            label: found.label.clone(),
            root: *found.chunk.cid(),
            kind: kind(found.node()),
            size: size.min(MAX_SIZE_BYTES),
            replicas: MIN_REPLICAS,
            chunks: 0,
            listing: ChunkListing::Inline(Vec::new()),
            version: 1,
            floor: 1,
            time_milliseconds: u64::try_from(now).unwrap_or(u64::MAX).min(MAX_TIME_MILLISECONDS),
            removed: false,
            wrapped_key: None,
            lineage: Default::default(),
        }
    }
}
