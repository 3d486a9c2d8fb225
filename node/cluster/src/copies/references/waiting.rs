//! Law 17: acknowledged writes that wait for their publication protect what they need, and nothing else.
//!
//! A write only notes its time, because most are published within seconds. Before a chunk is deleted whose grace period
//! was running then, the writer is asked which chunks it needs. Without an answer all such chunks stay.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering},
};

use p2p_node_util::lock;
use p2p_protocol::{Multihash, replication::LocalTime};
use tokio::sync::{mpsc, oneshot};

use super::ReferenceTable;

/// The chunks that waiting writes need, at about 16 bytes each. A false match keeps a chunk a little longer.
#[derive(Default, Debug)]
pub struct NeededChunks(HashSet<[u8; 8]>);

impl NeededChunks {
    /// Adds a chunk.
    pub fn insert(&mut self, hash: &Multihash) {
        self.0.extend(hash.digest.first_chunk::<8>());
    }

    pub(crate) fn contains(&self, hash: &Multihash) -> bool {
        hash.digest.first_chunk::<8>().is_some_and(|start| self.0.contains(start))
    }
}

/// Takes the chunks of all writes that waited when it was sent. It is dropped if they cannot be listed.
pub type NeededChunksReply = oneshot::Sender<Arc<NeededChunks>>;

impl ReferenceTable {
    /// Sets the time of the oldest write that waits for its publication.
    pub fn set_oldest_waiting(&self, time: Option<LocalTime>) {
        self.inner.oldest_waiting.store(time.map_or(u64::MAX, |time| time.0), Ordering::Release);
    }

    pub(crate) fn oldest_waiting(&self) -> Option<LocalTime> {
        let seconds = self.inner.oldest_waiting.load(Ordering::Acquire);
        (seconds != u64::MAX).then_some(LocalTime(seconds))
    }

    /// Returns the questions that the owner of the waiting writes is to answer.
    pub fn questions_to_writer(&self) -> mpsc::Receiver<NeededChunksReply> {
        let (sender, questions) = mpsc::channel(1);
        *lock(&self.inner.writer) = Some(sender);
        questions
    }

    /// Returns what the writes that wait now need, or `None` if that is unknown. The writer may be storing chunks, so
    /// the caller must not hold the `gc_lock`.
    pub(crate) async fn needed_by_waiting(&self) -> Option<Arc<NeededChunks>> {
        let writer = lock(&self.inner.writer).clone()?;
        let (reply, answer) = oneshot::channel();
        writer.send(reply).await.ok()?;
        answer.await.ok()
    }
}
