//! Reports what uses this machine's disk space, and how much content the whole network can hold, allowing for all
//! copies.

use std::collections::BTreeSet;

use p2p_protocol::replication::{EXTRA, MARGIN};

use super::{NodeStatus, StoreSpace};
use crate::{error::Result, report::DiskUsageReport};

impl NodeStatus<'_> {
    /// Breaks this machine's disk usage down by the reason for which each chunk is kept. Reads one row per chunk, and
    /// contacts no peer.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn disk_usage(self) -> Result<DiskUsageReport> {
        let services = self.services;
        let shares = services.repair.disk_shares().await?;
        let usage = services.store.usage();
        let lists_all = services.store.takes_copies() && services.locate.seen() <= 1 + EXTRA + MARGIN;
        let unshared = if lists_all { Some(services.fs.history().unshared_bytes().await?) } else { None };
        Ok(DiskUsageReport {
            disk_bytes: usage.disk_bytes,
            copies: shares.copies,
            pins: shares.pins,
            unpublished: shares.unpublished,
            to_free: shares.released,
            saved_by_compression: usage.bytes - usage.disk_bytes,
            saved_by_sharing: unshared.map(|bytes| bytes.saturating_sub(shares.listed)),
        })
    }

    /// Returns the network's usable space: the space that the storing machines last reported, divided by the number of
    /// copies.
    pub fn network_space(self) -> StoreSpace {
        let services = self.services;
        let mut peers = BTreeSet::from_iter(services.locate.storing().into_iter().map(|(peer, ..)| peer));
        peers.extend(services.locate.missing());
        peers.remove(&services.network.local());
        let told = |peer: p2p_protocol::PeerId| {
            let handshake = || services.copy_check.handshake(&peer).map(|of| (of.capacity_bytes, of.free_bytes));
            let peer_report = self.node.monitor().peer_report(&peer.to_string());
            peer_report.and_then(|peer_report| peer_report.space()).or_else(handshake)
        };
        let mut machines: Vec<_> = peers.into_iter().filter_map(told).collect();
        // A light machine that knows of no storing machine reports the space of its outbox.
        if services.store.takes_copies() || machines.is_empty() {
            let own = services.store.usage();
            machines.push((own.capacity_bytes, own.free_bytes));
        }
        let (capacities, free) = machines.into_iter().unzip();
        let free_bytes = usable(free, services.replicas);
        StoreSpace { used_bytes: usable(capacities, services.replicas).saturating_sub(free_bytes), free_bytes }
    }
}

/// Returns how many bytes of content fit on machines of these sizes, given that each copy must be on a different
/// machine.
fn usable(mut machines: Vec<u64>, copies: u8) -> u64 {
    machines.sort_unstable_by(|a, b| b.cmp(a));
    let copies = machines.len().min(copies.into());
    // Each of the `largest` machines can hold at most one whole copy, so the other machines must hold the remaining
    // copies.
    let bound =
        |largest: usize| machines[largest..].iter().copied().fold(0, u64::saturating_add) / (copies - largest) as u64;
    (0..copies).map(bound).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_machine_holds_one_copy_at_most() {
        assert_eq!(usable(vec![30; 6], 3), 60);
        assert_eq!(usable(vec![10, 1000, 20], 2), 30);
        assert_eq!(usable(vec![10, 1000], 3), 10);
        assert_eq!(usable(Vec::new(), 3), 0);
    }
}
