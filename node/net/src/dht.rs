//! Runs Kademlia lookups for the closest peers and for provider records, and maintains the routing table (Maymounkov
//! and Mazières, 2002; libp2p kad-dht spec).
//!
//! A closest-peers lookup never returns this node. If this node knows every peer of the network, the lookup is answered
//! locally, without any query, unless it is traced.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
};

use libp2p::{
    Multiaddr, PeerId,
    kad::{self, QueryId, QueryResult, RecordKey},
};
use p2p_protocol::{addresses::ROUTING_BUDGET, reachability::is_global};

use super::{
    MAX_CLOSEST_PEERS, NetError, NetReply, TracedLookup, address, kademlia::KadBehaviour, providers::ProviderStore,
};

/// Maximum concurrent lookups. Each holds a few KiB and queries about twenty peers (a guess).
const MAX_LOOKUPS: usize = 256;
/// Maximum peers from one subnet (IPv4 /24, IPv6 /48) in a k-bucket of 64 entries. An attacker can generate peer ids
/// freely but rarely controls many subnets, and so cannot fill the buckets. A full-mesh network on a single subnet
/// stays below this limit.
const MAX_PER_SUBNET: usize = 48;
/// Maximum providers returned per key.
const MAX_PROVIDERS: usize = 64;

pub(super) type Kademlia = kad::Behaviour<ProviderStore>;

#[derive(Debug)]
enum DhtQuery {
    Closest(NetReply<Vec<PeerId>>),
    Traced(NetReply<TracedLookup>),
    Provide(NetReply<()>),
    Providers {
        found: BTreeSet<PeerId>,
        reply: NetReply<Vec<PeerId>>,
    },
    /// A lookup started by the discovery state machine to find more peers. No caller waits for its result.
    Discovery,
}

/// The information from a Kademlia event that is passed to the discovery state machine.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LookupProgress {
    /// Peers found, with their addresses.
    pub peers: Vec<(PeerId, Vec<Multiaddr>)>,
    /// Whether a discovery lookup has finished.
    pub discovery_done: bool,
}

/// The Kademlia lookups in flight.
#[derive(Debug)]
pub(super) struct Dht {
    local: PeerId,
    lookups: HashMap<QueryId, DhtQuery>,
}

impl Dht {
    /// Creates an empty set of lookups.
    pub fn new(local: PeerId) -> Self {
        Self { local, lookups: HashMap::new() }
    }

    /// Finds the peers closest to SHA-256(`preimage`) by XOR distance. If this node knows the whole network,
    /// `all_peers` lists it, and the result is computed locally.
    pub fn closest(
        &mut self,
        kad: &mut Kademlia,
        preimage: Vec<u8>,
        all_peers: Option<Vec<PeerId>>,
        reply: NetReply<Vec<PeerId>>,
    ) {
        if let Some(peers) = all_peers {
            let target = kad::KBucketKey::new(preimage);
            let mut ranked: Vec<_> =
                peers.into_iter().map(|peer| (kad::KBucketKey::from(peer).distance(&target), peer)).collect();
            ranked.sort_unstable();
            let _ = reply.send(Ok(ranked.into_iter().take(MAX_CLOSEST_PEERS).map(|(_, peer)| peer).collect()));
        } else if let Some(reply) = self.check_capacity(reply) {
            let id = kad.get_closest_peers(preimage);
            self.lookups.insert(id, DhtQuery::Closest(reply));
        }
    }

    /// Like [`closest`](Self::closest), but always queries the network, and also reports whom it has asked.
    pub fn trace(&mut self, kad: &mut KadBehaviour, preimage: Vec<u8>, reply: NetReply<TracedLookup>) {
        if let Some(reply) = self.check_capacity(reply) {
            self.lookups.insert(kad.start_traced(preimage), DhtQuery::Traced(reply));
        }
    }

    /// Lists the peers in the routing table.
    pub fn routing_table(kad: &mut Kademlia) -> Vec<PeerId> {
        let mut peers = Vec::new();
        for bucket in kad.kbuckets() {
            peers.extend(bucket.iter().map(|entry| *entry.node.key.preimage()));
        }
        peers
    }

    /// Announces this node as a provider of `key`.
    pub fn provide(&mut self, kad: &mut Kademlia, key: &[u8], reply: NetReply<()>) {
        let Some(reply) = self.check_capacity(reply) else { return };
        match kad.start_providing(RecordKey::new(&key)) {
            Ok(id) => {
                self.lookups.insert(id, DhtQuery::Provide(reply));
            }
            Err(error) => {
                let _ = reply.send(Err(NetError::unreachable("the DHT", error)));
            }
        }
    }

    /// Looks up the providers of a key.
    pub fn providers(&mut self, kad: &mut Kademlia, key: &[u8], reply: NetReply<Vec<PeerId>>) {
        if let Some(reply) = self.check_capacity(reply) {
            let id = kad.get_providers(RecordKey::new(&key));
            self.lookups.insert(id, DhtQuery::Providers { found: BTreeSet::new(), reply });
        }
    }

    /// Starts a closest-peers lookup for `target` on behalf of the discovery state machine.
    pub fn discover(&mut self, kad: &mut Kademlia, target: Vec<u8>) {
        let id = kad.get_closest_peers(target);
        self.lookups.insert(id, DhtQuery::Discovery);
    }

    fn check_capacity<T>(&self, reply: NetReply<T>) -> Option<NetReply<T>> {
        if self.lookups.len() < MAX_LOOKUPS {
            return Some(reply);
        }
        let _ = reply.send(Err(NetError::unreachable("the DHT", "too many lookups are in progress")));
        None
    }

    /// Handles a Kademlia event.
    pub fn on_event(&mut self, kad: &mut KadBehaviour, event: kad::Event) -> LookupProgress {
        let mut found = LookupProgress::default();
        let kad::Event::OutboundQueryProgressed { id, result, step, .. } = event else { return found };
        match result {
            QueryResult::GetClosestPeers(result) => {
                let peers = match result {
                    Ok(done) => done.peers,
                    // A lookup that timed out still returns the peers that it has found.
                    Err(kad::GetClosestPeersError::Timeout { peers, .. }) => peers,
                };
                let others = peers.iter().map(|peer| peer.peer_id).filter(|peer| *peer != self.local);
                let closest = others.take(MAX_CLOSEST_PEERS).collect();
                found.peers = peers
                    .into_iter()
                    .filter(|peer| peer.peer_id != self.local)
                    .map(|peer| (peer.peer_id, address::usable(peer.addrs, true)))
                    .collect();
                match self.lookups.remove(&id) {
                    Some(DhtQuery::Closest(reply)) => drop(reply.send(Ok(closest))),
                    Some(DhtQuery::Traced(reply)) => {
                        drop(reply.send(Ok(TracedLookup { asked: kad.take_trace(id), closest })));
                    }
                    Some(DhtQuery::Discovery) => found.discovery_done = true,
                    _ => {}
                }
            }
            QueryResult::StartProviding(result) => {
                if let Some(DhtQuery::Provide(reply)) = self.lookups.remove(&id) {
                    let timeout = |_| NetError::Timeout { subject: "the announcement of a root".to_owned() };
                    let _ = reply.send(result.map(|_| ()).map_err(timeout));
                }
            }
            QueryResult::GetProviders(result) => {
                if let (
                    Ok(kad::GetProvidersOk::FoundProviders { providers, .. }),
                    Some(DhtQuery::Providers { found, .. }),
                ) = (result, self.lookups.get_mut(&id))
                {
                    let remaining = MAX_PROVIDERS.saturating_sub(found.len());
                    found.extend(providers.into_iter().take(remaining));
                }
                // A query that times out also ends with `step.last` set, so the caller gets the providers found so far.
                if step.last
                    && let Some(DhtQuery::Providers { found, reply }) = self.lookups.remove(&id)
                {
                    let _ = reply.send(Ok(found.into_iter().collect()));
                }
            }
            // `insert` starts bootstrap queries only to cancel them. Each further step of a bootstrap is cancelled
            // here.
            QueryResult::Bootstrap(_) if !step.last => finish(kad, &id),
            _ => {}
        }
        found
    }

    /// Adds a peer to the routing table, once identify has shown that it belongs to this network.
    pub fn insert(kad: &mut Kademlia, peer: PeerId, addresses: &[Multiaddr]) {
        if is_subnet_full(kad, peer, addresses) {
            return;
        }
        // Addresses in the routing table are passed on to other peers, so loopback addresses are stored only if the
        // peer has no others.
        let routable = addresses.iter().any(|address| !address::is_loopback(address));
        let addresses = addresses.iter().filter(|address| !routable || !address::is_loopback(address));
        let addresses = address::within_budget(addresses.cloned(), ROUTING_BUDGET);
        let mut added = false;
        for address in &addresses {
            added |= kad.add_address(&peer, address.clone()) == kad::RoutingUpdate::Success;
        }
        if added {
            retain_addresses(kad, &peer, &addresses);
        }
        // Suppress libp2p's automatic bootstrap. With fewer than twenty peers, it runs whenever a peer is added and
        // queries every peer once per bucket, which is more than discovery needs. It cannot be disabled, but a manual
        // bootstrap replaces it, and can be cancelled before it sends anything.
        if added && let Ok(id) = kad.bootstrap() {
            finish(kad, &id);
        }
    }

    /// Trims a peer's addresses in the routing table so that they fit in a Kademlia response. The list grows because
    /// libp2p adds every address at which it dials the peer.
    pub fn trim(kad: &mut Kademlia, peer: &PeerId) {
        let known = routing_addresses(kad, peer).into_iter().map(|address| address::without_peer(&address));
        let kept = address::within_budget(known, ROUTING_BUDGET);
        retain_addresses(kad, peer, &kept);
    }

    /// Returns whether every k-bucket has fewer than `bucket` entries, which means that no peer was dropped for lack of
    /// space.
    pub fn has_capacity(kad: &mut Kademlia, bucket: usize) -> bool {
        kad.kbuckets().all(|entries| entries.num_entries() < bucket)
    }
}

/// Returns a peer's addresses in the routing table, each ending in its peer id.
fn routing_addresses(kad: &mut Kademlia, peer: &PeerId) -> Vec<Multiaddr> {
    let Some(bucket) = kad.kbucket(*peer) else { return Vec::new() };
    let entry = bucket.iter().find(|entry| entry.node.key.preimage() == peer);
    entry.map(|entry| entry.node.value.iter().cloned().collect()).unwrap_or_default()
}

/// Removes a peer's addresses from the routing table, except for `kept`.
fn retain_addresses(kad: &mut Kademlia, peer: &PeerId, kept: &[Multiaddr]) {
    for address in routing_addresses(kad, peer).iter().filter(|address| !kept.contains(&address::without_peer(address)))
    {
        kad.remove_address(peer, address);
    }
}

/// Returns whether `peer` is new and its k-bucket already holds `MAX_PER_SUBNET` peers from its subnet. Private
/// addresses are ignored, because unrelated networks use the same ones.
fn is_subnet_full(kad: &mut Kademlia, peer: PeerId, addresses: &[Multiaddr]) -> bool {
    let subnet_of = |address: &Multiaddr| address::ip(address).filter(is_global).map(subnet);
    let subnets: BTreeSet<_> = addresses.iter().filter_map(subnet_of).collect();
    let Some(bucket) = kad.kbucket(peer).filter(|_| !subnets.is_empty()) else { return false };
    let mut same = 0;
    for entry in bucket.iter() {
        if *entry.node.key.preimage() == peer {
            return false;
        }
        same += usize::from(entry.node.value.iter().filter_map(subnet_of).any(|network| subnets.contains(&network)));
    }
    same >= MAX_PER_SUBNET
}

fn subnet(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() >> 8 << 8).into()),
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 80 << 80).into()),
    }
}

fn finish(kad: &mut Kademlia, id: &QueryId) {
    if let Some(mut query) = kad.query_mut(id) {
        query.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_subnet_cannot_fill_a_bucket() {
        let local = PeerId::random();
        let table = || {
            let mut config = kad::Config::new(libp2p::StreamProtocol::new("/test"));
            config.set_kbucket_inserts(kad::BucketInserts::Manual);
            config.set_kbucket_size(std::num::NonZeroUsize::new(64).expect("not zero"));
            Kademlia::with_config(local, ProviderStore::new(local), config)
        };
        // Half of all keys fall in the farthest bucket.
        let far = || loop {
            let peer = PeerId::random();
            let distance = kad::KBucketKey::from(local).distance(&kad::KBucketKey::from(peer));
            if distance.ilog2() == Some(255) {
                return peer;
            }
        };
        let known = |kad: &mut Kademlia, address: String| {
            let (peer, address) = (far(), address.parse().expect("a multiaddr"));
            Dht::insert(kad, peer, &[address]);
            kad.kbucket(peer).is_some_and(|bucket| bucket.iter().any(|entry| *entry.node.key.preimage() == peer))
        };
        let mut kad = table();
        let crowd = |host: u32| format!("/ip4/198.51.100.{host}/tcp/4242");
        let entered = (1..60).filter(|host| known(&mut kad, crowd(*host))).count();
        assert_eq!(entered, MAX_PER_SUBNET);
        assert!(known(&mut kad, "/ip4/198.51.101.1/tcp/4242".to_owned()), "from elsewhere");
        let mut kad = table();
        let at_home = (1..60).filter(|host| known(&mut kad, format!("/ip4/192.168.1.{host}/tcp/4242"))).count();
        assert_eq!(at_home, 59, "behind one router");
    }

    #[test]
    fn routing_table_keeps_only_a_few_current_addresses() {
        let (local, peer) = (PeerId::random(), PeerId::random());
        let mut kad = Kademlia::new(local, ProviderStore::new(local));
        let address =
            |day: usize| -> Multiaddr { format!("/ip6/2001:db8::{day:x}/tcp/4242").parse().expect("a multiaddr") };
        for day in 1..=90 {
            Dht::insert(&mut kad, peer, &[address(day), address(day + 1)]);
        }
        let known: Vec<_> = routing_addresses(&mut kad, &peer).iter().map(address::without_peer).collect();
        assert_eq!(known, [address(90), address(91)]);
        // libp2p adds every dialled address in this way.
        for day in 100..200 {
            kad.add_address(&peer, address(day));
        }
        Dht::trim(&mut kad, &peer);
        let known = routing_addresses(&mut kad, &peer);
        let bytes: usize = known.iter().map(|address| address.len() + 3).sum();
        assert!(known.len() > 2 && bytes <= ROUTING_BUDGET.bytes, "{known:?}");
    }
}
