//! Stores a publication on its responsible peers before it is reported as safe.
//!
//! Gossip reaches every peer but is not acknowledged, whereas a direct push is acknowledged once it is on the peer's
//! disk. A named publication is also *committed*: stored on a write quorum, so that every fresh (quorum) read finds it.
//! Only *complete* members count towards the quorum, which are those that have synced with enough other members
//! ([`p2p_protocol::fresh`]).

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use libp2p::PeerId;
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, fresh::WriteQuorum, wire::fresh_read::FreshResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{CatalogueSyncService, SessionError, capable_peers, session};

/// Timeout for one peer's confirmation: many times a disk batch plus the round trips of a slow link.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after which the next candidate is asked too, so that a silent peer does not hold up the rest.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Timeout for all confirmations together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(12);
/// Interval for polling peers that have acknowledged but do not count towards the quorum yet (are not *complete*), as
/// happens right after their startup.
const COMPLETE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait for acknowledging peers to become complete, which takes them a few round trips.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of reported failures.
const MAX_FAILURES: usize = 16;

/// The result of confirming a publication.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Confirmation {
    /// Number of peers that have the publication on disk, including this node if it was a candidate.
    pub copies: u8,
    /// The peers other than this node that have the publication on disk.
    pub witnesses: Vec<PeerId>,
    /// Peers that failed to confirm, with the reason (at most 16).
    pub failures: Vec<(PeerId, String)>,
    /// Acknowledgements still needed before every fresh read finds this version. Always 0 for an unnamed entry.
    pub missing_acks: usize,
}

impl CatalogueSyncService {
    /// Pushes `publication`, which is already on the local disk, to the first `copies` of `candidates` (nearest first).
    /// Each candidate that fails is replaced by the next. A named publication is pushed to further members until a
    /// write quorum has it. Normally takes at most 17 s. Cancel-safe: peers keep a publication that they accepted. With
    /// very many concurrent adds, confirmation can take longer, and some publications are pushed to more peers than
    /// necessary.
    #[boxed]
    pub async fn confirm(&self, publication: &Publication, candidates: Vec<PeerId>, copies: u8) -> Confirmation {
        let deadline = Instant::now() + TOTAL_TIMEOUT;
        let needs_quorum = publication.name.is_some();
        let current = || self.ledger.map().current(&publication.publisher, &publication.key());
        // Wait for the first catalogue sync, because until then the publication is held back and may be renumbered.
        if !capable_peers(&self.network.peers().borrow(), &self.protocol).is_empty() {
            self.ledger.has_compared(PEER_TIMEOUT).await;
        }
        let bytes = self.ledger.bytes_of(publication);
        // A superseded version needs no confirmation, because its successor gets its own.
        let Some(bytes) = bytes.filter(|_| !needs_quorum || current() == Some(publication.version)) else {
            return Confirmation { copies, missing_acks: usize::from(needs_quorum), ..Confirmation::default() };
        };
        let (mut quorum, had_own) = {
            let members = self.member_store.members();
            (WriteQuorum::begin(&members), members.has_own_publications())
        };
        let missing = |quorum: &WriteQuorum| match needs_quorum {
            false => 0,
            // A node that lost its log cannot report the version as committed, because it may have numbered it below a
            // version that it no longer knows of.
            true if !had_own => 1,
            true => quorum.missing(&self.member_store.members()),
        };
        let mut confirmed = Confirmation::default();
        let mut candidates: VecDeque<PeerId> = candidates.into();
        let mut tried = BTreeSet::new();
        // Members whose acknowledgement may start to count shortly. This node is one of them if it is not complete yet.
        let mut incomplete: BTreeSet<PeerId> = {
            let members = self.member_store.members();
            (members.stores() && !members.is_complete()).then_some(self.ledger.local()).into_iter().collect()
        };
        let (mut asked, mut hedge_timers) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut silent, mut answered_by) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let wanted = usize::from(copies.saturating_sub(confirmed.copies)).max(missing(&quorum));
            if wanted == 0 {
                break;
            }
            while asked.len() < wanted + silent.len() {
                let Some(peer) = candidates.pop_front().or_else(|| self.next_member(needs_quorum, &tried)) else {
                    break;
                };
                if tried.insert(peer) {
                    let bytes = bytes.clone();
                    asked.push(async move { (peer, self.push_to(peer, bytes, needs_quorum).await) });
                    hedge_timers.push(async move {
                        sleep(HEDGE_DELAY).await;
                        peer
                    });
                }
            }
            let answered = tokio::select! {
                biased;
                answered = timeout_at(deadline, asked.next()) => answered,
                Some(peer) = hedge_timers.next() => {
                    // A peer that has already responded needs no hedge.
                    if !answered_by.contains(&peer) {
                        silent.insert(peer);
                    }
                    continue;
                }
            };
            if let Ok(Some((peer, _))) = &answered {
                silent.remove(peer);
                answered_by.insert(*peer);
            }
            match answered {
                Ok(Some((peer, Ok(response)))) => {
                    confirmed.copies = confirmed.copies.saturating_add(1);
                    confirmed.witnesses.extend((peer != self.ledger.local()).then_some(peer));
                    let complete = response.is_some_and(|response| response.complete && response.stores);
                    quorum.on_ack(peer, complete);
                    if !complete {
                        incomplete.insert(peer);
                    }
                }
                Ok(Some((peer, Err(why)))) => {
                    tracing::debug!(%peer, why, "a peer did not confirm a publication");
                    confirmed.failures.push((peer, why));
                }
                Ok(None) | Err(_) => break,
            }
        }
        if !confirmed.witnesses.is_empty() {
            self.ledger.on_confirmed(publication).await;
        }
        confirmed.copies = confirmed.copies.min(copies);
        confirmed.failures.truncate(MAX_FAILURES);
        let until = deadline.min(Instant::now() + COMPLETE_TIMEOUT);
        // Polling is skipped if no member has ever been complete, as when the network's founder has never run, because
        // then none will be for minutes.
        let may_complete = had_own && self.member_store.members().is_founded();
        while missing(&quorum) > 0 && may_complete && !incomplete.is_empty() && Instant::now() < until {
            sleep_until((Instant::now() + COMPLETE_POLL_INTERVAL).min(until)).await;
            let own = self.member_store.members().is_complete();
            for peer in incomplete.clone() {
                let complete = match peer == self.ledger.local() {
                    true => own,
                    false => self.query(peer, None).await.is_ok_and(|response| response.complete && response.stores),
                };
                if complete {
                    incomplete.remove(&peer);
                    quorum.on_ack(peer, true);
                }
            }
        }
        confirmed.missing_acks = missing(&quorum);
        confirmed
    }

    /// Returns a connected member that has not been tried, if a quorum is needed.
    fn next_member(&self, needs_quorum: bool, tried: &BTreeSet<PeerId>) -> Option<PeerId> {
        let connected = capable_peers(&self.network.peers().borrow(), &self.protocol);
        let members = self.member_store.members();
        let mut available = connected.into_iter().map(|(peer, _)| peer).filter(|peer| members.get(peer).is_some());
        available.find(|peer| needs_quorum && !tried.contains(peer))
    }

    /// Pushes a publication to one peer, which may be this node. If `asked` is set, also returns the peer's quorum
    /// status and its list of members.
    pub(super) async fn push_to(
        &self,
        peer: PeerId,
        bytes: Bytes,
        asked: bool,
    ) -> Result<Option<FreshResponse>, String> {
        if peer == self.ledger.local() {
            let members = self.member_store.members();
            return Ok(Some(FreshResponse {
                complete: members.is_complete(),
                stores: members.stores(),
                ..FreshResponse::default()
            }));
        }
        if !self.ledger.has_compared(Duration::ZERO).await {
            return Err("this machine has not synced its catalogue with another machine since it started".to_owned());
        }
        let _permit = self.limiter.acquire(peer).await;
        let pushed = timeout(PEER_TIMEOUT, session::push_one(self, peer, bytes, asked)).await;
        let (is_stored, response) = self.ban_if_hostile(peer, pushed.unwrap_or(Err(SessionError::Timeout))).await?;
        if !is_stored {
            return Err("it did not accept the new version".to_owned());
        }
        if let Some(response) = &response {
            self.member_store.handle_response(peer, response).await.map_err(|error| error.to_string())?;
        }
        Ok(response)
    }
}
