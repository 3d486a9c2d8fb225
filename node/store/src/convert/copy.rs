//! Copies a format 1 directory from a read-only disk. Its conversion rewrites all data, so it cannot happen in memory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    RESERVE_BYTES, SEGMENT_BYTES, Store, StoreError, StoreTuning,
    disk::SystemDisk,
    layout::StoreLayout,
    log::io_error,
    read_only::{self, TemporaryCopy},
};

/// A temporary copy of a data directory, which is deleted when dropped. The original stays locked until then.
#[derive(Debug)]
pub struct ConversionCopy {
    copy: TemporaryCopy,
    _original: StoreLayout,
}

impl ConversionCopy {
    /// Copies the data directory `root` to the first temporary directory with enough space. Blocks.
    ///
    /// # Errors
    /// The directory is in use or unreadable, or no temporary directory has enough space.
    pub fn new(root: &Path) -> Result<Self, StoreError> {
        let original = StoreLayout::open(root)?;
        read_only::remove_stale_copies(root);
        let fill = |copy: &Path| read_only::copy_into(root, copy);
        // The conversion needs space for one more segment, and for the store's reserve.
        let needed = read_only::size(root).map(|bytes| bytes + bytes.min(SEGMENT_BYTES) + RESERVE_BYTES);
        let copy = needed.and_then(|bytes| TemporaryCopy::new(root, bytes, fill));
        Ok(Self { copy: copy.map_err(|error| io_error("copying", root, error))?, _original: original })
    }

    /// Returns the directory of the copy.
    pub fn path(&self) -> PathBuf {
        self.copy.path().to_owned()
    }

    /// Opens the copy as a store that refuses all writes, since they would be lost with the copy. Blocks.
    ///
    /// # Errors
    /// As for [`Store::open`].
    pub fn open_read_only(self, capacity_bytes: Option<u64>) -> Result<Store, StoreError> {
        let mut layout = StoreLayout::open(self.copy.path())?;
        layout.copy = Some(Box::new(self));
        let tuning = StoreTuning { is_read_only: true, ..StoreTuning::default() };
        Store::open_in(Arc::new(SystemDisk), layout, capacity_bytes, tuning)
    }
}
