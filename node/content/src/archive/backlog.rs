//! Queues the versions that an archive machine has yet to download, and decides their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use p2p_protocol::catalogue::{EntryKey, Publication};

/// Maximum number of current versions downloaded concurrently, so that a large version does not delay small ones.
const MAX_CURRENT: usize = 4;

/// The versions waiting to be downloaded. At most one version of each catalogue entry is in progress, and it is
/// finished before a newer one is started.
#[derive(Default, Debug)]
pub(crate) struct ArchiveBacklog {
    /// The newest waiting version of each catalogue entry.
    current: BTreeMap<EntryKey, Publication>,
    /// The keys of `current`, the longest waiting first.
    turns: VecDeque<EntryKey>,
    /// Past versions in ascending order, so that each shares most of its chunks with the previous one.
    past: BTreeMap<(EntryKey, u64), Publication>,
    under_way: BTreeSet<EntryKey>,
}

impl ArchiveBacklog {
    pub(crate) fn len(&self) -> usize {
        self.current.len() + self.past.len()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.len() == 0 && self.under_way.is_empty()
    }

    pub(crate) fn add_past(&mut self, version: Publication) {
        self.past.insert((version.key(), version.version), version);
    }

    pub(crate) fn drop_past(&mut self) {
        self.past.clear();
    }

    pub(crate) fn add_current(&mut self, version: Publication) {
        let entry = version.key();
        match self.current.get(&entry).map(|waiting| waiting.version) {
            None => self.turns.push_back(entry),
            Some(waiting) if waiting > version.version => return self.add_past(version),
            Some(_) => {}
        }
        if let Some(replaced) = self.current.insert(entry, version) {
            self.add_past(replaced);
        }
    }

    /// Returns the next version to download, if one may start now. Past versions start one at a time, and only while no
    /// current version is waiting.
    pub(crate) fn begin(&mut self) -> Option<Publication> {
        let next = if self.current.is_empty() && self.under_way.is_empty() {
            self.past.pop_first()?.1
        } else if self.under_way.len() < MAX_CURRENT {
            let turn = self.turns.iter().position(|entry| !self.under_way.contains(entry))?;
            self.current.remove(&self.turns.remove(turn)?)?
        } else {
            return None;
        };
        self.under_way.insert(next.key());
        Some(next)
    }

    pub(crate) fn end(&mut self, entry: &EntryKey) {
        self.under_way.remove(entry);
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec, PeerId, catalogue::ContentKind, manifest::ChunkListing};

    use super::*;

    #[test]
    fn version_is_finished_before_the_newest_and_the_past_comes_last() {
        let publisher = PeerId::random();
        let version = |name: &str, version| Publication {
            publisher,
            name: Some(name.to_owned()),
            label: name.to_owned(),
            root: Cid::of(Codec::Raw, b""),
            kind: ContentKind::File,
            size: 0,
            replicas: 3,
            chunks: 0,
            listing: ChunkListing::Inline(Vec::new()),
            version,
            floor: 1,
            time_milliseconds: 0,
            removed: false,
            wrapped_key: None,
            lineage: Default::default(),
        };
        let mut backlog = ArchiveBacklog::default();
        backlog.add_past(version("photos", 1));
        backlog.add_current(version("photos", 2));
        assert_eq!(backlog.begin(), Some(version("photos", 2)));
        for newer in [version("photos", 4), version("photos", 5), version("photos", 3), version("letters", 1)] {
            backlog.add_current(newer);
        }
        assert_eq!(backlog.begin(), Some(version("letters", 1)));
        backlog.end(&version("letters", 1).key());
        for number in [5, 1, 3, 4] {
            assert_eq!(backlog.begin(), None);
            backlog.end(&version("photos", 1).key());
            assert_eq!(backlog.begin(), Some(version("photos", number)));
        }
        assert!(!backlog.is_done());
        backlog.end(&version("photos", 1).key());
        assert!(backlog.is_done());
    }
}
