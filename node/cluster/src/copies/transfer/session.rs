//! Implements the requesting side of a transfer session: a writer batches requests, and a reader matches replies to
//! them ([`pending`](super::pending)).
//!
//! One task polls both halves; large chunks are hashed on other threads. A session error fails every pending request.

use std::{
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use p2p_node_util::lock;
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Multihash, PeerId,
    compression::unpacked_length,
    wire::transfer::{
        HeldChunk, MAX_OFFERS, MAX_WANTS, PeerHandshake, TransferMessage, carries_chunk, is_response, limit,
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    TransferError, TransferInner, is_offered_first,
    pending::{MIN_UNITS, PendingTransfer, TransferSessionState, WINDOW_UNITS, units},
    session_error,
    stream::{FrameReader, FrameStreamError, FrameWriter, STALL_TIMEOUT, StreamActivity, greet},
    throughput::ThroughputMeter,
    want_batch::{ChunkReply, TransferReplySender, WantBatch, WantKind},
};

/// Timeout for opening a session and exchanging handshakes. It allows for a dial, a connection handshake and a round
/// trip on a bad link.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without traffic, while requests are pending, after which the peer counts as dead.
const SILENCE_TIMEOUT: Duration = STALL_TIMEOUT;
/// Timeout of one request on an otherwise active session. It allows for sending a whole window over a very slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Idle time after which a session shrinks its read buffer (a guess).
const SHRINK_AFTER: Duration = Duration::from_secs(10);

/// Round-trip time that the base window covers. Beyond it the window grows in proportion, to keep the link full.
const WINDOW_ROUND_TRIP: Duration = Duration::from_millis(10);
/// Maximum window multiplier (64 chunks). At a round-trip time of 20 ms, scaling makes transfers 25 % faster than with
/// the base window.
const MAX_WINDOW_SCALE: u32 = 4;
/// Capacity of the writer's queue; more than a window of the smallest chunks.
const QUEUE: usize = 1024;
/// Requests that the writer dequeues at once.
const WRITE_BATCH: usize = 256;
/// Chunks up to this size are hashed inline (about 30 µs), larger chunks on a blocking thread.
pub(super) const INLINE_HASH_BYTES: usize = 32 * 1024;

/// Permits for each small chunk of a batch, which lets 1,024 be in flight on a LAN.
const BATCHED_UNITS: u32 = 16;

/// The answer to an offer that was not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OfferReply {
    /// The peer already has the chunk, which now counts as a replica.
    Kept,
    /// The peer lacks the chunk and has space for it.
    Send,
}

/// A request queued for the writer.
enum TransferRequest {
    Want(Vec<Cid>, Arc<WantBatch>),
    Offer { offer: ChunkRef, answer: TransferReplySender<OfferReply>, permit: OwnedSemaphorePermit },
    Put { message: TransferMessage, answers: Vec<TransferReplySender<()>>, permit: OwnedSemaphorePermit },
    Take { source: PeerId, offer: ChunkRef, answer: TransferReplySender<bool>, permit: OwnedSemaphorePermit },
    Have { hashes: Vec<Multihash>, answer: TransferReplySender<Vec<Option<HeldChunk>>> },
    Renew { hashes: Vec<Multihash>, answer: TransferReplySender<Vec<bool>> },
    GiveUp { hashes: Vec<Multihash>, age_seconds: u32, answer: TransferReplySender<PeerHandshake> },
    Greet { answer: TransferReplySender<PeerHandshake> },
    Announce(Box<PeerHandshake>),
}

/// An outbound session with one peer. When it is dropped, pending requests complete before the stream closes.
pub(super) struct TransferSession {
    state: Arc<TransferSessionState>,
    queue: mpsc::Sender<TransferRequest>,
    /// The peer's connection epoch at opening, or the first epoch seen afterwards.
    epoch: Mutex<Option<u64>>,
    /// Current window size as a multiple of [`WINDOW_UNITS`].
    window_scale: Mutex<u32>,
    throughput: ThroughputMeter,
}

impl TransferSession {
    /// Opens a stream, exchanges handshakes and starts the session's task.
    pub(super) async fn open(shared: &Arc<TransferInner>, peer: PeerId) -> Result<Arc<Self>, TransferError> {
        let opening = async {
            // An overloaded acceptor resets the stream, so opening is retried once.
            match Self::try_open(shared, peer).await {
                Err(TransferError::Net(p2p_node_net::NetError::Unreachable { .. })) => {
                    Self::try_open(shared, peer).await
                }
                other => other,
            }
        };
        timeout(OPEN_TIMEOUT, opening).await.unwrap_or(Err(TransferError::Timeout { peer }))
    }

    async fn try_open(shared: &Arc<TransferInner>, peer: PeerId) -> Result<Arc<Self>, TransferError> {
        // The epoch is read first, so that a session on the old connection never has the new epoch.
        let epoch = Mutex::new(shared.epoch(peer));
        let stream = shared.network.open_stream(peer, &shared.protocol).await?;
        let (read, write) = stream.split();
        let activity = StreamActivity::new(shared.traffic_with(&peer));
        let mut reader = FrameReader::new(read, activity.clone());
        let mut writer = FrameWriter::new(write, activity.clone());
        let handshake = match greet(shared.own_handshake(), &mut reader, &mut writer).await {
            Ok(handshake) => handshake,
            Err(FrameStreamError::Violation(reason)) => return Err(shared.ban(peer, reason).await),
            Err(error) => return Err(stream_error(peer, &error)),
        };
        tracing::debug!(%peer, "a transfer session is open");
        let state = Arc::new(TransferSessionState::new(peer, activity, handshake));
        let (queue, calls) = mpsc::channel(QUEUE);
        drop(shared.workers.task(run(shared.clone(), state.clone(), reader, writer, calls)));
        Ok(Arc::new(Self { state, queue, epoch, window_scale: Mutex::new(1), throughput: ThroughputMeter::default() }))
    }

    /// Returns whether the session is alive and matches the peer's current `epoch`.
    pub(super) fn is_usable(&self, epoch: Option<u64>) -> bool {
        if self.state.dead.is_cancelled() {
            return false;
        }
        let mut own = lock(&self.epoch);
        if own.is_none() {
            *own = epoch;
        }
        epoch.is_none() || *own == epoch
    }

    /// Lets the windows grow with the measured round trip; they never shrink.
    pub(super) fn scale_windows(&self, round_trip: Duration) {
        // The ratio is rounded down, so that delay from a busy machine on a LAN does not grow the window.
        let scale = round_trip.as_micros() / WINDOW_ROUND_TRIP.as_micros();
        let scale = u32::try_from(scale).unwrap_or(MAX_WINDOW_SCALE).clamp(1, MAX_WINDOW_SCALE);
        let mut windows = lock(&self.window_scale);
        if scale > *windows {
            let more = ((scale - *windows) * WINDOW_UNITS) as usize;
            self.state.gets.add_permits(more);
            self.state.puts.add_permits(more);
            *windows = scale;
        }
    }

    /// Returns when bytes were last sent or received, or when a request was last submitted to the idle session.
    pub(super) fn last_activity(&self) -> Instant {
        self.state.activity.last()
    }

    pub(super) fn last_received(&self) -> Instant {
        self.state.activity.last_received()
    }

    /// Returns the peer's latest handshake.
    pub(super) fn handshake(&self) -> PeerHandshake {
        lock(&self.state.handshake).clone()
    }

    /// Sends this node's current handshake. There is no reply.
    pub(super) async fn announce(&self, own: PeerHandshake) {
        // A closed session needs no announcement.
        let _ = self.queue.send(TransferRequest::Announce(Box::new(own))).await;
    }

    pub(super) async fn refresh(&self) -> Result<PeerHandshake, TransferError> {
        self.call(|answer| TransferRequest::Greet { answer }).await
    }

    /// Fetches chunks and returns them in order once all have arrived. A batch of several must contain only small
    /// chunks.
    pub(super) async fn want(&self, kind: WantKind, cids: Vec<Cid>) -> Result<Vec<ChunkReply>, TransferError> {
        let units = match u32::try_from(cids.len()) {
            Ok(0) => return Ok(Vec::new()),
            Ok(1) => self.state.average_units.load(Ordering::Relaxed),
            count => count.unwrap_or(u32::MAX).saturating_mul(MIN_UNITS).min(WINDOW_UNITS),
        };
        let permit = self.permit(&self.state.gets, units).await?;
        self.call(|answer| {
            let batch = WantBatch::new(kind, cids.len(), answer, permit);
            TransferRequest::Want(cids, Arc::new(batch))
        })
        .await
    }

    pub(super) async fn offer(&self, offer: ChunkRef) -> Result<OfferReply, TransferError> {
        let permit = self.permit(&self.state.puts, MIN_UNITS).await?;
        self.call(|answer| TransferRequest::Offer { offer, answer, permit }).await
    }

    pub(super) async fn put(&self, chunk: Chunk) -> Result<(), TransferError> {
        let permit = self.permit(&self.state.puts, units(chunk.len())).await?;
        let (cid, length, is_large) = (*chunk.cid(), chunk.len(), is_offered_first(&chunk));
        // Uploads of small chunks are excluded from the throughput measurement, because their rate is limited by the
        // disk and not by the link.
        let upload = is_large.then(|| self.throughput.start_upload());
        let message = match chunk.is_compressed() {
            true => TransferMessage::PutAll(vec![(chunk.to_ref(), chunk.payload().clone())]),
            false => TransferMessage::Put(cid, chunk.into_bytes()),
        };
        let kept = self.call(|answer| TransferRequest::Put { message, answers: vec![answer], permit }).await;
        if let Some(upload) = upload.filter(|_| kept.is_ok()) {
            upload.complete(length);
        }
        kept
    }

    /// Uploads small chunks that fit one [`TransferMessage::PutAll`], and returns the outcome of each.
    pub(super) async fn put_all(&self, chunks: &[&Chunk]) -> Result<Vec<Result<(), TransferError>>, TransferError> {
        if chunks.is_empty() {
            return Ok(Vec::new());
        }
        let permit = self.permit(&self.state.puts, chunks.len() as u32 * BATCHED_UNITS).await?;
        let message =
            TransferMessage::PutAll(chunks.iter().map(|chunk| (chunk.to_ref(), chunk.payload().clone())).collect());
        let (answers, answered): (Vec<_>, Vec<_>) = chunks.iter().map(|_| oneshot::channel()).unzip();
        let asked = async {
            self.queue.send(TransferRequest::Put { message, answers, permit }).await.map_err(|_| self.state.error())?;
            let mut outcomes = Vec::with_capacity(answered.len());
            for answer in answered {
                outcomes.push(answer.await.map_err(|_| self.state.error())?);
            }
            Ok(outcomes)
        };
        timeout(REQUEST_TIMEOUT, asked).await.unwrap_or(Err(TransferError::Timeout { peer: self.state.peer }))
    }

    pub(super) async fn put_in_reserve(&self, chunk: Chunk) -> Result<(), TransferError> {
        let permit = self.permit(&self.state.puts, units(chunk.len())).await?;
        let message = TransferMessage::PutInReserve(*chunk.cid(), chunk.into_bytes());
        self.call(|answer| TransferRequest::Put { message, answers: vec![answer], permit }).await
    }

    pub(super) async fn give_up(
        &self,
        hashes: Vec<Multihash>,
        age_seconds: u32,
    ) -> Result<PeerHandshake, TransferError> {
        self.call(|answer| TransferRequest::GiveUp { hashes, age_seconds, answer }).await
    }

    /// Returns the upload rate in chunk bytes per second, if measured.
    pub(super) fn throughput(&self) -> Option<u64> {
        self.throughput.last()
    }

    /// Asks the peer to fetch a chunk from `source`. Returns whether it stored the chunk.
    pub(super) async fn take(&self, source: PeerId, offer: ChunkRef) -> Result<bool, TransferError> {
        let permit = self.permit(&self.state.puts, units(offer.length as usize)).await?;
        self.call(|answer| TransferRequest::Take { source, offer, answer, permit }).await
    }

    pub(super) async fn have(&self, hashes: Vec<Multihash>) -> Result<Vec<Option<HeldChunk>>, TransferError> {
        self.call(|answer| TransferRequest::Have { hashes, answer }).await
    }

    pub(super) async fn renew(&self, hashes: Vec<Multihash>) -> Result<Vec<bool>, TransferError> {
        self.call(|answer| TransferRequest::Renew { hashes, answer }).await
    }

    async fn permit(&self, window: &Arc<Semaphore>, units: u32) -> Result<OwnedSemaphorePermit, TransferError> {
        window.clone().acquire_many_owned(units).await.map_err(|_| self.state.error())
    }

    async fn call<T>(&self, call: impl FnOnce(TransferReplySender<T>) -> TransferRequest) -> Result<T, TransferError> {
        let (answer, answered) = oneshot::channel();
        let asked = async {
            self.queue.send(call(answer)).await.map_err(|_| self.state.error())?;
            answered.await.map_err(|_| self.state.error())?
        };
        timeout(REQUEST_TIMEOUT, asked).await.unwrap_or(Err(TransferError::Timeout { peer: self.state.peer }))
    }
}

async fn run<R, W>(
    shared: Arc<TransferInner>,
    state: Arc<TransferSessionState>,
    mut reader: FrameReader<R>,
    mut writer: FrameWriter<W>,
    mut calls: mpsc::Receiver<TransferRequest>,
) where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    {
        let reading = read(&state, &mut reader);
        let writing = write(&state, &mut writer, &mut calls);
        tokio::pin!(reading, writing);
        let error = tokio::select! {
            () = state.dead.cancelled() => state.error(),
            error = &mut reading => error,
            written = &mut writing => match written {
                Err(error) => stream_error(state.peer, &error),
                // All handles are dropped. The session reads the outstanding replies and then ends.
                Ok(()) => reading.await,
            },
        };
        state.fail(error);
    }
    if let TransferError::Violation { reason, .. } = state.error() {
        shared.ban(state.peer, reason).await;
    }
    tracing::debug!(peer = %state.peer, reason = %state.error(), "a transfer session ended");
}

fn stream_error(peer: PeerId, error: &FrameStreamError) -> TransferError {
    match error {
        FrameStreamError::Io(error) => session_error(peer, error),
        FrameStreamError::Violation(reason) => TransferError::Violation { peer, reason: reason.clone() },
        FrameStreamError::Stalled => TransferError::Timeout { peer },
    }
}

async fn write<W: AsyncWrite + Unpin>(
    state: &TransferSessionState,
    writer: &mut FrameWriter<W>,
    calls: &mut mpsc::Receiver<TransferRequest>,
) -> Result<(), FrameStreamError> {
    let mut next = 1_u32;
    let mut dequeued = Vec::with_capacity(16);
    while calls.recv_many(&mut dequeued, WRITE_BATCH).await > 0 {
        let (mut wants, mut offers) = (Vec::new(), Vec::new());
        for call in dequeued.drain(..) {
            let (pending, message) = match call {
                TransferRequest::Want(cids, batch) if batch.is_awaited() => {
                    let message = match batch.kind {
                        WantKind::Seek { lends } => TransferMessage::Seek { hash: cids[0].hash, lends },
                        WantKind::Borrow => TransferMessage::Borrow(cids[0].hash),
                        WantKind::Want => {
                            let asked = cids.into_iter().enumerate();
                            wants.extend(asked.map(|(index, cid)| (cid, index, batch.clone())));
                            continue;
                        }
                    };
                    (PendingTransfer::Chunk(cids[0], 0, batch), message)
                }
                TransferRequest::Offer { offer, answer, permit } if !answer.is_closed() => {
                    offers.push((offer, answer, permit));
                    continue;
                }
                TransferRequest::Put { message, answers, permit }
                    if answers.iter().any(|answer| !answer.is_closed()) =>
                {
                    let permit = Arc::new(permit);
                    let asked =
                        answers.into_iter().map(|answer| PendingTransfer::Kept { answer, _permit: permit.clone() });
                    let first = state.register(&mut next, asked);
                    writer.push(first, &message).await?;
                    continue;
                }
                TransferRequest::Take { source, offer, answer, permit } if !answer.is_closed() => {
                    (PendingTransfer::Taken { answer, _permit: permit }, TransferMessage::Take(source, offer))
                }
                TransferRequest::Have { hashes, answer } if !answer.is_closed() => {
                    (PendingTransfer::Holdings(hashes.len(), answer), TransferMessage::Have(hashes))
                }
                TransferRequest::Renew { hashes, answer } if !answer.is_closed() => {
                    (PendingTransfer::Renewed(hashes.len(), answer), TransferMessage::Renew(hashes))
                }
                TransferRequest::GiveUp { hashes, age_seconds, answer } => {
                    (PendingTransfer::PeerHandshake(answer), TransferMessage::GiveUp { age_seconds, hashes })
                }
                TransferRequest::Greet { answer } if !answer.is_closed() => {
                    (PendingTransfer::PeerHandshake(answer), TransferMessage::Greet)
                }
                TransferRequest::Announce(own) => {
                    writer.push(0, &TransferMessage::PeerHandshake(*own)).await?;
                    continue;
                }
                // The caller has cancelled.
                _ => continue,
            };
            let first = state.register(&mut next, [pending]);
            writer.push(first, &message).await?;
        }
        while !wants.is_empty() {
            let frame: Vec<_> = wants.drain(..wants.len().min(MAX_WANTS)).collect();
            let hashes = frame.iter().map(|(cid, ..)| cid.hash).collect();
            let asked = frame.into_iter().map(|(cid, index, batch)| PendingTransfer::Chunk(cid, index, batch));
            let first = state.register(&mut next, asked);
            writer.push(first, &TransferMessage::Want(hashes)).await?;
        }
        const { assert!(WRITE_BATCH <= MAX_OFFERS, "a batch of offers must fit in one frame") };
        if !offers.is_empty() {
            let offered = offers.iter().map(|(offer, ..)| *offer).collect();
            let asked =
                offers.into_iter().map(|(_, answer, permit)| PendingTransfer::Offered { answer, _permit: permit });
            let first = state.register(&mut next, asked);
            writer.push(first, &TransferMessage::Offer(offered)).await?;
        }
        if calls.is_empty() {
            writer.flush().await?;
        }
    }
    writer.close().await
}

async fn read<R: AsyncRead + Unpin>(state: &Arc<TransferSessionState>, reader: &mut FrameReader<R>) -> TransferError {
    loop {
        if !reader.is_ready()
            && let Err(error) = wait_for_reply(state, reader).await
        {
            return error;
        }
        if let Err(error) = read_reply(state, reader).await {
            return error;
        }
    }
}

/// Waits for the first byte of the next reply. Fails if the session is silent for `SILENCE_TIMEOUT` while requests are
/// pending.
async fn wait_for_reply<R: AsyncRead + Unpin>(
    state: &TransferSessionState,
    reader: &mut FrameReader<R>,
) -> Result<(), TransferError> {
    let mut shrunk = false;
    loop {
        let open = !lock(&state.table).pending.is_empty();
        let deadline = state.activity.last() + SILENCE_TIMEOUT;
        if open && Instant::now() >= deadline {
            return Err(TransferError::Timeout { peer: state.peer });
        }
        tokio::select! {
            biased;
            ready = reader.ready() => return match ready {
                Ok(true) => Ok(()),
                Ok(false) => Err(session_error(state.peer, "it closed the session")),
                Err(error) => Err(stream_error(state.peer, &error)),
            },
            () = state.armed.notified() => {}
            () = sleep_until(deadline), if open => {}
            () = sleep(SHRINK_AFTER), if !open && !shrunk => {
                reader.shrink();
                shrunk = true;
            }
        }
    }
}

/// Reads one reply. An error ends the session.
async fn read_reply<R: AsyncRead + Unpin>(
    state: &Arc<TransferSessionState>,
    reader: &mut FrameReader<R>,
) -> Result<(), TransferError> {
    let broken = |error: FrameStreamError| stream_error(state.peer, &error);
    let header = reader.header().await.map_err(broken)?;
    let known = limit(header.kind).is_some();
    if known && !is_response(header.kind) {
        return Err(state.violation(format!("frame kind 0x{:02x} is not a reply", header.kind)));
    }
    // The request is looked up before the body is read, so an unsolicited frame causes no allocation.
    let Some((first, pending)) = lock(&state.table).pending.remove(&header.request) else {
        return Err(state.violation(format!("request {} was never made", header.request)));
    };
    if !known {
        pending.fail(TransferError::Unsupported { peer: state.peer });
        return reader.skip(header.length).await.map_err(broken);
    }
    if carries_chunk(header.kind) && !matches!(pending, PendingTransfer::Chunk(..)) {
        let error = state.violation("it sent a chunk that was not requested");
        pending.fail(error.clone());
        return Err(error);
    }
    if let PendingTransfer::Chunk(_, index, batch) = &pending
        && !batch.accepts_size(header.length)
    {
        reader.skip(header.length).await.map_err(broken)?;
        batch.record(*index, ChunkReply::TooLarge);
        return Ok(());
    }
    let body = reader.body(header.length).await;
    let message = match body.and_then(|body| TransferMessage::decode(header.kind, body).map_err(FrameStreamError::from))
    {
        Ok(message) => message,
        Err(error) => {
            pending.fail(match &error {
                FrameStreamError::Io(io) => session_error(state.peer, io.kind()),
                other => stream_error(state.peer, other),
            });
            return Err(broken(error));
        }
    };
    if message == TransferMessage::Unsupported {
        pending.fail(TransferError::Unsupported { peer: state.peer });
        state.fail_unsupported(first);
        return Ok(());
    }
    complete_request(state, pending, message)
}

fn complete_request(
    state: &Arc<TransferSessionState>,
    pending: PendingTransfer,
    message: TransferMessage,
) -> Result<(), TransferError> {
    let peer = state.peer;
    match (pending, message) {
        (PendingTransfer::Chunk(cid, index, batch), TransferMessage::Chunk(bytes)) => {
            receive(state, ChunkRef { cid, length: bytes.len() as u32 }, bytes, index, batch);
        }
        (PendingTransfer::Chunk(cid, index, batch), TransferMessage::Compressed(frame)) => {
            let Some(length) = unpacked_length(&frame) else {
                let error = state.violation("it sent an invalid zstd frame");
                batch.fail(error.clone());
                return Err(error);
            };
            receive(state, ChunkRef { cid, length: length as u32 }, frame, index, batch);
        }
        (PendingTransfer::Chunk(_, index, batch), TransferMessage::Missing) => batch.record(index, ChunkReply::Missing),
        (PendingTransfer::Chunk(_, index, batch), TransferMessage::Redirect(reader))
            if matches!(batch.kind, WantKind::Seek { .. }) =>
        {
            batch.record(index, ChunkReply::Redirect(reader));
        }
        (PendingTransfer::Offered { answer, .. }, TransferMessage::Kept) => drop(answer.send(Ok(OfferReply::Kept))),
        (PendingTransfer::Offered { answer, .. }, TransferMessage::Send) => drop(answer.send(Ok(OfferReply::Send))),
        (PendingTransfer::Kept { answer, .. }, TransferMessage::Kept) => drop(answer.send(Ok(()))),
        (PendingTransfer::Taken { answer, .. }, TransferMessage::Kept) => drop(answer.send(Ok(true))),
        (PendingTransfer::Taken { answer, .. }, TransferMessage::Missing) => drop(answer.send(Ok(false))),
        (
            pending @ (PendingTransfer::Offered { .. } | PendingTransfer::Kept { .. } | PendingTransfer::Taken { .. }),
            TransferMessage::NoSpace,
        ) => {
            pending.fail(TransferError::NoSpace { peer });
        }
        (
            pending @ (PendingTransfer::Offered { .. } | PendingTransfer::Kept { .. } | PendingTransfer::Taken { .. }),
            TransferMessage::Refused(reason),
        ) => pending.fail(TransferError::Refused { peer, reason }),
        (PendingTransfer::Holdings(count, answer), TransferMessage::Holdings(held)) if held.len() == count => {
            drop(answer.send(Ok(held)));
        }
        (PendingTransfer::Renewed(count, answer), TransferMessage::Renewed(renewed)) if renewed.len() == count => {
            drop(answer.send(Ok(renewed)));
        }
        (PendingTransfer::PeerHandshake(answer), TransferMessage::PeerHandshake(handshake)) => {
            *lock(&state.handshake) = handshake.clone();
            drop(answer.send(Ok(handshake)));
        }
        (pending, message) => {
            let error = state.violation(format!("a reply of kind 0x{:02x} does not match its request", message.kind()));
            pending.fail(error.clone());
            return Err(error);
        }
    }
    Ok(())
}

fn receive(state: &Arc<TransferSessionState>, entry: ChunkRef, payload: Bytes, index: usize, batch: Arc<WantBatch>) {
    state.record_size(entry.length as usize);
    if !batch.accepts_size(entry.length) {
        batch.record(index, ChunkReply::TooLarge);
    } else if entry.length as usize <= INLINE_HASH_BYTES {
        verify(state, entry, payload, index, &batch);
    } else {
        let state = state.clone();
        // The window limits the number of these jobs, because the batch holds its permit until they finish. Only the
        // requester waits for the job; the session keeps reading.
        tokio::task::spawn_blocking(move || verify(&state, entry, payload, index, &batch));
    }
}

fn verify(state: &TransferSessionState, entry: ChunkRef, payload: Bytes, index: usize, batch: &WantBatch) {
    match Chunk::unpack(entry, payload) {
        Ok(chunk) => batch.record(index, ChunkReply::Found(chunk)),
        Err(error) => {
            let error = state.violation(error.to_string());
            // The session's task bans the peer when it ends.
            state.fail(error.clone());
            batch.fail(error);
        }
    }
}
