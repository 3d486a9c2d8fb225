//! Rate-limits dials to hosts at which no member has answered yet.
//!
//! Peer addresses are reported by other peers. By advertising a thousand peers at one unrelated host, an attacker could
//! otherwise make every node dial that host continuously.

use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Instant,
};

use futures::{FutureExt as _, future::BoxFuture};
use libp2p::{
    Multiaddr,
    core::transport::{Boxed, DialOpts, Transport as _, TransportError},
};
use p2p_node_util::lock;
use p2p_protocol::token_bucket::TokenBucket;

use super::address;

/// Maximum tracked hosts: several times the connection limit.
const MAX_HOSTS: usize = 4096;
/// Dials allowed in a burst per host: enough for several machines behind one NAT, over both TCP and QUIC.
const BURST: u32 = 64;
/// Seconds between dials of a host once its burst is used up. The interval is short enough to reconnect promptly after
/// an outage.
const SECONDS_PER_DIAL: u32 = 4;

/// Per-host dial limits. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct DialLimiter(Arc<Mutex<HashMap<IpAddr, HostTrust>>>);

#[derive(Debug)]
enum HostTrust {
    /// A member answered at this host, or the user configured it.
    Trusted,
    /// No member has answered yet. Holds the remaining dial allowance.
    Unproven(TokenBucket),
}

/// A host has used up its dial allowance.
#[derive(Debug, thiserror::Error)]
#[error("too many failed attempts to connect to {0}; retrying in a few seconds")]
struct DialRateLimited(IpAddr);

impl DialLimiter {
    /// Exempts the address's host from the limit.
    pub(super) fn trust(&self, address: &Multiaddr) {
        if let Some(host) = host(address) {
            let mut hosts = lock(&self.0);
            if make_space(&mut hosts, host, Instant::now()) {
                hosts.insert(host, HostTrust::Trusted);
            }
        }
    }

    /// Dials `address` with `transport`, unless its host is rate-limited.
    pub(super) fn dial<T: Send + 'static>(
        &self,
        transport: &mut Boxed<T>,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<BoxFuture<'static, io::Result<T>>, TransportError<io::Error>> {
        if let Some(host) = host(&address)
            && self.should_refuse(host, Instant::now())
        {
            return Ok(std::future::ready(Err(io::Error::other(DialRateLimited(host)))).boxed());
        }
        let (dial, hosts) = (transport.dial(address.clone(), options)?, self.clone());
        Ok(async move {
            let connected = dial.await?;
            hosts.trust(&address);
            Ok(connected)
        }
        .boxed())
    }

    /// Charges one dial to `host`. Returns `true` if the dial must be refused.
    fn should_refuse(&self, host: IpAddr, now: Instant) -> bool {
        let mut hosts = lock(&self.0);
        if !make_space(&mut hosts, host, now) {
            return true;
        }
        match hosts
            .entry(host)
            .or_insert_with(|| HostTrust::Unproven(TokenBucket::new(now, BURST * SECONDS_PER_DIAL, 1)))
        {
            HostTrust::Trusted => false,
            HostTrust::Unproven(bucket) => !bucket.try_take(now, SECONDS_PER_DIAL),
        }
    }
}

/// Returns whether `host` fits in the table. If the table is full, idle and trusted hosts are evicted first. Trusted
/// hosts are evicted because a peer with thousands of addresses could fill the table with them, and the next successful
/// dial restores the trust.
fn make_space(hosts: &mut HashMap<IpAddr, HostTrust>, host: IpAddr, now: Instant) -> bool {
    if hosts.len() >= MAX_HOSTS && !hosts.contains_key(&host) {
        hosts.retain(|_, other| match other {
            HostTrust::Trusted => false,
            HostTrust::Unproven(bucket) => !bucket.is_full(now),
        });
    }
    hosts.len() < MAX_HOSTS || hosts.contains_key(&host)
}

/// Returns the address's key in the table of hosts, or `None` for memory and relayed addresses.
fn host(address: &Multiaddr) -> Option<IpAddr> {
    address::ip(address).map(address::host_prefix)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(host: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + host).into())
    }

    #[test]
    fn only_unproven_hosts_are_rate_limited() {
        let (hosts, now) = (DialLimiter::default(), Instant::now());
        let dialled = |host, now| (0..1000).filter(|_| !hosts.should_refuse(host, now)).count();
        assert_eq!(dialled(at(1), now), BURST as usize);
        assert_eq!(dialled(at(1), now + Duration::from_secs(60)), 15, "one every four seconds");
        assert_eq!(dialled(at(2), now), BURST as usize, "hosts have separate limits");
        hosts.trust(&"/ip4/10.0.0.1/udp/1/quic-v1".parse().expect("a multiaddr"));
        assert_eq!(dialled(at(1), now), 1000);
        let v6 = |text: &str| address::host_prefix(text.parse().expect("an address"));
        assert_eq!(dialled(v6("2001:db8::1"), now), BURST as usize);
        assert_eq!(dialled(v6("2001:db8::2"), now), 0, "a /64 counts as one host");
    }

    #[test]
    fn tracked_hosts_are_bounded() {
        let (hosts, now) = (DialLimiter::default(), Instant::now());
        assert!((0..MAX_HOSTS as u32).all(|host| !hosts.should_refuse(at(host), now)));
        assert!(hosts.should_refuse(at(MAX_HOSTS as u32), now), "all of them were dialled just now");
        assert!(!hosts.should_refuse(at(MAX_HOSTS as u32), now + Duration::from_secs(SECONDS_PER_DIAL.into())));
        assert_eq!(lock(&hosts.0).len(), 1, "idle hosts are evicted");
    }

    #[test]
    fn many_trusted_hosts_do_not_block_new_dials() {
        let hosts = DialLimiter::default();
        for host in 0..2 * MAX_HOSTS as u32 {
            hosts.trust(&format!("/ip4/{}/tcp/1", at(host)).parse().expect("a multiaddr"));
        }
        assert!(lock(&hosts.0).len() <= MAX_HOSTS);
        assert!(!hosts.should_refuse(at(3 * MAX_HOSTS as u32), Instant::now()));
    }
}
