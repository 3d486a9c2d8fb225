//! Chooses and binds the listen addresses, and reports ports in use.
//!
//! libp2p listens on TCP with SO_REUSEPORT (on Windows, SO_REUSEADDR), so two daemons would silently share a port and
//! receive each other's connections. Each port is therefore first probed with a plain bind.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures::StreamExt as _;
use libp2p::{Multiaddr, Swarm, TransportError, core::transport::ListenerId, multiaddr::Protocol, swarm::SwarmEvent};
use socket2::{Domain, Socket, Type};
use tokio::time::{Instant, timeout_at};

use super::{
    Listen, NetError, TransportKind, address,
    behaviour::{Behaviour, BehaviourEvent},
    quic, system,
};

/// Timeout for the first listen addresses, which are normally reported immediately.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Once the swarm has reported no new listen address for this long, the list is taken to be complete.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// Number of ports to try in search of one that is free for both TCP and QUIC, before they get different ports. Most
/// ports are free for both.
const PORT_ATTEMPTS: usize = 16;

/// Alternative sets of listen addresses. The first set that binds completely is used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ListenPlan {
    /// The sets in order of preference. If all fail, the last error is returned.
    pub sets: Vec<Vec<Multiaddr>>,
    /// Configured addresses that this machine does not have yet, such as that of a VPN.
    pub awaited: Vec<Multiaddr>,
}

impl ListenPlan {
    /// Removes the QUIC addresses, so that they are neither bound nor advertised. Fails with the reason `why` if a set
    /// contains only QUIC addresses.
    fn without_quic(mut self, why: &io::Error) -> Result<Self, NetError> {
        for set in &mut self.sets {
            if let Some(first) = set.first()
                && set.iter().all(address::is_udp)
            {
                let reason = format!("QUIC is not available on this system: {why}; use /ip4/…/tcp/PORT");
                return Err(NetError::Listen { address: first.clone(), reason });
            }
            set.retain(|wanted| !address::is_udp(wanted));
        }
        self.awaited.retain(|wanted| !address::is_udp(wanted));
        Ok(self)
    }
}

/// Chooses the addresses to listen on.
pub(super) fn plan(listen: &Listen, transport: TransportKind) -> Result<ListenPlan, NetError> {
    let plan = free_addresses(listen, transport)?;
    if matches!(transport, TransportKind::Real)
        && let Some(why) = quic::socket::unavailable()
    {
        return plan.without_quic(why);
    }
    Ok(plan)
}

/// Returns the `addresses`, or the default ones if there are none, each with `port` in place of its own.
pub(super) fn on_port(addresses: &[Multiaddr], port: u16) -> Vec<Multiaddr> {
    if addresses.is_empty() {
        return addresses_for_port(&wildcard_ips(), port);
    }
    let with_port = |part| match part {
        Protocol::Tcp(_) => Protocol::Tcp(port),
        Protocol::Udp(_) => Protocol::Udp(port),
        other => other,
    };
    let moved = addresses.iter().map(|address| address.iter().map(with_port).collect::<Multiaddr>());
    Vec::from_iter(BTreeSet::from_iter(moved))
}

fn free_addresses(listen: &Listen, transport: TransportKind) -> Result<ListenPlan, NetError> {
    match (listen, transport) {
        (Listen::Exact(addresses), _) => {
            let mut present = Vec::new();
            let mut awaited = Vec::new();
            for address in addresses {
                match probe(address) {
                    Ok(()) => present.push(address.clone()),
                    Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => awaited.push(address.clone()),
                    Err(error) => return Err(bind_error(address, &error)),
                }
            }
            Ok(ListenPlan { sets: vec![present], awaited })
        }
        (Listen::Default { .. }, TransportKind::Memory) => {
            Ok(ListenPlan { sets: vec![vec![Multiaddr::empty().with(Protocol::Memory(0))]], awaited: Vec::new() })
        }
        (Listen::Default { ports }, TransportKind::Real) => {
            let hosts = wildcard_ips();
            let free = ports.iter().filter(|port| is_free(&hosts, **port));
            let mut sets = Vec::from_iter(free.map(|port| addresses_for_port(&hosts, *port)));
            // Several fallback ports are collected, because another process may take one in the meantime.
            for _ in 0..PORT_ATTEMPTS {
                if sets.len() >= 4 {
                    break;
                }
                if let Some(port) = any_free_port().filter(|port| is_free(&hosts, *port)) {
                    sets.push(addresses_for_port(&hosts, port));
                }
            }
            sets.push(addresses_for_port(&hosts, 0));
            Ok(ListenPlan { sets, awaited: Vec::new() })
        }
    }
}

/// The result of binding the listen addresses.
pub(super) struct BoundListeners {
    /// The swarm's listeners.
    pub listeners: Vec<ListenerId>,
    /// Swarm events received while waiting for the addresses.
    pub events: Vec<SwarmEvent<BehaviourEvent>>,
}

/// Listens on the first set that binds, and waits until the swarm reports its addresses.
pub(super) async fn open(swarm: &mut Swarm<Behaviour>, plan: ListenPlan) -> Result<BoundListeners, NetError> {
    let mut refused = None;
    'sets: for set in plan.sets {
        let mut listeners = Vec::new();
        let mut missing = Vec::new();
        for wanted in set {
            match swarm.listen_on(wanted.clone()) {
                Ok(id) => {
                    listeners.push(id);
                    missing.extend(has_interface(&wanted).then_some(id));
                }
                Err(error) => {
                    refused = Some(listen_error(&wanted, error));
                    for id in listeners {
                        swarm.remove_listener(id);
                    }
                    continue 'sets;
                }
            }
        }
        let wait = if listeners.is_empty() { Duration::ZERO } else { LISTEN_TIMEOUT };
        let until = Instant::now() + wait;
        let mut events = Vec::new();
        loop {
            let quiet = if missing.is_empty() { SETTLE_TIME } else { wait };
            let until = until.min(Instant::now() + quiet);
            let Ok(event) = timeout_at(until, swarm.select_next_some()).await else { break };
            if let SwarmEvent::NewListenAddr { listener_id, .. } = &event {
                missing.retain(|id| id != listener_id);
            }
            events.push(event);
        }
        return Ok(BoundListeners { listeners, events });
    }
    refused.map_or(Ok(BoundListeners { listeners: Vec::new(), events: Vec::new() }), Err)
}

/// Returns whether a listener on `wanted` will report an address at once. A wildcard reports none while no interface
/// has an address of its family, as when IPv6 is turned off.
fn has_interface(wanted: &Multiaddr) -> bool {
    let Some(wildcard) = address::ip(wanted).filter(IpAddr::is_unspecified) else { return true };
    let Ok(interfaces) = if_addrs::get_if_addrs() else { return true };
    interfaces.iter().any(|interface| interface.ip().is_ipv4() == wildcard.is_ipv4())
}

/// Listens on an [awaited](ListenPlan::awaited) address, if that has become possible.
pub(super) fn retry(swarm: &mut Swarm<Behaviour>, address: &Multiaddr) -> Option<ListenerId> {
    probe(address).ok()?;
    swarm.listen_on(address.clone()).ok()
}

fn listen_error(address: &Multiaddr, error: TransportError<io::Error>) -> NetError {
    match error {
        TransportError::Other(error) => bind_error(address, &error),
        TransportError::MultiaddrNotSupported(_) => NetError::Listen {
            address: address.clone(),
            reason: "unsupported address type (use /ip4/…/tcp/PORT or /ip4/…/udp/PORT/quic-v1)".to_owned(),
        },
    }
}

/// Converts a bind error to a message for the user.
fn bind_error(address: &Multiaddr, error: &io::Error) -> NetError {
    let port = address::port(address).map_or_else(String::new, |port| format!(" {port}"));
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => format!("port{port} is in use by another program"),
        io::ErrorKind::AddrNotAvailable => "this machine has no such address".to_owned(),
        io::ErrorKind::PermissionDenied => format!("{} port{port}", system::BIND_DENIED),
        _ => error.to_string(),
    };
    NetError::Listen { address: address.clone(), reason }
}

fn wildcard_ips() -> Vec<IpAddr> {
    let mut hosts = vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED)];
    if bind(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0), Type::DGRAM).is_ok() {
        hosts.push(Ipv6Addr::UNSPECIFIED.into());
    }
    hosts
}

/// Returns the listen addresses for `port`. QUIC comes first, because its socket binds exclusively and so detects
/// another process that is racing for the port.
fn addresses_for_port(hosts: &[IpAddr], port: u16) -> Vec<Multiaddr> {
    let quic = hosts.iter().map(|host| Multiaddr::from(*host).with(Protocol::Udp(port)).with(Protocol::QuicV1));
    let tcp = hosts.iter().map(|host| Multiaddr::from(*host).with(Protocol::Tcp(port)));
    quic.chain(tcp).collect()
}

fn is_free(hosts: &[IpAddr], port: u16) -> bool {
    hosts.iter().all(|host| {
        let address = SocketAddr::new(*host, port);
        bind(address, Type::STREAM).is_ok() && bind(address, Type::DGRAM).is_ok()
    })
}

fn any_free_port() -> Option<u16> {
    let socket = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.local_addr().ok().map(|address| address.port())
}

/// Checks that a configured address can be bound. Non-IP addresses are left to libp2p.
fn probe(address: &Multiaddr) -> io::Result<()> {
    let (Some(host), Some(port)) = (address::ip(address), address::port(address)) else { return Ok(()) };
    let kind = if address::is_udp(address) { Type::DGRAM } else { Type::STREAM };
    bind(SocketAddr::new(host, port), kind).map(drop)
}

/// Binds without `SO_REUSEPORT`. IPv6 sockets are IPv6-only, as in libp2p.
///
/// # Errors
/// Fails if the address is not local, in use or not permitted.
pub(super) fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if kind == Type::STREAM && system::REBIND_NEEDS_REUSE_ADDRESS {
        // A port with connections in TIME_WAIT counts as free; a port with a listener does not.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(1)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_fails_if_configured_and_falls_back_if_default() {
        let taken = std::net::TcpListener::bind("0.0.0.0:0").expect("a free port");
        let port = taken.local_addr().expect("bound").port();
        // Systems other than Linux allow binding a specific address while the wildcard address is bound on the same
        // port.
        let host = if cfg!(target_os = "linux") { "127.0.0.1" } else { "0.0.0.0" };
        let named: Multiaddr = format!("/ip4/{host}/tcp/{port}").parse().expect("a multiaddr");
        let error = plan(&Listen::Exact(vec![named.clone()]), TransportKind::Real).expect_err("the port is taken");
        assert!(matches!(&error, NetError::Listen { address, .. } if *address == named), "{error}");
        assert!(error.to_string().contains("in use"), "{error}");

        let plan = free_addresses(&Listen::Default { ports: vec![port] }, TransportKind::Real).expect("another port");
        let first = plan.sets.first().expect("a set");
        let ports: Vec<_> = first.iter().filter_map(address::port).collect();
        assert!(ports.iter().all(|p| *p == ports[0] && *p != port && *p != 0), "{ports:?}");
        assert!(ports.len() >= 2);
    }

    #[test]
    fn a_taken_udp_port_is_an_error_too() {
        let taken = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let port = taken.local_addr().expect("bound").port();
        let named: Multiaddr = format!("/ip4/127.0.0.1/udp/{port}/quic-v1").parse().expect("a multiaddr");
        assert!(plan(&Listen::Exact(vec![named]), TransportKind::Real).is_err());
        // The same port is free for TCP.
        let named: Multiaddr = format!("/ip4/127.0.0.1/tcp/{port}").parse().expect("a multiaddr");
        assert!(plan(&Listen::Exact(vec![named]), TransportKind::Real).is_ok());
    }

    #[test]
    fn a_listener_that_allows_address_reuse_is_noticed() -> io::Result<()> {
        let daemon = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        daemon.set_reuse_address(true)?;
        daemon.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        daemon.listen(1)?;
        let taken = daemon.local_addr()?.as_socket().expect("an IP address");
        assert_eq!(bind(taken, Type::STREAM).expect_err("the port is taken").kind(), io::ErrorKind::AddrInUse);
        Ok(())
    }

    #[test]
    fn without_quic_only_tcp_remains_and_is_required() {
        let both = addresses_for_port(&[Ipv4Addr::LOCALHOST.into()], 4242);
        let (quic, tcp) = both.split_at(1);
        let why = io::ErrorKind::Unsupported.into();
        let reduced =
            |set: &[Multiaddr]| ListenPlan { sets: vec![set.to_vec()], awaited: Vec::new() }.without_quic(&why);
        assert_eq!(reduced(&both).expect("TCP remains").sets, [tcp]);
        assert!(reduced(&[]).is_ok(), "a node need not listen");
        let error = reduced(quic).expect_err("nothing remains");
        assert!(error.to_string().contains("QUIC is not available"), "{error}");
    }

    #[test]
    fn address_that_does_not_exist_yet_is_awaited() {
        let addresses = ["/ip4/127.0.0.1/tcp/0", "/ip4/192.0.2.1/tcp/4242"];
        let [present, absent] = addresses.map(|text| text.parse::<Multiaddr>().expect("a multiaddr"));
        let planned = plan(&Listen::Exact(vec![present.clone(), absent.clone()]), TransportKind::Real);
        assert_eq!(planned.expect("it starts"), ListenPlan { sets: vec![vec![present]], awaited: vec![absent] });
    }
}
