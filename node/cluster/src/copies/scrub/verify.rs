//! Verifies the store on demand: re-reads every chunk and waits for damaged or missing chunks to be repaired.
//!
//! Verification uses a single thread.

use std::{collections::HashSet, time::Duration};

use p2p_node_store::StoreError;
use p2p_node_util::{blocking::BlockingError, boxed, progress::JobProgress};
use p2p_protocol::{MAX_CHUNK_BYTES, Multihash};
use tokio::{
    sync::watch::Sender,
    time::{Instant, sleep},
};

use super::{ScrubService, pass::ScrubProgress};
use crate::copies::repair::RepairError;

/// Payload bytes per step. Each step reads without pausing and then reports progress.
const STEP_BYTES: u64 = 8 << 20;
/// Maximum number of chunks whose repair is tracked individually by hash. The next scan of the table finds the rest.
pub(super) const MAX_TRACKED: usize = 4096;
/// Time without progress after which the wait ends. Long enough for the repair queue to detect a dead peer, ask the
/// others and retry once.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Interval between checks for repaired chunks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Result of verifying all local chunks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct VerifyOutcome {
    /// Chunks that were read.
    pub chunks: u64,
    /// Payload bytes read.
    pub bytes: u64,
    /// Damaged chunks, found by this run or still unrepaired at its start.
    pub damaged: u64,
    /// Damaged chunks that were fetched again, or dropped as surplus copies that a peer holds.
    pub repaired: u64,
    /// Assigned chunks that were missing after the read and still are at the end.
    pub missing: u64,
}

/// Failure to verify the local chunks.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum VerifyError {
    #[error("cannot verify the stored data: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}

/// Damaged chunks that are not resolved yet.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct RemainingDamage {
    /// Total number of damaged chunks.
    pub(super) damaged: u64,
    /// Damaged chunks assigned to this node, up to `MAX_TRACKED`.
    pub(super) assigned: Vec<Multihash>,
}

impl ScrubService {
    /// Re-reads every chunk at full speed and quarantines damaged chunks. Then waits for damaged and missing chunks
    /// while repair makes progress. Cancel-safe: quarantined chunks are still repaired.
    #[boxed]
    pub async fn verify(&self, progress: &Sender<JobProgress>) -> Result<VerifyOutcome, VerifyError> {
        let mut verified = VerifyOutcome::default();
        self.repair.deps().locate.discovered().await;
        {
            // The lock pauses the periodic scrub.
            let mut pass = self.pass.lock().await;
            let before = self.triage_damage().await?;
            let mut full_pass = ScrubProgress::begin(self.repair.local_time());
            while full_pass.is_running() {
                self.step(&mut full_pass, STEP_BYTES).await?;
                let total = self.repair.deps().store.usage().bytes.max(full_pass.bytes);
                progress.send_modify(|now| {
                    (now.bytes, now.total_bytes, now.chunks) = (full_pass.bytes, Some(total), full_pass.chunks);
                });
            }
            (verified.chunks, verified.bytes) = (full_pass.chunks, full_pass.bytes);
            verified.damaged = before.damaged + full_pass.damaged;
            // This run counts as a periodic pass, so nothing is read twice.
            *pass = full_pass;
            self.save_progress(&pass);
        }
        self.repair.check_table().await;
        self.wait(&mut verified, progress).await?;
        Ok(verified)
    }

    /// Waits for the `damaged` chunks while repair makes progress. Returns how many remain damaged. Cancel-safe.
    #[boxed]
    pub async fn wait_for_repair(&self, mut damaged: Vec<Multihash>) -> Result<u64, VerifyError> {
        let mut since = Instant::now();
        self.repair.rescan(damaged.clone()).await;
        loop {
            // Unassigned chunks are forgotten if a peer holds them.
            self.triage_damage().await?;
            let (store, checked) = (self.repair.deps().store.clone(), damaged.clone());
            let step = move || {
                let marked = checked.iter().map(|hash| store.is_damaged(hash));
                marked.collect::<Result<Vec<bool>, StoreError>>()
            };
            let mut marked = self.repair.deps().blocking.run(step).await??.into_iter();
            let before = damaged.len();
            damaged.retain(|_| marked.next().unwrap_or(false));
            if damaged.len() < before {
                since = Instant::now();
            }
            if damaged.is_empty() || since.elapsed() >= self.stall_timeout() {
                return Ok(damaged.len() as u64);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the stall timeout, extended if the repair rate limit makes a single chunk slow.
    fn stall_timeout(&self) -> Duration {
        STALL_TIMEOUT.max(self.repair.fetch_time(2 * MAX_CHUNK_BYTES as u64))
    }

    /// Waits for damaged and missing chunks while repair makes progress. Ignores content added meanwhile, because a
    /// busy network always has some in flight.
    async fn wait(&self, verified: &mut VerifyOutcome, progress: &Sender<JobProgress>) -> Result<(), VerifyError> {
        let (mut fewest, mut since) = (u64::MAX, Instant::now());
        let mut first: Option<HashSet<Multihash>> = None;
        loop {
            let checked = Instant::now();
            let remaining = self.triage_damage().await?;
            let mut lacking = self.repair.find_missing().await?;
            if lacking.count == lacking.sample.len() as u64 {
                let first = first.get_or_insert_with(|| lacking.sample.iter().copied().collect());
                lacking.sample.retain(|hash| first.contains(hash));
                lacking.count = lacking.sample.len() as u64;
            }
            // Other readers may have found more damage meanwhile.
            verified.damaged = verified.damaged.max(remaining.damaged);
            verified.repaired = verified.damaged - remaining.damaged;
            verified.missing = lacking.count;
            let mut waiting: Vec<Multihash> = remaining.assigned.into_iter().chain(lacking.sample).collect();
            waiting.sort_unstable();
            waiting.dedup();
            self.repair.rescan(waiting.clone()).await;
            let open = remaining.damaged.max(lacking.count);
            if open == 0 {
                return Ok(());
            }
            progress.send_modify(|now| now.current = Some(format!("waiting for {open} chunks")));
            if open < fewest {
                (fewest, since) = (open, Instant::now());
            }
            // Polling the tracked chunks is cheaper than a full scan. The pause limits scans to a fifth of the time.
            let pause = POLL_INTERVAL.max(checked.elapsed() * 4);
            loop {
                if since.elapsed() >= self.stall_timeout() {
                    return Ok(());
                }
                sleep(pause).await;
                let (store, tracked) = (self.repair.deps().store.clone(), waiting.clone());
                let step = move || {
                    let missing = tracked.iter().map(|hash| Ok(store.lookup(hash)?.is_none()));
                    missing.collect::<Result<Vec<bool>, StoreError>>()
                };
                let missing = self.repair.deps().blocking.run(step).await??;
                let still = missing.iter().filter(|missing| **missing).count();
                if still < waiting.len() {
                    let mut missing = missing.into_iter();
                    waiting.retain(|_| missing.next().unwrap_or(false));
                    since = Instant::now();
                }
                if waiting.is_empty() {
                    break;
                }
            }
        }
    }
}
