//! Dates the copies that are held outside the replica sets: at another site, in an archive or in a backup
//! (`docs/dev/monitor.md`, "Complete as of"). Times are Unix seconds.
//!
//! A holder's [`Evidence`] says when it had every version that its machine knew of. The [`Horizon`] holds the saves
//! that may not have been among those versions. [`complete_as_of`] combines the two.

use std::collections::{BTreeMap, BTreeSet};

/// The folders that a holder keeps.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Coverage {
    /// All folders, and the content without a name.
    #[default]
    All,
    /// The folders with these names.
    Only(BTreeSet<String>),
}

/// What is known of one holder. Who and where it is follows from the status report that carries the claim.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Evidence {
    /// The folders that the claim is about.
    pub folders: Coverage,
    /// The fingerprint of the catalogue that the holder has in full, while it is in contact.
    pub catalogue: Option<[u8; 16]>,
    /// When it last had everything, or `None` if it never had. Whoever keeps this time must
    /// [limit](Horizon::limit) it by each later horizon, because a save leaves the horizon once it has arrived.
    pub at: Option<u64>,
}

impl Evidence {
    /// Returns whether the holder has every version that is known at `present`.
    pub fn is_current(&self, present: &Present) -> bool {
        self.catalogue.is_some() && self.catalogue == present.catalogue
    }
}

/// For each folder, when the oldest save was made that a holder may lack.
///
/// That is a change that is in no version yet, as during an upload or in a paused folder, or a version that has only
/// just arrived.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Horizon {
    /// `None` stands for content without a name.
    oldest: BTreeMap<Option<String>, u64>,
}

impl Horizon {
    /// Adds a save.
    pub fn note(&mut self, folder: Option<&str>, saved_at: u64) {
        let oldest = self.oldest.entry(folder.map(str::to_owned)).or_insert(saved_at);
        *oldest = saved_at.min(*oldest);
    }

    /// Yields the folders that have such a save.
    pub fn folders(&self) -> impl Iterator<Item = &String> {
        self.oldest.keys().flatten()
    }

    /// Returns when the oldest save in `folders` was made.
    pub fn oldest(&self, folders: &Coverage) -> Option<u64> {
        let is_covered = |name: &Option<String>| match folders {
            Coverage::All => true,
            Coverage::Only(names) => name.as_ref().is_some_and(|name| names.contains(name)),
        };
        self.oldest.iter().filter(|(name, _)| is_covered(name)).map(|(_, saved_at)| *saved_at).min()
    }

    /// Moves `time` back to the oldest save in `folders`, if that is earlier.
    pub fn limit(&self, folders: &Coverage, time: u64) -> u64 {
        self.oldest(folders).map_or(time, |saved_at| saved_at.min(time))
    }
}

impl Extend<(String, u64)> for Horizon {
    fn extend<T: IntoIterator<Item = (String, u64)>>(&mut self, saves: T) {
        saves.into_iter().for_each(|(folder, saved_at)| self.note(Some(&folder), saved_at));
    }
}

/// What the machine that gives the date knows at that moment.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Present {
    /// The current time.
    pub now: u64,
    /// The fingerprint of its catalogue, unless it has writes that are not in the catalogue yet.
    pub catalogue: Option<[u8; 16]>,
    /// The changes that are in no version yet.
    pub horizon: Horizon,
}

/// Returns the time up to which a holder has every save in its folders, or `None` if no such time is known.
pub fn complete_as_of(evidence: &Evidence, present: &Present) -> Option<u64> {
    let held_until = if evidence.is_current(present) { present.now } else { evidence.at? };
    Some(present.horizon.limit(&evidence.folders, held_until))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_is_the_earlier_of_the_evidence_and_the_oldest_missing_save() {
        let docs = Coverage::Only(["docs".to_owned()].into());
        let [same, other] = [Some([1; 16]), Some([2; 16])];
        let table = [
            (Coverage::All, same, None, None, Some(100)),
            (Coverage::All, other, None, None, None),
            (Coverage::All, other, Some(50), None, Some(50)),
            (Coverage::All, same, Some(50), Some((Some("docs"), 70)), Some(70)),
            (Coverage::All, None, Some(50), Some((Some("docs"), 70)), Some(50)),
            (Coverage::All, None, Some(50), Some((None, 20)), Some(20)),
            (Coverage::All, None, None, Some((None, 20)), None),
            (docs.clone(), None, Some(50), Some((Some("docs"), 20)), Some(20)),
            (docs.clone(), None, Some(50), Some((Some("films"), 20)), Some(50)),
            (docs, None, Some(50), Some((None, 20)), Some(50)),
        ];
        for (folders, catalogue, at, save, date) in table {
            let mut present = Present { now: 100, catalogue: same, horizon: Horizon::default() };
            for (folder, saved_at) in save.into_iter().flat_map(|(folder, at)| [(folder, at), (folder, at + 5)]) {
                present.horizon.note(folder, saved_at);
            }
            let evidence = Evidence { folders, catalogue, at };
            assert_eq!(complete_as_of(&evidence, &present), date, "{evidence:?} {present:?}");
        }
        assert!(!Evidence::default().is_current(&Present::default()), "two unknown catalogues are not equal");
    }
}
