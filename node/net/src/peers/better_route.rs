//! Decides when to dial a connected peer at an address with a better route, such as that of a cable that has just been
//! plugged in.

use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};

use super::PeerTracker;
use crate::route::{LocalNetwork, Route};

/// Delay before the second dial of an address. It doubles up to [`MAX_BACKOFF`]. Success does not reset it, so that two
/// peers that rank a route differently do not keep opening and closing it.
const MIN_BACKOFF: Duration = Duration::from_secs(4);
/// Many homes use the same subnet, so an address may belong to an unrelated device for as long as the peer is
/// connected.
const MAX_BACKOFF: Duration = Duration::from_secs(60 * 60);
/// First delay for the addresses that a relayed peer had when it connected. They have just lost against the relay, and
/// hole punching comes first.
const RELAYED_BACKOFF: Duration = Duration::from_secs(5 * 60);
/// The peer with the greater id waits this long, so that usually only one connection is opened. It dials too, because
/// a firewall may admit connections in only one direction.
const TIE_BREAK_DELAY: Duration = Duration::from_secs(2);
/// Maximum addresses tried per peer. The swarm dials eight at a time.
const MAX_CANDIDATES: usize = 8;

/// An address with a better route than the peer's connection has.
#[derive(Debug)]
pub(super) struct RouteCandidate {
    address: Multiaddr,
    route: Route,
    due: Instant,
    backoff: Duration,
}

/// How a peer's addresses became known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AddressNews {
    /// The peer has just connected.
    Connected,
    /// The peer has announced them, so they replace its earlier addresses.
    Announced,
    /// mDNS has found them, or this machine has joined another network.
    Added,
}

impl PeerTracker {
    /// Returns whether `peer` is connected, but not within the local network.
    pub fn could_have_better_route(&self, peer: &PeerId) -> bool {
        self.route(peer).is_some_and(|route| route < Route::Local)
    }

    fn route(&self, peer: &PeerId) -> Option<Route> {
        Some(self.open.get(peer).filter(|open| open.identified)?.preferred()?.route)
    }

    /// Schedules a dial of each of `addresses` that has a better route and is not being tried already.
    pub fn offer_addresses(
        &mut self,
        peer: PeerId,
        addresses: &[Multiaddr],
        news: AddressNews,
        network: &LocalNetwork,
        now: Instant,
    ) {
        let Some(current) = self.route(&peer) else { return };
        let Some(open) = self.open.get_mut(&peer) else { return };
        open.candidates.retain(|known| {
            let is_withdrawn = news == AddressNews::Announced && !addresses.contains(&known.address);
            // mDNS has seen the address again, or the local network has changed, so its backoff ends.
            let is_revived =
                news == AddressNews::Added && known.route == Route::Local && addresses.contains(&known.address);
            !is_withdrawn && !is_revived && network.route_to(&known.address) == known.route
        });
        for address in addresses.iter().filter(|address| !network.is_own(address)) {
            let route = network.route_to(address);
            if route <= current || open.candidates.iter().any(|known| known.address == *address) {
                continue;
            }
            let (delay, backoff) = match (route, news) {
                (Route::Direct, AddressNews::Connected) => (RELAYED_BACKOFF, RELAYED_BACKOFF),
                _ if self.local > peer => (TIE_BREAK_DELAY, MIN_BACKOFF),
                _ => (Duration::ZERO, MIN_BACKOFF),
            };
            open.candidates.push(RouteCandidate { address: address.clone(), route, due: now + delay, backoff });
        }
        open.candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.route));
        open.candidates.truncate(MAX_CANDIDATES);
    }

    /// Returns the dials that are due. Each has the addresses of one route only, because the first address to answer
    /// wins a dial.
    pub fn better_route_dials(&mut self, now: Instant) -> Vec<(PeerId, Vec<Multiaddr>)> {
        let mut dials = Vec::new();
        for (peer, open) in self.open.iter_mut().filter(|(_, open)| !open.candidates.is_empty()) {
            let Some(current) = open.connections.iter().map(|connection| connection.route).max() else { continue };
            for route in [Route::Local, Route::Direct].into_iter().filter(|route| *route > current) {
                let mut addresses = Vec::new();
                for candidate in open.candidates.iter_mut().filter(|known| known.route == route && known.due <= now) {
                    candidate.due = now + candidate.backoff;
                    candidate.backoff = MAX_BACKOFF.min(candidate.backoff * 2);
                    addresses.push(candidate.address.clone());
                }
                dials.extend((!addresses.is_empty()).then_some((*peer, addresses)));
            }
        }
        dials
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{TICK, connected_peer, open_connection},
        *,
    };

    fn parse(address: &str) -> Multiaddr {
        format!("/ip4/{address}/tcp/4242").parse().expect("a multiaddr")
    }

    /// Returns the seconds at which a peer with the route `current` is dialled during the first ten minutes.
    fn dial_times(current: Route, address: &str, news: AddressNews) -> Vec<u32> {
        let (mut peers, peer, _, start) = connected_peer(&[current]);
        let network = LocalNetwork::of(&["192.168.7.20/24"]);
        peers.offer_addresses(peer, &[parse(address)], news, &network, start);
        let is_dialled = |second: &u32| {
            let now = start + TICK * *second;
            peers.offer_addresses(peer, &[parse(address)], AddressNews::Announced, &network, now);
            !peers.better_route_dials(now).is_empty()
        };
        (0..600).filter(is_dialled).collect()
    }

    #[test]
    fn only_better_addresses_are_dialled_and_they_back_off() {
        let at_once = vec![0, 4, 12, 28, 60, 124, 252, 508];
        for (current, address, news, expected) in [
            (Route::Direct, "192.168.7.30", AddressNews::Connected, at_once.clone()),
            (Route::Relayed, "192.168.7.30", AddressNews::Added, at_once.clone()),
            (Route::Relayed, "203.0.113.9", AddressNews::Announced, at_once),
            (Route::Relayed, "203.0.113.9", AddressNews::Connected, vec![300]),
            (Route::Direct, "203.0.113.9", AddressNews::Announced, vec![]),
            (Route::Local, "192.168.7.30", AddressNews::Announced, vec![]),
            (Route::Direct, "192.168.7.20", AddressNews::Announced, vec![]),
        ] {
            assert_eq!(dial_times(current, address, news), expected, "{current:?}, {address}, {news:?}");
        }
    }

    #[test]
    fn cable_that_is_plugged_in_again_is_dialled_at_once_until_it_is_connected() {
        let (mut peers, peer, _, now) = connected_peer(&[Route::Direct]);
        let (network, cable) = (LocalNetwork::of(&["192.168.7.20/24"]), vec![parse("192.168.7.30")]);
        for _ in 0..2 {
            peers.offer_addresses(peer, &[], AddressNews::Announced, &network, now);
            peers.offer_addresses(peer, &cable, AddressNews::Announced, &network, now);
            assert_eq!(peers.better_route_dials(now), [(peer, cable.clone())]);
        }
        open_connection(&mut peers, peer, 1, Route::Local, now);
        assert_eq!(peers.better_route_dials(now + MAX_BACKOFF), []);
    }
}
