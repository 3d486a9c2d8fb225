//! Snapshots keep the last version of a day and of a month after the name's own floor has passed it.
//!
//! Each series is one more entry of the same publisher, whose versions are the snapshots. Its floor drops the oldest,
//! so there are no removals, and rows reference a whole series once. Snapshots in the name's own history would make
//! versions go from its middle, and each of those rebuilds the history's rows.

use std::cmp::Reverse;

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use p2p_protocol::catalogue::{EntrySubject, Lineage, Publication, Timeline};

use super::{
    Catalogue, PublicationDraft, PublishError, ledger::PublishDecision, publish::removal_of, shared::unless_gone,
};

/// Bytes of a name that the name of its series repeats.
const STEM_BYTES: usize = 200;

#[derive(Clone, Copy, Debug)]
enum SnapshotSeries {
    Days,
    Months,
}

impl SnapshotSeries {
    const ALL: [Self; 2] = [Self::Days, Self::Months];

    /// Returns the name of the entry. The hash tells long names apart, and keeps clear of names that people choose.
    fn name(self, of: &str) -> String {
        let (stem, hash) = (&of[..of.floor_char_boundary(STEM_BYTES)], blake3::hash(of.as_bytes()).to_hex());
        format!("{stem}@{}-{}", ["days", "months"][self as usize], &hash[..16])
    }

    /// Returns the number of snapshots that stay (0: all).
    fn keep(self) -> u64 {
        [31, 0][self as usize]
    }

    /// Returns the first day of the period that a time falls in.
    fn period(self, time_milliseconds: u64) -> Date {
        let date = local_date(time_milliseconds);
        [date, date.first_of_month()][self as usize]
    }

    /// Returns whether a version of the time `made` is the last of its period at the time `now`. `newest` is the time
    /// of the last snapshot. A clock that jumps back and forth must not push the real days out.
    fn is_due(self, made: u64, now: u64, newest: Option<u64>) -> bool {
        let [made, now] = [made, now].map(|time| self.period(time));
        let was_wrong = |newest| newest > made.max(now) && made < now;
        made != now && newest.map(|time| self.period(time)).is_none_or(|newest| newest < made || was_wrong(newest))
    }
}

/// Returns the date of a publication's time in this machine's time zone.
pub fn local_date(time_milliseconds: u64) -> Date {
    let time = i64::try_from(time_milliseconds).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
    time.unwrap_or(Timestamp::UNIX_EPOCH).to_zoned_datetime(TimeZone::system()).date()
}

impl Catalogue {
    /// Returns the versions of a timeline that only snapshots keep, newest first, each under its own name and number.
    pub fn snapshots(&self, line: &Timeline) -> Vec<Publication> {
        let Some(name) = line.current().name.as_ref().filter(|_| line.is_active()) else { return Vec::new() };
        let series = SnapshotSeries::ALL.map(|series| self.named(&series.name(name)));
        let as_version = |snapshot: &Publication| {
            let version = snapshot.lineage.snapshot_of.filter(|_| snapshot.is_content())?;
            let lowest =
                line.by(snapshot.publisher).rfind(|own| own.is_content()).filter(|own| version < own.version)?;
            let lineage = Lineage { origins: lowest.origins(), ..snapshot.lineage.own_part() };
            Some(Publication { name: Some(name.clone()), version, floor: version, lineage, ..snapshot.clone() })
        };
        let mut versions: Vec<_> = series.iter().flat_map(|series| series.versions()).filter_map(as_version).collect();
        versions.sort_by_key(|version| Reverse((version.version, version.publisher)));
        versions.dedup_by_key(|version| (version.version, version.publisher));
        versions
    }

    /// Makes snapshots of this node's `version` for each period that has ended by the time `now`.
    pub async fn take_snapshots(&self, version: &Publication, now: u64) -> Result<(), PublishError> {
        let Some(name) = &version.name else { return Ok(()) };
        for series in SnapshotSeries::ALL {
            let name = series.name(name);
            let newest = self.current(&version.publisher, &EntrySubject::Name(name.clone()).key(&version.publisher));
            let newest = newest.filter(|newest| !newest.removed);
            let is_chosen = newest.as_ref().is_some_and(|newest| newest.lineage.snapshot_of.is_none());
            if !is_chosen && series.is_due(version.time_milliseconds, now, newest.map(|of| of.time_milliseconds)) {
                let draft =
                    PublicationDraft { name: Some(name), ..PublicationDraft::repeating(version, series.keep()) };
                let lineage = Lineage { snapshot_of: Some(version.version), ..Lineage::default() };
                self.publish_marked(draft, lineage, version.time_milliseconds).await?;
            }
        }
        Ok(())
    }

    /// Removes the snapshots of this node and of excluded machines, where these have no content of the name left.
    pub(super) async fn drop_snapshots(&self, subject: &EntrySubject) -> Result<(), PublishError> {
        let EntrySubject::Name(name) = subject else { return Ok(()) };
        let (shared, is_whole) = self.ledger.read_shared(subject);
        for series in SnapshotSeries::ALL.into_iter().filter(|_| is_whole) {
            for newest in self.current_with_name(&series.name(name)) {
                let is_needed = shared.versions().any(|of| of.publisher == newest.publisher && of.is_content());
                if is_needed || newest.removed || newest.lineage.snapshot_of.is_none() {
                    continue;
                }
                if newest.publisher == self.ledger.local() {
                    let subject = newest.subject();
                    let removal = |_: &_, _| removal_of(Some(newest)).ok().map(PublishDecision::Publish);
                    unless_gone(self.publish_derived(subject, removal).await)?;
                } else if self.is_excluded(&newest.publisher) {
                    unless_gone(self.remove_on_behalf(newest.publisher, newest.key()).await)?;
                }
            }
        }
        Ok(())
    }

    /// Keeps this node's `version` among the monthly snapshots, and returns whether it is there.
    pub(super) async fn keep_as_snapshot(&self, version: &Publication) -> Result<bool, PublishError> {
        let Some(name) = version.name.as_ref().map(|name| SnapshotSeries::Months.name(name)) else { return Ok(false) };
        let series = self.ledger.read_own(&EntrySubject::Name(name.clone()));
        let kept: Vec<_> = series.versions().filter(|of| of.is_content()).map(|of| of.lineage.snapshot_of).collect();
        // A user may have chosen the name of the series.
        if kept.contains(&None) {
            return Ok(false);
        }
        if !kept.contains(&Some(version.version)) {
            let draft = PublicationDraft { name: Some(name), ..PublicationDraft::repeating(version, 0) };
            let lineage = Lineage { snapshot_of: Some(version.version), ..Lineage::default() };
            self.publish_marked(draft, lineage, version.time_milliseconds).await?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the days that get a snapshot if versions are made on these days, counted from 1970.
    fn snapshot_days(versions: &[u64]) -> Vec<u64> {
        let (time, mut days) = (|day: u64| day * 86_400_000 + 43_200_000, Vec::new());
        for pair in versions.windows(2) {
            if SnapshotSeries::Days.is_due(time(pair[0]), time(pair[1]), days.last().copied().map(time)) {
                days.push(pair[0]);
            }
        }
        days
    }

    #[test]
    fn a_wrong_clock_neither_floods_the_snapshots_nor_ends_them() {
        assert_eq!(snapshot_days(&[100, 100, 101, 105, 105]), [100, 101]);
        assert_eq!(snapshot_days(&[100, 1, 100, 1, 100, 1, 101, 102]), [100, 101], "a clock without a battery");
        assert_eq!(snapshot_days(&[100, 9000, 101, 102, 103]), [100, 9000, 101, 102], "a jump ahead");
    }
}
