//! Runs garbage collection on request. The repair loop would delete the same chunks automatically a little later.
//!
//! Rows are read page by page, with the same rule and final check as in the repair loop. Only the deletions block other
//! work.
//!
//! After startup, garbage collection is paused while publications are still being indexed, because a chunk that appears
//! unreferenced may belong to one of them.

use std::time::Duration;

use p2p_node_util::{boxed, progress::JobProgress, runner::now};
use p2p_protocol::replication::{GC_WAIT_GRACES, KeyRange, LocalTime, RepairLoop};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{RepairDeps, RepairError, RepairService};
use crate::copies::references::RowPage;

/// How long to wait for catalogue syncs with peers before leaving the affected chunks to the repair loop. The value is
/// a guess.
const CATALOGUE_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of whether the repair loop has seen the completed catalogue syncs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GcOutcome {
    /// Number of chunks deleted.
    pub chunks: u64,
    /// Bytes deleted.
    pub bytes: u64,
    /// Number of unreferenced chunks that were kept, because their grace period is still running or a catalogue sync
    /// with a recently seen peer is outstanding.
    pub kept: u64,
    /// Bytes of the remaining chunks whose grace period is running.
    pub bytes_in_grace: u64,
    /// Time until the earliest running grace period of a kept chunk ends.
    pub next_expiry: Option<Duration>,
    /// Bytes of the kept chunks whose grace period has ended, but whose deletion waits for a catalogue sync or for an
    /// unreadable manifest.
    pub bytes_overdue: u64,
    /// Bytes of the local chunks that are pinned.
    pub bytes_pinned: u64,
    /// Bytes of the local chunks that are not pinned but are still referenced by a publication.
    pub bytes_published: u64,
}

impl RepairService {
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
            // The limit is queried again for each page, because a version with an unreadable manifest may arrive in the
            // meantime.
            let limit = self.query(None, |state| state.gc_limit(now())).await?;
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
                        // The chunk was acknowledged or referenced since the scan, or an unpublished write needs it.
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

    /// Syncs the catalogue with all connected storing peers and returns the *barrier*: a local time such that this node
    /// knows everything published before it.
    ///
    /// An unreadable manifest does not hold the barrier back. Otherwise the version with that manifest could never
    /// expire from the trash.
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
        // A timeout is not an error: a peer that does not answer merely keeps the barrier from advancing.
        let _ = timeout(CATALOGUE_SYNC_TIMEOUT, comparing).await;
        loop {
            let barrier = self.query(None, |state| state.barrier(now())).await?;
            // The results of the catalogue syncs take a moment to reach the repair loop, so the barrier is polled until
            // it reflects them.
            let known = barrier >= begun;
            if known || began.elapsed() >= CATALOGUE_SYNC_TIMEOUT || !waiting.is_empty() || !self.all_connected() {
                return Ok(barrier);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the barrier (the time before which this node knows all publications) if it has reached `due`.
    ///
    /// Maintenance that was due by then may proceed, even if the machines were never all connected at the same time:
    /// each has either synced its catalogue since then, or has been awaited for seven grace periods.
    #[boxed]
    pub async fn barrier_past(&self, due: LocalTime) -> Option<LocalTime> {
        let RepairDeps { catalogue, catalogue_sync, .. } = &self.deps;
        let shared = catalogue.member_list();
        // A catalogue sync must have completed first. Otherwise a data directory restored from a backup could sign an
        // old version again.
        let retired = shared.lock().retired();
        let has_members = catalogue_sync
            .members_at_start()
            .iter()
            .any(|peer| !catalogue.is_excluded(peer) && !retired.contains(peer));
        if has_members && !catalogue.ledger().has_compared(Duration::ZERO).await {
            return None;
        }
        // The member list is consulted too, because the repair loop knows only the machines seen during this run or in
        // the hour before it.
        let longest = self.settings.grace.saturating_mul(GC_WAIT_GRACES).as_secs();
        let absent: Vec<_> = {
            let member_list = shared.current();
            let recent =
                member_list.entries().filter(|(_, entry)| shared.now().saturating_sub(entry.last_seen) < longest);
            recent
                .filter(|(peer, entry)| !entry.is_connected && member_list.stores(peer))
                .map(|(peer, _)| *peer)
                .collect()
        };
        let earliest =
            move |state: &RepairLoop| absent.iter().map(|peer| state.caught_up_at(peer).unwrap_or_default()).min();
        let heard = self.query(None, earliest).await.ok()?.unwrap_or(LocalTime(u64::MAX));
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
