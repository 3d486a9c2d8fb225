//! Limits how many handovers of one file the trash keeps, so that two machines which take turns on a database do not
//! fill it. A *handover* is the replacement of one writer's content by another writer.

use std::collections::{BTreeSet, HashMap};

use crate::trees::TreePath;

/// How many of a file's first handovers are kept for each day, in addition to its last.
const FIRST_OF_DAY: usize = 10;
const DAY_MILLISECONDS: u64 = 86_400_000;

/// Returns the number of the day, in UTC, of a Unix time in milliseconds.
pub fn day_of(milliseconds: u64) -> u64 {
    milliseconds / DAY_MILLISECONDS
}

/// The times of the known handovers of each file on each day, in Unix milliseconds.
#[derive(Default, Debug)]
pub struct HandoverTimes(HashMap<(TreePath, u64), BTreeSet<u64>>);

impl HandoverTimes {
    pub fn add(&mut self, path: &[String], milliseconds: u64) {
        self.0.entry((path.to_vec(), day_of(milliseconds))).or_default().insert(milliseconds);
    }

    /// Returns whether some file has at least half as many handovers on one day as are kept.
    pub fn has_many(&self) -> bool {
        self.0.values().any(|times| times.len() >= FIRST_OF_DAY / 2)
    }

    /// Returns whether a handover is among the first of its day, or is the last.
    pub fn keeps(&self, path: &[String], milliseconds: u64) -> bool {
        let Some(times) = self.0.get(&(path.to_vec(), day_of(milliseconds))) else { return true };
        let earlier = times.iter().filter(|time| **time < milliseconds).count();
        earlier < FIRST_OF_DAY || times.iter().all(|time| *time <= milliseconds)
    }
}
