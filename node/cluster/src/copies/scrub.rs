//! Scrubs the store: periodically re-reads every chunk, so that disk corruption is found while peers still have copies.
//!
//! A worker reads the log at a limited rate and resumes after a restart. The store quarantines damaged chunks, and the
//! repair loop fetches them again. After each pass the reference table is checked against the store and the catalogue.
//! [`ScrubService::verify`] does the same at full speed (`verify.rs`).
//!
//! Times are measured in the node's running time ([`LocalTime`](p2p_protocol::replication::LocalTime)).

mod pass;
mod verify;

use std::{sync::Arc, time::Duration};

use futures::future::pending;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{TaskGroup, WorkerHandle};
use p2p_protocol::{Key, Multihash, PeerId};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, sleep_until},
};

pub use self::verify::{VerifyError, VerifyOutcome};
use self::{
    pass::{ScrubPace, ScrubProgress},
    verify::RemainingDamage,
};
use super::{
    holders::HolderFinder,
    repair::{ChunkRole, RepairDeps, RepairError, RepairService},
};

/// Payload bytes per step. Chunks are read one at a time, and the disk is free for other work within milliseconds.
const STEP_BYTES: u64 = 1 << 20;
/// Interval between saves of the position. This much work is repeated after a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a store error.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Interval between checks of damaged chunks. It doubles up to the maximum while there is no progress.
const DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAX_DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Damaged chunks checked per batch.
const DAMAGED_PAGE: usize = 1024;
/// Index tree that holds the position. If the index is lost, a new pass starts.
const TREE: &str = "scrub";
const PASS: &[u8] = b"pass";

/// Detects damaged local chunks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ScrubService {
    repair: RepairService,
    /// `None` disables the periodic scrub.
    pace: Option<ScrubPace>,
    /// Locked while chunks are read.
    pass: Arc<Mutex<ScrubProgress>>,
}

impl ScrubService {
    /// Starts the workers. Every chunk is re-read within `period`; zero disables that.
    pub fn start(repair: RepairService, period: Duration, workers: &TaskGroup) -> Self {
        let pace = (!period.is_zero()).then_some(ScrubPace { period });
        let scrub = Self { repair, pace, pass: Arc::default() };
        let (reading, checking) = (scrub.clone(), scrub.clone());
        workers.spawn("scrub", |worker| async move { reading.run(&worker).await });
        workers.spawn("seeing to damage", |worker| async move { checking.watch_damage(&worker).await });
        scrub
    }

    async fn run(&self, worker: &WorkerHandle) {
        let Some(pace) = self.pace else { return pending().await };
        match self.load_progress() {
            Ok(Some(saved)) => {
                if saved.is_running() && saved.chunks > 0 {
                    let (chunks, bytes) = (saved.chunks, saved.bytes);
                    tracing::debug!(chunks, bytes, "resuming the scrub");
                }
                *self.pass.lock().await = saved;
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot load the progress of the stored data check"),
        }
        let mut saved_at = Instant::now();
        loop {
            let mut pass = self.pass.lock().await;
            let now = self.repair.local_time();
            if let Some(delay) = pass.idle_time(&pace, now) {
                drop(pass);
                let until = Instant::now() + delay;
                worker.waiting(until);
                sleep_until(until).await;
                continue;
            }
            let usage = self.repair.deps().store.usage();
            let remaining = usage.bytes.saturating_sub(pass.bytes);
            worker.working(pass.bytes, Some(usage.bytes.max(pass.bytes)));
            let began = Instant::now();
            worker.reports_again(began);
            let stepped = self.step(&mut pass, STEP_BYTES).await;
            let wait = match stepped {
                Ok(read) => {
                    worker.succeeded();
                    if !pass.is_running() || saved_at.elapsed() >= SAVE_INTERVAL {
                        self.save_progress(&pass);
                        saved_at = Instant::now();
                    }
                    // Steps take longer under load, which also lengthens the pause.
                    pace.wait(read, remaining, pass.began, now).max(began.elapsed() * 3)
                }
                Err(StoreError::Closed) => return,
                Err(error) => {
                    worker.failed(error.into());
                    RETRY_DELAY
                }
            };
            // No deadline is set for the next progress report, because neither the pause nor the check of a large table
            // has a fixed upper bound.
            worker.working(pass.bytes, Some(usage.bytes.max(pass.bytes)));
            let done = !pass.is_running();
            drop(pass);
            if done {
                self.repair.check_table().await;
            }
            sleep(wait).await;
        }
    }

    /// Reads about `bytes` more bytes, starting a new pass if none is running. Returns the bytes read.
    async fn step(&self, pass: &mut ScrubProgress, bytes: u64) -> Result<u64, StoreError> {
        if !pass.is_running() {
            *pass = ScrubProgress::begin(self.repair.local_time());
        }
        let step = self.repair.deps().store.scrub_step(pass.position, bytes).await?;
        pass.record_step(&step);
        if !step.damaged.is_empty() {
            let damaged = step.damaged.iter().map(|entry| entry.cid.hash).collect();
            self.repair.rescan(damaged).await;
        }
        if !pass.is_running() && pass.chunks > 0 {
            let ScrubProgress { chunks, bytes, damaged, .. } = *pass;
            tracing::info!(chunks, bytes, damaged, "finished checking all stored data");
        }
        Ok(step.bytes)
    }

    fn load_progress(&self) -> Result<Option<ScrubProgress>, StoreError> {
        let saved = self.repair.deps().store.meta(TREE)?;
        Ok(saved.iter().find(|(key, _)| key == PASS).and_then(|(_, value)| ScrubProgress::from_bytes(value)))
    }

    /// Saves the position. A failure only causes some chunks to be read again.
    fn save_progress(&self, pass: &ScrubProgress) {
        if let Err(error) = self.repair.deps().store.set_meta(TREE, PASS, &pass.to_bytes()) {
            tracing::debug!(%error, "cannot save the scrub position");
        }
    }

    /// Periodically handles chunks that any reader has found damaged.
    async fn watch_damage(&self, worker: &WorkerHandle) {
        let (mut wait, mut before) = (DAMAGE_CHECK_INTERVAL, 0);
        loop {
            // References are unknown until the repair loop is running.
            let checked =
                if self.repair.is_running() { self.triage_damage().await } else { Ok(RemainingDamage::default()) };
            match checked {
                Ok(remaining) => {
                    let same = remaining.damaged == before && remaining.damaged > 0;
                    wait = if same { (wait * 2).min(MAX_DAMAGE_CHECK_INTERVAL) } else { DAMAGE_CHECK_INTERVAL };
                    before = remaining.damaged;
                }
                Err(RepairError::Store(StoreError::Closed)) => return,
                Err(error) => tracing::warn!(%error, "cannot check damaged data"),
            }
            worker.idle();
            sleep(wait).await;
        }
    }

    /// Forgets damaged chunks that are unreferenced, or that are not assigned here and that a peer holds. Assigned
    /// chunks are left to the repair loop. Returns the remaining damage.
    async fn triage_damage(&self) -> Result<RemainingDamage, RepairError> {
        let mut remaining = RemainingDamage::default();
        let mut after = None;
        let RepairDeps { store, transfer, locate, blocking, .. } = self.repair.deps();
        let holders = HolderFinder::new(transfer.clone(), locate.clone());
        loop {
            let reading = store.clone();
            let page = blocking.run(move || reading.damaged(after, DAMAGED_PAGE)).await.map_err(StoreError::from)??;
            let page: Vec<Multihash> = page.into_iter().map(|entry| entry.cid.hash).collect();
            let Some(last) = page.last() else { return Ok(remaining) };
            after = Some(Key::from(last));
            let (mut done, mut caches, mut copies) = (Vec::new(), Vec::new(), 1);
            for (hash, (role, wanted)) in page.iter().zip(&self.repair.copy_kinds(page.clone()).await?) {
                match role {
                    ChunkRole::Unreferenced => done.push(*hash),
                    ChunkRole::Cached => {
                        caches.push(*hash);
                        copies = copies.max(*wanted);
                    }
                    ChunkRole::Assigned => remaining.assigned.push(*hash),
                }
            }
            let held: Vec<Vec<PeerId>> = holders.find(&caches, copies).await;
            done.extend(caches.iter().zip(&held).filter(|(_, held)| !held.is_empty()).map(|(hash, _)| *hash));
            remaining.damaged += (page.len() - done.len()) as u64;
            remaining.assigned.truncate(verify::MAX_TRACKED);
            if !done.is_empty() {
                store.remove(done).await?;
            }
        }
    }
}
