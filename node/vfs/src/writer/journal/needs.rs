//! Lists the chunks that unpublished writes need, so that garbage collection can free all others in a full store.
//!
//! The writes are applied to the newest version, which its own references protect. In addition they need the content
//! that they put, and the content that they replace in the version their author saw, from which a conflict copy may be
//! made.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use futures::future::join_all;
use p2p_node_cluster::copies::{references::NeededChunks, replicate::ReplicationJob};
use p2p_node_util::lock;
use p2p_protocol::{Cid, Codec, dag::links, seal::WrappedKey};

use crate::{
    Result,
    error::FsError,
    trees::TreeEdit,
    writer::{Writer, commit::QueuedEdits},
};

/// Maximum number of DAG nodes read concurrently. Most are on the local disk.
const CONCURRENT_READS: usize = 32;

/// The roots that unpublished writes need, grouped by name and encryption key.
type NeededRoots = BTreeMap<(String, Option<WrappedKey>), BTreeSet<Cid>>;

impl Writer {
    /// Tells garbage collection which chunks the journals need, whenever it asks.
    pub(crate) async fn report_needed_chunks(self) {
        let mut questions = self.deps.references.questions_to_writer();
        // Cache the answer, because garbage collection asks once for each page of the reference table.
        let mut listed = NeededRoots::new();
        let mut chunks = Arc::<NeededChunks>::default();
        while let Some(reply) = questions.recv().await {
            let roots = self.needed_roots().await;
            if roots != listed {
                match self.chunks_below(&roots).await {
                    Ok(found) => chunks = Arc::new(found),
                    Err(error) => {
                        tracing::debug!(%error, "cannot list the chunks of the waiting writes");
                        continue;
                    }
                }
                listed = roots;
            }
            let _cancelled = reply.send(chunks.clone());
        }
    }

    async fn needed_roots(&self) -> NeededRoots {
        let names: Vec<_> = lock(&self.shared.journals).keys().cloned().collect();
        let mut all = NeededRoots::new();
        for name in names {
            let volume = self.volume(&name);
            for entry in &volume.state.lock().await.journal {
                let roots = all.entry((name.clone(), entry.wrapped_key)).or_default();
                for edit in &entry.edits {
                    if let TreeEdit::Put { link, .. } | TreeEdit::Attributes { link, .. } = edit {
                        roots.insert(link.cid);
                    }
                }
                roots.extend(entry.expects.iter().filter_map(|(_, cid)| *cid));
            }
        }
        all
    }

    /// Returns all chunks reachable from the roots. Fails if a DAG node is only on an offline machine, because its
    /// children may be stored here.
    async fn chunks_below(&self, all: &NeededRoots) -> Result<NeededChunks> {
        let mut needed = NeededChunks::default();
        for ((name, wrapped_key), roots) in all {
            let key = match wrapped_key {
                Some(wrapped) => {
                    Some(self.trees().unwrap_key(wrapped).ok_or_else(|| FsError::NoKey(name.clone()))?.key)
                }
                None => None,
            };
            let nodes = self.trees().new_nodes(name, self.deps.replicas, key);
            let mut seen = HashSet::new();
            let mut unread: Vec<Cid> = roots.iter().copied().collect();
            while !unread.is_empty() {
                let mut reads = Vec::new();
                while reads.len() < CONCURRENT_READS
                    && let Some(cid) = unread.pop()
                {
                    needed.insert(&cid.hash);
                    if cid.codec != Codec::Raw && seen.insert(cid) {
                        reads.push(nodes.read(cid));
                    }
                }
                for read in join_all(reads).await {
                    match read {
                        Ok(node) => unread.extend(nodes.valid(links(&node))?.iter().map(|link| link.cid)),
                        Err(why) if self.trees().is_lost(&why) => {}
                        Err(why) => return Err(why),
                    }
                }
            }
        }
        Ok(needed)
    }

    /// Lets a `job` that stores chunks of `name` use the space that is reserved for removals, if a removal is in the
    /// journal or queued behind it.
    pub(crate) async fn lend_reserve(&self, name: &str, job: &ReplicationJob) {
        if self.has_waiting_removal(name).await {
            job.allow_reserve();
        }
    }

    async fn has_waiting_removal(&self, name: &str) -> bool {
        let name = p2p_node_util::plain_text::composed(name);
        if !lock(&self.shared.journals).contains_key(&*name) {
            return false;
        }
        let volume = self.volume(&name);
        let state = volume.state.lock().await;
        let queue = lock(&volume.queue);
        let written = state.journal.iter().flat_map(|entry| &entry.edits);
        written.chain(queue.iter().flat_map(QueuedEdits::edits)).any(|edit| matches!(edit, TreeEdit::Remove { .. }))
    }
}
