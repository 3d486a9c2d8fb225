//! Statistics of a simulation run.

use std::time::Duration;

/// Counters of a run, summed over all nodes.
#[derive(Clone, Default, Debug)]
pub struct RunStats {
    /// Chunk copies fetched by repair.
    pub pulls: u64,
    /// The number of those fetches that came from another site.
    pub crossings: u64,
    /// Bytes fetched by repair.
    pub pulled_bytes: u64,
    /// Part of `pulled_bytes` fetched by nodes among the k nearest that joined after [`since`](Self::since).
    pub joined_bytes: u64,
    /// Part of `pulled_bytes` fetched because a holder was offline for longer than the repair delay.
    pub absent_bytes: u64,
    /// Start of the measurement.
    pub since: Duration,
    /// Bytes of live copies lost with disks and peers.
    pub lost_copy_bytes: u64,
    /// Chunks of which no copy is left.
    pub lost: u64,
    /// Bytes of the chunks with no copy left.
    pub lost_bytes: u64,
    /// Unreferenced chunks that garbage collection deleted.
    pub freed: u64,
    /// Cached copies evicted.
    pub evicted: u64,
    /// Bytes of manifests that were read.
    pub manifest_bytes: u64,
    /// Manifest bytes that sampled roots would have cost with leaves of 1,024 entries.
    pub wide_manifest_bytes: u64,
    /// Queries for which chunks a peer holds, that were sent to full peers.
    pub queries_to_full: u64,
    /// Queries for which chunks a peer holds, in total.
    pub queries: u64,
    /// Bytes of audits, both ways.
    pub audit_bytes: u64,
    /// Number of audits.
    pub audits: u64,
    /// Bytes of publications that were sent by gossip and catalogue sync.
    pub gossip_bytes: u64,
    /// Bytes of queries for which chunks a peer holds, and of the proofs that precede evictions.
    pub query_bytes: u64,
    /// Bytes of traffic caused by restarts within the repair delay.
    pub restart_bytes: u64,
    /// Number of restarts within the repair delay.
    pub restarts: u64,
    /// Number of Kademlia lookups. One lookup serves all keys in a region of the keyspace.
    pub lookups: u64,
    /// Rows of reference tables that indexing has written.
    pub row_writes: u64,
    /// History indexing steps for a version whose number lies between two versions that were already indexed.
    pub steps_between: u64,
    /// History indexing steps that were incomplete because a manifest node was unavailable.
    pub broken_steps: u64,
    /// Times that a node was stopped in the middle of a history indexing step.
    pub interruptions: u64,
    /// Rebuilt histories that were swept for stale references.
    pub sweeps: u64,
    /// Chunks that adds did not send, because an earlier version had already stored them.
    pub unsent: u64,
    /// Time from each loss of a copy to its replacement.
    pub repairs: Vec<Duration>,
}

impl RunStats {
    /// Returns the mean repair time in seconds, or 0 without repairs.
    pub fn repair_mean(&self) -> f64 {
        let all: f64 = self.repairs.iter().map(Duration::as_secs_f64).sum();
        if self.repairs.is_empty() { 0.0 } else { all / self.repairs.len() as f64 }
    }

    /// Returns the bytes fetched to replace permanently lost copies.
    pub fn moved_for_losses(&self) -> u64 {
        self.pulled_bytes - self.joined_bytes - self.absent_bytes
    }

    /// Returns a percentile of the repair times in seconds, or 0 without repairs.
    pub fn repair_percentile(&mut self, percent: usize) -> f64 {
        self.repairs.sort_unstable();
        let at = (self.repairs.len() * percent / 100).min(self.repairs.len().saturating_sub(1));
        self.repairs.get(at).map_or(0.0, Duration::as_secs_f64)
    }
}
