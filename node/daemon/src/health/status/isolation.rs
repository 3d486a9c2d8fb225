//! Diagnostics for a machine that has reached no other machine or has a wrong clock.

use std::{collections::BTreeSet, time::Duration};

use libp2p::{Multiaddr, multiaddr::Protocol};
use p2p_node_cluster::peers::clock_check::WrongClock;
use p2p_node_net::IncompatiblePeer;
use p2p_node_platform::consent::NO_NETWORK_BLOCK;
use p2p_node_util::wording::first_few;

use super::NodeStatus;
use crate::node::LocalNode;

/// Maximum number of machines or addresses in one message.
const MAX_NAMED: usize = 3;
/// Delay before isolation is logged, so that machines starting together can connect.
const START_GRACE: Duration = Duration::from_secs(3);

/// Explains why no peer has been reached since the start. Returns `None` if one was reached or none is expected.
pub(super) fn isolation_reason(node: &LocalNode) -> Option<String> {
    let (services, expected) = (node.services(), node.expected_peers()?);
    let table = services.network.peers().borrow().clone();
    if table.ever_connected || table.peers.values().any(|peer| peer.connected) {
        return None;
    }
    let departed = node.departed();
    let mut awaited = expected.remembered.clone();
    awaited.retain(|peer| departed.iter().all(|note| note.machine != *peer));
    // Isolation is expected once all other machines have been forgotten or locked out.
    let excluded = node.membership().excluded_peers();
    let had_others = !expected.remembered.is_empty() || !departed.is_empty() || !excluded.is_empty();
    let is_member = !excluded.contains(&services.network.local());
    if awaited.is_empty() && had_others && is_member && table.refused_by.is_none() {
        return None;
    }
    let check = format!(
        "check that another machine is running and that {NO_NETWORK_BLOCK} blocks it, or pass its address to \
         `p2p-node connect`"
    );
    let new_code = "the join code is outdated or belongs to another network; join again with the code that `p2p-node \
                    network code` prints there";
    let cause = match &table.refused_by {
        _ if node.membership().is_excluded(&services.network.local()) => "this machine was locked out".to_owned(),
        _ if services.catalogue.member_list().is_forgotten(&services.network.local()) => {
            "this machine was forgotten, and waits for `p2p-node network join`".to_owned()
        }
        Some(address) if node.membership().is_private() => {
            format!("the machine at {} refuses this one: {new_code}", host_and_port(address))
        }
        Some(address) => format!("the machine at {} belongs to another network", host_and_port(address)),
        None if !table.incompatible.is_empty() => {
            let describe = |(peer, other): (_, &IncompatiblePeer)| {
                format!("{} runs p2p-node {}", services.locate.display_name(peer), other.version)
            };
            format!(
                "{}; upgrade all machines to the same version",
                format_list(table.incompatible.iter().map(describe))
            )
        }
        None if node.wrong_clock().borrow().is_some() => {
            "this machine's clock is wrong, which can make every connection fail".to_owned()
        }
        None if !awaited.is_empty() => {
            let names = awaited.iter().map(|peer| services.locate.display_name(peer));
            format!("no answer from {}; {check}", format_list(names))
        }
        None if table.foreign_peers > 0 && node.membership().is_private() => {
            format!("a machine on the local network refuses this one; if it is the right one, {new_code}")
        }
        None if !expected.addresses.is_empty() => {
            format!("no answer at {}; {check}", format_list(expected.addresses.iter().map(host_and_port)))
        }
        None => format!("no address of another machine is known; {check}"),
    };
    Some(format!("no other machine of \"{}\" has been reached yet: {cause}", node.network_name()))
}

/// Describes the problem with this machine's clock, if any.
pub(super) fn wrong_clock(node: &LocalNode) -> Option<String> {
    let WrongClock { local, peer } = (*node.wrong_clock().borrow())?;
    let here = format!("this machine's clock says {}", date(local));
    Some(match peer {
        None => format!("{here}, which is wrong by years: set the date and time"),
        Some((peer, time)) => {
            let peer = node.services().locate.display_name(&peer);
            format!("{here}, and the clock of {peer} says {}: correct the one that is wrong", date(time))
        }
    })
}

impl NodeStatus<'_> {
    /// Logs isolation and a wrong clock when they begin and end. Runs until it is dropped.
    pub async fn log_problems(self) {
        tokio::join!(log_isolation(self.node), log_clock(self.node));
    }
}

async fn log_isolation(node: &LocalNode) {
    let mut table = node.services().network.peers();
    tokio::time::sleep(START_GRACE).await;
    node.services().locate.discovered().await;
    let mut logged = None;
    while let Some(message) = isolation_reason(node) {
        if logged.as_ref() != Some(&message) {
            // Known machines may just be off, but a failed first join needs attention even with `-q`.
            if node.expected_peers().is_some_and(|peers| peers.remembered.is_empty() && !peers.addresses.is_empty()) {
                tracing::error!("{message}");
            } else {
                tracing::warn!("{message}");
            }
            logged = Some(message);
        }
        if table.changed().await.is_err() {
            return;
        }
    }
    if logged.is_some() {
        tracing::info!("another machine of \"{}\" was reached", node.network_name());
    }
}

async fn log_clock(node: &LocalNode) {
    let mut finding = node.wrong_clock();
    // Wait for discovery, because peer labels are known only after the first handshakes.
    node.services().locate.discovered().await;
    while finding.wait_for(Option::is_some).await.is_ok() {
        if let Some(message) = wrong_clock(node) {
            tracing::error!("{message}");
        }
        if finding.wait_for(Option::is_none).await.is_err() {
            return;
        }
    }
}

fn date(unix_seconds: u64) -> String {
    let time = i64::try_from(unix_seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%Y-%m-%d").to_string()
}

/// Formats an address as in firewall rules: `192.0.2.7:4242`.
fn host_and_port(address: &Multiaddr) -> String {
    let parts = address.iter().map_while(|part| match part {
        Protocol::Ip4(ip) => Some(ip.to_string()),
        Protocol::Ip6(ip) => Some(format!("[{ip}]")),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) | Protocol::Dnsaddr(name) => {
            Some(name.into_owned())
        }
        Protocol::Tcp(port) | Protocol::Udp(port) => Some(port.to_string()),
        _ => None,
    });
    parts.collect::<Vec<_>>().join(":")
}

/// Joins the first few distinct items and counts the rest.
fn format_list(items: impl Iterator<Item = String>) -> String {
    first_few(BTreeSet::from_iter(items), MAX_NAMED)
}
