//! Tells holders to release the chunks of a failed write, so that they can delete them early when space is short
//! (`references/remains.rs`).
//!
//! The job lists each acknowledgement that it receives, and releases them all if it fails. An acknowledgement that is
//! not listed or not released merely keeps its chunk for the grace period. Errors are therefore ignored here, and no
//! request is retried.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use futures::future::join_all;
use p2p_node_util::lock;
use p2p_protocol::{ChunkRef, PeerId};
use tokio::time::Instant;

use super::{TransferError, job::ReplicationJobState, renewal_queue::RenewalQueue};

/// Maximum number of holders whose acknowledgements are listed. Each list takes 40 KiB and a file descriptor.
const MAX_HOLDERS: usize = 32;

/// On-disk lists of the acknowledgements that a job has received from each holder. Each renewal of a chunk adds another
/// entry.
#[derive(Default, Debug)]
pub(super) struct ReceivedPromises(Mutex<BTreeMap<PeerId, Arc<RenewalQueue>>>);

impl ReplicationJobState {
    /// Records that `holder`, which may be this machine, has acknowledged a chunk.
    pub(super) async fn note_promise(&self, holder: PeerId, entry: ChunkRef) {
        let list = {
            let mut lists = lock(&self.promises.0);
            if lists.len() >= MAX_HOLDERS && !lists.contains_key(&holder) {
                return;
            }
            lists.entry(holder).or_insert_with(|| Arc::new(RenewalQueue::new(&self.shared.scratch))).clone()
        };
        if let Err(error) = list.push(entry, Instant::now()).await {
            tracing::debug!(%error, "cannot list the acknowledgements of a write");
        }
    }

    /// Releases all acknowledgements that the job received. `began` is the job's start time on the monotonic clock and
    /// on the wall clock.
    pub(super) async fn give_up(&self, began: (Instant, SystemTime)) {
        let lists = std::mem::take(&mut *lock(&self.promises.0));
        join_all(lists.into_iter().map(|(holder, list)| self.give_up_at(holder, list, began))).await;
    }

    async fn give_up_at(&self, holder: PeerId, list: Arc<RenewalQueue>, began: (Instant, SystemTime)) {
        let shared = &self.shared;
        while let Ok(Some((page, entries))) = list.take_due(Duration::ZERO).await {
            // Time spent suspended is added to the age, because the holder's clock kept running while this machine
            // slept.
            let slept = began.1.elapsed().unwrap_or_default().saturating_sub(began.0.elapsed());
            let age = page.since.elapsed() + slept;
            let hashes: Vec<_> = entries.iter().map(|entry| entry.cid.hash).collect();
            if holder == shared.locate.local() {
                shared.references.give_up(None, &hashes, age);
                shared.references.make_space().await;
            } else if let Err(error) = shared.transfer.give_up(holder, &hashes, age).await {
                return tracing::debug!(%holder, %error, "cannot give up the chunks of a failed write");
            }
        }
        if let Some(TransferError::NoSpace { .. }) = shared.backoff_error(&holder) {
            lock(&shared.backoffs).remove(&holder);
        }
    }
}
