//! Checks the reference table against the catalogue and the store.
//!
//! Rows are updated from events, which can be missed (a kill half-way through a manifest, a put during a rebuild). The
//! check removes references of dead publications, adds rows for chunks without a row, and re-indexes publications.

use std::collections::BTreeSet;

use p2p_node_store::StoreError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Key, Multihash,
    replication::{KeyRange, LocalTime, ReferenceRow, RepairInput, repair_loop::ChunkRole},
};
use tokio::sync::{mpsc, oneshot};

use super::{RepairDeps, RepairError, RepairService};
use crate::copies::references::{ReferenceTable, RowPage};

/// Maximum publications re-indexed per check. In a small network this covers all of them. In a large network successive
/// checks cover different subsets, because reading every manifest would cost more than all of the network's updates.
pub(super) const MAX_REINDEXED: usize = 4096;
/// Maximum number of dead publications collected per check; the next check finds the rest. Killing the process leaves
/// at most as many behind as are indexed concurrently.
pub(super) const MAX_STALE: usize = 1024;
/// Capacity of the queue of table checks. It is small because further queued checks would give the same result.
pub(super) const CHECK_QUEUE: usize = 4;
/// Maximum number of missing chunks reported by hash. The rest are only counted.
const MAX_REPORTED: usize = 4096;

/// A request to check the reference table.
#[derive(Debug)]
pub(super) struct TableCheck {
    /// Publication id at which re-indexing starts.
    pub(super) begins_at: u64,
    pub(super) done: oneshot::Sender<TableDrift>,
}

/// Inconsistencies that a table check found and corrects.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TableDrift {
    /// Stored chunks that had no row.
    pub rowless: u64,
    /// Dead publications that still had references.
    pub stale: u64,
}

/// Assigned chunks that this node lacks.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MissingReplicas {
    /// Number of missing chunks.
    pub count: u64,
    /// Total size of the missing chunks before compression, in bytes.
    pub bytes: u64,
    /// Hashes of at most `MAX_REPORTED` of the missing chunks.
    pub sample: Vec<Multihash>,
}

/// Channels to the running state machines.
#[derive(Clone, Debug)]
pub(super) struct RepairSenders {
    pub(super) repair_loop: mpsc::Sender<RepairInput>,
    pub(super) indexer: mpsc::Sender<TableCheck>,
}

impl RepairService {
    /// Checks the table against the store and the catalogue. References are corrected shortly after this returns.
    /// Returns `None` if there is no table. Cancel-safe.
    #[boxed]
    pub async fn check_table(&self) -> Option<TableDrift> {
        let senders = self.senders()?;
        let (done, found) = oneshot::channel();
        // Hashing the time spreads successive checks over the ids without storing a cursor.
        let begins_at = self.local_time().0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        senders.indexer.send(TableCheck { begins_at, done }).await.ok()?;
        let drift = found.await.ok()?;
        if drift != TableDrift::default() {
            let TableDrift { rowless, stale } = drift;
            tracing::debug!(rowless, stale, "the reference table differed from the store or the catalogue");
        }
        Some(drift)
    }

    /// Makes the repair loop rescan the rows of chunks that may be missing.
    #[boxed]
    pub async fn rescan(&self, hashes: Vec<Multihash>) {
        let Some(senders) = self.senders() else { return };
        for hash in hashes {
            // A failed send is harmless: a restarted loop scans all rows.
            let _ = senders.repair_loop.send(RepairInput::Changed(KeyRange::single(Key::from(&hash)))).await;
        }
    }

    /// Scans all rows for assigned chunks that this node lacks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or the table is being rebuilt.
    #[boxed]
    pub async fn find_missing(&self) -> Result<MissingReplicas, RepairError> {
        let mut lacking = MissingReplicas::default();
        let mut next = Some(KeyRange::ALL);
        while let Some(range) = next {
            let page = self.deps.rows(range).await?;
            let missing = page.rows.into_iter().filter(|scanned| scanned.row.is_referenced() && !scanned.held);
            let missing: Vec<ReferenceRow> = missing.map(|scanned| scanned.row).collect();
            let entries: Vec<_> = missing.iter().map(|row| row.entry).collect();
            let roles = self.roles(missing).await?;
            let found: Vec<_> =
                entries.into_iter().zip(roles).filter(|(_, role)| *role == ChunkRole::Assigned).collect();
            lacking.count += found.len() as u64;
            lacking.bytes += found.iter().map(|(entry, _)| u64::from(entry.length)).sum::<u64>();
            let space = MAX_REPORTED - lacking.sample.len();
            lacking.sample.extend(found.into_iter().map(|(entry, _)| entry.cid.hash).take(space));
            next = page.rest;
        }
        Ok(lacking)
    }

    /// Returns whether the table was built and the repair loop has started.
    pub fn is_running(&self) -> bool {
        self.senders().is_some()
    }

    /// Returns the time on this node's local clock.
    pub fn local_time(&self) -> LocalTime {
        self.deps.references.local_time()
    }
}

/// Adds a row for each stored chunk that has none. Returns the number added.
pub(super) async fn backfill_rows(deps: &RepairDeps) -> Result<u64, StoreError> {
    let (mut added, mut after) = (0, None);
    loop {
        let (count, rest) = deps.with_table_throttled(move |table| table.backfill(after)).await?;
        added += count;
        match rest {
            Some(key) => after = Some(key),
            None => return Ok(added),
        }
    }
}

/// Checks all rows. Returns the drift and the publication ids found in rows but not in `live`, which must be sorted.
pub(super) async fn check_rows(deps: &RepairDeps, live: &[u64]) -> Result<(TableDrift, Vec<u64>), StoreError> {
    let rowless = backfill_rows(deps).await?;
    let mut stale = BTreeSet::new();
    let mut next = Some(KeyRange::ALL);
    while let Some(range) = next
        && stale.len() < MAX_STALE
    {
        let read = move |table: &ReferenceTable| {
            let RowPage { rows, rest } = table.rows(&range)?;
            table.with_spilled(rows).map(|rows| RowPage { rows, rest })
        };
        let page = deps.with_table_throttled(read).await?;
        let ids = page.rows.iter().flat_map(|scanned| scanned.row.publications());
        stale.extend(ids.filter(|id| live.binary_search(id).is_err()));
        next = page.rest;
    }
    Ok((TableDrift { rowless, stale: stale.len() as u64 }, stale.into_iter().collect()))
}
