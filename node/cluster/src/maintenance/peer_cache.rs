//! Saves the peers seen in this run, so that the next start can dial them.
//!
//! It also records which peers store chunks: a storing peer seen within the last hour still counts as one after a
//! restart. The data is in the index tree `peers`; if it is lost, the node only needs a bootstrap address again. Only
//! identified members are saved, and only while they are on the member list.
//!
//! After the daemon is killed, it does not know exactly when it last saw the peers that were still connected. It then
//! underestimates how long a storing peer has been offline by up to `REST_INTERVAL` (six hours).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use libp2p::{Multiaddr, PeerId};
use p2p_node_net::{Network, PeerInfo, PeerTable, address};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{boxed, rest::REST_INTERVAL, worker::WorkerHandle};
use p2p_protocol::{addresses::PEER_CACHE_BUDGET, locate::SEEN_WINDOW};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    copies::locate::LocateService,
    peers::{clock_check::unix_seconds, member_list::SharedMemberList},
};

const TREE: &str = "peers";
/// Delay between writes, so that a burst of table changes needs only one.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// Interval at which the list of storing members is sent to discovery again, even if it is unchanged.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct PeerCacheRow {
    addresses: Vec<Multiaddr>,
    met_unix_seconds: u64,
    /// Whether the peer was still connected when this row was written. It may then have been seen for up to
    /// [`REST_INTERVAL`] longer than the row says.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    stayed_connected: bool,
    /// The network in which it was a storing peer, if any.
    #[serde(default)]
    stores_in: Option<String>,
    /// When it was first seen as a storing peer.
    #[serde(default)]
    stores_since_unix_seconds: Option<u64>,
    /// The machine's label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    label: Option<String>,
}

impl PeerCacheRow {
    /// Returns when it was first seen as a storing peer of `network`.
    fn storing_since(&self, network: &str) -> Option<u64> {
        self.stores_since_unix_seconds.filter(|_| self.stores_in.as_deref() == Some(network))
    }
}

/// A peer saved by an earlier run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CachedPeer {
    /// The peer's id.
    pub peer: PeerId,
    /// Its last known addresses.
    pub addresses: Vec<Multiaddr>,
    /// How long ago it was last seen.
    pub last_seen_ago: Duration,
    /// The shortest time that may have passed since the peer was last seen, if it was then a storing peer of this
    /// network. After a crash the exact time is unknown, and waiting for a peer costs less than re-replicating its
    /// chunks.
    pub last_storing_ago: Option<Duration>,
    /// How long ago it was first seen as a storing peer.
    pub first_storing_ago: Option<Duration>,
    /// The machine's label.
    pub label: Option<String>,
}

/// Loads the saved peers, most recently seen first.
pub fn load(store: &Store, network: &str) -> Result<Vec<CachedPeer>, StoreError> {
    let now = unix_seconds();
    let ago = |seconds: u64| Duration::from_secs(now.saturating_sub(seconds));
    let mut known = Vec::new();
    for (key, value) in store.meta(TREE)? {
        if let Ok(peer) = PeerId::from_bytes(&key)
            && let Ok(row) = serde_json::from_slice::<PeerCacheRow>(&value)
        {
            let last_seen_ago = ago(row.met_unix_seconds);
            let uncertainty = if row.stayed_connected { REST_INTERVAL } else { Duration::ZERO };
            known.push(CachedPeer {
                peer,
                last_seen_ago,
                last_storing_ago: (row.stores_in.as_deref() == Some(network))
                    .then_some(last_seen_ago.saturating_sub(uncertainty)),
                first_storing_ago: row.storing_since(network).map(ago),
                addresses: row.addresses,
                label: row.label,
            });
        }
    }
    known.sort_by_key(|known| known.last_seen_ago);
    Ok(known)
}

/// Adds the peers saved by earlier runs to the member list.
pub fn fill_member_list(member_list: &SharedMemberList, saved: &[CachedPeer]) {
    let now = member_list.now();
    for known in saved {
        let seen = now.saturating_sub(known.last_seen_ago.as_secs());
        member_list.lock().on_handshake(now, known.peer, seen, known.last_storing_ago.is_some());
    }
}

/// Updates the member list with the latest transfer handshakes, and returns the machines that are on it.
fn update_member_list(shared: &SharedMemberList, locate: &LocateService) -> BTreeSet<PeerId> {
    let storing = locate.last_seen();
    let not_storing = locate.not_storing();
    let now = shared.now();
    let mut member_list = shared.current();
    for (peer, ago) in storing {
        // `ago` is measured on a clock that stops while this machine is suspended. It is therefore used only for a peer
        // whose connection the member list has never observed.
        let seen = if member_list.get(&peer).is_some() { 0 } else { now.saturating_sub(ago.as_secs()) };
        member_list.on_handshake(now, peer, seen, true);
    }
    for peer in not_storing {
        if member_list.get(&peer).is_some() {
            member_list.on_handshake(now, peer, 0, false);
        }
    }
    member_list.expire(now);
    member_list.entries().map(|(peer, _)| *peer).collect()
}

/// The last saved addresses, storing flag and label of each peer, to detect changes.
type SavedPeerStates = BTreeMap<PeerId, (Vec<Multiaddr>, bool, Option<String>)>;

/// Saves peers as the table changes, until the network stops. The first peer is saved immediately, in case the node is
/// killed early. Also keeps the storing members dialled.
#[boxed]
pub async fn run(
    network: Network,
    store: Store,
    locate: LocateService,
    member_list: Arc<SharedMemberList>,
    name: String,
    saved: Vec<CachedPeer>,
    worker: WorkerHandle,
) {
    let mut addresses: BTreeMap<_, _> = saved.into_iter().map(|known| (known.peer, known.addresses)).collect();
    let mut dialled = Vec::new();
    let mut news = member_list.changes();
    let (mut table, mut storing) = (network.peers(), locate.changes());
    let mut written = SavedPeerStates::new();
    let mut next_refresh = Instant::now() + REFRESH_INTERVAL;
    let mut rewritten_at = Instant::now();
    table.mark_changed();
    loop {
        worker.waiting(next_refresh);
        let mut is_refresh = false;
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            changed = storing.changed() => if changed.is_err() { return },
            Ok(()) = news.changed() => {}
            () = sleep_until(next_refresh) => {
                next_refresh = Instant::now() + REFRESH_INTERVAL;
                if rewritten_at.elapsed() >= REST_INTERVAL {
                    rewritten_at = Instant::now();
                    written.clear();
                }
                is_refresh = true;
            }
        }
        // All steps of this round use one snapshot of the peer table. A change during the round triggers another round.
        let peers = Arc::clone(&table.borrow_and_update());
        let known = update_member_list(&member_list, &locate);
        for (peer, row) in peers.peers.iter().filter(|(peer, row)| known.contains(peer) && !row.addresses.is_empty()) {
            addresses.insert(*peer, row.addresses.clone());
        }
        let dropped = Vec::from_iter(addresses.extract_if(.., |peer, _| !known.contains(peer)).map(|(peer, _)| peer));
        written.retain(|peer, _| known.contains(peer));
        if !dropped.is_empty() {
            member_list.notify();
        }
        let with_addresses = |peer| (peer, addresses.get(&peer).cloned().unwrap_or_default());
        let members = Vec::from_iter(member_list.lock().dialled().map(with_addresses));
        // Discovery forgets banned peers and wrong addresses, so the list is resent periodically even if it is
        // unchanged.
        if members != dialled || is_refresh {
            dialled = members;
            network.keep_dialling(dialled.clone()).await;
        }
        let handshakes = PeerHandshakes::of(&peers, &locate);
        let Some(done) = write_now(peers, dropped, &store, handshakes, &name, std::mem::take(&mut written)).await
        else {
            return;
        };
        written = done;
        if !written.is_empty() {
            // Only a connected storing peer that is not saved yet counts as new. A peer that has already disconnected
            // can wait for the next write.
            let is_new = |(peer, ago): (&PeerId, &Duration)| {
                ago.is_zero() && !written.get(peer).is_some_and(|(_, stores, _)| *stores)
            };
            // The receiver is cloned, so that the outer loop still sees changes that arrive during the delay.
            let mut storing = storing.clone();
            let new_storing_peer =
                async { while storing.changed().await.is_ok() && !locate.last_seen().iter().any(is_new) {} };
            // Only a new storing peer cuts the delay short. If it were not saved, a restarted node would fetch the
            // chunks assigned to that peer.
            let _ = timeout(DEBOUNCE, new_storing_peer).await;
        }
    }
}

/// Saves the current peers at shutdown.
#[boxed]
pub async fn finish(network: &Network, store: &Store, locate: &LocateService, name: &str) {
    // The write fails only on a panic, which would lose just a few peers.
    let peers = Arc::clone(&network.peers().borrow());
    let handshakes = PeerHandshakes { is_stopping: true, ..PeerHandshakes::of(&peers, locate) };
    let _ = write_now(peers, Vec::new(), store, handshakes, name, SavedPeerStates::new()).await;
}

/// Parses a row, and returns the network in which its peer was a storing peer.
pub fn network_of(row: &[u8]) -> Option<String> {
    serde_json::from_slice::<PeerCacheRow>(row).ok()?.stores_in
}

/// Restores a peer's row from an earlier index.
pub fn restore(store: &Store, peer: &[u8], row: &[u8]) -> Result<(), StoreError> {
    store.set_meta(TREE, peer, row)
}

/// Deletes all saved peers, after a change of network.
pub fn clear(store: &Store) -> Result<(), StoreError> {
    store.meta(TREE)?.iter().try_for_each(|(peer, _)| store.remove_meta(TREE, peer))
}

/// Saves the peers and syncs them to disk. Otherwise a node killed early would restart knowing too few peers, and fetch
/// chunks that are assigned to the others.
async fn write_now(
    now: Arc<PeerTable>,
    dropped: Vec<PeerId>,
    store: &Store,
    handshakes: PeerHandshakes,
    name: &str,
    written: SavedPeerStates,
) -> Option<SavedPeerStates> {
    let name = name.to_owned();
    // sled may block on the disk, so the write runs on a blocking thread.
    let writing = store.clone();
    let step = move || {
        for peer in dropped {
            let _dropped_after_the_next_start = writing.remove_meta(TREE, &peer.to_bytes());
        }
        let mut dirty = false;
        let written = write(&writing, &now, &handshakes, &name, written, &mut dirty);
        (written, dirty)
    };
    let (written, dirty) = tokio::task::spawn_blocking(step).await.ok()?;
    if dirty && let Err(error) = store.key_table().flush().await {
        tracing::debug!(%error, "cannot sync the peer cache");
    }
    Some(written)
}

/// What peers have reported about themselves in the transfer handshake.
#[derive(Default)]
struct PeerHandshakes {
    /// The storing peers, each with the time since it was last seen.
    storing: BTreeMap<PeerId, Duration>,
    not_storing: BTreeSet<PeerId>,
    labels: BTreeMap<PeerId, String>,
    /// Whether this node is shutting down and about to close all connections.
    is_stopping: bool,
}

impl PeerHandshakes {
    fn of(table: &PeerTable, locate: &LocateService) -> Self {
        let labels = table.peers.keys().filter_map(|peer| Some((*peer, locate.label(peer)?.as_str().to_owned())));
        Self {
            storing: locate.last_seen(),
            not_storing: locate.not_storing(),
            labels: labels.collect(),
            is_stopping: false,
        }
    }
}

fn write(
    store: &Store,
    table: &PeerTable,
    PeerHandshakes { storing, not_storing, labels, is_stopping }: &PeerHandshakes,
    name: &str,
    mut written: SavedPeerStates,
    dirty: &mut bool,
) -> SavedPeerStates {
    let before = store.meta(TREE).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the list of known machines");
        Vec::new()
    });
    let parse = |(peer, value): (Bytes, Bytes)| Some((peer, serde_json::from_slice(&value).ok()?));
    let before: BTreeMap<Bytes, PeerCacheRow> = before.into_iter().filter_map(parse).collect();
    let is_present = |(peer, state): &(&PeerId, &Arc<PeerInfo>)| state.connected || storing.contains_key(peer);
    for (peer, state) in table.peers.iter().filter(is_present) {
        let saved = before.get(&peer.to_bytes()[..]);
        // The monotonic clock stops during a suspend, so a peer can look recent after this machine has slept for days.
        // The saved wall-clock time is used instead.
        let silent_seconds = saved.map_or(0, |saved| unix_seconds().saturating_sub(saved.met_unix_seconds));
        if !state.connected && silent_seconds > SEEN_WINDOW.as_secs() {
            continue;
        }
        let mut addresses: Vec<Multiaddr> = address::within_budget(state.addresses.iter().cloned(), PEER_CACHE_BUDGET);
        // Sorting keeps a reordering from counting as a change.
        addresses.sort_by_key(ToString::to_string);
        let stored = storing.get(peer);
        // A connection may close before its transfer handshake. The saved row is then kept, so that a storing peer is
        // not recorded as a light machine.
        let has_greeted = stored.is_some() || not_storing.contains(peer);
        if !has_greeted && saved.is_some_and(|saved| saved.stores_in.as_deref() == Some(name)) {
            continue;
        }
        let now = (addresses, stored.is_some(), labels.get(peer).cloned());
        if now.0.is_empty() || written.get(peer) == Some(&now) {
            continue;
        }
        let remembered = PeerCacheRow {
            addresses: now.0.clone(),
            met_unix_seconds: unix_seconds().saturating_sub(stored.map_or(0, Duration::as_secs)),
            stayed_connected: state.connected && !is_stopping,
            stores_in: now.1.then(|| name.to_owned()),
            stores_since_unix_seconds: now
                .1
                .then(|| saved.and_then(|saved| saved.storing_since(name)).unwrap_or_else(unix_seconds)),
            label: now.2.clone(),
        };
        let Ok(value) = serde_json::to_vec(&remembered) else { continue };
        match store.set_meta(TREE, &peer.to_bytes(), &value) {
            Ok(()) => {
                written.insert(*peer, now);
                *dirty = true;
            }
            Err(error) => tracing::warn!(%peer, %error, "cannot save a machine's addresses"),
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use p2p_node_net::{Liveness, PeerSource};

    use super::*;

    /// Returns a table with one peer on `port`.
    fn table(peer: PeerId, port: u16) -> PeerTable {
        let row = PeerInfo {
            local: false,
            connected: true,
            relayed: false,
            addresses: vec![format!("/ip4/127.0.0.1/tcp/{port}").parse().expect("an address")],
            protocols: Vec::new(),
            agent: None,
            source: PeerSource::Incoming,
            epoch: 1,
            liveness: Liveness::default(),
        };
        PeerTable { peers: [(peer, Arc::new(row))].into(), ..PeerTable::default() }
    }

    #[test]
    fn after_a_crash_a_connected_peer_counts_as_recent() {
        const AGE: Duration = Duration::from_secs(4 * 3600);
        for is_stopping in [false, true] {
            let store = Store::in_memory(1 << 20);
            let peer = PeerId::random();
            let handshakes = PeerHandshakes { storing: [(peer, AGE)].into(), is_stopping, ..PeerHandshakes::default() };
            write(&store, &table(peer, 1), &handshakes, "a", SavedPeerStates::new(), &mut false);
            let known = load(&store, "a").expect("it reads").remove(0);
            assert!(known.last_seen_ago >= AGE, "{known:?}");
            assert_eq!(known.last_storing_ago.expect("it stores") >= SEEN_WINDOW, is_stopping, "{known:?}");
        }
    }

    #[test]
    fn storing_since_survives_an_update() {
        let (store, peer) = (Store::in_memory(1 << 20), PeerId::random());
        let storing = BTreeMap::from([(peer, Duration::ZERO)]);
        let met = |port, name: &str| {
            let labels = BTreeMap::from([(peer, "nas".to_owned())]);
            let handshakes = PeerHandshakes { storing: storing.clone(), labels, ..PeerHandshakes::default() };
            write(&store, &table(peer, port), &handshakes, name, SavedPeerStates::new(), &mut false);
        };
        met(1, "a");
        let first = load(&store, "a").expect("it reads").remove(0);
        assert!(first.first_storing_ago.is_some_and(|ago| ago < Duration::from_secs(60)), "{first:?}");
        assert_eq!(first.label.as_deref(), Some("nas"));
        // The row is backdated by two days.
        let value = store.meta(TREE).expect("it reads").remove(0).1;
        let mut value: serde_json::Value = serde_json::from_slice(&value).expect("JSON");
        value["stores_since_unix_seconds"] = (unix_seconds() - 2 * 86_400).into();
        store.set_meta(TREE, &peer.to_bytes(), value.to_string().as_bytes()).expect("it writes");
        met(2, "a");
        let again = load(&store, "a").expect("it reads").remove(0);
        assert_ne!(again.addresses, first.addresses);
        assert!(again.first_storing_ago.is_some_and(|ago| ago >= Duration::from_secs(2 * 86_400)), "{again:?}");
        assert_eq!(load(&store, "b").expect("it reads").remove(0).first_storing_ago, None, "of another network");
        met(3, "b");
        let other = load(&store, "b").expect("it reads").remove(0);
        assert!(other.first_storing_ago.is_some_and(|ago| ago < Duration::from_secs(60)), "{other:?}");
    }
}
