//! Decides what is local, and ranks the routes to a peer. Rate limits, relaying and the choice between connections all
//! use this one definition.

use std::net::IpAddr;

use if_addrs::IfAddr;
use if_watch::IpNet;
use libp2p::{Multiaddr, core::ConnectedPoint};

use super::{address, system};

/// How a connection reaches its peer, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Route {
    Relayed,
    /// Through a router or a tunnel.
    Direct,
    /// Within this machine or its local network.
    Local,
}

impl Route {
    /// Returns the route of a connection. A host name must have been resolved.
    pub fn of(endpoint: &ConnectedPoint) -> Self {
        if endpoint.is_relayed() { Self::Relayed } else { LocalNetwork::read().route_to(endpoint.get_remote_address()) }
    }
}

/// An address of this machine, with its prefix length.
#[derive(Debug)]
struct OwnSubnet {
    net: IpNet,
    link: LinkKind,
}

#[derive(Debug)]
enum LinkKind {
    PointToPoint,
    /// An interface that looks like Ethernet. Its name and index are kept, so that the system is asked for its kind
    /// only when an address lies in its subnet.
    Broadcast(String, u32),
    #[cfg(test)]
    Physical,
}

impl OwnSubnet {
    fn is_tunnel(&self) -> bool {
        match &self.link {
            LinkKind::PointToPoint => true,
            // An interface of unknown kind may be a VPN, whose traffic must not escape the rate limits.
            LinkKind::Broadcast(name, index) => system::is_tunnel(name, *index).unwrap_or(true),
            #[cfg(test)]
            LinkKind::Physical => false,
        }
    }
}

/// A snapshot of this machine's subnets.
#[derive(Debug)]
pub(super) struct LocalNetwork(Vec<OwnSubnet>);

impl LocalNetwork {
    /// Reads the subnets from the operating system.
    pub fn read() -> Self {
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
        let subnets = interfaces.filter_map(|interface| {
            let net = match interface.addr {
                IfAddr::V4(own) => IpNet::new(own.ip.into(), own.prefixlen),
                IfAddr::V6(own) => IpNet::new(own.ip.into(), own.prefixlen),
            };
            let link = match interface.is_p2p {
                true => LinkKind::PointToPoint,
                false => LinkKind::Broadcast(interface.name, interface.index.unwrap_or_default()),
            };
            Some(OwnSubnet { net: net.ok()?, link })
        });
        Self(subnets.collect())
    }

    /// Creates a snapshot of `subnets`, such as `192.168.1.5/24`, none of which is a tunnel's.
    #[cfg(test)]
    pub fn of(subnets: &[&str]) -> Self {
        let subnet = |net: &&str| OwnSubnet { net: net.parse().expect("a subnet"), link: LinkKind::Physical };
        Self(subnets.iter().map(subnet).collect())
    }

    /// Returns whether `ip` is a loopback address, or lies in the subnet of an interface that is not a tunnel. A public
    /// IPv4 address is never local, because its subnet holds the provider's other customers, whereas a home has an IPv6
    /// subnet to itself.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if ip.is_loopback() {
            return true;
        }
        if ip.is_ipv4() && !address::is_private(&ip.into()) {
            return false;
        }
        // The longest prefix decides, as it does in the routing table.
        let subnet = self.0.iter().filter(|own| own.net.contains(&ip)).max_by_key(|own| own.net.prefix_len());
        subnet.is_some_and(|own| !own.is_tunnel())
    }

    /// Returns whether `address` leads to this machine itself.
    pub fn is_own(&self, address: &Multiaddr) -> bool {
        address::ip(address).is_some_and(|ip| ip.is_loopback() || self.0.iter().any(|own| own.net.addr() == ip))
    }

    /// Returns the route that a connection to `address` would take.
    pub fn route_to(&self, address: &Multiaddr) -> Route {
        match address::ip(address) {
            Some(ip) if self.contains(ip) => Route::Local,
            _ if address::is_relayed(address) => Route::Relayed,
            _ => Route::Direct,
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn interface_of_unknown_kind_is_not_local() {
        let link = LinkKind::Broadcast("vanished".into(), i32::MAX as u32);
        let network = LocalNetwork(vec![OwnSubnet { net: "10.0.0.1/24".parse().expect("a subnet"), link }]);
        assert!(!network.contains([10, 0, 0, 2].into()));
    }

    #[test]
    fn only_loopback_and_the_own_private_subnets_are_local() {
        let network = LocalNetwork::of(&["192.168.1.5/24", "198.51.100.5/24", "2001:db8:1::5/64"]);
        let relayed = format!("/ip4/192.168.1.9/tcp/1/p2p/{}/p2p-circuit", PeerId::random());
        for (address, route) in [
            ("/ip4/127.0.0.2", Route::Local),
            ("/ip4/192.168.1.9", Route::Local),
            ("/ip6/::ffff:192.168.1.9", Route::Local),
            ("/ip6/2001:db8:1::9", Route::Local),
            ("/ip4/192.168.2.9", Route::Direct),
            ("/ip4/198.51.100.9", Route::Direct),
            ("/ip6/2001:db8:2::9", Route::Direct),
            ("/dns/nas.example.org", Route::Direct),
            (&relayed, Route::Relayed),
        ] {
            assert_eq!(network.route_to(&address.parse().expect("an address")), route, "{address}");
        }
    }
}
