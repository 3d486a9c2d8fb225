//! Reads the entries in a key range from a flat manifest. The caller fetches the chunks.

use std::{collections::VecDeque, ops::Range};

use hashlink::LruCache;

use super::{
    LEAF_ENTRIES, MAX_MALFORMED, MalformedManifest, ManifestLeaf, ManifestLink, ManifestRef, ManifestShape,
    ManifestStep, TreePosition, UnrequestedChunk,
    search::{LeafSearch, interpolate},
};
use crate::{Chunk, Key};

/// Number of cached inner nodes, 64 KiB each. A path has at most three, and a search often returns to a recent node.
const CACHED_NODES: usize = 6;
/// Number of cached leaves, 10 KiB each. Leaves probed by the search are often listed next.
const CACHED_LEAVES: usize = 6;

/// Lists a manifest's entries in a key range. Besides the range's leaves and their ancestors, it reads one or two
/// leaves to find the start, or about 2 log2(leaves) in the worst case.
///
/// Call [`next_step`](Self::next_step) until [`ManifestStep::Done`], and answer each [`ManifestStep::Need`] with
/// [`supply`](Self::supply) or [`skip_missing`](Self::skip_missing). Entries ascend across steps, so a new reader can
/// resume from the last key. Malformed subtrees are reported and skipped.
#[derive(Debug)]
pub struct ManifestReader {
    shape: ManifestShape,
    root: ManifestLink,
    from: Key,
    /// Exclusive upper bound, or `None` for the end of the keyspace.
    to: Option<Key>,
    state: ManifestReaderState,
    requested: Option<ManifestLink>,
    /// Steps to report, at most two: a malformed node, and the root if the reader gives up.
    queued_steps: VecDeque<ManifestStep>,
    nodes: LruCache<TreePosition, Vec<ManifestLink>>,
    leaves: LruCache<u64, ManifestLeaf>,
    /// Disjoint index ranges of leaves to skip. At most one range per malformed or missing node that the reader may
    /// still reach.
    unreadable: Vec<Range<u64>>,
    malformed: u32,
}

#[derive(Debug)]
enum ManifestReaderState {
    Search(LeafSearch),
    /// Listing leaves from index `at`. `after` is the last key of the nearest earlier leaf that was read.
    Scan {
        at: u64,
        after: Option<Key>,
    },
    Done,
}

impl ManifestReader {
    /// Creates a reader for keys in `from..to`. `None` means the end of the keyspace.
    ///
    /// # Errors
    ///
    /// The entry count or root CID is invalid for a manifest.
    pub fn new(manifest: &ManifestRef, from: Key, to: Option<Key>) -> Result<Self, MalformedManifest> {
        let shape = ManifestShape::new(manifest.entries)?;
        let root = shape.root_link(manifest)?;
        let empty = to.is_some_and(|to| to <= from);
        let state = if empty {
            ManifestReaderState::Done
        } else {
            ManifestReaderState::Search(LeafSearch::new(from, manifest.entries))
        };
        Ok(Self {
            shape,
            root,
            from,
            to,
            state,
            requested: None,
            queued_steps: VecDeque::new(),
            nodes: LruCache::new(CACHED_NODES),
            leaves: LruCache::new(CACHED_LEAVES),
            unreadable: Vec::new(),
            malformed: 0,
        })
    }

    /// Returns the next step. [`ManifestStep::Need`] repeats until it is answered.
    pub fn next_step(&mut self) -> ManifestStep {
        loop {
            if let Some(queued) = self.queued_steps.pop_front() {
                return queued;
            }
            let step = match &self.state {
                ManifestReaderState::Search(search) => match search.found() {
                    Some(at) => {
                        self.state = ManifestReaderState::Scan { at, after: search.after() };
                        None
                    }
                    None => self.search(),
                },
                ManifestReaderState::Scan { at, after } => self.scan(*at, *after),
                ManifestReaderState::Done => Some(ManifestStep::Done),
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    /// Supplies the chunk for [`ManifestStep::Need`].
    ///
    /// # Errors
    ///
    /// The chunk does not match the last request. The reader is unchanged.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), UnrequestedChunk> {
        let requested = self
            .requested
            .take_if(|requested| requested.entry.cid == *chunk.cid())
            .ok_or(UnrequestedChunk(*chunk.cid()))?;
        let position = requested.position;
        let read = if position.level > 0 {
            self.shape.children(position, chunk).map(|children| self.nodes.insert(position, children)).map(drop)
        } else if chunk.len() == requested.entry.length as usize {
            ManifestLeaf::decode(chunk.bytes()).map(|leaf| self.leaves.insert(position.index, leaf)).map(drop)
        } else {
            Err(MalformedManifest("a leaf has the wrong length"))
        };
        if read.is_err() {
            self.mark_malformed(position);
        }
        Ok(())
    }

    /// Answers [`ManifestStep::Need`] for an unavailable chunk by skipping its subtree.
    pub fn skip_missing(&mut self) {
        if let Some(requested) = self.requested.take() {
            self.mark_unreadable(self.shape.leaves_under(requested.position));
        }
    }

    /// Returns up to `limit` leaves that are likely to be needed next, for prefetching. Supply them only when
    /// requested.
    pub fn upcoming(&self, limit: usize) -> Vec<super::ChunkRef> {
        let ManifestReaderState::Scan { at, after } = &self.state else { return Vec::new() };
        let is_parent = |position: TreePosition| position.level == 1 && self.shape.leaves_under(position).contains(at);
        let siblings = self.nodes.iter().find(|(position, _)| is_parent(**position)).map(|(_, children)| children);
        let per_leaf = LEAF_ENTRIES as u64;
        let rest = self.shape.entries().saturating_sub(at * per_leaf);
        // The estimate assumes uniform keys, so one extra leaf is added as a margin.
        let leaves = self.to.map_or(rest, |to| interpolate(&to, after.as_ref(), None, rest)) / per_leaf + 1;
        let likely = |child: &&ManifestLink| {
            let leaf = child.position.index;
            leaf > *at && leaf <= at.saturating_add(leaves) && !self.leaves.contains_key(&leaf)
        };
        siblings.into_iter().flatten().filter(likely).take(limit).map(|child| child.entry).collect()
    }

    /// Probes one more leaf to find the start of the range.
    fn search(&mut self) -> Option<ManifestStep> {
        let ManifestReaderState::Search(search) = &self.state else { return None };
        let guess = search.next_probe();
        let (low, high) = search.bounds();
        let leaf = match self.unreadable_range(guess) {
            None => guess,
            // Adjacent unreadable ranges are merged, so the leaf next to a range is not known to be unreadable and can
            // be probed.
            Some(skipped) if skipped.end < high => skipped.end,
            Some(skipped) if skipped.start > low => skipped.start - 1,
            Some(_) => {
                if let ManifestReaderState::Search(search) = &mut self.state {
                    search.give_up();
                }
                return None;
            }
        };
        if let Some(want) = self.request_leaf(leaf) {
            return Some(want);
        }
        let ManifestReaderState::Search(search) = &mut self.state else { return None };
        let read = self.leaves.get(&leaf)?;
        search.narrow(leaf, read.first(), read.last());
        None
    }

    /// Lists leaf `at`, or requests the chunk needed to reach it.
    fn scan(&mut self, at: u64, after: Option<Key>) -> Option<ManifestStep> {
        if at >= self.shape.leaves() {
            self.state = ManifestReaderState::Done;
            return None;
        }
        if let Some(skipped) = self.unreadable_range(at) {
            self.state = ManifestReaderState::Scan { at: skipped.end, after };
            return None;
        }
        if let Some(want) = self.request_leaf(at) {
            return Some(want);
        }
        let leaf = self.leaves.remove(&at)?;
        if after.is_some_and(|after| leaf.first() <= after) {
            self.mark_malformed(TreePosition { level: 0, index: at });
            return None;
        }
        let last = leaf.last();
        let done = self.to.is_some_and(|to| last >= to);
        self.state =
            if done { ManifestReaderState::Done } else { ManifestReaderState::Scan { at: at + 1, after: Some(last) } };
        let mut entries = leaf.into_entries();
        entries.retain(|(key, _)| *key >= self.from && self.to.is_none_or(|to| *key < to));
        (!entries.is_empty()).then_some(ManifestStep::Entries(entries))
    }

    /// Requests the next chunk on the path to `leaf`. Returns `None` if the leaf is cached.
    fn request_leaf(&mut self, leaf: u64) -> Option<ManifestStep> {
        if self.leaves.get(&leaf).is_some() {
            return None;
        }
        let mut child = self.root;
        while let Some(children) = self.nodes.get(&child.position) {
            // Exactly one child of each node on the path covers the leaf.
            child =
                *children.get(children.partition_point(|child| self.shape.leaves_under(child.position).end <= leaf))?;
        }
        self.requested = Some(child);
        Some(ManifestStep::Need(child.entry))
    }

    /// Reports the node at `position` as malformed and skips its subtree.
    fn mark_malformed(&mut self, position: TreePosition) {
        self.malformed += 1;
        self.queued_steps.push_back(ManifestStep::Malformed(position));
        self.mark_unreadable(self.shape.leaves_under(position));
        if self.malformed >= MAX_MALFORMED && position != self.root.position {
            self.queued_steps.push_back(ManifestStep::Malformed(self.root.position));
            self.state = ManifestReaderState::Done;
        }
    }

    fn mark_unreadable(&mut self, mut skipped: Range<u64>) {
        if let ManifestReaderState::Scan { at, .. } = self.state {
            // The scan never returns to earlier leaves.
            self.unreadable.retain(|range| range.end > at);
        }
        self.unreadable.retain(|range| {
            let disjoint = range.end < skipped.start || range.start > skipped.end;
            if !disjoint {
                skipped = skipped.start.min(range.start)..skipped.end.max(range.end);
            }
            disjoint
        });
        self.unreadable.push(skipped);
    }

    /// Returns the unreadable range that contains `leaf`, if any.
    fn unreadable_range(&self, leaf: u64) -> Option<Range<u64>> {
        self.unreadable.iter().find(|range| range.contains(&leaf)).cloned()
    }
}
