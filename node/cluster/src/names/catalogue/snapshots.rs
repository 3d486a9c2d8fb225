//! Takes and drops snapshots, which keep selected versions of a name after its floor has dropped them.
//!
//! Snapshots keep the last version of each day and month, and the versions from which a command has deleted a path.
//! Each series of snapshots is an additional entry of the same publisher, with one version per snapshot. Raising that
//! entry's floor drops the oldest snapshots, so no removals are needed, and a row of the reference table references a
//! whole series only once. Keeping snapshots in the name's own entry would require dropping versions from the middle of
//! its history, and each such drop rebuilds the history's rows.

use std::{cmp::Reverse, collections::HashSet};

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::TimeZone,
};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::{EntrySubject, Lineage, Publication, Role, SharedName, SnapshotSeries, Timeline};

use super::{
    Catalogue, CataloguePublisher, PublicationDraft, PublishError, ledger::PublishDecision, publish::removal_of,
    shared::unless_gone,
};

/// The number of daily snapshots that are kept. The other series keep all of theirs.
const DAYS_KEPT: u64 = 31;

/// Returns the first day of the period of `series` that a time falls in.
fn period(series: SnapshotSeries, time_milliseconds: u64) -> Date {
    let date = local_date(time_milliseconds);
    if series == SnapshotSeries::Months { date.first_of_month() } else { date }
}

/// Returns whether a version made at the time `made` needs a snapshot at the time `now`, because it is the last of its
/// day or month. `newest` is the time of the series' latest snapshot. It is checked so that a clock that jumps back and
/// forth cannot create snapshots that evict those of real days.
fn is_due(series: SnapshotSeries, made: u64, now: u64, newest: Option<u64>) -> bool {
    let [made, now] = [made, now].map(|time| period(series, time));
    let was_wrong = |newest| newest > made.max(now) && made < now;
    made != now && newest.map(|time| period(series, time)).is_none_or(|newest| newest < made || was_wrong(newest))
}

/// Returns the date of a publication's time in this machine's time zone.
pub fn local_date(time_milliseconds: u64) -> Date {
    local_date_time(time_milliseconds).date()
}

/// Like [`local_date`], but with the time of day.
pub fn local_date_time(time_milliseconds: u64) -> DateTime {
    let time = i64::try_from(time_milliseconds).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
    time.unwrap_or(Timestamp::UNIX_EPOCH).to_zoned_datetime(TimeZone::system()).datetime()
}

/// Returns how far this machine's time zone is ahead of UTC at a Unix time.
pub fn local_offset_minutes(time_milliseconds: u64) -> i16 {
    let time = i64::try_from(time_milliseconds).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
    (TimeZone::system().to_offset(time.unwrap_or(Timestamp::UNIX_EPOCH)).seconds() / 60) as i16
}

impl Catalogue {
    /// Returns the versions of a timeline that survive only as snapshots, newest first, each with its original name and
    /// version number.
    pub fn snapshots(&self, line: &Timeline) -> Vec<Publication> {
        let mut versions =
            if line.is_active() { self.snapshots_in(line, &SnapshotSeries::OF_VERSIONS) } else { Vec::new() };
        let mut seen: HashSet<_> = line.versions().iter().map(|version| (version.version, version.root)).collect();
        versions.retain(|version| seen.insert((version.version, version.root)));
        versions
    }

    /// Returns a timeline's daily and monthly snapshots, and separately its snapshots from before deletions. The
    /// timeline may be in the trash, and may still retain the snapshotted versions itself.
    pub fn snapshots_by_purpose(&self, line: &Timeline) -> (Vec<Publication>, Vec<Publication>) {
        let periodic = self.snapshots_in(line, &[SnapshotSeries::Days, SnapshotSeries::Months]);
        (periodic, self.snapshots_in(line, &[SnapshotSeries::Deleted]))
    }

    pub(super) fn snapshots_in(&self, line: &Timeline, series: &[SnapshotSeries]) -> Vec<Publication> {
        let Some(name) = &line.current().name else { return Vec::new() };
        let series: Vec<_> = series.iter().map(|series| self.named(&series.name(name))).collect();
        let as_version = |snapshot: &Publication| {
            let Role::Snapshot { of: version } = snapshot.role() else { return None };
            let newest = line.newest_by(&snapshot.publisher).filter(|own| version < own.version)?;
            let lineage = Lineage { origins: newest.origins(), ..snapshot.lineage.own_part() };
            Some(Publication { name: Some(name.clone()), version, floor: version, lineage, ..snapshot.clone() })
        };
        let mut versions: Vec<_> = series.iter().flat_map(|series| series.versions()).filter_map(as_version).collect();
        versions.sort_by_key(|version| Reverse((version.version, version.publisher)));
        versions
    }

    /// Returns this node's newest snapshot from before a deletion.
    pub fn snapshot_before_deletion(&self, name: &str) -> Option<Publication> {
        self.newest_of(SnapshotSeries::Deleted, name).filter(Publication::is_snapshot)
    }

    /// Drops this node's snapshots of the versions whose number is less than `below`. Snapshots taken before deletions
    /// use the bound `deleted_below` instead.
    ///
    /// # Errors
    /// As [`publish`](CataloguePublisher::publish).
    pub async fn forget_snapshots(&self, name: &str, below: u64, deleted_below: u64) -> Result<(), PublishError> {
        for (series, below) in SnapshotSeries::OF_VERSIONS.into_iter().zip([below, below, deleted_below]) {
            let own = self.ledger.read_own(&EntrySubject::Name(series.name(name)));
            let staying = own.versions().filter(|of| of.is_snapshot() && of.shown_number() >= below);
            let first = staying.map(|snapshot| snapshot.version).min();
            self.drop_until(series, name, first.map_or(u64::MAX, |first| first - 1)).await?;
        }
        Ok(())
    }

    /// Drops this node's snapshots up to the number `last` of their series.
    async fn drop_until(&self, series: SnapshotSeries, name: &str, last: u64) -> Result<(), PublishError> {
        let Some(newest) = self.newest_of(series, name).filter(|newest| !newest.is_ordinary()) else {
            return Ok(());
        };
        if newest.version <= last {
            return self.remove_series(newest).await;
        }
        let trimmed = Publication { floor: last + 1, ..newest.clone() };
        let trim = move |_: &_, _| (newest.floor <= last).then_some(PublishDecision::Publish(trimmed));
        unless_gone(self.publish_derived(EntrySubject::Name(series.name(name)), trim).await)
    }

    /// Returns this node's newest version in a series' entry. It is not a snapshot if a user has published their own
    /// data under that entry's name.
    fn newest_of(&self, series: SnapshotSeries, name: &str) -> Option<Publication> {
        let local = self.ledger.local();
        self.current(&local, &EntrySubject::Name(series.name(name)).key(&local)).filter(|newest| !newest.removed)
    }

    async fn take_snapshot(
        &self,
        series: SnapshotSeries,
        name: &str,
        version: &Publication,
    ) -> Result<Option<Publication>, PublishError> {
        let is_chosen = self.newest_of(series, name).is_some_and(|newest| newest.is_ordinary());
        if is_chosen {
            return Ok(None);
        }
        let keep = if series == SnapshotSeries::Days { DAYS_KEPT } else { 0 };
        let draft = PublicationDraft { name: Some(series.name(name)), ..PublicationDraft::repeating(version, keep) };
        let lineage = version.snapshot_lineage();
        self.publisher().publish_marked(draft, lineage, version.time_milliseconds).await.map(Some)
    }

    pub(super) async fn remove_series(&self, newest: Publication) -> Result<(), PublishError> {
        let subject = newest.subject();
        let removal = |_: &_, _| removal_of(Some(newest)).ok().map(PublishDecision::Publish);
        unless_gone(self.publish_derived(subject, removal).await)
    }

    /// Removes the snapshots that this node or a locked-out machine has of a name, if that publisher has no version
    /// with content left.
    pub(super) async fn drop_snapshots(&self, subject: &EntrySubject) -> Result<(), PublishError> {
        let EntrySubject::Name(name) = subject else { return Ok(()) };
        let (shared, is_whole) = self.ledger.read_shared(subject);
        for series in SnapshotSeries::ALL.into_iter().filter(|_| is_whole) {
            for newest in self.current_with_name(&series.name(name)) {
                let is_needed = shared.versions().any(|of| of.publisher == newest.publisher && of.is_content());
                if is_needed || newest.removed || newest.is_ordinary() {
                    continue;
                }
                if newest.publisher == self.ledger.local() {
                    self.remove_series(newest).await?;
                } else if self.is_excluded(&newest.publisher) {
                    unless_gone(self.remove_on_behalf(newest.publisher, newest.key()).await)?;
                }
            }
        }
        Ok(())
    }

    /// Adds this node's `version` to the monthly snapshots unless it is already there. Returns whether a snapshot now
    /// keeps it.
    pub(super) async fn keep_as_snapshot(&self, version: &Publication) -> Result<bool, PublishError> {
        let Some(name) = version.name.as_ref().map(|name| SnapshotSeries::Months.name(name)) else { return Ok(false) };
        let series = self.ledger.read_own(&EntrySubject::Name(name.clone()));
        let kept: Vec<_> = series.versions().filter(|of| of.is_content()).map(Publication::role).collect();
        // A version that is not a snapshot means that a user has published their own data under the series' name.
        if kept.contains(&Role::Version) {
            return Ok(false);
        }
        if !kept.contains(&Role::Snapshot { of: version.version }) {
            let draft = PublicationDraft { name: Some(name), ..PublicationDraft::repeating(version, 0) };
            let lineage = version.snapshot_lineage();
            self.publisher().publish_marked(draft, lineage, version.time_milliseconds).await?;
        }
        Ok(true)
    }
}

impl CataloguePublisher {
    /// Takes a snapshot of each of this node's `versions` of a name that is the last of its day or month. `versions`
    /// are ordered oldest first, and `now` is the time of the version that follows them.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn take_snapshots(&self, name: &str, versions: &[&Publication], now: u64) -> Result<(), PublishError> {
        for series in [SnapshotSeries::Days, SnapshotSeries::Months] {
            let mut newest = self.newest_of(series, name);
            let next_times = versions.iter().skip(1).map(|next| next.time_milliseconds).chain([now]);
            for (version, next_time) in versions.iter().zip(next_times) {
                let is_later = newest.as_ref().is_none_or(|of| of.is_ordinary() || of.shown_number() < version.version);
                let newest_time = newest.as_ref().map(|newest| newest.time_milliseconds);
                if is_later && is_due(series, version.time_milliseconds, next_time, newest_time) {
                    newest = self.take_snapshot(series, name, version).await?;
                }
            }
        }
        Ok(())
    }

    /// Takes a snapshot of `version`, which may be any publisher's, because a path in it is about to be deleted.
    /// Returns the snapshot, if one was taken.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn keep_before_deletion(
        &self,
        name: &str,
        version: &Publication,
    ) -> Result<Option<Publication>, PublishError> {
        self.take_snapshot(SnapshotSeries::Deleted, name, version).await
    }

    /// Drops this node's snapshots from before deletions, up to the number `last` of their series.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn drop_before_deletion(&self, name: &str, last: u64) -> Result<(), PublishError> {
        self.drop_until(SnapshotSeries::Deleted, name, last).await
    }

    /// Drops all but the newest `keep` of this node's versions of a name, without creating a new version.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn prune(&self, name: &str, keep: u64) -> Result<(), PublishError> {
        let prune = move |name: &SharedName, local| name.prune(local, keep).map(PublishDecision::Publish);
        unless_gone(self.publish_derived(EntrySubject::Name(name.to_owned()), prune).await)
    }

    /// Removes all of this node's snapshots of a name.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn drop_own_snapshots(&self, name: &str) -> Result<(), PublishError> {
        for series in SnapshotSeries::ALL {
            self.drop_until(series, name, u64::MAX).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the days that get a snapshot if versions are made on these days, counted from 1970.
    fn snapshot_days(versions: &[u64]) -> Vec<u64> {
        let (time, mut days) = (|day: u64| day * 86_400_000 + 43_200_000, Vec::new());
        for pair in versions.windows(2) {
            if is_due(SnapshotSeries::Days, time(pair[0]), time(pair[1]), days.last().copied().map(time)) {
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
