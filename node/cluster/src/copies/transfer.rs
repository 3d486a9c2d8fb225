//! Transfers chunks between two peers over a long-lived, pipelined session. See "Chunk transfer" in `protocol/SPEC.md`
//! for the wire format.
//!
//! The main requests are `Put`, which stores a chunk like Kademlia's `STORE`, and `Want`, which retrieves a chunk like
//! `FIND_VALUE` but never returns closer peers. An `Offer` asks whether the peer needs a chunk before its bytes are
//! sent. Each session starts with a handshake, in which both sides report whether they store chunks and how much space
//! they have.
//!
//! A node sends requests on streams that it opens ([`session`]) and answers on streams that it accepts ([`serve`]).
//! Sessions are opened on demand, kept open, and reopened when the connection changes. A request that was
//! in flight on the old connection is repeated on the new one.

mod bulk;
mod lending;
mod pending;
mod presence;
mod redirects;
mod reservations;
mod serve;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod throughput;
mod want_batch;

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use p2p_node_net::{BAN_DURATION, InboundStream, NetError, Network};
use p2p_node_store::{DiskState, Store};
use p2p_node_util::{
    boxed, lock,
    worker::{TaskGroup, WorkerHandle},
};
pub use p2p_protocol::wire::transfer::{HeldChunk, PeerHandshake};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Multihash, PeerId,
    token_bucket::TokenBucket,
    wire::{
        transfer::{MAX_HAVES, MAX_RENEWALS},
        version::protocol_name,
    },
};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

pub use self::session::OfferReply;
use self::{
    bulk::BulkPace,
    lending::LentChunks,
    presence::LocalPresence,
    redirects::RecentReaders,
    serve::TransferBudget,
    session::TransferSession,
    stream::TransferTraffic,
    want_batch::{ChunkReply, WantKind},
};
use super::{read_cache::ReadCache, references::ReferenceTable, throttle::BackgroundThrottle};

/// Bytes per permit of the semaphores that limit chunks in flight.
pub(crate) const UNIT_BYTES: u64 = 1024;
/// Maximum inbound streams waiting to be accepted. The value is a guess that lets a hundred peers open sessions at
/// once.
const ACCEPT_BACKLOG: usize = 128;
/// Maximum inbound sessions per peer: the session in use, and its replacement after a reconnection.
const INBOUND_PER_PEER: usize = 2;
/// Maximum inbound sessions across all peers. An idle session costs about 16 KiB.
const MAX_INBOUND: usize = 1024;
/// Maximum inbound sessions from strangers (peers that this node has not known for long). Identities cost nothing to
/// create, so half of all sessions are reserved for known peers.
const MAX_STRANGER_INBOUND: usize = MAX_INBOUND / 2;
/// Number of session slots at which slots without an open session are pruned.
const MAX_SLOTS: usize = 1024;
/// New chunks up to this size are sent without first asking whether the peer needs them (an offer). On a LAN, that
/// round trip would cost as much as sending the chunk.
const DIRECT_PUT_BYTES: usize = 16 * 1024;
/// Delay before retrying a session that failed to open, unless the peer reconnects.
const REOPEN_AFTER: Duration = Duration::from_millis(500);
/// How often one request follows its peer to another connection. One move can change the epoch more than once.
const MAX_MOVES: usize = 3;
/// Longest time between the failure of a closing connection's streams and the report that it has closed.
const CLOSE_REPORT_DELAY: Duration = Duration::from_millis(1200);
/// Round-trip time at or above which a peer is considered to be outside the local network. A LAN stays below it, even
/// if new connections briefly delay their first packets. Two machines at a remote site prefer to fetch from each other
/// only if the link to the other machines has at least this round-trip time.
pub const FAR_RTT: Duration = Duration::from_millis(10);

/// Failure of a request to a peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransferError {
    /// The session could not be opened, or broke.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The peer is full.
    #[error("{peer} has no space")]
    NoSpace {
        /// The peer.
        peer: PeerId,
    },
    /// The peer does not store chunks, or its disk failed.
    #[error("{peer} refused: {reason}")]
    Refused {
        /// The peer.
        peer: PeerId,
        /// The peer's stated reason.
        reason: String,
    },
    /// The peer violated the protocol or sent corrupt data, and was banned.
    #[error("{peer} violated the protocol: {reason}")]
    Violation {
        /// The peer.
        peer: PeerId,
        /// Description of the violation.
        reason: String,
    },
    /// The peer does not know the request, or has responded with an unknown frame.
    #[error("{peer} does not support the request")]
    Unsupported {
        /// The peer.
        peer: PeerId,
    },
    /// The peer did not answer in time.
    #[error("{peer} did not answer in time")]
    Timeout {
        /// The peer.
        peer: PeerId,
    },
}

impl TransferError {
    /// Returns whether a dead connection could explain the failure.
    pub(crate) fn is_broken_session(&self) -> bool {
        matches!(self, Self::Net(_) | Self::Timeout { .. })
    }
}

/// Returns the error that callers see for a broken session.
fn session_error(peer: PeerId, reason: impl fmt::Display) -> TransferError {
    TransferError::Net(NetError::Unreachable { subject: peer.to_string(), reason: reason.to_string() })
}

/// Measured properties of the link to a peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    /// The last round trip, if it was measured.
    pub latency: Option<Duration>,
    /// Whether the connection uses a relay.
    pub relayed: bool,
    /// Upload rate in chunk bytes per second, if measured.
    pub throughput: Option<u64>,
}

/// Sends chunks to peers and fetches chunks from them. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TransferService {
    shared: Arc<TransferInner>,
}

/// State shared by all transfer sessions of this node.
#[derive(derive_more::Debug)]
#[debug("Transfer({protocol:?})")]
struct TransferInner {
    network: Network,
    store: Store,
    /// Records when each chunk was acknowledged.
    references: ReferenceTable,
    /// Serves requests for chunks that are not in the store. Cached chunks are never reported as held, because they do
    /// not count as replicas.
    read_cache: OnceLock<Arc<ReadCache>>,
    protocol: String,
    storing: bool,
    presence: Mutex<LocalPresence>,
    /// Notified when this node's label or draining flag is set.
    presence_changed: Notify,
    /// Channel on which the handshakes received from peers are forwarded to the subscriber.
    handshake_tx: Mutex<Option<mpsc::Sender<(PeerId, PeerHandshake)>>>,
    slots: Mutex<HashMap<PeerId, Arc<TransferSlot>>>,
    inbound: Mutex<HashMap<PeerId, Vec<(u64, CancellationToken)>>>,
    /// Traffic counters for direct and relayed sessions, in that order.
    traffic: [Arc<TransferTraffic>; 2],
    requested_chunks: AtomicU64,
    /// Budgets for chunk bytes being sent to peers and received from them.
    send_budget: TransferBudget,
    receive_budget: TransferBudget,
    /// Request rate limit shared by all peers that this node has not known for long.
    strangers_requests: Mutex<TokenBucket>,
    throttle: BackgroundThrottle,
    bulk: BulkPace,
    redirects: RecentReaders,
    lending: Arc<LentChunks>,
    workers: TaskGroup,
}

/// The session that this node opened to one peer.
#[derive(Default)]
struct TransferSlot {
    session: Mutex<Option<Arc<TransferSession>>>,
    /// Locked while a session opens. Holds the time, peer epoch and error of the last failed attempt.
    opening: tokio::sync::Mutex<Option<(Instant, Option<u64>, TransferError)>>,
}

impl TransferSlot {
    fn usable_session(&self, epoch: Option<u64>) -> Option<Arc<TransferSession>> {
        lock(&self.session).as_ref().filter(|session| session.is_usable(epoch)).cloned()
    }
}

impl TransferInner {
    fn epoch(&self, peer: PeerId) -> Option<u64> {
        let table = self.network.peers();
        let table = table.borrow();
        table.peers.get(&peer).filter(|peer| peer.connected).map(|peer| peer.epoch)
    }

    fn latency(&self, peer: PeerId) -> Option<Duration> {
        let table = self.network.peers();
        let table = table.borrow();
        table.peers.get(&peer).and_then(|peer| peer.liveness.latency())
    }

    /// Returns the traffic counters for a session with `peer`.
    fn traffic_with(&self, peer: &PeerId) -> Arc<TransferTraffic> {
        self.traffic[usize::from(self.is_relayed(peer))].clone()
    }

    fn is_relayed(&self, peer: &PeerId) -> bool {
        self.network.peers().borrow().peers.get(peer).is_some_and(|row| row.relayed)
    }

    fn own_handshake(&self) -> PeerHandshake {
        let usage = self.store.usage();
        let storing = self.storing && usage.capacity_bytes > 0;
        let mut presence = lock(&self.presence);
        let handshake = PeerHandshake {
            storing,
            full: storing && usage.full,
            failing: self.store.last_disk_status().state == DiskState::Failing,
            draining: presence.draining,
            indexes_all: presence.indexes_all(),
            capacity_bytes: usage.capacity_bytes,
            free_bytes: usage.free_bytes,
            label: presence.label.clone(),
            location: presence.location,
        };
        presence.record(&handshake);
        handshake
    }

    /// Bans a peer for a protocol violation. All bans of this protocol happen here.
    async fn ban(&self, peer: PeerId, reason: impl Into<String>) -> TransferError {
        let reason = reason.into();
        tracing::warn!(%peer, %reason, "a machine violated the transfer protocol and is refused for an hour");
        self.network.ban(peer, BAN_DURATION, reason.clone()).await;
        TransferError::Violation { peer, reason }
    }

    fn slot(&self, peer: PeerId) -> Arc<TransferSlot> {
        let mut slots = lock(&self.slots);
        if slots.len() >= MAX_SLOTS && !slots.contains_key(&peer) {
            slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.usable_session(None).is_some());
        }
        slots.entry(peer).or_default().clone()
    }

    /// Returns the session to `peer`, opening it if needed. Callers that wait for the same attempt share its error.
    async fn session(self: &Arc<Self>, peer: PeerId) -> Result<Arc<TransferSession>, TransferError> {
        if peer == self.network.local() {
            return Err(session_error(peer, "that is this machine itself"));
        }
        let slot = self.slot(peer);
        let epoch = self.epoch(peer);
        if let Some(session) = slot.usable_session(epoch) {
            return Ok(session);
        }
        let began = Instant::now();
        let mut failed = slot.opening.lock().await;
        let epoch = self.epoch(peer);
        if let Some(session) = slot.usable_session(epoch) {
            return Ok(session);
        }
        if let Some((at, at_epoch, error)) = &*failed
            && *at_epoch == epoch
            && (*at >= began || at.elapsed() < REOPEN_AFTER)
        {
            return Err(error.clone());
        }
        // The old session is dropped here. Its pending requests complete before it closes.
        *lock(&slot.session) = None;
        // The future is boxed, because opening is rare and would otherwise enlarge every request's future.
        match Box::pin(TransferSession::open(self, peer)).await {
            Ok(session) => {
                *failed = None;
                *lock(&slot.session) = Some(session.clone());
                Ok(session)
            }
            Err(error) => {
                *failed = Some((Instant::now(), epoch, error.clone()));
                Err(error)
            }
        }
    }

    /// Makes a request on the session to `peer`. If the session breaks and the peer has moved to another connection
    /// meanwhile, the request is repeated there, so it must be idempotent.
    async fn request<T, F>(
        self: &Arc<Self>,
        peer: PeerId,
        request: impl Fn(Arc<TransferSession>) -> F,
    ) -> Result<T, TransferError>
    where
        F: Future<Output = Result<T, TransferError>>,
    {
        let mut moves = 0;
        loop {
            let epoch = self.epoch(peer);
            let outcome = match self.session(peer).await {
                Ok(session) => {
                    if let Some(latency) = self.latency(peer) {
                        session.scale_windows(latency);
                    }
                    let outcome = request(session).await;
                    if matches!(outcome, Err(TransferError::Net(_))) {
                        self.wait_for_new_epoch(peer, epoch).await;
                    }
                    outcome
                }
                Err(error) => Err(error),
            };
            let has_broken = outcome.as_ref().is_err_and(TransferError::is_broken_session);
            if !has_broken || moves == MAX_MOVES || self.epoch(peer).is_none_or(|now| Some(now) == epoch) {
                return outcome;
            }
            moves += 1;
        }
    }

    /// Waits briefly until `peer` is no longer connected with `epoch`. A connection's streams fail before the peer
    /// table reports it closed.
    async fn wait_for_new_epoch(&self, peer: PeerId, epoch: Option<u64>) {
        let mut table = self.network.peers();
        let has_ended =
            table.wait_for(|table| table.peers.get(&peer).is_none_or(|row| !row.connected || Some(row.epoch) != epoch));
        // After a timeout, only the session has ended.
        let _ = timeout(CLOSE_REPORT_DELAY, has_ended).await;
    }

    /// Registers an inbound session, cancelling the peer's oldest if it has too many. Returns `None` at a global limit.
    fn admit(&self, peer: PeerId, id: u64) -> Option<CancellationToken> {
        let mut inbound = lock(&self.inbound);
        let all: usize = inbound.values().map(Vec::len).sum();
        let is_stranger = |peer: &PeerId| !self.references.is_established(peer);
        let strangers =
            || inbound.iter().filter(|(peer, _)| is_stranger(peer)).map(|(_, sessions)| sessions.len()).sum();
        // The first condition avoids counting strangers in the common case of few sessions.
        let crowded = all >= MAX_STRANGER_INBOUND && is_stranger(&peer) && MAX_STRANGER_INBOUND <= strangers();
        if all >= MAX_INBOUND || crowded {
            return None;
        }
        let sessions = inbound.entry(peer).or_default();
        if sessions.len() >= INBOUND_PER_PEER {
            sessions.remove(0).1.cancel();
        }
        let cancelled = CancellationToken::new();
        sessions.push((id, cancelled.clone()));
        Some(cancelled)
    }

    fn remove_inbound(&self, peer: PeerId, id: u64) {
        let mut inbound = lock(&self.inbound);
        if let Some(sessions) = inbound.get_mut(&peer) {
            sessions.retain(|(other, _)| *other != id);
            if sessions.is_empty() {
                inbound.remove(&peer);
            }
        }
    }
}

/// Serves inbound streams until the network stops.
async fn accept(shared: Arc<TransferInner>, mut inbound: mpsc::Receiver<InboundStream>, _worker: WorkerHandle) {
    for id in 0.. {
        let Some((peer, stream)) = inbound.recv().await else { return };
        let Some(cancelled) = shared.admit(peer, id) else {
            tracing::debug!(%peer, "too many inbound transfer sessions");
            continue;
        };
        tracing::debug!(%peer, "an inbound transfer session");
        let serving = shared.clone();
        drop(shared.workers.task(async move {
            serve::serve(serving.clone(), peer, stream, cancelled).await;
            serving.remove_inbound(peer, id);
        }));
    }
}

impl TransferService {
    /// Accepts sessions and serves them from `store`; opens sessions as they are needed.
    #[boxed]
    pub async fn start(
        network: Network,
        store: Store,
        references: ReferenceTable,
        network_name: &str,
        storing: bool,
        workers: &TaskGroup,
    ) -> Result<Self, NetError> {
        let protocol = protocol_name(network_name, "transfer");
        let inbound = network.accept_streams(&protocol, ACCEPT_BACKLOG).await?;
        let shared = Arc::new(TransferInner {
            network,
            store,
            references,
            read_cache: OnceLock::new(),
            protocol,
            storing,
            presence: Mutex::default(),
            presence_changed: Notify::new(),
            handshake_tx: Mutex::default(),
            slots: Mutex::default(),
            inbound: Mutex::default(),
            traffic: Default::default(),
            requested_chunks: AtomicU64::new(0),
            send_budget: TransferBudget::default(),
            receive_budget: TransferBudget::default(),
            strangers_requests: Mutex::new(serve::request_limiter()),
            throttle: BackgroundThrottle::default(),
            bulk: BulkPace::default(),
            redirects: RecentReaders::default(),
            lending: Arc::default(),
            workers: workers.clone(),
        });
        let serving = shared.clone();
        workers.spawn("transfer, served", |worker| accept(serving, inbound, worker));
        Ok(Self { shared })
    }

    /// Returns the transfer protocol's name.
    pub fn protocol(&self) -> &String {
        &self.shared.protocol
    }

    /// Returns the peer's latest handshake, opening a session if needed.
    pub async fn handshake(&self, peer: PeerId) -> Result<PeerHandshake, TransferError> {
        Ok(self.shared.session(peer).await?.handshake())
    }

    /// Requests a new handshake from the peer, which reports its current state.
    pub async fn refresh(&self, peer: PeerId) -> Result<PeerHandshake, TransferError> {
        self.shared.request(peer, async |session| session.refresh().await).await
    }

    /// Fetches and verifies a chunk. Returns `None` if the peer lacks it. Calls are pipelined on one session.
    /// Cancel-safe: a dropped call's reply is discarded.
    pub async fn fetch(&self, peer: PeerId, cid: Cid) -> Result<Option<Chunk>, TransferError> {
        Ok(self.fetch_all(peer, vec![cid]).await?.pop().flatten())
    }

    /// Fetches a batch of small chunks and returns them in order once all have arrived. In a batch of several, a chunk
    /// over 64 KiB may count as missing, but only if another chunk is returned. Otherwise as [`fetch`](Self::fetch).
    pub async fn fetch_all(&self, peer: PeerId, cids: Vec<Cid>) -> Result<Vec<Option<Chunk>>, TransferError> {
        let mut replies = self.want(peer, WantKind::Want, &cids).await?;
        // Without any chunk, the caller would conclude that the peer has none of them.
        if !replies.iter().any(|reply| matches!(reply, ChunkReply::Found(_)))
            && let Some(at) = replies.iter().position(|reply| matches!(reply, ChunkReply::TooLarge))
        {
            replies[at] = self.want_one(peer, WantKind::Want, cids[at]).await?;
        }
        Ok(replies.into_iter().map(ChunkReply::found).collect())
    }

    async fn want(&self, peer: PeerId, kind: WantKind, cids: &[Cid]) -> Result<Vec<ChunkReply>, TransferError> {
        self.shared.requested_chunks.fetch_add(cids.len() as u64, Ordering::Relaxed);
        self.shared.request(peer, async |session| session.want(kind, cids.to_vec()).await).await
    }

    async fn want_one(&self, peer: PeerId, kind: WantKind, cid: Cid) -> Result<ChunkReply, TransferError> {
        Ok(self.want(peer, kind, &[cid]).await?.pop().unwrap_or(ChunkReply::Missing))
    }

    /// Stores a chunk on the peer and waits until it is synced there. A large chunk is not uploaded if the peer has it
    /// or can fetch it from `source`, which is awaited only when needed. Cancel-safe: the peer may still store the
    /// chunk.
    ///
    /// A small chunk is sent without asking whether the peer has it, unless `may_exist` is set.
    pub async fn store_unless_held(
        &self,
        peer: PeerId,
        chunk: Chunk,
        may_exist: bool,
        source: impl Future<Output = Option<PeerId>>,
    ) -> Result<(), TransferError> {
        if may_exist || is_offered_first(&chunk) {
            let offer = offer_of(&chunk);
            if self.offer(peer, offer.cid, offer.length).await? == OfferReply::Kept {
                return Ok(());
            }
            if is_offered_first(&chunk)
                && let Some(source) = source.await
                && self.shared.request(peer, async |session| session.take(source, offer).await).await?
            {
                return Ok(());
            }
        }
        self.shared.request(peer, async |session| session.put(chunk.clone()).await).await
    }

    /// Like [`store_unless_held`](Self::store_unless_held) for several small chunks that fit in one frame. Each chunk
    /// is paired with its `may_exist` flag. Returns the outcome for each chunk.
    pub(crate) async fn store_all(
        &self,
        peer: PeerId,
        chunks: &[(&Chunk, bool)],
    ) -> Result<Vec<Result<(), TransferError>>, TransferError> {
        self.shared.request(peer, async |session| store_batch(&session, chunks).await).await
    }

    /// Asks the peer whether it needs a chunk. The peer either renews its existing copy or reports whether it has
    /// space. Cancel-safe.
    pub async fn offer(&self, peer: PeerId, cid: Cid, length: u32) -> Result<OfferReply, TransferError> {
        self.shared.request(peer, async |session| session.offer(ChunkRef { cid, length }).await).await
    }

    /// Uploads a chunk without an offer and waits until the peer has synced it. The peer may use the space that it
    /// reserves for the versions that removals write. Cancel-safe.
    pub(crate) async fn put_in_reserve(&self, peer: PeerId, chunk: Chunk) -> Result<(), TransferError> {
        self.shared.request(peer, async |session| session.put_in_reserve(chunk.clone()).await).await
    }

    /// Releases one acknowledgement of each chunk after a failed write, so that the peer may delete the chunks early.
    /// `age` is the age of the oldest of these acknowledgements.
    ///
    /// The call must not be retried after an error, because it could then release the acknowledgement of another write.
    pub(crate) async fn give_up(&self, peer: PeerId, hashes: &[Multihash], age: Duration) -> Result<(), TransferError> {
        let session = self.shared.session(peer).await?;
        let age_seconds = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        for batch in hashes.chunks(MAX_RENEWALS) {
            let handshake = session.give_up(batch.to_vec(), age_seconds).await?;
            self.shared.on_handshake(peer, handshake).await;
        }
        Ok(())
    }

    /// Lets peers read from `cache`. Only the first call has an effect.
    pub(crate) fn serve_cache(&self, cache: Arc<ReadCache>) {
        self.shared.read_cache.get_or_init(|| cache);
    }

    /// Returns the [epoch](p2p_node_net::PeerInfo::epoch) of `peer`, if it is connected.
    pub(crate) fn epoch(&self, peer: PeerId) -> Option<u64> {
        self.shared.epoch(peer)
    }

    /// Returns the measured properties of the link to `peer`.
    pub fn link_stats(&self, peer: PeerId) -> LinkStats {
        let throughput = self.shared.slot(peer).usable_session(None).and_then(|session| session.throughput());
        let relayed = self.shared.is_relayed(&peer);
        LinkStats { latency: self.shared.latency(peer), relayed, throughput }
    }

    /// Returns whether `peer` seems to be outside the local network.
    pub fn is_far(&self, peer: PeerId) -> bool {
        self.shared.is_relayed(&peer) || self.shared.latency(peer).is_some_and(|latency| latency >= FAR_RTT)
    }

    /// Returns whether the peer holds each hash, in order. Queries 1024 hashes at a time. Cancel-safe.
    pub async fn holdings(
        &self,
        peer: PeerId,
        hashes: Vec<Multihash>,
    ) -> Result<Vec<Option<HeldChunk>>, TransferError> {
        let mut holdings = Vec::with_capacity(hashes.len());
        for batch in hashes.chunks(MAX_HAVES) {
            holdings.extend(self.shared.request(peer, async |session| session.have(batch.to_vec()).await).await?);
        }
        Ok(holdings)
    }

    /// Restarts the grace period of chunks on the peer, as if they had just been put. Returns for each chunk whether it
    /// is on the peer's disk. Cancel-safe.
    pub async fn renew(&self, peer: PeerId, hashes: Vec<Multihash>) -> Result<Vec<bool>, TransferError> {
        let mut renewed = Vec::with_capacity(hashes.len());
        for batch in hashes.chunks(MAX_RENEWALS) {
            renewed.extend(self.shared.request(peer, async |session| session.renew(batch.to_vec()).await).await?);
        }
        Ok(renewed)
    }

    /// Waits until there has been no traffic with `peer` for `time`, counted from now at the earliest. Cancel-safe.
    pub async fn wait_until_idle(&self, peer: PeerId, time: Duration) {
        let mut until = Instant::now() + time;
        loop {
            sleep_until(until).await;
            // A session that is still opening counts as idle.
            let last_activity = self.shared.slot(peer).usable_session(None).map(|session| session.last_activity());
            match last_activity.map(|last_activity| last_activity + time).filter(|later| *later > until) {
                Some(later) => until = later,
                None => return,
            }
        }
    }

    /// Returns when the last bytes of an answer came from `peer`, if it has an open session.
    pub(crate) fn last_received(&self, peer: PeerId) -> Option<Instant> {
        self.shared.slot(peer).usable_session(None).map(|session| session.last_received())
    }

    /// Returns the bytes sent and received since startup, over all frames of inbound and outbound sessions.
    pub fn transferred(&self) -> (u64, u64) {
        let [direct, relayed] = self.transferred_by_path();
        (direct.0 + relayed.0, direct.1 + relayed.1)
    }

    /// Returns the bytes sent and received by sessions that started on direct and on relayed connections, in that
    /// order.
    pub fn transferred_by_path(&self) -> [(u64, u64); 2] {
        self.shared
            .traffic
            .each_ref()
            .map(|traffic| (traffic.sent_bytes.load(Ordering::Relaxed), traffic.received_bytes.load(Ordering::Relaxed)))
    }

    /// Returns the total number of chunks requested from peers since startup, counting each request.
    pub fn requested_chunks(&self) -> u64 {
        self.shared.requested_chunks.load(Ordering::Relaxed)
    }

    /// Returns the background throttle. This service records peer activity; higher services record user activity.
    pub fn throttle(&self) -> &BackgroundThrottle {
        &self.shared.throttle
    }

    /// Returns the handshake that describes this node's current state.
    pub fn own_handshake(&self) -> PeerHandshake {
        self.shared.own_handshake()
    }
}

/// Offers the chunks that may exist on the peer, and uploads those that it needs. Returns the outcome for each chunk.
async fn store_batch(
    session: &TransferSession,
    chunks: &[(&Chunk, bool)],
) -> Result<Vec<Result<(), TransferError>>, TransferError> {
    let offered: Vec<_> = (0..chunks.len()).filter(|at| chunks[*at].1).collect();
    let offers = join_all(offered.iter().map(|at| session.offer(offer_of(chunks[*at].0)))).await;
    let mut replies = vec![Ok(OfferReply::Send); chunks.len()];
    for (at, reply) in offered.into_iter().zip(offers) {
        replies[at] = reply;
    }
    let wanted: Vec<_> = (0..chunks.len()).filter(|at| replies[*at] == Ok(OfferReply::Send)).collect();
    let sent: Vec<_> = wanted.iter().map(|at| chunks[*at].0).collect();
    let mut outcomes: Vec<_> = replies.into_iter().map(|reply| reply.map(drop)).collect();
    for (at, outcome) in wanted.into_iter().zip(session.put_all(&sent).await?) {
        outcomes[at] = outcome;
    }
    // A broken session fails the whole batch, so that the batch can be repeated.
    match outcomes.iter().find(|outcome| outcome.as_ref().is_err_and(TransferError::is_broken_session)) {
        Some(Err(broken)) => Err(broken.clone()),
        _ => Ok(outcomes),
    }
}

/// Builds the offer for a chunk. The offered length is the space that the chunk will occupy on the peer.
fn offer_of(chunk: &Chunk) -> ChunkRef {
    ChunkRef { cid: *chunk.cid(), length: chunk.payload().len() as u32 }
}

/// Returns whether a chunk is offered before it is uploaded. Small chunks cost less to send than the round trip.
pub(crate) fn is_offered_first(chunk: &Chunk) -> bool {
    chunk.len() > DIRECT_PUT_BYTES
}
