//! Opens the log and index read-write, or read-only if the disk is not writable. The writer switches between the two
//! modes at run time.

use std::{
    io::{self, IoSlice},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use p2p_node_util::lock;

use super::{
    StoreError, StoreTuning, convert,
    disk::Disk,
    health::{DiskHealth, DiskSpace, DiskState, WriteFault},
    log::SegmentLog,
    recover::{self, IndexPaths, RecoveredIndex},
    shared::IndexState,
    writer::StoreWriter,
};

/// Name of the file used for probe writes.
const PROBE_FILE: &str = "trial";
/// Default capacity, as a share of the free space plus the store's own size.
const CAPACITY_PERCENT: u64 = 80;
/// Delay before retrying a failed reopen. Each attempt may copy the index.
const REOPEN_BACKOFF: Duration = Duration::from_secs(60);

/// Writer state that only an on-disk store has.
pub(super) struct DiskBackend {
    pub(super) storage: StoreDisk,
    /// The fault that forced read-only mode, if any.
    pub(super) read_only: Option<WriteFault>,
    /// Whether the disk was ever unwritable since the index was opened, which would explain an index failure.
    pub(super) had_fault: bool,
    /// Earliest time to retry after a failed reopen.
    pub(super) retry_at: Option<Instant>,
    /// Configured capacity, or `None` for a share of the disk.
    pub(super) capacity_bytes: Option<u64>,
    /// The most recently logged disk state.
    pub(super) logged_state: DiskState,
    /// The segment number at which [`SegmentLog::find_deleted`] resumes.
    pub(super) segment_cursor: u32,
}

/// The disk and the data directory of a store.
#[derive(Clone, Debug)]
pub(super) struct StoreDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) root: PathBuf,
    pub(super) tuning: StoreTuning,
}

/// The log and index of a newly opened store.
pub(super) struct OpenedStore {
    pub(super) log: SegmentLog,
    pub(super) recovered: RecoveredIndex,
    /// The fault that forced read-only mode, if any.
    pub(super) read_only: Option<WriteFault>,
}

impl StoreDisk {
    /// Opens the store read-write, or read-only if the disk is not writable.
    pub(super) fn open(&self, health: &Mutex<DiskHealth>) -> Result<OpenedStore, StoreError> {
        if let Some(fault) = self.check_health(health, false) {
            return self.open_read_only(fault);
        }
        let error = match self.open_writable() {
            Ok((log, recovered)) => return Ok(OpenedStore { log, recovered, read_only: None }),
            Err(error) => error,
        };
        let fault = match &error {
            StoreError::NoSpace { .. } => Some(WriteFault::Full),
            // Use a probe write to tell whether the disk is unwritable: index errors hide their cause, and a read error
            // may be a single bad sector.
            StoreError::ReadOnly | StoreError::Index(_) | StoreError::Io { .. } => self.check_health(health, true),
            _ => None,
        };
        let Some(fault) = fault else { return Err(error) };
        lock(health).on_write_end(Instant::now(), Some(fault.clone()));
        self.open_read_only(fault)
    }

    /// Opens the store read-write.
    fn open_writable(&self) -> Result<(SegmentLog, RecoveredIndex), StoreError> {
        if convert::is_due(&self.root)? {
            let (mut log, recovered) = self.open_on(&self.disk)?;
            convert::convert(&self.root, &mut log, &recovered.table)?;
        }
        self.open_on(&self.disk)
    }

    /// Opens the store without modifying the disk, because of `fault`.
    pub(super) fn open_read_only(&self, fault: WriteFault) -> Result<OpenedStore, StoreError> {
        let disk = self.disk.read_only(&self.root).map_err(|source| StoreError::Io {
            doing: format!("opening {} without writing to it ({})", self.root.display(), fault.to_error(0)),
            source: Arc::new(source),
        })?;
        let (log, recovered) = self.open_on(&disk)?;
        // A failing disk may not even yield its format. The step is harmless in the current one.
        if convert::is_due(&self.root).unwrap_or(true) {
            convert::convert_index(&recovered.table)?;
        }
        Ok(OpenedStore { log, recovered, read_only: Some(fault) })
    }

    fn open_on(&self, disk: &Arc<dyn Disk>) -> Result<(SegmentLog, RecoveredIndex), StoreError> {
        let mut log = SegmentLog::open(disk, &self.root.join("segments"), self.tuning.segment_bytes)?;
        let recovered = recover::open_index(&IndexPaths::new(&self.root), &mut log, None)?;
        Ok((log, recovered))
    }

    /// Updates `health`, with a probe write if needed, and returns any fault that prevents writes. For `suspect` see
    /// [`DiskHealth::needs_probe`].
    fn check_health(&self, health: &Mutex<DiskHealth>, suspect: bool) -> Option<WriteFault> {
        // I/O runs outside the lock: a dying disk can block for minutes, and status queries must not wait.
        let space = self.disk.space(&self.root);
        let space = space.map(|space| DiskSpace { read_only: space.read_only || self.tuning.is_read_only, ..space });
        let now = Instant::now();
        {
            let mut health = lock(health);
            match space {
                Ok(space) => health.update_space(space),
                Err(error) => health.on_write_end(now, WriteFault::from_io(&error)),
            }
            if !health.needs_probe(now, suspect) {
                return health.fault().cloned();
            }
            health.on_write_start(now);
        }
        let tried = self.probe();
        let mut health = lock(health);
        match tried {
            Ok(()) => health.on_synced(Instant::now()),
            Err(error) => health.on_write_end(Instant::now(), WriteFault::from_io(&error)),
        }
        health.fault().cloned()
    }

    /// Overwrites and syncs a few bytes in the probe file.
    fn probe(&self) -> io::Result<()> {
        let path = self.root.join(PROBE_FILE);
        let file = if self.disk.exists(&path) { self.disk.open(&path, true)? } else { self.disk.create(&path)? };
        file.write_at(&mut [IoSlice::new(b"p2p-node\n")], 0)?;
        file.sync()
    }
}

impl StoreWriter {
    /// Rebuilds or reopens the index if it has failed.
    pub(super) fn recover_index(&mut self) -> Result<(), StoreError> {
        self.shared.recovering.store(false, Ordering::SeqCst);
        let failed = match &*self.shared.index.read().unwrap_or_else(PoisonError::into_inner) {
            IndexState::Failed(reason) => reason.clone(),
            _ => return Ok(()),
        };
        let Some(backend) = &mut self.backend else { return Ok(()) };
        if backend.retry_at.is_some_and(|again| Instant::now() < again) {
            return Err(StoreError::Index(failed));
        }
        let fault = backend.storage.check_health(&self.shared.health, true);
        // An index that failed on an unwritable disk is valid up to its last write, so reopening is enough.
        if fault.is_some() || backend.had_fault || backend.read_only.is_some() {
            return self.reopen(fault);
        }
        self.log.ensure_ready()?;
        let Some(segments) = self.log.segments() else { return Ok(()) };
        let recovered = recover::open_index(&IndexPaths::new(&backend.storage.root), segments, Some(failed))?;
        self.install_index(recovered);
        Ok(())
    }

    /// Reopens the log and index, read-only if there is a `fault`.
    fn reopen(&mut self, fault: Option<WriteFault>) -> Result<(), StoreError> {
        let Some(backend) = &mut self.backend else { return Ok(()) };
        // The old index is closed first to release sled's lock.
        self.shared.set_index(IndexState::Failed("it is being opened".into()));
        backend.retry_at = Some(Instant::now() + REOPEN_BACKOFF);
        let (OpenedStore { log, recovered, read_only }, as_expected) = match fault {
            Some(fault) => (backend.storage.open_read_only(fault)?, true),
            None => {
                let opened = backend.storage.open(&self.shared.health)?;
                let writes = opened.read_only.is_none();
                if writes && backend.read_only.is_some() {
                    // Key table changes in read-only mode reached only the temporary copy of the index.
                    opened.recovered.table.keys().invalidate()?;
                }
                (opened, writes)
            }
        };
        if as_expected {
            backend.retry_at = None;
        }
        (backend.had_fault, backend.read_only) = (false, read_only);
        self.log = Box::new(log);
        self.install_index(recovered);
        Ok(())
    }

    fn install_index(&mut self, recovered: RecoveredIndex) {
        *self.shared.counters() = recovered.counters;
        self.live = recovered.live;
        self.deletions = recovered.deletions;
        self.shared.set_index(IndexState::Open(recovered.table));
        self.shared.report_unreadable();
    }

    /// Checks the disk, reopens the store if the disk is writable again, and updates the capacity.
    pub(super) fn check_disk(&mut self, suspect: bool) {
        let Some(backend) = &mut self.backend else { return };
        if backend.read_only.is_none()
            && let Some(path) = self.log.segments().and_then(|log| log.find_deleted(&mut backend.segment_cursor))
        {
            let reason = format!("{} was deleted: restore it, or restart the daemon", path.display());
            self.shared.health().on_write_end(Instant::now(), Some(WriteFault::Failing(reason)));
            backend.had_fault = true;
            // Skip the probe write, which would succeed and so clear the fault.
            return self.log_health();
        }
        let suspect = suspect || self.log.segments().is_some_and(|log| log.rejects_writes());
        let fault = backend.storage.check_health(&self.shared.health, suspect);
        backend.had_fault |= fault.is_some();
        let due = backend.retry_at.is_none_or(|again| Instant::now() >= again);
        let reopened = if fault.is_none() && backend.read_only.is_some() && due {
            self.reopen(None)
        } else {
            self.recover_index()
        };
        if let Err(error) = reopened {
            tracing::debug!(%error, "cannot reopen the store yet");
        }
        self.log_health();
        self.update_capacity();
    }

    /// Logs a change of disk state at debug level. The node's journal informs the operator.
    pub(super) fn log_health(&mut self) {
        let Some(backend) = &mut self.backend else { return };
        let status = self.shared.health().status(Instant::now());
        if status.state == std::mem::replace(&mut backend.logged_state, status.state) {
            return;
        }
        let directory = backend.storage.root.display();
        match status.problem() {
            Some(problem) if status.writable => tracing::debug!("{problem}; data directory: {directory}"),
            Some(problem) => tracing::debug!("{problem}: nothing new is stored; data directory: {directory}"),
            None => tracing::debug!("the disk has recovered; data directory: {directory}"),
        }
    }

    /// Sets the capacity to the configured value, or else to a share of the free space plus the store's own size.
    pub(super) fn update_capacity(&mut self) {
        let Some(backend) = &self.backend else { return };
        let Some(segments) = self.log.segments() else { return };
        let Ok(DiskSpace { free_bytes, total_bytes, .. }) = backend.storage.disk.space(&backend.storage.root) else {
            return;
        };
        let capacity_bytes = backend.capacity_bytes.unwrap_or_else(|| {
            let own: u64 = segments.all().iter().map(|(.., length)| length).sum();
            // Dividing first avoids overflow. The minimum is 1, because 0 denotes a node that never stores.
            (free_bytes.saturating_add(own) / 100 * CAPACITY_PERCENT).max(1)
        });
        let before = self.shared.capacity_bytes.swap(capacity_bytes, Ordering::Relaxed);
        if backend.capacity_bytes.is_some() && capacity_bytes > total_bytes && before == 0 {
            tracing::warn!(
                capacity_bytes,
                total_bytes,
                "the capacity is larger than the disk: lower it or leave it unset"
            );
        }
    }
}
