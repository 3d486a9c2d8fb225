//! Looks up subtrees of an existing DAG for reuse in a new DAG.

use p2p_node_cluster::copies::fetch::ChunkSource as _;
use p2p_node_util::boxed;
use p2p_protocol::{Cid, dag::DagLink, seal::OVERHEAD_BYTES};

use super::{Inspect, ReadError, Result, kind, level_walk::measure_dag};
use crate::{attributes::AttributePlace, distinct_chunks::DistinctChunks, ingest::PreviousEntry};

impl Inspect {
    /// Returns the directory entry at `reference`, or `None` if there is no such path.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails if a chunk along the path is unavailable.
    #[boxed]
    pub async fn link(&self, reference: &str) -> Result<Option<PreviousEntry>> {
        let found = match self.resolve(reference).await {
            Ok(found) => found,
            Err(ReadError::NoEntry { .. } | ReadError::InFile { .. } | ReadError::ThroughLink { .. }) => {
                return Ok(None);
            }
            Err(why) => return Err(why),
        };
        let (Some(cid), Some(tsize)) = (found.roots.last(), found.entry_tsize) else { return Ok(None) };
        let (kind, size) = match found.node().file_size() {
            Some(size) => (kind(found.node()), size),
            None => measure_dag(&found.source, *cid, reference, |_, _| Ok(())).await?,
        };
        let attributes = match found.attributes {
            Some(root) => AttributePlace::find(&found.source, root, &found.path, reference).await?.link,
            None => None,
        };
        Ok(Some(PreviousEntry { link: DagLink { cid: *cid, size, tsize }, kind, attributes }))
    }

    /// Adds all chunks under `root`, a subtree of `reference`, to `distinct`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if an inner node is unavailable.
    #[boxed]
    pub async fn list_chunks(
        &self,
        reference: &str,
        root: Cid,
        mut distinct: DistinctChunks,
    ) -> Result<DistinctChunks> {
        let found = self.resolve(reference).await?;
        // A stored encrypted chunk is longer than its plaintext.
        let overhead = if found.source.decrypts() { OVERHEAD_BYTES as u64 } else { 0 };
        let visit = |cid, bytes: u64| distinct.push_visited(cid, bytes.saturating_add(overhead));
        measure_dag(&found.source, root, reference, visit).await?;
        Ok(distinct)
    }
}
