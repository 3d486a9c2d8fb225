//! Compares two prefix trees, reading only the nodes that differ. The caller fetches the chunks.

use std::{cmp::Reverse, collections::BTreeMap};

use super::node::{PrefixLink, PrefixNode};
use crate::{
    Chunk, ChunkRef, Key,
    manifest::{MAX_MALFORMED, ManifestRef},
    replication::KeyRangeSet,
};

/// Maximum number of nodes requested per round trip. That many leaves take about 120 KB.
const ROUND_NODES: usize = 64;

/// A chunk that belongs to only one of the two compared manifests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManifestChange {
    /// The chunk's key.
    pub key: Key,
    /// The chunk.
    pub chunk: ChunkRef,
    /// Whether the chunk belongs to the new manifest rather than the old.
    pub added: bool,
    /// Whether the chunk stores a node of the manifest itself, rather than being a listed entry. A chunk can be both,
    /// and is then reported once in each role.
    pub is_node: bool,
}

/// The sort key of a link: the start of its region, its level, and whether it is in the new tree. Ancestors sort before
/// their descendants.
type LinkOrder = (u64, Reverse<u8>, bool);

/// Lists the differences between two prefix trees. Without an old tree, it lists all of the new tree.
///
/// Fetch the chunks that [`wanted`](Self::wanted) returns and pass them to [`advance`](Self::advance), until `wanted`
/// returns `None`. Entries are reported in key order. Memory is bounded by [`ROUND_NODES`] nodes per level.
#[derive(Debug)]
pub struct ManifestDiff {
    ranges: KeyRangeSet,
    /// Links to unread nodes that have not been found in the other tree so far.
    links: BTreeMap<LinkOrder, PrefixLink>,
    /// Entries that are not reported yet, because an unread node of the other tree may contain them too.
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

    /// Returns the nodes that the next step reads, which may be an empty list, or `None` when the comparison is
    /// complete. The length of a root is unknown and given as 0.
    pub fn wanted(&self) -> Option<Vec<ChunkRef>> {
        let read = self.next_round().into_iter().filter(|(_, link)| self.must_read(link));
        (!self.links.is_empty()).then(|| read.map(|(_, link)| link.chunk).collect())
    }

    /// Performs one step with the [`wanted`](Self::wanted) chunks, in the same order, and returns the changes that it
    /// found. The subtree of an unavailable (`None`) or malformed node is skipped.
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
            && unread.is_none_or(|unread| first.key().head() < unread)
        {
            changes.push(first.remove());
        }
        changes
    }

    /// Returns whether a node was unavailable. If so, chunks that both trees contain may have been reported as changes.
    pub fn has_gaps(&self) -> bool {
        self.missing
    }

    /// Returns whether a node was malformed.
    pub fn is_malformed(&self) -> bool {
        self.malformed > 0
    }

    /// Queues a link for reading. If the other tree has queued an equal link, the subtrees are identical and both links
    /// are dropped.
    fn queue(&mut self, link: PrefixLink, added: bool) {
        let order = |added| (link.region.start, Reverse(link.level), added);
        if self.links.get(&order(!added)) == Some(&link) {
            self.links.remove(&order(!added));
        } else {
            self.links.insert(order(added), link);
        }
    }

    /// Returns the links to process in the next step. A link is postponed if an unread node of the other tree may
    /// contain the same link.
    fn next_round(&self) -> Vec<(LinkOrder, PrefixLink)> {
        // The queued links of one tree cover disjoint regions, so only the last link seen from the other tree can
        // contain the current link.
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
