//! Simulates user actions: adding, updating, removing and restoring content. An add can take any length of time.

use std::time::Duration;

use p2p_protocol::{ChunkRef, Key, placement, placement::STAND_INS, replication::RepairInput};

use crate::{
    catalogue::{PublicationKey, Version},
    cloned_disks::HeldBack,
    node::NodeId,
    world::{Event, Publication, World},
};

/// Size of a signed publication without its inline entries.
const PUBLICATION_BYTES: u64 = 300;
/// Number of times that a node in the gossip mesh receives each message.
const GOSSIP_COPIES: u64 = 3;

/// One step of a running add.
#[derive(Clone, Debug)]
pub(crate) enum AddStep {
    Put(PublicationKey),
    Renew(PublicationKey),
}

/// An add in progress.
#[derive(Debug)]
pub(crate) struct RunningAdd {
    pub(crate) node: NodeId,
    /// Chunks still to be stored, popped from the end: content first, then the manifest.
    remaining: Vec<(Key, ChunkRef)>,
    acknowledged: Vec<(Key, ChunkRef, Duration, usize)>,
    /// Delay between two chunks.
    pace: Duration,
    /// Whether this restores a removed publication from the chunks that peers still hold.
    restores: bool,
    /// The version to publish. Its version number and retention floor are assigned when the add finishes.
    draft: Version,
    /// The number of versions to retain.
    keep: u64,
    /// An earlier version whose chunks need not be sent again, and the number of copies that were acknowledged for it.
    baseline: Option<(Version, usize)>,
}

impl World {
    /// Starts adding a root on `node`, which takes about `time`.
    pub(crate) fn begin_add(&mut self, node: NodeId, root: usize, copies: u8, time: Duration) {
        if !self.nodes[node].is_up() {
            return;
        }
        let key = self.publications.len() as PublicationKey;
        self.publications.push(Publication { roots: vec![root], publisher: node, copies });
        let chunks = self.roots[root].entries.len();
        self.log_event(|| format!("node {node} begins to add publication {key}: {chunks} chunks, {copies} copies"));
        self.begin(node, Version::first(key, root, copies), 1, time, false);
    }

    /// Returns an earlier version that is still live and has enough acknowledged copies, with their number. The chunks
    /// that `draft` shares with that version need not be sent again.
    fn find_baseline(&self, id: NodeId, draft: Version) -> Option<(Version, usize)> {
        let node = &self.nodes[id];
        let (version, copies) = *node.disk.baselines.get(&draft.key)?;
        let comparable = [version, draft].iter().all(|of| self.roots[of.root].prefix_tree().is_some());
        let is_live = node.disk.catalogue.contains(version) && (node.connected.is_empty() || !self.is_held_back(id));
        let suffices = version.copies >= draft.copies && self.is_enough(id, draft, copies);
        let away = node.known_peers.difference(&node.connected).count();
        (comparable && is_live && suffices && away < copies).then_some((version, copies))
    }

    fn is_enough(&self, node: NodeId, version: Version, copies: usize) -> bool {
        copies >= usize::from(version.copies).min(self.nodes[node].connected.len() + 1)
    }

    fn begin(&mut self, node: NodeId, draft: Version, keep: u64, time: Duration, restores: bool) {
        let (key, info, baseline) = (draft.key, &self.roots[draft.root], self.find_baseline(node, draft));
        let mut remaining: Vec<_> = info.manifest.iter().chain(info.entries.iter().rev()).copied().collect();
        remaining.retain(|(key, _)| baseline.is_none_or(|(version, _)| !self.roots[version.root].contains(key)));
        self.stats.unsent += (info.keys().count() - remaining.len()) as u64;
        let pace = time / u32::try_from(remaining.len().max(1)).unwrap_or(u32::MAX);
        let add = RunningAdd { node, remaining, acknowledged: Vec::new(), pace, restores, draft, keep, baseline };
        self.adds.insert(key, add);
        self.after(Duration::ZERO, Event::Client(AddStep::Put(key)));
        let quarter = self.settings.grace / 4;
        self.after(quarter, Event::Client(AddStep::Renew(key)));
    }

    pub(crate) fn client(&mut self, step: AddStep) {
        match step {
            AddStep::Put(key) => self.put_next(key),
            AddStep::Renew(key) => {
                if self.adds.contains_key(&key) {
                    self.renew(key, self.settings.grace / 4);
                    self.after(self.settings.grace / 4, Event::Client(AddStep::Renew(key)));
                }
            }
        }
    }

    fn put_next(&mut self, publication: PublicationKey) {
        // If the add has no delay between chunks, all of them are stored in this one event.
        loop {
            let Some(add) = self.adds.get_mut(&publication) else { return };
            let (node, pace, restores, copies) = (add.node, add.pace, add.restores, add.draft.copies);
            let Some((key, entry)) = add.remaining.pop() else { return self.publish(publication) };
            if restores && !self.nodes[node].disk.holds(&key) && self.source(node, &key, &[]).is_none() {
                self.log_event(|| format!("publication {publication} is not restored: {key:?} is gone"));
                self.adds.remove(&publication);
                return;
            }
            let acknowledged = self.put(node, key, entry, copies);
            let now = self.now;
            if let Some(add) = self.adds.get_mut(&publication) {
                add.acknowledged.push((key, entry, now, acknowledged));
            }
            if !pace.is_zero() {
                return self.after(pace, Event::Client(AddStep::Put(publication)));
            }
        }
    }

    /// Stores a chunk on `node` and on the k nearest nodes that `node` knows, those of its site first. Returns the
    /// number of acknowledgements.
    fn put(&mut self, node: NodeId, key: Key, entry: ChunkRef, copies: u8) -> usize {
        let k = usize::from(copies);
        let reach = k + STAND_INS;
        let Some(view) = self.view(node) else { return 0 };
        let mut ranked: Vec<NodeId> = if self.is_large() {
            let ranked = self.nearest_up(&key, reach);
            self.count_lookups(node, 1);
            ranked
        } else {
            let own = &self.nodes[node];
            let flags = |peer: &_| if *peer == own.peer { own.flags() } else { view.flags(peer) };
            let peers = placement::candidates(view.ranking(), &key, k, view.has_labels(), flags);
            peers.iter().map(|peer| self.by_peer[peer]).collect()
        };
        ranked.sort_by_key(|to| self.nodes[*to].location.site != self.nodes[node].location.site);
        let mut acknowledged = 0;
        for to in ranked {
            if acknowledged == k {
                break;
            }
            let full = self.nodes[to].running.as_ref().is_some_and(|running| running.repair.is_full());
            let takes = (to == node || self.reaches(node, to)) && (!full || self.nodes[to].disk.holds(&key));
            if takes && self.store(to, key, entry) {
                acknowledged += 1;
                self.report_space(to);
            }
        }
        // The adding node renews its own copy too, or garbage collection would free it during a long add.
        self.store(node, key, entry);
        acknowledged
    }

    /// Renews the chunks acknowledged at least `age` ago, uploading any that are gone.
    fn renew(&mut self, publication: PublicationKey, age: Duration) {
        let Some(add) = self.adds.get(&publication) else { return };
        let (node, now, copies) = (add.node, self.now, add.draft.copies);
        let old: Vec<usize> = (0..add.acknowledged.len()).filter(|at| now - add.acknowledged[*at].2 >= age).collect();
        for at in old {
            let Some(&(key, entry, ..)) = self.adds.get(&publication).and_then(|add| add.acknowledged.get(at)) else {
                return;
            };
            let restores = self.adds.get(&publication).is_some_and(|add| add.restores);
            let available = !restores || self.nodes[node].disk.holds(&key) || self.source(node, &key, &[]).is_some();
            let acknowledged = if available { self.put(node, key, entry, copies) } else { 0 };
            if let Some(add) = self.adds.get_mut(&publication) {
                add.acknowledged[at] = (key, entry, now, acknowledged);
            }
        }
    }

    fn publish(&mut self, publication: PublicationKey) {
        self.renew(publication, Duration::ZERO);
        let Some(add) = self.adds.remove(&publication) else { return };
        if add.baseline.is_some_and(|(version, _)| !self.nodes[add.node].disk.catalogue.contains(version)) {
            return self.begin(add.node, add.draft, add.keep, Duration::ZERO, add.restores);
        }
        let copies = add.acknowledged.iter().map(|(.., copies)| *copies);
        let fewest = copies.chain(add.baseline.map(|(_, copies)| copies)).min().unwrap_or(0);
        if fewest == 0 {
            self.log_event(|| format!("publication {publication} fails: no node accepted a chunk"));
            return;
        }
        self.log_event(|| format!("publication {publication} is acknowledged, {fewest} copies at least"));
        let guaranteed = self.check_acknowledged(add.draft);
        let version = self.announce(add.node, add.draft, add.keep, guaranteed);
        if self.is_enough(add.node, version, fewest) {
            self.nodes[add.node].disk.baselines.insert(publication, (version, fewest));
        }
    }

    /// Makes the publisher remove a publication.
    pub(crate) fn withdraw(&mut self, publication: PublicationKey) {
        let Some(info) = self.publications.get(publication as usize) else { return };
        let node = info.publisher;
        if let Some(current) = self.nodes[node].disk.catalogue.get(publication).filter(|version| !version.removed)
            && self.nodes[node].is_up()
        {
            self.announce(node, Version { removed: true, ..current }, 1, false);
        }
    }

    /// Starts undoing a removal. Each chunk is stored on its replica set again, from any remaining holder, so that none
    /// is freed before the new version has spread. The restore fails if a chunk is gone.
    pub(crate) fn restore(&mut self, publication: PublicationKey, time: Duration) {
        let Some(info) = self.publications.get(publication as usize) else { return };
        let node = info.publisher;
        let removed = self.nodes[node].disk.catalogue.get(publication).filter(|version| version.removed);
        if let Some(removal) = removed
            && self.nodes[node].is_up()
            && !self.nodes[node].liar
            && !self.adds.contains_key(&publication)
        {
            self.log_event(|| format!("node {node} begins to restore publication {publication}"));
            self.begin(node, Version { removed: false, ..removal }, 1, time, true);
        }
    }

    /// Starts adding another root under the same name, which takes about `time`.
    pub(crate) fn update(&mut self, key: PublicationKey, root: usize, copies: Option<u8>, keep: u64, time: Duration) {
        let info = &mut self.publications[key as usize];
        let (node, copies) = (info.publisher, copies.unwrap_or(info.copies));
        if self.nodes[node].is_up() && !self.nodes[node].liar && !self.adds.contains_key(&key) {
            info.roots.push(root);
            info.copies = copies;
            self.log_event(|| format!("node {node} begins to add another version of publication {key}"));
            self.begin(node, Version::first(key, root, copies), keep, time, false);
        }
    }

    /// Publishes `draft` as the next version after those that `node` knows. If `guaranteed` is set, the model treats
    /// the loss of any of its chunks as a violation.
    pub(crate) fn announce(&mut self, node: NodeId, draft: Version, keep: u64, guaranteed: bool) -> Version {
        let (version, held_back) = (self.nodes[node].disk.catalogue.next_version(draft, keep), self.is_held_back(node));
        self.log_event(|| format!("node {node} {} {version:?}", if held_back { "holds back" } else { "publishes" }));
        if (held_back || self.model.on_published(version)) && guaranteed {
            self.model.on_acknowledged(version, self.roots[version.root].keys().collect());
        }
        self.learn(node, version);
        if held_back {
            self.nodes[node].disk.held_back.push(HeldBack { version, keep });
            return version;
        }
        let inline = match &self.roots[version.root].listing {
            p2p_protocol::manifest::ChunkListing::Inline(entries) => 40 * entries.len() as u64,
            _ => 36,
        };
        let side = self.nodes[node].side;
        let recipients: Vec<NodeId> = (0..self.nodes.len())
            .filter(|other| *other != node && self.nodes[*other].is_up() && self.nodes[*other].side == side)
            .collect();
        self.stats.gossip_bytes += recipients.len() as u64 * GOSSIP_COPIES * (PUBLICATION_BYTES + inline);
        // The publication is on k peers before the add returns; the rest receive it by gossip.
        let copies = usize::from(version.copies);
        for (at, other) in recipients.into_iter().enumerate() {
            if at < copies && self.reaches(node, other) {
                self.learn(other, version);
            } else {
                let wait = self.delay() + self.rng.duration_below(Duration::from_secs(1));
                self.after(wait, Event::Gossip { node: other, version });
            }
        }
        // Chunks may have become unreferenced, so garbage collection is scheduled.
        self.send(node, RepairInput::Unreferenced);
        version
    }
}
