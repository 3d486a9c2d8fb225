//! Tracks the unanswered requests of an outbound session, and the flow-control windows that limit them.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
};

use p2p_node_util::lock;
use p2p_protocol::{
    Cid, PeerId,
    wire::transfer::{HeldChunk, MAX_OFFERS, MAX_WANTS, PeerHandshake},
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::{
    TransferError, UNIT_BYTES,
    session::OfferReply,
    session_error,
    stream::StreamActivity,
    want_batch::{TransferReplySender, WantBatch},
};

/// Minimum permits per chunk, so that the window also limits the number of chunks in flight: 256 on a LAN.
pub(super) const MIN_UNITS: u32 = 64;
/// Window size: 16 chunks of 1 MiB. A larger window is no faster on a LAN, and this allows 1.6 GB/s at a 10 ms round
/// trip.
pub(super) const WINDOW_UNITS: u32 = 16 * 1024;

/// A request that awaits its reply. It holds its window permit until then, even if the caller has cancelled.
pub(super) enum PendingTransfer {
    /// A requested chunk and its index in the batch.
    Chunk(Cid, usize, Arc<WantBatch>),
    Offered {
        answer: TransferReplySender<OfferReply>,
        _permit: OwnedSemaphorePermit,
    },
    Kept {
        answer: TransferReplySender<()>,
        /// The window permit, shared by all chunks that were sent in the same frame.
        _permit: Arc<OwnedSemaphorePermit>,
    },
    Taken {
        answer: TransferReplySender<bool>,
        _permit: OwnedSemaphorePermit,
    },
    Holdings(usize, TransferReplySender<Vec<Option<HeldChunk>>>),
    Renewed(usize, TransferReplySender<Vec<bool>>),
    PeerHandshake(TransferReplySender<PeerHandshake>),
}

impl PendingTransfer {
    pub(super) fn fail(self, error: TransferError) {
        // Send errors are ignored, because the caller may have cancelled.
        match self {
            Self::Chunk(_, _, batch) => batch.fail(error),
            Self::Offered { answer, .. } => drop(answer.send(Err(error))),
            Self::Kept { answer, .. } => drop(answer.send(Err(error))),
            Self::Taken { answer, .. } => drop(answer.send(Err(error))),
            Self::Holdings(_, answer) => drop(answer.send(Err(error))),
            Self::Renewed(_, answer) => drop(answer.send(Err(error))),
            Self::PeerHandshake(answer) => drop(answer.send(Err(error))),
        }
    }
}

#[derive(Default)]
pub(super) struct PendingTransfers {
    /// Requests by id, each with the first id of its frame.
    pub(super) pending: HashMap<u32, (u32, PendingTransfer)>,
    failed: Option<TransferError>,
}

/// State shared by the session's task, the hashing threads and the callers.
pub(super) struct TransferSessionState {
    pub(super) peer: PeerId,
    pub(super) table: Mutex<PendingTransfers>,
    /// Notified when a request enters an empty table, which starts the silence timeout.
    pub(super) armed: Notify,
    pub(super) dead: CancellationToken,
    pub(super) activity: Arc<StreamActivity>,
    /// Download and upload windows, in `UNIT_BYTES`.
    pub(super) gets: Arc<Semaphore>,
    pub(super) puts: Arc<Semaphore>,
    /// Moving average of permits per fetched chunk, because the length is unknown at request time.
    pub(super) average_units: AtomicU32,
    pub(super) handshake: Mutex<PeerHandshake>,
}

impl TransferSessionState {
    /// Creates the state of a session with no requests.
    pub(super) fn new(peer: PeerId, activity: Arc<StreamActivity>, handshake: PeerHandshake) -> Self {
        Self {
            peer,
            table: Mutex::default(),
            armed: Notify::new(),
            dead: CancellationToken::new(),
            activity,
            gets: Arc::new(Semaphore::new(WINDOW_UNITS as usize)),
            puts: Arc::new(Semaphore::new(WINDOW_UNITS as usize)),
            average_units: AtomicU32::new(UNIT_BYTES as u32),
            handshake: Mutex::new(handshake),
        }
    }

    /// Ends the session and fails all pending requests. The first error is kept.
    pub(super) fn fail(&self, error: TransferError) {
        let (pending, error) = {
            let mut table = lock(&self.table);
            let error = table.failed.get_or_insert(error).clone();
            (std::mem::take(&mut table.pending), error)
        };
        for (_, pending) in pending.into_values() {
            pending.fail(error.clone());
        }
        self.gets.close();
        self.puts.close();
        self.dead.cancel();
    }

    pub(super) fn error(&self) -> TransferError {
        lock(&self.table).failed.clone().unwrap_or_else(|| session_error(self.peer, "the session ended"))
    }

    pub(super) fn violation(&self, reason: impl Into<String>) -> TransferError {
        TransferError::Violation { peer: self.peer, reason: reason.into() }
    }

    /// Registers the requests of one frame under consecutive ids from `next`, and advances `next` past them. Returns
    /// the first id.
    pub(super) fn register(&self, next: &mut u32, requests: impl IntoIterator<Item = PendingTransfer>) -> u32 {
        let first = *next;
        let mut table = lock(&self.table);
        if let Some(error) = table.failed.clone() {
            drop(table);
            requests.into_iter().for_each(|pending| pending.fail(error.clone()));
            return first;
        }
        if table.pending.is_empty() {
            self.activity.touch();
            self.armed.notify_one();
        }
        for pending in requests {
            table.pending.insert(*next, (first, pending));
            *next = next.wrapping_add(1);
        }
        first
    }

    /// Fails the remaining requests of the frame that starts at id `first`.
    pub(super) fn fail_unsupported(&self, first: u32) {
        let mut failed = Vec::new();
        let mut table = lock(&self.table);
        // No frame holds more requests than this.
        for at in 0..MAX_WANTS.max(MAX_OFFERS) as u32 {
            let request = first.wrapping_add(at);
            if table.pending.get(&request).is_some_and(|(of, _)| *of == first) {
                failed.extend(table.pending.remove(&request));
            }
        }
        drop(table);
        for (_, pending) in failed {
            pending.fail(TransferError::Unsupported { peer: self.peer });
        }
    }

    pub(super) fn record_size(&self, bytes: usize) {
        let average = self.average_units.load(Ordering::Relaxed);
        let next = (u64::from(average) * 7 + u64::from(units(bytes))) / 8;
        self.average_units.store(u32::try_from(next).unwrap_or(MIN_UNITS).max(MIN_UNITS), Ordering::Relaxed);
    }
}

pub(super) fn units(bytes: usize) -> u32 {
    u32::try_from((bytes as u64).div_ceil(UNIT_BYTES)).unwrap_or(WINDOW_UNITS).clamp(MIN_UNITS, WINDOW_UNITS)
}
