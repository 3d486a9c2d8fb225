//! Resolves the host name in an address with the system's resolver, at each dial.
//!
//! libp2p's DNS transport reads `/etc/resolv.conf` only once, so a daemon that started before the Wi-Fi connected, or
//! on another network, would never resolve a name again. The system's resolver also knows `/etc/hosts`, mDNS and a
//! VPN's split DNS.

use std::{
    io,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use dns_lookup::{AddrFamily, AddrInfoHints, SockType, getaddrinfo};
use futures::{
    FutureExt as _,
    future::{BoxFuture, select_ok},
};
use libp2p::{
    Multiaddr,
    core::{
        Transport,
        transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent},
    },
    multiaddr::Protocol,
};
use p2p_node_util::lock;
use tokio::sync::{Semaphore, oneshot};

use super::DialLimiter;

/// Maximum concurrent DNS lookups. Each blocks a thread and cannot be cancelled, and peers can advertise any number of
/// host names.
const MAX_LOOKUPS: usize = 8;
/// Maximum number of IP addresses that are dialled for one host name.
const MAX_ADDRESSES: usize = 8;
/// Delay between the dials of a host name's successive IP addresses (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Adds `/dns`, `/dns4` and `/dns6` addresses to a transport that dials IP addresses, and limits its dials.
pub(super) struct ResolvingTransport<T> {
    /// The underlying transport. It is shared with pending dials, which use it once their DNS lookup has finished.
    inner: Arc<Mutex<Boxed<T>>>,
    lookups: Arc<Semaphore>,
    /// The dial limits apply after DNS resolution, because a host name can resolve to any IP address.
    limiter: DialLimiter,
}

impl<T> ResolvingTransport<T> {
    pub(super) fn new(inner: Boxed<T>, limiter: DialLimiter) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)), lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)), limiter }
    }
}

/// The host name at the start of an address, and the IP version that it asks for.
struct HostName {
    name: String,
    /// `None` asks for both. The resolver must be told, because it waits for every query that it sends, and musl's
    /// fails if either query fails.
    family: Option<AddrFamily>,
}

impl HostName {
    fn of(address: &Multiaddr) -> Option<Self> {
        match address.iter().next()? {
            Protocol::Dns(name) => Some(Self { name: name.into_owned(), family: None }),
            Protocol::Dns4(name) => Some(Self { name: name.into_owned(), family: Some(AddrFamily::Inet) }),
            Protocol::Dns6(name) => Some(Self { name: name.into_owned(), family: Some(AddrFamily::Inet6) }),
            _ => None,
        }
    }

    /// Returns at least one address, in the system's order of preference.
    async fn resolve(self, lookups: Arc<Semaphore>) -> io::Result<Vec<IpAddr>> {
        let permit = lookups.acquire_owned().await.map_err(io::Error::other)?;
        let (sender, result) = oneshot::channel();
        let name = self.name.clone();
        let address = self.family.map_or(0, i32::from);
        let hints = AddrInfoHints { address, socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
        // A plain thread is used instead of `spawn_blocking`, because the runtime waits for its blocking threads at
        // shutdown, and would hang for as long as a name server does not answer.
        std::thread::Builder::new().name("resolver".into()).spawn(move || {
            let _dial_is_cancelled = sender.send(getaddrinfo(Some(&name), None, Some(hints)).map_err(io::Error::from));
            drop(permit);
        })?;
        let found = result.await.map_err(io::Error::other)?;
        let found = found.inspect_err(|error| tracing::debug!(%error, name = self.name, "a lookup failed"));
        let addresses = found.into_iter().flatten().flatten().map(|entry| entry.sockaddr.ip());
        let addresses = Vec::from_iter(addresses.take(MAX_ADDRESSES));
        if addresses.is_empty() {
            return Err(io::Error::other(format!("the host name {} cannot be resolved", self.name)));
        }
        Ok(addresses)
    }
}

impl<T: Send + 'static> Transport for ResolvingTransport<T> {
    type Output = T;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<T> as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<T>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        lock(&self.inner).listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        lock(&self.inner).remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let Some(host) = HostName::of(&address) else {
            return self.limiter.dial(&mut lock(&self.inner), address, options);
        };
        let inner = self.inner.clone();
        let limiter = self.limiter.clone();
        let lookup = host.resolve(self.lookups.clone());
        let attempt = move |(position, ip): (u32, IpAddr)| {
            let resolved = Multiaddr::from_iter(std::iter::once(ip.into()).chain(address.iter().skip(1)));
            let inner = inner.clone();
            let limiter = limiter.clone();
            async move {
                tokio::time::sleep(ATTEMPT_DELAY * position).await;
                let dial = limiter.dial(&mut lock(&inner), resolved, options);
                match dial {
                    Ok(dial) => dial.await,
                    Err(TransportError::Other(error)) => Err(error),
                    Err(unsupported) => Err(io::Error::other(unsupported)),
                }
            }
            .boxed()
        };
        Ok(async move { Ok(select_ok((0..).zip(lookup.await?).map(attempt)).await?.0) }.boxed())
    }

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *lock(&self.inner)).poll(context)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::{
        core::{Endpoint, transport::PortUse},
        tcp,
    };

    use super::*;

    #[tokio::test]
    async fn host_name_and_ip_address_reach_the_same_listener() -> io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let mut transport = ResolvingTransport::new(tcp::tokio::Transport::default().boxed(), DialLimiter::default());
        // A host name that is an IP address literal resolves without a name server.
        for (host, connects) in
            [("ip4/127.0.0.1", true), ("dns/localhost", true), ("dns4/localhost", true), ("dns6/127.0.0.1", false)]
        {
            let address = format!("/{host}/tcp/{port}").parse().expect("a multiaddr");
            let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
            let dial = transport.dial(address, options).expect("a supported address");
            assert_eq!(dial.await.is_ok(), connects, "{host}");
        }
        Ok(())
    }
}
