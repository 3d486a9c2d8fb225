//! Decides how many versions of a name are kept, and for how long.

use p2p_protocol::catalogue::{DEFAULT_KEEP, Publication};
use serde::{Deserialize, Serialize};

use crate::writer::hooks::RetentionRule;

pub(crate) const HOUR: u64 = 3600;
/// How long every version is kept: one day, counted from the end of the hour in which it was replaced.
const YOUNG_SECONDS: u64 = 25 * HOUR;

/// The inputs to the retention decision for a version that is about to be published.
#[derive(Clone, Debug)]
pub struct ComingVersion {
    /// [`Timed`](RetentionRule::Timed) or [`Counted`](RetentionRule::Counted).
    pub rule: RetentionRule,
    /// The number of versions that the new version's policy keeps.
    pub count: u64,
    /// The number of versions that the policy of this machine's last version kept, or 0.
    pub own_count: u64,
    /// The highest version number so far.
    pub highest: u64,
    /// The numbers of all versions with content.
    pub contents: Vec<u64>,
    /// The numbers of this machine's versions that fall under the timed rule, ascending.
    pub timed: Vec<u64>,
}

pub(crate) fn is_timed(version: &Publication) -> bool {
    RetentionRule::of(version.writer_kind(), version.terms().is_edit) == RetentionRule::Timed
}

/// The retention periods that are running for one name. Losing the record only restarts them.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RetentionRecord {
    pub(crate) name: String,
    /// For each of the last 25 hours in which a version was published: its start, and the version that was current
    /// then.
    hours: Vec<(u64, u64)>,
    /// When another machine lowered the number of versions to keep, and the higher number that applies for the trash
    /// period.
    lowered: Option<(u64, u64)>,
    /// For pre-deletion snapshots: when each trash period began, and the number of the last snapshot that it covers.
    deletions: Vec<(u64, u64)>,
    /// Other machines' requests to forget versions: when each was first seen, and the number of the first version to
    /// keep.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    requests: Vec<(u64, u64)>,
}

impl RetentionRecord {
    /// Clamps the start of every period to `now`, and returns whether any was changed. The running-time clock goes back
    /// if the store's index is rebuilt.
    pub fn rewind(&mut self, now: u64) -> bool {
        let starts =
            self.hours.iter_mut().chain(&mut self.lowered).chain(&mut self.deletions).chain(&mut self.requests);
        let mut was_ahead = false;
        for (start, _) in starts.filter(|(start, _)| *start > now) {
            *start = now;
            was_ahead = true;
        }
        was_ahead
    }

    /// Removes the periods that had ended by `time`, and returns the number of the newest expired pre-deletion
    /// snapshot.
    pub fn expire(&mut self, time: u64, trash_seconds: u64) -> Option<u64> {
        let age = |start: &u64| time.saturating_sub(*start);
        self.hours.retain(|(start, _)| age(start) < YOUNG_SECONDS);
        self.lowered = self.lowered.filter(|(start, _)| age(start) <= trash_seconds);
        self.deletions.extract_if(.., |(start, _)| age(start) > trash_seconds).map(|(_, number)| number).max()
    }

    /// Returns the earliest time at which a period ends.
    pub fn first_end(&self, trash_seconds: u64) -> Option<u64> {
        let others = self.lowered.iter().chain(&self.deletions).chain(&self.requests);
        let ends = others.map(|(start, _)| start.saturating_add(trash_seconds).saturating_add(1));
        ends.chain(self.hours.iter().map(|(start, _)| start + YOUNG_SECONDS)).min()
    }

    /// Removes the forget requests whose trash period is over, and returns the number of the first version to keep.
    pub fn expire_requests(&mut self, now: u64, trash_seconds: u64) -> Option<u64> {
        let due = self.requests.extract_if(.., |(start, _)| now.saturating_sub(*start) > trash_seconds);
        due.map(|(_, below)| below).max()
    }

    /// Returns a substitute for a missing record, in which all versions count as less than a day old.
    pub fn of_unknown_ages(now: u64) -> Self {
        Self { hours: vec![(now, 0)], ..Self::default() }
    }

    /// Returns the updated record for a new version, and how many versions to keep, including the new one.
    pub fn admit(saved: Option<&Self>, next: &ComingVersion, now: u64, trash_seconds: u64) -> (Self, u64) {
        let mut record = saved.cloned().unwrap_or_default();
        // Keep the entries for pre-deletion snapshots, because only the background worker drops those snapshots.
        let deletions = record.deletions.clone();
        record.rewind(now);
        record.expire(now, trash_seconds);
        record.deletions = deletions;

        if next.own_count > next.count && record.lowered.is_none_or(|(_, before)| before < next.own_count) {
            record.lowered = Some((now, next.own_count));
        }
        let is_young = next.rule == RetentionRule::Timed || !next.timed.is_empty();
        if is_young && record.hours.last().is_none_or(|(start, _)| now - start >= HOUR) {
            // Without a record the age of the versions is unknown.
            record.hours.push((now, if saved.is_some() { next.highest } else { 0 }));
        }
        let earlier = if next.rule == RetentionRule::Timed {
            record.keeps(&next.contents, next.count.max(DEFAULT_KEEP) - 1)
        } else {
            let oldest = next.timed.iter().copied().find(|number| *number >= record.current_a_day_ago());
            record.keeps_from(&next.contents, oldest.unwrap_or(u64::MAX), next.count - 1)
        };
        (record, earlier.saturating_add(1))
    }

    /// Returns how many of the versions numbered `contents` to keep: all from the last day, and at least `count`.
    pub fn keeps(&self, contents: &[u64], count: u64) -> u64 {
        self.keeps_from(contents, self.current_a_day_ago(), count)
    }

    fn keeps_from(&self, contents: &[u64], oldest: u64, count: u64) -> u64 {
        let young = contents.iter().filter(|number| **number >= oldest).count() as u64;
        young.max(count).max(self.lowered.map_or(0, |(_, before)| before))
    }

    fn current_a_day_ago(&self) -> u64 {
        self.hours.first().map_or(u64::MAX, |(_, current)| *current)
    }

    /// Restarts the retention periods of all versions, and the trash period of the last pre-deletion `snapshot`.
    pub fn restart(&mut self, now: u64, snapshot: Option<u64>) {
        self.hours = vec![(now, 0)];
        self.deletions.extend(snapshot.map(|number| (now, number)));
    }

    /// Starts the trash period of a pre-deletion snapshot, or restarts it if the snapshot is reused. The start is
    /// rounded up to the check `interval`, which bounds the length of the list.
    pub fn note_deletion(&mut self, now: u64, interval: u64, snapshot: u64) {
        let start = now.next_multiple_of(interval);
        self.deletions.retain(|(earlier, number)| *number != snapshot && *earlier != start);
        self.deletions.push((start, snapshot));
    }

    /// Returns whether this pre-deletion snapshot is covered by a running trash period.
    pub fn covers_deletion(&self, snapshot: u64) -> bool {
        self.deletions.iter().any(|(_, number)| *number >= snapshot)
    }

    /// Starts the trash period of a request to forget the versions numbered less than `below`. Returns whether the
    /// request covers more versions than earlier requests.
    pub fn note_request(&mut self, now: u64, below: u64) -> bool {
        let is_new = self.requests.iter().all(|(_, known)| *known < below);
        if is_new {
            self.requests.push((now, below));
        }
        is_new
    }

    /// Schedules another pruning attempt in a day. Pruning runs only when a period ends, so one must be running.
    pub fn retry_later(&mut self, now: u64, newest: u64) {
        if self.hours.is_empty() {
            self.hours.push((now, newest));
        }
    }
}
