//! Compares two prefix trees, reading only the nodes that differ. The caller fetches the chunks.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    node::{PrefixLink, PrefixNode},
    position,
};
use crate::{
    Chunk, ChunkRef, Key,
    manifest::{MAX_MALFORMED, ManifestRef},
    replication::KeyRangeSet,
};

/// Maximum number of nodes per round trip: about 120 KB of leaves.
const ROUND_NODES: usize = 64;

/// A chunk that only one of two manifests needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManifestChange {
    /// The chunk's key.
    pub key: Key,
    /// The chunk.
    pub chunk: ChunkRef,
    /// Whether the new manifest needs it, rather than the old.
    pub added: bool,
    /// Whether it is a node of the manifest, rather than an entry. A chunk can be both, and then changes as each.
    pub is_node: bool,
}

/// A link's region start, its level, and whether it is in the new tree. Ancestors sort before their descendants.
type LinkOrder = (u64, Reverse<u8>, bool);

/// Lists the differences between two prefix trees. With only a new tree, it lists that tree.
///
/// Fetch the chunks that [`wanted`](Self::wanted) returns and pass them to [`advance`](Self::advance), until nothing is
/// wanted. Entries come in key order. Memory is bounded by [`ROUND_NODES`] nodes per level.
#[derive(Debug)]
pub struct ManifestDiff {
    ranges: KeyRangeSet,
    /// Unread links that the other tree is not known to have.
    links: BTreeMap<LinkOrder, PrefixLink>,
    /// Entries that an unread node of the other tree may have too.
    entries: BTreeMap<Key, ManifestChange>,
    missing: bool,
    malformed: u32,
}

impl ManifestDiff {
    /// Starts a comparison. Entries are listed only within `ranges`; nodes are listed whatever their keys.
    pub fn new(old: Option<ManifestRef>, new: Option<ManifestRef>, ranges: KeyRangeSet) -> Self {
        let mut diff = Self { ranges, links: BTreeMap::new(), entries: BTreeMap::new(), missing: false, malformed: 0 };
        for (manifest, added) in [(old, false), (new, true)] {
            if let Some(manifest) = manifest {
                diff.queue(PrefixLink::root(manifest), added);
            }
        }
        diff
    }

    /// Returns the nodes that the next step reads, possibly none, or `None` at the end. A root has the length 0.
    pub fn wanted(&self) -> Option<Vec<ChunkRef>> {
        let read = self.next_round().into_iter().filter(|(_, link)| self.must_read(link));
        (!self.links.is_empty()).then(|| read.map(|(_, link)| link.chunk).collect())
    }

    /// Takes the [`wanted`](Self::wanted) chunks in order, and returns further changes. A node that is unavailable
    /// (`None`) or malformed lists nothing.
    pub fn advance(&mut self, chunks: impl IntoIterator<Item = Option<Chunk>>) -> Vec<ManifestChange> {
        let (mut chunks, mut changes) = (chunks.into_iter(), Vec::new());
        for (order @ (.., added), link) in self.next_round() {
            self.links.remove(&order);
            let must_read = self.must_read(&link);
            let read = if must_read { chunks.next().flatten() } else { None };
            if let Some(chunk) = if link.is_root() { read.as_ref().map(Chunk::to_ref) } else { Some(link.chunk) } {
                changes.push(ManifestChange { key: chunk.key(), chunk, added, is_node: true });
            }
            match read.map(|chunk| link.decode(&chunk)) {
                None => self.missing |= must_read,
                Some(None) => self.malformed += 1,
                Some(Some(PrefixNode::Inner(links))) => links.into_iter().for_each(|link| self.queue(link, added)),
                Some(Some(PrefixNode::Leaf(entries))) => {
                    for (key, chunk) in entries {
                        if self.ranges.contains(&key) && self.entries.remove(&key).is_none() {
                            self.entries.insert(key, ManifestChange { key, chunk, added, is_node: false });
                        }
                    }
                }
            }
        }
        if self.malformed >= MAX_MALFORMED {
            self.links.clear();
            self.entries.clear();
        }
        let unread = self.links.first_key_value().map(|((start, ..), _)| *start);
        while let Some(first) = self.entries.first_entry()
            && unread.is_none_or(|unread| position(first.key()) < unread)
        {
            changes.push(first.remove());
        }
        changes
    }

    /// Returns whether a node was unavailable. From then on, chunks of both trees can be listed as changes.
    pub fn has_gaps(&self) -> bool {
        self.missing
    }

    /// Returns whether a node was malformed.
    pub fn is_malformed(&self) -> bool {
        self.malformed > 0
    }

    /// Queues a link, or drops it together with an equal link of the other tree.
    fn queue(&mut self, link: PrefixLink, added: bool) {
        let order = |added| (link.region.start, Reverse(link.level), added);
        if self.links.get(&order(!added)) == Some(&link) {
            self.links.remove(&order(!added));
        } else {
            self.links.insert(order(added), link);
        }
    }

    /// Returns the first links, except those that may turn up under an unread node of the other tree.
    fn next_round(&self) -> Vec<(LinkOrder, PrefixLink)> {
        // The links of one tree are disjoint, so only its latest link can contain the current one.
        let (mut latest, mut round) = ([None::<&PrefixLink>; 2], Vec::new());
        for (order @ (start, _, added), link) in self.links.iter().take(ROUND_NODES) {
            latest[usize::from(*added)] = Some(link);
            let other = latest[usize::from(!added)];
            if !other.is_some_and(|other| other.level > link.level && other.region.contains(*start)) {
                round.push((*order, *link));
            }
        }
        round
    }

    fn must_read(&self, link: &PrefixLink) -> bool {
        link.level > 0 || link.is_root() || self.ranges.covers(&link.region.keys()).is_some()
    }
}
