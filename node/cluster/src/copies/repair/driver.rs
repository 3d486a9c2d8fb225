//! Performs the I/O for the repair loop state machine: feeds it peer changes, and runs the table scans, peer queries,
//! fetches and deletions that it requests.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture, ready},
    stream::FuturesUnordered,
};
use p2p_node_store::{StoreError, space_needed};
use p2p_node_util::{
    lock,
    rest::REST_INTERVAL,
    runner::{StateMachineIo, now},
    worker::WorkerHandle,
};
use p2p_protocol::{
    Chunk, ChunkRef, Key, PeerId,
    placement::STAND_INS,
    replication::{
        CopyCounts, KeyRange, PeerFlags, PullOutcome, ReferenceRow, RepairConfig, RepairInput, RepairLoop,
        RepairOutput, UploaderId, peer_rank::PeerRank,
    },
    site::Location,
    state_machine::StateMachine as _,
};
use tokio::{
    sync::{
        broadcast::{self, error::RecvError},
        mpsc, watch,
    },
    time::{Interval, MissedTickBehavior, interval},
};

use super::{
    PeerAcquaintance, RepairDeps, RepairHealth, RepairService,
    arrivals::PeerArrivals,
    query::{RepairAnswer, RepairQuery},
};
use crate::{copies::audit::ViewSnapshot, names::catalogue_sync::CompletedCatalogueSync};

/// Interval at which the store is polled for space, damaged chunks and new chunks. A poll takes microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between two recounts of how many copies the assigned chunks have.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Known holders tried for a chunk before falling back to a general fetch.
const MAX_SOURCES: usize = 3;
/// Maximum damaged chunks handled per poll. The next full scan detects the rest as missing.
const MAX_DAMAGED: usize = 4096;

/// Executes the repair loop's outputs and queues its inputs.
pub(super) struct RepairDriver<'a> {
    deps: RepairDeps,
    settings: RepairConfig,
    incoming: mpsc::Receiver<RepairInput>,
    catalogue_syncs: broadcast::Receiver<CompletedCatalogueSync>,
    topology: watch::Receiver<u64>,
    member_list: watch::Receiver<()>,
    /// The disconnected peers that were reported to the repair loop as having left the network.
    retired: BTreeSet<PeerId>,
    /// Sends the indexer this node's rank: for any key, how many storing peers are closer to it than this node.
    rank: watch::Sender<Option<PeerRank>>,
    /// Storing peers as last reported to the repair loop: whether connected, and their flags.
    peers: BTreeMap<PeerId, (bool, PeerFlags)>,
    acquaintances: watch::Receiver<PeerAcquaintance>,
    /// The peers that were last reported as laptops.
    sleepers: BTreeSet<PeerId>,
    began: Instant,
    pending: VecDeque<RepairInput>,
    /// Operations in flight, bounded by the state machine.
    running: FuturesUnordered<BoxFuture<'static, Option<RepairInput>>>,
    /// Bytes reserved for chunks that are being fetched.
    reserved: Arc<AtomicU64>,
    /// Bytes fetched by repair since the node started.
    repaired: Arc<AtomicU64>,
    arrivals: PeerArrivals,
    clock_timer: Interval,
    poll_timer: Interval,
    /// The first peer discovery round, while it runs. Until it ends, this node cannot tell for which keys it is among
    /// the closest peers.
    discovering: Option<BoxFuture<'static, ()>>,
    /// Outputs deferred until discovery ends, because a node with a partial view would fetch other peers' chunks.
    /// Bounded by the few scans and requests that the state machine keeps in flight.
    deferred: Vec<RepairOutput>,
    health: Arc<Mutex<RepairHealth>>,
    queries: &'a mut mpsc::Receiver<RepairQuery>,
    /// Queries to answer once the state machine has no more outputs.
    pending_queries: Vec<RepairAnswer>,
    /// Whether this node is draining, as last reported to the repair loop.
    draining: bool,
    /// Whether there is another site, as last reported to the repair loop.
    has_other_site: bool,
    /// The version of the peer view and the maximum number of copies that were last passed to the audit service.
    audit_view: Option<(u64, u8)>,
    /// Cached copy counts, refreshed at `next_count`.
    copies: CopyCounts,
    next_count: Instant,
    work: &'a WorkerHandle,
}

impl<'a> RepairDriver<'a> {
    pub(super) fn new(
        service: &RepairService,
        incoming: mpsc::Receiver<RepairInput>,
        rank: watch::Sender<Option<PeerRank>>,
        queries: &'a mut mpsc::Receiver<RepairQuery>,
        work: &'a WorkerHandle,
    ) -> Self {
        let deps = service.deps.clone();
        let (catalogue_syncs, mut topology) = (deps.catalogue_sync.subscribe(), deps.locate.changes());
        topology.mark_changed();
        let mut acquaintances = service.acquaintances.subscribe();
        acquaintances.mark_changed();
        let mut clock_timer = interval(REST_INTERVAL);
        let mut poll_timer = interval(POLL_INTERVAL);
        clock_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let locate = deps.locate.clone();
        let discovering = async move { locate.discovered().await }.boxed();
        Self {
            member_list: deps.catalogue.member_list().changes(),
            retired: BTreeSet::new(),
            deps,
            settings: service.settings,
            incoming,
            catalogue_syncs,
            topology,
            rank,
            peers: BTreeMap::new(),
            acquaintances,
            sleepers: BTreeSet::new(),
            began: now(),
            pending: VecDeque::new(),
            running: FuturesUnordered::new(),
            reserved: Arc::default(),
            repaired: Arc::new(AtomicU64::new(service.health().repaired_bytes)),
            arrivals: PeerArrivals::new(),
            clock_timer,
            poll_timer,
            discovering: Some(discovering),
            deferred: Vec::new(),
            health: service.health.clone(),
            queries,
            pending_queries: Vec::new(),
            draining: false,
            has_other_site: false,
            audit_view: None,
            copies: CopyCounts::default(),
            next_count: now(),
            work,
        }
    }

    /// Reports changes among the storing peers to the repair loop.
    fn update_peers(&mut self) {
        let draining = self.deps.transfer.is_draining();
        if draining != self.draining {
            self.draining = draining;
            self.pending.push_back(RepairInput::Draining(draining));
        }
        let has_other_site = self.deps.locate.has_other_site();
        if has_other_site != self.has_other_site {
            self.has_other_site = has_other_site;
            self.pending.push_back(RepairInput::OtherSite(has_other_site));
        }
        let mut present: BTreeMap<_, _> =
            self.deps.locate.storing().into_iter().map(|(peer, connected, flags)| (peer, (connected, flags))).collect();
        let mut retired = self.deps.catalogue.member_list().lock().retired();
        retired.retain(|peer| present.get(peer).is_none_or(|(connected, _)| !connected));
        present.retain(|peer, _| !retired.contains(peer));
        for (peer, (connected, flags)) in &present {
            let before = self.peers.get(peer).copied();
            if before == Some((*connected, *flags)) {
                continue;
            }
            // A peer counts as offline from the disconnect, not from its last received byte. An idle peer is silent for
            // minutes, so most of the repair delay would otherwise have passed before the peer even began to restart.
            match (before.map(|(connected, _)| connected), connected) {
                (Some(true), false) => self.pending.push_back(RepairInput::Left(*peer, now())),
                (None, false) => self.pending.push_back(RepairInput::Remembered(*peer)),
                // A status report can change the location of a peer that is offline.
                (Some(false), false) => {}
                (_, true) => self.pending.push_back(RepairInput::Seen(*peer)),
            }
            self.pending.push_back(RepairInput::Flags(*peer, *flags));
        }
        for (peer, (connected, flags)) in self.peers.iter().filter(|(peer, _)| !present.contains_key(peer)) {
            if *connected {
                self.pending.push_back(RepairInput::Left(*peer, now()));
            }
            // The peer has become a light machine or is locked out, so repair should not wait for it to return.
            if self.deps.locate.connected().contains(peer) || self.deps.catalogue.is_excluded(peer) {
                self.pending.push_back(RepairInput::Flags(*peer, PeerFlags { storing: false, ..*flags }));
            }
        }
        self.peers = present;
        self.pending.extend(retired.difference(&self.retired).copied().map(RepairInput::Retired));
        self.retired = retired;
    }

    fn update_acquaintances(&mut self) {
        let PeerAcquaintance { mut met, mut sleepers } = self.acquaintances.borrow_and_update().clone();
        met.retain(|peer, _| !self.retired.contains(peer));
        sleepers.retain(|peer, _| !self.retired.contains(peer));
        let running = now().saturating_duration_since(self.began);
        self.pending.extend(met.into_iter().map(|(peer, ago)| RepairInput::Met(peer, ago + running)));
        let before = std::mem::replace(&mut self.sleepers, sleepers.keys().copied().collect());
        self.pending.extend(before.difference(&self.sleepers).map(|peer| RepairInput::Sleeps(*peer, None)));
        self.pending.extend(sleepers.into_iter().map(|(peer, away)| RepairInput::Sleeps(peer, Some(away))));
    }

    fn poll_store(&mut self) {
        self.pending.push_back(space_input(&self.deps));
        if self.deps.references.take_new_chunks() {
            self.pending.push_back(RepairInput::Unreferenced);
        }
        match self.deps.store.damaged(None, MAX_DAMAGED) {
            Ok(damaged) => {
                let ranges = damaged.iter().map(|entry| KeyRange::single(entry.key()));
                self.pending.extend(ranges.map(RepairInput::Changed));
            }
            Err(error) => tracing::warn!(%error, "cannot read the list of damaged chunks"),
        }
    }

    fn save_clock(&self) {
        if let Err(error) = self.deps.references.save_clock() {
            tracing::warn!(%error, "cannot save the local clock");
        }
    }
}

impl StateMachineIo<RepairLoop> for RepairDriver<'_> {
    fn execute(&mut self, output: RepairOutput) {
        if self.discovering.is_some() {
            self.deferred.push(output);
            return;
        }
        let deps = self.deps.clone();
        let grace = self.settings.grace;
        let task = match output {
            RepairOutput::Scan { scan, range } => scan_rows(deps, scan, range).boxed(),
            RepairOutput::Query { request, peer, entries } => query_holdings(deps, request, peer, entries).boxed(),
            RepairOutput::Pull { entry, from } => match PullReservation::try_new(&self.reserved, &deps, entry.length) {
                Some(reservation) => pull(deps, entry, from, reservation, Arc::clone(&self.repaired)).boxed(),
                None => ready(Some(RepairInput::Pulled(entry.key(), PullOutcome::NoSpace))).boxed(),
            },
            RepairOutput::CatalogueSync(peer) => return deps.catalogue_sync.request(peer),
            RepairOutput::Free(entries) => free(deps, entries, grace).boxed(),
            RepairOutput::Prove { request, peer, entries } => {
                let assumed = self.peers.get(&peer).map(|(_, flags)| flags.location).unwrap_or_default();
                async move {
                    let proved = prove(&deps, peer, assumed, &entries).await;
                    Some(RepairInput::Proved { request, proved })
                }
                .boxed()
            }
            RepairOutput::Audit(peer) => {
                async move { Some(RepairInput::Audited(peer, deps.audit.compare(peer).await)) }.boxed()
            }
            RepairOutput::Evict(entries) => {
                // The peers' proofs of possession justify an eviction only while the peer view is unchanged.
                let view = deps.audit.view();
                evict(deps, entries, view).boxed()
            }
        };
        self.running.push(task);
    }

    async fn next_input(&mut self) -> Option<RepairInput> {
        loop {
            if let Some(input) = self.pending.pop_front() {
                return Some(input);
            }
            tokio::select! {
                changed = self.topology.changed() => {
                    changed.ok()?;
                    self.update_peers();
                }
                Ok(()) = self.member_list.changed() => self.update_peers(),
                Ok(()) = self.acquaintances.changed() => self.update_acquaintances(),
                compared = self.catalogue_syncs.recv() => match compared {
                    Ok(CompletedCatalogueSync { peer, started }) => return Some(RepairInput::CaughtUp(peer, started)),
                    // A missed event is harmless: the catalogue sync is repeated if garbage collection needs it.
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                },
                Some(input) = self.incoming.recv() => return Some(input),
                // Queries wait until discovery has finished, because their answers depend on the set of peers.
                Some(query) = self.queries.recv(), if self.discovering.is_none() => {
                    // Queries are answered after the state machine has handled an input, so a query without its own
                    // input sends a space update.
                    self.pending_queries.push(query.answer);
                    return Some(query.input.unwrap_or_else(|| space_input(&self.deps)));
                }
                Some(done) = self.running.next() => {
                    if let Some(RepairInput::Pulled(_, PullOutcome::Stored | PullOutcome::NoSpace)) = done {
                        self.pending.push_back(space_input(&self.deps));
                    }
                    self.pending.extend(done);
                }
                Some(()) = OptionFuture::from(self.discovering.as_mut()) => {
                    self.discovering = None;
                    // Clearing the map makes `update_peers` report every peer again, as seen now. The peer view is
                    // published after that.
                    self.peers.clear();
                    self.update_peers();
                    self.poll_store();
                    // The pending inputs reach the state machine before the results of these outputs.
                    std::mem::take(&mut self.deferred).into_iter().for_each(|output| self.execute(output));
                }
                () = self.arrivals.next(&self.deps) => return Some(RepairInput::SourceArrived),
                _ = self.clock_timer.tick() => self.save_clock(),
                _ = self.poll_timer.tick() => self.poll_store(),
            }
        }
    }

    fn on_idle(&mut self, machine: &RepairLoop) {
        if self.discovering.is_none() {
            self.deps.transfer.set_stands_in_anywhere(machine.stands_in_anywhere());
            let rank = machine.indexed_rank();
            self.rank.send_if_modified(|known| {
                let changed = known.as_ref() != Some(rank);
                if changed {
                    *known = Some(rank.clone());
                }
                changed
            });
        }
        self.pending_queries.drain(..).for_each(|answer| answer(machine));
        let (missing, fetching, missing_on_peers) = machine.backlog();
        let cautious = machine.view().is_cautious();
        let started = now();
        if started >= self.next_count {
            self.copies = machine.copy_counts();
            // Counting is slow after a large loss, so it is limited to 2% of the time.
            self.next_count = started + COUNT_INTERVAL.max(50 * now().duration_since(started));
        }
        let CopyCounts { by_copies: copies, under_replicated } = self.copies;
        let repaired_bytes = self.repaired.load(Ordering::Relaxed);
        let assigned = machine.assigned();
        let health = RepairHealth {
            assigned,
            missing,
            fetching,
            missing_on_peers,
            copies,
            under_replicated,
            cautious,
            is_full: machine.is_full(),
            repaired_bytes,
            view_version: machine.view().version(),
        };
        self.deps.audit.set_missing(missing);
        let seen = (machine.view().version(), machine.max_copies());
        if self.discovering.is_none() && self.audit_view != Some(seen) {
            self.audit_view = Some(seen);
            let full = self.peers.keys().copied().filter(|peer| machine.view().is_full(peer)).collect();
            self.deps.audit.set_view(ViewSnapshot {
                ranking: machine.view().ranking().clone(),
                max_copies: seen.1,
                full,
                may_spread: machine.view().may_spread(),
            });
            let known =
                |peer: &PeerId| Some((UploaderId::from(peer), machine.view().since(peer)? + self.settings.newcomer));
            self.deps.references.set_established(self.peers.keys().filter_map(known));
        }
        *lock(&self.health) = health;
        self.work.succeeded();
        if missing == 0 {
            self.work.idle();
        } else {
            self.work.working(0, Some(missing as u64));
        }
        if let Some((at, _)) = machine.poll_timeout() {
            self.work.reports_again(at.into());
        }
    }
}

/// Returns the store's usage and capacity as an input for the repair loop. As in the handshake, the capacity is limited
/// by free disk space, so freeing disk space makes the node accept chunks again.
fn space_input(deps: &RepairDeps) -> RepairInput {
    let usage = deps.store.usage();
    let capacity = usage.capacity_bytes.min(usage.disk_bytes.saturating_add(usage.free_bytes));
    RepairInput::Space { used: usage.disk_bytes, capacity }
}

async fn scan_rows(deps: RepairDeps, scan: u64, range: KeyRange) -> Option<RepairInput> {
    if range == KeyRange::ALL {
        tracing::debug!("scanning all rows");
    }
    match deps.with_table_throttled(move |table| table.scan(&range)).await {
        Ok((rows, ended)) => Some(RepairInput::Rows { scan, rows, ended }),
        Err(error) => {
            tracing::warn!(%error, "cannot read the local index to check for missing copies");
            // The next full scan covers this range again.
            Some(RepairInput::Rows { scan, rows: Vec::new(), ended: true })
        }
    }
}

async fn query_holdings(deps: RepairDeps, request: u64, peer: PeerId, entries: Vec<ChunkRef>) -> Option<RepairInput> {
    let hashes = entries.iter().map(|entry| entry.cid.hash).collect();
    let has = match deps.transfer.holdings(peer, hashes).await {
        Ok(held) => Some(held.iter().map(Option::is_some).collect()),
        Err(error) => {
            tracing::debug!(%peer, %error, "holdings request failed");
            None
        }
    };
    Some(RepairInput::Holdings { request, has })
}

/// Asks `peer` for proofs that allow evictions. They count only if the connection that carries them confirms the
/// `assumed` location, because the peer may have restarted with another label.
async fn prove(deps: &RepairDeps, peer: PeerId, assumed: Location, entries: &[ChunkRef]) -> Option<Vec<bool>> {
    let RepairDeps { transfer, locate, audit, .. } = deps;
    let epoch = transfer.epoch(peer);
    let handshake = transfer.refresh(peer).await.ok()?;
    // A peer beyond its capacity may be handing the same chunks over to this node, as the only other one at its site.
    let may_be_shedding = handshake.free_bytes == 0 && locate.storing_sites() > 1;
    if transfer.location_in(&handshake) != assumed || may_be_shedding {
        return None;
    }
    let proved = audit.prove(peer, entries).await;
    proved.filter(|_| transfer.epoch(peer) == epoch)
}

/// Space reserved for a chunk in flight, so that concurrent fetches do not exceed what the store accepts.
struct PullReservation {
    reserved: Arc<AtomicU64>,
    bytes: u64,
}

impl PullReservation {
    fn try_new(reserved: &Arc<AtomicU64>, deps: &RepairDeps, length: u32) -> Option<Self> {
        let reservation = Self { reserved: Arc::clone(reserved), bytes: space_needed(length) };
        let before = reserved.fetch_add(reservation.bytes, Ordering::Relaxed);
        // A refused reservation releases its bytes on drop.
        (before + reservation.bytes <= deps.store.usage().free_bytes).then_some(reservation)
    }
}

impl Drop for PullReservation {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Returns the peers to ask for a chunk, in order. If all its `holders` are outside the local network, local peers are
/// tried first: one of them may have fetched the chunk meanwhile, which saves a second transfer over the slow link.
fn sources(deps: &RepairDeps, key: &Key, mut holders: Vec<PeerId>) -> Vec<PeerId> {
    let is_far = |peer: &PeerId| deps.transfer.is_far(*peer) || deps.locate.is_elsewhere(peer);
    holders.sort_by_cached_key(is_far);
    holders.truncate(MAX_SOURCES);
    if !holders.first().is_some_and(is_far) {
        return holders;
    }
    let mut near = deps.locate.ranked_cached(key, STAND_INS);
    near.retain(|peer| *peer != deps.locate.local() && !is_far(peer));
    near.truncate(MAX_SOURCES);
    [near, holders].concat()
}

/// Fetches a chunk, trying the known holders in `from` before a general fetch. `copies` is the chunk's wanted number of
/// copies.
async fn fetch_missing(deps: &RepairDeps, entry: ChunkRef, from: Vec<PeerId>, copies: u8) -> Option<Chunk> {
    // A download may have stored the chunk while this fetch was waiting for bandwidth.
    if let Ok(Some(chunk)) = deps.store.get(&entry.cid.hash).await {
        return Some(chunk);
    }
    for peer in sources(deps, &entry.key(), from) {
        if let Ok(Some(chunk)) = deps.transfer.fetch(peer, entry.cid).await {
            return Some(chunk);
        }
    }
    deps.fetch.begin(entry.cid, Vec::new(), copies.max(1)).entry_chunk(entry).await.ok()
}

/// Fetches and stores a chunk.
async fn pull(
    deps: RepairDeps,
    entry: ChunkRef,
    from: Vec<PeerId>,
    reservation: PullReservation,
    repaired: Arc<AtomicU64>,
) -> Option<RepairInput> {
    let (key, began) = (entry.key(), now());
    // An add or a download may have stored the chunk since this fetch was queued.
    if deps.references.holds(&entry).unwrap_or(false) {
        return Some(RepairInput::Pulled(key, PullOutcome::Stored));
    }
    let row = deps.references.row(&key).ok().flatten();
    let copies = row.as_ref().map_or(0, ReferenceRow::copies);
    let found = deps.transfer.in_bulk(entry.length.into(), fetch_missing(&deps, entry, from, copies)).await;
    let Some(chunk) = found else { return Some(RepairInput::Pulled(key, PullOutcome::Failed)) };
    let outcome = match deps.references.put(chunk).await {
        Ok(_) => PullOutcome::Stored,
        Err(StoreError::NoSpace { .. } | StoreError::ReadOnly) => PullOutcome::NoSpace,
        Err(error) => {
            tracing::warn!(%error, cid = %entry.cid, "fetched a missing chunk but could not store it");
            PullOutcome::Failed
        }
    };
    drop(reservation);
    // Pinned chunks are not throttled, because a user is waiting.
    if !row.is_some_and(|row| row.is_pinned()) {
        if outcome == PullOutcome::Stored {
            repaired.fetch_add(u64::from(entry.length), Ordering::Relaxed);
        }
        deps.transfer.throttle().pause_if_busy(now().saturating_duration_since(began)).await;
    }
    Some(RepairInput::Pulled(key, outcome))
}

/// Evicts local copies for which k closer peers have proved possession. A chunk is skipped if the peer view has changed
/// since the proofs, or if the chunk is no longer just a cached copy.
async fn evict(deps: RepairDeps, entries: Vec<ChunkRef>, proved: Option<Arc<ViewSnapshot>>) -> Option<RepairInput> {
    // A light machine's outbox is emptied by `replicate/outbox.rs` instead, which also takes unpublished writes into
    // account.
    if deps.store.is_outbox() {
        return None;
    }
    let (audit, guard) = (deps.audit.clone(), eviction_guard(proved, deps.locate.local()));
    let allowed = |key: &Key, copies: u8| guard(key, copies, audit.view());
    match deps.references.evict(&entries, allowed).await {
        Ok(0) => {}
        Ok(evicted) => tracing::debug!(chunks = evicted, "evicted cached copies that their holders proved"),
        Err(error) => tracing::warn!(%error, "cannot delete cached copies"),
    }
    Some(space_input(&deps))
}

/// Returns a predicate that allows an eviction only if the peer view is still `proved` (the view when the proofs were
/// obtained), and enough peers are closer to the key than this node to hold all wanted copies.
fn eviction_guard(
    proved: Option<Arc<ViewSnapshot>>,
    local: PeerId,
) -> impl Fn(&Key, u8, Option<Arc<ViewSnapshot>>) -> bool {
    let rank = proved.as_ref().map(|view| view.rank_of(&local));
    move |key, copies, now| {
        let same = now.zip(proved.as_ref()).is_some_and(|(now, then)| Arc::ptr_eq(&now, then));
        same && rank.as_ref().is_some_and(|rank| rank.nearer(key) >= usize::from(copies))
    }
}

async fn free(deps: RepairDeps, entries: Vec<ChunkRef>, grace: Duration) -> Option<RepairInput> {
    match deps.references.free(&entries, grace).await {
        Ok(0) => {}
        Ok(freed) => tracing::debug!(chunks = freed, "deleted unreferenced chunks"),
        Err(error) => tracing::warn!(%error, "cannot delete data that is no longer needed"),
    }
    None
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{HashCode, Multihash, placement::KeyedPeer, ranking::Ranking};

    use super::*;
    use crate::fixture::peer;

    /// A peer that joined or left since the proofs may have changed the replica set, so the proofs no longer count.
    #[test]
    fn eviction_needs_an_unchanged_view_and_enough_nearer_peers() {
        let all: Vec<PeerId> = (1..=5).map(peer).collect();
        let view = || {
            let ranking = Ranking::new(all.iter().copied().map(KeyedPeer::from));
            Arc::new(ViewSnapshot { ranking, max_copies: 4, full: BTreeSet::new(), may_spread: false })
        };
        let (proved, another) = (view(), view());
        let key = Key::from(&Multihash::of(HashCode::Blake3, b"a chunk"));
        let order = proved.ranking.nearest(&key, 5);
        let may_evict = eviction_guard(Some(proved.clone()), order[3]);
        assert!(may_evict(&key, 3, Some(proved.clone())));
        assert!(!may_evict(&key, 4, Some(proved.clone())), "the fourth copy is assigned to this node");
        assert!(!may_evict(&key, 3, Some(another)) && !may_evict(&key, 3, None), "the view changed");
        assert!(!eviction_guard(None, order[3])(&key, 3, Some(proved)));
    }
}
