//! Executes the outputs of a node's state machines on its simulated disk and network.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use p2p_protocol::{
    ChunkRef, Key,
    manifest::{ENTRY_BYTES, LEAF_ENTRIES},
    replication::{
        KeyRange, KeyRangeSet, LocalTime, PullOutcome, ReferenceRow, Referrer, RepairInput, RepairOutput, SCAN_ROWS,
        ScannedRow,
        indexer::{self, IndexerSource},
    },
    state_machine::StateMachine as _,
};

use crate::{
    catalogue::root_in,
    node::{DiskRow, NodeId},
    sampled,
    world::{Event, World},
};

/// Transfer rate between two nodes.
const BYTES_PER_SECOND: f64 = 100e6;
/// Timeout for an unreachable peer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// If indexing changes at most this many rows, the repair loop rescans their keys one by one instead of whole key
/// ranges.
const MAX_TOUCHED_KEYS: usize = 64;
/// Entries per leaf in the alternative manifest layout whose cost is also reported.
const WIDE_LEAF: u64 = 1024;
/// Bytes per chunk in a query for which chunks a peer holds, including the response.
const QUERY_BYTES: u64 = 34 + 6;
const FRAME_BYTES: u64 = 20;

impl World {
    /// Executes the outputs of a node's state machines until none remain.
    pub(crate) fn drive(&mut self, id: NodeId) {
        loop {
            let now = self.instant();
            let Some(running) = &mut self.nodes[id].running else { return };
            if let Some(output) = running.indexer.poll_output() {
                self.run_indexer_output(id, output);
            } else if running.discovered && running.rank.as_ref() != Some(running.repair.indexed_rank()) {
                let rank = running.repair.indexed_rank().clone();
                running.rank = Some(rank.clone());
                running.indexer.handle(now, indexer::IndexerInput::RankChanged(rank));
            } else if running.max_copies != running.indexer.max_copies() {
                running.max_copies = running.indexer.max_copies();
                running.repair.handle(now, RepairInput::MaxCopies(running.max_copies));
            } else if let Some(output) = running.repair.poll_output() {
                self.run_repair_output(id, output);
            } else {
                break;
            }
        }
        let flags = self.nodes[id].flags();
        if let Some(running) = &mut self.nodes[id].running
            && (running.full != flags.full || running.indexes_all != flags.indexes_all)
        {
            running.full = flags.full;
            running.indexes_all = flags.indexes_all;
            self.announce_flags(id);
        }
        self.arm_timer(id);
    }

    fn arm_timer(&mut self, id: NodeId) {
        let now = self.instant();
        let node = &mut self.nodes[id];
        let starts = node.starts;
        let Some(running) = &mut node.running else { return };
        let times = [running.repair.poll_timeout(), running.indexer.poll_timeout()];
        let Some(at) = times.into_iter().flatten().map(|(at, _)| at.max(now)).min() else { return };
        if running.timer.is_none_or(|timer| at < timer) {
            running.timer = Some(at);
            let at = at - self.base;
            self.at(at, Event::Timer { node: id, starts });
        }
    }

    fn run_repair_output(&mut self, id: NodeId, output: RepairOutput) {
        let starts = self.nodes[id].starts;
        match output {
            RepairOutput::Scan { scan, range } => {
                let (rows, ended) = self.scan(id, &range);
                let now = self.instant();
                if let Some(running) = &mut self.nodes[id].running {
                    running.repair.handle(now, RepairInput::Rows { scan, rows, ended });
                }
            }
            RepairOutput::Query { request, peer, entries } => {
                let keys: Vec<Key> = entries.iter().map(ChunkRef::key).collect();
                self.stats.query_bytes += 2 * FRAME_BYTES + QUERY_BYTES * keys.len() as u64;
                let (wait, peer) = (self.delay(), self.by_peer[&peer]);
                self.stats.queries += 1;
                let full = self.nodes[peer].running.as_ref().is_some_and(|there| there.full);
                self.stats.queries_to_full += u64::from(full);
                self.after(wait, Event::Query { node: id, starts, peer, request, keys });
            }
            RepairOutput::Prove { request, peer, entries } => {
                let keys: Vec<Key> = entries.iter().map(ChunkRef::key).collect();
                self.stats.query_bytes += 2 * FRAME_BYTES + (34 + 16) * keys.len() as u64;
                let (wait, peer) = (self.delay(), self.by_peer[&peer]);
                self.after(wait, Event::Prove { node: id, starts, peer, request, keys });
            }
            RepairOutput::Pull { entry, .. } if self.nodes[id].liar => {
                self.after(
                    TIMEOUT,
                    Event::Input { node: id, starts, input: RepairInput::Pulled(entry.key(), PullOutcome::Failed) },
                );
            }
            RepairOutput::Pull { entry, from } => {
                let key = entry.key();
                let mut from: Vec<NodeId> = from.iter().filter_map(|peer| self.by_peer.get(peer).copied()).collect();
                from.sort_by_key(|peer| self.nodes[*peer].location.site != self.nodes[id].location.site);
                let source = self.source(id, &key, &from);
                let wait = match source {
                    Some(_) => self.delay() + Duration::from_secs_f64(f64::from(entry.length) / BYTES_PER_SECOND),
                    None => TIMEOUT,
                };
                let source = source.map(|source| (source, self.nodes[source].starts));
                self.after(wait, Event::Pulled { node: id, starts, key, entry, source });
            }
            RepairOutput::Audit(peer) => {
                let (wait, peer) = (self.delay(), self.by_peer[&peer]);
                self.after(wait, Event::Audit { node: id, starts, peer });
            }
            RepairOutput::CatalogueSync(peer) => {
                let (wait, peer, begun) = (self.delay(), self.by_peer[&peer], self.instant());
                self.after(wait, Event::CatalogueSync { node: id, starts, peer, begun });
            }
            RepairOutput::Free(entries) => {
                // The delay lets a renewal race with the deletion.
                let wait = self.delay();
                self.after(wait, Event::Free { node: id, starts, entries });
            }
            RepairOutput::Evict(entries) => self.evict(id, &entries),
        }
    }

    fn scan(&self, id: NodeId, range: &KeyRange) -> (Vec<ScannedRow>, bool) {
        let from = self.nodes[id].disk.rows.range(range.from..);
        let mut rows = from.take_while(|(key, _)| range.contains(key));
        let page = rows.by_ref().take(SCAN_ROWS);
        let page: Vec<_> =
            page.map(|(key, stored)| ScannedRow { key: *key, row: stored.row.clone(), held: stored.held }).collect();
        (page, rows.next().is_none())
    }

    /// Picks the node to fetch a chunk from: a reachable holder in `from`, or else the nearest connected holder.
    pub(crate) fn source(&self, id: NodeId, key: &Key, from: &[NodeId]) -> Option<NodeId> {
        let can_serve = |peer: &NodeId| self.reaches(id, *peer) && self.nodes[*peer].disk.holds(key);
        let holder = from.iter().copied().find(|peer| can_serve(peer));
        // In a large network, a lookup also finds unknown peers.
        let known = |peer: &NodeId| self.is_large() || self.nodes[id].connected.contains(peer);
        holder.or_else(|| {
            let near = self.model.holders(key).filter(|peer| *peer != id && known(peer)).filter(can_serve);
            near.min_by_key(|peer| self.nodes[*peer].key.distance(key))
        })
    }

    pub(crate) fn on_query(&mut self, id: NodeId, starts: u32, peer: NodeId, request: u64, keys: &[Key]) {
        let there = self.reaches(id, peer);
        let (disk, liar) = (&self.nodes[peer].disk, self.nodes[peer].liar);
        let has = there.then(|| keys.iter().map(|key| liar || disk.holds(key)).collect());
        let wait = if there { self.delay() } else { TIMEOUT };
        self.after(wait, Event::Input { node: id, starts, input: RepairInput::Holdings { request, has } });
    }

    pub(crate) fn on_prove(&mut self, id: NodeId, starts: u32, peer: NodeId, request: u64, keys: &[Key]) {
        // A proof counts only if its connection confirms the location that the node assumes.
        let assumed = self.view(id).map(|view| view.location(&self.nodes[peer].peer));
        let there = self.reaches(id, peer) && assumed == Some(self.nodes[peer].location);
        let disk = &self.nodes[peer].disk;
        let proved = there.then(|| keys.iter().map(|key| disk.holds(key)).collect());
        let wait = if there { self.delay() } else { TIMEOUT };
        self.after(wait, Event::Input { node: id, starts, input: RepairInput::Proved { request, proved } });
    }

    pub(crate) fn on_pulled(
        &mut self,
        id: NodeId,
        starts: u32,
        key: Key,
        entry: ChunkRef,
        source: Option<(NodeId, u32)>,
    ) {
        if self.running(id, starts).is_none() {
            return;
        }
        let served = |(peer, run): (NodeId, u32)| {
            self.reaches(id, peer) && self.nodes[peer].starts == run && self.nodes[peer].disk.holds(&key)
        };
        // Classify the cause of the fetch before storing the chunk, which makes this node a holder.
        let (joined, absent) = self.pull_cause(id, &key);
        let outcome = if !source.is_some_and(served) {
            PullOutcome::Failed
        } else if self.store(id, key, entry) {
            self.stats.pulls += 1;
            let bytes = u64::from(entry.length);
            self.stats.pulled_bytes += bytes;
            let site_of = |node: NodeId| self.nodes[node].location.site;
            self.stats.crossings += u64::from(source.is_some_and(|(source, _)| site_of(source) != site_of(id)));
            self.stats.joined_bytes += u64::from(joined) * bytes;
            self.stats.absent_bytes += u64::from(absent && !joined) * bytes;
            let waited = self.model.on_pulled(key, self.now);
            self.stats.repairs.extend(waited);
            PullOutcome::Stored
        } else {
            PullOutcome::NoSpace
        };
        self.send(id, RepairInput::Pulled(key, outcome));
        self.report_space(id);
    }

    /// Returns whether the fetch is due to this node having joined recently, and whether a holder of the chunk is
    /// offline.
    fn pull_cause(&self, id: NodeId, key: &Key) -> (bool, bool) {
        let copies = self.model.wanted_copies(key);
        let joined = self.nodes[id].joined > self.stats.since && self.nearest_up(key, copies).contains(&id);
        let absent = self.model.holders(key).any(|holder| !self.nodes[holder].is_up());
        (joined, absent)
    }

    /// Stores and acknowledges a chunk. Returns `false` if the disk is full.
    pub(crate) fn store(&mut self, id: NodeId, key: Key, entry: ChunkRef) -> bool {
        let now = self.instant();
        let node = &mut self.nodes[id];
        let Some(running) = &node.running else { return false };
        if node.liar {
            return true;
        }
        let time = running.repair.local_time(now);
        let held = node.disk.holds(&key);
        if !held && node.disk.used + u64::from(entry.length) > node.disk.capacity {
            return false;
        }
        let stored =
            node.disk.rows.entry(key).or_insert_with(|| DiskRow { row: ReferenceRow::new(entry, time), held: false });
        stored.row.renew(time);
        if !held {
            stored.held = true;
            node.disk.changes += 1;
            node.disk.used += u64::from(entry.length);
        }
        let unreferenced = !stored.row.is_referenced();
        self.model.add_copy(key, id);
        if unreferenced {
            self.send(id, RepairInput::Unreferenced);
        }
        true
    }

    /// Reports a node's disk usage to its repair loop.
    pub(crate) fn report_space(&mut self, id: NodeId) {
        let (used, capacity) = (self.nodes[id].disk.used, self.nodes[id].disk.capacity);
        self.send(id, RepairInput::Space { used, capacity });
    }

    /// Deletes a chunk from a disk.
    pub(crate) fn drop_chunk(&mut self, id: NodeId, key: &Key) {
        let disk = &mut self.nodes[id].disk;
        if let Some(stored) = disk.rows.get_mut(key)
            && std::mem::take(&mut stored.held)
        {
            disk.changes += 1;
            disk.used -= u64::from(stored.row.entry.length);
            if !stored.row.is_referenced() {
                disk.rows.remove(key);
            }
        }
        self.model.remove_copy(key, id);
    }

    pub(crate) fn free(&mut self, id: NodeId, entries: &[ChunkRef]) {
        let now = self.instant();
        for entry in entries {
            let key = entry.key();
            let node = &self.nodes[id];
            let Some(time) = node.running.as_ref().map(|running| running.repair.local_time(now)) else { return };
            let expired =
                |stored: &DiskRow| stored.row.grace_ends(self.settings.grace).is_some_and(|ends| ends <= time);
            if node.disk.rows.get(&key).is_some_and(expired) {
                self.log_event(|| format!("node {id} frees {key:?}"));
                self.drop_chunk(id, &key);
                self.stats.freed += 1;
                self.check_copies(&key, "freed");
                if self.settings.is_private
                    && self.model.is_live(&key)
                    && self.model.copies(&key) < self.model.wanted_copies(&key)
                {
                    self.model.fail(format!("at {} s node {id} freed a needed copy of {key:?}", self.now.as_secs()));
                }
                self.check_pinned(id, &key, "freed");
            }
        }
        self.report_space(id);
    }

    fn evict(&mut self, id: NodeId, entries: &[ChunkRef]) {
        for entry in entries {
            let key = entry.key();
            // The chunk may have been pinned since other peers proved that they hold it.
            if self.nodes[id].disk.rows.get(&key).is_some_and(|stored| stored.row.is_pinned()) {
                continue;
            }
            self.log_event(|| format!("node {id} evicts {key:?}"));
            self.drop_chunk(id, &key);
            self.stats.evicted += 1;
            self.check_copies(&key, "evicted");
            self.check_pinned(id, &key, "evicted");
            self.check_eviction_at_home(id, &key);
            self.check_spread_kept(id, &key);
        }
        self.report_space(id);
    }

    fn run_indexer_output(&mut self, id: NodeId, output: indexer::IndexerOutput) {
        let starts = self.nodes[id].starts;
        match output {
            indexer::IndexerOutput::Read { source, ranges, add, covers } => {
                let wait = self.delay();
                self.after(wait, Event::Read { node: id, starts, source, ranges, add, covers });
            }
            indexer::IndexerOutput::Purge(publications) => {
                self.after(Duration::from_secs(1), Event::Purge { node: id, starts, publications });
            }
            // The simulator need not check the reference table, because its disks record the indexed key ranges of
            // every publication.
            indexer::IndexerOutput::Live(_) | indexer::IndexerOutput::Drifted => {}
            indexer::IndexerOutput::Replay => self.after(Duration::from_secs(1), Event::Replay { node: id, starts }),
            indexer::IndexerOutput::Narrowed { .. } => {
                let node = &mut self.nodes[id];
                let Some(running) = &node.running else { return };
                let assigned = running.indexer.ranges();
                node.disk.changes += 1;
                node.disk.rows.retain(|key, stored| {
                    stored.held || stored.row.is_pinned() || assigned.values().any(|part| part.contains(key))
                });
            }
            indexer::IndexerOutput::PauseGc(pause) => self.send(id, RepairInput::PauseGc(pause)),
        }
    }

    /// Reads a flat manifest or inline listing over some key ranges, and adds or removes its references in the node's
    /// reference table.
    pub(crate) fn read(
        &mut self,
        id: NodeId,
        source: &IndexerSource,
        ranges: &KeyRangeSet,
        add: bool,
        covers: Arc<KeyRangeSet>,
    ) {
        let root = root_in(source.publication);
        if let Some(sample) = self.roots[root].sample.filter(|_| add) {
            let (bytes, chunks) = sampled::manifest_cost(sample.chunks, LEAF_ENTRIES as u64, ranges);
            let (wide, _) = sampled::manifest_cost(sample.chunks, WIDE_LEAF, ranges);
            self.stats.manifest_bytes += sample.files * bytes;
            self.stats.wide_manifest_bytes += sample.files * wide;
            self.count_lookups(id, sample.files * chunks);
        }
        let root = &self.roots[root];
        let mut leaves = std::collections::BTreeSet::new();
        let mut listing = Vec::new();
        for (at, (key, entry)) in root.entries.iter().enumerate() {
            if ranges.contains(key) || self.nodes[id].disk.holds(key) {
                leaves.insert(at / LEAF_ENTRIES);
                listing.push((*key, *entry));
            }
        }
        let own = root.manifest.iter().filter(|(key, _)| ranges.contains(key) || self.nodes[id].disk.holds(key));
        listing.extend(own.copied());
        if !root.manifest.is_empty() {
            let top = (root.manifest.len() > 1).then_some(root.manifest.len() - 1);
            let needed: Vec<usize> = leaves.into_iter().chain(top).collect();
            let there = |at: &usize| {
                let key = &root.manifest[*at].0;
                self.nodes[id].disk.holds(key) || self.source(id, key, &[]).is_some()
            };
            if !needed.iter().all(there) {
                self.finish_read(id, source.publication, false);
                return;
            }
            let fetched = needed.iter().filter(|at| !self.nodes[id].disk.holds(&root.manifest[**at].0)).count();
            self.stats.manifest_bytes += (fetched * LEAF_ENTRIES * ENTRY_BYTES) as u64;
        }
        let reference = Referrer { publication: source.publication, copies: source.copies };
        for &(key, entry) in &listing {
            if add {
                self.change_row(id, key, entry, |row, _| row.add_reference(reference));
            } else {
                self.change_row(id, key, entry, |row, now| row.remove_reference(source.publication, now));
            }
        }
        if add {
            self.nodes[id].disk.covered.insert(source.publication, covers);
        } else {
            self.nodes[id].disk.covered.remove(&source.publication);
        }
        let keys: Vec<Key> = listing.into_iter().map(|(key, _)| key).collect();
        self.report_rows(id, &keys, ranges, !add);
        self.finish_read(id, source.publication, true);
    }

    /// Tells the repair loop that indexing `ranges` has changed the reference table's rows for `keys`.
    pub(crate) fn report_rows(&mut self, id: NodeId, keys: &[Key], ranges: &KeyRangeSet, removed: bool) {
        if removed {
            self.send(id, RepairInput::Unreferenced);
        }
        // Rescanning all ranges for each small publication would dominate the run time.
        if keys.len() <= MAX_TOUCHED_KEYS {
            keys.iter().for_each(|key| self.send(id, RepairInput::Changed(KeyRange::single(*key))));
        } else {
            ranges.iter().for_each(|range| self.send(id, RepairInput::Changed(range)));
        }
    }

    pub(crate) fn finish_read(&mut self, id: NodeId, publication: u64, complete: bool) {
        self.tell_indexer(id, indexer::IndexerInput::Done { publication, complete });
        self.drive(id);
    }

    /// Applies `change` to a chunk's row in the reference table. The row exists only while the chunk is stored or
    /// referenced.
    pub(crate) fn change_row(
        &mut self,
        id: NodeId,
        key: Key,
        entry: ChunkRef,
        change: impl Fn(&mut ReferenceRow, LocalTime),
    ) {
        let Some(time) = self.local_time(id) else { return };
        let disk = &mut self.nodes[id].disk;
        disk.changes += 1;
        self.stats.row_writes += 1;
        let stored =
            disk.rows.entry(key).or_insert_with(|| DiskRow { row: ReferenceRow::new(entry, time), held: false });
        change(&mut stored.row, time);
        if !stored.held && !stored.row.is_referenced() {
            disk.rows.remove(&key);
        }
    }

    /// Changes every row that has a reference from `publication`.
    pub(crate) fn change_references(
        &mut self,
        id: NodeId,
        publication: u64,
        change: impl Fn(&mut ReferenceRow, LocalTime),
    ) {
        let rows = self.nodes[id].disk.rows.iter().filter(|(_, stored)| stored.row.has_reference(publication));
        let rows: Vec<_> = rows.map(|(key, stored)| (*key, stored.row.entry)).collect();
        rows.into_iter().for_each(|(key, entry)| self.change_row(id, key, entry, &change));
    }

    pub(crate) fn purge(&mut self, id: NodeId, starts: u32, publications: Vec<u64>) {
        if self.running(id, starts).is_none() {
            return;
        }
        for publication in &publications {
            self.change_references(id, *publication, |row, now| row.remove_reference(*publication, now));
            self.nodes[id].disk.covered.remove(publication);
            self.nodes[id].disk.histories.remove(publication);
        }
        self.send(id, RepairInput::Unreferenced);
        self.send(id, RepairInput::Changed(KeyRange::ALL));
        self.tell_indexer(id, indexer::IndexerInput::Completed(publications));
        self.drive(id);
    }

    /// Replays all live publications to a node's indexer.
    pub(crate) fn replay(&mut self, id: NodeId, starts: u32) {
        if self.running(id, starts).is_none() {
            return;
        }
        self.tell_indexer(id, indexer::IndexerInput::ReplayStart);
        self.report_catalogue(id);
        self.tell_indexer(id, indexer::IndexerInput::ReplayEnd);
        self.drive(id);
    }

    pub(crate) fn local_time(&self, id: NodeId) -> Option<LocalTime> {
        Some(self.nodes[id].running.as_ref()?.repair.local_time(self.instant()))
    }

    /// Runs a catalogue sync, after which both nodes have the union of their catalogues.
    pub(crate) fn catalogue_sync(&mut self, id: NodeId, starts: u32, peer: NodeId, begun: Instant) {
        if self.running(id, starts).is_none() || !self.reaches(id, peer) {
            return;
        }
        let before = self.stats.gossip_bytes;
        self.stats.gossip_bytes += 2 * 90;
        let held_back = [id, peer].map(|node| (node, self.take_held_back(node)));
        if self.nodes[id].disk.catalogue.fingerprint() != self.nodes[peer].disk.catalogue.fingerprint() {
            let theirs: Vec<_> = self.nodes[peer].disk.catalogue.all().collect();
            let mine: Vec<_> = self.nodes[id].disk.catalogue.all().collect();
            for (to, entries) in [(id, theirs), (peer, mine)] {
                for version in entries {
                    if !self.nodes[to].disk.catalogue.contains(version) {
                        self.stats.gossip_bytes +=
                            400 * self.roots[version.root].sample.map_or(1, |sample| sample.files);
                        self.learn(to, version);
                    }
                }
            }
        }
        for (node, held_back) in held_back {
            self.publish_held_back(node, held_back);
        }
        if self.recently_restarted(id) || self.recently_restarted(peer) {
            self.stats.restart_bytes += self.stats.gossip_bytes - before;
        }
        let peer = self.nodes[peer].peer;
        self.send(id, RepairInput::CaughtUp(peer, begun));
    }
}
