//! Drives one reader's fetch state machine ([`FetchScheduler`]): executes its outputs and feeds back the results.
//!
//! A *want* is the scheduler's unit of work: one chunk, or one batch of chunks, to be fetched. Small chunks that are
//! requested together and have the same closest peers share one want and one request, because the overhead of separate
//! requests would exceed their payload. If a peer has only some of them, the rest are retried individually.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};
use p2p_node_util::runner::{self, StateMachineIo};
use p2p_protocol::{
    Chunk, Cid, Multihash, PeerId,
    fetch::{FetchInput, FetchOutput, FetchScheduler, WantId},
};
use tokio::sync::{Notify, mpsc, oneshot};

use super::FetchError;

/// Maximum number of unfinished wants; further requests wait. The readers' own byte limits keep the number far below
/// this.
const MAX_OPEN: usize = 1024;

/// Maximum size of a chunk that is batched with others.
const SMALL_BYTES: u32 = 16 * 1024;
/// Maximum chunks per batch: a quarter of the requests that a transfer session may have in flight.
const BATCH_CHUNKS: usize = 64;
/// Maximum bytes per batch. The slowest links deliver this within seconds.
const BATCH_BYTES: u32 = 64 * 1024;
/// Capacity of the request queue, and the number of requests dequeued at once.
const QUEUE_CAPACITY: usize = 256;

type FetchReply = oneshot::Sender<Result<(Chunk, PeerId), FetchError>>;

/// A caller's request for one chunk.
#[derive(Debug)]
struct FetchRequest {
    cid: Cid,
    /// Approximate chunk length.
    bytes: u32,
    reply: FetchReply,
}

/// Sends requests to the driver, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct FetchQueue {
    requests: mpsc::Sender<FetchRequest>,
    cancelled: Arc<Notify>,
}

/// Notifies the driver when a request is dropped before its reply.
struct FetchCancelGuard<'a> {
    cancelled: &'a Notify,
    answered: bool,
}

impl Drop for FetchCancelGuard<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.cancelled.notify_one();
        }
    }
}

impl FetchQueue {
    /// Fetches a chunk of about `bytes` bytes. Dropping the future cancels the request.
    pub(super) async fn request(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        // The guard must drop after the reply receiver, because the driver finds cancelled requests by their closed
        // channels.
        let mut guard = FetchCancelGuard { cancelled: &self.cancelled, answered: false };
        let (reply, answer) = oneshot::channel();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.requests.send(FetchRequest { cid, bytes, reply }).await.map_err(|_| FetchError::Stopped)?;
        let answer = answer.await;
        guard.answered = true;
        answer.map_err(|_| FetchError::Stopped)?
    }
}

/// Reason why a request to a peer failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PeerFetchError {
    /// The session broke, or could not be opened.
    Failed,
    /// The peer violated the protocol.
    Violation,
}

/// The answer to a request.
pub(super) struct SuppliedChunks {
    /// The verified chunks in order, with `None` for each that the peer lacks.
    pub(super) chunks: Vec<Option<Chunk>>,
    /// The peer that was asked, or the reader to which it has redirected the request.
    pub(super) supplier: PeerId,
}

/// The driver's interface to peers.
pub(super) trait FetchPeers: Send + Sync + 'static {
    /// Creates the scheduler for this node's reads of chunks that are stored on `replicas` peers.
    fn scheduler(&self, replicas: u8) -> FetchScheduler {
        FetchScheduler::new(replicas)
    }
    /// Returns the `limit` reachable storing peers closest to `hash` by XOR distance, excluding this node. They are in
    /// the order in which to ask them: closest first, except that likely holders and peers on the local network may be
    /// moved to the front.
    fn ranked(&self, hash: Multihash, limit: usize) -> impl Future<Output = Vec<PeerId>> + Send;
    /// Returns further peers that may have the chunk, to be asked after the closest peers have failed.
    fn fallbacks(&self, hash: Multihash) -> impl Future<Output = Vec<PeerId>> + Send;
    /// Like [`ranked`](Self::ranked), but returns `None` if that needs a network lookup.
    fn nearest(&self, hash: &Multihash, limit: usize) -> Option<Vec<PeerId>>;
    /// Requests chunks from a peer.
    fn ask(&self, peer: PeerId, cids: Vec<Cid>) -> impl Future<Output = Result<SuppliedChunks, PeerFetchError>> + Send;
}

/// Result of a completed lookup or request.
enum FetchDriverEvent {
    Ranked(WantId, Vec<PeerId>),
    Fallbacks(WantId, Vec<PeerId>),
    Answer(WantId, PeerId, Result<SuppliedChunks, PeerFetchError>),
    /// The request was aborted.
    Aborted,
}

/// A chunk that is being fetched.
struct PendingFetch {
    cid: Cid,
    bytes: u32,
    /// Reply channels of all callers that requested the chunk.
    waiting: Vec<FetchReply>,
    /// The chunk and its supplier.
    found: Option<(Chunk, PeerId)>,
}

impl PendingFetch {
    fn answer(self, answer: &Result<(), FetchError>) {
        for reply in self.waiting {
            let answer = match (answer, &self.found) {
                (Ok(()), Some(found)) => Ok(found.clone()),
                (Ok(()), None) => continue,
                (Err(why), _) => Err(why.clone()),
            };
            // The caller may have cancelled.
            let _ = reply.send(answer);
        }
    }
}

/// State of one unfinished want: the chunks to fetch and the requests in flight for them.
struct OpenWant {
    /// A single chunk, or a batch of small chunks.
    chunks: Vec<PendingFetch>,
    bytes: u32,
    asks: Vec<(PeerId, AbortHandle)>,
}

/// Performs the I/O of one reader's state machine.
struct FetchDriver<P> {
    peers: Arc<P>,
    replicas: usize,
    requests: mpsc::Receiver<FetchRequest>,
    cancelled: Arc<Notify>,
    /// Requests that were dequeued together.
    received: Vec<FetchRequest>,
    /// Pending inputs for the state machine.
    inputs: VecDeque<FetchInput>,
    open: HashMap<WantId, OpenWant>,
    by_cid: HashMap<Cid, WantId>,
    next: WantId,
    /// Running lookups and requests: a few per open want.
    work: FuturesUnordered<BoxFuture<'static, FetchDriverEvent>>,
}

/// Returns a request queue and the future that serves it until all clones of the queue are dropped.
pub(super) fn driver<P: FetchPeers>(peers: Arc<P>, replicas: u8) -> (FetchQueue, impl Future<Output = ()> + Send) {
    let (sender, requests) = mpsc::channel(QUEUE_CAPACITY);
    let cancelled = Arc::<Notify>::default();
    let scheduler = peers.scheduler(replicas);
    let driver = FetchDriver {
        peers,
        replicas: usize::from(replicas.max(1)),
        requests,
        cancelled: cancelled.clone(),
        received: Vec::new(),
        inputs: VecDeque::new(),
        open: HashMap::new(),
        by_cid: HashMap::new(),
        next: 0,
        work: FuturesUnordered::new(),
    };
    (FetchQueue { requests: sender, cancelled }, runner::run(scheduler, driver))
}

impl<P: FetchPeers> StateMachineIo<FetchScheduler> for FetchDriver<P> {
    async fn next_input(&mut self) -> Option<FetchInput> {
        loop {
            if let Some(input) = self.inputs.pop_front() {
                return Some(input);
            }
            tokio::select! {
                count = self.requests.recv_many(&mut self.received, QUEUE_CAPACITY), if self.open.len() < MAX_OPEN => match count {
                    0 => return None,
                    _ => self.handle_requests(),
                },
                Some(event) = self.work.next() => self.handle_event(event),
                () = self.cancelled.notified() => self.cancel_abandoned(),
            }
        }
    }

    fn execute(&mut self, output: FetchOutput) {
        match output {
            FetchOutput::Locate { want, limit } => {
                let Some(cid) = self.first_cid(want) else { return };
                match self.peers.nearest(&cid.hash, limit) {
                    Some(peers) => self.inputs.push_back(FetchInput::Candidates { want, peers }),
                    None => {
                        let peers = self.peers.clone();
                        let ranked = async move { FetchDriverEvent::Ranked(want, peers.ranked(cid.hash, limit).await) };
                        self.work.push(ranked.boxed());
                    }
                }
            }
            FetchOutput::Widen { want } => {
                let (peers, Some(cid)) = (self.peers.clone(), self.first_cid(want)) else { return };
                self.work
                    .push(async move { FetchDriverEvent::Fallbacks(want, peers.fallbacks(cid.hash).await) }.boxed());
            }
            FetchOutput::Request { want, peer } => self.ask(want, peer),
            FetchOutput::Abandon { want, peer } => {
                if let Some(open) = self.open.get_mut(&want) {
                    open.asks.extract_if(.., |(asked, _)| *asked == peer).for_each(|(_, ask)| ask.abort());
                }
            }
            FetchOutput::Found { want, .. } => {
                for chunk in self.close(want) {
                    chunk.answer(&Ok(()));
                }
            }
            FetchOutput::NotFound { want, asked } => {
                for chunk in self.close(want) {
                    let answer = Err(FetchError::NotFound { cid: chunk.cid, asked });
                    chunk.answer(&answer);
                }
            }
        }
    }
}

impl<P: FetchPeers> FetchDriver<P> {
    /// Turns received requests into wants for the scheduler. A request for a chunk that is already being fetched joins
    /// the existing want.
    fn handle_requests(&mut self) {
        let first_want = self.next;
        // Each set of holders has one batch that accepts further small chunks.
        let mut filling = HashMap::<Vec<PeerId>, WantId>::new();
        for FetchRequest { cid, bytes, reply } in std::mem::take(&mut self.received) {
            let known = self.by_cid.get(&cid).and_then(|want| self.open.get_mut(want));
            if let Some(chunk) = known.and_then(|open| open.chunks.iter_mut().find(|chunk| chunk.cid == cid)) {
                chunk.waiting.push(reply);
                continue;
            }
            let chunk = PendingFetch { cid, bytes, waiting: vec![reply], found: None };
            let holders = if bytes <= SMALL_BYTES { self.peers.nearest(&cid.hash, self.replicas) } else { None };
            let Some(mut holders) = holders else {
                self.open_want(chunk);
                continue;
            };
            holders.sort_unstable();
            let open = filling.get(&holders).and_then(|want| Some((*want, self.open.get_mut(want)?)));
            match open.filter(|(_, open)| open.chunks.len() < BATCH_CHUNKS && open.bytes + bytes <= BATCH_BYTES) {
                Some((want, open)) => {
                    open.bytes += bytes;
                    open.chunks.push(chunk);
                    self.by_cid.insert(cid, want);
                }
                None => {
                    let want = self.open_want(chunk);
                    filling.insert(holders, want);
                }
            }
        }
        self.submit_wants(first_want);
    }

    /// Creates a want (a unit of work for the scheduler) for `chunk`. It is [submitted](Self::submit_wants) once its
    /// batch is complete.
    fn open_want(&mut self, chunk: PendingFetch) -> WantId {
        let want = self.next;
        self.next += 1;
        self.by_cid.insert(chunk.cid, want);
        self.open.insert(want, OpenWant { bytes: chunk.bytes, chunks: vec![chunk], asks: Vec::new() });
        want
    }

    /// Submits all wants from `first_want` on to the state machine.
    fn submit_wants(&mut self, first_want: WantId) {
        let wants = (first_want..self.next)
            .filter_map(|want| Some(FetchInput::Want { want, bytes: self.open.get(&want)?.bytes }));
        self.inputs.extend(wants);
    }

    fn handle_event(&mut self, event: FetchDriverEvent) {
        let input = match event {
            FetchDriverEvent::Aborted => return,
            FetchDriverEvent::Ranked(want, peers) => FetchInput::Candidates { want, peers },
            FetchDriverEvent::Fallbacks(want, peers) => FetchInput::Providers { want, peers },
            FetchDriverEvent::Answer(want, peer, answer) => {
                let Some(open) = self.open.get_mut(&want) else { return };
                open.asks.retain(|(asked, _)| *asked != peer);
                match answer {
                    Ok(found) if found.chunks.iter().all(Option::is_none) => FetchInput::Missing { want, peer },
                    Ok(SuppliedChunks { chunks: found, supplier }) => {
                        let complete = found.iter().all(Option::is_some);
                        let bytes = found.iter().flatten().map(Chunk::len).sum::<usize>();
                        for (chunk, found) in open.chunks.iter_mut().zip(found) {
                            chunk.found = found.map(|found| (found, supplier));
                        }
                        if !complete {
                            return self.split_batch(want);
                        }
                        FetchInput::Delivered { want, peer, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) }
                    }
                    Err(PeerFetchError::Failed) => FetchInput::Failed { want, peer },
                    Err(PeerFetchError::Violation) => FetchInput::Misbehaved { want, peer },
                }
            }
        };
        self.inputs.push_back(input);
    }

    /// Handles a partly answered batch: delivers the chunks that the peer had, and fetches each remaining chunk
    /// separately, because the chunks evidently have different holders.
    fn split_batch(&mut self, want: WantId) {
        let first_want = self.next;
        self.inputs.push_back(FetchInput::Cancel { want });
        for chunk in self.close(want) {
            if chunk.found.is_some() {
                chunk.answer(&Ok(()));
            } else {
                self.open_want(chunk);
            }
        }
        self.submit_wants(first_want);
    }

    /// Cancels the fetches whose callers have all dropped their requests.
    fn cancel_abandoned(&mut self) {
        let mut abandoned = Vec::new();
        for (want, open) in &mut self.open {
            for chunk in &mut open.chunks {
                chunk.waiting.retain(|reply| !reply.is_closed());
            }
            if open.chunks.iter().all(|chunk| chunk.waiting.is_empty()) {
                abandoned.push(*want);
            }
        }
        for want in abandoned {
            self.close(want);
            self.inputs.push_back(FetchInput::Cancel { want });
        }
    }

    /// Returns the CID that is used to locate a want's holders.
    fn first_cid(&self, want: WantId) -> Option<Cid> {
        Some(self.open.get(&want)?.chunks.first()?.cid)
    }

    fn ask(&mut self, want: WantId, peer: PeerId) {
        let Some(open) = self.open.get_mut(&want) else { return };
        let (abort, registration) = AbortHandle::new_pair();
        open.asks.push((peer, abort));
        let (peers, cids) = (self.peers.clone(), open.chunks.iter().map(|chunk| chunk.cid).collect());
        let ask = Abortable::new(async move { peers.ask(peer, cids).await }, registration);
        let event = ask.map(move |answer| match answer {
            Ok(answer) => FetchDriverEvent::Answer(want, peer, answer),
            Err(_) => FetchDriverEvent::Aborted,
        });
        self.work.push(event.boxed());
    }

    /// Removes a want, aborts its running requests and returns its chunks.
    fn close(&mut self, want: WantId) -> Vec<PendingFetch> {
        let Some(open) = self.open.remove(&want) else { return Vec::new() };
        open.asks.iter().for_each(|(_, ask)| ask.abort());
        for chunk in &open.chunks {
            self.by_cid.remove(&chunk.cid);
        }
        open.chunks
    }
}
