//! Says what the chunks on this disk are kept for.

use std::collections::HashMap;

use p2p_node_util::boxed;
use p2p_protocol::{
    Key,
    replication::{KeyRange, ReferenceRow, key_range},
};

use super::{RepairError, RepairService};
use crate::copies::references::RowPage;

/// Bytes on this disk, after compression. A chunk counts once, in the first field that fits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DiskShares {
    /// Needed by a pin of this machine.
    pub pins: u64,
    /// In a version or in the trash.
    pub copies: u64,
    /// In one that has been dropped. They go after the grace period.
    pub released: u64,
    /// Of writes that are under way, wait or have failed.
    pub unpublished: u64,
    /// No share: the plain bytes of all published chunks that have a row, on whichever machine they are.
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
    /// Goes through the whole reference table. Cancel-safe.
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
