//! A write that fails hands its acknowledgements back, so that its chunks can give way (`references/remains.rs`).
//!
//! An acknowledgement that is not listed or not handed back only keeps its chunk for the grace period. So errors are
//! ignored here, and nothing is repeated.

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

/// Holders whose acknowledgements are listed. Each takes 40 KiB and a file descriptor.
const MAX_HOLDERS: usize = 32;

/// The acknowledgements that a job has got from each holder, on disk. A renewed chunk is listed once more.
#[derive(Default, Debug)]
pub(super) struct ReceivedPromises(Mutex<BTreeMap<PeerId, Arc<RenewalQueue>>>);

impl ReplicationJobState {
    /// Lists one acknowledgement by `holder`, which may be this machine.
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

    /// Hands all acknowledgements back. The job `began` at this time, by the running clock and by the wall clock.
    pub(super) async fn give_up(&self, began: (Instant, SystemTime)) {
        let lists = std::mem::take(&mut *lock(&self.promises.0));
        join_all(lists.into_iter().map(|(holder, list)| self.give_up_at(holder, list, began))).await;
    }

    async fn give_up_at(&self, holder: PeerId, list: Arc<RenewalQueue>, began: (Instant, SystemTime)) {
        let shared = &self.shared;
        while let Ok(Some((page, entries))) = list.take_due(Duration::ZERO).await {
            // The holder's clock has gone on while this machine slept.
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
            shared.lock_backoffs().remove(&holder);
        }
    }
}
