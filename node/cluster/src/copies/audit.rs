//! Audits neighbouring peers: checks that they store their assigned chunks and can prove it (`protocol/SPEC.md`,
//! "Audits").
//!
//! [`p2p_protocol::audit`] defines the compared key range and the proofs, and the repair loop schedules the audits.
//! [`auditor`] finds missing chunks and false claims, and [`serve`] answers other peers' audits. Comparing chunk sets
//! reads only cached sums of keys. A proof of possession reads the chunk itself, and is rate-limited so that the disk
//! stays available for other requests.

mod auditor;
mod serve;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use p2p_node_net::{BAN_DURATION, NetError, Network};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{blocking::BlockingPool, boxed, lock, worker::TaskGroup};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    audit::{AuditChallenge, CommonRange, OVERFLOWED, PROOF_BYTES},
    ranking::Ranking,
    reconcile::Fingerprint,
    replication::{AuditOutcome, peer_rank::PeerRank},
    wire::{audit::AuditFrame, version::protocol_name},
};
use tokio::{sync::Semaphore, time::timeout};

use super::{
    references::{ReferenceTable, RowFilter, RowSet},
    transfer::TransferService,
};
use crate::{names::catalogue::Catalogue, sessions, sessions::SessionError};

/// Maximum number of concurrent outbound audits. The audits of all neighbours fall due within minutes of startup.
const MAX_CONCURRENT_AUDITS: usize = 4;
/// Timeout for one comparison or one proof request.
const SESSION_TIMEOUT: Duration = Duration::from_secs(100);
/// How long a stream may take to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for sending or receiving a frame. The audited side may first have to wait for its read budget.
const FRAME_TIMEOUT: Duration = Duration::from_secs(40);

type AuditSession = sessions::SessionRequester<AuditFrame>;

/// Snapshot of the storing peers that this node knows, from which both sides of an audit derive the key range to
/// compare.
#[derive(Clone, Debug)]
pub struct ViewSnapshot {
    /// Storing peers in view, including this node if it stores chunks.
    pub ranking: Ranking,
    /// Highest number of copies that any live publication wants.
    pub max_copies: u8,
    /// The peers that are out of space. The next closest peers store chunks in their place.
    pub full: BTreeSet<PeerId>,
    /// Whether peers beyond the k nearest may hold a chunk because of their site or computer.
    pub may_spread: bool,
}

impl ViewSnapshot {
    /// Returns the XOR-distance rank of `peer` among the peers in view.
    pub fn rank_of(&self, peer: &PeerId) -> PeerRank {
        PeerRank::new(Key::from(peer), self.ranking.keys())
    }

    fn common_range(&self, asker: &PeerId, audited: &PeerId) -> CommonRange {
        CommonRange::new(&self.rank_of(asker), &self.rank_of(audited), self.max_copies)
    }

    /// Returns the key range with the `fingerprint` that `asker` sent, or `None` if the two peer views differ too much
    /// to reconstruct it. The fallback search is rarely needed.
    fn find_common_range(&self, asker: &PeerId, audited: &PeerId, fingerprint: Fingerprint) -> Option<CommonRange> {
        Some(self.common_range(asker, audited))
            .filter(|own| own.fingerprint() == fingerprint)
            .or_else(|| CommonRange::find(&self.rank_of(asker), &self.rank_of(audited), fingerprint))
    }
}

/// Audit counters since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AuditStats {
    /// Completed comparisons with neighbours.
    pub compared: u64,
    /// Completed comparisons that found nothing missing.
    pub equal: u64,
    /// Bytes sent and received in outbound comparisons, including frame headers and excluding proofs.
    pub compared_bytes: u64,
    /// Bytes sent and received for the proofs that this node requested.
    pub proved_bytes: u64,
    /// Local chunks read to compute or verify proofs.
    pub chunks_read: u64,
    /// Reference table scans made for comparisons and for sampling chunks to prove.
    pub table_scans: u64,
}

/// Handle to the audit service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuditService {
    shared: Arc<AuditState>,
}

#[derive(Debug)]
struct AuditState {
    network: Network,
    deps: AuditDeps,
    protocol: String,
    view: Mutex<Option<Arc<ViewSnapshot>>>,
    /// Number of assigned chunks that this node lacks.
    missing: AtomicU32,
    outbound_permits: Semaphore,
    stats: Mutex<AuditStats>,
}

/// Dependencies of the audit service.
#[derive(Clone, Debug)]
pub struct AuditDeps {
    /// The local chunk store.
    pub store: Store,
    /// The reference table.
    pub references: ReferenceTable,
    /// The catalogue of publications.
    pub catalogue: Catalogue,
    /// Used to fetch a chunk when two peers' proofs for it differ.
    pub transfer: TransferService,
    /// Runs blocking work.
    pub blocking: BlockingPool,
}

impl AuditService {
    /// Starts serving comparisons and proofs.
    ///
    /// # Errors
    /// Fails if the protocol's streams cannot be accepted.
    #[boxed]
    pub async fn start(network: Network, deps: AuditDeps, name: &str, workers: &TaskGroup) -> Result<Self, NetError> {
        let protocol = protocol_name(name, "audit");
        let inbound = network.accept_streams(&protocol, sessions::serve::ACCEPT_BACKLOG).await?;
        let shared = Arc::new(AuditState {
            network,
            deps,
            protocol,
            view: Mutex::default(),
            missing: AtomicU32::new(0),
            outbound_permits: Semaphore::new(MAX_CONCURRENT_AUDITS),
            stats: Mutex::default(),
        });
        let serving = shared.clone();
        workers.spawn("audits, served", |work| sessions::serve::run(serve::AuditServer::new(serving), inbound, work));
        Ok(Self { shared })
    }

    /// Sets the current peer view. No audit can run before the first call.
    pub fn set_view(&self, view: ViewSnapshot) {
        *lock(&self.shared.view) = Some(Arc::new(view));
    }

    /// Records how many assigned chunks this node lacks.
    pub fn set_missing(&self, missing: usize) {
        self.shared.missing.store(u32::try_from(missing).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Returns the latest peer view. Equal pointers mean an unchanged view.
    pub fn view(&self) -> Option<Arc<ViewSnapshot>> {
        lock(&self.shared.view).clone()
    }

    /// Checks that `peer` holds its assigned chunks and requests proofs for a sample of them. Cancel-safe.
    #[boxed]
    pub async fn compare(&self, peer: PeerId) -> AuditOutcome {
        // The semaphore is never closed.
        let Ok(_permit) = self.shared.outbound_permits.acquire().await else { return AuditOutcome::Failed };
        let outcome = timeout(SESSION_TIMEOUT, auditor::compare(&self.shared, peer)).await;
        let audited = self.shared.finish_session(peer, outcome.unwrap_or(Err(SessionError::Timeout))).await;
        let audited = audited.unwrap_or(AuditOutcome::Failed);
        if !matches!(audited, AuditOutcome::Failed | AuditOutcome::Incomparable) {
            lock(&self.shared.stats).compared += 1;
        }
        match &audited {
            AuditOutcome::Equal => lock(&self.shared.stats).equal += 1,
            AuditOutcome::Lied(keys) => {
                tracing::warn!(%peer, chunks = keys.len(), "a machine claims chunks that it does not have; its copies no longer count");
            }
            AuditOutcome::Lacks { keys, filling } => {
                tracing::debug!(%peer, chunks = keys.len(), filling, "a neighbour lacks assigned chunks");
            }
            other => tracing::debug!(%peer, ?other, "audit was inconclusive"),
        }
        audited
    }

    /// Returns whether `peer` reports holding all its chunks, without proofs. `None` if that cannot be determined now.
    /// Cancel-safe.
    pub(crate) async fn is_complete(&self, peer: PeerId) -> Option<bool> {
        self.lacking(peer).await.map(|(keys, missing)| keys.is_empty() && missing == 0)
    }

    /// Like [`is_complete`](Self::is_complete), but returns the keys that `peer` lacks and the number of missing chunks
    /// that it reports itself.
    pub(crate) async fn lacking(&self, peer: PeerId) -> Option<(Vec<Key>, u32)> {
        self.shared.finish_session(peer, auditor::lacking(&self.shared, peer).await).await.flatten()
    }

    /// Returns the number of assigned chunks that `peer` reports as missing. Cancel-safe.
    pub(crate) async fn missing_count(&self, peer: PeerId) -> Option<u32> {
        self.shared.finish_session(peer, auditor::missing_count(&self.shared, peer).await).await
    }

    /// Asks `peer` to prove that it holds `entries`, which must be stored locally, and returns a result for each.
    /// Returns `None` if the peer did not answer or a local chunk is gone. Cancel-safe.
    #[boxed]
    pub async fn prove(&self, peer: PeerId, entries: &[ChunkRef]) -> Option<Vec<bool>> {
        let proving = timeout(SESSION_TIMEOUT, auditor::prove(&self.shared, peer, entries)).await;
        self.shared.finish_session(peer, proving.unwrap_or(Err(SessionError::Timeout))).await
    }

    /// Returns the counters since the node started.
    pub fn stats(&self) -> AuditStats {
        AuditStats { table_scans: self.shared.deps.references.scan_count(), ..*lock(&self.shared.stats) }
    }
}

impl AuditState {
    fn view(&self) -> Option<Arc<ViewSnapshot>> {
        lock(&self.view).clone()
    }

    /// Returns the catalogue's fingerprint, or `OVERFLOWED` if the catalogue has overflowed.
    fn catalogue_fingerprint(&self) -> Fingerprint {
        if self.deps.catalogue.has_overflowed() { OVERFLOWED } else { self.deps.catalogue.fingerprint() }
    }

    /// Runs `work` on a blocking thread, over the reference table rows in the key range `common`.
    async fn query_range<T: Send + 'static>(
        &self,
        common: &Arc<CommonRange>,
        filter: RowFilter,
        work: impl FnOnce(&RowSet<'_>) -> T + Send + 'static,
    ) -> Result<T, SessionError> {
        let (references, common) = (self.deps.references.clone(), common.clone());
        let step = move || {
            let set = references.in_range(&common, filter);
            let done = work(&set);
            set.check().map(|()| done)
        };
        Ok(self.deps.blocking.run(step).await.map_err(|_| StoreError::Closed)??)
    }

    /// Computes the proof from the local copy. Returns `None` if there is no readable copy.
    async fn local_proof(
        &self,
        challenge: AuditChallenge,
        hash: &Multihash,
    ) -> Result<Option<[u8; PROOF_BYTES]>, SessionError> {
        let Some(chunk) = self.deps.store.get(hash).await? else { return Ok(None) };
        lock(&self.stats).chunks_read += 1;
        let step = move || challenge.proof(chunk.bytes());
        Ok(Some(self.deps.blocking.run(step).await.map_err(|_| StoreError::Closed)?))
    }

    async fn open(&self, peer: PeerId) -> Result<AuditSession, SessionError> {
        let opening = timeout(OPEN_TIMEOUT, self.network.open_stream(peer, &self.protocol));
        let stream = opening.await.map_err(|_| SessionError::Timeout)??;
        Ok(AuditSession::new(stream, FRAME_TIMEOUT))
    }

    /// Unwraps the result of an outbound session. Logs failures and bans a peer that violated the protocol.
    async fn finish_session<T>(&self, peer: PeerId, outcome: Result<T, SessionError>) -> Option<T> {
        match outcome {
            Ok(done) => Some(done),
            Err(SessionError::Hostile(reason)) => {
                tracing::warn!(%peer, reason, "a machine violated the audit protocol");
                self.network.ban(peer, BAN_DURATION, reason).await;
                None
            }
            Err(error) => {
                tracing::debug!(%peer, %error, "outbound audit failed");
                None
            }
        }
    }
}
