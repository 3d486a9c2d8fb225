//! Lets the readers of a chunk pass it to each other when its holder is busy. See [`redirects`](super::redirects) for
//! the holder's side.
//!
//! A lent chunk is never reported as held, so it does not count as a copy. A reader follows one redirect, and after any
//! failure asks the holder again with a request that cannot be redirected.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::{lock, worker::TaskGroup};
use p2p_protocol::{Chunk, Cid, Multihash, PeerId};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    TransferError, TransferService,
    redirects::MIN_LENT_BYTES,
    want_batch::{ChunkReply, WantKind},
};

/// How long a lender waits for a chunk that it is still fetching.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reader waits for a lender. It is below the time after which a mount gives up on silent peers.
const BORROW_TIMEOUT: Duration = Duration::from_millis(4500);
/// How long a lender that has failed or was too slow is not asked.
const SHUN_TIME: Duration = Duration::from_secs(60);
/// Received chunks are buffered for this long after the last sign of other readers, so a lone reader buffers nothing.
const BUFFER_TIME: Duration = Duration::from_secs(10);
/// Maximum size of the buffer. A reader that is further behind is served from the lender's cache, or by the holder.
const BUFFER_BYTES: usize = 32 << 20;

/// The chunks that this node can pass on to other readers.
#[derive(Default)]
pub(super) struct LentChunks(Mutex<LendingState>);

#[derive(Default)]
struct LendingState {
    is_lender: bool,
    /// The chunks that are being fetched.
    arriving: HashMap<Multihash, watch::Receiver<Option<Chunk>>>,
    /// The received chunks, oldest first.
    buffer: VecDeque<Chunk>,
    buffered_bytes: usize,
    /// Set while other readers are active.
    buffers_until: Option<Instant>,
    shunned_until: HashMap<PeerId, Instant>,
}

/// Announces a chunk to borrowers while it is being fetched.
struct ArrivingChunk<'a> {
    chunks: &'a LentChunks,
    hash: Multihash,
    arrived: watch::Sender<Option<Chunk>>,
}

impl Drop for ArrivingChunk<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.chunks.0);
        state.arriving.remove(&self.hash);
        let chunk = self.arrived.borrow().clone();
        let Some(chunk) = chunk.filter(|chunk| chunk.len() >= MIN_LENT_BYTES && state.buffers_until.is_some()) else {
            return;
        };
        state.buffered_bytes += memory_of(&chunk);
        state.buffer.push_back(chunk);
        while state.buffered_bytes > BUFFER_BYTES
            && let Some(oldest) = state.buffer.pop_front()
        {
            state.buffered_bytes -= memory_of(&oldest);
        }
    }
}

fn memory_of(chunk: &Chunk) -> usize {
    chunk.len() + if chunk.is_compressed() { chunk.payload().len() } else { 0 }
}

impl LentChunks {
    /// Returns `None` if this node does not lend, or if another request has already announced the chunk.
    fn announce(&self, hash: Multihash) -> Option<ArrivingChunk<'_>> {
        let mut state = lock(&self.0);
        if !state.is_lender || state.arriving.contains_key(&hash) {
            return None;
        }
        let (arrived, arriving) = watch::channel(None);
        state.arriving.insert(hash, arriving);
        Some(ArrivingChunk { chunks: self, hash, arrived })
    }

    /// Starts or prolongs the buffering of received chunks.
    fn note_other_reader(self: &Arc<Self>, tasks: &TaskGroup) {
        if lock(&self.0).buffers_until.replace(Instant::now() + BUFFER_TIME).is_some() {
            return;
        }
        let chunks = self.clone();
        drop(tasks.task(async move {
            loop {
                sleep(BUFFER_TIME / 2).await;
                let mut state = lock(&chunks.0);
                if state.buffers_until.take_if(|until| *until <= Instant::now()).is_some() {
                    state.buffer = VecDeque::new();
                    state.buffered_bytes = 0;
                    return;
                }
            }
        }));
    }

    /// Returns a chunk for another reader, if it is buffered or arrives soon.
    pub(super) async fn lend(self: &Arc<Self>, hash: Multihash, tasks: &TaskGroup) -> Option<Chunk> {
        self.note_other_reader(tasks);
        let mut arriving = {
            let state = lock(&self.0);
            if let Some(chunk) = state.buffer.iter().rfind(|chunk| chunk.cid().hash == hash) {
                return Some(chunk.clone());
            }
            state.arriving.get(&hash)?.clone()
        };
        timeout(ARRIVAL_TIMEOUT, arriving.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
    }

    fn is_shunned(&self, peer: &PeerId) -> bool {
        let mut state = lock(&self.0);
        state.shunned_until.retain(|_, until| *until > Instant::now());
        state.shunned_until.contains_key(peer)
    }
}

impl TransferService {
    /// Lets the other members of a private network get from this node the chunks that it is reading.
    pub fn allow_lending(&self) {
        lock(&self.shared.lending.0).is_lender = true;
    }

    /// Like [`fetch`](Self::fetch), but a busy `holder` may have another reader supply the chunk. Also returns the
    /// supplier.
    pub(crate) async fn seek(&self, holder: PeerId, cid: Cid) -> Result<(Option<Chunk>, PeerId), TransferError> {
        if !self.shared.references.are_all_members() {
            return Ok((self.fetch(holder, cid).await?, holder));
        }
        let announced = self.shared.lending.announce(cid.hash);
        let (chunk, supplier) = match self.want_one(holder, WantKind::Seek { lends: announced.is_some() }, cid).await? {
            ChunkReply::Redirect(lender) => match self.borrow(lender, cid).await {
                Some(chunk) => (Some(chunk), lender),
                None => (self.fetch(holder, cid).await?, holder),
            },
            reply => (reply.found(), holder),
        };
        if let Some(announced) = announced {
            announced.arrived.send_replace(chunk.clone());
        }
        Ok((chunk, supplier))
    }

    async fn borrow(&self, lender: PeerId, cid: Cid) -> Option<Chunk> {
        let lending = &self.shared.lending;
        lending.note_other_reader(&self.shared.workers);
        // A peer must not be able to make this node dial another peer.
        if self.epoch(lender).is_none() || self.shared.is_relayed(&lender) || lending.is_shunned(&lender) {
            return None;
        }
        match timeout(BORROW_TIMEOUT, self.want_one(lender, WantKind::Borrow, cid)).await {
            Ok(Ok(reply)) => reply.found(),
            _ => {
                lock(&lending.0).shunned_until.insert(lender, Instant::now() + SHUN_TIME);
                None
            }
        }
    }
}
