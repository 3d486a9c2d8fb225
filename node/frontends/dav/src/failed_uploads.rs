//! Tracks failed uploads, to distinguish the clean-up `DELETE` that rclone sends after a failed `PUT` from a deletion
//! that its user requested.
//!
//! On this server a failed `PUT` leaves no partial file, so the clean-up would delete the intact previous file.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::lock;
use tokio::time::Instant;

/// How long after a failed upload a `DELETE` is treated as its clean-up. rclone waits one second, and then retries for
/// as long as its connection is down.
const CLEAN_UP_TIME: Duration = Duration::from_secs(120);
/// Maximum number of tracked uploads, far more than run concurrently. rclone's clean-up removes each failed upload from
/// the table.
const MAX_UPLOADS: usize = 4096;

/// The time at which each upload failed, by path. The time is `None` while the upload is running, which also counts as
/// failed, because the client may notice a broken connection before the server does.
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

    /// Returns whether an upload to `path` has recently failed, and forgets it, so that each failure is reported only
    /// once.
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
