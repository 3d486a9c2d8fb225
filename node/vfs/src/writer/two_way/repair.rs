//! Restores the lost directory and state chunks of a two-way name's current version.
//!
//! Chunks are content-addressed, so no new version is needed.

use p2p_node_content::inspect::LostFiles;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use tokio::sync::watch;

use super::{TwoWayName, TwoWayWishes, draw::DrawnTree, stored::StateBlocks};
use crate::{
    Result,
    trees::{CopyWait, submit_all},
};

impl TwoWayName {
    /// Returns whether the last merge could not read any version, although all machines are connected.
    #[boxed]
    pub async fn has_lost_every_state(&self) -> bool {
        let publisher = self.0.publisher.lock().await;
        let state = &publisher.two_way;
        state.merged.is_empty()
            && !state.unavailable.is_empty()
            && state.unavailable.values().all(|why| self.0.writer.trees().is_lost(why))
    }

    /// Stores the directories and the state again from memory, and returns the files that `version` then still lacks.
    ///
    /// # Errors
    /// Fails if they cannot be stored, or if the version's root is lost and differs from that of the merged state.
    #[boxed]
    pub async fn repair_directories(&self, version: &Publication) -> Result<LostFiles> {
        let writer = &self.0.writer;
        let name = self.0.published_name();
        let now = self.snapshot(&TwoWayWishes::default()).await?;
        let mut nodes = writer.trees().new_nodes(&name, now.replicas, now.reader.key());
        let drawn = DrawnTree::default().redraw(now.layout.clone(), &mut nodes).await?;
        StateBlocks::default().write(&mut nodes, &now.layout.state, drawn.hidden()).await?;
        let job = writer.trees().begin_job(CopyWait::default().replication(now.replicas)).await?;
        submit_all(nodes.made.into_values().collect(), &job).await?;
        job.finish().await?;
        let reference = format!("{}/{name}@{}", version.publisher, version.version);
        Ok(writer.deps.inspect.check(&reference, &watch::Sender::default()).await?.lost)
    }
}
