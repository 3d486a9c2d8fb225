//! Protects the chunks needed by writes that are acknowledged but not yet published. Other chunks remain deletable, so
//! that a full store can always be emptied.
//!
//! A write records only its start time, because most writes are published within seconds. Before deleting a chunk whose
//! grace period was still running at that time, garbage collection asks the writer which chunks it needs. If the writer
//! does not answer, all such chunks are kept.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering},
};

use p2p_node_util::lock;
use p2p_protocol::{Multihash, replication::LocalTime};
use tokio::sync::{mpsc, oneshot};

use super::ReferenceTable;

/// The set of chunks that unpublished writes need, stored as hash prefixes at about 16 bytes each. A false positive
/// only keeps a chunk a little longer.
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

/// Reply channel for the chunks needed by all writes that were unpublished when the request was sent. The writer drops
/// it if it cannot list them.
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

    /// Registers the caller as the owner of the unpublished writes, and returns the channel on which it is asked which
    /// chunks they need.
    pub fn questions_to_writer(&self) -> mpsc::Receiver<NeededChunksReply> {
        let (sender, questions) = mpsc::channel(1);
        *lock(&self.inner.writer) = Some(sender);
        questions
    }

    /// Returns the chunks that the currently unpublished writes need, or `None` if that is unknown. The writer may be
    /// storing chunks, so the caller must not hold the `gc_lock`.
    pub(crate) async fn needed_by_waiting(&self) -> Option<Arc<NeededChunks>> {
        let writer = lock(&self.inner.writer).clone()?;
        let (reply, answer) = oneshot::channel();
        writer.send(reply).await.ok()?;
        answer.await.ok()
    }
}
