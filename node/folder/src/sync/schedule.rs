//! Decides when a folder's next sync round runs. Does no I/O.

use std::time::Duration;

use p2p_node_util::rest::REST_INTERVAL;
use tokio::time::Instant;

/// Minimum average time between two versions, except for those that a command requests.
pub(super) const VERSION_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between full scans is this multiple of the last scan's duration, so scanning a watched folder uses 0.5 %
/// of a core.
const WATCHED_FACTOR: u32 = 200;
const UNWATCHED_FACTOR: u32 = 20;
const MIN_WATCHED_PAUSE: Duration = Duration::from_secs(300);
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(3600);
pub(super) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);

/// The timing parameters for the rounds of one kind of folder.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundPace {
    /// How long the folder must be free of changes before a round starts.
    pub(super) quiet: Duration,
    /// The longest that a change waits for a round while further changes keep arriving.
    pub(super) max_wait: Duration,
    /// How many versions may follow the first without waiting for `VERSION_INTERVAL`.
    pub(super) burst: u32,
    /// The initial pause before unfinished work is retried. It doubles with each retry.
    pub(super) retry_pause: Duration,
}

/// What a round has left to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WorkLeft {
    Nothing,
    /// The round ran out of time, and the next round follows immediately.
    More,
    /// Some files must be retried, but they do not delay other changes.
    Retry,
    /// The whole round must be repeated. That is too expensive to do for each change, so changes wait for the retry.
    All,
}

#[derive(Debug)]
pub(super) struct RoundSchedule {
    pace: RoundPace,
    /// When the next full scan is due. `earliest_scan_at` is how far it may be brought forward if the watches miss
    /// changes.
    scan_at: Instant,
    earliest_scan_at: Instant,
    /// The pause between full scans while the folder is in use.
    scan_pause: Duration,
    /// The time up to which past versions have used up the rate limit of one version per `VERSION_INTERVAL`.
    rested_at: Instant,
    left: WorkLeft,
    retry_at: Option<Instant>,
    retry_pause: Duration,
}

impl RoundSchedule {
    pub(super) fn new(pace: RoundPace, now: Instant) -> Self {
        let retry_pause = pace.retry_pause;
        Self {
            pace,
            scan_at: now,
            earliest_scan_at: now,
            scan_pause: MIN_WATCHED_PAUSE,
            rested_at: now,
            left: WorkLeft::Nothing,
            retry_at: None,
            retry_pause,
        }
    }

    /// Returns when a round is due for pending changes, given the times at which the `first` and the `last` were
    /// reported.
    pub(super) fn changes_due(&self, first: Instant, last: Instant) -> Instant {
        self.rested((first + self.pace.max_wait).min(last + self.pace.quiet))
    }

    /// Returns when the next round is due, for whatever reason.
    pub(super) fn due(&self, changes_due: Option<Instant>) -> Instant {
        match self.retry_at {
            Some(retry_at) if self.left == WorkLeft::All => retry_at,
            retry_at => self.rested(changes_due.into_iter().chain(retry_at).fold(self.scan_at, Instant::min)),
        }
    }

    fn rested(&self, wanted: Instant) -> Instant {
        wanted.max(self.rested_at.checked_sub(self.pace.burst * VERSION_INTERVAL).unwrap_or(wanted))
    }

    pub(super) fn is_scan_due(&self, now: Instant) -> bool {
        self.scan_at <= now
    }

    /// Returns whether a round that begins `now` is the scheduled retry. If so, clears the retry and doubles the
    /// backoff.
    pub(super) fn take_retry(&mut self, now: Instant) -> bool {
        let is_due = self.retry_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.retry_pause = (2 * self.retry_pause).min(MAX_RETRY_PAUSE);
        }
        is_due
    }

    pub(super) fn has_retry(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Resets the backoff to its initial pause, because the cause of the failure may be gone.
    pub(super) fn hasten_retry(&mut self, now: Instant) {
        self.retry_pause = self.pace.retry_pause;
        self.retry_at = self.retry_at.map(|at| at.min(now + self.retry_pause));
    }

    /// Schedules a full scan as early as the CPU budget allows, because the watches may have missed a change.
    pub(super) fn hasten_scan(&mut self) {
        self.scan_at = self.scan_at.min(self.earliest_scan_at);
    }

    pub(super) fn count_scan(&mut self, began: Instant, now: Instant) {
        self.scan_pause = ((now - began) * WATCHED_FACTOR).clamp(MIN_WATCHED_PAUSE, MAX_SCAN_PAUSE);
        self.scan_at = now + self.scan_pause;
        self.earliest_scan_at = now + ((now - began) * UNWATCHED_FACTOR).clamp(VERSION_INTERVAL, MAX_SCAN_PAUSE);
    }

    /// Postpones the next scan so that the disk can spin down, until there is a new version or [another
    /// reason](Self::end_rest) to scan.
    pub(super) fn rest(&mut self, now: Instant) {
        self.scan_at = now + REST_INTERVAL;
    }

    pub(super) fn end_rest(&mut self, now: Instant) {
        self.scan_at = self.scan_at.min(now + self.scan_pause);
    }

    pub(super) fn count_version(&mut self, at: Instant) {
        self.end_rest(at);
        // However many versions commands have requested, the next change waits for at most one interval.
        self.rested_at = self.rested_at.clamp(at, at + self.pace.burst * VERSION_INTERVAL) + VERSION_INTERVAL;
    }

    pub(super) fn end_round(&mut self, left: WorkLeft, now: Instant) {
        self.left = left;
        self.retry_at = match left {
            WorkLeft::Nothing => {
                self.retry_pause = self.pace.retry_pause;
                None
            }
            WorkLeft::More => Some(now),
            WorkLeft::Retry | WorkLeft::All => {
                Some(self.retry_at.into_iter().fold(now + self.retry_pause, Instant::min))
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn scanned(burst: u32, now: Instant) -> RoundSchedule {
        let mut schedule =
            RoundSchedule::new(RoundPace { quiet: SECOND, max_wait: 3 * SECOND, burst, retry_pause: 5 * SECOND }, now);
        schedule.count_scan(now, now);
        schedule
    }

    #[test]
    fn a_change_waits_for_quiet_and_for_one_interval_after_a_burst() {
        let now = Instant::now();
        for (burst, versions, last, wait) in
            [(0, 0, 0, 1), (0, 0, 9, 3), (0, 1, 0, 10), (3, 3, 0, 1), (3, 4, 0, 10), (3, 99, 0, 10)]
        {
            let mut schedule = scanned(burst, now);
            (0..versions).for_each(|_| schedule.count_version(now));
            assert_eq!(schedule.changes_due(now, now + last * SECOND) - now, wait * SECOND, "{versions} of {burst}");
        }
    }

    #[test]
    fn a_resting_folder_is_scanned_soon_only_after_a_version() {
        let now = Instant::now();
        let mut schedule = scanned(0, now);
        schedule.rest(now);
        assert_eq!(schedule.due(None) - now, REST_INTERVAL);
        for seconds in [1000, 1100] {
            schedule.count_version(now + seconds * SECOND);
            assert_eq!(schedule.due(None) - now, 1000 * SECOND + MIN_WATCHED_PAUSE);
        }
    }

    #[test]
    fn retries_slow_down_and_only_a_whole_failure_holds_changes_up() {
        let mut now = Instant::now();
        let mut schedule = scanned(0, now);
        schedule.end_round(WorkLeft::Retry, now);
        assert_eq!(schedule.due(Some(now)), now);
        for pause in [5, 10, 20, 40, 80, 160, 300, 300] {
            schedule.end_round(WorkLeft::All, now);
            assert_eq!(schedule.due(Some(now)) - now, pause * SECOND);
            now += pause * SECOND;
            assert!(schedule.take_retry(now));
        }
        schedule.end_round(WorkLeft::All, now);
        schedule.hasten_retry(now);
        assert_eq!(schedule.due(None) - now, 5 * SECOND);
    }
}
