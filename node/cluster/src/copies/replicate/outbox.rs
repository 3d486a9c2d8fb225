//! Empties the outbox: the chunks that a machine without capacity holds for writes that it has acknowledged.
//!
//! [`ReplicateService::begin_staging`](super::ReplicateService::begin_staging) fills it, up to
//! [`OUTBOX_BYTES`](p2p_node_store::OUTBOX_BYTES). A chunk leaves once it is published, no write can still depend on
//! it, and its holders have it. Garbage collection deletes the chunks that are never published.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{
    ChunkRef, Key,
    replicate::max_candidates,
    replication::{LocalTime, ReferenceRow},
};
use tokio::{sync::Notify, time::sleep};

use super::{ReplicateInner, renew::CONCURRENT_RESENDS};

/// Bounds of the pause between two passes. It doubles while nothing is written and nothing leaves.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Seconds that a writer has between the end of its job and the record that freezes the grace periods.
const HANDOVER_SECONDS: u64 = 2;
/// Chunks listed and evicted per step.
const PAGE: usize = 1024;

/// The jobs that write to the outbox.
#[derive(Debug, Default)]
pub(super) struct OutboxWriters {
    /// When each began, and when it ended if that is less than [`HANDOVER_SECONDS`] ago.
    jobs: Mutex<Vec<(LocalTime, Option<LocalTime>)>>,
    wrote: Notify,
}

impl OutboxWriters {
    pub(super) fn begin(&self, now: LocalTime) {
        lock(&self.jobs).push((now, None));
    }

    pub(super) fn end(&self, began: LocalTime, now: LocalTime) {
        if let Some((_, ended)) = lock(&self.jobs).iter_mut().find(|job| **job == (began, None)) {
            *ended = Some(now);
        }
        // The call also forgets old jobs, which bounds the list.
        self.oldest(now);
        self.wrote.notify_one();
    }

    /// Returns the time before which no job that is running or has just ended stored a chunk.
    fn oldest(&self, now: LocalTime) -> LocalTime {
        let mut jobs = lock(&self.jobs);
        jobs.retain(|(_, ended)| ended.is_none_or(|ended| now.0 <= ended.0 + HANDOVER_SECONDS));
        jobs.iter().map(|(began, _)| *began).min().unwrap_or(now)
    }
}

impl ReplicateInner {
    /// Evicts what the outbox no longer needs, for as long as the node runs.
    pub(super) async fn run_outbox(self: Arc<Self>) {
        let (mut pause, mut settled) = (MIN_PAUSE, LocalTime::default());
        loop {
            sleep(MIN_PAUSE).await;
            // The jobs are read first, because a write passes from its job to the frozen grace periods.
            let oldest = self.outbox.oldest(self.references.local_time());
            if !self.references.is_frozen() {
                settled = oldest;
            }
            let evicted = self.evict_published(settled).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot empty the outbox");
                0
            });
            pause = if evicted > 0 { MIN_PAUSE } else { (2 * pause).min(MAX_PAUSE) };
            tokio::select! {
                () = self.outbox.wrote.notified() => pause = MIN_PAUSE,
                () = sleep(pause - MIN_PAUSE), if self.store.usage().chunks > 0 => {}
            }
        }
    }

    /// Evicts the published chunks that were last written before `settled`, and returns their number. A later chunk may
    /// belong to a write that still waits, even if another name has published it.
    async fn evict_published(&self, settled: LocalTime) -> Result<u64, StoreError> {
        let is_due = |row: &ReferenceRow| row.is_published() && !row.is_pinned() && row.renewed_at() < settled;
        let due_row = |key: &Key| self.references.row(key).ok().flatten().filter(is_due);
        let (mut after, mut evicted) = (None, 0);
        while self.store.is_outbox() && self.locate.reachable() > 0 {
            let page = self.store.scan(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.key());
            let due: Vec<_> = page.iter().filter_map(|entry| due_row(&entry.key())).collect();
            let handed_over = stream::iter(due).map(|row| self.hand_over(row.entry, row.copies()));
            let handed_over: Vec<_> = handed_over.buffer_unordered(CONCURRENT_RESENDS).try_collect().await?;
            let entries: Vec<_> = handed_over.into_iter().flatten().collect();
            evicted += self.references.evict(&entries, |key, _| due_row(key).is_some()).await?;
            tokio::task::yield_now().await;
        }
        Ok(evicted)
    }

    /// Has the nearest peers verify their copy of a chunk or take one. Returns the chunk if it has `wanted` copies, or
    /// one on every storing machine.
    async fn hand_over(&self, entry: ChunkRef, wanted: u8) -> Result<Option<ChunkRef>, StoreError> {
        let mut lacking = usize::from(wanted).min(self.locate.seen()).max(1);
        if self.locate.reachable() < lacking {
            return Ok(None);
        }
        let Some(chunk) = self.store.get(&entry.cid.hash).await? else { return Ok(None) };
        for peer in self.locate.ranked(&entry.cid.hash, max_candidates(wanted)).await {
            if lacking > 0 && self.backoff_error(&peer).is_none() {
                match self.transfer.store_unless_held(peer, chunk.clone(), true, ready(None)).await {
                    Ok(()) => lacking -= 1,
                    Err(error) => self.start_backoff(peer, &error),
                }
            }
        }
        Ok((lacking == 0).then_some(entry))
    }
}
