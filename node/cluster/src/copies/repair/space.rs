//! Breaks down the disk space used by local chunks according to why they are kept.

use std::collections::HashMap;

use p2p_node_util::boxed;
use p2p_protocol::{
    Key,
    replication::{KeyRange, ReferenceRow, key_range},
};

use super::{RepairError, RepairService};
use crate::copies::references::RowPage;

/// Disk usage by category, in bytes after compression. Each chunk is counted once, in the first field that applies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DiskShares {
    /// Chunks that a pin on this machine references.
    pub pins: u64,
    /// Chunks of a live version, including versions in the trash.
    pub copies: u64,
    /// Chunks of versions that have been dropped. They are deleted after the grace period.
    pub released: u64,
    /// Chunks of writes that are in progress, await publication or have failed.
    pub unpublished: u64,
    /// The uncompressed size of all published chunks that have a row, wherever they are stored. This is not part of the
    /// disk usage.
    pub listed: u64,
}

impl DiskShares {
    fn share_of(&mut self, row: &ReferenceRow) -> &mut u64 {
        if row.is_pinned() {
            &mut self.pins
        } else if row.is_referenced() {
            &mut self.copies
        } else if row.was_referenced() {
            &mut self.released
        } else {
            &mut self.unpublished
        }
    }
}

impl RepairService {
    /// Computes the disk usage by category, scanning the whole reference table. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store fails or the table is being rebuilt.
    #[boxed]
    pub async fn disk_shares(&self) -> Result<DiskShares, RepairError> {
        let mut shares = DiskShares::default();
        let mut next = Some(KeyRange::ALL);
        while let Some(range) = next {
            let RowPage { rows, rest } = self.deps.rows(range).await?;
            let held = rows.iter().filter(|scanned| scanned.held).count();
            let sizes = self.deps.store.scan_disk_bytes(key_range::before(&range.from), held)?;
            let sizes: HashMap<Key, u32> = sizes.into_iter().collect();
            for scanned in &rows {
                *shares.share_of(&scanned.row) += u64::from(sizes.get(&scanned.key).copied().unwrap_or(0));
                if scanned.row.is_published() {
                    shares.listed += u64::from(scanned.row.entry.length);
                }
            }
            next = rest;
        }
        Ok(shares)
    }
}
