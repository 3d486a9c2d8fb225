//! Tells the `DELETE` with which rclone cleans up after a failed `PUT` from one that its user has asked for.
//!
//! A failed `PUT` leaves nothing behind here, so that request would delete the whole file from before.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::lock;
use tokio::time::Instant;

/// rclone waits a second, and then tries for as long as its connection is down.
const CLEAN_UP_TIME: Duration = Duration::from_secs(120);
/// Far more than run side by side. The clean-up takes each failure out again.
const MAX_UPLOADS: usize = 4096;

/// By path, when each upload failed. `None` while it runs, because a client may know of a broken line first.
#[derive(Clone, Default)]
pub(super) struct FailedUploads(Arc<Mutex<HashMap<Vec<String>, Option<Instant>>>>);

/// An upload, which counts as failed unless it [succeeds](Self::succeed).
pub(super) struct WatchedUpload<'a> {
    uploads: &'a FailedUploads,
    path: &'a [String],
}

fn is_recent(failed: Option<Instant>) -> bool {
    failed.is_none_or(|at| at.elapsed() < CLEAN_UP_TIME)
}

impl FailedUploads {
    pub(super) fn watch<'a>(&'a self, path: &'a [String]) -> WatchedUpload<'a> {
        let mut uploads = lock(&self.0);
        uploads.retain(|_, failed| is_recent(*failed));
        if uploads.len() < MAX_UPLOADS {
            uploads.insert(path.to_vec(), None);
        }
        WatchedUpload { uploads: self, path }
    }

    /// Returns `true` once after each failure.
    pub(super) fn take(&self, path: &[String]) -> bool {
        lock(&self.0).remove(path).is_some_and(is_recent)
    }
}

impl WatchedUpload<'_> {
    pub(super) fn succeed(self) {
        lock(&self.uploads.0).remove(self.path);
    }
}

impl Drop for WatchedUpload<'_> {
    fn drop(&mut self) {
        if let Some(failed) = lock(&self.uploads.0).get_mut(self.path) {
            *failed = Some(Instant::now());
        }
    }
}
