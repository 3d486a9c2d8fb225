//! Provides access to the previous version of a name, from which an add takes the entries that it cannot read.

use std::sync::Arc;

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink},
};

use super::{AddError, BatchReader, IngestBatch, ReaderOutcome, Result, tree::TreeReader};
use crate::distinct_chunks::DistinctChunks;

/// An entry of the previous version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreviousEntry {
    /// The link to the entry's content.
    pub link: DagLink,
    /// Whether the entry is a file, directory or symbolic link.
    pub kind: ContentKind,
    /// The link to the entry's subtree of the attribute tree, if it has one.
    pub attributes: Option<ChildLink>,
}

/// The previous version of the tree that is being added.
pub trait PreviousVersion: Send + Sync {
    /// Returns the entry at `path`, if any. The components are relative to the root of the tree.
    ///
    /// # Errors
    /// The previous version cannot be read.
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>>;

    /// Adds all chunks of the entry `root` to `distinct`.
    ///
    /// # Errors
    /// Part of its DAG is unavailable.
    fn list(&self, root: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>>;
}

/// An empty `PreviousVersion`, for content that has none.
#[derive(Clone, Copy, Debug)]
pub struct NoPreviousVersion;

impl PreviousVersion for NoPreviousVersion {
    fn entry(&self, _: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        ready(Ok(None)).boxed()
    }

    fn list(&self, _: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        ready(Ok(distinct)).boxed()
    }
}

/// Reads a tree and falls back to the previous version for unreadable entries.
pub(super) struct FallbackReader {
    tree: TreeReader,
    previous: Arc<dyn PreviousVersion>,
}

impl FallbackReader {
    pub(super) fn new(tree: TreeReader, previous: Arc<dyn PreviousVersion>) -> Self {
        Self { tree, previous }
    }
}

impl BatchReader for FallbackReader {
    async fn next(mut self, blocking: BlockingPool) -> Result<(Self, IngestBatch)> {
        let step = move || {
            let mut batch = IngestBatch::default();
            self.tree.read(&mut batch);
            (self, batch)
        };
        let (mut this, mut batch) = blocking.run(step).await?;
        while let Some(path) = this.tree.next_unreadable() {
            let shown = path.join("/");
            let found = this.previous.entry(path).await;
            let found = found.map_err(|why| AddError::PreviousVersion { shown, why })?;
            this.tree.supply(found, &mut batch);
        }
        Ok((this, batch))
    }

    fn done(&self) -> bool {
        self.tree.done()
    }

    fn current(&self) -> Option<String> {
        self.tree.current()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.tree.total_bytes()
    }

    fn outcome(self) -> Result<ReaderOutcome> {
        self.tree.outcome()
    }
}
