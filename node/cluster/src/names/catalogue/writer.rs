//! Persists the catalogue in the store's log: changes are queued, and one worker writes them in batches.
//!
//! The queue and the positions follow the order of the map's changes, so a subscriber that receives a change can rely
//! on all earlier changes being on disk.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_node_util::worker::WorkerHandle;
use p2p_protocol::catalogue::{MergeOutcome, SignedPublication, VersionKey};
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use super::{
    CatalogueChange, LiveChange,
    ledger::Ledger,
    records::{self, PublicationRecord},
};

/// Queue length at which producers wait: two batches, about 4 MiB.
pub(super) const MAX_QUEUED: usize = 2048;
/// Maximum number of changes per write, which the store commits as one batch.
const BATCH_SIZE: usize = 1024;
/// Delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Changes waiting to be written, in order.
#[derive(Debug, Default)]
pub(super) struct ChangeQueue {
    /// Queued changes with their sequence numbers.
    items: VecDeque<(u64, QueuedChange)>,
    /// Number of changes ever queued.
    enqueued: u64,
}

/// One change of the map.
#[derive(Debug)]
pub(super) struct QueuedChange {
    /// The record to write.
    pub(super) write: Option<(VersionKey, PublicationRecord)>,
    /// Dropped versions, whose records are deleted.
    pub(super) deleted: Vec<VersionKey>,
    /// The last position assigned when the change was queued.
    pub(super) position: u64,
    /// The resulting changes to the set of live publications.
    pub(super) live: Vec<LiveChange>,
    pub(super) after_write: AfterWrite,
}

/// The action to take once a change is on disk.
#[derive(Debug)]
pub(super) enum AfterWrite {
    /// No action.
    Nothing,
    /// Notifies the subscribers.
    Notify(Box<CatalogueChange>),
    /// Merges this node's own publication. It is merged only after the write, so that it stays invisible while a crash
    /// could still lose it.
    Merge(Box<PendingPublish>),
}

/// A publication of this node that is waiting to be written.
#[derive(Debug)]
pub(super) struct PendingPublish {
    pub(super) signed: SignedPublication,
    pub(super) change: Option<CatalogueChange>,
    /// Channel for the outcome.
    pub(super) reply: oneshot::Sender<Result<MergeOutcome, StoreError>>,
}

/// Progress of the writer task.
#[derive(Clone, Debug, Default)]
pub(super) struct CatalogueWriteProgress {
    /// Number of changes written, plus own publications abandoned after a failure.
    done: u64,
    /// Number of failed writes.
    failures: u64,
    /// The latest error.
    error: Option<StoreError>,
}

impl ChangeQueue {
    /// Appends a change and returns its sequence number.
    pub(super) fn push(&mut self, item: QueuedChange) -> u64 {
        self.enqueued += 1;
        self.items.push_back((self.enqueued, item));
        self.enqueued
    }

    /// Removes and returns the next batch.
    pub(super) fn take_batch(&mut self) -> Vec<(u64, QueuedChange)> {
        self.items.drain(..self.items.len().min(BATCH_SIZE)).collect()
    }

    /// Returns unwritten changes to the front of the queue.
    fn put_back(&mut self, items: Vec<(u64, QueuedChange)>) {
        for item in items.into_iter().rev() {
            self.items.push_front(item);
        }
    }
}

/// Waits until the queue can take another change.
pub(super) async fn wait_for_capacity(ledger: &Ledger) {
    let mut progress = ledger.progress.clone();
    while ledger.state().queue.items.len() >= MAX_QUEUED {
        if progress.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether a change is not on disk yet, so that no subscriber knows of it.
pub(super) fn has_unsaved(ledger: &Ledger) -> bool {
    let enqueued = ledger.state().queue.enqueued;
    ledger.progress.borrow().done < enqueued
}

impl Ledger {
    /// Waits until every change merged so far is on disk.
    ///
    /// # Errors
    ///
    /// Fails if a write fails in the meantime. The remaining changes may then not be on disk, and are retried.
    pub(crate) async fn flushed(&self) -> Result<(), StoreError> {
        let mut progress = self.progress.clone();
        let enqueued = self.state().queue.enqueued;
        let failures = progress.borrow_and_update().failures;
        let reached = progress.wait_for(|now| now.done >= enqueued || now.failures != failures).await;
        match reached {
            // Abandoned changes count as done, so `done` proves nothing if a write failed during the wait.
            Ok(now) if now.failures == failures => Ok(()),
            Ok(now) => Err(now.error.clone().unwrap_or(StoreError::Closed)),
            Err(_) => Err(StoreError::Closed),
        }
    }
}

/// Writes queued changes until the store is closed.
pub(super) async fn run(ledger: Arc<Ledger>, progress: watch::Sender<CatalogueWriteProgress>, work: WorkerHandle) {
    // Only the first failure in a row is logged, because a disk can reject writes for days.
    let mut failing = false;
    loop {
        let items = ledger.state().queue.take_batch();
        if items.is_empty() {
            work.idle();
            ledger.queued.notified().await;
            continue;
        }
        work.working(0, Some(items.len() as u64));
        match write(&ledger, &items).await {
            Ok(()) => {
                failing = false;
                let written = items.len() as u64;
                ledger.on_written(&items);
                items.into_iter().for_each(|(_, item)| on_written(&ledger, item));
                progress.send_modify(|now| now.done += written);
            }
            Err(StoreError::Closed) => return,
            Err(error) => {
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(%error, "cannot save the catalogue to disk; retrying");
                }
                on_write_failed(&ledger, items, error, &progress);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Writes the new records and then deletes the superseded records, so a crash in between leaves too many records, never
/// too few.
async fn write(ledger: &Ledger, items: &[(u64, QueuedChange)]) -> Result<(), StoreError> {
    let (mut writes, mut deleted) = (BTreeMap::new(), BTreeSet::new());
    for (_, item) in items {
        for key in &item.deleted {
            let key = records::key(key);
            writes.remove(&key);
            deleted.insert(key);
        }
        if let Some((key, value)) = &item.write {
            let key = records::key(key);
            deleted.remove(&key);
            writes.insert(key, Some(value.encode()));
        }
    }
    if !deleted.is_empty()
        && let Some((_, last)) = items.last()
    {
        // The last position is saved separately, so that the position of a deleted record is never reused.
        let position = records::LAST_POSITION.encode(&last.position);
        writes.insert(Bytes::from_static(records::POSITION), Some(position));
    }
    ledger.store().change_records(writes.into_iter().collect()).await?;
    let deleted: Vec<_> = deleted.into_iter().map(|key| (key, None)).collect();
    if !deleted.is_empty()
        && let Err(error) = ledger.store().change_records(deleted).await
    {
        // The next start detects and removes the obsolete records.
        tracing::warn!(%error, "cannot delete outdated catalogue records; they will be removed at the next start");
    }
    Ok(())
}

/// Runs the follow-up actions of a change that is on disk.
fn on_written(ledger: &Ledger, item: QueuedChange) {
    // Send errors are ignored, because there may be no subscribers.
    item.live.into_iter().for_each(|live| drop(ledger.live.send(live)));
    match item.after_write {
        AfterWrite::Nothing => {}
        AfterWrite::Notify(change) => drop(ledger.changes.send(*change)),
        AfterWrite::Merge(own) => {
            let PendingPublish { signed, change, reply } = *own;
            let outcome = ledger.merge_written(signed);
            if matches!(outcome, MergeOutcome::Accepted { current: true, .. })
                && let Some(change) = change
            {
                let _ = ledger.changes.send(change);
            }
            // The caller may have stopped waiting.
            let _ = reply.send(Ok(outcome));
        }
    }
}

/// Fails this node's own publications and requeues the other changes, which are already merged in memory.
pub(super) fn on_write_failed(
    ledger: &Ledger,
    items: Vec<(u64, QueuedChange)>,
    error: StoreError,
    progress: &watch::Sender<CatalogueWriteProgress>,
) {
    let mut retry = Vec::new();
    let mut abandoned = 0;
    for (number, item) in items {
        match item.after_write {
            AfterWrite::Merge(own) => {
                abandoned += 1;
                // The caller may have stopped waiting.
                let _ = own.reply.send(Err(error.clone()));
            }
            after_write => retry.push((number, QueuedChange { after_write, ..item })),
        }
    }
    ledger.state().queue.put_back(retry);
    progress.send_modify(|now| {
        now.done += abandoned;
        now.failures += 1;
        now.error = Some(error);
    });
}
