//! Tracks disk health from the results of reads, writes and file system checks.
//!
//! This is the single source of the disk state in `status`, `/health/ready`, the metrics and the handshake with peers.

use std::{
    io,
    time::{Duration, Instant},
};

use p2p_node_util::rest::REST_INTERVAL;
use serde::{Deserialize, Serialize};

use super::StoreError;

/// How long after an I/O error the disk still counts as failing.
const ERROR_WINDOW: Duration = Duration::from_secs(60 * 60);
/// A write that takes longer than this counts as a failure. Dying disks retry for minutes; busy ones should need only
/// seconds.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Free space that the index needs. It writes 512 KiB at a time, and a few MiB when opened.
const INDEX_BYTES: u64 = 16 * 1024 * 1024;

/// Health of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskState {
    /// Reads and writes work.
    #[default]
    Ok,
    /// The file system is read-only.
    ReadOnly,
    /// The disk returned I/O errors recently, or is unresponsive.
    Failing,
    /// The disk has no space for more chunks.
    Full,
}

/// Health and space of the store's disk.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskStatus {
    /// Overall health.
    pub state: DiskState,
    /// Whether new chunks can be written.
    pub writable: bool,
    /// Error text, if the disk is failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Bytes free for this user.
    pub free_bytes: u64,
    /// Size of the file system in bytes.
    pub total_bytes: u64,
    /// I/O errors since the start.
    pub errors: u64,
}

impl DiskStatus {
    /// Returns the status of an in-memory store, whose only faults are those that a test has set.
    pub(super) fn memory(fault: Option<WriteFault>) -> Self {
        let state = match fault {
            None => DiskState::Ok,
            Some(WriteFault::Full) => DiskState::Full,
            Some(WriteFault::ReadOnly) => DiskState::ReadOnly,
            Some(WriteFault::Failing(_)) => DiskState::Failing,
        };
        Self { state, writable: fault.is_none(), ..Self::default() }
    }

    /// Describes the fault, such as "the disk is read-only". Returns `None` for a healthy disk.
    pub fn problem(&self) -> Option<String> {
        let what = match self.state {
            DiskState::Ok => return None,
            DiskState::ReadOnly => "the disk is read-only",
            DiskState::Failing => "the disk is failing",
            DiskState::Full => "the disk is full",
        };
        Some(self.reason.as_ref().map_or_else(|| what.to_owned(), |reason| format!("{what} ({reason})")))
    }
}

/// Size, free space and mount mode of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct DiskSpace {
    /// Bytes free for this user.
    pub(super) free_bytes: u64,
    /// Total size in bytes.
    pub(super) total_bytes: u64,
    /// Whether the file system is mounted read-only.
    pub(super) read_only: bool,
}

/// A condition that prevents all writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum WriteFault {
    ReadOnly,
    Full,
    Failing(String),
}

impl WriteFault {
    /// Classifies an I/O error. Returns `None` if it does not indicate a disk fault.
    pub(super) fn from_io(error: &io::Error) -> Option<Self> {
        match error.kind() {
            io::ErrorKind::ReadOnlyFilesystem => return Some(Self::ReadOnly),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => return Some(Self::Full),
            io::ErrorKind::StaleNetworkFileHandle | io::ErrorKind::TimedOut => {}
            _ if p2p_node_platform::is_media_error(error) || p2p_node_platform::is_disconnected(error) => {}
            _ => return None,
        }
        Some(Self::Failing(error.to_string()))
    }

    /// Classifies a store error. `NoSpace` is not a disk fault, because a smaller chunk may still fit.
    pub(super) fn from_store_error(error: &StoreError) -> Option<Self> {
        match error {
            StoreError::Io { source, .. } => Self::from_io(source),
            StoreError::ReadOnly => Some(Self::ReadOnly),
            _ => None,
        }
    }

    /// Returns the error for a refused write of `needed` bytes.
    pub(super) fn to_error(&self, needed: u64) -> StoreError {
        match self {
            Self::ReadOnly => StoreError::ReadOnly,
            Self::Full => StoreError::NoSpace { needed, reason: "the disk is full".into() },
            Self::Failing(reason) => StoreError::io("writing to the disk", io::Error::other(reason.clone())),
        }
    }
}

/// State machine that derives the disk's status from observed results.
#[derive(Debug)]
pub(super) struct DiskHealth {
    /// Disk space that chunks may not use.
    reserve_bytes: u64,
    space: DiskSpace,
    /// Why the last write failed, or `None` if it succeeded.
    fault: Option<WriteFault>,
    /// Number of I/O errors since the start.
    errors: u64,
    last_error: Option<(Instant, String)>,
    /// Start time of the write in progress.
    writing: Option<Instant>,
    /// Time of the last successful write.
    last_write: Instant,
}

impl DiskHealth {
    /// Creates a tracker that assumes a healthy disk until the first check.
    pub(super) fn new(now: Instant, reserve_bytes: u64) -> Self {
        let space = DiskSpace { free_bytes: u64::MAX, total_bytes: u64::MAX, read_only: false };
        Self { reserve_bytes, space, fault: None, errors: 0, last_error: None, writing: None, last_write: now }
    }

    /// Records the result of a file system check.
    pub(super) fn update_space(&mut self, space: DiskSpace) {
        self.space = space;
        if space.read_only {
            self.fault = Some(WriteFault::ReadOnly);
        } else if space.free_bytes < INDEX_BYTES.min(self.reserve_bytes) {
            self.fault = Some(WriteFault::Full);
        }
    }

    /// Records the start of a write.
    pub(super) fn on_write_start(&mut self, now: Instant) {
        self.writing = Some(now);
    }

    /// Records that a write reached the disk.
    pub(super) fn on_synced(&mut self, now: Instant) {
        (self.writing, self.fault, self.last_write) = (None, None, now);
    }

    /// Records the end of a write that may have been empty or failed. `fault` is set if the disk caused a failure.
    pub(super) fn on_write_end(&mut self, now: Instant, fault: Option<WriteFault>) {
        self.writing = None;
        if let Some(WriteFault::Failing(reason)) = &fault {
            self.on_io_error(now, reason.clone());
        }
        self.fault = fault.or(self.fault.take());
    }

    /// Records an I/O error.
    pub(super) fn on_io_error(&mut self, now: Instant, reason: String) {
        self.errors += 1;
        self.last_error = Some((now, reason));
    }

    /// Returns whether a probe write is due: a faulty disk may have recovered, and an idle one may have failed.
    /// `suspect` means that an operation failed for an unknown reason, or that the user has requested a probe.
    pub(super) fn needs_probe(&self, now: Instant, suspect: bool) -> bool {
        let unwritable = self.space.read_only || self.space.free_bytes < INDEX_BYTES.min(self.reserve_bytes);
        !unwritable
            && (suspect || self.fault.is_some() || now.saturating_duration_since(self.last_write) >= REST_INTERVAL)
    }

    /// Returns whether a write may succeed now.
    pub(super) fn is_writable(&self, now: Instant) -> bool {
        self.fault.is_none() && self.stalled_for(now).is_none()
    }

    /// Returns the age of the current write if it has timed out.
    fn stalled_for(&self, now: Instant) -> Option<Duration> {
        self.writing.map(|began| now.saturating_duration_since(began)).filter(|time| *time >= WRITE_TIMEOUT)
    }

    /// Returns the fault that prevents writes, if any.
    pub(super) fn fault(&self) -> Option<&WriteFault> {
        self.fault.as_ref()
    }

    /// Returns the fault that would block a write now. An earlier write that is still hanging counts as a fault.
    pub(super) fn obstacle(&self, now: Instant) -> Option<WriteFault> {
        let stuck = |time: Duration| WriteFault::Failing(format!("a write has been stuck for {} s", time.as_secs()));
        // A hanging write takes precedence: a full disk can also hang, and deleting files would not fix that.
        self.stalled_for(now).map(stuck).or_else(|| self.fault.clone())
    }

    /// Returns the disk's status at `now`.
    pub(super) fn status(&self, now: Instant) -> DiskStatus {
        let recent = self.last_error.as_ref().filter(|(at, _)| now.saturating_duration_since(*at) < ERROR_WINDOW);
        let (state, writable, reason) = match (self.obstacle(now), recent) {
            (Some(WriteFault::ReadOnly), _) => (DiskState::ReadOnly, false, None),
            (Some(WriteFault::Failing(reason)), _) => (DiskState::Failing, false, Some(reason)),
            (Some(WriteFault::Full), _) => (DiskState::Full, false, None),
            (None, _) if self.space.free_bytes < self.reserve_bytes => (DiskState::Full, false, None),
            (None, Some((_, reason))) => (DiskState::Failing, true, Some(reason.clone())),
            (None, None) => (DiskState::Ok, true, None),
        };
        let DiskSpace { free_bytes, total_bytes, .. } = self.space;
        DiskStatus { state, writable, reason, free_bytes, total_bytes, errors: self.errors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: u64 = 64 << 20;

    fn with_free(free_bytes: u64) -> DiskSpace {
        DiskSpace { free_bytes, total_bytes: 1 << 40, read_only: false }
    }

    #[test]
    fn each_fault_sets_its_state_until_a_write_succeeds() {
        let now = Instant::now();
        let failing = format!("the disk is failing ({})", p2p_node_platform::media_error());
        if cfg!(all(target_os = "linux", target_env = "gnu")) {
            assert_eq!(failing, "the disk is failing (Input/output error (os error 5))");
        }
        for (error, state, problem) in [
            (io::ErrorKind::ReadOnlyFilesystem.into(), DiskState::ReadOnly, "the disk is read-only"),
            (io::ErrorKind::StorageFull.into(), DiskState::Full, "the disk is full"),
            (io::ErrorKind::QuotaExceeded.into(), DiskState::Full, "the disk is full"),
            (p2p_node_platform::media_error(), DiskState::Failing, failing.as_str()),
        ] {
            let mut health = DiskHealth::new(now, RESERVE);
            health.update_space(with_free(1 << 30));
            assert_eq!(health.status(now).problem(), None);
            health.on_write_end(now, WriteFault::from_io(&error));
            let status = health.status(now);
            assert_eq!((status.state, status.writable), (state, false));
            assert_eq!(status.problem().as_deref(), Some(problem));
            assert!(health.needs_probe(now, false), "the fault may be temporary");
            // An error unrelated to the disk changes nothing.
            health.on_write_end(now, WriteFault::from_io(&io::ErrorKind::NotFound.into()));
            assert_eq!(health.status(now), status);
            health.on_synced(now);
            assert!(health.status(now).writable);
        }
    }

    #[test]
    fn read_only_and_full_disks_are_detected_without_a_write() {
        let now = Instant::now();
        let mut health = DiskHealth::new(now, RESERVE);
        health.update_space(DiskSpace { read_only: true, ..with_free(1 << 30) });
        assert_eq!(health.status(now).state, DiskState::ReadOnly);
        assert!(!health.needs_probe(now, false), "a probe would fail");
        health.update_space(with_free(1 << 30));
        assert!(health.needs_probe(now, false) && !health.status(now).writable, "only a write proves recovery");
        health.on_synced(now);
        // The index still has space, but chunks do not.
        health.update_space(with_free(RESERVE - 1));
        assert_eq!((health.status(now).state, health.fault()), (DiskState::Full, None));
        health.update_space(with_free(0));
        assert_eq!((health.status(now).state, health.fault()), (DiskState::Full, Some(&WriteFault::Full)));
        health.update_space(with_free(RESERVE));
        health.on_synced(now);
        assert_eq!(health.status(now).state, DiskState::Ok);
    }

    #[test]
    fn io_error_or_stalled_write_marks_the_disk_as_failing() {
        let now = Instant::now();
        let mut health = DiskHealth::new(now, RESERVE);
        health.on_io_error(now, "bad sector".to_owned());
        let status = health.status(now);
        assert_eq!((status.state, status.writable, status.errors), (DiskState::Failing, true, 1));
        assert_eq!(health.status(now + ERROR_WINDOW).state, DiskState::Ok, "long ago");
        health.on_write_start(now + ERROR_WINDOW);
        assert_eq!(health.status(now + ERROR_WINDOW).state, DiskState::Ok);
        let status = health.status(now + ERROR_WINDOW + WRITE_TIMEOUT);
        assert_eq!(status.problem().as_deref(), Some("the disk is failing (a write has been stuck for 30 s)"));
        health.on_synced(now + ERROR_WINDOW + WRITE_TIMEOUT);
        assert_eq!(health.status(now + ERROR_WINDOW + WRITE_TIMEOUT).state, DiskState::Ok);
    }

    #[test]
    fn idle_disk_is_probed_only_after_the_rest_interval() {
        let now = Instant::now();
        let mut health = DiskHealth::new(now, RESERVE);
        assert!(!health.needs_probe(now, false) && health.needs_probe(now + REST_INTERVAL, false));
        health.on_synced(now + REST_INTERVAL);
        assert!(!health.needs_probe(now + REST_INTERVAL, false));
    }
}
