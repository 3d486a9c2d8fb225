//! Serves inbound transfer sessions: sends requested chunks with read-ahead, and verifies, stores and acknowledges
//! uploads.
//!
//! Buffered bytes and requests are bounded per session and per node; a peer that exceeds them gets backpressure.
//! Protocol violations cause a ban. Unknown requests are answered with `Unsupported`.

use super::redirects::{ChunkSeeker, MIN_LENT_BYTES};
use p2p_protocol::site::SiteId;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, StreamExt as _, stream::FuturesUnordered};
use p2p_node_net::Stream;
use p2p_node_store::{BoundedRead, DiskState, DiskStatus, PutTarget, StoreError};
use p2p_node_util::runner::now;
use p2p_protocol::{
    Chunk, ChunkError, ChunkRef, MAX_CHUNK_BYTES, Multihash, PackedChunk, PeerId,
    token_bucket::TokenBucket,
    wire::transfer::{HeldChunk, TransferMessage, WireError, carries_chunk, is_request, limit},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    TransferInner, TransferService, UNIT_BYTES, lock,
    reservations::SpaceReservations,
    session::{INLINE_HASH_BYTES, OPEN_TIMEOUT},
    stream::{FrameReader, FrameStreamError, FrameWriter, STALL_TIMEOUT, StreamActivity, greet},
};
use crate::sessions::serve::wait_for_tokens;

/// Permits for buffered chunks per session and direction. Eight chunks of 1 MiB keep disk, hashing and network busy.
const SESSION_UNITS: usize = 8 * 1024;
/// Permits for buffered chunks across all sessions, per direction. Together with the node's own work, this keeps a
/// daemon under 256 MiB.
const NODE_UNITS: usize = 32 * 1024;
/// Share of `NODE_UNITS` for all strangers: peers that this node has not known for long. An attacker that stalls
/// sessions under many identities delays only other strangers.
const STRANGERS_UNITS: usize = NODE_UNITS / 2;
/// Capacity of the queue of requested chunks: four full windows of the smallest chunks. The stream is not read while
/// the queue is full.
const WANT_QUEUE: usize = 1024;
/// Chunks of one session that are read from the store at once.
const CONCURRENT_READS: usize = 8;
/// Bytes reserved for the first attempt to read a chunk, which reveals its length.
const SMALL_BYTES: u32 = 16 * 1024;
/// Capacity of the reply queue. Replies with a payload are also bounded by the byte budgets.
const REPLY_QUEUE: usize = 256;
/// Maximum unanswered puts, takes, offers and renewals per session.
const MAX_OPEN_REQUESTS: usize = 1024;
/// Request rate limit per peer, and for all strangers together. It exceeds the 75,000 small chunks a second that two
/// cores serve, and takes at most one core at 10 µs per request.
const REQUESTS_PER_SECOND: u32 = 100_000;
const REQUESTS_BURST: u32 = 10_000;
/// Idle timeout when fetching a chunk from the source peer named in a `Take` request. After it, the requester must
/// upload the chunk itself.
const TAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of index lookups after which the task yields to other tasks.
const LOOKUPS_PER_YIELD: usize = 64;

/// Creates a token bucket for the request rate limit.
pub(super) fn request_limiter() -> TokenBucket {
    TokenBucket::new(now(), REQUESTS_BURST, REQUESTS_PER_SECOND)
}

/// Limits the chunk bytes in flight in one direction, across all sessions.
pub(super) struct TransferBudget {
    all: Arc<Semaphore>,
    strangers: Arc<Semaphore>,
}

impl Default for TransferBudget {
    fn default() -> Self {
        let units = |count| Arc::new(Semaphore::new(count));
        Self { all: units(NODE_UNITS), strangers: units(STRANGERS_UNITS) }
    }
}

/// Permits from the session, stranger and node budgets.
type TransferPermits = [Option<OwnedSemaphorePermit>; 3];

/// Lets a spawned task report a protocol violation to its session.
#[derive(Default)]
struct ViolationSignal {
    reason: OnceLock<String>,
    seen: CancellationToken,
}

/// A queued reply and the permits that it holds until it is written.
struct QueuedReply {
    request: u32,
    message: TransferMessage,
    _permits: Option<TransferPermits>,
}

/// State shared by the tasks that serve one inbound stream. The reply queue closes when the last of them has ended.
struct InboundSession {
    shared: Arc<TransferInner>,
    peer: PeerId,
    /// The peer's site, if it is a member and has one.
    site: Option<SiteId>,
    replies: mpsc::Sender<QueuedReply>,
    reservations: SpaceReservations,
    /// The session's own budgets for chunk bytes being sent and received.
    send_budget: Arc<Semaphore>,
    receive_budget: Arc<Semaphore>,
}

/// Serves one inbound stream until it ends, fails or is cancelled. Bans the peer if it violates the protocol.
pub(super) async fn serve(shared: Arc<TransferInner>, peer: PeerId, stream: Stream, cancelled: CancellationToken) {
    let served = tokio::select! {
        () = cancelled.cancelled() => Ok(()),
        served = run(&shared, peer, stream) => served,
    };
    match served {
        Ok(()) => tracing::debug!(%peer, "an inbound transfer session ended"),
        Err(FrameStreamError::Violation(reason)) => drop(shared.ban(peer, reason).await),
        Err(error) => tracing::debug!(%peer, ?error, "an inbound transfer session broke"),
    }
}

async fn run(shared: &Arc<TransferInner>, peer: PeerId, stream: Stream) -> Result<(), FrameStreamError> {
    let (read, write) = stream.split();
    let activity = StreamActivity::new(shared.traffic_with(&peer));
    let mut reader = FrameReader::new(read, activity.clone());
    let mut writer = FrameWriter::new(write, activity);
    let handshake = timeout(OPEN_TIMEOUT, greet(shared.own_handshake(), &mut reader, &mut writer)).await;
    let handshake = handshake.unwrap_or(Err(FrameStreamError::Stalled))?;
    let site = TransferService { shared: shared.clone() }.location_in(&handshake).site;
    shared.on_handshake(peer, handshake).await;

    let (replies, reply_rx) = mpsc::channel(REPLY_QUEUE);
    let (wants, want_rx) = mpsc::channel(WANT_QUEUE);
    let violation = Arc::new(ViolationSignal::default());
    let session = Arc::new(InboundSession {
        shared: shared.clone(),
        peer,
        site,
        replies,
        reservations: SpaceReservations::default(),
        send_budget: Arc::new(Semaphore::new(SESSION_UNITS)),
        receive_budget: Arc::new(Semaphore::new(SESSION_UNITS)),
    });
    let reading = read_requests(session.clone(), reader, wants, violation.clone());
    let ahead = read_ahead(session, want_rx);
    let writing = write_replies(writer, reply_rx);
    // The reader ends with the stream. The other futures end when their queues close, after the last reply is written.
    tokio::select! {
        () = violation.seen.cancelled() => Err(FrameStreamError::Violation(violation.reason.get().cloned().unwrap_or_default())),
        done = async { tokio::try_join!(reading, async { ahead.await; Ok(()) }, writing) } => done.map(|_| ()),
    }
}

async fn read_requests<R: AsyncRead + Unpin>(
    session: Arc<InboundSession>,
    mut reader: FrameReader<R>,
    wants: mpsc::Sender<(u32, Multihash)>,
    violation: Arc<ViolationSignal>,
) -> Result<(), FrameStreamError> {
    let InboundSession { shared, peer, replies, .. } = &*session;
    let open = Arc::new(Semaphore::new(MAX_OPEN_REQUESTS));
    let mut limiter = request_limiter();
    while reader.ready().await? {
        let header = reader.header().await?;
        let request = header.request;
        if limit(header.kind).is_none() {
            reader.skip(header.length).await?;
            rate_limit(shared, peer, &mut limiter, 1).await;
            send(replies, request, TransferMessage::Unsupported).await;
            continue;
        }
        if !is_request(header.kind) {
            return Err(FrameStreamError::Violation(format!("frame kind 0x{:02x} is not a request", header.kind)));
        }
        let permits = if carries_chunk(header.kind) {
            shared.bulk.note_chunk(header.length.into());
            Some(permits(&session, &session.receive_budget, &shared.receive_budget, header.length.into()).await)
        } else {
            None
        };
        let body = reader.body(header.length).await?;
        let message = match TransferMessage::decode(header.kind, body) {
            Ok(message) => message,
            Err(WireError::Unsupported { .. }) => TransferMessage::Unsupported,
            Err(error) => return Err(error.into()),
        };
        rate_limit(shared, peer, &mut limiter, cost(&message)).await;
        match &message {
            TransferMessage::PutAll(puts) => shared.throttle.record_chunks(puts.len()),
            TransferMessage::Put(..) | TransferMessage::Take(..) => shared.throttle.record_chunks(1),
            TransferMessage::Want(_) | TransferMessage::Seek { .. } | TransferMessage::Borrow(_) => {
                shared.throttle.record_activity()
            }
            _ => {}
        }
        let target = match message {
            TransferMessage::PutInReserve(..) => PutTarget::Reserve,
            _ => PutTarget::Copies,
        };
        let is_packed = matches!(message, TransferMessage::PutAll(_));
        match as_batch(message) {
            TransferMessage::Unsupported => send(replies, request, TransferMessage::Unsupported).await,
            TransferMessage::PeerHandshake(handshake) => shared.on_handshake(*peer, handshake).await,
            TransferMessage::Greet => {
                send(replies, request, TransferMessage::PeerHandshake(shared.own_handshake())).await
            }
            TransferMessage::Want(hashes) => {
                for (at, hash) in (0_u32..).zip(hashes) {
                    // The receiver is dropped only with the whole session.
                    let _ = wants.send((request.wrapping_add(at), hash)).await;
                }
            }
            TransferMessage::Seek { hash, lends } => match redirect(&session, hash, lends) {
                Some(reader) => send(replies, request, TransferMessage::Redirect(reader)).await,
                None => drop(wants.send((request, hash)).await),
            },
            TransferMessage::Borrow(hash) => {
                let slot = permit(&open, 1).await;
                let (session, wants) = (session.clone(), wants.clone());
                drop(shared.workers.task(async move {
                    let TransferInner { lending, references, workers, .. } = &*session.shared;
                    let lent = if references.are_all_members() { lending.lend(hash, workers).await } else { None };
                    match lent {
                        Some(chunk) => send_lent(&session, request, &chunk).await,
                        None => drop(wants.send((request, hash)).await),
                    }
                    drop(slot);
                }));
            }
            TransferMessage::Have(hashes) => {
                let held = holdings(shared, &hashes).await;
                send(replies, request, TransferMessage::Holdings(held)).await;
            }
            TransferMessage::Renew(hashes) => {
                let slot = permit(&open, 1).await;
                let session = session.clone();
                drop(shared.workers.task(async move {
                    let renewed = handle_renew(&session.shared, &session.peer, &hashes).await;
                    send(&session.replies, request, renewed).await;
                    drop(slot);
                }));
            }
            TransferMessage::Offer(offers) => {
                let slot = permit(&open, 1).await;
                let session = session.clone();
                drop(shared.workers.task(async move {
                    handle_offers(&session, request, offers, &session.replies).await;
                    drop(slot);
                }));
            }
            TransferMessage::GiveUp { age_seconds, hashes } => {
                shared.references.give_up(Some(peer), &hashes, Duration::from_secs(age_seconds.into()));
                let slot = permit(&open, 1).await;
                let session = session.clone();
                drop(shared.workers.task(async move {
                    session.shared.references.make_space().await;
                    let own = session.shared.own_handshake();
                    send(&session.replies, request, TransferMessage::PeerHandshake(own)).await;
                    drop(slot);
                }));
            }
            TransferMessage::PutAll(chunks) => {
                let slots = permit(&open, chunks.len() as u32).await;
                let (session, violation) = (session.clone(), violation.clone());
                drop(shared.workers.task(async move {
                    let answers = handle_puts(&session, &chunks, is_packed, target).await.unwrap_or_else(|error| {
                        // If several tasks report a violation, the first reason is kept.
                        let _ = violation.reason.set(error.to_string());
                        violation.seen.cancel();
                        Vec::new()
                    });
                    for (entry, _) in chunks {
                        session.reservations.release(&entry.cid.hash);
                    }
                    drop(permits);
                    for (at, answer) in (0_u32..).zip(answers) {
                        send(&session.replies, request.wrapping_add(at), answer).await;
                    }
                    drop(slots);
                }));
            }
            TransferMessage::Take(source, offer) => {
                let slot = permit(&open, 1).await;
                let session = session.clone();
                drop(shared.workers.task(async move {
                    let answer = handle_take(&session, source, offer).await;
                    session.reservations.release(&offer.cid.hash);
                    send(&session.replies, request, answer).await;
                    drop(slot);
                }));
            }
            // `is_request` has already rejected all other kinds.
            _ => return Err(FrameStreamError::Violation("it sent an answer on a stream that it opened".into())),
        }
    }
    Ok(())
}

/// Returns the reader to which the session's peer should turn for a chunk that is stored here.
fn redirect(session: &InboundSession, hash: Multihash, lends: bool) -> Option<PeerId> {
    let InboundSession { shared, peer, site, .. } = session;
    shared.store.lookup(&hash).ok()?.filter(|entry| entry.length as usize >= MIN_LENT_BYTES)?;
    shared.redirects.redirect(hash, ChunkSeeker { peer: *peer, site: *site, lends })
}

async fn send_lent(session: &InboundSession, request: u32, chunk: &Chunk) {
    let payload = chunk.payload().clone();
    let permits = permits(session, &session.send_budget, &session.shared.send_budget, payload.len() as u64).await;
    let message =
        if chunk.is_compressed() { TransferMessage::Compressed(payload) } else { TransferMessage::Chunk(payload) };
    // Sending fails only if the session has ended.
    let _ = session.replies.send(QueuedReply { request, message, _permits: Some(permits) }).await;
}

/// Converts a `Put` or `PutInReserve` of one uncompressed chunk into a `PutAll`. Other messages are returned unchanged.
fn as_batch(message: TransferMessage) -> TransferMessage {
    match message {
        TransferMessage::Put(cid, bytes) | TransferMessage::PutInReserve(cid, bytes) => {
            TransferMessage::PutAll(vec![(ChunkRef { cid, length: bytes.len() as u32 }, bytes)])
        }
        other => other,
    }
}

/// Waits for `count` tokens.
async fn rate_limit(shared: &TransferInner, peer: &PeerId, limiter: &mut TokenBucket, count: u32) {
    let mut wait = limiter.take(now(), count);
    if !shared.references.is_established(peer) {
        wait = wait.max(lock(&shared.strangers_requests).take(now(), count));
    }
    wait_for_tokens(wait).await;
}

/// Returns a message's cost in rate-limit tokens. An index lookup is cheaper than a read.
fn cost(message: &TransferMessage) -> u32 {
    let count = match message {
        TransferMessage::Want(hashes) => hashes.len(),
        TransferMessage::Offer(offers) => offers.len(),
        TransferMessage::Renew(hashes) | TransferMessage::GiveUp { hashes, .. } => hashes.len(),
        TransferMessage::Have(hashes) => hashes.len().div_ceil(8),
        // Puts are charged by their uncompressed length, because a short frame can take long to decompress.
        TransferMessage::PutAll(chunks) => {
            chunks.iter().map(|(entry, _)| 1 + (entry.length / SMALL_BYTES) as usize).sum()
        }
        _ => 1,
    };
    u32::try_from(count).unwrap_or(REQUESTS_BURST)
}

async fn send(replies: &mpsc::Sender<QueuedReply>, request: u32, message: TransferMessage) {
    // Sending fails only if the session has ended.
    let _ = replies.send(QueuedReply { request, message, _permits: None }).await;
}

/// Acquires `units` permits from a semaphore that is never closed.
async fn permit(budget: &Arc<Semaphore>, units: u32) -> Option<OwnedSemaphorePermit> {
    budget.clone().acquire_many_owned(units).await.ok()
}

/// Acquires the session budget first, then the stranger budget if it applies, then the node budget. A greedy peer or
/// group thus queues on its own share and does not delay others.
async fn permits(session: &InboundSession, own: &Arc<Semaphore>, node: &TransferBudget, bytes: u64) -> TransferPermits {
    // A chunk with its CID takes at most about a quarter of a session's budget.
    let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).clamp(1, SESSION_UNITS as u32);
    let own = permit(own, units).await;
    let is_established = session.shared.references.is_established(&session.peer);
    let stranger = if is_established { None } else { permit(&node.strangers, units).await };
    [own, stranger, permit(&node.all, units).await]
}

async fn holdings(shared: &TransferInner, hashes: &[Multihash]) -> Vec<Option<HeldChunk>> {
    let mut held = Vec::with_capacity(hashes.len());
    for (at, hash) in hashes.iter().enumerate() {
        if at % LOOKUPS_PER_YIELD == LOOKUPS_PER_YIELD - 1 {
            tokio::task::yield_now().await;
        }
        let entry = shared.store.lookup(hash).unwrap_or_else(|error| {
            tracing::warn!(%error, "the index cannot be read");
            None
        });
        held.push(entry.map(|entry| HeldChunk { length: entry.length }));
    }
    held
}

/// Answers a batch of offers. Intact local chunks are acknowledged as if they had been put again.
async fn handle_offers(
    session: &InboundSession,
    first: u32,
    offers: Vec<ChunkRef>,
    replies: &mpsc::Sender<QueuedReply>,
) {
    let InboundSession { shared, peer, .. } = session;
    let mut kept = Vec::new();
    for (at, offer) in (0_u32..).zip(&offers) {
        let request = first.wrapping_add(at);
        let answer = if !shared.storing {
            TransferMessage::Refused("it does not store copies".into())
        } else {
            // The chunk is read and hashed, because `Kept` guarantees that it is intact.
            match shared.store.verify(&offer.cid.hash).await {
                Err(error) => refusal(&error),
                Ok(None) => reserve_space(session, offer).await,
                Ok(Some(_)) => {
                    kept.push((request, *offer));
                    continue;
                }
            }
        };
        send(replies, request, answer).await;
    }
    let hashes: Vec<_> = kept.iter().map(|(_, offer)| offer.cid.hash).collect();
    let renewed = shared.references.renew_for(peer, &hashes).await;
    for (at, (request, offer)) in kept.into_iter().enumerate() {
        let message = match &renewed {
            Ok(renewed) if renewed[at] => TransferMessage::Kept,
            // The chunk was deleted since the check, or cannot be renewed without another upload.
            Ok(_) => reserve_space(session, &offer).await,
            Err(error) => refusal(error),
        };
        send(replies, request, message).await;
    }
}

/// Answers `Send` and reserves space if the store and the peer's quota allow the chunk.
async fn reserve_space(session: &InboundSession, offer: &ChunkRef) -> TransferMessage {
    let InboundSession { shared, peer, reservations, .. } = session;
    match shared.references.space_for(peer, &offer.cid.hash).await {
        Ok(space) if reservations.try_reserve(offer.cid.hash, offer.length, space, now()) => TransferMessage::Send,
        // An unwritable disk also reports no free space, so the disk status is checked to give the peer the real cause.
        Ok(_) => match shared.store.last_disk_status() {
            DiskStatus { state: DiskState::Failing, writable: false, .. } => {
                TransferMessage::Refused("its disk is failing".into())
            }
            DiskStatus { state: DiskState::ReadOnly, .. } => refusal(&StoreError::ReadOnly),
            _ => TransferMessage::NoSpace,
        },
        Err(error) => refusal(&error),
    }
}

/// Handles a `Renew` request: restarts the grace period of each listed chunk that is stored here.
async fn handle_renew(shared: &TransferInner, peer: &PeerId, hashes: &[Multihash]) -> TransferMessage {
    if !shared.storing {
        return TransferMessage::Renewed(vec![false; hashes.len()]);
    }
    match shared.references.renew_for(peer, hashes).await {
        Ok(renewed) => TransferMessage::Renewed(renewed),
        Err(error) => {
            tracing::warn!(%error, "cannot renew copies for another machine");
            TransferMessage::Renewed(vec![false; hashes.len()])
        }
    }
}

/// Verifies and stores chunks, and returns the replies once they are synced. The chunks are compressed unless
/// `is_packed` is set, which means that the sender has already tried to compress them.
async fn handle_puts(
    session: &InboundSession,
    chunks: &[(ChunkRef, Bytes)],
    is_packed: bool,
    target: PutTarget,
) -> Result<Vec<TransferMessage>, ChunkError> {
    let InboundSession { shared, peer, .. } = session;
    if !shared.storing {
        return Ok(vec![TransferMessage::Refused("it does not store copies".into()); chunks.len()]);
    }
    let mut verified: Vec<PackedChunk> = Vec::with_capacity(chunks.len());
    for (entry, payload) in chunks {
        let Some(chunk) = verify_chunk(*entry, payload.clone()).await? else {
            return Ok(vec![refusal(&StoreError::Closed); chunks.len()]);
        };
        verified.push(if is_packed { chunk.packed() } else { shared.store.compress(chunk).await.packed() });
    }
    Ok(match shared.references.put_all_from(peer, verified, target).await {
        Ok(outcomes) => {
            outcomes.iter().map(|put| put.as_ref().map_or_else(refusal, |_| TransferMessage::Kept)).collect()
        }
        Err(error) => vec![refusal(&error); chunks.len()],
    })
}

/// Fetches a chunk from `source` and stores it as if the peer had sent it. Gives up on a slow source, because the peer
/// can upload the chunk.
async fn handle_take(session: &InboundSession, source: PeerId, offer: ChunkRef) -> TransferMessage {
    let InboundSession { shared, peer, receive_budget, .. } = session;
    // Permits are acquired first, so that only a few concurrent requests fetch the same chunk and the rest find it
    // stored. The stated length is not trusted.
    let _permits = permits(session, receive_budget, &shared.receive_budget, MAX_CHUNK_BYTES as u64).await;
    // The request is treated as an offer, so a chunk that is stored or does not fit is never fetched.
    let (replies, mut answers) = mpsc::channel(1);
    handle_offers(session, 0, vec![offer], &replies).await;
    match answers.recv().await {
        Some(QueuedReply { message: TransferMessage::Send, .. }) => {}
        answer => return answer.map_or(TransferMessage::Missing, |answer| answer.message),
    }
    // The source must already be connected, because a peer must not be able to make this node dial another peer.
    if shared.epoch(source).is_none() {
        return TransferMessage::Missing;
    }
    let transfer = TransferService { shared: shared.clone() };
    let fetched = tokio::select! {
        fetched = transfer.fetch(source, offer.cid) => fetched,
        () = transfer.wait_until_idle(source, TAKE_TIMEOUT) => return TransferMessage::Missing,
    };
    let Ok(Some(chunk)) = fetched else { return TransferMessage::Missing };
    shared.references.put_from(peer, chunk).await.map_or_else(|error| refusal(&error), |_| TransferMessage::Kept)
}

async fn verify_chunk(entry: ChunkRef, payload: Bytes) -> Result<Option<Chunk>, ChunkError> {
    // Compressed chunks are unpacked inline. The memory budgets count only their compressed size, and staying on the
    // runtime's threads limits how many are unpacked at once.
    if payload.len() <= INLINE_HASH_BYTES || payload.len() < entry.length as usize {
        return Chunk::unpack(entry, payload).map(Some);
    }
    // Spawning fails only during runtime shutdown.
    tokio::task::spawn_blocking(move || Chunk::unpack(entry, payload)).await.ok().transpose()
}

/// Converts a store error to a reply without revealing local paths.
fn refusal(error: &StoreError) -> TransferMessage {
    match error {
        StoreError::NoSpace { .. } => TransferMessage::NoSpace,
        StoreError::ReadOnly => TransferMessage::Refused("its disk is read-only".into()),
        StoreError::Closed => TransferMessage::Refused("it is stopping".into()),
        error => {
            tracing::warn!(%error, "cannot store data from another machine");
            TransferMessage::Refused("its store failed".into())
        }
    }
}

/// Reads wanted chunks from the store, several at once, within the budgets.
async fn read_ahead(session: Arc<InboundSession>, mut want_rx: mpsc::Receiver<(u32, Multihash)>) {
    let mut reads = FuturesUnordered::new();
    loop {
        tokio::select! {
            want = want_rx.recv(), if reads.len() < CONCURRENT_READS => match want {
                Some((request, hash)) => reads.push(read_one(&session, request, hash)),
                None => break,
            },
            Some(()) = reads.next() => {}
        }
    }
    while reads.next().await.is_some() {}
}

async fn read_one(session: &InboundSession, request: u32, hash: Multihash) {
    let shared = &session.shared;
    let mut bytes = SMALL_BYTES;
    let (message, permits) = loop {
        let permits = permits(session, &session.send_budget, &shared.send_budget, u64::from(bytes)).await;
        match shared.store.get_bounded(&hash, bytes).await {
            Ok(Some(BoundedRead::Frame(frame))) => break (TransferMessage::Compressed(frame), Some(permits)),
            Ok(Some(BoundedRead::Chunk(chunk))) => break (TransferMessage::Chunk(chunk.into_bytes()), Some(permits)),
            // The read is retried with enough permits for the chunk.
            Ok(Some(BoundedRead::TooLarge(length))) => bytes = length,
            Ok(None) => {
                let cached = shared.read_cache.get().and_then(|cache| Some((cache.clone(), cache.find(hash)?)));
                let Some((cache, cid)) = cached else { break (TransferMessage::Missing, None) };
                // The cache does not report a chunk's length before reading it, so permits for the largest possible
                // chunk are acquired first.
                if bytes < MAX_CHUNK_BYTES as u32 {
                    bytes = MAX_CHUNK_BYTES as u32;
                    continue;
                }
                match cache.get(cid).await {
                    Some(chunk) => break (TransferMessage::Chunk(chunk.into_bytes()), Some(permits)),
                    None => break (TransferMessage::Missing, None),
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read data that another machine requested");
                break (TransferMessage::Missing, None);
            }
        }
    };
    // Sending fails only if the session has ended.
    let _ = session.replies.send(QueuedReply { request, message, _permits: permits }).await;
}

async fn write_replies<W: AsyncWrite + Unpin>(
    mut writer: FrameWriter<W>,
    mut replies: mpsc::Receiver<QueuedReply>,
) -> Result<(), FrameStreamError> {
    while let Some(reply) = replies.recv().await {
        writer.push(reply.request, &reply.message).await?;
        if replies.is_empty() {
            writer.flush().await?;
        }
    }
    // Errors are ignored, because a peer that closed first may already have disconnected.
    let _ = timeout(STALL_TIMEOUT, writer.close()).await;
    Ok(())
}
