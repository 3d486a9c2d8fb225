//! Simulates audits, in which a node checks that a neighbour holds its assigned chunks, and counts their network
//! traffic.

use std::time::Duration;

use p2p_protocol::{
    Key,
    replication::{AuditOutcome, EXTRA, RepairInput},
};

use crate::{
    node::{AuditCacheKey, DiskRow, NodeId},
    world::{Event, World},
};

/// Bytes of an audit round trip that finds no difference: two frame headers, the catalogue and view fingerprints in
/// both directions, and one set fingerprint.
const EQUAL_BYTES: u64 = 2 * 9 + 2 * 48 + 16;
/// Number of chunks for which one audit requests a proof of possession.
const PROOFS: usize = 8;
/// Bytes per proved chunk: its multihash and the 16-byte proof. The nonce is shared.
const PROOF_BYTES: u64 = 34 + 16;
/// Timeout for an unreachable peer.
const TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Makes node `id` audit `peer`.
    pub(crate) fn audit(&mut self, id: NodeId, starts: u32, peer: NodeId) {
        if self.running(id, starts).is_none() {
            return;
        }
        self.stats.audits += 1;
        let before = self.stats.audit_bytes;
        let there = self.reaches(id, peer);
        let outcome = if there { self.compare_holdings(id, peer) } else { AuditOutcome::Failed };
        if self.recently_restarted(id) {
            self.stats.restart_bytes += self.stats.audit_bytes - before;
        }
        let wait = if there { self.delay() } else { TIMEOUT };
        let input = RepairInput::Audited(self.nodes[peer].peer, outcome);
        self.after(wait, Event::Input { node: id, starts, input });
    }

    /// Returns whether a node restarted so recently that its traffic counts as a cost of the restart.
    pub(crate) fn recently_restarted(&self, id: NodeId) -> bool {
        let window = self.settings.audit_interval + Duration::from_secs(60);
        self.nodes[id].restarted.is_some_and(|at| self.now - at < window)
    }

    fn compare_holdings(&mut self, id: NodeId, peer: NodeId) -> AuditOutcome {
        self.stats.audit_bytes += EQUAL_BYTES;
        if self.closed_form_audits {
            // Count the cost of an audit that finds no difference, with each proof checked against a local copy or
            // another holder.
            self.stats.audit_bytes += PROOFS as u64 * 2 * PROOF_BYTES;
            return AuditOutcome::Equal;
        }
        let (Some(mine), Some(theirs)) = (self.view(id), self.view(peer)) else { return AuditOutcome::Failed };
        let around = 2 * (usize::from(self.max_copies(id)) + EXTRA);
        let key = self.nodes[peer].key;
        if mine.ranking().nearest(&key, around) != theirs.ranking().nearest(&key, around)
            || self.nodes[id].disk.catalogue.fingerprint() != self.nodes[peer].disk.catalogue.fingerprint()
        {
            return AuditOutcome::Incomparable;
        }
        let rank = mine.rank_of(key);
        let Some(running) = &self.nodes[id].running else { return AuditOutcome::Failed };
        let changes = (self.nodes[id].disk.changes, self.nodes[peer].disk.changes);
        let cache_key = AuditCacheKey { changes, rank: rank.clone() };
        let ranges = running.indexer.ranges();
        let expected = |key: &Key, stored: &DiskRow| {
            let copies = stored.row.copies();
            rank.nearer(key) < usize::from(copies) && ranges.get(&copies).is_some_and(|part| part.contains(key))
        };
        let known = running.audit_cache.get(&peer).filter(|(found, _)| *found == cache_key);
        let mut keys = known.map(|(_, keys)| keys.clone());
        if keys.is_none() {
            let there = &self.nodes[peer];
            let rows = self.nodes[id].disk.rows.iter().filter(|(key, stored)| expected(key, stored));
            let (mut lacks, mut edges, mut last, mut all) = (Vec::new(), 0, false, Vec::new());
            for (key, _) in rows {
                let lacking = !there.liar && !there.disk.holds(key);
                lacks.extend(lacking.then_some(*key));
                edges += u64::from(lacking != last);
                last = lacking;
                all.push(*key);
            }
            if !lacks.is_empty() {
                // Set reconciliation must locate each boundary of a run of missing chunks. That takes log16(n) steps of
                // 16 fingerprints, and a list of 32 chunks. The range between two boundaries is empty on one side, so
                // it is sent as an empty range.
                self.stats.audit_bytes += edges * (600 + 34 * 32);
                return AuditOutcome::Lacks { keys: lacks, filling: false };
            }
            keys = Some(all);
        }
        let keys = keys.unwrap_or_default();
        let picked = (0..PROOFS.min(keys.len())).map(|_| keys[self.rng.below(keys.len())]);
        let rows = &self.nodes[id].disk.rows;
        let proving: Vec<(Key, u32, bool)> =
            picked.filter_map(|key| rows.get(&key).map(|stored| (key, stored.row.entry.length, stored.held))).collect();
        if let Some(running) = &mut self.nodes[id].running {
            running.audit_cache.insert(peer, (cache_key, keys));
        }
        let failed = self.prove(id, peer, &proving);
        if failed.is_empty() { AuditOutcome::Equal } else { AuditOutcome::Lied(failed) }
    }

    /// Requests proofs from `peer` and returns the keys that it failed to prove.
    ///
    /// For a chunk that the auditor holds, it checks the proof against its own copy. For any other chunk, it sends
    /// another holder the same nonce, and fetches the chunk if the two proofs differ.
    fn prove(&mut self, id: NodeId, peer: NodeId, proving: &[(Key, u32, bool)]) -> Vec<Key> {
        let mut failed = Vec::new();
        for &(key, length, held) in proving {
            let has_chunk = self.nodes[peer].disk.holds(&key);
            self.stats.audit_bytes += PROOF_BYTES;
            if held {
                failed.extend((!has_chunk).then_some(key));
                continue;
            }
            let connected = &self.nodes[id].connected;
            let others = self.model.holders(&key).filter(|other| *other != peer && connected.contains(other));
            let other = others.min_by_key(|other| self.nodes[*other].key.distance(&key));
            if other.is_some() {
                self.stats.audit_bytes += PROOF_BYTES;
                if !has_chunk {
                    self.stats.audit_bytes += u64::from(length);
                    failed.push(key);
                }
            }
        }
        failed
    }

    pub(crate) fn max_copies(&self, id: NodeId) -> u8 {
        self.nodes[id].running.as_ref().map_or(1, |running| running.indexer.max_copies())
    }
}
