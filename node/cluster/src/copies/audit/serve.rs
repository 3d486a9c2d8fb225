//! Answers audit requests from peers. Keeps no state between requests, and limits the CPU time and disk reads that a
//! peer can cause.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_net::{BAN_DURATION, Stream};
use p2p_node_util::runner::now;
use p2p_protocol::{
    Multihash, PeerId,
    audit::{AuditChallenge, PROOF_BYTES, is_comparable},
    reconcile::{Fingerprint, respond},
    token_bucket::TokenBucket,
    wire::{
        audit::{AuditFrame, MAX_MESSAGE_BYTES, PROOF_BUDGET_BYTES},
        session::SessionFrameError,
    },
};
use tokio::time::Instant;

use super::{AuditState, FRAME_TIMEOUT, lock};
use crate::{
    copies::references::{RowFilter, RowSet},
    sessions::{SessionError, SessionResponder, serve, serve::SessionHandler, unexpected_frame},
};

/// Maximum frames per session: enough for a comparison that finds a large range entirely missing.
const MAX_FRAMES: usize = 2048;
/// Burst and refill rate of each peer's comparison time, in milliseconds: a tenth of a core.
const CPU_BURST_MS: u32 = 2_000;
const CPU_MS_PER_SECOND: u32 = 100;
/// Burst size and refill rate of each peer's chunk reads. The burst covers two responses, and the rate is a tenth of a
/// slow disk's throughput.
const READ_BURST_BYTES: u32 = 16 << 20;
const READ_BYTES_PER_SECOND: u32 = 8 << 20;
/// Read limits for all peers together, so that proofs leave disk bandwidth for other requests.
const NODE_READ_BURST_BYTES: u32 = 64 << 20;
const NODE_READ_BYTES_PER_SECOND: u32 = 32 << 20;
/// Minimum charge per chunk, which covers the lookup of an absent chunk.
const LOOKUP_BYTES: u32 = 4096;

/// Rate limits for one peer's audit requests.
pub(super) struct AuditBudget {
    cpu: Mutex<TokenBucket>,
    reads: Mutex<TokenBucket>,
}

impl Default for AuditBudget {
    fn default() -> Self {
        Self {
            cpu: Mutex::new(TokenBucket::new(now(), CPU_BURST_MS, CPU_MS_PER_SECOND)),
            reads: Mutex::new(TokenBucket::new(now(), READ_BURST_BYTES, READ_BYTES_PER_SECOND)),
        }
    }
}

impl serve::SessionBudget for AuditBudget {
    fn is_full(&self) -> bool {
        lock(&self.cpu).is_full(now()) && lock(&self.reads).is_full(now())
    }
}

/// Serves inbound audit sessions.
pub(super) struct AuditServer {
    shared: Arc<AuditState>,
    /// Read budget shared by all peers.
    reads: Arc<Mutex<TokenBucket>>,
}

impl AuditServer {
    pub(super) fn new(shared: Arc<AuditState>) -> Self {
        let reads = TokenBucket::new(now(), NODE_READ_BURST_BYTES, NODE_READ_BYTES_PER_SECOND);
        Self { shared, reads: Arc::new(Mutex::new(reads)) }
    }
}

impl SessionHandler for AuditServer {
    type Budget = AuditBudget;
    type Done = ();

    fn is_known(&self, peer: &PeerId) -> bool {
        self.shared.deps.references.is_established(peer)
    }

    fn session(
        &self,
        peer: PeerId,
        stream: Stream,
        budget: Arc<AuditBudget>,
    ) -> BoxFuture<'static, Result<(), SessionError>> {
        let (shared, reads) = (self.shared.clone(), self.reads.clone());
        async move { serve_session(&shared, peer, stream, &budget, &reads).await }.boxed()
    }

    async fn on_ended(&mut self, peer: PeerId, _begun: std::time::Instant, outcome: Result<(), SessionError>) {
        match outcome {
            Ok(()) => {}
            Err(SessionError::Hostile(reason)) => {
                tracing::warn!(%peer, reason, "a machine violated the audit protocol");
                self.shared.network.ban(peer, BAN_DURATION, reason).await;
            }
            Err(error) => tracing::debug!(%peer, %error, "inbound audit failed"),
        }
    }
}

/// Answers requests until the peer closes the stream.
async fn serve_session(
    shared: &Arc<AuditState>,
    peer: PeerId,
    stream: Stream,
    budget: &AuditBudget,
    node: &Mutex<TokenBucket>,
) -> Result<(), SessionError> {
    let mut session = SessionResponder::new(stream, FRAME_TIMEOUT, MAX_FRAMES);
    while let Some(request) = session.next().await? {
        let answer = match request {
            Ok(AuditFrame::Compare { catalogue, range, message }) => {
                let began = Instant::now();
                let (answer, upkeep) = handle_compare(shared, peer, catalogue, range, &message).await?;
                // The time is charged afterwards, so a peer over its budget waits for the response. Refreshing the sum
                // cache (`upkeep`) is not charged: after a large add it takes seconds, and the peer would wait ten
                // times as long.
                let owed = lock(&budget.cpu).take(now(), cost_ms(began.elapsed().saturating_sub(upkeep)));
                serve::wait_for_tokens(owed).await;
                answer
            }
            Ok(AuditFrame::Prove { nonce, hashes }) => {
                let challenge = AuditChallenge { nonce, auditor: peer };
                AuditFrame::Proofs(handle_prove(shared, challenge, &hashes, budget, node).await?)
            }
            Err(SessionFrameError::Unsupported(_)) => AuditFrame::Unsupported,
            Ok(_) => return Err(unexpected_frame()),
            Err(error) => return Err(error.into()),
        };
        session.respond(&answer).await?;
    }
    Ok(())
}

/// Returns the response, and the time spent on [cache upkeep](RowSet::upkeep) while computing it.
async fn handle_compare(
    shared: &Arc<AuditState>,
    peer: PeerId,
    catalogue: Fingerprint,
    range: Fingerprint,
    message: &bytes::Bytes,
) -> Result<(AuditFrame, Duration), SessionError> {
    let missing = shared.missing.load(std::sync::atomic::Ordering::Relaxed);
    let incomparable = (AuditFrame::Compared { missing, message: None }, Duration::ZERO);
    let Some(view) = shared.view() else { return Ok(incomparable) };
    if !is_comparable(shared.catalogue_fingerprint(), catalogue) {
        return Ok(incomparable);
    }
    let Some(common) = view.find_common_range(&peer, &shared.network.local(), range).map(Arc::new) else {
        return Ok(incomparable);
    };
    let message = message.clone();
    let answer = move |set: &RowSet<'_>| (respond(set, &message, MAX_MESSAGE_BYTES), set.upkeep());
    let (response, upkeep) = shared.query_range(&common, RowFilter::Held, answer).await?;
    Ok((AuditFrame::Compared { missing, message: Some(response?.into()) }, upkeep))
}

/// Computes proofs for as long a prefix of `hashes` as the read limit of one response allows.
async fn handle_prove(
    shared: &Arc<AuditState>,
    challenge: AuditChallenge,
    hashes: &[Multihash],
    budget: &AuditBudget,
    node: &Mutex<TokenBucket>,
) -> Result<Vec<Option<[u8; PROOF_BYTES]>>, SessionError> {
    // The auditor may evict its own copy once it has a proof, so these chunks must not be deleted early.
    shared.deps.references.keep_whole_grace(hashes).await;
    let (mut proofs, mut bytes) = (Vec::new(), 0);
    for hash in hashes {
        let length = shared.deps.store.lookup(hash)?.map(|entry| entry.length);
        bytes += u64::from(length.unwrap_or(0));
        if bytes > PROOF_BUDGET_BYTES && !proofs.is_empty() {
            break;
        }
        let cost = length.unwrap_or(0).max(LOOKUP_BYTES);
        let waits = [&budget.reads, node].map(|bucket| lock(bucket).take(now(), cost));
        serve::wait_for_tokens(waits[0].max(waits[1])).await;
        proofs.push(match length {
            Some(_) => shared.local_proof(challenge, hash).await?,
            None => None,
        });
    }
    Ok(proofs)
}

/// Returns `time` in milliseconds, at least 1.
fn cost_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}
