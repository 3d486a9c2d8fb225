//! Progress reporting for adds and gets.

use tokio::sync::watch;

/// Progress of an operation. Except for `pending_bytes`, the counters never decrease.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobProgress {
    /// Content bytes that were read (by an add) or written (by a get).
    pub bytes: u64,
    /// Total content bytes, if known.
    pub total_bytes: Option<u64>,
    /// The part of `bytes` that other machines have yet to acknowledge.
    pub pending_bytes: u64,
    /// Chunks that are done.
    pub chunks: u64,
    /// Copies on other peers that were acknowledged.
    pub copies: u64,
    /// The item that is being processed.
    pub current: Option<String>,
}

/// Counts bytes as [pending](JobProgress::pending_bytes) until it is dropped.
#[derive(Debug)]
pub struct PendingBytes {
    progress: watch::Sender<JobProgress>,
    bytes: u64,
}

impl PendingBytes {
    /// Adds `bytes` to the pending bytes of `progress`.
    pub fn new(progress: &watch::Sender<JobProgress>, bytes: u64) -> Self {
        progress.send_modify(|now| now.pending_bytes += bytes);
        Self { progress: progress.clone(), bytes }
    }
}

impl Drop for PendingBytes {
    fn drop(&mut self) {
        // The subtraction saturates, because an add that starts over resets its progress.
        self.progress.send_modify(|now| now.pending_bytes = now.pending_bytes.saturating_sub(self.bytes));
    }
}
