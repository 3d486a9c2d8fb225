//! Limits pruning on a target that holds deleted files for a while, and counts them against its quota.

use rustic_core::PrunePlan;

use super::job::BackupJob;
use crate::{error::Result, repository::connection::TargetConnection, storage::files::TargetQuota};

/// Allows for the drift between a friend's clock and this machine's while a deleted file is held.
const CLOCK_MARGIN_SECONDS: u64 = 3600;

/// Automatic pruning keeps the held files within 1/`HELD_DIVISOR` of the stored bytes, because the keeper raises an
/// alert at a third.
const HELD_DIVISOR: u64 = 4;

/// Records the use of the target's quota, for the status and the erasures.
pub(crate) fn note_quota(job: &BackupJob, connection: &TargetConnection) -> Result<()> {
    let quota = connection.storage.quota()?;
    job.note_if_changed(|ledger| ledger.quota = quota);
    if let Some(quota) = quota {
        note_freed(job, &quota);
    }
    Ok(())
}

/// How much a prune may write and delete, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PruneAllowance {
    written: u64,
    deleted: u64,
    stored: u64,
}

impl PruneAllowance {
    /// Returns the allowance of a prune that the user has asked for. It leaves half of the free space to new snapshots.
    pub(crate) fn manual(quota: &TargetQuota) -> Self {
        Self {
            written: TargetQuota::pack_limit(quota.size).saturating_sub(quota.used) / 2,
            deleted: u64::MAX,
            stored: quota.stored_bytes,
        }
    }

    /// Returns the allowance of automatic pruning, which must cause no warning on either side. Any prune may replace
    /// all `metadata_bytes` of index and snapshot files.
    pub(crate) fn automatic(quota: &TargetQuota, metadata_bytes: u64) -> Self {
        Self {
            written: quota.warning_level().saturating_sub(quota.used) / 2,
            deleted: (quota.stored_bytes / HELD_DIVISOR)
                .saturating_sub(quota.held_bytes.saturating_add(metadata_bytes)),
            stored: quota.stored_bytes,
        }
    }

    /// Returns the shares of the repository that a prune should try to repack, in per cent and the largest first.
    pub(crate) fn repack_shares(&self) -> Vec<u64> {
        let most = (100 * u128::from(self.written.min(self.deleted)) / u128::from(self.stored.max(1))).min(100) as u64;
        [most, most / 4].into_iter().filter(|share| *share > 0).collect()
    }

    /// Returns whether the plan's deletions are allowed. A pack that is repacked is deleted as a whole.
    pub(crate) fn allows(&self, plan: &PrunePlan) -> bool {
        let sizes = plan.stats.size_sum();
        sizes.remove + sizes.repack + plan.stats.size_unref <= self.deleted
    }
}

/// Ends the wait of each erasure whose deletions are older than everything that the friend still holds. Time alone
/// proves nothing: a friend frees nothing while its machine is off, or its alert about deletions is raised.
fn note_freed(job: &BackupJob, quota: &TargetQuota) {
    let is_freed = |deleted_at: &mut u64| *deleted_at + quota.held_seconds + CLOCK_MARGIN_SECONDS < job.began;
    job.note_if_changed(|ledger| {
        for progress in ledger.erasures.values_mut() {
            progress.deleted_at.take_if(is_freed);
        }
    });
    job.fs().history().review_erasures();
}
