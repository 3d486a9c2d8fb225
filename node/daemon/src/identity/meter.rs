//! Meters each login's uploads for its quota, and records its refused writes. Times are Unix seconds.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::calendar::{DAY, WEEK};

/// The meter is saved after this many bytes or seconds of writes, which bounds how much usage a crash can lose.
const MAX_UNSAVED_BYTES: u64 = 16 << 20;
const MAX_UNSAVED_SECONDS: u64 = 60;
/// The maximum number of refused names remembered per login. A photo app has one target per album, and a file manager
/// tries to create some folders of its own.
const MAX_REFUSED_NAMES: usize = 16;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LoginMeter {
    /// For each day with writes, the time of the last write and the total bytes written. Oldest first.
    days: Vec<(u64, u64)>,
    refused: Option<RefusedWrites>,
    /// The names to which writes were refused, most recent first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused_names: Vec<RefusedName>,
    /// The bytes of unfinished uploads.
    #[serde(skip)]
    pub(crate) arriving: u64,
    #[serde(skip)]
    unsaved_bytes: u64,
    #[serde(skip)]
    saved_at: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RefusedWrites {
    pub(crate) since: u64,
    last: u64,
    /// The size of the last refused write, as far as it is known.
    pub(crate) bytes: u64,
}

/// A name to which the login's writes were refused, because another writer has claimed it or it is outside the login's
/// scope.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RefusedName {
    name: String,
    since: u64,
    last: u64,
}

impl LoginMeter {
    pub(crate) fn last_sent(&self) -> Option<u64> {
        Some(self.days.last()?.0)
    }

    /// Returns the bytes that count against the quota: those written in the last `period` seconds, plus unfinished
    /// uploads.
    pub(crate) fn used(&self, now: u64, period: u64) -> u64 {
        let recent = self.days.iter().filter(|(last, _)| now.abs_diff(*last) < period);
        recent.map(|(_, bytes)| *bytes).fold(self.arriving, u64::saturating_add)
    }

    /// Returns the current run of refused writes, or `None` if the device has recovered: it has written since the last
    /// refusal, and that refusal is at least a day old.
    pub(crate) fn refused(&self, now: u64) -> Option<RefusedWrites> {
        self.refused.filter(|refused| now.abs_diff(refused.last) < DAY || self.last_sent() <= Some(refused.last))
    }

    /// Records a successful write, and returns whether the meter should now be saved.
    pub(crate) fn note_write(&mut self, now: u64, period: u64, bytes: u64) -> bool {
        self.days.retain(|(last, _)| now.abs_diff(*last) < period);
        let earlier = self.days.pop_if(|(last, _)| *last / DAY == now / DAY).map_or(0, |(_, bytes)| bytes);
        self.days.push((now, earlier.saturating_add(bytes)));
        self.refused.take_if(|refused| bytes >= refused.bytes);
        self.unsaved_bytes = self.unsaved_bytes.saturating_add(bytes);
        let is_due = self.unsaved_bytes >= MAX_UNSAVED_BYTES || now.abs_diff(self.saved_at) >= MAX_UNSAVED_SECONDS;
        if is_due {
            self.unsaved_bytes = 0;
            self.saved_at = now;
        }
        is_due
    }

    /// Records a write that was refused for lack of space, and returns whether the meter should now be saved.
    pub(crate) fn note_refusal(&mut self, now: u64, bytes: u64) -> bool {
        let since = self.refused(now).map(|refused| refused.since);
        self.refused = Some(RefusedWrites { since: since.unwrap_or(now), last: now, bytes: bytes.max(1) });
        since.is_none()
    }

    /// Records a refused attempt to write to `name`, and returns whether the meter should now be saved.
    pub(crate) fn note_claim(&mut self, now: u64, name: &str) -> bool {
        self.refused_names.retain(|tried| now.abs_diff(tried.last) < WEEK);
        let earlier = self.refused_names.extract_if(.., |tried| tried.name == name).next();
        let since = earlier.as_ref().map_or(now, |tried| tried.since);
        self.refused_names.insert(0, RefusedName { name: name.to_owned(), since, last: now });
        self.refused_names.truncate(MAX_REFUSED_NAMES);
        earlier.is_none_or(|tried| now.abs_diff(tried.last) >= MAX_UNSAVED_SECONDS)
    }

    /// Returns the names to which the login's writes have been refused for over a day, most recently within the last
    /// week.
    pub(crate) fn claimed(&self, now: u64) -> BTreeSet<String> {
        let lasts = |tried: &&RefusedName| tried.last.abs_diff(tried.since) >= DAY && now.abs_diff(tried.last) < WEEK;
        self.refused_names.iter().filter(lasts).map(|tried| tried.name.clone()).collect()
    }
}
