//! Provides an in-memory store for simulations, with simulated disk faults.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Instant,
};

use p2p_node_util::lock;
use tokio::sync::watch;

use super::{
    Store, StoreError, StoreInner, WriterAccess,
    change_set::ChunkCounters,
    health::{DiskHealth, WRITE_TIMEOUT, WriteFault},
    index::{Index as _, memory::MemoryIndex, table::IndexTable},
    log::{MemoryLog, MemoryPayloads},
    read::PayloadSource,
    shared::StoreState,
    writer::StoreWriter,
};

/// A snapshot of the contents of an in-memory store. The default is an empty store.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct StoreImage {
    index: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    payloads: BTreeMap<u64, bytes::Bytes>,
    log_end: u64,
    counters: ChunkCounters,
}

impl Store {
    /// Creates an in-memory store for simulations. It behaves like an on-disk store, but uses no threads and never
    /// blocks.
    pub fn in_memory(capacity_bytes: u64) -> Self {
        Self::from_image(StoreImage::default(), capacity_bytes)
    }

    /// Opens an in-memory store with the contents of `image`.
    pub fn from_image(image: StoreImage, capacity_bytes: u64) -> Self {
        let (index, payloads) = (MemoryIndex::default(), MemoryPayloads::new(image.payloads.into()));
        let table = index.apply(image.index).and_then(|()| IndexTable::new(Arc::new(index)));
        let table = table.expect("an in-memory index cannot fail");
        let source = PayloadSource::Memory(Arc::clone(&payloads));
        let health = Mutex::new(DiskHealth::new(Instant::now(), 0));
        let shared = StoreState::new(table, image.counters, source, health, None);
        shared.capacity_bytes.store(capacity_bytes, Ordering::Relaxed);
        let writer = StoreWriter {
            shared: Arc::clone(&shared),
            log: Box::new(MemoryLog { payloads, end: image.log_end }),
            live: BTreeMap::new(),
            deletions: BTreeMap::new(),
            backend: None,
            deferred: None,
        };
        let writer = WriterAccess::Inline(Box::new(Mutex::new(Some(writer))), watch::Sender::new(false));
        Self { inner: Arc::new(StoreInner { shared, writer }) }
    }

    /// Returns the contents that an in-memory store would keep if the process were killed now. Fails for an on-disk
    /// store, and for a closed one.
    pub fn image(&self) -> Result<StoreImage, StoreError> {
        let shared = &self.inner.shared;
        let (WriterAccess::Inline(writer, _), PayloadSource::Memory(payloads)) = (&self.inner.writer, &shared.source)
        else {
            return Err(StoreError::Closed);
        };
        // Holding the writer's lock blocks commits, so the index and the log are consistent with each other.
        let writer = lock(writer);
        let log_end = writer.as_ref().ok_or(StoreError::Closed)?.log.position().offset;
        let pairs = self.with_index(|table| table.backend().range(&[], &[u8::MAX; 64], usize::MAX))?;
        let index = pairs.into_iter().map(|(key, value)| (key.into(), Some(value.into()))).collect();
        Ok(StoreImage { index, payloads: lock(payloads).clone(), log_end, counters: *shared.counters() })
    }

    /// Makes the writes of an in-memory store fail with `error`, until [`set_disk_full(false)`](Self::set_disk_full) is
    /// called.
    pub fn set_disk_error(&self, error: std::io::ErrorKind) {
        self.inner.shared.health().on_write_end(Instant::now(), WriteFault::from_io(&error.into()));
    }

    /// Makes the writes of an in-memory store hang, as if one had already timed out, or lets them continue.
    pub fn set_disk_hanging(&self, hangs: bool) {
        let WriterAccess::Inline(_, switch) = &self.inner.writer else { return };
        let now = Instant::now();
        match now.checked_sub(WRITE_TIMEOUT).filter(|_| hangs) {
            Some(began) => self.inner.shared.health().on_write_start(began),
            None => self.inner.shared.health().on_write_end(now, None),
        }
        switch.send_replace(hangs);
    }

    /// Simulates corruption in an in-memory store by zeroing every payload that contains `text`. The store detects the
    /// damage when it reads the payload.
    pub fn damage(&self, text: &[u8]) {
        let PayloadSource::Memory(payloads) = &self.inner.shared.source else { return };
        for payload in lock(payloads).values_mut() {
            if payload.windows(text.len()).any(|window| window == text) {
                *payload = vec![0; payload.len()].into();
            }
        }
    }

    /// Simulates a completely full disk for an in-memory store, so that every write fails. Passing `false` makes the
    /// disk writable again.
    pub fn set_disk_full(&self, is_full: bool) {
        let mut health = self.inner.shared.health();
        match is_full {
            true => health.on_write_end(Instant::now(), Some(WriteFault::Full)),
            false => health.on_synced(Instant::now()),
        }
    }
}
