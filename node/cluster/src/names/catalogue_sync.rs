//! Catalogue sync (anti-entropy): exchanges the publications that gossip missed.
//!
//! One session makes two catalogues equal: the opener finds the difference by set reconciliation, then pulls and pushes
//! the missing publications. [`p2p_protocol::catalogue_sync`] schedules the sessions, and [`session`] implements both
//! sides. A node that was offline is up to date within seconds of its first connection.

mod confirm;
pub(crate) mod fresh;
pub(crate) mod joining;
mod leave;
mod peer_limit;
mod refused;
mod session;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use fresh::MemberStore;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use libp2p::PeerId;
use p2p_node_net::{BAN_DURATION, NetError, Network, PeerTable, Stream};
use p2p_node_util::{
    blocking::BlockingPool,
    boxed,
    runner::{self, StateMachineIo, now},
    timing::DurationHistogram,
    worker::{TaskGroup, WorkerHandle},
};
use p2p_protocol::{
    catalogue_sync::{CatalogueSyncInput, CatalogueSyncOutput, CatalogueSyncScheduler},
    rng::SeededRng,
    state_machine::StateMachine as _,
    wire::version::protocol_name,
};
use peer_limit::ExchangeLimiter;
use refused::RefusalCache;
use session::{CatalogueSyncBudget, CatalogueSyncSummary};
use tokio::sync::{broadcast, mpsc, watch};

use super::catalogue::{Catalogue, CatalogueStartError, FirstCatalogueSync, ledger::Ledger};
use crate::sessions::{
    SessionError, serve,
    serve::{SESSION_TIMEOUT, SessionHandler},
};

/// Capacity of the queue that reports served sessions to the scheduler. A dropped report costs one redundant session.
const SERVED_QUEUE_LEN: usize = 64;
/// Capacity of the channels for completed and for requested catalogue syncs.
const CHANNEL_CAPACITY: usize = 256;
/// How long a stream may take to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Delays before repeating a session in which the peer withheld publications. A peer that has just started holds back
/// its own publications until its first catalogue sync, and this node is not up to date without them.
const WITHHELD_RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(500), Duration::from_secs(2)];

pub use confirm::Confirmation;
pub use fresh::{NoQuorum, record_log_origin};
pub use joining::record_joining;

/// Handle to the catalogue sync service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CatalogueSyncService {
    ledger: Arc<Ledger>,
    network: Network,
    protocol: String,
    completed: broadcast::Sender<CompletedCatalogueSync>,
    requests: mpsc::Sender<PeerId>,
    member_store: Arc<MemberStore>,
    refused: Arc<RefusalCache>,
    blocking: BlockingPool,
    timing: DurationHistogram,
    limiter: ExchangeLimiter,
    joining: watch::Sender<bool>,
}

/// A completed catalogue sync: both sides have every publication that either had at its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompletedCatalogueSync {
    /// The other side.
    pub peer: PeerId,
    /// Start of the session.
    pub started: Instant,
}

impl CatalogueSyncService {
    /// Schedules a catalogue sync with `peer`, if it is connected.
    pub fn request(&self, peer: PeerId) {
        // A request that overflows the queue is repeated later by its caller.
        let _ = self.requests.try_send(peer);
    }

    /// Returns the durations of the completed sessions that this node opened.
    pub fn timing(&self) -> &DurationHistogram {
        &self.timing
    }

    /// Subscribes to completed catalogue syncs, opened by either side. A lagging receiver loses the oldest.
    pub fn subscribe(&self) -> broadcast::Receiver<CompletedCatalogueSync> {
        self.completed.subscribe()
    }
}

/// A predicate on peers, supplied by a higher layer.
pub type PeerPredicate = Box<dyn Fn(&PeerId) -> bool + Send + Sync>;

/// Starts serving and opening sync sessions for `catalogue`. `seed` seeds the schedule, and peers for which
/// `is_established` holds are served before other peers.
///
/// # Errors
/// Fails if the store cannot be read or the protocol's streams cannot be accepted.
#[boxed]
pub async fn start(
    network: Network,
    catalogue: &Catalogue,
    is_established: PeerPredicate,
    blocking: BlockingPool,
    seed: u64,
    workers: &TaskGroup,
) -> Result<CatalogueSyncService, CatalogueStartError> {
    let ledger = catalogue.ledger().clone();
    let member_store = Arc::new(MemberStore::load(ledger.clone(), network.clone())?);
    let protocol = protocol_name(ledger.network_name(), "catalogue");
    let inbound = network
        .accept_streams(&protocol, serve::ACCEPT_BACKLOG)
        .await
        .map_err(|why| CatalogueStartError::Join { topic: protocol.clone(), why: Box::new(why) })?;
    let (served, served_rx) = mpsc::channel(SERVED_QUEUE_LEN);
    let (requests, requests_rx) = mpsc::channel(CHANNEL_CAPACITY);
    let mut peers = network.peers();
    peers.mark_changed();
    let scheduler = CatalogueSyncScheduler::new(ledger.local(), SeededRng::new(seed), now());
    let service = CatalogueSyncService {
        joining: joining::load(&ledger, workers),
        ledger,
        network,
        protocol,
        completed: broadcast::Sender::new(CHANNEL_CAPACITY),
        requests,
        member_store,
        refused: Arc::new(RefusalCache::new()),
        blocking,
        timing: DurationHistogram::default(),
        limiter: ExchangeLimiter::default(),
    };
    let server = CatalogueSyncServer { service: service.clone(), is_established, served, has_asked_back: false };
    workers.spawn("catch-up, served", |work| serve::run(server, inbound, work));
    workers.spawn("introductions", |work| fresh::run(service.clone(), work));
    workers.spawn("catch-up", |work| {
        let (service, sessions) = (service.clone(), FuturesUnordered::new());
        let driver = CatalogueSyncDriver { service, peers, served_rx, requests_rx, sessions, opened: 0, work };
        runner::run(scheduler, driver)
    });
    Ok(service)
}

/// The scheduler's I/O: the peer table, ledger notifications and outbound sessions.
struct CatalogueSyncDriver {
    service: CatalogueSyncService,
    peers: watch::Receiver<Arc<PeerTable>>,
    served_rx: mpsc::Receiver<PeerId>,
    requests_rx: mpsc::Receiver<PeerId>,
    /// Running sessions, bounded by the scheduler.
    sessions: FuturesUnordered<BoxFuture<'static, CatalogueSyncInput>>,
    /// Number of sessions opened since startup.
    opened: u64,
    work: WorkerHandle,
}

impl StateMachineIo<CatalogueSyncScheduler> for CatalogueSyncDriver {
    fn execute(&mut self, CatalogueSyncOutput::Open(peer): CatalogueSyncOutput) {
        self.opened += 1;
        let (service, started) = (self.service.clone(), now());
        let session = async move {
            let mut outcome = service.run_session(peer, &service.refused).await;
            if outcome.is_ok() {
                service.ledger.advance_first_catalogue_sync(FirstCatalogueSync::Finished);
            }
            for pause in WITHHELD_RETRY_DELAYS {
                let Some(before) = outcome.as_ref().ok().filter(|summary| summary.withheld).copied() else { break };
                tokio::time::sleep(pause).await;
                let again = service.run_session(peer, &service.refused).await;
                outcome = again.map(|summary| summary.combine(before));
            }
            // A completed sync permits garbage collection. A session that returned conflicting publications to the peer
            // therefore does not count as completed, because the peer has yet to republish them.
            let returned = outcome.as_ref().is_ok_and(|summary| summary.returned);
            if outcome.is_ok() && !returned {
                service.timing.record_since(started);
                // There may be no subscribers.
                let _ = service.completed.send(CompletedCatalogueSync { peer, started });
            }
            let retry = service.handle_outcome(peer, outcome).await || returned;
            CatalogueSyncInput::Ended { peer, retry }
        };
        self.sessions.push(session.boxed());
    }

    async fn next_input(&mut self) -> Option<CatalogueSyncInput> {
        let CatalogueSyncService { ledger, protocol, .. } = &self.service;
        tokio::select! {
            changed = self.peers.changed() => {
                changed.ok()?;
                Some(CatalogueSyncInput::Peers(capable_peers(&self.peers.borrow_and_update(), protocol)))
            }
            () = ledger.new_publications.notified() => Some(CatalogueSyncInput::NewPublication),
            Some(peer) = self.served_rx.recv() => {
                // Only the opener of a session can return conflicting publications, so this node opens its own session
                // if it has any for the peer.
                Some(if ledger.conflicts_of(&peer).is_empty() { CatalogueSyncInput::Served(peer) } else { CatalogueSyncInput::Request(peer) })
            }
            Some(peer) = ledger.next_conflict() => Some(CatalogueSyncInput::Request(peer)),
            Some(peer) = self.requests_rx.recv() => Some(CatalogueSyncInput::Request(peer)),
            Some(ended) = self.sessions.next() => Some(ended),
        }
    }

    fn on_idle(&mut self, scheduler: &CatalogueSyncScheduler) {
        self.service.ledger.set_caught_up(scheduler.is_caught_up());
        if !scheduler.is_caught_up() {
            self.service.ledger.advance_first_catalogue_sync(FirstCatalogueSync::Begun);
        }
        match scheduler.running() as u64 {
            0 => self.work.idle(),
            running => self.work.working(self.opened - running, Some(self.opened)),
        }
        if let Some((at, _)) = scheduler.poll_timeout() {
            self.work.reports_again(at.into());
        }
    }
}

impl CatalogueSyncService {
    /// Opens a session and syncs the catalogue with `peer`, skipping the publications in `refused`.
    async fn run_session(&self, peer: PeerId, refused: &RefusalCache) -> Result<CatalogueSyncSummary, SessionError> {
        let timeout = |_| SessionError::Timeout;
        let opening = tokio::time::timeout(OPEN_TIMEOUT, self.network.open_stream(peer, &self.protocol));
        let stream = opening.await.map_err(timeout)??;
        tracing::debug!(%peer, "opened a catch-up session");
        let started = self.ledger.position();
        let session = session::catalogue_sync(self, peer, refused, stream);
        let summary = tokio::time::timeout(SESSION_TIMEOUT, session).await.map_err(timeout)??;
        self.ledger.on_compared(started).await;
        Ok(summary)
    }

    /// Turns the error of an exchange with `peer` into text, and bans the peer if it violated the protocol.
    async fn ban_if_hostile<T>(&self, peer: PeerId, outcome: Result<T, SessionError>) -> Result<T, String> {
        match outcome {
            Ok(done) => Ok(done),
            Err(SessionError::Hostile(reason)) => {
                self.network.ban(peer, BAN_DURATION, reason.clone()).await;
                Err(reason)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Handles the outcome of a session and returns whether it failed transiently.
    async fn handle_outcome(&self, peer: PeerId, outcome: Result<CatalogueSyncSummary, SessionError>) -> bool {
        match outcome {
            Ok(summary) => {
                if summary.pulled > 0 || summary.pushed > 0 {
                    tracing::debug!(%peer, pulled = summary.pulled, pushed = summary.pushed, "caught up");
                }
                if summary.pulled > 0 {
                    self.ledger.notify_new();
                }
                false
            }
            Err(SessionError::Hostile(reason)) => {
                tracing::warn!(%peer, reason, "a machine violated the catch-up protocol and is refused for an hour");
                self.network.ban(peer, BAN_DURATION, reason).await;
                false
            }
            Err(SessionError::Unsupported | SessionError::Net(NetError::Unsupported { .. } | NetError::Stopped)) => {
                false
            }
            Err(error) => {
                tracing::debug!(%peer, %error, "could not catch up");
                true
            }
        }
    }
}

/// Serves inbound catalogue sync sessions.
struct CatalogueSyncServer {
    service: CatalogueSyncService,
    /// Returns whether a peer is an established storing peer, whose sessions have priority.
    is_established: PeerPredicate,
    /// Reports to the scheduler each peer whose session completed.
    served: mpsc::Sender<PeerId>,
    /// Whether this node has already requested an outbound session to confirm its first sync, which was inbound. It
    /// does so only once, because two peers whose sessions keep failing would otherwise trigger each other without
    /// pause.
    has_asked_back: bool,
}

impl SessionHandler for CatalogueSyncServer {
    const MAX_PER_PEER: usize = peer_limit::MAX_SESSIONS_PER_PEER;
    type Budget = CatalogueSyncBudget;
    type Done = CatalogueSyncSummary;

    fn is_known(&self, peer: &PeerId) -> bool {
        (self.is_established)(peer)
    }

    fn session(
        &self,
        peer: PeerId,
        stream: Stream,
        budget: Arc<CatalogueSyncBudget>,
    ) -> BoxFuture<'static, Result<CatalogueSyncSummary, SessionError>> {
        let service = self.service.clone();
        let started = service.ledger.position();
        async move {
            let summary = session::serve_session(&service, peer, stream, &budget).await?;
            // An inbound session counts as a completed sync only if the catalogues were already equal. Otherwise it may
            // have been interrupted with a difference left, which only its opener knows.
            if summary.was_equal {
                service.ledger.on_compared(started).await;
            }
            Ok(summary)
        }
        .boxed()
    }

    async fn on_ended(&mut self, peer: PeerId, started: Instant, outcome: Result<CatalogueSyncSummary, SessionError>) {
        let CatalogueSyncService { ledger, requests, completed, .. } = &self.service;
        // A session that only pushed a publication or queried a name is not a catalogue sync.
        let reconciled = outcome.as_ref().is_ok_and(|summary| summary.compared);
        // The acceptor cannot tell a broken stream from a closed one, so it knows that no difference remains only if
        // the catalogues were equal from the start.
        let was_equal = outcome.as_ref().is_ok_and(|summary| summary.was_equal);
        self.service.handle_outcome(peer, outcome).await;
        if was_equal {
            ledger.advance_first_catalogue_sync(FirstCatalogueSync::Finished);
        }
        let lacks_first = *ledger.first_catalogue_sync.borrow() != FirstCatalogueSync::Finished;
        if reconciled && lacks_first && !self.has_asked_back {
            self.has_asked_back = requests.try_send(peer).is_ok();
        } else if reconciled {
            // A dropped report costs one redundant session.
            let _ = self.served.try_send(peer);
            if was_equal && ledger.conflicts_of(&peer).is_empty() {
                let _ = completed.send(CompletedCatalogueSync { peer, started });
            }
        }
    }
}

/// Returns the connected peers that serve the protocol, with their connection epochs.
fn capable_peers(table: &PeerTable, protocol: &String) -> Vec<(PeerId, u64)> {
    table
        .peers
        .iter()
        .filter(|(_, peer)| peer.connected && peer.protocols.contains(protocol))
        .map(|(id, peer)| (*id, peer.epoch))
        .collect()
}
