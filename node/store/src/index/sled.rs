//! Index backend on sled 0.34.
//!
//! sled's `flush` is not durable: it lost acknowledged entries in every simulated power cut. Its `db` file is therefore
//! synced as well. sled panics on a damaged file, so every call catches panics.
//!
//! sled's background thread is off. Once the file has been twice as large as its contents, that thread moves pages to
//! shrink it, and each move causes the next: it rewrites an idle index of a million chunks at 200 KB/s.
//! Without the thread, sled moves one page for each page that a write replaces.
//!
//! On a completely full disk, the index fails and is rebuilt. sled does not report the cause, so the store attributes
//! any index error to a full disk if no space is free.
//!
//! Only measurements, and no test, show that sled does not write an idle index.

mod cached_pages;

use std::{
    fs::{File, OpenOptions},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use p2p_node_util::lock;

use self::cached_pages::{CachedPages, KEYS_PER_LEAF, READS_PER_KEY};
use super::{Index, IndexPair, IndexVisitor, IndexWrite, PredecessorIndex, StoreError};
use crate::catch_panic::catch_panic;

/// Size of sled's page cache in on-disk bytes; it takes four times as much memory. Enough for the inner nodes of
/// millions of entries. Leaves are read from the system's cache.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;
/// Time after which changes reach the file without a `sync`, so that they outlive the process.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// Changes after which `apply` waits for a flush. With many 512 KiB buffers pending, sled's I/O threads can deadlock on
/// a queued file truncation (spacejam/sled#1269). The limit also bounds memory.
const MAX_UNFLUSHED: usize = 128;

/// Number of keys read in one step of a trim, which then takes a few milliseconds.
const TRIM_STEP_KEYS: usize = 64;
/// Garbage collections per poll. Each frees up to eight batches of objects.
const EPOCH_FLUSHES: usize = 16;

/// How long to wait for a just-closed instance to release its file lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// An open sled database.
pub(crate) struct SledIndex {
    // The `Option` lets `drop` catch the panic of a damaged database.
    tree: Option<sled::Db>,
    file: File,
    cached: Mutex<CachedPages>,
    /// Changes since the last flush.
    unflushed: Arc<AtomicUsize>,
    /// The background flush thread, and the sender that wakes it after a change. The thread ends when the sender is
    /// dropped.
    flusher: Option<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

impl SledIndex {
    /// Opens or creates the index in `directory`.
    pub(crate) fn open(directory: &Path) -> Result<Self, StoreError> {
        let config = sled::Config::new().path(directory).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        // sled's threads release the file shortly after the database is dropped.
        let started = Instant::now();
        let tree = loop {
            match call_sled(|| config.open()) {
                // sled has no error variant for a held lock.
                Err(StoreError::Index(reason))
                    if reason.contains("acquire lock") && started.elapsed() < LOCK_TIMEOUT =>
                {
                    thread::sleep(LOCK_TIMEOUT / 100);
                }
                opened => break opened?,
            }
        };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(directory.join("db"))
            .map_err(|error| StoreError::Index(format!("its file cannot be opened: {error}")))?;
        let mut index =
            Self { tree: Some(tree), file, cached: Mutex::default(), unflushed: Arc::default(), flusher: None };
        index.start_flusher()?;
        Ok(index)
    }

    fn start_flusher(&mut self) -> Result<(), StoreError> {
        let (tree, unflushed) = (self.tree()?.clone(), Arc::clone(&self.unflushed));
        let (sender, changes) = mpsc::sync_channel(1);
        let run = move || {
            while changes.recv().is_ok() {
                let due = Instant::now() + FLUSH_INTERVAL;
                loop {
                    match changes.recv_timeout(due.saturating_duration_since(Instant::now())) {
                        Ok(()) if Instant::now() < due => {}
                        Ok(()) | Err(RecvTimeoutError::Timeout) => break,
                        Err(RecvTimeoutError::Disconnected) => return,
                    }
                }
                // sled remembers a failure and returns it from the next call.
                if unflushed.swap(0, Ordering::Relaxed) > 0 && call_sled(|| tree.flush()).is_err() {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name("index-flush".into()).spawn(run);
        let thread = thread.map_err(|error| StoreError::Index(format!("its thread cannot be started: {error}")))?;
        self.flusher = Some((sender, thread));
        Ok(())
    }

    /// Returns the length of the database file.
    pub(super) fn file_bytes(&self) -> Result<u64, StoreError> {
        let metadata = self.file.metadata();
        Ok(metadata.map_err(|error| StoreError::Index(format!("its file cannot be examined: {error}")))?.len())
    }

    fn copy_pair(&self, (key, value): (sled::IVec, sled::IVec)) -> IndexPair {
        lock(&self.cached).note(&key);
        (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value))
    }

    fn tree(&self) -> Result<&sled::Db, StoreError> {
        self.tree.as_ref().ok_or(StoreError::Closed)
    }

    /// Waits for sled to write its buffers. This does not make them durable.
    fn flush(&self) -> Result<(), StoreError> {
        let tree = self.tree()?;
        self.unflushed.store(0, Ordering::Relaxed);
        call_sled(|| tree.flush()).map(drop)
    }
}

impl Drop for SledIndex {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.flusher.take() {
            drop(sender);
            // The thread catches sled's panics.
            let _ = thread.join();
        }
        let tree = self.tree.take();
        // A damaged sled may panic in its final flush. The index can be rebuilt from the segments.
        if let Err(panic) = catch_panic(move || drop(tree)) {
            tracing::debug!(%panic, "the index failed while closing");
        }
    }
}

impl Index for SledIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let tree = self.tree()?;
        call_sled(|| tree.get(key)).map(|found| found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        let tree = self.tree()?;
        if start >= end {
            return Ok(Vec::new());
        }
        call_sled(|| scan(tree, start, end).take(limit).map(|pair| pair.map(|pair| self.copy_pair(pair))).collect())
    }

    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        let tree = self.tree()?;
        if start >= end {
            return Ok(());
        }
        let mut seen = Ok(());
        call_sled(|| {
            for pair in scan(tree, start, end) {
                let (key, value) = pair?;
                lock(&self.cached).note(&key);
                seen = visit(&key, &value);
                if seen.is_err() {
                    break;
                }
            }
            Ok(())
        })?;
        seen
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        let tree = self.tree()?;
        let count = writes.len();
        for (key, _) in &writes {
            lock(&self.cached).note(key);
        }
        call_sled(|| {
            // One write is atomic by itself. A batch costs two more writes to the file, each waking sled's threads.
            match &writes[..] {
                [(key, Some(value))] => return tree.insert(key, &value[..]).map(drop),
                [(key, None)] => return tree.remove(key).map(drop),
                _ => {}
            }
            let mut batch = sled::Batch::default();
            for (key, value) in writes {
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            tree.apply_batch(batch)
        })?;
        // Counted afterwards, so that a concurrent flush cannot clear the count and miss the changes.
        let earlier = self.unflushed.fetch_add(count, Ordering::Relaxed);
        if earlier == 0
            && let Some((sender, _)) = &self.flusher
        {
            let _already_reported = sender.try_send(());
        }
        if earlier + count >= MAX_UNFLUSHED { self.flush() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.file.sync_data().map_err(|error| StoreError::Index(format!("its file cannot be synced: {error}")))
    }

    fn poll_trim(&self) -> bool {
        // sled frees evicted pages and used write buffers through crossbeam's epochs, which advance only while some
        // thread is working. An idle index would keep several MiB of this garbage.
        for _ in 0..EPOCH_FLUSHES {
            crossbeam_epoch::pin().flush();
        }
        lock(&self.cached).poll()
    }

    fn trim(&self) -> Result<bool, StoreError> {
        let tree = self.tree()?;
        let keys = lock(&self.cached).take_due(TRIM_STEP_KEYS);
        for key in &keys {
            call_sled(|| evict_beside(tree, key))?;
        }
        Ok(!keys.is_empty())
    }
}

impl PredecessorIndex for SledIndex {
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError> {
        let tree = self.tree()?;
        let found = call_sled(|| tree.range(start..=key).next_back().transpose())?;
        Ok(found.map(|pair| self.copy_pair(pair)))
    }
}

/// Forces the cache shard that holds the leaf of `key` to evict down to its limit, by reading the key repeatedly.
fn evict_beside(tree: &sled::Db, key: &[u8]) -> sled::Result<()> {
    (0..READS_PER_KEY).try_for_each(|_| tree.get(key).map(drop))
}

/// Iterates over `start..end` without leaving every leaf in memory.
fn scan(tree: &sled::Db, start: &[u8], end: &[u8]) -> impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> {
    tree.range(start..end).zip(1_usize..).map(|(pair, number)| {
        let (key, value) = pair?;
        if number.is_multiple_of(KEYS_PER_LEAF) {
            evict_beside(tree, &key)?;
        }
        Ok((key, value))
    })
}

fn call_sled<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
    match catch_panic(work) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(StoreError::Index(error.to_string())),
        Err(panic) => Err(StoreError::Index(panic)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::memory::MemoryIndex;

    /// Returns the bytes of the database file.
    fn image(directory: &Path) -> Vec<u8> {
        std::fs::read(directory.join("db")).expect("it reads")
    }

    #[cfg_attr(windows, ignore = "it reads the open index, which sled's lock forbids on Windows")]
    #[test]
    fn change_reaches_the_file_without_a_sync() {
        let directory = tempfile::tempdir().expect("enough space");
        let index = SledIndex::open(directory.path()).expect("it opens");
        let value = b"a value that no sync follows";
        index.apply(vec![(b"key".to_vec(), Some(value.to_vec()))]).expect("it writes");
        let is_written = || image(directory.path()).windows(value.len()).any(|bytes| bytes == value);
        crate::tests::run(crate::tests::until("the value is in the file", is_written));
    }

    #[test]
    fn walk_matches_range_and_stops_on_error() {
        let directory = tempfile::tempdir().expect("enough space");
        let indexes: [Box<dyn Index>; 2] =
            [Box::new(SledIndex::open(directory.path()).expect("it opens")), Box::new(MemoryIndex::default())];
        for index in indexes {
            // The keys span several pages of the default `walk`.
            for part in (0..3000_u32).collect::<Vec<_>>().chunks(60) {
                let writes = part.iter().map(|number| (number.to_be_bytes().to_vec(), Some(vec![1; 40]))).collect();
                index.apply(writes).expect("it writes");
            }
            for (start, end, limit) in
                [(0_u32, 3000_u32, 9999), (5, 2053, 9999), (7, 7, 9999), (9, 4, 9999), (5, 2053, 1500)]
            {
                let mut seen = Vec::new();
                let walked = index.walk(&start.to_be_bytes(), &end.to_be_bytes(), &mut |key, value| {
                    seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    if seen.len() < limit { Ok(()) } else { Err(StoreError::Closed) }
                });
                let found = index.range(&start.to_be_bytes(), &end.to_be_bytes(), limit).expect("it reads");
                assert_eq!(walked.is_err(), found.len() == limit, "{start} {end} {limit}");
                assert!(seen == found, "{start} {end} {limit}: {} and {}", seen.len(), found.len());
            }
        }
    }
}
