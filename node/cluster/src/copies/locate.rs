//! Finds the k storing peers closest to a key by XOR distance.
//!
//! A peer reports whether it stores chunks, and whether it is full or draining, in the handshake of the transfer
//! protocol. [`p2p_protocol::locate::LocateTable`] holds these reports and `HandshakeScheduler` decides when to request
//! them; this module performs the handshakes.
//!
//! If every peer is known, the closest peers are computed locally. In a larger network a Kademlia lookup (`FIND_NODE`)
//! runs first, and the peers that it returns are dialled and exchange handshakes before they are ranked. One lookup
//! serves a whole region of the keyspace (`p2p_protocol::placement`), so it is not repeated for each chunk.

mod sites;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use p2p_node_net::{Network, PeerInfo, PeerTable};
use p2p_node_util::{
    boxed, lock,
    runner::{self, StateMachineIo, now},
    worker::{TaskGroup, WorkerHandle},
};
use p2p_protocol::{
    Key, Label, Multihash, PeerId,
    locate::{
        LocateTable,
        handshake_scheduler::{HandshakeInput, HandshakeRequest, HandshakeScheduler},
    },
    replication::PeerFlags,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::transfer::{PeerHandshake, TransferService};
use crate::peers::member_list::SharedMemberList;

/// Maximum wait for the first discovery round.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// At startup, online peers appear in quick succession. After this long without a new peer, the rest are assumed
/// offline (a guess: several round trips on most links).
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Timeout of a DHT lookup, and separately of the handshakes with the peers that it returns. After a timeout, the peers
/// known so far are ranked.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks of whether the local store has become full or has space again.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of concurrent dials to the peers that one DHT lookup returned.
const CONCURRENT_DIALS: usize = 8;
/// Maximum number of buffered handshakes from peers that are not yet known to belong to this network. Equals the limit
/// on concurrent connection handshakes.
const MAX_EARLY_HANDSHAKES: usize = 128;
/// How long a handshake from an unidentified peer stays buffered. This is longer than setting up a connection takes.
const EARLY_HANDSHAKE_TTL: Duration = Duration::from_secs(10);

/// Finds the storing peers closest to a chunk's key by XOR distance. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LocateService {
    shared: Arc<LocateInner>,
    settled: watch::Receiver<bool>,
    changes: watch::Receiver<u64>,
}

#[derive(Debug)]
struct LocateInner {
    network: Network,
    transfer: TransferService,
    started: Instant,
    table: Mutex<LocateTable>,
    /// Display names learnt in earlier runs or from other machines, used for peers that have not sent a handshake.
    remembered_labels: Mutex<BTreeMap<PeerId, Label>>,
    /// Serialises DHT lookups. Most chunks of a burst fall into the same few regions of the keyspace, and can reuse an
    /// earlier lookup's result.
    lookup_lock: tokio::sync::Mutex<()>,
    changes: watch::Sender<u64>,
}

impl LocateInner {
    fn notify_if(&self, changed: bool) {
        if changed {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Records a peer's handshake, received on the connection with this `epoch`.
    fn record_handshake(&self, peer: PeerId, epoch: u64, handshake: PeerHandshake) {
        let connected = self.network.peers().borrow().peers.get(&peer).is_some_and(|row| row.connected);
        let location = self.transfer.location_in(&handshake);
        let PeerHandshake { storing, full, failing, draining, indexes_all, label, .. } = handshake;
        let reported = PeerFlags { storing, full, failing, draining, indexes_all, location };
        let changed = lock(&self.table).on_handshake(now(), (peer, label), epoch, connected, reported);
        self.notify_if(changed);
    }

    /// Returns the connection epoch of `peer`, or `None` unless it is connected and advertises this network's transfer
    /// protocol. Unsolicited handshakes from other peers are not trusted.
    fn epoch(&self, peer: &PeerId) -> Option<u64> {
        let (table, protocol) = (self.network.peers(), self.transfer.protocol());
        let table = table.borrow();
        let is_usable = |row: &&Arc<PeerInfo>| row.connected && row.protocols.contains(protocol);
        table.peers.get(peer).filter(is_usable).map(|row| row.epoch)
    }

    /// Returns the connected peers that support the transfer protocol.
    fn connected_peers(&self) -> Vec<PeerId> {
        let (table, protocol) = (self.network.peers(), self.transfer.protocol());
        let table = table.borrow();
        let connected = table.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(protocol));
        connected.map(|(peer, _)| *peer).collect()
    }

    /// Runs a Kademlia lookup for the peers closest to `hash` and connects to them, unless all peers are known or an
    /// earlier lookup covers that region of the keyspace.
    async fn look_up(&self, hash: &Multihash) {
        if self.network.peers().borrow().complete {
            return;
        }
        let key = Key::from(hash);
        if lock(&self.table).covers(now(), &key) {
            return;
        }
        let _guard = self.lookup_lock.lock().await;
        if lock(&self.table).covers(now(), &key) {
            return;
        }
        let answer = match timeout(LOOKUP_TIMEOUT, self.network.closest_peers(hash.to_bytes().to_vec())).await {
            Ok(Ok(answer)) => answer,
            _ => Vec::new(),
        };
        let dials =
            futures::stream::iter(&answer).for_each_concurrent(CONCURRENT_DIALS, |peer| self.dial_and_greet(*peer));
        // A timeout is harmless: the worker that watches the peer table performs the handshake with peers that connect
        // later.
        let _ = timeout(LOOKUP_TIMEOUT, dials).await;
        lock(&self.table).on_lookup(now(), &key, &answer);
    }

    /// Dials `peer` and exchanges handshakes, unless it is connected and has already sent a handshake.
    async fn dial_and_greet(&self, peer: PeerId) {
        if peer == self.network.local() || lock(&self.table).is_connected(&peer) {
            return;
        }
        if self.network.dial_peer(peer).await.is_err() {
            return;
        }
        let epoch = |table: &PeerTable| table.peers.get(&peer).filter(|row| row.connected).map(|row| row.epoch);
        let mut table = self.network.peers();
        let epoch = match table.wait_for(|table| epoch(table).is_some()).await {
            Ok(table) => epoch(&table),
            Err(_) => None,
        };
        if let (Some(epoch), Ok(handshake)) = (epoch, self.transfer.handshake(peer).await) {
            self.record_handshake(peer, epoch, handshake);
        }
    }
}

/// Performs the I/O for `HandshakeScheduler`: watches the peer table and runs handshakes.
struct HandshakeDriver {
    shared: Arc<LocateInner>,
    peers: watch::Receiver<Arc<PeerTable>>,
    incoming: mpsc::Receiver<(PeerId, PeerHandshake)>,
    /// The latest handshake, with its arrival time, from each peer that is not yet known to belong to this network.
    early: Vec<(Instant, PeerId, PeerHandshake)>,
    /// Pending inputs for the scheduler, bounded by the number of buffered handshakes in `early`.
    inputs: VecDeque<HandshakeInput>,
    /// Handshakes in flight. The scheduler bounds their number.
    running: FuturesUnordered<BoxFuture<'static, HandshakeInput>>,
    settled: watch::Sender<bool>,
    worker: WorkerHandle,
}

impl HandshakeDriver {
    /// Handles an unsolicited handshake. It supersedes any buffered handshake from the same peer.
    fn on_handshake(&mut self, peer: PeerId, handshake: PeerHandshake) {
        self.forget_early(&peer);
        if let Some(epoch) = self.shared.epoch(&peer) {
            self.shared.record_handshake(peer, epoch, handshake);
            self.inputs.push_back(HandshakeInput::Received { peer, epoch });
        } else if self.early.len() < MAX_EARLY_HANDSHAKES {
            // If the buffer is full, the handshake is dropped and the scheduler requests a new one shortly afterwards.
            self.early.push((Instant::now(), peer, handshake));
        }
    }

    /// Drops a peer's buffered handshake, because a newer one has arrived.
    fn forget_early(&mut self, peer: &PeerId) {
        self.early.retain(|(_, other, _)| other != peer);
    }

    /// Applies the current peer table and returns it as an input for the handshake scheduler.
    fn on_peers_changed(&mut self) -> HandshakeInput {
        self.early.retain(|(reported, _, _)| reported.elapsed() < EARLY_HANDSHAKE_TTL);
        let known = |(_, peer, _): &mut (Instant, PeerId, PeerHandshake)| self.shared.epoch(peer).is_some();
        let known: Vec<_> = self.early.extract_if(.., known).collect();
        // `on_handshake` only queues its inputs, so the scheduler first receives the table that lists these peers as
        // connected.
        known.into_iter().for_each(|(_, peer, handshake)| self.on_handshake(peer, handshake));
        let table = self.peers.borrow_and_update().clone();
        let is_connected = |peer: &PeerId| table.peers.get(peer).is_some_and(|row| row.connected);
        let changed = lock(&self.shared.table).update_connected(now(), is_connected);
        self.shared.notify_if(changed);
        let protocol = self.shared.transfer.protocol();
        let connected = table.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(protocol));
        HandshakeInput::Peers {
            connected: connected.map(|(peer, row)| (*peer, row.epoch)).collect(),
            discovered: table.discovered,
        }
    }
}

impl StateMachineIo<HandshakeScheduler> for HandshakeDriver {
    fn execute(&mut self, HandshakeRequest { peer, epoch, refresh }: HandshakeRequest) {
        let shared = self.shared.clone();
        let handshake = async move {
            let reported =
                if refresh { shared.transfer.refresh(peer).await } else { shared.transfer.handshake(peer).await };
            match reported {
                Ok(handshake) => {
                    shared.record_handshake(peer, epoch, handshake);
                    HandshakeInput::Greeted { peer, epoch }
                }
                Err(error) => {
                    tracing::debug!(%peer, %error, "a peer could not be greeted");
                    HandshakeInput::Failed { peer, epoch }
                }
            }
        };
        self.running.push(handshake.boxed());
    }

    async fn next_input(&mut self) -> Option<HandshakeInput> {
        loop {
            if let Some(input) = self.inputs.pop_front() {
                return Some(input);
            }
            tokio::select! {
                changed = self.peers.changed() => return changed.is_ok().then(|| self.on_peers_changed()),
                Some(answer) = self.running.next() => {
                    // The request was sent after the peer was identified, so its reply is newer than any buffered
                    // handshake.
                    if let HandshakeInput::Greeted { peer, .. } = &answer {
                        self.forget_early(&peer.clone());
                    }
                    return Some(answer);
                }
                Some((peer, handshake)) = self.incoming.recv() => self.on_handshake(peer, handshake),
            }
        }
    }

    fn on_idle(&mut self, machine: &HandshakeScheduler) {
        self.settled.send_if_modified(|settled| std::mem::replace(settled, machine.is_settled()) != *settled);
        let (connected, greeted) = machine.counts();
        if connected == greeted {
            self.worker.idle();
        } else {
            self.worker.working(greeted as u64, Some(connected as u64));
        }
    }
}

/// Sends this node's handshake to its connected peers whenever the state reported in it changes.
async fn announce_changes(shared: Arc<LocateInner>, _worker: WorkerHandle) {
    let transfer = &shared.transfer;
    let mut announced = None;
    loop {
        let reported = Some(transfer.handshake_revision());
        if announced != reported {
            transfer.announce(shared.connected_peers()).await;
            announced = reported;
            // Announcements are limited to one per second, however often the state changes.
            sleep(Duration::from_secs(1)).await;
        }
        let _ = timeout(FULL_CHECK_INTERVAL, transfer.presence_changed()).await;
    }
}

impl LocateService {
    /// Starts the service, which watches the peer table and exchanges handshakes with each peer that supports the
    /// transfer protocol.
    pub fn start(network: Network, transfer: TransferService, storing: bool, workers: &TaskGroup) -> Self {
        let (settled, settled_seen) = watch::channel(false);
        let (changes, changes_seen) = watch::channel(0);
        let mut peers = network.peers();
        peers.mark_changed();
        let table = Mutex::new(LocateTable::new(network.local(), storing).at(transfer.own_handshake().location));
        let (started, lookup_lock) = (Instant::now(), tokio::sync::Mutex::default());
        let incoming = transfer.subscribe_handshakes();
        let shared = Arc::new(LocateInner {
            network,
            transfer,
            started,
            table,
            remembered_labels: Mutex::default(),
            lookup_lock,
            changes,
        });
        let (world, announcer) = (shared.clone(), shared.clone());
        workers.spawn("greeting", |worker| {
            let (early, inputs, running) = (Vec::new(), VecDeque::new(), FuturesUnordered::new());
            let handshake_scheduler = HandshakeScheduler::new(world.network.local());
            runner::run(
                handshake_scheduler,
                HandshakeDriver { shared: world, peers, incoming, early, inputs, running, settled, worker },
            )
        });
        workers.spawn("telling of itself", |worker| announce_changes(announcer, worker));
        Self { shared, settled: settled_seen, changes: changes_seen }
    }

    /// Returns this node's peer id.
    pub fn local(&self) -> PeerId {
        self.shared.network.local()
    }

    /// Returns up to `limit` connected storing peers that can accept the chunk, closest to `hash` first.
    ///
    /// Only peers that have sent a handshake are included, plus this node if it stores chunks. If not all peers are
    /// known, a Kademlia lookup runs first, unless a cached lookup covers the key.
    pub async fn ranked(&self, hash: &Multihash, limit: usize) -> Vec<PeerId> {
        self.shared.look_up(hash).await;
        let ranking = lock(&self.shared.table).ranking();
        ranking.nearest(&Key::from(hash), limit)
    }

    /// Returns the `limit` known peers closest to `key` that can accept a chunk, without a DHT lookup.
    pub fn ranked_cached(&self, key: &Key, limit: usize) -> Vec<PeerId> {
        lock(&self.shared.table).ranking().nearest(key, limit)
    }

    /// Returns the peers that may store a chunk with `wanted` copies, closest first: the `wanted` closest peers,
    /// followed by the substitutes to try if those refuse or fail.
    pub async fn candidates(&self, hash: &Multihash, wanted: u8) -> Vec<PeerId> {
        self.shared.look_up(hash).await;
        self.candidates_cached(&Key::from(hash), wanted.into())
    }

    /// Like [`candidates`](Self::candidates), without a lookup.
    pub fn candidates_cached(&self, key: &Key, wanted: usize) -> Vec<PeerId> {
        let own = PeerFlags { indexes_all: self.shared.transfer.indexes_all(), ..PeerFlags::default() };
        lock(&self.shared.table).candidates(key, wanted.max(1), own)
    }

    /// Like [`sources`](Self::sources), but returns `None` unless discovery has finished and all peers are known.
    pub fn try_sources(&self, hash: &Multihash, limit: usize) -> Option<Vec<PeerId>> {
        let known = *self.settled.borrow() && self.shared.network.peers().borrow().complete;
        known.then(|| lock(&self.shared.table).read_order(&Key::from(hash), limit))
    }

    /// Like [`sources`](Self::sources), but at startup waits only until new peers stop appearing. An offline machine
    /// prolongs discovery, and a read need not wait for it.
    pub async fn first_sources(&self, hash: &Multihash, limit: usize) -> Vec<PeerId> {
        let mut changes = self.changes();
        let pause = async {
            // The sender lives as long as `self`.
            while self.reachable() == 0 && changes.changed().await.is_ok() {}
            while timeout(QUIET_PERIOD, changes.changed()).await.is_ok() {}
        };
        tokio::select! {
            biased;
            () = self.discovered() => self.sources(hash, limit).await,
            () = pause => lock(&self.shared.table).read_order(&Key::from(hash), limit),
        }
    }

    /// Like [`ranked`](Self::ranked), but for reading: it includes peers that are draining, and puts likely holders
    /// first.
    pub async fn sources(&self, hash: &Multihash, limit: usize) -> Vec<PeerId> {
        self.shared.look_up(hash).await;
        lock(&self.shared.table).read_order(&Key::from(hash), limit)
    }

    /// Sets whether this node is draining and accepts no more chunks, and notifies its peers.
    pub fn set_draining(&self, draining: bool) {
        self.shared.transfer.set_draining(draining);
        let changed = lock(&self.shared.table).set_draining(draining);
        self.shared.notify_if(changed);
    }

    /// Excludes the locked-out machines from the storing peers.
    pub(crate) fn exclude(&self, excluded: BTreeSet<PeerId>) {
        let changed = lock(&self.shared.table).exclude(excluded);
        self.shared.notify_if(changed);
    }

    /// Applies the current member list: forgets the machines that have left the network, and drops the labels of
    /// peers that the list does not know.
    pub(crate) fn follow_member_list(&self, member_list: &SharedMemberList) {
        let member_list = member_list.current().clone();
        let retired = member_list.retired();
        let changed = lock(&self.shared.table).forget(|peer| retired.contains(peer));
        self.shared.notify_if(changed);
        let mut labels = lock(&self.shared.remembered_labels);
        labels.retain(|peer, _| member_list.get(peer).is_some() || member_list.is_given_up(peer));
        for note in member_list.notes().map(|signed| signed.note()).filter(|note| !note.label.is_empty()) {
            labels.entry(note.machine).or_insert_with(|| note.label.clone());
        }
    }

    /// Returns the connected peers of this network, including peers that store no chunks or have not sent a handshake.
    pub fn connected(&self) -> Vec<PeerId> {
        self.shared.connected_peers()
    }

    /// Returns the label (the machine's display name) of a peer or of this node, if known.
    pub fn label(&self, peer: &PeerId) -> Option<Label> {
        if *peer == self.local() {
            return Some(self.shared.transfer.own_label()).filter(|label| !label.is_empty());
        }
        lock(&self.shared.table).label(peer).or_else(|| lock(&self.shared.remembered_labels).get(peer).cloned())
    }

    /// Returns the peers with this label, possibly including this node.
    pub fn peers_with_label(&self, label: &str) -> Vec<PeerId> {
        let mut peers = lock(&self.shared.table).peers_with_label(label);
        peers.push(self.local());
        peers.extend(lock(&self.shared.remembered_labels).keys());
        peers.retain(|peer| self.label(peer).is_some_and(|own| own.as_str() == label));
        peers.sort_unstable();
        peers.dedup();
        peers
    }

    /// Formats a peer for messages to the user: its label, its label and id if several peers share the label, or its id
    /// if it has no label.
    pub fn display_name(&self, peer: &PeerId) -> String {
        match self.label(peer) {
            Some(label) if self.peers_with_label(label.as_str()) == [*peer] => label.to_string(),
            Some(label) => format!("{label} ({peer})"),
            None => peer.to_string(),
        }
    }

    /// Returns why a peer is not connected, as words that follow its name.
    pub fn describe_absence(&self, peer: &PeerId) -> String {
        match self.shared.network.peers().borrow().incompatible.get(peer) {
            Some(other) => format!("runs p2p-node {}", other.version),
            None => "is offline".to_owned(),
        }
    }

    /// Adds peer labels that were not learnt from handshakes. The caller must bound their number.
    pub fn restore_labels(&self, labels: BTreeMap<PeerId, Label>) {
        lock(&self.shared.remembered_labels).extend(labels);
    }

    /// Asks all reachable storing peers for their free space, and returns the total in bytes, including this node's if
    /// it stores chunks.
    #[boxed]
    pub async fn free_bytes(&self) -> u64 {
        let transfer = &self.shared.transfer;
        let connected = self.storing().into_iter().filter(|(_, connected, _)| *connected);
        let asked = connected.map(|(peer, ..)| timeout(LOOKUP_TIMEOUT, transfer.refresh(peer)));
        let handshakes = join_all(asked).await.into_iter().flatten().flatten();
        let storing = handshakes.chain([transfer.own_handshake()]).filter(|handshake| handshake.storing);
        storing.map(|handshake| handshake.free_bytes).fold(0, u64::saturating_add)
    }

    /// Returns the number of connected storing peers, excluding this node.
    pub fn reachable(&self) -> usize {
        lock(&self.shared.table).reachable()
    }

    /// Returns the number of storing peers seen within the last hour, reachable or not, including this node if it
    /// stores chunks.
    pub fn seen(&self) -> usize {
        lock(&self.shared.table).recent_count(now())
    }

    /// Returns the storing peers that were seen within the last hour but are unreachable now.
    pub fn missing(&self) -> Vec<PeerId> {
        lock(&self.shared.table).missing(now())
    }

    /// Returns all known storing peers, including draining peers, with whether each is connected and its reported
    /// status.
    pub fn storing(&self) -> Vec<(PeerId, bool, PeerFlags)> {
        lock(&self.shared.table).all_storing().collect()
    }

    /// Returns the storing peers that this run saw within the last hour, with the time since each was last seen.
    pub fn last_seen(&self) -> BTreeMap<PeerId, Duration> {
        lock(&self.shared.table).recently_greeted(now())
    }

    /// Returns the peers whose last handshake reported that they store no chunks or are draining.
    pub fn not_storing(&self) -> std::collections::BTreeSet<PeerId> {
        lock(&self.shared.table).not_storing()
    }

    /// Restores storing peers from an earlier run, each with the time since it was last seen. A peer counts as
    /// [`seen`](Self::seen) until that time reaches an hour.
    pub fn restore_peers(&self, storing: impl IntoIterator<Item = (PeerId, Duration)>) {
        lock(&self.shared.table).restore(now(), storing);
    }

    /// Waits until the first discovery round and the handshakes with its peers have finished. Waits at most 10 s, and
    /// never beyond 20 s after startup.
    pub async fn discovered(&self) {
        let mut settled = self.settled.clone();
        let until = (Instant::now() + DISCOVERY_TIMEOUT).min(self.shared.started + 2 * DISCOVERY_TIMEOUT);
        // After a timeout the caller proceeds with the peers known so far.
        let _ = timeout_at(until, settled.wait_for(|settled| *settled)).await;
    }

    /// Returns a counter that changes when a storing peer connects, disconnects or reports a new status.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }
}

#[cfg(test)]
mod tests;
