//! How many versions of a name stay, and until when (laws 6 and 7).

use p2p_protocol::catalogue::{DEFAULT_KEEP, Publication, WriterKind};
use serde::{Deserialize, Serialize};

pub(crate) const HOUR: u64 = 3600;
/// A day, from the end of the hour in which a version was replaced.
const YOUNG_SECONDS: u64 = 25 * HOUR;

/// What is known when a name is about to get a version.
#[derive(Clone, Debug)]
pub struct ComingVersion {
    /// [`Timed`](RetentionRule::Timed) or [`Counted`](RetentionRule::Counted).
    pub rule: RetentionRule,
    /// The count of versions that its policy asks for.
    pub count: u64,
    /// That of this machine's last version, or 0.
    pub own_count: u64,
    /// The highest number so far.
    pub highest: u64,
    /// The numbers of all versions with content.
    pub contents: Vec<u64>,
    /// Those of this machine that the timed rule protects, ascending.
    pub timed: Vec<u64>,
}

/// The rule by which a new version drops older ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetentionRule {
    /// Every version for a day, then snapshots.
    Timed,
    /// The name's count of versions, and those that the timed rule still protects.
    Counted,
    /// The user has just asked for this count (0: all), and for no snapshots.
    Exactly(u64),
    /// One version. A repository has its own history, and older versions would keep what `prune` removes.
    Repository,
}

impl RetentionRule {
    pub(crate) fn of(writer: Option<WriterKind>, is_edit: bool) -> Self {
        match writer {
            Some(WriterKind::Restic) => Self::Repository,
            Some(_) => Self::Timed,
            None if is_edit => Self::Timed,
            None => Self::Counted,
        }
    }
}

pub(crate) fn is_timed(version: &Publication) -> bool {
    RetentionRule::of(version.writer_kind(), version.terms().is_edit) == RetentionRule::Timed
}

/// The periods that run for one name. Losing the record only makes them start again.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RetentionRecord {
    pub(crate) name: String,
    /// The start of each of the last 25 hours with a version, and the version that was current then.
    hours: Vec<(u64, u64)>,
    /// Since when another machine has lowered the count of versions, and the higher count that holds meanwhile.
    lowered: Option<(u64, u64)>,
    /// When snapshots were taken before deletions, and the last one's number in its series.
    deletions: Vec<(u64, u64)>,
    /// Since when other machines have asked to forget versions, each with the number of the first that stays.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    requests: Vec<(u64, u64)>,
}

impl RetentionRecord {
    /// Moves no period's start past `now`: the clock goes back if the index is rebuilt. Returns whether any was.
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

    /// Ends the periods that were over at `time`, and returns the last snapshot that is due.
    pub fn expire(&mut self, time: u64, trash_seconds: u64) -> Option<u64> {
        let age = |start: &u64| time.saturating_sub(*start);
        self.hours.retain(|(start, _)| age(start) < YOUNG_SECONDS);
        self.lowered = self.lowered.filter(|(start, _)| age(start) <= trash_seconds);
        self.deletions.extract_if(.., |(start, _)| age(start) > trash_seconds).map(|(_, number)| number).max()
    }

    /// Returns when the first period is over.
    pub fn first_end(&self, trash_seconds: u64) -> Option<u64> {
        let others = self.lowered.iter().chain(&self.deletions).chain(&self.requests);
        let ends = others.map(|(start, _)| start.saturating_add(trash_seconds).saturating_add(1));
        ends.chain(self.hours.iter().map(|(start, _)| start + YOUNG_SECONDS)).min()
    }

    /// Ends the requests whose period is over, and returns the number of the first version that stays.
    pub fn expire_requests(&mut self, now: u64, trash_seconds: u64) -> Option<u64> {
        let due = self.requests.extract_if(.., |(start, _)| now.saturating_sub(*start) > trash_seconds);
        due.map(|(_, below)| below).max()
    }

    /// Stands in for a record that is missing: all versions count as young.
    pub fn of_unknown_ages(now: u64) -> Self {
        Self { hours: vec![(now, 0)], ..Self::default() }
    }

    /// Returns the record after a new version, and how many versions stay with that one.
    pub fn admit(saved: Option<&Self>, next: &ComingVersion, now: u64, trash_seconds: u64) -> (Self, u64) {
        let mut record = saved.cloned().unwrap_or_default();
        // Snapshots are dropped by the background task alone.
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

    /// Returns how many of the versions with these numbers stay: those of the last day, and at least `count`.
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

    /// Starts the periods of all versions anew, and that of the last snapshot from before a deletion.
    pub fn restart(&mut self, now: u64, snapshot: Option<u64>) {
        self.hours = vec![(now, 0)];
        self.deletions.extend(snapshot.map(|number| (now, number)));
    }

    /// Starts the period of a snapshot from before a deletion, again if it has served before. Rounding the start up to
    /// the `interval` of the checks bounds the list.
    pub fn note_deletion(&mut self, now: u64, interval: u64, snapshot: u64) {
        let start = now.next_multiple_of(interval);
        self.deletions.retain(|(earlier, number)| *number != snapshot && *earlier != start);
        self.deletions.push((start, snapshot));
    }

    /// Returns whether a period runs that ends this snapshot from before a deletion.
    pub fn covers_deletion(&self, snapshot: u64) -> bool {
        self.deletions.iter().any(|(_, number)| *number >= snapshot)
    }

    /// Starts the period of a request to forget the versions `below` a number. Returns whether it asks for more.
    pub fn note_request(&mut self, now: u64, below: u64) -> bool {
        let is_new = self.requests.iter().all(|(_, known)| *known < below);
        if is_new {
            self.requests.push((now, below));
        }
        is_new
    }

    /// Has thinning tried again in a day. Without a period that ends, nothing would.
    pub fn retry_later(&mut self, now: u64, newest: u64) {
        if self.hours.is_empty() {
            self.hours.push((now, newest));
        }
    }
}
