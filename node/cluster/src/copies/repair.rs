//! Keeps every chunk on its k closest peers as machines join, leave or lose data, and deletes unreferenced chunks.
//!
//! This takes the place of Kademlia's periodic republishing. Nothing is pushed: each node learns from the catalogue
//! which chunks exist, and fetches the missing chunks that are *assigned* to it, meaning that it is among the k storing
//! peers closest to their keys.
//!
//! [`p2p_protocol::replication`] makes the decisions, in two state machines that share the [`ReferenceTable`]. The
//! *indexer* (`indexer_driver.rs`) reads manifests into the table, so that each chunk's row lists the live publications
//! that need it. The *repair loop* (`driver.rs`) compares the rows with the local store and the current peers, and
//! fetches or deletes chunks. If the table is lost, it is rebuilt and both state machines restart.

mod arrivals;
mod diff_cache;
pub mod drain;
mod driver;
pub mod gc;
mod held_pins;
mod history_job;
mod index_job;
mod index_progress;
mod index_source;
mod index_tasks;
mod indexer_driver;
pub mod pins;
mod query;
pub mod space;
mod table_check;
mod unreadable;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Instant,
};

use p2p_node_platform::clock::until_counted_sleep;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{
    blocking::BlockingPool,
    lock,
    runner::{self, now},
    worker::{TaskGroup, WorkerHandle},
};
pub use p2p_protocol::replication::repair_loop::ChunkRole;
use p2p_protocol::{
    PeerId,
    catalogue::Publication,
    replication::{self, CopyHistogram, GcPause, KeyRange, RepairConfig, RepairLoop, indexer::ManifestIndexer},
    rng::SeededRng,
    state_machine::StateMachine as _,
};
use tokio::{
    sync::{broadcast, mpsc, watch},
    time::Duration,
};

use self::{
    driver::RepairDriver, index_progress::SharedIndexProgress, indexer_driver::IndexerDriver, query::RepairQuery,
    table_check::RepairSenders, unreadable::UnreadableVersions,
};
pub use self::{
    query::RepairOverview,
    table_check::{MissingReplicas, TableDrift},
};
use super::{
    archive::ArchiveRecords,
    audit::AuditService,
    fetch::FetchService,
    locate::LocateService,
    references::{ReferenceTable, RowPage},
    transfer::TransferService,
};
use crate::names::{catalogue::Catalogue, catalogue_sync::CatalogueSyncService};

/// Capacity of the repair loop's input queue. Inputs are small, and senders wait when it is full.
const INPUT_QUEUE: usize = 256;
/// Capacity of the query queue. A user sends one query at a time, for at most a page of rows.
const QUERY_QUEUE: usize = 8;
/// Delay before the table is reopened after a store failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// State of this node's assigned chunks, for status reports.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RepairHealth {
    /// Chunks assigned to this node, whether stored or not.
    pub assigned: u64,
    /// Missing chunks in the repair queue.
    pub missing: usize,
    /// Missing chunks that are being fetched.
    pub fetching: usize,
    /// Chunks found to be missing on a peer that should store them.
    pub missing_on_peers: usize,
    /// Assigned chunks by number of existing copies, from [`RepairLoop::copies`]. May be some seconds old.
    pub copies: CopyHistogram,
    /// Assigned chunks with fewer copies than wanted.
    pub under_replicated: u64,
    /// Whether over a third of the storing machines are offline, which makes the repair delay eight times as long.
    pub cautious: bool,
    /// Whether repair has stopped for lack of free space. A chunk may not fit even though this node's handshake does
    /// not report it as full.
    pub is_full: bool,
    /// Bytes of missing chunks fetched since the node started, excluding pinned chunks.
    pub repaired_bytes: u64,
    /// Changes whenever a change among the peers may have changed the assigned chunks.
    pub view_version: u64,
}

/// Handle to the repair service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RepairService {
    health: Arc<Mutex<RepairHealth>>,
    deps: RepairDeps,
    settings: RepairConfig,
    queries: mpsc::Sender<RepairQuery>,
    /// Channels to the state machines, set once they run.
    senders: Arc<Mutex<Option<RepairSenders>>>,
    /// Incremented whenever the pin records change.
    pins: watch::Sender<u64>,
    index_progress: SharedIndexProgress,
    /// When [`completion`](Self::completion) last succeeded, for any caller.
    completed_at: Arc<Mutex<Option<Instant>>>,
    unreadable: UnreadableVersions,
    acquaintances: watch::Sender<PeerAcquaintance>,
}

/// Information about peers that comes from earlier runs or from other machines.
#[derive(Clone, Default, Debug)]
struct PeerAcquaintance {
    /// How long each peer had been known as a storing peer when this run began.
    met: BTreeMap<PeerId, Duration>,
    /// The storing peers that are laptops, each with how long it has been offline.
    sleepers: BTreeMap<PeerId, Duration>,
}

/// Errors of the repair service.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The index was lost, and the reference table is being rebuilt.
    #[error("this machine is rebuilding its list of the data that it should hold")]
    NoTable,
    /// No other storing peer is connected.
    #[error("no other machine that stores data is connected to take over the copies")]
    NoPeers,
    /// All other storing peers that are connected are full.
    #[error("some data is only on this machine, and no other connected machine has enough free space for it")]
    NoRoom,
    /// The drain would leave chunks at a single site.
    #[error("without this machine, some files would be at only one site")]
    OneSiteLeft,
    /// The drain was cancelled.
    #[error("the drain was cancelled")]
    DrainCancelled,
    /// The pin limit is reached.
    #[error("this machine already has the maximum of {} pins", pins::MAX_PINS)]
    TooManyPins,
    /// The content to pin is not a valid publication.
    #[error("this content cannot be pinned: its metadata is not valid")]
    Unpinnable,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Dependencies of the repair service.
#[derive(Clone, Debug)]
pub struct RepairDeps {
    /// The local chunk store.
    pub store: Store,
    /// The reference table.
    pub references: ReferenceTable,
    /// Tracks the storing peers.
    pub locate: LocateService,
    /// Transfer sessions with peers.
    pub transfer: TransferService,
    /// Fetches chunks from any holder.
    pub fetch: FetchService,
    /// The catalogue of publications.
    pub catalogue: Catalogue,
    /// Synchronises the catalogue with peers (anti-entropy).
    pub catalogue_sync: CatalogueSyncService,
    /// Audits neighbours and requests proofs.
    pub audit: AuditService,
    /// The archive's records, or `None` if this node is not an archive.
    pub archive: Option<ArchiveRecords>,
    /// Runs blocking work.
    pub blocking: BlockingPool,
}

impl RepairDeps {
    /// Runs `work` with the reference table on a blocking thread.
    async fn with_table<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReferenceTable) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let table = self.references.clone();
        self.blocking.run(move || work(&table)).await?
    }

    /// Like [`with_table`](Self::with_table), but pauses afterwards if the node is busy with foreground work.
    async fn with_table_throttled<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReferenceTable) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let began = now();
        let done = self.with_table(work).await;
        self.transfer.throttle().pause_if_busy(now().saturating_duration_since(began)).await;
        done
    }

    /// Reads the first page of rows in a key range.
    async fn rows(&self, range: KeyRange) -> Result<RowPage, StoreError> {
        self.with_table(move |table| table.rows(&range)).await
    }
}

impl RepairService {
    /// Starts the service. `storing` is whether this node accepts chunks; `seed` seeds the random generator.
    pub fn start(deps: RepairDeps, settings: RepairConfig, storing: bool, seed: u64, workers: &TaskGroup) -> Self {
        let (queries, mut query_rx) = mpsc::channel(QUERY_QUEUE);
        let service = Self {
            health: Arc::default(),
            deps,
            settings,
            queries,
            senders: Arc::default(),
            pins: watch::Sender::new(0),
            index_progress: SharedIndexProgress::default(),
            completed_at: Arc::default(),
            unreadable: UnreadableVersions::default(),
            acquaintances: watch::Sender::default(),
        };
        let running = service.clone();
        workers.spawn("upkeep", |work| async move {
            let mut rng = SeededRng::new(seed);
            loop {
                if let Err(error) = run_until_lost(&running, storing, &mut rng, &mut query_rx, &work).await {
                    work.failed(error.into());
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        });
        service
    }

    /// Returns whether manifests are being read into the reference table.
    pub fn is_indexing(&self) -> bool {
        self.index_progress.get().is_reading
    }

    /// Returns how long fetching `bytes` takes at the repair rate limit.
    pub fn fetch_time(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.settings.repair_bytes_per_second as f64)
    }

    /// Returns whether the chunks of `publication`, which must have a manifest, have been indexed into the reference
    /// table.
    pub(crate) fn has_indexed(&self, publication: &Publication) -> bool {
        let (table, id) = (&self.deps.references, index_source::reference_id(publication));
        if !publication.has_prefix_tree() {
            return [id, index_source::recounted_id(publication)]
                .into_iter()
                .any(|id| table.is_covered(id).unwrap_or(false));
        }
        matches!(table.indexed_history(id), Ok(Some((_, versions))) if versions.contains_key(&publication.version))
    }

    /// Returns the service's dependencies.
    pub fn deps(&self) -> &RepairDeps {
        &self.deps
    }

    fn senders(&self) -> Option<RepairSenders> {
        lock(&self.senders).clone()
    }

    /// Returns the latest state of the assigned chunks.
    pub fn health(&self) -> RepairHealth {
        *lock(&self.health)
    }

    /// Marks long-standing storing peers from an earlier run as established, which gives each its own upload quota.
    pub fn restore_established(&self, peers: impl IntoIterator<Item = PeerId>) {
        self.deps.references.restore_established(peers);
    }

    /// Restores how long ago each storing peer was first met, so that a restart does not reset its probation: the
    /// period during which its proofs do not allow this node to evict a copy.
    pub fn restore_meetings(&self, met: BTreeMap<PeerId, Duration>) {
        self.acquaintances.send_modify(|known| known.met = met);
    }

    /// Sets which storing peers are laptops, and how long each has been offline.
    pub(crate) fn set_sleepers(&self, sleepers: BTreeMap<PeerId, Duration>) {
        self.acquaintances.send_if_modified(|known| std::mem::replace(&mut known.sleepers, sleepers) != known.sleepers);
    }
}

/// Runs the indexer and the repair loop until the reference table is lost, or until a system suspend makes their clock
/// diverge from the table's clock.
async fn run_until_lost(
    service: &RepairService,
    storing: bool,
    rng: &mut SeededRng,
    queries: &mut mpsc::Receiver<RepairQuery>,
    work: &WorkerHandle,
) -> Result<(), StoreError> {
    let (deps, settings) = (&service.deps, service.settings);
    let RepairDeps { references, locate, catalogue, .. } = deps;
    if !references.is_built() {
        tracing::debug!("rebuilding the reference table");
        if !deps.with_table(|table| table.rebuild()).await? {
            // Repair needs the table, so the rebuild is retried until the index is back.
            tokio::time::sleep(RETRY_DELAY).await;
            return Ok(());
        }
        // Chunks stored during the rebuild have no rows yet.
        table_check::backfill_rows(deps).await?;
    }
    let (local, time) = (locate.local(), references.local_time());
    let mut repair_loop = RepairLoop::new(local, storing, settings, now(), time, SeededRng::new(rng.next_u64()));
    // Unindexed publications may reference any chunk, so garbage collection waits for the indexer.
    repair_loop.handle(now(), replication::RepairInput::PauseGc(Some(GcPause::Reading)));
    let ranges: BTreeMap<_, _> =
        references.ranges()?.into_iter().map(|(copies, part)| (copies, Arc::new(part))).collect();
    let previous =
        references.checkpoint()?.map(|checkpoint| indexer_driver::PreviousIndex { checkpoint, ranges: ranges.clone() });
    let salt = previous.as_ref().map_or_else(|| rng.next_u64(), |previous| previous.checkpoint.digest.salt());
    let indexer =
        ManifestIndexer::new(settings.grace, ranges).with_salt(salt).with_private(references.are_all_members());
    let (inputs, incoming) = mpsc::channel(INPUT_QUEUE);
    let (rank, ranks) = watch::channel(None);
    // The subscription precedes the catalogue read so that no change is missed.
    let liveness: broadcast::Receiver<_> = catalogue.subscribe_live();
    let (check_tx, checks) = mpsc::channel(table_check::CHECK_QUEUE);
    *lock(&service.senders) = Some(RepairSenders { repair_loop: inputs.clone(), indexer: check_tx });
    let copy_rules = catalogue.ledger().copy_rules.subscribe();
    let pins = service.pins.subscribe();
    let receivers = indexer_driver::IndexerReceivers { liveness, copy_rules, ranks, checks, pins };
    let indexer_driver = IndexerDriver::new(service, inputs, receivers, previous)?;
    let driver = RepairDriver::new(service, incoming, rank, queries, work);
    // Both state machines are dropped together, so the repair loop's channel is open while the indexer runs.
    tokio::select! {
        () = runner::run(indexer, indexer_driver) => {}
        () = until_counted_sleep(runner::run(repair_loop, driver)) => {}
        () = references.lost() => tracing::debug!("the reference table was lost"),
    }
    Ok(())
}
