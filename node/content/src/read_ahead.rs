//! Limits the memory that all readers of a node together use for prefetched chunks.
//!
//! A reader's window shrinks in proportion to the share of the budget that other readers hold: a single reader gets its
//! full window, and concurrent readers converge on equal shares. No reader waits for another, because [`FLOOR_BYTES`]
//! are always granted. The total is at most [`BUDGET_BYTES`], plus the floor and one chunk for each reader.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use p2p_protocol::MAX_CHUNK_BYTES;
use tokio::sync::{Mutex, Notify};

/// Read-ahead memory shared by all readers. It is an eighth of the memory limit in the Kubernetes manifest, and larger
/// than the largest window. Each open download uses about 2.5 MiB in addition. A stalled reader keeps its share, so
/// many stalled readers can use up the budget and slow down the others.
const BUDGET_BYTES: u64 = 64 << 20;
/// Minimum size of a reader's window. It is large enough for small chunks to be requested in batches.
const FLOOR_BYTES: u64 = 256 * 1024;

/// The total read-ahead bytes that all readers currently hold. Clones share the count.
#[derive(Clone, Default, Debug)]
pub(crate) struct ReadBudget(Arc<AtomicU64>);

impl ReadBudget {
    /// Opens the window of a reader that prefetches up to `lone_bytes` when no other reader is active.
    pub(crate) fn window(&self, lone_bytes: u64) -> Arc<ReadAheadWindow> {
        let (held, queue, released) = Default::default();
        Arc::new(ReadAheadWindow { budget: self.clone(), lone_bytes, held, queue, released })
    }
}

/// One reader's share of the budget.
#[derive(Debug)]
pub struct ReadAheadWindow {
    budget: ReadBudget,
    lone_bytes: u64,
    held: AtomicU64,
    /// Orders this reader's waiting fetches, so that a release wakes only the first.
    queue: Mutex<()>,
    released: Notify,
}

impl ReadAheadWindow {
    /// Returns the bytes that this reader may hold now.
    pub(crate) fn limit(&self) -> u64 {
        let of_others = self.budget.0.load(Relaxed).saturating_sub(self.held());
        FLOOR_BYTES.max(self.lone_bytes * BUDGET_BYTES.saturating_sub(of_others) / BUDGET_BYTES)
    }

    pub(crate) fn held(&self) -> u64 {
        self.held.load(Relaxed)
    }

    /// Returns whether the reader may fetch another chunk. Always true while the reader holds no chunks.
    pub(crate) fn has_space(&self) -> bool {
        self.held() < self.limit()
    }

    /// Charges a chunk of `bytes` to the window, even if it is full.
    pub(crate) fn lease(self: &Arc<Self>, bytes: u64) -> ReadLease {
        // The length comes from a parent node, which can claim any value, so it is capped.
        self.charge(bytes.min(MAX_CHUNK_BYTES as u64))
    }

    /// Charges any number of bytes to the window, even if it is full.
    pub(crate) fn charge(self: &Arc<Self>, bytes: u64) -> ReadLease {
        self.held.fetch_add(bytes, Relaxed);
        self.budget.0.fetch_add(bytes, Relaxed);
        ReadLease { window: self.clone(), bytes }
    }

    /// Charges a chunk of `bytes` once the window has space. Waits only for this reader's own leases. Cancel-safe.
    pub async fn acquire(self: &Arc<Self>, bytes: u64) -> ReadLease {
        let _first = self.queue.lock().await;
        while !self.has_space() {
            self.released.notified().await;
        }
        self.lease(bytes)
    }
}

/// Reserves bytes in the read-ahead budget, and releases them on drop.
#[derive(Debug)]
pub struct ReadLease {
    window: Arc<ReadAheadWindow>,
    pub(crate) bytes: u64,
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        self.window.budget.0.fetch_sub(self.bytes, Relaxed);
        self.window.held.fetch_sub(self.bytes, Relaxed);
        self.window.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn stalled_reader(budget: &ReadBudget) -> Vec<ReadLease> {
        let window = budget.window(16 * MIB);
        std::iter::from_fn(|| window.has_space().then(|| window.lease(MIB))).collect()
    }

    #[test]
    fn readers_share_the_budget_and_a_lone_reader_has_its_whole_window() {
        let budget = ReadBudget::default();
        let readers: Vec<_> = (0..60).map(|_| stalled_reader(&budget)).collect();
        assert_eq!([0, 1, 59].map(|at| readers[at].len()), [16, 12, 1]);
        assert!(budget.0.load(Relaxed) <= BUDGET_BYTES + 60 * MIB);
        drop(readers);
        assert_eq!(stalled_reader(&budget).len(), 16);
    }

    #[test]
    fn a_reader_waits_only_for_itself() {
        let budget = ReadBudget::default();
        let _stalled: Vec<_> = (0..60).map(|_| stalled_reader(&budget)).collect();
        let window = budget.window(40 * MIB);
        let first = window.acquire(u64::MAX).now_or_never().expect("one chunk is always granted");
        let mut second = Box::pin(window.acquire(MIB));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
