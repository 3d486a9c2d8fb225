//! Stores each chunk of an add on the k storing peers closest to its key (Kademlia's `STORE`).
//!
//! If a peer is full, unreachable or silent, the next closest peer takes its place. This module only places the initial
//! copies: it neither republishes chunks nor remembers missing copies. Once a publication references a chunk, each of
//! the k closest peers fetches it if it is missing (`copies/repair`).
//!
//! With several sites, an add sends its chunks to the closest peers of its own site instead, and the other sites fetch
//! theirs afterwards.
//!
//! In a network of more than k + 12 machines, a small chunk that another machine has already added may be sent again.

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
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use p2p_node_store::{Store, StoreError};
use p2p_node_util::{boxed, lock, worker::TaskGroup};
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

/// Limit on the chunk data in flight across all adds, in permits of `UNIT_BYTES`. Together with the session buffers, it
/// keeps a daemon under 256 MiB.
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

/// Maximum wait for failed jobs to release their chunks: twice as long as a failed job waits for its own chunks in
/// flight.
const MAX_SETTLING: Duration = Duration::from_secs(60);

/// Time without traffic to or from a peer after which the chunk is also sent to the next closest peer (a hedged
/// request). Most disks sync in a tenth of this time.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
/// Replaces `HEDGE_DELAY` while a peer fetches the chunk from another peer. It is longer because this node cannot
/// observe that traffic.
const TAKE_HEDGE_DELAY: Duration = Duration::from_secs(10);
/// Time without traffic after which the next peer in a replication chain stops waiting for its predecessor.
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
    /// Store only on this node. The k closest peers fetch the content once it is published.
    pub local: bool,
    /// Whether the add may finish with two copies if the remaining peers are slow. Repair creates the remaining copies
    /// later.
    pub leaves_slow: bool,
}

impl ReplicationOptions {
    /// Returns how many copies a write with these options makes itself, if there are enough machines.
    pub fn quorum(&self, locate: &LocateService) -> u8 {
        if self.wait.is_some() { self.wanted } else { locate.write_quorum(self.wanted) }
    }
}

/// Replication achieved by an add.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicationReport {
    /// Lowest number of confirmed copies of any chunk. This node's copy counts only if it is among the chunk's k
    /// closest peers.
    pub min: u8,
    /// Storing peers seen within the last hour, including this node: the most copies that can be expected.
    pub seen: usize,
    /// The most copies that the add waited for. It is fewer than wanted if another site is left to fetch the rest.
    pub quorum: u8,
    /// Total size of the chunks that were new to this node, if a storing machine is at another site; otherwise 0.
    pub bytes_for_sites: u64,
    /// Peers that should have taken a copy and did not, and why (at most 16).
    pub failures: Vec<(PeerId, String)>,
    /// Whether any peer refused a chunk for lack of space.
    pub met_full_peer: bool,
    /// Whether every chunk is on this machine's disk. If not, the write must be published before it is acknowledged,
    /// because the peers free unpublished chunks after their grace period.
    pub is_here: bool,
}

/// Stores each chunk of an add on the k peers closest to its key. Cheap to clone.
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
    /// The number of failed jobs that are still telling peers to release the chunks that they had stored.
    giving_up: watch::Sender<usize>,
    slow: SlowPeers,
    outbox: OutboxWriters,
    workers: TaskGroup,
    /// As [`p2p_protocol::replication::RepairConfig::grace`].
    grace: Duration,
    /// Directory for data that does not fit in memory.
    scratch: PathBuf,
}

/// End time, duration and cause of a peer's backoff. The record is kept for another `duration` after it ends, so that a
/// repeated failure doubles the backoff.
#[derive(Debug)]
struct ReplicaBackoff {
    until: Instant,
    duration: Duration,
    error: TransferError,
    /// The peer's epoch when the backoff began, if it was connected.
    epoch: Option<u64>,
}

impl ReplicateInner {
    /// Returns the error that caused the peer's backoff, if that is active.
    fn backoff_error(&self, peer: &PeerId) -> Option<TransferError> {
        let backoff = lock(&self.backoffs);
        backoff.get(peer).filter(|backoff| self.is_active(peer, backoff)).map(|backoff| backoff.error.clone())
    }

    /// A backoff that a dead connection caused ends when the peer connects again. That does not apply in an open
    /// network, where a silent peer could reconnect in order to delay every add.
    fn is_active(&self, peer: &PeerId, backoff: &ReplicaBackoff) -> bool {
        let is_excusable = backoff.error.is_broken_session() && self.references.are_all_members();
        let has_reconnected = self.transfer.epoch(*peer).is_some_and(|epoch| Some(epoch) != backoff.epoch);
        backoff.until > Instant::now() && !(is_excusable && has_reconnected)
    }

    fn start_backoff(&self, peer: PeerId, error: &TransferError) {
        let (mut backoff, now) = (lock(&self.backoffs), Instant::now());
        // Expired records are pruned here, so the map is bounded by the number of ranked peers.
        backoff.retain(|_, backoff| backoff.until + backoff.duration > now);
        let before = backoff.get(&peer);
        if before.is_some_and(|before| self.is_active(&peer, before)) {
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
        let epoch = self.transfer.epoch(peer);
        backoff.insert(peer, ReplicaBackoff { until: now + duration, duration, error: error.clone(), epoch });
    }

    /// Waits until there has been no traffic with `peer` for the current `idle_timeout`, capped at `limit`. A value of
    /// `None` suspends the timer. Cancel-safe.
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
        lock(&self.proven).contains(peer)
    }

    fn mark_proven(&self, peer: PeerId) {
        let mut proven = lock(&self.proven);
        if proven.len() >= MAX_PROVEN {
            proven.clear();
        }
        proven.insert(peer);
    }

    /// Returns whether a publication may already list the chunk, judging by whether it has a row in the reference
    /// table. In a small network, every published chunk has a row on every storing node.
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

    /// Stores a chunk on `peer` once its predecessor in the replication chain is done. Fails at once if the peer is in
    /// backoff. Sends `idle_timeout` the time without traffic after which another peer should be tried as well.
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
                lock(&self.backoffs).remove(&peer);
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
        let local_copies = if self.shared.store.takes_copies() { LocalCopies::All } else { LocalCopies::Assigned };
        self.begin_with(options, local_copies).await
    }

    /// Like [`begin`](Self::begin), for a write that is acknowledged before it is published.
    ///
    /// A light machine keeps the chunks in its outbox (local staging space). If local space runs out, the job sends the
    /// chunks to peers even if `options.local` is set, and [`ReplicationReport::is_here`] is false.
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
        // A failed renewal must not release its chunks. They belong to a version, even if their holders do not know
        // that yet.
        job.never_giving_up()
    }

    /// Waits until failed jobs have released their chunks, and clears the backoffs of full peers. An earlier job's
    /// leftovers then cannot cause the next job to be refused for lack of space.
    #[boxed]
    pub async fn settle_failed_jobs(&self) {
        let mut giving_up = self.shared.giving_up.subscribe();
        let _others_keep_failing = timeout(MAX_SETTLING, giving_up.wait_for(|count| *count == 0)).await;
        lock(&self.shared.backoffs).retain(|_, backoff| !matches!(backoff.error, TransferError::NoSpace { .. }));
    }

    /// Returns whether `peer` was recently marked as slow for delaying a background save.
    pub fn is_slow(&self, peer: &PeerId) -> bool {
        self.shared.slow.contains(peer)
    }

    /// Returns the number of copies that adds are currently sending.
    pub fn in_flight(&self) -> u64 {
        self.shared.in_flight.load(Ordering::Relaxed)
    }
}
