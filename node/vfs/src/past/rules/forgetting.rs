//! Turns the date of a `forget` into version numbers, so that no other machine's clock decides it again.

/// What a `forget` drops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ForgetBounds {
    /// Versions and snapshots with a lower number.
    pub below: u64,
    /// Snapshots from before deletions with a lower number.
    pub deleted_below: u64,
}

impl ForgetBounds {
    /// Takes the number and the time of each version and snapshot, the `highest` number and that of the lowest head.
    pub fn before(time: u64, versions: impl IntoIterator<Item = (u64, u64)>, highest: u64, lowest_head: u64) -> Self {
        let later = versions.into_iter().filter(|(_, made)| *made >= time);
        let first_later = later.map(|(number, _)| number).fold(highest + 1, u64::min);
        // A path was deleted by the version after its last.
        Self { below: first_later, deleted_below: first_later.saturating_sub(1) }.sparing(lowest_head)
    }

    /// Lets the versions from this number on stay.
    pub fn sparing(self, number: u64) -> Self {
        Self { below: self.below.min(number), deleted_below: self.deleted_below.min(number) }
    }
}
