//! Converts the date given to `forget` into version numbers, so that other machines' clocks cannot change the result.

/// What a `forget` drops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ForgetBounds {
    /// Versions and periodic snapshots with a number below this are dropped.
    pub below: u64,
    /// Pre-deletion snapshots with a number below this are dropped.
    pub deleted_below: u64,
}

impl ForgetBounds {
    /// Computes the bounds for forgetting everything before `time`. `versions` has the number and time of each version
    /// and snapshot. `highest` is the highest version number, and `lowest_head` is the number of the lowest head.
    pub fn before(time: u64, versions: impl IntoIterator<Item = (u64, u64)>, highest: u64, lowest_head: u64) -> Self {
        let later = versions.into_iter().filter(|(_, made)| *made >= time);
        let first_later = later.map(|(number, _)| number).fold(highest + 1, u64::min);
        // A deletion is dated by the version that follows its snapshot, so the bound for those snapshots is one lower.
        Self { below: first_later, deleted_below: first_later.saturating_sub(1) }.sparing(lowest_head)
    }

    /// Lowers the bounds so that version `number` and all later versions are kept.
    pub fn sparing(self, number: u64) -> Self {
        Self { below: self.below.min(number), deleted_below: self.deleted_below.min(number) }
    }
}
