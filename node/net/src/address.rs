//! Helpers to inspect, classify and select multiaddrs (multiaddr spec).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use p2p_protocol::{
    addresses::{AddressBudget, AddressKind, AddressScope, IDENTIFY_BUDGET, choose},
    admission::JoinEndpoint,
    reachability::is_global,
};

/// Splits the trailing `/p2p/…` off an address.
pub fn split_peer(address: &Multiaddr) -> (Multiaddr, Option<PeerId>) {
    let mut bare = address.clone();
    match bare.pop() {
        Some(Protocol::P2p(peer)) => (bare, Some(peer)),
        _ => (address.clone(), None),
    }
}

/// Returns the address without its trailing `/p2p/…`.
pub fn without_peer(address: &Multiaddr) -> Multiaddr {
    split_peer(address).0
}

/// Returns the leading IP address. `None` for a relayed address, whose IP is the relay's.
pub fn ip(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        _ if is_relayed(address) => None,
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// Returns the key for per-host limits: an IPv4 address, or an IPv6 /64 prefix, since one host can use all of it (RFC
/// 4291, 2.5.4).
pub fn host_prefix(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        ip => ip,
    }
}

/// Returns whether the address leads through a relay.
pub fn is_relayed(address: &Multiaddr) -> bool {
    relay(address).is_some()
}

/// Returns `Some` for a relayed address, with the relay's id if the address contains it.
fn relay(address: &Multiaddr) -> Option<Option<PeerId>> {
    let mut before = None;
    for part in address {
        match part {
            Protocol::P2pCircuit => return Some(before),
            Protocol::P2p(peer) => before = Some(peer),
            _ => {}
        }
    }
    None
}

/// Returns whether the IP address is a loopback address.
pub fn is_loopback(address: &Multiaddr) -> bool {
    ip(address).is_some_and(|ip| ip.is_loopback())
}

/// Returns whether the address is on this machine or a LAN, where TCP is faster than QUIC.
pub fn is_private(address: &Multiaddr) -> bool {
    match ip(address) {
        Some(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_private() || ip.is_link_local(),
        Some(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
        None => false,
    }
}

/// Returns the TCP or UDP port.
pub fn port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) | Protocol::Udp(port) => Some(port),
        _ => None,
    })
}

/// Returns whether the address uses UDP.
pub fn is_udp(address: &Multiaddr) -> bool {
    address.iter().any(|part| matches!(part, Protocol::Udp(_)))
}

/// Returns whether a peer can dial the address: it is complete, with a supported transport and a port, or leads through
/// a relay with such an address.
///
/// IPv6 link-local addresses cannot be dialled without their zone.
pub fn is_dialable(address: &Multiaddr) -> bool {
    let mut bare = without_peer(address);
    if is_relayed(&bare) {
        return matches!(bare.pop(), Some(Protocol::P2pCircuit))
            && matches!(bare.pop(), Some(Protocol::P2p(_)))
            && !is_relayed(&bare)
            && is_dialable(&bare);
    }
    let usable_ip = match ip(address) {
        Some(IpAddr::V4(ip)) => !ip.is_unspecified() && !ip.is_multicast() && !ip.is_broadcast(),
        Some(IpAddr::V6(ip)) => !ip.is_unspecified() && !ip.is_multicast() && !ip.is_unicast_link_local(),
        None => true,
    };
    let parts: Vec<_> = bare.iter().map(|part| part.acquire()).collect();
    let complete = match parts.as_slice() {
        [host, Protocol::Tcp(port)] => is_host(host) && *port != 0,
        [host, Protocol::Udp(port), Protocol::QuicV1] => is_host(host) && *port != 0,
        [Protocol::Dnsaddr(_)] => true,
        [Protocol::Memory(port)] => *port != 0,
        _ => false,
    };
    usable_ip && complete
}

fn is_host(part: &Protocol<'_>) -> bool {
    matches!(part, Protocol::Ip4(_) | Protocol::Ip6(_) | Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_))
}

/// Returns the dialable addresses that [`choose`] selects to fit in an identify message, without `/p2p/…`. Relayed
/// addresses come last, one per relay. Loopback addresses are kept only if `loopback` is set, which means that the peer
/// runs on this machine.
pub fn usable(addresses: impl IntoIterator<Item = Multiaddr>, loopback: bool) -> Vec<Multiaddr> {
    let addresses = addresses.into_iter().map(|address| without_peer(&address));
    let mut usable: Vec<_> =
        addresses.filter(|address| is_dialable(address) && (loopback || !is_loopback(address))).collect();
    usable.sort_by_key(is_relayed);
    let mut relays = Vec::new();
    usable.retain(|address| match relay(address) {
        Some(relay) if relays.contains(&relay) => false,
        Some(relay) => {
            relays.push(relay);
            true
        }
        None => true,
    });
    within_budget(usable, IDENTIFY_BUDGET)
}

/// Selects a subset of `addresses` whose count and encoded size fit in `budget`.
pub fn within_budget(addresses: impl IntoIterator<Item = Multiaddr>, budget: AddressBudget) -> Vec<Multiaddr> {
    choose(addresses.into_iter().map(|address| (address.clone(), kind(&address))), budget)
}

fn kind(address: &Multiaddr) -> AddressKind {
    let host = ip(address);
    let scope = match host {
        _ if is_relayed(address) => AddressScope::Relay,
        None => AddressScope::Name,
        Some(ip) if ip.is_loopback() => AddressScope::Loopback,
        Some(ip) if is_global(&ip) => AddressScope::Global,
        Some(_) => AddressScope::Private,
    };
    let ipv6 = host.is_some_and(|ip| ip.is_ipv6());
    AddressKind { scope, ipv6, quic: is_udp(address), bytes: address.len() }
}

/// Moves the peer's listen address that matches the connection's `remote` address to the front. The match is `remote`
/// itself, or else an address with the same IP and transport, because an inbound connection comes from a different port
/// than the peer listens on.
pub fn in_use_first(mut listening: Vec<Multiaddr>, remote: &Multiaddr, dialled: bool) -> Vec<Multiaddr> {
    let remote = without_peer(remote);
    let index = listening.iter().position(|address| *address == remote).or_else(|| {
        listening.iter().position(|a| ip(a).is_some() && ip(a) == ip(&remote) && is_udp(a) == is_udp(&remote))
    });
    match index {
        Some(index) => listening[..=index].rotate_right(1),
        None if dialled && is_dialable(&remote) => {
            listening.insert(0, remote);
            listening.truncate(IDENTIFY_BUDGET.addresses);
        }
        None => {}
    }
    listening
}

/// Converts this node's listen addresses to the endpoints of a join code. The address of the default route comes first,
/// followed by public and port-mapped addresses, then relays. Loopback is included only if there is no other address.
pub fn endpoints(listen: &[Multiaddr]) -> Vec<JoinEndpoint> {
    let mut endpoints: Vec<JoinEndpoint> = Vec::new();
    let has_non_loopback = listen.iter().any(|address| !is_loopback(address));
    let relays = listen.iter().filter(|address| is_relayed(address));
    let relays: Vec<Multiaddr> =
        relays.map(|address| address.iter().take_while(|part| !matches!(part, Protocol::P2p(_))).collect()).collect();
    let own = listen.iter().filter(|address| !(is_relayed(address) || has_non_loopback && is_loopback(address)));
    for address in own.chain(&relays) {
        let (Some(ip), Some(port)) = (ip(address), port(address)) else { continue };
        let quic = is_udp(address);
        match endpoints.iter_mut().find(|endpoint| (endpoint.ip, endpoint.port) == (ip, port)) {
            Some(endpoint) if quic => endpoint.quic = true,
            Some(endpoint) => endpoint.tcp = true,
            None => endpoints.push(JoinEndpoint { ip, port, tcp: !quic, quic }),
        }
    }
    let first = own_ip();
    let is_relay = |endpoint: &JoinEndpoint| relays.iter().any(|relay| ip(relay) == Some(endpoint.ip));
    let is_public = |endpoint: &JoinEndpoint| endpoint.ip.is_ipv4() && is_global(&endpoint.ip);
    endpoints.sort_by_key(|endpoint| match endpoint.ip {
        ip if Some(ip) == first => 0,
        _ if is_relay(endpoint) => 2,
        _ if is_public(endpoint) => 1,
        ip => 3 + u8::from(ip.is_ipv6()),
    });
    endpoints
}

/// Returns the IPv4 source address of the default route, as opposed to that of a container bridge.
pub fn own_ip() -> Option<IpAddr> {
    // The route is looked up for an address that is reserved for documentation (RFC 5737), as in `own_ipv6` (RFC 3849).
    source_ip(Ipv4Addr::new(192, 0, 2, 1).into())
}

/// Returns the IPv6 source address that the OS currently prefers.
pub fn own_ipv6() -> Option<IpAddr> {
    source_ip(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into())
}

/// Returns the source address for packets to `destination`. Only looks up the route and sends nothing.
fn source_ip(destination: IpAddr) -> Option<IpAddr> {
    let any = if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Converts a join code endpoint to dialable addresses.
pub fn from_endpoint(endpoint: &JoinEndpoint) -> Vec<Multiaddr> {
    let host = Multiaddr::from(endpoint.ip);
    let tcp = endpoint.tcp.then(|| host.clone().with(Protocol::Tcp(endpoint.port)));
    let quic = endpoint.quic.then(|| host.with(Protocol::Udp(endpoint.port)).with(Protocol::QuicV1));
    tcp.into_iter().chain(quic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().expect("a multiaddr")
    }

    #[test]
    fn dialable_addresses_are_recognised() {
        for text in [
            "/ip4/10.0.0.1/tcp/4242",
            "/ip6/2001:db8::1/udp/4242/quic-v1",
            "/dns4/example.org/tcp/1",
            "/memory/7",
            "/ip4/127.0.0.1/tcp/1",
        ] {
            assert!(is_dialable(&address(text)), "{text}");
        }
        for text in [
            "/ip4/0.0.0.0/tcp/4242",
            "/ip6/::/tcp/4242",
            "/ip6/fe80::1/tcp/4242",
            "/ip4/10.0.0.1/tcp/0",
            "/ip4/10.0.0.1/udp/4242",
            "/ip4/10.0.0.1",
            "/ip4/10.0.0.1/tcp/1/ws",
            "/memory/0",
        ] {
            assert!(!is_dialable(&address(text)), "{text}");
        }
    }

    #[test]
    fn a_list_from_a_peer_is_bounded_and_cleaned() {
        let many = (1..=100).map(|port| address(&format!("/ip4/10.0.0.1/tcp/{port}")));
        assert_eq!(usable(many, true).len(), IDENTIFY_BUDGET.addresses);
        let mixed = ["/ip4/127.0.0.1/tcp/1", "/ip4/10.0.0.1/tcp/1", "/ip4/10.0.0.1/tcp/1"].map(address);
        assert_eq!(usable(mixed.clone(), false), vec![address("/ip4/10.0.0.1/tcp/1")]);
        assert_eq!(usable(mixed, true).len(), 2);
    }

    #[test]
    fn relayed_addresses_have_no_ip_and_sort_last() {
        let [one, other, peer] = [0; 3].map(|_| PeerId::random());
        let at = |relay: PeerId, port| address(&format!("/ip4/198.51.100.1/tcp/{port}/p2p/{relay}/p2p-circuit"));
        assert_eq!(ip(&at(one, 1)), None);
        assert!(is_dialable(&at(one, 1).with(Protocol::P2p(peer))) && !is_private(&at(one, 1)));
        let twice = at(one, 1).with(Protocol::P2p(other)).with(Protocol::P2pCircuit);
        assert!(!is_dialable(&twice) && !is_dialable(&address("/p2p-circuit")));
        let many = (1..=100).map(|port| address(&format!("/ip4/10.0.0.1/tcp/{port}")));
        let advertised = [at(one, 1), at(one, 2), at(other, 3), twice].into_iter().chain(many);
        let kept = usable(advertised, true);
        assert_eq!(kept.len(), IDENTIFY_BUDGET.addresses);
        assert_eq!(kept[IDENTIFY_BUDGET.addresses - 2..], [at(one, 1), at(other, 3)]);
        let named = endpoints(&[address("/ip4/192.168.1.2/tcp/4242"), at(one, 1)]);
        let names: Vec<_> = named.iter().flat_map(from_endpoint).collect();
        assert!(names.contains(&address("/ip4/198.51.100.1/tcp/1")), "{names:?}");
    }

    #[test]
    fn the_address_in_use_comes_first() {
        let listening = ["/ip4/10.0.0.1/udp/1/quic-v1", "/ip4/127.0.0.1/tcp/1", "/ip4/10.0.0.1/tcp/1"].map(address);
        let sorted = in_use_first(listening.to_vec(), &address("/ip4/10.0.0.1/tcp/50000"), false);
        assert_eq!(sorted[0], address("/ip4/10.0.0.1/tcp/1"));
        assert_eq!(sorted.len(), 3);
        let sorted = in_use_first(listening.to_vec(), &address("/ip4/192.0.2.1/tcp/9"), true);
        assert_eq!(sorted[0], address("/ip4/192.0.2.1/tcp/9"));
        assert_eq!(in_use_first(listening.to_vec(), &address("/ip4/192.0.2.1/tcp/9"), false), listening);
    }

    #[test]
    fn endpoints_are_merged_and_loopback_is_the_last_resort() {
        let listen = |texts: &[&str]| -> Vec<Multiaddr> {
            texts.iter().map(|text| text.parse().expect("a multiaddr")).collect()
        };
        let all = listen(&[
            "/ip6/2001:db8::1/tcp/4242",
            "/ip4/192.0.2.7/tcp/4242",
            "/ip4/192.0.2.7/udp/4242/quic-v1",
            "/ip4/127.0.0.1/tcp/4242",
        ]);
        let endpoints = endpoints(&all);
        let expected = [all[1].clone(), all[2].clone(), all[0].clone()];
        assert_eq!(endpoints.iter().flat_map(from_endpoint).collect::<Vec<_>>(), expected);
        assert_eq!(super::endpoints(&all[3..]).iter().flat_map(from_endpoint).collect::<Vec<_>>(), all[3..]);
    }
}
