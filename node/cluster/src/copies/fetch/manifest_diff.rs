//! Fetches the tree nodes needed to compute the difference between two prefix-tree manifests.

use futures::future::try_join_all;
use p2p_protocol::{
    Chunk, ChunkRef,
    manifest::{ManifestChange, ManifestDiff},
};

use super::{FetchError, FetchJob};

/// Size hint for a manifest's root node, whose length is not known in advance.
const ROOT_BYTES: u64 = 2048;

impl FetchJob {
    /// Returns a node of a prefix tree, or `None` if no reachable peer has it.
    pub async fn manifest_node(&self, node: ChunkRef) -> Result<Option<Chunk>, FetchError> {
        match self.sized_chunk(node.cid, if node.length == 0 { ROOT_BYTES } else { node.length.into() }).await {
            Ok((chunk, _)) => Ok(Some(chunk)),
            Err(FetchError::NotFound { .. }) => Ok(None),
            Err(why) => Err(why),
        }
    }

    /// Advances `diff` by one round trip and returns its changes, or `None` at the end. Cancel-safe.
    pub async fn next_changes(&self, diff: &mut ManifestDiff) -> Result<Option<Vec<ManifestChange>>, FetchError> {
        let Some(wanted) = diff.wanted() else { return Ok(None) };
        let nodes = try_join_all(wanted.into_iter().map(|node| self.manifest_node(node))).await?;
        Ok(Some(diff.advance(nodes)))
    }
}
