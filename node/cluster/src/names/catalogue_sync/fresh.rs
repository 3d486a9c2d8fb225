//! Implements fresh reads: quorum reads that find the newest committed version of a name.
//!
//! This module tracks the quorum members (the storing peers), queries them, and runs introductions. In an
//! *introduction*, a peer saves this node as a member and then syncs catalogues with it. A node is *complete*, and
//! counts in quorums, once it has been introduced to enough peers. [`p2p_protocol::fresh`] has the rules and their
//! proof.
//!
//! Members are saved in the same log as the catalogue, so a node loses both or neither.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream, stream::FuturesUnordered};
use libp2p::PeerId;
use p2p_node_net::Network;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{boxed, lock, rest::REST_INTERVAL, worker::WorkerHandle};
use p2p_protocol::{
    catalogue::{SignedBytesSource as _, SignedPublication},
    fresh::{
        ChangedMembers, FOUNDING_DELAY, LogOrigin, MemberRecord, QuorumMembers, QuorumStatus, ReadQuorum,
        ReportedMember,
    },
    member_list::Departure,
    wire::fresh_read::{FreshRequest, FreshResponse, NameQuery, StateDigest},
};
use tokio::{
    sync::{Mutex as AsyncMutex, Notify},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::{CatalogueSyncService, SessionError, capable_peers, session};
use crate::{
    names::catalogue::{ledger::Ledger, records::peer_in_key},
    peers::clock_check::unix_seconds,
};

/// The saved quorum members, keyed by network tag and peer id.
const MEMBERS: RecordTable<(PeerId, MemberRecord)> = RecordTable::new(
    RecordKind::Member,
    |(_, row)| encode_row(row),
    |key, value| peer_in_key(RecordKind::Member, key).zip(decode_row(value)),
);
/// The identity that was created with this log, and whether it founded the network.
const ORIGIN: RecordTable<(PeerId, bool)> = RecordTable::new(
    RecordKind::LogOrigin,
    |(peer, founding)| [&peer.to_bytes()[..], &[u8::from(*founding)]].concat().into(),
    |_, value| {
        let (founding, peer) = value.split_last()?;
        Some((PeerId::from_bytes(peer).ok()?, *founding != 0))
    },
);
pub(crate) const FORMATS: StoredFormats = &[&MEMBERS, &ORIGIN];

/// Timeout for querying one peer: many times a disk write plus the round trips of a slow link.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a whole fresh read.
const READ_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for the fresh read that precedes a change of a name. If it expires, the change proceeds anyway.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time that a newly started node delays a response while waiting for its first catalogue sync.
const FIRST_CATALOGUE_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of peers queried concurrently: enough for a quorum in any personal network.
const QUERY_CONCURRENCY: usize = 32;
/// Number of concurrent introductions. Each includes a catalogue sync.
const INTRODUCTION_CONCURRENCY: usize = 2;
/// Initial backoff after an introduction that failed or found an incomplete peer. It doubles with each attempt.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum backoff between attempts at an introduction.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// Time for which a peer's list of members counts as current. Machines join far less often.
const REPORT_TTL: Duration = Duration::from_secs(600);
/// How long to wait for other peers' member lists after the first has arrived, so that a silent peer does not delay an
/// add.
const FURTHER_REPORTS_TIMEOUT: Duration = Duration::from_millis(200);
/// With at most this many members, a request always lists them instead of sending a digest. The list fits in one
/// packet, whereas a mismatched digest would cost a round trip.
const ALWAYS_LISTED: usize = 4;
/// Interval in seconds at which a request carries the full member list instead of a digest, because the digest omits
/// when each member was last seen.
const LIST_INTERVAL: u64 = 3600;

/// Records that the log starts with the new identity `peer`, which has published nothing, and deletes all member
/// records. `founding` means that the node has no network to join.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn record_log_origin(store: &Store, peer: &PeerId, founding: bool) -> Result<(), StoreError> {
    store.remove_records(MEMBERS.prefix()).await?;
    ORIGIN.put(store, ORIGIN.prefix(), &(*peer, founding)).await
}

/// A fresh-read request, with a digest that can be sent in place of its member list.
pub(super) struct MemberQuestion {
    pub(super) request: FreshRequest,
    pub(super) digest: Option<StateDigest>,
    /// The members to assume in the response if the peer's digest matches: this node's list, plus this node if it
    /// stores.
    pub(super) agreed: Vec<ReportedMember>,
}

/// This node's quorum members, in memory and on disk.
#[derive(derive_more::Debug)]
#[debug("MemberStore")]
pub(super) struct MemberStore {
    ledger: Arc<Ledger>,
    network: Network,
    members: Mutex<QuorumMembers>,
    /// The members that earlier runs saved, including those that have expired.
    at_start: Vec<PeerId>,
    /// When a storing peer last reported its members, in Unix seconds, which advance while the machine sleeps.
    reported_at: AtomicU64,
    /// When a request last carried the full member list because `LIST_INTERVAL` had passed, in Unix seconds.
    listed_at: AtomicU64,
    /// When an earlier run last knew a member to be running, in Unix seconds.
    contact_before_start: u64,
    /// Set when a machine leaves or returns, after which the outcomes of earlier introductions no longer hold.
    must_introduce_anew: AtomicBool,
    /// Held while member records are written, so that a response also waits for other tasks' writes.
    writing: AsyncMutex<()>,
    /// Signals a change that may require an introduction.
    changed: Notify,
}

impl MemberStore {
    /// Reads the members from the ledger's store.
    pub(super) fn load(ledger: Arc<Ledger>, network: Network) -> Result<Self, StoreError> {
        let (store, local) = (ledger.store().clone(), ledger.local());
        let prefix = prefix(&ledger);
        let mut rows: Vec<_> = MEMBERS.list_readable(&store, &prefix)?.into_iter().map(|(_, row)| row).collect();
        // Omitting a member would make the quorum too small. A member with an unreadable record is therefore kept, and
        // this node is introduced to it again.
        for key in store.unreadable().keys_under(&prefix) {
            if let Some(peer) = peer_in_key(RecordKind::Member, &key)
                && peer != local
                && rows.iter().all(|(known, _)| *known != peer)
            {
                rows.push((peer, MemberRecord { last_seen: unix_seconds(), complete: false, introduced: None }));
            }
        }
        let origin = match ORIGIN.get_readable(&store, ORIGIN.prefix())? {
            Some((peer, true)) if peer == local => LogOrigin::Founding,
            Some((peer, false)) if peer == local => LogOrigin::Joining,
            _ => LogOrigin::Lost,
        };
        let stores = store.takes_copies() && ledger.member_list.departure(&local) != Some(Departure::Drained);
        let contact_before_start = rows.iter().map(|(_, row)| row.last_seen).max().unwrap_or(0);
        let members = QuorumMembers::new(local, stores, origin, rows);
        Ok(Self {
            ledger,
            network,
            at_start: members.others().collect(),
            members: Mutex::new(members),
            reported_at: AtomicU64::new(0),
            listed_at: AtomicU64::new(0),
            contact_before_start,
            must_introduce_anew: AtomicBool::new(false),
            writing: AsyncMutex::default(),
            changed: Notify::new(),
        })
    }

    /// Locks the members. Hold the guard only briefly.
    pub(super) fn members(&self) -> MutexGuard<'_, QuorumMembers> {
        lock(&self.members)
    }

    /// Updates the members and returns once the change is on disk, so that it is durable before a peer learns of it.
    async fn update(&self, change: impl FnOnce(&mut QuorumMembers) -> ChangedMembers) -> Result<(), StoreError> {
        let _guard = self.writing.lock().await;
        let prefix = prefix(&self.ledger);
        let rows: Vec<_> = {
            let mut members = self.members();
            let changed = change(&mut members);
            let own = members.mark_if_complete(unix_seconds());
            let key = |peer: &PeerId| Bytes::from([&prefix[..], &peer.to_bytes()].concat());
            let record = |peer: PeerId| (key(&peer), members.get(&peer).map(|row| encode_row(&row)));
            let mut rows: Vec<_> = changed.into_iter().map(record).collect();
            rows.extend(own.map(|(local, row)| (key(&local), Some(encode_row(&row)))));
            rows
        };
        if rows.is_empty() {
            return Ok(());
        }
        self.ledger.store().change_records(rows).await?;
        self.changed.notify_one();
        Ok(())
    }

    fn is_connected(&self, peer: &PeerId) -> bool {
        self.network.peers().borrow().peers.get(peer).is_some_and(|row| row.connected)
    }

    /// Replaces the set of machines that have left.
    pub(super) async fn retire(&self, retired: BTreeSet<PeerId>) -> Result<(), StoreError> {
        let has_returner = !self.members().retired().is_subset(&retired);
        let saved = self.update(|members| members.retire(retired)).await;
        if has_returner {
            self.introduce_anew();
        }
        saved
    }

    /// See [`QuorumMembers::rejoin`].
    pub(super) async fn rejoin(&self) -> Result<(), StoreError> {
        let store = self.ledger.store();
        if self.members().origin() == LogOrigin::Founding {
            ORIGIN.put(store, ORIGIN.prefix(), &(self.ledger.local(), false)).await?;
        }
        self.update(|members| members.rejoin(store.takes_copies())).await?;
        self.introduce_anew();
        Ok(())
    }

    fn introduce_anew(&self) {
        self.must_introduce_anew.store(true, Ordering::Relaxed);
        self.changed.notify_one();
    }

    /// Builds a request that carries this node's members.
    pub(super) fn build_request(&self, name: Option<NameQuery>) -> MemberQuestion {
        let now = unix_seconds();
        let catalogue = self.ledger.fingerprint();
        let members = self.members();
        let is_list_due = now.abs_diff(self.listed_at.load(Ordering::Relaxed)) >= LIST_INTERVAL;
        if is_list_due {
            self.listed_at.store(now, Ordering::Relaxed);
        }
        let is_brief = !is_list_due && members.count() > ALWAYS_LISTED && !members.has_overflowed();
        let listed = members.report(now, |peer| self.is_connected(peer));
        let own = ReportedMember { peer: members.local(), ago_seconds: 0, complete: false };
        MemberQuestion {
            digest: is_brief.then(|| StateDigest { members: members.digest(), catalogue }),
            agreed: listed.iter().copied().chain(members.stores().then_some(own)).collect(),
            request: FreshRequest { stores: members.stores(), members: listed, name },
        }
    }

    /// Responds to a request that carries a digest instead of the member list. The response omits the list too. Returns
    /// `None` if the requester's members differ from this node's.
    pub(super) async fn handle_brief_request(
        &self,
        peer: PeerId,
        digest: StateDigest,
        mut request: FreshRequest,
    ) -> Result<Option<FreshResponse>, StoreError> {
        if digest.catalogue == self.ledger.fingerprint() {
            request.name = None;
        }
        let before = self.members().digest();
        if before != digest.members {
            return Ok(None);
        }
        let response = self.handle_request(peer, &request).await?;
        // The digest is checked again, because the requester fills in its own member list, and the response's
        // `complete` flag must refer to that same list.
        Ok((self.members().digest() == before).then_some(FreshResponse { members: Vec::new(), ..response }))
    }

    /// Responds to a peer, after saving the peer and its members.
    pub(super) async fn handle_request(
        &self,
        peer: PeerId,
        request: &FreshRequest,
    ) -> Result<FreshResponse, StoreError> {
        // This node claims to be complete only after its first catalogue sync, because its data directory may be an
        // older copy that lacks publications.
        let compared = self.ledger.has_compared(FIRST_CATALOGUE_SYNC_TIMEOUT).await;
        let now = unix_seconds();
        self.update(|members| {
            let mut changed = members.merge(now, &request.members);
            if members.record_statement(now, peer, request.stores, false) {
                changed.push(peer);
            }
            changed
        })
        .await?;
        let mut response = {
            let members = self.members();
            // Departed members that the requester lists are echoed back. A requester that has not received their
            // membership note counts only responses that list all of its members.
            let retired = request.members.iter().filter(|member| members.retired().contains(&member.peer));
            let mut listed = members.report(now, |peer| self.is_connected(peer));
            listed.extend(retired);
            // A returning peer is not saved as a member until its departure is cancelled here. The response is then
            // marked incomplete, so that it does not count as an introduction.
            let is_unsaved = request.stores && members.retired().contains(&peer);
            FreshResponse {
                complete: compared && members.is_complete() && !is_unsaved,
                has_own_history: compared && members.has_own_publications(),
                stores: members.stores(),
                members: listed,
                ..FreshResponse::default()
            }
        };
        if let Some(name) = &request.name {
            self.add_versions(&mut response, name);
        }
        Ok(response)
    }

    /// Adds the current versions of a name, then as many earlier versions as fit. Marks the response as truncated if a
    /// current version does not fit or is missing on disk.
    fn add_versions(&self, response: &mut FreshResponse, NameQuery { publisher, name }: &NameQuery) {
        let mut bytes = FreshResponse::bytes_before_entries(response.members.len());
        // One lock covers all reads, so a concurrent update hides nothing. At most one frame's worth is read.
        self.ledger.with_map(|map, stored| {
            let (current, earlier) = map.keys_with_name(publisher.as_ref(), name);
            let is_current = std::iter::repeat_n(true, current.len()).chain(std::iter::repeat(false));
            for (key, is_current) in current.iter().chain(&earlier).zip(is_current) {
                if self.ledger.is_held_back(key) {
                    continue;
                }
                let added = stored.signed_bytes(key).is_some_and(|signed| {
                    // Another name's hash may have the same prefix.
                    !has_name(&signed, name) || response.try_add(&mut bytes, &signed)
                });
                if !added {
                    response.truncated |= is_current;
                    return;
                }
            }
        });
    }

    /// Saves the status and the members that a peer reported.
    pub(super) async fn handle_response(&self, peer: PeerId, response: &FreshResponse) -> Result<(), StoreError> {
        let now = unix_seconds();
        self.update(|members| {
            let mut changed = members.merge(now, &response.members);
            if response.stores {
                self.reported_at.store(now, Ordering::Relaxed);
            }
            if members.record_statement(now, peer, response.stores, response.complete) {
                changed.push(peer);
            }
            changed
        })
        .await
    }

    /// Records an introduction: `peer` added this node as a member and sent `response`, and the two then synced their
    /// catalogues.
    async fn record_introduction(&self, peer: PeerId, response: &FreshResponse) -> Result<(), StoreError> {
        self.ledger.flushed().await?;
        self.update(|members| {
            if response.complete && !response.stores {
                members.record_founder();
            }
            Vec::from_iter(members.record_introduction(peer, response.complete).then_some(peer))
        })
        .await
    }
}

/// The failure of a fresh read to reach a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoQuorum {
    /// Number of responses that count towards the quorum.
    pub answered: usize,
    /// Number of responses required.
    pub needed: usize,
    /// Peers that gave no response, or none that counts.
    pub silent: Vec<PeerId>,
}

impl CatalogueSyncService {
    /// Fetches every version of a name that was committed before this call, and waits until it is on disk. `publisher`
    /// limits the read to one publisher. Takes at most 12 s. Cancel-safe.
    ///
    /// # Errors
    /// Fails if too few members respond, or if no peer has been reached since the start.
    #[boxed]
    pub async fn fresh_read(&self, publisher: Option<PeerId>, name: &str) -> Result<(), NoQuorum> {
        let deadline = Instant::now() + READ_TIMEOUT;
        self.read_from_quorum(publisher, name, deadline).await?;
        // This node can be a quorum by itself, but its data directory may be an older copy that lacks publications.
        let silent = self.members();
        let wait = deadline.saturating_duration_since(Instant::now()).min(PEER_TIMEOUT);
        if silent.is_empty() || self.ledger.has_compared(wait).await {
            return Ok(());
        }
        Err(NoQuorum { answered: 0, needed: 1, silent })
    }

    async fn read_from_quorum(&self, publisher: Option<PeerId>, name: &str, deadline: Instant) -> Result<(), NoQuorum> {
        let connected = capable_peers(&self.network.peers().borrow(), &self.protocol);
        let connected = connected.into_iter().map(|(peer, _)| peer);
        let mut quorum = ReadQuorum::new(publisher, &self.member_store.members(), connected);
        let mut waiting = VecDeque::new();
        let mut in_flight = FuturesUnordered::new();
        let verdict = loop {
            waiting.extend(quorum.next_queries());
            while in_flight.len() < QUERY_CONCURRENCY
                && let Some(peer) = waiting.pop_front()
            {
                let name = NameQuery { publisher, name: name.to_owned() };
                in_flight.push(async move { (peer, self.query_versions(peer, name).await) });
            }
            match quorum.status(&self.member_store.members()) {
                QuorumStatus::Pending => {}
                verdict => break verdict,
            }
            match timeout_at(deadline, in_flight.next()).await {
                Ok(Some((peer, Ok(response)))) => quorum.on_response(peer, &response),
                Ok(Some((peer, Err(why)))) => {
                    tracing::debug!(%peer, why, "a peer did not answer a fresh read");
                    quorum.on_failure(peer);
                }
                Ok(None) => break quorum.status(&self.member_store.members()),
                Err(_) => {
                    let late: Vec<PeerId> = quorum.in_flight().collect();
                    late.into_iter().for_each(|peer| quorum.on_failure(peer));
                    break quorum.status(&self.member_store.members());
                }
            }
        };
        match verdict {
            // The result must survive a crash, or a later read could return an older version.
            QuorumStatus::Fresh if self.ledger.flushed().await.is_ok() => Ok(()),
            QuorumStatus::Fresh | QuorumStatus::Pending => Err(NoQuorum { answered: 0, needed: 1, silent: Vec::new() }),
            QuorumStatus::NoQuorum { answered, needed, silent } => Err(NoQuorum { answered, needed, silent }),
        }
    }

    /// Tries a short fresh read of a name before it is changed, and ignores failure. Returns whether this node now
    /// knows every committed version that its change could supersede. Cancel-safe.
    #[boxed]
    pub async fn refresh(&self, name: &str) -> bool {
        if !self.ledger.shares_names() {
            return self.members_at_start().is_empty() || self.ledger.has_compared(Duration::ZERO).await;
        }
        if capable_peers(&self.network.peers().borrow(), &self.protocol).is_empty() {
            return self.is_complete() && self.members().is_empty();
        }
        let read = self.read_from_quorum(None, name, Instant::now() + READ_TIMEOUT);
        timeout(REFRESH_TIMEOUT, read).await.is_ok_and(|read| read.is_ok())
    }

    /// Returns whether this node's responses count towards a quorum.
    pub fn is_complete(&self) -> bool {
        self.member_store.members().is_complete()
    }

    /// Returns the storing peers that any node saw within 30 days, as far as this node has learned.
    pub fn members(&self) -> Vec<PeerId> {
        self.member_store.members().others().collect()
    }

    /// Removes the locked-out machines from every quorum.
    pub(crate) async fn exclude(&self, excluded: BTreeSet<PeerId>) {
        if let Err(error) = self.member_store.update(|members| members.exclude(excluded)).await {
            tracing::debug!(%error, "the records of excluded members stay until the next start");
        }
    }

    /// Returns the members that earlier runs saved.
    pub(crate) fn members_at_start(&self) -> &[PeerId] {
        &self.member_store.at_start
    }

    /// Asks the connected peers for their members, unless a storing peer has just reported them. Returns whether
    /// [`members`](Self::members) is current. Cancel-safe.
    pub(crate) async fn learn_members(&self) -> bool {
        let reported_at = &self.member_store.reported_at;
        let is_current = || unix_seconds().abs_diff(reported_at.load(Ordering::Relaxed)) < REPORT_TTL.as_secs();
        if !is_current() {
            let connected = capable_peers(&self.network.peers().borrow(), &self.protocol);
            let mut queries: FuturesUnordered<_> =
                connected.into_iter().take(QUERY_CONCURRENCY).map(|(peer, _)| self.query(peer, None)).collect();
            while !is_current() && queries.next().await.is_some() {}
            let _ = timeout(FURTHER_REPORTS_TIMEOUT, queries.count()).await;
        }
        is_current() && !self.member_store.members().has_overflowed()
    }

    /// Returns when an earlier run last knew a member to be running, in Unix seconds. Zero for a new log.
    pub(crate) fn contact_before_start(&self) -> u64 {
        self.member_store.contact_before_start
    }

    /// Queries a peer for its versions of a name. If they do not fit in one response, as with a hundred writers, they
    /// are fetched by a full catalogue sync.
    async fn query_versions(&self, peer: PeerId, name: NameQuery) -> Result<FreshResponse, String> {
        let mut response = self.query(peer, Some(name)).await?;
        if response.truncated && self.ledger.shares_names() {
            let session = self.run_session(peer, &self.refused);
            response.truncated = !session.await.is_ok_and(|summary| !summary.withheld);
        }
        Ok(response)
    }

    /// Queries one peer and merges the publications and members in its response.
    pub(super) async fn query(&self, peer: PeerId, name: Option<NameQuery>) -> Result<FreshResponse, String> {
        let _permit = self.limiter.acquire(peer).await;
        let answered = timeout(PEER_TIMEOUT, session::query(self, peer, name)).await;
        let response = self.ban_if_hostile(peer, answered.unwrap_or(Err(SessionError::Timeout))).await?;
        self.member_store.handle_response(peer, &response).await.map_err(|error| error.to_string())?;
        Ok(response)
    }

    /// Introduces this node to a peer: exchanges member lists, then syncs catalogues. Returns whether the peer was
    /// complete, or `None` if another attempt is useless because the peer does not store.
    async fn introduce(&self, peer: PeerId) -> Result<Option<bool>, String> {
        let response = self.query(peer, None).await?;
        let is_needless = {
            let members = self.member_store.members();
            match response.stores {
                true => members.get(&peer).is_some_and(|row| row.introduced == Some(true)),
                // An introduction to a non-storing peer is needed only while no member has been complete, because that
                // peer may be the network's only founder.
                false => members.is_founded() || !members.stores(),
            }
        };
        if is_needless {
            return Ok(None);
        }
        let compared = self.run_session(peer, &self.refused).await;
        self.ban_if_hostile(peer, compared).await?;
        self.member_store.record_introduction(peer, &response).await.map_err(|error| error.to_string())?;
        Ok(Some(response.complete))
    }
}

/// Retry state of the introduction to a connected peer.
struct IntroductionRetry {
    epoch: u64,
    /// Time of the next attempt. `None` for a non-storing peer, which is not retried on this connection.
    at: Option<Instant>,
    backoff: Duration,
}

/// Introduces this node to connected storing peers until the network stops.
pub(super) async fn run(catalogue_sync: CatalogueSyncService, work: WorkerHandle) {
    let mut peers = catalogue_sync.network.peers();
    let mut caught_up = catalogue_sync.ledger.caught_up.subscribe();
    let mut retries: HashMap<PeerId, IntroductionRetry> = HashMap::new();
    let mut refresh = Instant::now();
    let mut founding = Some(Instant::now() + FOUNDING_DELAY);
    loop {
        // The catalogue is synced before any introduction. An introduction makes this node a quorum member, and quorums
        // would wait for it if it went offline early.
        if caught_up.wait_for(|caught_up| *caught_up).await.is_err() {
            return;
        }
        let connected: BTreeMap<PeerId, u64> =
            capable_peers(&peers.borrow_and_update(), &catalogue_sync.protocol).into_iter().collect();
        retries.retain(|peer, retry| connected.get(peer) == Some(&retry.epoch));
        if catalogue_sync.member_store.must_introduce_anew.swap(false, Ordering::Relaxed) {
            retries.clear();
        }
        let now = Instant::now();
        if founding.is_some_and(|at| at <= now) {
            founding = None;
            catalogue_sync.member_store.members().end_founding_delay();
        }
        if now >= refresh {
            refresh = now + REST_INTERVAL;
            refresh_members(&catalogue_sync.member_store, &connected).await;
        }
        let due: Vec<PeerId> = {
            let members = catalogue_sync.member_store.members();
            let pending = connected.iter().filter(|(peer, _)| {
                // A non-storing node tells each peer so once. The peer may still count it as a member, and would wait
                // for it while it is offline.
                let must_resign = !members.stores() && !retries.contains_key(*peer);
                must_resign
                    || members.get(peer).is_none_or(|row| row.introduced != Some(true))
                        && retries.get(*peer).is_none_or(|retry| retry.at.is_some_and(|at| at <= now))
            });
            pending.map(|(peer, _)| *peer).collect()
        };
        if !due.is_empty() {
            work.working(0, Some(due.len() as u64));
            let outcomes = stream::iter(due).map(|peer| {
                let catalogue_sync = catalogue_sync.clone();
                async move { (peer, catalogue_sync.introduce(peer).await) }
            });
            let outcomes: Vec<_> = outcomes.buffer_unordered(INTRODUCTION_CONCURRENCY).collect().await;
            for (peer, outcome) in outcomes {
                let Some(epoch) = connected.get(&peer) else { continue };
                let before = retries.get(&peer).map_or(MIN_BACKOFF / 2, |retry| retry.backoff);
                let backoff = (before * 2).min(MAX_BACKOFF);
                let at = match outcome {
                    Ok(None) => None,
                    Ok(Some(_)) => Some(Instant::now() + backoff),
                    Err(why) => {
                        tracing::debug!(%peer, why, "could not be introduced to a peer");
                        Some(Instant::now() + backoff)
                    }
                };
                retries.insert(peer, IntroductionRetry { epoch: *epoch, at, backoff });
            }
            continue;
        }
        let next = {
            let members = catalogue_sync.member_store.members();
            let open =
                retries.iter().filter(|(peer, _)| members.get(peer).is_none_or(|row| row.introduced != Some(true)));
            open.filter_map(|(_, retry)| retry.at).chain([refresh]).chain(founding).min().unwrap_or(refresh)
        };
        work.waiting(next);
        tokio::select! {
            changed = peers.changed() => if changed.is_err() { return },
            () = catalogue_sync.member_store.changed.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Marks the connected members as seen now, and expires long-absent members.
async fn refresh_members(member_store: &MemberStore, connected: &BTreeMap<PeerId, u64>) {
    let now = unix_seconds();
    let seen = member_store.update(|members| {
        let mut changed: ChangedMembers = connected
            .keys()
            .filter(|peer| members.get(peer).is_some() && members.record_seen(now, **peer, false))
            .copied()
            .collect();
        changed.extend(members.expire(now));
        changed
    });
    if let Err(error) = seen.await {
        tracing::warn!(%error, "cannot save when other machines were last seen");
    }
}

fn has_name(signed_bytes: &[u8], name: &str) -> bool {
    SignedPublication::decode_trusted(signed_bytes)
        .is_ok_and(|signed| signed.publication().name.as_deref() == Some(name))
}

fn prefix(ledger: &Ledger) -> Vec<u8> {
    [MEMBERS.prefix(), &ledger.network_tag()].concat()
}

/// Encodes a member record: last-seen time, complete flag and introduction state.
fn encode_row(row: &MemberRecord) -> Bytes {
    let introduced = match row.introduced {
        None => 0,
        Some(false) => 1,
        Some(true) => 2,
    };
    [&row.last_seen.to_be_bytes()[..], &[u8::from(row.complete), introduced]].concat().into()
}

fn decode_row(value: &[u8]) -> Option<MemberRecord> {
    let (seen, [complete @ (0 | 1), introduced]) = value.split_first_chunk()? else { return None };
    let introduced = match introduced {
        0 => None,
        1 => Some(false),
        2 => Some(true),
        _ => return None,
    };
    Some(MemberRecord { last_seen: u64::from_be_bytes(*seen), complete: *complete == 1, introduced })
}
