//! The locks of restic clients on a machine that does not write their repository.
//!
//! restic takes a lock even to restore or check. Such a lock stays in this machine's memory, so that the repository can
//! be read while its writer is away. It need not hold the writer back, because its client can change nothing.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{body::Bytes, http::StatusCode};
use tokio::time::Instant;

use super::{HttpResult, LOCKS, failure};

/// Maximum size of a lock, which has about 200 bytes.
pub(super) const MAX_LOCK_BYTES: usize = 4096;
const MAX_LOCKS: usize = 1024;
/// restic replaces its lock every five minutes, and takes it for stale after thirty.
const LIFETIME: Duration = Duration::from_secs(3600);

struct ReaderLock {
    repository: String,
    id: String,
    content: Bytes,
    made: Instant,
}

impl ReaderLock {
    fn is_at(&self, repository: &str, path: &[String]) -> bool {
        self.repository == repository && path == [LOCKS, &self.id]
    }
}

#[derive(Clone, Default)]
pub(super) struct ReaderLocks(Arc<Mutex<Vec<ReaderLock>>>);

impl ReaderLocks {
    fn live(&self) -> MutexGuard<'_, Vec<ReaderLock>> {
        // Nothing under this lock panics.
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|lock| lock.made.elapsed() < LIFETIME);
        locks
    }

    /// Returns the id and size of each lock.
    pub(super) fn list(&self, repository: &str) -> Vec<(String, u64)> {
        let locks = self.live();
        locks
            .iter()
            .filter(|of| of.repository == repository)
            .map(|of| (of.id.clone(), of.content.len() as u64))
            .collect()
    }

    pub(super) fn get(&self, repository: &str, path: &[String]) -> Option<Bytes> {
        self.live().iter().find(|lock| lock.is_at(repository, path)).map(|lock| lock.content.clone())
    }

    pub(super) fn insert(&self, repository: &str, path: &[String], content: Bytes) -> HttpResult<()> {
        self.remove(repository, path);
        let (mut locks, id) = (self.live(), path.last().cloned().unwrap_or_default());
        if locks.len() >= MAX_LOCKS {
            return Err(failure(StatusCode::SERVICE_UNAVAILABLE, "there are too many locks"));
        }
        locks.push(ReaderLock { repository: repository.to_owned(), id, content, made: Instant::now() });
        Ok(())
    }

    /// Returns whether the lock existed.
    pub(super) fn remove(&self, repository: &str, path: &[String]) -> bool {
        self.live().extract_if(.., |lock| lock.is_at(repository, path)).count() > 0
    }
}
