//! Reads the leaves of a streamed file from local files that may contain them, instead of downloading them. Each leaf
//! is verified against its hash.

use std::sync::Arc;

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::Dir;
use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{Cid, chunker::ChunkerKind};
use tokio::sync::OnceCell;

use super::reuse::ExistingFile;

/// The local files from which a download can reuse chunks. Either file may change while it is being read.
#[derive(Default, Debug)]
pub struct DiskSources {
    partial: Option<Arc<ExistingFile>>,
    replaced: Option<Arc<ExistingFile>>,
    is_cut: OnceCell<()>,
}

/// A leaf and its position in the file being streamed.
#[derive(Clone, Copy, Debug)]
pub(super) struct WantedLeaf {
    pub(super) cid: Cid,
    pub(super) offset: u64,
    pub(super) length: u64,
    /// The chunker that split the streamed file, if it is a content-defined chunker.
    pub(super) chunker: Option<ChunkerKind>,
}

impl DiskSources {
    /// Adds the partial file of an earlier download attempt as a source, if it exists. Blocks.
    pub fn add_partial(&mut self, directory: &Dir, name: &str) {
        self.partial = ExistingFile::open(directory, name, None).map(Arc::new);
    }

    /// Adds the file that the download will replace, if there is one. Blocks.
    pub fn add_replaced(&mut self, directory: &Dir, name: &str) {
        self.replaced = ExistingFile::open(directory, name, None).map(Arc::new);
    }

    /// Returns the content of `leaf` if one of the local files contains it. Leaves that are in the local store are not
    /// searched for.
    pub(super) async fn find(&self, source: &impl ChunkSource, leaf: WantedLeaf, pool: &BlockingPool) -> Option<Bytes> {
        if self.partial.is_none() && self.replaced.is_none() || source.is_here(leaf.cid) {
            return None;
        }
        if let Some(partial) = &self.partial
            && let Some(bytes) = find_in(partial.clone(), source, leaf, pool).await
        {
            return Some(bytes);
        }
        let replaced = self.replaced.clone()?;
        if let Some(kind) = leaf.chunker {
            let file = replaced.clone();
            self.is_cut.get_or_init(async || pool.run(move || file.cut(kind)).await.unwrap_or_default()).await;
        }
        find_in(replaced, source, leaf, pool).await
    }
}

async fn find_in(
    file: Arc<ExistingFile>,
    source: &impl ChunkSource,
    leaf: WantedLeaf,
    pool: &BlockingPool,
) -> Option<Bytes> {
    let source = source.clone();
    let found = pool.run(move || file.find(&source, leaf.cid, leaf.offset, leaf.length)).await;
    found.ok()?.map(Bytes::from)
}
