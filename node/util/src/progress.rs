//! Progress reporting for adds and gets.

/// Progress of an operation. The counters never decrease.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct JobProgress {
    /// Content bytes that were read (by an add) or written (by a get).
    pub bytes: u64,
    /// Total content bytes, if known.
    pub total_bytes: Option<u64>,
    /// Chunks that are done.
    pub chunks: u64,
    /// Copies on other peers that were acknowledged.
    pub copies: u64,
    /// The item that is being processed.
    pub current: Option<String>,
}
