//! Garbage collection on request. The repair loop deletes the same chunks by itself, a little later.
//!
//! Rows are read page by page, with the same rule and final check as in the repair loop. Only the deletions block other
//! work.

use std::time::Duration;

use p2p_node_util::{boxed, progress::JobProgress, runner::now};
use p2p_protocol::replication::{GC_WAIT_GRACES, KeyRange, LocalTime};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{RepairDeps, RepairError, RepairService, query::RepairQuery};
use crate::copies::references::RowPage;

/// How long to wait for catch-ups before leaving the affected chunks to the repair loop (a guess).
const CATALOGUE_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of whether the repair loop has seen the catch-ups.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GcOutcome {
    /// Number of chunks deleted.
    pub chunks: u64,
    /// Bytes deleted.
    pub bytes: u64,
    /// Unreferenced chunks that remain, because their grace period is running or a catch-up with a recently seen peer
    /// is outstanding.
    pub kept: u64,
    /// Bytes of the remaining chunks whose grace period is running.
    pub bytes_in_grace: u64,
    /// Time until the first of these grace periods ends.
    pub next_expiry: Option<Duration>,
    /// Bytes of the remaining chunks that only wait for a catch-up or a manifest.
    pub bytes_overdue: u64,
    /// Bytes that pins keep here.
    pub bytes_pinned: u64,
    /// Bytes of the other chunks here that are still needed.
    pub bytes_published: u64,
}

impl RepairService {
    /// Returns how long this node keeps an unreferenced chunk.
    pub fn grace_period(&self) -> Duration {
        self.settings.grace
    }

    /// Deletes unreferenced chunks whose grace period has expired, and the remains of failed writes. Cancel-safe:
    /// deleted chunks stay deleted.
    ///
    /// # Errors
    /// Fails if the store fails or the table is being rebuilt.
    #[boxed]
    pub async fn collect_garbage(&self, progress: &watch::Sender<JobProgress>) -> Result<GcOutcome, RepairError> {
        let (deps, grace) = (&self.deps, self.settings.grace);
        self.barrier().await?;
        let remains = deps.references.free_remains().await?;
        let mut collected = GcOutcome { chunks: remains.chunks, bytes: remains.bytes, ..GcOutcome::default() };
        let (mut checked, mut next) = (0, Some(KeyRange::ALL));
        while let Some(range) = next {
            // Asked for each page, because a version that cannot be read may arrive meanwhile.
            let limit = self.query(RepairQuery::GcLimit).await?;
            let RowPage { rows, rest } = deps.rows(range).await?;
            let time = deps.references.local_time();
            let unreferenced = rows.iter().filter(|scanned| scanned.held && !scanned.row.is_referenced());
            let (expired, kept): (Vec<_>, Vec<_>) = unreferenced.partition(|scanned| {
                let ended = scanned.row.grace_ends(grace).is_some_and(|ends| ends <= time);
                ended && limit.allows(&scanned.row)
            });
            collected.kept += kept.len() as u64;
            for scanned in kept {
                let bytes = u64::from(scanned.row.entry.length);
                if let Some(ends) = scanned.row.grace_ends(grace).filter(|ends| *ends > time) {
                    let left = Duration::from_secs(ends.0 - time.0);
                    collected.next_expiry = Some(collected.next_expiry.map_or(left, |next| next.min(left)));
                    collected.bytes_in_grace += bytes;
                } else {
                    collected.bytes_overdue += bytes;
                }
            }
            if !expired.is_empty() {
                let entries: Vec<_> = expired.iter().map(|scanned| scanned.row.entry).collect();
                deps.references.free(&entries, grace).await?;
                for entry in &entries {
                    if deps.references.holds(entry)? {
                        // The chunk was acknowledged or referenced since the scan, or a waiting write needs it.
                        collected.kept += 1;
                    } else {
                        collected.chunks += 1;
                        collected.bytes += u64::from(entry.length);
                    }
                }
            }
            for row in rows.iter().filter(|scanned| scanned.held).map(|scanned| &scanned.row) {
                if row.is_pinned() {
                    collected.bytes_pinned += u64::from(row.entry.length);
                } else if row.is_referenced() {
                    collected.bytes_published += u64::from(row.entry.length);
                }
            }
            checked += rows.iter().filter(|scanned| scanned.held).count() as u64;
            progress.send_modify(|now| (now.bytes, now.chunks) = (collected.bytes, checked));
            next = rest;
        }
        Ok(collected)
    }

    /// Catches up with all connected storing peers and returns the barrier: this node knows what was published
    /// before it. An unreadable manifest does not hold it back, or the trash could never end that version.
    pub(crate) async fn barrier(&self) -> Result<LocalTime, RepairError> {
        let (begun, began) = (self.deps.references.local_time(), Instant::now());
        let mut compared = self.deps.catalogue_sync.subscribe();
        let mut waiting: Vec<_> = self.deps.locate.storing();
        waiting.retain(|(_, connected, _)| *connected);
        let asked = now();
        waiting.iter().for_each(|(peer, ..)| self.deps.catalogue_sync.request(*peer));
        let comparing = async {
            while !waiting.is_empty()
                && let Ok(done) = compared.recv().await
            {
                waiting.retain(|(peer, ..)| *peer != done.peer || done.started < asked);
            }
        };
        // A peer that does not answer simply holds the barrier back.
        let _ = timeout(CATALOGUE_SYNC_TIMEOUT, comparing).await;
        loop {
            let barrier = self.query(RepairQuery::GcBarrier).await?;
            // The results of the catch-ups take a moment to reach the repair loop.
            let known = barrier >= begun;
            if known || began.elapsed() >= CATALOGUE_SYNC_TIMEOUT || !waiting.is_empty() || !self.all_connected() {
                return Ok(barrier);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the barrier if it has passed `due`. Housekeeping that fell due until then may go ahead, although the
    /// machines were never connected at once: each has caught up since, or has been awaited for seven grace periods.
    #[boxed]
    pub async fn barrier_past(&self, due: LocalTime) -> Option<LocalTime> {
        let RepairDeps { catalogue, catalogue_sync, .. } = &self.deps;
        let shared = catalogue.member_list();
        // Before its first catch-up, a data directory from a backup would sign an old version again.
        let retired = shared.lock().retired();
        let has_members = catalogue_sync
            .members_at_start()
            .iter()
            .any(|peer| !catalogue.is_excluded(peer) && !retired.contains(peer));
        if has_members && !catalogue.ledger().has_compared(Duration::ZERO).await {
            return None;
        }
        // The repair loop knows only the machines of this run, and of the hour before it.
        let longest = self.settings.grace.saturating_mul(GC_WAIT_GRACES).as_secs();
        let absent = {
            let member_list = shared.current();
            let recent =
                member_list.entries().filter(|(_, entry)| shared.now().saturating_sub(entry.last_seen) < longest);
            recent
                .filter(|(peer, entry)| !entry.is_connected && member_list.stores(peer))
                .map(|(peer, _)| *peer)
                .collect()
        };
        let heard = self.query(|answer| RepairQuery::CaughtUpWith(absent, answer)).await.ok()?;
        let heard = heard.max(LocalTime(self.local_time().0.saturating_sub(longest)));
        if heard < due {
            return None;
        }
        let barrier = self.barrier().await.ok()?.min(heard).min(self.local_time());
        (barrier >= due).then_some(barrier)
    }

    /// Returns whether every known storing peer is connected.
    fn all_connected(&self) -> bool {
        self.deps.locate.storing().iter().all(|(_, connected, _)| *connected)
    }
}
