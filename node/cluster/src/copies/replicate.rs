//! Stores chunks on the k nearest storing peers: the fast path of an add.
//!
//! This module does not remember missing copies. Once the publication references a chunk, the repair loops of its
//! replica set fetch it (`copies/repair`).

mod batch;
mod chain;
#[cfg(test)]
mod chain_tests;
mod distribute;
mod give_up;
mod job;
mod outbox;
mod pace;
mod renew;
mod renewal_queue;
mod reserve;
mod slow;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use p2p_node_store::{Store, StoreError};
use p2p_node_util::{boxed, worker::TaskGroup};
use p2p_protocol::{Chunk, PeerId};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use self::{chain::ChainPosition, job::LocalCopies, outbox::OutboxWriters, slow::SlowPeers};
pub use self::{job::ReplicationJob, pace::UploadPace};
use super::{
    locate::LocateService,
    references::ReferenceTable,
    transfer::{LinkStats, TransferError, TransferService},
};

/// Permits for the chunks in flight of all adds. With the session buffers, a daemon stays under 256 MiB.
const NODE_UNITS: usize = 48 * 1024;
/// Backoff for a full peer. Without it each chunk would cost a round trip for the same refusal.
const FULL_BACKOFF: Duration = Duration::from_secs(5);
/// Initial backoff for an unreachable or silent peer, doubled on each further failure. Without it such a peer would
/// delay every chunk of every add.
const MIN_BACKOFF: Duration = Duration::from_secs(10);
/// Initial backoff for a silent peer that has never stored a chunk for this node. An attacker can create many such
/// identities.
const UNPROVEN_BACKOFF: Duration = Duration::from_secs(60);
/// Upper limit of the doubling backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(5 * 60);

/// Twice what a failed job waits for its chunks in flight.
const MAX_SETTLING: Duration = Duration::from_secs(60);

/// Time without traffic to or from a peer after which the next nearest is asked as well. Most disks sync in a tenth of
/// this.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
/// Hedge delay while a peer fetches the chunk from another peer, because this node cannot see that traffic.
const TAKE_HEDGE_DELAY: Duration = Duration::from_secs(10);
/// Time without traffic after which the next peer in a chain stops waiting for its predecessor.
const CHAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of peers remembered as having stored a chunk; several times the number ever connected.
const MAX_PROVEN: usize = 4096;

/// Replication settings of an add.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationOptions {
    /// Wanted copies, 1 to 16.
    pub wanted: u8,
    /// Copies to wait for. `None` means `wanted`, capped by the number of storing peers.
    pub wait: Option<u8>,
    /// Store only on this node. The replica set fetches the content once it is published.
    pub local: bool,
    /// Whether two copies will do if the others would take long. Repair brings those.
    pub leaves_slow: bool,
}

/// Replication achieved by an add.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicationReport {
    /// Lowest number of confirmed copies of any chunk. This node counts if it is in the replica set.
    pub min: u8,
    /// Storing peers seen within the last hour, including this node: the most copies that can be expected.
    pub seen: usize,
    /// Peers that should have taken a copy and did not, and why (at most 16).
    pub failures: Vec<(PeerId, String)>,
    /// Whether one of them lacked the space.
    pub met_full_peer: bool,
    /// Whether every chunk is on this machine's disk. If not, the write must be published before it is acknowledged,
    /// because the peers free unpublished chunks after their grace period.
    pub is_here: bool,
}

/// Stores the chunks of adds on their replica sets. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicateService {
    shared: Arc<ReplicateInner>,
}

/// State shared by all replication jobs.
#[derive(Debug)]
struct ReplicateInner {
    store: Store,
    /// Records when each chunk was acknowledged.
    references: ReferenceTable,
    locate: LocateService,
    transfer: TransferService,
    /// Limits the chunk bytes in flight across all adds, in `UNIT_BYTES`.
    units: Arc<Semaphore>,
    in_flight: AtomicU64,
    /// Peers that are skipped after a recent failure.
    backoffs: Mutex<HashMap<PeerId, ReplicaBackoff>>,
    /// Peers that have stored a chunk for this node since startup.
    proven: Mutex<HashSet<PeerId>>,
    /// The number of failed jobs that are still handing their acknowledgements back.
    giving_up: watch::Sender<usize>,
    slow: SlowPeers,
    outbox: OutboxWriters,
    workers: TaskGroup,
    /// As [`p2p_protocol::replication::RepairConfig::grace`].
    grace: Duration,
    /// Directory for data that does not fit in memory.
    scratch: PathBuf,
}

/// End, duration and cause of a peer's backoff. The record outlives its end by the same duration, so that repeats
/// double.
#[derive(Debug)]
struct ReplicaBackoff {
    until: Instant,
    duration: Duration,
    error: TransferError,
}

impl ReplicateInner {
    fn takes_copies(&self) -> bool {
        self.store.takes_copies()
    }

    fn lock_backoffs(&self) -> MutexGuard<'_, HashMap<PeerId, ReplicaBackoff>> {
        // Nothing under this lock panics.
        self.backoffs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error that caused the peer's backoff, if that is active.
    fn backoff_error(&self, peer: &PeerId) -> Option<TransferError> {
        let backoff = self.lock_backoffs();
        backoff.get(peer).filter(|backoff| backoff.until > Instant::now()).map(|backoff| backoff.error.clone())
    }

    fn start_backoff(&self, peer: PeerId, error: &TransferError) {
        let (mut backoff, now) = (self.lock_backoffs(), Instant::now());
        // Expired records are pruned here, so the map is bounded by the number of ranked peers.
        backoff.retain(|_, backoff| backoff.until + backoff.duration > now);
        let before = backoff.get(&peer);
        if before.is_some_and(|before| before.until > now) {
            // Another chunk has already started a backoff for the same outage.
            return;
        }
        let duration = match error {
            TransferError::NoSpace { .. } => FULL_BACKOFF,
            TransferError::Refused { .. } | TransferError::Unsupported { .. } => return,
            TransferError::Net(_) | TransferError::Timeout { .. } | TransferError::Violation { .. } => {
                let silent = matches!(error, TransferError::Timeout { .. });
                let min = if silent && !self.is_proven(&peer) { UNPROVEN_BACKOFF } else { MIN_BACKOFF };
                before.map_or(min, |before| (2 * before.duration).clamp(min, MAX_BACKOFF))
            }
        };
        backoff.insert(peer, ReplicaBackoff { until: now + duration, duration, error: error.clone() });
    }

    /// Waits until a peer has been idle for `idle_timeout`, capped at `limit`. `None` suspends the timer. Cancel-safe.
    async fn wait_until_idle(
        &self,
        peer: PeerId,
        limit: Duration,
        mut idle_timeout: watch::Receiver<Option<Duration>>,
    ) {
        loop {
            let time = *idle_timeout.borrow_and_update();
            if let Some(time) = time {
                self.transfer.wait_until_idle(peer, time.min(limit)).await;
                if *idle_timeout.borrow() == Some(time) {
                    return;
                }
            } else if idle_timeout.changed().await.is_err() {
                // The upload ended while the timer was suspended.
                return;
            }
        }
    }

    fn is_proven(&self, peer: &PeerId) -> bool {
        self.proven.lock().unwrap_or_else(PoisonError::into_inner).contains(peer)
    }

    fn mark_proven(&self, peer: PeerId) {
        let mut proven = self.proven.lock().unwrap_or_else(PoisonError::into_inner);
        if proven.len() >= MAX_PROVEN {
            proven.clear();
        }
        proven.insert(peer);
    }

    /// Returns whether a publication is known to list a chunk. In a small network, every such chunk has a row here.
    fn may_be_published(&self, chunk: &Chunk) -> bool {
        self.references.row(&chunk.to_ref().key()).is_ok_and(|row| row.is_some())
    }

    /// Assigns each peer its position in a chunk's replication chain.
    fn build_chain(&self, asked: Vec<PeerId>) -> Vec<(PeerId, ChainPosition)> {
        // A peer in backoff cannot forward the chunk, so it stays out of the chain.
        chain::build_chain(asked, |peer| {
            self.backoff_error(peer).map_or_else(|| self.transfer.link_stats(*peer), |_| LinkStats::default())
        })
    }

    /// Stores a chunk on a peer in chain order, failing at once if the peer is in backoff. Publishes the current hedge
    /// delay to `idle_timeout`.
    async fn store_on_peer(
        &self,
        peer: PeerId,
        (chunk, may_exist): (Chunk, bool),
        position: ChainPosition,
        idle_timeout: watch::Sender<Option<Duration>>,
    ) -> Result<(), TransferError> {
        if let Some(error) = self.backoff_error(&peer) {
            return Err(error);
        }
        let _counted = InFlightCopy::new(&self.in_flight);
        let ChainPosition { before, mut next } = position;
        let chosen_source = OnceLock::new();
        let source = async {
            idle_timeout.send_replace(None);
            let source = before.wait().await;
            idle_timeout.send_replace(Some(if source.is_some() { TAKE_HEDGE_DELAY } else { HEDGE_DELAY }));
            *chosen_source.get_or_init(|| source)
        };
        let storing = self.transfer.store_unless_held(peer, chunk, may_exist, source);
        tokio::pin!(storing);
        let result = tokio::select! {
            result = &mut storing => result,
            () = self.wait_until_idle(peer, CHAIN_TIMEOUT, idle_timeout.subscribe()), if next.is_waiting() => {
                next.release(None, chosen_source.get().copied().flatten());
                storing.await
            }
        };
        next.release(result.is_ok().then_some(peer), chosen_source.get().copied().flatten());
        match &result {
            Ok(()) => {
                self.lock_backoffs().remove(&peer);
                self.mark_proven(peer);
            }
            Err(error) => self.start_backoff(peer, error),
        }
        result
    }
}

/// Counts one copy as in flight until dropped.
struct InFlightCopy<'a>(&'a AtomicU64);

impl<'a> InFlightCopy<'a> {
    fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for InFlightCopy<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ReplicateService {
    /// Creates the service. Unreferenced chunks are deleted after `grace`. `scratch` is a directory for data that does
    /// not fit in memory.
    pub fn new(
        store: Store,
        references: ReferenceTable,
        locate: LocateService,
        transfer: TransferService,
        grace: Duration,
        scratch: PathBuf,
        workers: &TaskGroup,
    ) -> Self {
        let shared = Arc::new(ReplicateInner {
            store,
            references,
            locate,
            transfer,
            units: Arc::new(Semaphore::new(NODE_UNITS)),
            in_flight: AtomicU64::new(0),
            backoffs: Mutex::default(),
            proven: Mutex::default(),
            giving_up: watch::Sender::new(0),
            slow: SlowPeers::default(),
            outbox: OutboxWriters::default(),
            workers: workers.clone(),
            grace,
            scratch,
        });
        Self { shared }
    }

    /// Fails early if the local disk is not writable, because the add could not be published.
    ///
    /// # Errors
    /// The reason why the store rejects writes.
    pub fn check_disk(&self) -> Result<(), StoreError> {
        self.shared.store.check_writable()
    }

    /// Starts the job of an add. Waits for the first discovery round unless `options.local` is set.
    #[boxed]
    pub async fn begin(&self, options: ReplicationOptions) -> ReplicationJob {
        let local_copies = if self.shared.takes_copies() { LocalCopies::All } else { LocalCopies::Assigned };
        self.begin_with(options, local_copies).await
    }

    /// Like [`begin`](Self::begin), for a write that is acknowledged before it is published. A light machine holds the
    /// chunks in its outbox. Once there is no room, the job sends them to the peers, even with `options.local`,
    /// and [`ReplicationReport::is_here`] is false.
    #[boxed]
    pub async fn begin_staging(&self, options: ReplicationOptions) -> ReplicationJob {
        self.begin_with(options, LocalCopies::Outbox).await
    }

    async fn begin_with(&self, mut options: ReplicationOptions, mut local_copies: LocalCopies) -> ReplicationJob {
        if self.shared.store.is_ephemeral() {
            options.local = false;
            local_copies = LocalCopies::Assigned;
        }
        if !options.local {
            self.shared.locate.discovered().await;
        }
        ReplicationJob::new(self.shared.clone(), options, local_copies)
    }

    /// Starts a job that renews previously added chunks with [`ReplicationJob::renew_existing`], after the first
    /// discovery round. This node stores only the chunks assigned to it.
    #[boxed]
    pub async fn begin_renewal(&self, wanted: u8) -> ReplicationJob {
        self.shared.locate.discovered().await;
        let job = ReplicationJob::new(
            self.shared.clone(),
            ReplicationOptions { wanted, wait: None, local: false, leaves_slow: false },
            LocalCopies::Assigned,
        );
        // Its chunks belong to a version, even if their holders do not know that yet.
        job.never_giving_up()
    }

    /// Waits until the chunks of the jobs that have failed give way, so that a refusal of the next is its own.
    #[boxed]
    pub async fn settle_failed_jobs(&self) {
        let mut giving_up = self.shared.giving_up.subscribe();
        let _others_keep_failing = timeout(MAX_SETTLING, giving_up.wait_for(|count| *count == 0)).await;
        self.shared.lock_backoffs().retain(|_, backoff| !matches!(backoff.error, TransferError::NoSpace { .. }));
    }

    /// Returns whether a peer has lately kept a background save waiting.
    pub fn is_slow(&self, peer: &PeerId) -> bool {
        self.shared.slow.contains(peer)
    }

    /// Returns the number of copies that adds are currently sending.
    pub fn in_flight(&self) -> u64 {
        self.shared.in_flight.load(Ordering::Relaxed)
    }
}
