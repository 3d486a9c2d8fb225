//! Measures the trash period and similar delays with both the wall clock and the node's running time, so that a wrong
//! date cannot end a period early.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use p2p_protocol::PeerId;
use serde::{Deserialize, Serialize};

/// Running time that must pass before the wall clock alone can end a period.
const MIN_RUNNING: Duration = Duration::from_secs(86_400);

/// Number of checks per trash period. The resulting interval is clamped to `MIN_INTERVAL..=MAX_INTERVAL`.
const CHECKS_PER_PERIOD: u32 = 24;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns the interval between checks for a trash period of length `period`. Content may be retained longer by this
/// interval.
pub(crate) fn check_interval(period: Duration) -> Duration {
    (period / CHECKS_PER_PERIOD).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

/// For each other publisher, the trashed names whose period has ended by this node's timer, but which only that
/// publisher can withdraw.
pub type OverdueTrash = BTreeMap<PeerId, BTreeSet<String>>;

/// A point in time, in seconds on two clocks: the wall clock (`date`) and the node's accumulated running time
/// (`running`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TrashClock {
    pub(crate) date: u64,
    pub(crate) running: u64,
}

impl TrashClock {
    /// Returns whether this saved time is plausible as the start of a period at `now`. It may not be, because the
    /// running time goes backwards if the index is rebuilt.
    pub(crate) fn is_before(self, now: Self) -> bool {
        self.running <= now.running.saturating_add(MIN_RUNNING.as_secs())
    }

    /// Returns whether a period that began at this time is over. Either the running time has covered the period, or the
    /// wall clock has and the node has run for at least `MIN_RUNNING`. The second case is for machines that are mostly
    /// switched off.
    pub(crate) fn has_passed(self, period: Duration, now: Self) -> bool {
        // Both clocks count whole seconds, so a difference can be almost a second too long.
        let since = |now: u64, then: u64| Duration::from_secs(now.saturating_sub(then).saturating_sub(1));
        let (running, date) = (since(now.running, self.running), since(now.date, self.date));
        running >= period || running >= MIN_RUNNING && date >= period
    }

    pub(crate) fn encode(self) -> Bytes {
        [self.date, self.running].map(u64::to_be_bytes).concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let [date, running, ..] = bytes.as_chunks().0 else { return None };
        Some(Self { date: u64::from_be_bytes(*date), running: u64::from_be_bytes(*running) })
    }
}
