//! Caches small differences between the manifests of consecutive versions in memory.
//!
//! A version is compared with its predecessor when it arrives, and again when that predecessor is dropped. The cache
//! avoids the second comparison, which would fetch the same nodes of both manifests from other machines.

use std::{collections::VecDeque, sync::Mutex};

use p2p_node_util::lock;
use p2p_protocol::{
    manifest::{ManifestChange, ManifestRef},
    replication::KeyRangeSet,
};

/// Maximum total number of changes in the cache: 2.5 MiB, or about 400 versions that each change one file in a million.
const MAX_CHANGES: usize = 32 * 1024;
/// Maximum number of cached differences. Lookups search them linearly.
const MAX_DIFFS: usize = 512;

/// Identifies a comparison of two manifests over a set of key ranges. Manifests are content-addressed, so its result
/// never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct DiffQuery {
    pub(super) old: Option<ManifestRef>,
    pub(super) new: Option<ManifestRef>,
    pub(super) ranges: KeyRangeSet,
}

/// Complete results of comparisons, oldest first.
#[derive(Default, Debug)]
pub(super) struct DiffCache(Mutex<VecDeque<(DiffQuery, Vec<ManifestChange>)>>);

impl DiffCache {
    /// Keeps a result, and evicts the oldest ones that no longer fit.
    pub(super) fn insert(&self, query: DiffQuery, changes: &[ManifestChange]) {
        let mut diffs = lock(&self.0);
        diffs.push_back((query, changes.to_vec()));
        let mut total: usize = diffs.iter().map(|(_, changes)| changes.len()).sum();
        while total > MAX_CHANGES || diffs.len() > MAX_DIFFS {
            total -= diffs.pop_front().map_or(0, |(_, changes)| changes.len());
        }
    }

    /// Removes and returns a result.
    pub(super) fn take(&self, query: &DiffQuery) -> Option<Vec<ManifestChange>> {
        let mut diffs = lock(&self.0);
        let position = diffs.iter().position(|(kept, _)| kept == query)?;
        diffs.remove(position).map(|(_, changes)| changes)
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{ChunkRef, Cid, Codec, HashCode, Multihash};

    use super::*;

    const CID: Cid = Cid { codec: Codec::Raw, hash: Multihash { code: HashCode::Blake3, digest: [0; 32] } };

    fn query(version: usize) -> DiffQuery {
        let manifest = |entries: usize| Some(ManifestRef { root: CID, entries: entries as u64 });
        DiffQuery { old: manifest(version), new: manifest(version + 1), ranges: KeyRangeSet::all() }
    }

    fn changes(count: usize) -> Vec<ManifestChange> {
        let chunk = ChunkRef { cid: CID, length: 1 };
        vec![ManifestChange { key: chunk.key(), chunk, added: true, is_node: false }; count]
    }

    #[test]
    fn only_the_same_manifests_and_ranges_match() {
        let cache = DiffCache::default();
        cache.insert(query(1), &changes(3));
        assert_eq!(cache.take(&query(2)), None);
        assert_eq!(cache.take(&DiffQuery { old: query(1).new, new: query(1).old, ..query(1) }), None);
        assert_eq!(cache.take(&DiffQuery { ranges: KeyRangeSet::new(), ..query(1) }), None);
        assert_eq!(cache.take(&query(1)), Some(changes(3)));
        assert_eq!(cache.take(&query(1)), None);
    }

    #[test]
    fn oldest_results_are_evicted_at_either_limit() {
        for (each, fitting) in [(1, MAX_DIFFS), (1024, MAX_CHANGES / 1024)] {
            let cache = DiffCache::default();
            (0..=fitting).for_each(|version| cache.insert(query(version), &changes(each)));
            let kept: Vec<_> = (0..=fitting).filter(|version| cache.take(&query(*version)).is_some()).collect();
            assert_eq!(kept, (1..=fitting).collect::<Vec<_>>());
        }
    }
}
