//! Expires the withdrawn versions that an archive retains.
//!
//! A periodic pass timestamps newly withdrawn versions and deletes the records of versions that are no longer retained.
//!
//! A version that a user drops deliberately is announced as such. If the announcement arrives more than one pass (an
//! hour by default) after the drop, the archive treats the drop as routine pruning, and keeps only the first versions
//! and the last version of each day.

use std::time::Duration;

use p2p_node_store::StoreError;
use p2p_node_util::{
    lock,
    worker::{NextRound, RoundOutcome, TaskGroup, Worker, WorkerPlan, WorstSetback},
};
use p2p_protocol::catalogue::EntryKey;

use super::{
    ArchiveRecords, RecordFate,
    record::{ArchiveRecord, Withdrawal},
};
use crate::names::{catalogue::now_milliseconds, trash_clock::check_interval};

/// Maximum delay before the first pass, so that versions also expire on a machine that never runs for a full hour.
const FIRST_PASS: Duration = Duration::from_secs(60);

struct ArchiveExpiry {
    records: ArchiveRecords,
    interval: Duration,
}

impl Worker for ArchiveExpiry {
    async fn round(&mut self) -> RoundOutcome {
        let withdrawn = &self.records.0.withdrawn;
        let entries = lock(withdrawn).clone();
        let mut worst = WorstSetback::default();
        for entry in entries {
            let expired = self.records.expire_in(entry).await;
            if expired.is_err() {
                lock(withdrawn).insert(entry);
            }
            worst.note(expired);
            tokio::task::yield_now().await;
        }
        worst.into_result()?;
        Ok(NextRound::After(self.interval))
    }
}

impl ArchiveRecords {
    /// Starts the task that expires withdrawn versions until the node stops. A full store does not shorten their
    /// retention.
    pub fn start_expiry(&self, tasks: &TaskGroup) {
        let interval = check_interval(self.0.trash_period);
        let first = NextRound::After(interval.min(FIRST_PASS));
        let plan = WorkerPlan { first, ..WorkerPlan::periodic("archive periods", interval) };
        tasks.drive(plan, ArchiveExpiry { records: self.clone(), interval });
    }

    async fn expire_in(&self, entry: EntryKey) -> Result<(), StoreError> {
        let _changing = self.0.changing.lock().await;
        // If another version is dropped after this point, `on_dropped` inserts the entry again.
        lock(&self.0.withdrawn).remove(&entry);
        let now = Withdrawal { since: self.now(), milliseconds: now_milliseconds() };
        let mut changes = Vec::new();
        for (above, (record, fate)) in self.fates(&entry)?.into_iter().enumerate() {
            let withdrawal = match fate {
                RecordFate::Live => None,
                // A timestamp in the future is reset, because rebuilding the index sets the running-time clock back.
                RecordFate::Held(_) => Some(record.withdrawal.filter(|at| at.since <= now.since).unwrap_or(now)),
                // The record is kept for one more pass. If a user's command dropped the version, `hold` is called
                // shortly afterwards and needs the record.
                RecordFate::Surplus if record.withdrawal.is_none() && !record.is_released => Some(now),
                RecordFate::Surplus => {
                    changes.push((record.key(), None));
                    continue;
                }
            };
            if withdrawal.is_some() {
                lock(&self.0.withdrawn).insert(entry);
            }
            if withdrawal != record.withdrawal {
                changes.push((record.key(), Some(ArchiveRecord { withdrawal, ..record }.encode())));
            } else if withdrawal.is_some() && self.is_over(&record, above)? {
                changes.push((record.key(), None));
            }
        }
        let has_removals = changes.iter().any(|(_, value)| value.is_none());
        self.0.store.change_records(changes).await?;
        if has_removals {
            self.on_pruned(entry);
        }
        Ok(())
    }

    /// Returns whether a retained version has expired. The newest completely stored version of an entry is kept until
    /// the current version is completely stored too.
    fn is_over(&self, record: &ArchiveRecord, above: usize) -> Result<bool, StoreError> {
        if !self.time_left(record).is_zero() {
            return Ok(false);
        }
        if above > 0 {
            return Ok(true);
        }
        let shared = self.0.catalogue.shared(&record.publication.subject());
        for head in shared.active().flat_map(|line| line.heads()).filter(|head| head.is_content()) {
            if !self.is_whole(head)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
