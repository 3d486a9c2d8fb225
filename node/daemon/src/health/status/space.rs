//! Where this machine's disk went, and the room that the whole network has for content with all its copies.

use std::collections::BTreeSet;

use p2p_protocol::replication::{EXTRA, MARGIN};

use super::{NodeStatus, StoreSpace};
use crate::{error::Result, report::DiskUsageReport};

impl NodeStatus<'_> {
    /// Returns what the chunks on this machine are kept for. It reads a row for each, and asks no peer.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn disk_usage(self) -> Result<DiskUsageReport> {
        let services = self.services;
        let shares = services.repair.disk_shares().await?;
        let usage = services.store.usage();
        let lists_all = services.store.takes_copies() && services.locate.seen() <= 1 + EXTRA + MARGIN;
        let unshared = if lists_all { Some(services.fs.past().unshared_bytes().await?) } else { None };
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

    /// Returns the space of all storing machines as they last told it, divided among the copies.
    pub fn network_space(self) -> StoreSpace {
        let services = self.services;
        let mut peers = BTreeSet::from_iter(services.locate.storing().into_iter().map(|(peer, ..)| peer));
        peers.extend(services.locate.missing());
        peers.remove(&services.network.local());
        let told = |peer: p2p_protocol::PeerId| {
            let peer_report =
                self.node.monitor().peer_report(&peer.to_string()).filter(|peer_report| peer_report.stores);
            let handshake = || services.copy_check.handshake(&peer).map(|of| (of.capacity_bytes, of.free_bytes));
            peer_report.map(|peer_report| (peer_report.capacity, peer_report.free_bytes)).or_else(handshake)
        };
        let mut machines: Vec<_> = peers.into_iter().filter_map(told).collect();
        // A light machine that knows no other has its outbox.
        if services.store.takes_copies() || machines.is_empty() {
            let own = services.store.usage();
            machines.push((own.capacity_bytes, own.free_bytes));
        }
        let (capacities, free) = machines.into_iter().unzip();
        let free_bytes = usable(free, services.replicas);
        StoreSpace { used_bytes: usable(capacities, services.replicas).saturating_sub(free_bytes), free_bytes }
    }
}

/// Returns the content that fits if each copy must be on another machine.
fn usable(mut machines: Vec<u64>, copies: u8) -> u64 {
    machines.sort_unstable_by(|a, b| b.cmp(a));
    let copies = machines.len().min(copies.into());
    // If the largest few have a whole copy each, the rest must hold the other copies.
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
