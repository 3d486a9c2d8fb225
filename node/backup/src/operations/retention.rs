//! Decides which snapshots of one path are kept: all for a day, then one per day for 31 days with changes, then one per
//! month.
//!
//! Ages are measured in the running time of the machine that writes the backup, so a jump of the wall clock cannot
//! expire a snapshot. Dates are used only to group snapshots by day and month.

use std::collections::BTreeSet;

use rustic_core::jiff::{Timestamp, civil::Date, tz::TimeZone};

pub(crate) const DAY_SECONDS: u64 = 24 * 3600;
const KEPT_DAYS: usize = 31;

#[derive(Clone, Copy, Debug)]
pub(crate) struct AgedSnapshot {
    pub(crate) day: Date,
    /// Seconds of running time since this machine first saw the snapshot.
    pub(crate) age: u64,
    pub(crate) is_complete: bool,
}

pub(crate) fn local_day(unix_seconds: i64) -> Date {
    Timestamp::from_second(unix_seconds).unwrap_or_default().to_zoned(TimeZone::system()).date()
}

/// Returns the indices of the snapshots to keep. `snapshots` must be sorted oldest first.
pub(crate) fn retained(snapshots: &[AgedSnapshot]) -> BTreeSet<usize> {
    let all = Vec::from_iter(snapshots.iter().copied().enumerate());
    let complete = Vec::from_iter(all.iter().copied().filter(|(_, snapshot)| snapshot.is_complete));
    // Also apply the policy to the complete snapshots alone, so that an incomplete snapshot never displaces a complete
    // one.
    &retained_among(&all) | &retained_among(&complete)
}

fn retained_among(snapshots: &[(usize, AgedSnapshot)]) -> BTreeSet<usize> {
    let mut kept = BTreeSet::new();
    let mut days = BTreeSet::new();
    let mut months = BTreeSet::new();
    // How long ago the snapshot was superseded by the next one, in seconds.
    let mut replaced_for = 0;
    for (position, snapshot) in snapshots.iter().rev() {
        let ends_day = days.insert(snapshot.day);
        let ends_month = months.insert(snapshot.day.first_of_month());
        // Check the age as well as the number of days, because an erratic clock can produce many distinct days in a
        // short time.
        let is_daily = ends_day && (days.len() <= KEPT_DAYS || replaced_for < KEPT_DAYS as u64 * DAY_SECONDS);
        if replaced_for < DAY_SECONDS || is_daily || ends_month {
            kept.insert(*position);
        }
        replaced_for = snapshot.age;
    }
    kept
}

#[cfg(test)]
mod tests {
    use rustic_core::jiff::{ToSpan as _, civil::date};

    use super::*;

    /// Returns snapshots that were taken every `step` hours since the start of 2025, the last of them just now.
    fn series(count: u64, step: u64) -> Vec<AgedSnapshot> {
        let snapshot = |number: u64| AgedSnapshot {
            day: date(2025, 1, 1) + (number * step / 24).cast_signed().days(),
            age: (count - 1 - number) * step * 3600,
            is_complete: true,
        };
        (0..count).map(snapshot).collect()
    }

    #[test]
    fn a_day_of_all_then_31_days_then_months() {
        // Four snapshots a day, until the end of April 10.
        let expected = [123, 235].into_iter().chain((275..=391).step_by(4)).chain(395..400);
        assert_eq!(retained(&series(400, 6)), BTreeSet::from_iter(expected));
    }

    #[test]
    fn wrong_dates_end_no_period() {
        let mut snapshots = series(100, 1);
        for (number, snapshot) in (0_i64..).zip(&mut snapshots) {
            snapshot.day = date(2025, 1, 1) + number.days();
        }
        assert_eq!(retained(&snapshots).len(), 100);
    }

    #[test]
    fn incomplete_snapshots_replace_no_complete_one() {
        let mut snapshots = series(400, 6);
        snapshots[2..].iter_mut().for_each(|snapshot| snapshot.is_complete = false);
        assert!(retained(&snapshots).is_superset(&[1, 399].into()));
    }
}
