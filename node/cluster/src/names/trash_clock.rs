//! Measures the trash period and similar delays with two clocks, so that a wrong date cannot end one early.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use p2p_protocol::PeerId;
use serde::{Deserialize, Serialize};

/// Running time that must pass whatever the date says.
const MIN_RUNNING: Duration = Duration::from_secs(86_400);

/// For each other writer, the names whose trash period is over here, and which only it can withdraw.
pub type OverdueTrash = BTreeMap<PeerId, BTreeSet<String>>;

/// A moment on both of this node's clocks, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TrashClock {
    pub(crate) date: u64,
    pub(crate) running: u64,
}

impl TrashClock {
    /// Returns whether a period can have begun at this moment. The running clock goes back if the index is rebuilt.
    pub(crate) fn is_before(self, now: Self) -> bool {
        self.running <= now.running.saturating_add(MIN_RUNNING.as_secs())
    }

    /// Returns whether a period that began at this moment is over. The date serves machines that are mostly off.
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
