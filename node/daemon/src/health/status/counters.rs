//! Collects the counters and timings that are exposed only as metrics.

use std::sync::atomic::Ordering;

use p2p_node_cluster::copies::audit::AuditStats;
use p2p_node_util::timing::DurationHistogram;

use super::NodeStatus;
use crate::report::SafetyLevel;

/// Counters and timings for the metrics. Totals are counted from the start of the node.
#[derive(Debug)]
pub struct NodeCounters {
    /// Statistics of the audits, which compare this node's chunks with those of its neighbours.
    pub audits: AuditStats,
    /// Peers that are connected directly.
    pub direct: usize,
    /// Peers that are connected through a relay.
    pub relayed: usize,
    /// Durations of the store's commits.
    pub commits: DurationHistogram,
    /// The part of each commit that syncs chunks to disk.
    pub syncs: DurationHistogram,
    /// Durations of catalogue sync sessions.
    pub sessions: DurationHistogram,
    /// Durations of peer and provider lookups.
    pub lookups: DurationHistogram,
    /// Publications received by gossip: accepted, ignored and rejected.
    pub gossip: [u64; 3],
    /// Bytes sent and received: directly, then through relays.
    pub transferred: [(u64, u64); 2],
    /// Bytes fetched by repair.
    pub repaired_bytes: u64,
    /// The number of warnings and the number of critical findings in the monitor's last verdict.
    pub findings: [usize; 2],
}

impl NodeStatus<'_> {
    /// Reads the counters.
    pub fn counters(self) -> NodeCounters {
        let services = self.services;
        let table = services.network.peers().borrow().clone();
        let connected = || table.peers.values().filter(|peer| peer.connected);
        let relayed = connected().filter(|peer| peer.relayed).count();
        let verdicts = services.catalogue.gossip_counts();
        let timings = services.store.timings();
        NodeCounters {
            audits: services.audit.stats(),
            direct: connected().count() - relayed,
            relayed,
            commits: timings.commit.clone(),
            syncs: timings.sync.clone(),
            sessions: services.catalogue_sync.timing().clone(),
            transferred: services.transfer.transferred_by_path(),
            repaired_bytes: services.repair.health().repaired_bytes,
            findings: [SafetyLevel::Warning, SafetyLevel::Critical]
                .map(|level| self.node.monitor().count_findings(level)),
            lookups: services.network.lookups().clone(),
            gossip: [&verdicts.accepted, &verdicts.ignored, &verdicts.rejected]
                .map(|count| count.load(Ordering::Relaxed)),
        }
    }
}
