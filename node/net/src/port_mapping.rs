//! Requests port mappings from the router, by NAT-PMP (RFC 6886) or else UPnP IGD.
//!
//! This makes a node behind a home NAT reachable. Only the default gateway is asked, and only if this machine has a
//! private IPv4 address. Mapped addresses are advertised, and confirmed like any other
//! ([`p2p_protocol::reachability`]). Mappings are not removed at shutdown: they expire within [`LEASE`], unless the
//! router only has permanent leases, and a restarted node reuses them.
//!
//! PCP (RFC 6887) is not supported, because its mappings need a nonce that a restarted node no longer has.

use std::{
    future::pending,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    num::NonZeroU16,
    time::{Duration, Instant},
};

use crab_nat::{InternetProtocol, PortMappingOptions, TimeoutConfig, natpmp};
use igd_next::{AddPortError, PortMappingProtocol, SearchOptions, aio::tokio::search_gateway};
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use p2p_protocol::{key::Key, reachability::is_global};
use tokio::{task::spawn_blocking, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{address, system};

/// Requested lifetime of a mapping.
const LEASE: Duration = Duration::from_secs(60 * 60);
/// Interval at which mappings are renewed, in case the router has restarted or changed its address.
const RENEW_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Timeout for each mapping protocol.
const MAPPING_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout of a UPnP gateway search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The mapping's name in the router's interface.
const DESCRIPTION: &str = "p2p-node";
/// SSDP multicast address. Unicast searches use the same port (UPnP Device Architecture, 1.3).
const SSDP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(239, 255, 255, 250)), 1900);

/// The current port mappings. Empty once the lease has expired without renewal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PortMappings {
    /// The router's external addresses that lead to this node.
    pub addresses: Vec<Multiaddr>,
    /// The local address that they map to.
    pub to: IpAddr,
}

/// Requests and renews port mappings.
pub(super) struct PortMapper {
    /// External port to try if another machine behind the router has already mapped the preferred port. It is derived
    /// from the peer id, so that the external port is the same after a restart and join codes stay valid.
    fallback_port: NonZeroU16,
    /// Whether the gateway search may use multicast.
    multicast: bool,
    request: Option<AbortOnDropHandle<PortMappings>>,
    due: Instant,
    /// Expiry of the current mappings.
    expires: Option<Instant>,
    /// Whether the first request has neither ended nor turned out to be unnecessary.
    is_new: bool,
}

impl PortMapper {
    /// Creates a mapper. `multicast` allows searching the whole LAN for the gateway.
    pub fn new(local: &PeerId, multicast: bool) -> Self {
        let [one, two, ..] = Key::from(local).0;
        // The range excludes privileged and ephemeral ports.
        let fallback_port = NonZeroU16::MIN.saturating_add(1023 + u16::from_be_bytes([one, two]) % (32768 - 1024));
        Self { fallback_port, multicast, request: None, due: Instant::now(), expires: None, is_new: true }
    }

    /// Returns whether the outcome of the first request is still unknown.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Schedules a new request after an address change, because the router may have changed.
    pub fn on_network_change(&mut self, now: Instant) {
        (self.request, self.due) = (None, now);
    }

    /// Starts a request if one is due.
    pub fn tick<'a>(&mut self, listen: impl Iterator<Item = &'a Multiaddr>, now: Instant) {
        if self.due > now {
            return;
        }
        self.due = now + RENEW_INTERVAL;
        self.request = self.start_request(listen);
        self.is_new &= self.request.is_some();
    }

    fn start_request<'a>(
        &self,
        listen: impl Iterator<Item = &'a Multiaddr>,
    ) -> Option<AbortOnDropHandle<PortMappings>> {
        let IpAddr::V4(own) = address::own_ip().filter(|ip| !is_global(ip) && !ip.is_loopback())? else { return None };
        let mine = |address: &&Multiaddr| address::ip(address) == Some(own.into());
        let listen: Vec<_> = listen.filter(mine).map(address::without_peer).collect();
        if listen.is_empty() {
            return None;
        }
        let Self { fallback_port, multicast, .. } = *self;
        Some(AbortOnDropHandle::new(tokio::spawn(async move {
            PortMappings { addresses: request_mappings(own, &listen, fallback_port, multicast).await, to: own.into() }
        })))
    }

    /// Waits until a request ends, and returns the mappings if they may have changed. Cancel-safe.
    pub async fn next_update(&mut self) -> Option<PortMappings> {
        let Some(request) = &mut self.request else { return pending().await };
        let answer = request.await;
        self.request = None;
        self.is_new = false;
        let now = Instant::now();
        match answer {
            Ok(forwarded) if !forwarded.addresses.is_empty() => {
                self.expires = Some(now + LEASE);
                Some(forwarded)
            }
            Ok(empty) if self.expires.take_if(|until| *until <= now).is_some() => Some(empty),
            // A reply may have been lost, so the mappings stay until they expire.
            _ => None,
        }
    }
}

/// Requests mappings for the listen addresses on `own`. Returns the public external addresses.
async fn request_mappings(
    own: Ipv4Addr,
    listen: &[Multiaddr],
    fallback_port: NonZeroU16,
    multicast: bool,
) -> Vec<Multiaddr> {
    let Some(router) = spawn_blocking(system::default_gateway).await.ok().flatten() else { return Vec::new() };
    let by_nat_pmp = timeout(MAPPING_TIMEOUT, nat_pmp(router, listen)).await.unwrap_or_default();
    let found = match by_nat_pmp {
        Some(found) => found,
        None => timeout(MAPPING_TIMEOUT, upnp(router, own, listen, fallback_port, multicast))
            .await
            .ok()
            .flatten()
            .unwrap_or_default(),
    };
    let external = |address: &Multiaddr| address::ip(address).is_some_and(|ip| is_global(&ip));
    if let Some(inside) = found.iter().find(|address| !external(address)) {
        tracing::debug!(%router, address = %inside, "ignoring a port mapping: the router is behind another NAT");
    }
    found.into_iter().filter(external).collect()
}

/// Returns `address` with the external IP address and port substituted.
fn external_address(address: &Multiaddr, ip: Ipv4Addr, port: NonZeroU16) -> Multiaddr {
    let parts = address.iter().map(|part| match part {
        Protocol::Ip4(_) => Protocol::Ip4(ip),
        Protocol::Tcp(_) => Protocol::Tcp(port.get()),
        Protocol::Udp(_) => Protocol::Udp(port.get()),
        other => other,
    });
    parts.collect()
}

fn port(address: &Multiaddr) -> Option<NonZeroU16> {
    address::port(address).and_then(NonZeroU16::new)
}

/// Requests mappings by NAT-PMP. Returns `None` if the router grants none.
async fn nat_pmp(router: Ipv4Addr, listen: &[Multiaddr]) -> Option<Vec<Multiaddr>> {
    // The RFC's last six retries are omitted, because the router is nearby.
    let timeouts =
        TimeoutConfig { initial_timeout: Duration::from_millis(250), max_retries: 2, max_retry_timeout: None };
    let ip = natpmp::external_address(router.into(), Some(timeouts)).await.ok()?;
    let mut found = Vec::new();
    for address in listen {
        let Some(port) = port(address) else { continue };
        let protocol = if address::is_udp(address) { InternetProtocol::Udp } else { InternetProtocol::Tcp };
        // The router picks another port if this port is in use, and keeps it on renewal.
        let options = PortMappingOptions {
            external_port: Some(port),
            lifetime_seconds: Some(LEASE.as_secs() as u32),
            timeout_config: Some(timeouts),
        };
        match natpmp::port_mapping(router.into(), protocol, port, options).await {
            Ok(mapping) => found.push(external_address(address, ip, mapping.external_port())),
            Err(error) => tracing::debug!(%router, %address, "NAT-PMP: {error}"),
        }
    }
    // A router that answers but maps nothing may still support UPnP.
    Some(found).filter(|found| !found.is_empty())
}

/// Requests mappings by UPnP. Returns `None` if the router does not support it.
async fn upnp(
    router: Ipv4Addr,
    own: Ipv4Addr,
    listen: &[Multiaddr],
    fallback_port: NonZeroU16,
    multicast: bool,
) -> Option<Vec<Multiaddr>> {
    let mut gateway = None;
    // Many routers answer only unicast or only multicast searches.
    for to in [SocketAddr::new(router.into(), SSDP.port()), SSDP].into_iter().take(1 + usize::from(multicast)) {
        let mut options = SearchOptions::default();
        options.bind_addr = (own, 0).into();
        options.broadcast_address = to;
        options.timeout = Some(SEARCH_TIMEOUT);
        options.single_search_timeout = Some(SEARCH_TIMEOUT);
        gateway = search_gateway(options).await.ok();
        if gateway.is_some() {
            break;
        }
    }
    // Any device can answer a multicast search, but only the router can map ports.
    let gateway = gateway.filter(|gateway| gateway.addr.ip() == IpAddr::V4(router))?;
    let IpAddr::V4(ip) = gateway.get_external_ip().await.ok()? else { return None };
    let (mut found, mut lease) = (Vec::new(), LEASE.as_secs() as u32);
    for address in listen {
        let Some(port) = port(address) else { continue };
        let protocol = if address::is_udp(address) { PortMappingProtocol::UDP } else { PortMappingProtocol::TCP };
        let to = SocketAddr::V4(SocketAddrV4::new(own, port.get()));
        let mut choices = vec![fallback_port, port];
        while let Some(external) = choices.pop() {
            match gateway.add_port(protocol, external.get(), to, lease, DESCRIPTION).await {
                Ok(()) => {
                    found.push(external_address(address, ip, external));
                    break;
                }
                // Some routers support only permanent leases.
                Err(AddPortError::OnlyPermanentLeasesSupported) if lease > 0 => {
                    lease = 0;
                    choices.push(external);
                }
                Err(error) => tracing::debug!(%router, %address, port = external, "UPnP: {error}"),
            }
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_address_keeps_the_transport() {
        let seen = |text: &str| {
            let address: Multiaddr = text.parse().expect("a multiaddr");
            external_address(&address, Ipv4Addr::new(9, 9, 9, 9), NonZeroU16::MAX).to_string()
        };
        assert_eq!(seen("/ip4/192.168.1.2/tcp/4242"), "/ip4/9.9.9.9/tcp/65535");
        assert_eq!(seen("/ip4/192.168.1.2/udp/4242/quic-v1"), "/ip4/9.9.9.9/udp/65535/quic-v1");
    }

    #[tokio::test]
    async fn public_and_loopback_addresses_are_not_mapped() {
        let mut ports = PortMapper::new(&PeerId::random(), true);
        let listen = ["/ip4/127.0.0.1/tcp/4242", "/ip4/203.0.113.1/tcp/4242", "/ip6/::1/tcp/4242"];
        let listen = listen.map(|text| text.parse().expect("a multiaddr"));
        ports.tick(listen.iter(), Instant::now());
        assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0, "no request was started");
    }
}
