//! A simplified catalogue: the greatest known version of each entry.
//!
//! The merge rule is the real one (the greatest version wins; a removal is a version). Signatures, names and limits do
//! not affect the simulation and are omitted.

use std::collections::BTreeMap;

/// Index of a publication in the trace.
pub type PublicationKey = u32;

/// One version of a publication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version {
    /// Version number, starting at 1.
    pub version: u64,
    /// Whether this version is a removal.
    pub removed: bool,
}

impl Version {
    /// Returns the version's id in the reference table. A removal references nothing.
    pub fn id(self, key: PublicationKey) -> u64 {
        u64::from(key) << 32 | self.version
    }
}

/// One node's catalogue.
#[derive(Clone, Default, Debug)]
pub struct Catalogue {
    entries: BTreeMap<PublicationKey, Version>,
    fingerprint: u64,
}

impl Catalogue {
    /// Merges a version. Returns the previous value if the version is newer, and `None` otherwise.
    pub fn merge(&mut self, key: PublicationKey, version: Version) -> Option<Option<Version>> {
        let before = self.entries.get(&key).copied();
        if before.is_some_and(|before| before.version >= version.version) {
            return None;
        }
        self.entries.insert(key, version);
        self.fingerprint ^= before.map_or(0, |before| mix(before.id(key))) ^ mix(version.id(key));
        Some(before)
    }

    /// Restores the previous value of an entry.
    pub(crate) fn revert(&mut self, key: PublicationKey, before: Option<Version>) {
        let now = match before {
            Some(before) => self.entries.insert(key, before),
            None => self.entries.remove(&key),
        };
        self.fingerprint ^= [now, before].into_iter().flatten().fold(0, |sum, version| sum ^ mix(version.id(key)));
    }

    /// Yields the current version of every entry.
    pub fn entries(&self) -> impl Iterator<Item = (PublicationKey, Version)> + '_ {
        self.entries.iter().map(|(key, version)| (*key, *version))
    }

    /// Returns the current version of an entry.
    pub fn get(&self, key: PublicationKey) -> Option<Version> {
        self.entries.get(&key).copied()
    }

    /// Returns a fingerprint that is equal for equal catalogues.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Spreads the bits of a number (splitmix64's finisher, Steele et al. 2014).
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
