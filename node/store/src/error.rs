//! The store's error type.

use std::sync::Arc;

use p2p_node_util::blocking::BlockingError;

/// Failure of a store operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The capacity is reached or the disk is full.
    #[error("{}", no_space(*needed, reason))]
    NoSpace {
        /// Bytes requested, or 0 if a read failed because the index failed on a full disk.
        needed: u64,
        /// The limit that was hit.
        reason: String,
    },
    /// The data directory's file system is read-only.
    #[error("the disk is read-only")]
    ReadOnly,
    /// Another daemon has the data directory open.
    #[error("another daemon is already running on {0}")]
    Locked(std::path::PathBuf),
    /// A newer version created the data directory.
    #[error("the data directory has format {found}, and this version reads up to {known}")]
    TooNew {
        /// Format of the directory.
        found: u32,
        /// Newest supported format.
        known: u32,
    },
    /// The disk has too little space to convert the directory from an earlier format.
    #[error("converting the data directory from format 1 needs {} MiB of free space, and its disk has {} MiB", needed.div_ceil(1 << 20), free >> 20)]
    NoSpaceToConvert {
        /// Free bytes required.
        needed: u64,
        /// Free bytes available.
        free: u64,
    },
    /// The directory can be opened only through a [`ConversionCopy`](crate::convert::ConversionCopy).
    #[error("the data directory has format 1, and cannot be converted because its disk is read-only")]
    Unconverted,
    /// An I/O operation failed.
    #[error("{doing}: {source}")]
    Io {
        /// The operation and its file.
        doing: String,
        /// The system's error.
        source: Arc<std::io::Error>,
    },
    /// The index failed and could not be rebuilt.
    #[error("the index failed: {0}")]
    Index(String),
    /// A record that the operation needs cannot be read.
    #[error("this machine cannot read its record of {}", .0.purpose().what)]
    Unreadable(crate::RecordKind),
    /// The store is closed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Wraps the I/O error of the operation `doing`.
    pub(crate) fn io(doing: impl Into<String>, source: impl Into<std::io::Error>) -> Self {
        Self::Io { doing: doing.into(), source: Arc::new(source.into()) }
    }
}

fn no_space(needed: u64, reason: &str) -> String {
    if needed == 0 { reason.to_owned() } else { format!("no space for {needed} bytes: {reason}") }
}

/// An aborted store operation is reported as `Closed`, because its outcome is unknown.
impl From<BlockingError> for StoreError {
    fn from(_: BlockingError) -> Self {
        Self::Closed
    }
}
