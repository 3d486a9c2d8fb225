//! Reads chunks from the local store, or else from the peers closest to each chunk's key (Kademlia's `FIND_VALUE`).
//!
//! The k closest peers by XOR distance are asked first, then more distant peers, and finally the publishers, the DHT
//! providers and all connected peers. [`p2p_protocol::fetch`] decides which peer to ask and when, and [`mod@driver`]
//! performs the I/O. One driver task serves all requests of a reader, so that it can spread them across several peers
//! in parallel. The task starts at the first local miss and ends when the last clone of the reader's `FetchJob` is
//! dropped.

mod absent;
mod asked;
mod driver;
mod manifest_diff;
mod node_cache;
mod prefetch;
#[cfg(test)]
mod tests;

use std::{
    future::ready,
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_net::Network;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{blocking::BlockingPool, boxed, worker::TaskGroup};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Multihash, PeerId,
    dag::DagNode,
    fetch::FetchScheduler,
    seal::{ContentKey, OVERHEAD_BYTES},
};
use tokio::{sync::Mutex, time::Instant};
use tokio_util::task::AbortOnDropHandle;

pub use self::prefetch::ManifestPrefetcher;
use self::{
    absent::AbsentPeers,
    asked::AskedPeers,
    driver::{FetchPeers, FetchQueue, PeerFetchError, SuppliedChunks, driver},
    node_cache::NodeCache,
};
use super::{
    locate::LocateService,
    read_cache::ReadCache,
    transfer::{TransferError, TransferService},
};

/// How long the result of a DHT provider lookup is cached. A reader's requests tend to fall back to providers in
/// bursts.
const PROVIDERS_TTL: Duration = Duration::from_secs(10);
/// Timeout of a DHT provider lookup.
const PROVIDERS_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after which an [impatient](FetchJob::impatient) reader gives up on a chunk once its peers have been silent for
/// [`SILENCE`]. The two add up to eight seconds, within the ten seconds in which a mounted drive must answer.
const PATIENCE: Duration = Duration::from_secs(5);
const SILENCE: Duration = Duration::from_secs(3);

/// Failure to fetch a chunk.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// No reachable peer has the chunk.
    #[error("no reachable machine has {cid} (asked {asked})")]
    NotFound {
        /// The chunk.
        cid: Cid,
        /// How many peers were asked.
        asked: usize,
    },
    /// The local store failed, and no peer has the chunk.
    #[error("{0}")]
    Store(String),
    /// The local store failed because its disk is full, and no peer has the chunk.
    #[error("{0}")]
    NoSpace(String),
    /// The chunk could not be decrypted.
    #[error("{0} does not decrypt with this key")]
    WrongKey(Cid),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

impl From<StoreError> for FetchError {
    fn from(why: StoreError) -> Self {
        let text = why.to_string();
        if matches!(why, StoreError::NoSpace { .. }) { Self::NoSpace(text) } else { Self::Store(text) }
    }
}

/// A source of verified chunks, such as a [`FetchJob`] or a map in a test.
pub trait ChunkSource: Clone + Send + Sync + 'static {
    /// Returns a verified chunk and the peer that supplied it. `bytes` is a size hint. Cancel-safe.
    fn chunk(&self, cid: Cid, bytes: u64) -> impl Future<Output = Result<(Chunk, PeerId), FetchError>> + Send;

    /// Returns a chunk without decrypting it, so that the caller can decrypt on a blocking thread.
    fn sealed(
        &self,
        cid: Cid,
        bytes: u64,
    ) -> impl Future<Output = Result<(MaybeSealedChunk, PeerId), FetchError>> + Send {
        async move { self.chunk(cid, bytes).await.map(|(chunk, from)| (MaybeSealedChunk { cid, chunk, key: None }, from)) }
    }

    /// Returns the verified `range` of a chunk of `length` bytes, if that is cheaper than reading the whole chunk.
    fn read_range(&self, _cid: Cid, _length: u64, _range: Range<usize>) -> impl Future<Output = Option<Bytes>> + Send {
        ready(None)
    }

    /// Returns whether the chunk can be read without contacting another machine.
    fn is_here(&self, _cid: Cid) -> bool {
        false
    }

    /// Returns whether `bytes` are the content of `cid`. Blocks.
    fn matches(&self, cid: Cid, bytes: Vec<u8>) -> bool {
        Chunk::verify(cid, bytes).is_ok()
    }

    /// Maps the CID in a link to the CID under which holders store the chunk.
    fn stored_cid(&self, cid: Cid) -> Cid {
        cid
    }

    /// Returns whether the source decrypts chunks, whose CIDs then do not match their bytes.
    fn decrypts(&self) -> bool {
        false
    }

    /// Returns the node for `cid` if it is still [cached](Self::cache_node).
    fn cached_node(&self, _cid: &Cid) -> Option<DecodedChunk> {
        None
    }

    /// Caches a decoded node for later reads, if the source has a cache.
    fn cache_node(&self, _decoded: &DecodedChunk) {}
}

/// A chunk with its decoded DAG node.
#[derive(Clone, Debug)]
pub struct DecodedChunk {
    /// The verified chunk.
    pub chunk: Chunk,
    /// The peer that supplied it.
    pub from: PeerId,
    /// The decoded node.
    pub node: Arc<DagNode>,
}

/// A verified chunk that may have to be decrypted before it is read.
#[derive(Debug)]
pub struct MaybeSealedChunk {
    cid: Cid,
    chunk: Chunk,
    key: Option<ContentKey>,
}

impl MaybeSealedChunk {
    /// Returns the plaintext length.
    pub fn content_bytes(&self) -> u64 {
        let overhead = if self.key.is_some() { OVERHEAD_BYTES } else { 0 };
        self.chunk.len().saturating_sub(overhead) as u64
    }

    /// Returns the plaintext chunk. Blocks if it is encrypted.
    ///
    /// # Errors
    /// [`FetchError::WrongKey`].
    pub fn open(self) -> Result<Chunk, FetchError> {
        let Some(key) = self.key else { return Ok(self.chunk) };
        key.open(self.cid, self.chunk).map_err(|_| FetchError::WrongKey(self.cid))
    }
}

/// Fetches chunks from the local store and from peers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct FetchService {
    network: Network,
    store: Store,
    locate: LocateService,
    transfer: TransferService,
    workers: TaskGroup,
    node_cache: Arc<NodeCache>,
    read_cache: Option<Arc<ReadCache>>,
    purpose: FetchPurpose,
}

/// The reason for a fetch, which determines how it is throttled and cached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchPurpose {
    /// Work that a user waits for, such as a commit or a synced folder.
    Work,
    /// Work that no user waits for, which does not activate the background throttle.
    Background,
    /// A user's read. The fetched chunks are added to the read cache.
    Read,
    /// A restore test, which bypasses the local store and caches and reads only from peers.
    RestoreTest,
}

/// Handle through which one reader fetches the chunks of one DAG. Cheap to clone; the driver task ends when the last
/// clone is dropped.
#[derive(Clone, Debug)]
pub struct FetchJob {
    inner: Arc<FetchJobInner>,
    /// The decryption key and the pool on which decryption runs.
    key: Option<(ContentKey, BlockingPool)>,
    urgency: FetchUrgency,
    fills_cache: bool,
}

/// Selects the timeout and priority of a reader's requests to peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FetchUrgency {
    Impatient,
    Usual,
    Bulk,
}

/// State shared by the clones of a `FetchJob`.
#[derive(Debug)]
struct FetchJobInner {
    deps: Arc<FetchDeps>,
    replicas: u8,
    /// Request queue of the driver task. Unset until the task has started.
    queue: OnceLock<FetchQueue>,
}

impl FetchJobInner {
    /// Returns the queue of chunks to fetch from peers. Starts the driver task on first use.
    fn queue(&self) -> &FetchQueue {
        self.queue.get_or_init(|| {
            let (queue, serving) = driver(self.deps.clone(), self.replicas);
            drop(self.deps.fetch.workers.task(serving));
            queue
        })
    }
}

impl FetchService {
    /// Creates the service. Its tasks run in the group `workers`.
    pub fn new(
        network: Network,
        store: Store,
        locate: LocateService,
        transfer: TransferService,
        workers: TaskGroup,
    ) -> Self {
        Self {
            network,
            store,
            locate,
            transfer,
            workers,
            node_cache: Arc::default(),
            read_cache: None,
            purpose: FetchPurpose::Work,
        }
    }

    /// Sets the read cache. Its chunks are also served to peers.
    #[must_use]
    pub fn with_read_cache(self, read_cache: Option<Arc<ReadCache>>) -> Self {
        if let Some(cache) = &read_cache {
            self.transfer.serve_cache(cache.clone());
        }
        Self { read_cache, ..self }
    }

    /// Returns the read cache if it is enabled, which it is on a light machine and on a machine that has had a mount.
    pub fn read_cache(&self) -> Option<Arc<ReadCache>> {
        self.read_cache.clone().filter(|cache| cache.is_on())
    }

    /// Enables the read cache with a limit of `max_bytes`, or with the configured or default limit for `None`. The
    /// limit applies until the next call.
    #[boxed]
    pub async fn size_read_cache(&self, max_bytes: Option<u64>) {
        if let Some(cache) = &self.read_cache {
            cache.resize(max_bytes).await;
        }
    }

    /// Returns a clone of this service whose fetches use `purpose`.
    #[must_use]
    pub fn for_purpose(&self, purpose: FetchPurpose) -> Self {
        Self { purpose, ..self.clone() }
    }

    /// Starts a read of the DAG `root`. For each chunk, the `replicas` peers closest to its key are asked first;
    /// `publishers` are a fallback.
    pub fn begin(&self, root: Cid, publishers: Vec<PeerId>, replicas: u8) -> FetchJob {
        let deps = FetchDeps {
            fetch: self.clone(),
            root,
            publishers,
            providers: Mutex::new(None),
            absent: AbsentPeers::default(),
            asked: AskedPeers::default(),
        };
        let inner = FetchJobInner { deps: Arc::new(deps), replicas, queue: OnceLock::new() };
        FetchJob { inner: Arc::new(inner), key: None, urgency: FetchUrgency::Usual, fills_cache: true }
    }
}

impl FetchJob {
    /// Makes this job decrypt the chunks that it returns as a `ChunkSource`.
    #[must_use]
    pub fn with_key(self, key: ContentKey, blocking: BlockingPool) -> Self {
        Self { key: Some((key, blocking)), ..self }
    }

    /// Makes requests fail with `NotFound` after eight seconds, unless a queried peer is still sending data.
    #[must_use]
    pub fn impatient(self) -> Self {
        Self { urgency: FetchUrgency::Impatient, ..self }
    }

    /// Marks this job as a bulk download. Like repair, it has a lower priority than saving files.
    #[must_use]
    pub fn in_bulk(self) -> Self {
        Self { urgency: FetchUrgency::Bulk, ..self }
    }

    /// Declares that the job reads about `bytes` in one pass. If that is enough to flush the read cache, nothing that
    /// it reads is cached.
    #[must_use]
    pub fn streaming(self, bytes: u64) -> Self {
        let floods = self.inner.deps.fetch.read_cache.as_ref().is_some_and(|cache| cache.is_flooded_by(bytes));
        Self { fills_cache: self.fills_cache && !floods, ..self }
    }

    /// Requests a chunk from peers, and gives up when they stay silent. The future is boxed, so that the futures of
    /// other readers stay small.
    #[boxed]
    async fn request_impatiently(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let silence = async {
            tokio::time::sleep(PATIENCE).await;
            self.inner.deps.asked.wait_for_silence(&self.inner.deps.fetch.transfer, SILENCE).await
        };
        tokio::select! {
            answer = self.inner.queue().request(cid, bytes) => answer,
            asked = silence => Err(FetchError::NotFound { cid, asked }),
        }
    }

    /// Requests a chunk of a bulk download from peers. The request runs in its own task, because a reader that stalls
    /// on its disk would otherwise keep its share of the bulk bandwidth and block repair.
    #[boxed]
    async fn request_in_bulk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let job = self.inner.clone();
        let task = self.inner.deps.fetch.workers.task(async move {
            let FetchService { store, locate, transfer, .. } = &job.deps.fetch;
            let request = async {
                // Repair may have stored the chunk while this request was waiting for bandwidth.
                match store.get(&cid.hash).await.ok().flatten().and_then(|chunk| with_cid(cid, chunk)) {
                    Some(chunk) => Ok((chunk, locate.local())),
                    None => job.queue().request(cid, bytes).await,
                }
            };
            let (chunk, from) = transfer.in_bulk(bytes, request).await?;
            if from != locate.local() {
                let key = chunk.to_ref().key();
                let is_assigned = |copies: u8| locate.holders(&key, copies, |_| true).contains(&locate.local());
                transfer.keep_for_repair(&chunk, is_assigned).await;
            }
            Ok((chunk, from))
        });
        AbortOnDropHandle::new(task).await.ok().flatten().unwrap_or(Err(FetchError::Stopped))
    }

    /// Returns a verified chunk and the peer that supplied it (this node for a local read). Callers must bound their
    /// concurrency. Cancel-safe.
    pub async fn chunk(&self, cid: Cid) -> Result<(Chunk, PeerId), FetchError> {
        self.sized_chunk(cid, 256 * 1024).await
    }

    /// Fetches the chunk of a manifest entry, or a chunk of the manifest itself.
    pub async fn entry_chunk(&self, entry: ChunkRef) -> Result<Chunk, FetchError> {
        self.sized_chunk(entry.cid, entry.length.into()).await.map(|(chunk, _)| chunk)
    }

    /// Like [`chunk`](Self::chunk), with a size hint in `bytes` that counts against the limit on bytes in flight from
    /// the queried peer.
    pub async fn sized_chunk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let FetchService { network, store, transfer, read_cache, purpose, .. } = &self.inner.deps.fetch;
        match purpose {
            FetchPurpose::Work | FetchPurpose::Read => transfer.throttle().record_chunks(1),
            FetchPurpose::Background => {}
            FetchPurpose::RestoreTest => return self.inner.queue().request(cid, bytes).await,
        }
        let read_cache = read_cache.as_ref().filter(|cache| cache.is_on());
        let failure = match store.get(&cid.hash).await {
            Ok(Some(chunk)) => match with_cid(cid, chunk) {
                Some(chunk) => return Ok((chunk, network.local())),
                None => None,
            },
            Ok(None) => None,
            Err(why) => {
                tracing::warn!("cannot read {cid} from the local store, trying other machines: {why}");
                Some(why.into())
            }
        };
        if let Some(cache) = read_cache
            && let Some(chunk) = cache.clone().get(cid).await
        {
            return Ok((chunk, network.local()));
        }
        if self.urgency != FetchUrgency::Bulk && *purpose != FetchPurpose::Background {
            transfer.note_awaited_chunk(bytes);
        }
        let answer = match self.urgency {
            FetchUrgency::Impatient => self.request_impatiently(cid, bytes).await,
            FetchUrgency::Usual => self.inner.queue().request(cid, bytes).await,
            FetchUrgency::Bulk => self.request_in_bulk(cid, bytes).await,
        };
        let fetched = match answer {
            Err(why @ FetchError::NotFound { .. }) => return Err(failure.unwrap_or(why)),
            answer => answer?,
        };
        if let (Some(cache), FetchPurpose::Read) = (read_cache, purpose)
            && self.fills_cache
        {
            cache.clone().insert(fetched.0.clone()).await;
        }
        Ok(fetched)
    }

    /// Returns whether partial reads and cached DAG nodes may replace a full read of a chunk. They may not for
    /// encrypted content or in a restore test.
    fn takes_shortcuts(&self) -> bool {
        !self.decrypts() && self.inner.deps.fetch.purpose != FetchPurpose::RestoreTest
    }
}

impl ChunkSource for FetchJob {
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let (sealed, from) = self.sealed(cid, bytes).await?;
        let opened = match &self.key {
            Some((_, blocking)) => blocking.run(move || sealed.open()).await.map_err(|_| FetchError::Stopped)?,
            None => sealed.open(),
        };
        Ok((opened?, from))
    }

    async fn sealed(&self, cid: Cid, bytes: u64) -> Result<(MaybeSealedChunk, PeerId), FetchError> {
        let key = self.key.as_ref().map(|(key, _)| key.clone());
        let overhead = if self.decrypts() { OVERHEAD_BYTES as u64 } else { 0 };
        let (chunk, from) = self.sized_chunk(self.stored_cid(cid), bytes.saturating_add(overhead)).await?;
        Ok((MaybeSealedChunk { cid, chunk, key }, from))
    }

    async fn read_range(&self, cid: Cid, length: u64, range: Range<usize>) -> Option<Bytes> {
        // Encrypted chunks can only be decrypted whole. Errors are dropped, because the fallback to a full read reports
        // them.
        if self.takes_shortcuts() {
            self.inner.deps.fetch.store.get_range(&cid.hash, length, range).await.ok()?
        } else {
            None
        }
    }

    fn is_here(&self, cid: Cid) -> bool {
        self.inner.deps.fetch.store.lookup(&cid.hash).is_ok_and(|found| found.is_some())
    }

    fn matches(&self, cid: Cid, bytes: Vec<u8>) -> bool {
        match &self.key {
            // Encryption is deterministic: the same bytes and key produce the same chunk.
            Some((key, _)) => key.seal(cid.codec, &bytes).is_some_and(|(made, _)| made == cid),
            None => Chunk::verify(cid, bytes).is_ok(),
        }
    }

    fn stored_cid(&self, cid: Cid) -> Cid {
        if self.decrypts() { Cid { codec: Codec::Raw, ..cid } } else { cid }
    }

    fn decrypts(&self) -> bool {
        self.key.is_some()
    }

    fn cached_node(&self, cid: &Cid) -> Option<DecodedChunk> {
        let FetchService { store, node_cache: cache, .. } = &self.inner.deps.fetch;
        // Decrypted nodes are not cached, so plaintext does not outlive the read.
        if self.takes_shortcuts() { cache.get(cid, store) } else { None }
    }

    fn cache_node(&self, decoded: &DecodedChunk) {
        let FetchService { network, node_cache: cache, .. } = &self.inner.deps.fetch;
        if !self.decrypts() && decoded.from == network.local() {
            cache.insert(decoded);
        }
    }
}

/// Returns the chunk under the requested CID. The same bytes may have been stored under another codec.
fn with_cid(cid: Cid, chunk: Chunk) -> Option<Chunk> {
    if *chunk.cid() == cid { Some(chunk) } else { Chunk::verify(cid, chunk.into_bytes()).ok() }
}

/// The services through which a driver reaches peers.
#[derive(Debug)]
struct FetchDeps {
    fetch: FetchService,
    root: Cid,
    publishers: Vec<PeerId>,
    /// Time and result of the last DHT provider lookup for the root.
    providers: Mutex<Option<(Instant, Vec<PeerId>)>>,
    absent: AbsentPeers,
    asked: AskedPeers,
}

impl FetchDeps {
    /// Returns the first `limit` of `peers`, excluding this node. Peers on the local network are moved to the front.
    fn candidates(&self, mut peers: Vec<PeerId>, limit: usize) -> Vec<PeerId> {
        peers.retain(|peer| *peer != self.fetch.network.local());
        peers.truncate(limit);
        peers.sort_by_cached_key(|peer| self.fetch.transfer.is_far(*peer));
        peers
    }

    async fn providers(&self) -> Vec<PeerId> {
        let mut cache = self.providers.lock().await;
        if let Some((at, providers)) = &*cache
            && at.elapsed() < PROVIDERS_TTL
        {
            return providers.clone();
        }
        let lookup = self.fetch.network.providers(self.root.hash.to_bytes().to_vec());
        let providers = match tokio::time::timeout(PROVIDERS_TIMEOUT, lookup).await {
            Ok(Ok(providers)) => providers,
            Ok(Err(why)) => {
                tracing::debug!("no providers of {}: {why}", self.root);
                Vec::new()
            }
            Err(_) => Vec::new(),
        };
        *cache = Some((Instant::now(), providers.clone()));
        providers
    }
}

impl FetchPeers for FetchDeps {
    fn scheduler(&self, replicas: u8) -> FetchScheduler {
        let FetchService { network, locate, .. } = &self.fetch;
        FetchScheduler::new(replicas).for_reader(&network.local()).with_distant(locate.peers_elsewhere())
    }

    async fn ranked(&self, hash: Multihash, limit: usize) -> Vec<PeerId> {
        // The list may include this node, so one extra peer is requested.
        let ranked = self.fetch.locate.first_sources(&hash, limit.saturating_add(1)).await;
        self.candidates(ranked, limit)
    }

    fn nearest(&self, hash: &Multihash, limit: usize) -> Option<Vec<PeerId>> {
        let nearest = self.fetch.locate.try_sources(hash, limit.saturating_add(1))?;
        Some(self.candidates(nearest, limit))
    }

    async fn fallbacks(&self, hash: Multihash) -> Vec<PeerId> {
        // Peers may still be undiscovered just after startup, so a miss on all known peers proves nothing.
        self.fetch.locate.discovered().await;
        let mut others = self.publishers.clone();
        others.extend(self.providers().await);
        // More peers may have connected since the first lookup.
        others.extend(self.fetch.locate.sources(&hash, usize::MAX).await);
        // Light machines are never ranked among the closest peers, but their pins, outbox or read cache may hold the
        // last copy.
        others.extend(self.fetch.locate.connected());
        others.retain(|peer| *peer != self.fetch.network.local());
        others
    }

    async fn ask(&self, peer: PeerId, cids: Vec<Cid>) -> Result<SuppliedChunks, PeerFetchError> {
        // A peer that keeps failing is skipped only while it is disconnected. A connected peer is always asked, because
        // its negative answer counts towards declaring the chunk lost.
        if self.absent.contains(&peer) && !self.fetch.locate.connected().contains(&peer) {
            return Ok(SuppliedChunks { chunks: vec![None; cids.len()], supplier: peer });
        }
        let _asking = self.asked.begin(peer);
        let FetchService { transfer, purpose, .. } = &self.fetch;
        // Repair and restore tests must learn what the peer itself can deliver.
        let answer = match (&cids[..], purpose) {
            ([cid], FetchPurpose::Read | FetchPurpose::Work) => transfer
                .seek(peer, *cid)
                .await
                .map(|(chunk, supplier)| SuppliedChunks { chunks: vec![chunk], supplier }),
            _ => transfer.fetch_all(peer, cids).await.map(|chunks| SuppliedChunks { chunks, supplier: peer }),
        };
        match answer {
            Ok(chunks) => {
                self.absent.note_answer(&peer);
                Ok(chunks)
            }
            // The session has already banned the peer.
            Err(TransferError::Violation { .. }) => Err(PeerFetchError::Violation),
            Err(why) => {
                tracing::debug!("fetching chunks of {} from {peer} failed: {why}", self.root);
                self.absent.note_failure(peer);
                Err(PeerFetchError::Failed)
            }
        }
    }
}
