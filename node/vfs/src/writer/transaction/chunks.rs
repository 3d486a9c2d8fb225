//! Stages a whole tree whose chunks are built by the caller.

use p2p_node_cluster::copies::{fetch::FetchJob, replicate::ReplicationJob};
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk, Cid,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink, DagProfile},
};

use super::Transaction;
use crate::{
    Result,
    trees::{CopyWait, DraftNodes, TreeRoots},
    writer::{Writer, commit::NewRoot},
};

/// Stores the chunks of a tree, and protects them from garbage collection until it is finished or dropped.
#[derive(derive_more::Debug)]
#[debug("ChunkStaging({:?})", nodes.name)]
pub struct ChunkStaging {
    writer: Writer,
    nodes: DraftNodes<FetchJob>,
    job: ReplicationJob,
}

impl Transaction {
    /// Begins to store chunks with the name's key and number of copies. Fails if the store is not writable.
    #[boxed]
    pub async fn stage_chunks(&self) -> Result<ChunkStaging> {
        let nodes = self.writer.trees().new_nodes(self.name(), self.replicas(), self.key());
        ChunkStaging::begin(&self.writer, nodes, self.wait, self.replicas()).await
    }

    /// Sets the whole tree to a staged file, link or folder with the file name `label`.
    pub fn set_staged(&mut self, content: Cid, attributes: Option<Cid>, kind: ContentKind, label: String) {
        let root = TreeRoots { content, attributes };
        self.change_whole(|whole| whole.root = NewRoot::Upload { root, kind, label });
    }
}

impl ChunkStaging {
    pub(crate) async fn begin(
        writer: &Writer,
        nodes: DraftNodes<FetchJob>,
        wait: CopyWait,
        replicas: u8,
    ) -> Result<Self> {
        writer.deps.locate.discovered().await;
        Ok(Self { writer: writer.clone(), nodes, job: writer.trees().begin_job(wait.replication(replicas)).await? })
    }

    /// Returns the profile with which the chunks must be made.
    pub fn profile(&self) -> DagProfile {
        self.nodes.profile()
    }

    /// Stores chunks, and waits if too many copies are already in flight.
    #[boxed]
    pub async fn submit(&self, chunks: Vec<Chunk>) -> Result<()> {
        self.job.submit_all(chunks).await?;
        Ok(())
    }

    /// Returns whether every chunk below `link` is still stored from an earlier attempt, and if so protects those
    /// chunks.
    #[boxed]
    pub async fn adopt(&self, link: DagLink) -> bool {
        self.writer.lend_reserve(&self.nodes.name, &self.job).await;
        self.writer
            .trees()
            .confirm_in(&self.nodes, ChildLink { cid: link.cid, tsize: link.tsize }, &self.job)
            .await
            .is_ok()
    }

    /// Waits for the copies.
    #[boxed]
    pub async fn finish(self) -> Result<()> {
        self.job.finish().await?;
        Ok(())
    }
}
