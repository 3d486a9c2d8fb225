//! A simplified catalogue for the simulator, which holds the retained versions of each publication.
//!
//! It uses the real merge rule. Signatures, names and limits do not affect the simulation and are omitted.

use std::collections::BTreeMap;

use p2p_protocol::catalogue::{EntryVersions, RetainedVersion, VersionOutcome, floor_of};

/// Index of a publication in the trace.
pub type PublicationKey = u32;

/// One version of a publication.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version {
    /// The publication.
    pub key: PublicationKey,
    /// Version number, starting at 1.
    pub number: u64,
    /// The lowest version number that is still retained once this version is published.
    pub floor: u64,
    /// Index of the version's content in the simulation's list of roots.
    pub root: usize,
    /// Copies wanted.
    pub copies: u8,
    /// Whether this version is a removal, which references nothing.
    pub removed: bool,
}

impl Version {
    /// Creates the first version of a publication.
    pub(crate) fn first(key: PublicationKey, root: usize, copies: u8) -> Self {
        Self { key, number: 1, floor: 1, root, copies, removed: false }
    }

    /// Returns the id under which the reference table records this version's *history*: the versions of one publication
    /// that have prefix-tree manifests and the same number of copies. The two highest bits are reserved for pins.
    pub(crate) fn history_id(self) -> u64 {
        u64::from(self.key) << 42 | u64::from(self.copies) << 36
    }

    /// Returns the id under which the reference table records this version, if its manifest is not a prefix tree.
    pub(crate) fn id(self) -> u64 {
        self.history_id() | self.number << 20 | self.root as u64
    }

    fn fingerprint(self) -> u64 {
        mix(mix(self.id()) ^ (self.floor << 1 | u64::from(self.removed)))
    }
}

/// Extracts the publication from an id that is used in the reference table.
pub(crate) fn key_in(id: u64) -> PublicationKey {
    (id >> 42 & 0xf_ffff) as PublicationKey
}

/// Extracts the root from an id that is used in the reference table. The id must belong to a single version, not to a
/// history.
pub(crate) fn root_in(id: u64) -> usize {
    (id & 0xf_ffff) as usize
}

/// One node's catalogue.
#[derive(Clone, Default, Debug)]
pub struct Catalogue {
    entries: BTreeMap<PublicationKey, EntryVersions<Version>>,
    fingerprint: u64,
}

impl Catalogue {
    /// Merges a version. Returns the versions that it displaces, or `None` if it is known or obsolete.
    pub fn merge(&mut self, version: Version) -> Option<Vec<Version>> {
        let new = RetainedVersion { version: version.number, floor: version.floor, value: version };
        let outcome = self.entries.entry(version.key).or_default().merge(new, |rival| version.cmp(rival));
        let VersionOutcome::Accepted(dropped) = outcome else { return None };
        self.fingerprint ^= dropped.iter().fold(version.fingerprint(), |sum, old| sum ^ old.value.fingerprint());
        Some(dropped.into_iter().map(|old| old.value).collect())
    }

    /// Removes a version from the catalogue. The versions that it had displaced return with the next catalogue sync.
    pub(crate) fn retract(&mut self, version: Version) {
        for retained in self.entries.remove(&version.key).unwrap_or_default().iter() {
            self.fingerprint ^= retained.value.fingerprint();
            if retained.value != version {
                self.merge(retained.value);
            }
        }
    }

    /// Returns `draft` numbered as the next version of its publication, with the floor set so that `keep` versions are
    /// retained.
    pub(crate) fn next_version(&self, draft: Version, keep: u64) -> Version {
        let number = self.get(draft.key).map_or(0, |current| current.number) + 1;
        let floor = floor_of(number, keep, self.entries.get(&draft.key).map_or(0, EntryVersions::floor));
        Version { number, floor, ..draft }
    }

    /// Yields the retained versions of all entries.
    pub fn all(&self) -> impl Iterator<Item = Version> + '_ {
        self.entries.values().flat_map(EntryVersions::iter).map(|retained| retained.value)
    }

    /// Yields the retained versions of an entry, lowest first.
    pub fn versions(&self, key: PublicationKey) -> impl Iterator<Item = Version> + '_ {
        self.entries.get(&key).into_iter().flat_map(EntryVersions::iter).map(|retained| retained.value)
    }

    /// Returns whether a version is retained.
    pub fn contains(&self, version: Version) -> bool {
        self.versions(version.key).any(|retained| retained == version)
    }

    /// Returns the current version of an entry.
    pub fn get(&self, key: PublicationKey) -> Option<Version> {
        self.versions(key).last()
    }

    /// Returns a fingerprint that is equal for equal catalogues.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Mixes the bits of a number with the SplitMix64 finaliser (Steele et al., 2014).
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
