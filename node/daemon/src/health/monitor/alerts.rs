//! Debounces the findings of successive verdicts into alerts: one message when a problem begins, and one when it ends.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{
    calendar::DAY,
    health::verdict::outage::{MANY_MACHINES, many_are_offline},
    report::{Alert, AlertChange, AlertEvent},
};

/// The maximum number of messages queued for one receiver. When the queue is full, the oldest message is dropped.
const MAX_QUEUED: usize = 256;
/// Machines that disconnect within this many seconds of each other belong to the same outage. An idle connection can
/// take minutes to be detected as broken.
const OUTAGE_SPREAD: u64 = 300;

/// A problem found in a verdict, which may raise an alert.
pub(super) struct Trouble {
    pub(super) alert: Alert,
    /// A description of the problem, used in the message that clears the alert.
    pub(super) summary: String,
    /// How many seconds the problem must last before its alert is raised. With `None`, the problem never raises an
    /// alert, but keeps an existing one open.
    pub(super) patience: Option<u64>,
}

/// The timing parameters of an alert update. Points in time are Unix seconds, and durations are seconds.
#[derive(Clone, Copy)]
pub(super) struct AlertTimes {
    pub(super) now: u64,
    /// No alert is raised or cleared before this time, because a machine needs time to find its peers after a start or
    /// a sleep.
    pub(super) settled: u64,
    /// How long a problem must have been absent before its alert is cleared.
    pub(super) calm: u64,
}

#[derive(Default)]
pub(super) struct AlertUpdate {
    pub(super) events: Vec<AlertEvent>,
    /// When the next message may be due.
    pub(super) due: Option<u64>,
    /// Whether state has changed that must be persisted.
    pub(super) is_unsaved: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct OpenAlert {
    alert: Alert,
    summary: String,
    /// The start time of the *outage* that this alert belongs to, if any. In an outage many machines go offline
    /// together, and share one message when it begins and one when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    outage: Option<u64>,
}

impl OpenAlert {
    fn ending(&self, message: String) -> AlertEvent {
        let alert = Alert { message, ..self.alert.clone() };
        AlertEvent { event: AlertChange::Cleared, alert }
    }
}

#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct ReceiverQueue {
    pub(super) waiting: VecDeque<AlertEvent>,
    #[serde(skip)]
    pub(super) error: Option<String>,
}

/// The state of all alerts. Each problem is identified by a key, which stays the same when its message changes.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct AlertLedger {
    open: BTreeMap<String, OpenAlert>,
    pub(super) queues: BTreeMap<String, ReceiverQueue>,
    /// The start time of each problem whose alert is not raised yet. It is persisted, so that a machine that restarts
    /// daily can still complete a one-day wait.
    #[serde(default)]
    begun: BTreeMap<String, u64>,
    /// For each open alert whose problem has disappeared, the time at which it disappeared.
    #[serde(skip)]
    gone: BTreeMap<String, u64>,
    /// The keys of the alerts that the user has dismissed. A key is kept until its machine reconnects.
    #[serde(default)]
    pub(super) dismissed: BTreeSet<String>,
}

impl AlertLedger {
    /// Returns the open alerts, merging the alerts of each outage into one.
    pub(super) fn open(&self) -> Vec<Alert> {
        self.open_where(|_| true)
    }

    /// Like [`open`](Self::open), for the alerts whose key `counts`.
    pub(super) fn open_where(&self, counts: impl Fn(&str) -> bool) -> Vec<Alert> {
        let open = Vec::from_iter(self.open.iter().filter(|(key, _)| counts(key)).map(|(_, open)| open));
        let outages = BTreeSet::from_iter(open.iter().filter_map(|open| open.outage));
        let single = open.iter().filter(|open| open.outage.is_none()).map(|open| open.alert.clone());
        outages.into_iter().filter_map(|start| self.outage_alert(start)).chain(single).collect()
    }

    pub(super) fn is_open(&self, key: &str) -> bool {
        self.open.contains_key(key)
    }

    /// Returns the combined alert for the machines of an outage that are still offline.
    fn outage_alert(&self, start: u64) -> Option<Alert> {
        let parts = Vec::from_iter(self.open.values().filter(|open| open.outage == Some(start)));
        let first = parts.first()?;
        if parts.len() == 1 {
            return Some(first.alert.clone());
        }
        let subject = many_are_offline(parts.iter().map(|open| open.alert.label.clone()).collect());
        let message =
            format!("{subject}. Bring them back online. `p2p-node status` shows whether all files can be read.");
        Some(Alert { message, ..first.alert.clone() })
    }

    /// Closes an alert, and returns the message that announces this. Within an outage, only closing the last alert
    /// produces a message.
    fn close(&mut self, key: &str, words: impl FnOnce(&str) -> String) -> Option<AlertEvent> {
        let open = self.open.remove(key)?;
        match open.outage {
            Some(start) if self.outage_alert(start).is_some() => None,
            Some(_) => Some(open.ending(words(&format!(
                "{} and the machines that disconnected with it are offline.",
                open.alert.label
            )))),
            None => Some(open.ending(words(&open.summary))),
        }
    }

    /// Groups the offline alerts that are not open yet into outages. Returns the outage's start time for each alert key
    /// that belongs to one.
    fn new_outages(&self, troubles: &BTreeMap<String, Trouble>, now: u64) -> BTreeMap<String, u64> {
        let mut absences = Vec::new();
        for (key, trouble) in troubles {
            if trouble.alert.kind == "away" && trouble.patience.is_some() && !self.open.contains_key(key) {
                absences.push((self.begun.get(key).map_or(now, |since| now.min(*since)), key));
            }
        }
        absences.sort_unstable();
        let mut outages = BTreeMap::new();
        for together in absences.chunk_by(|(earlier, _), (later, _)| later - earlier <= OUTAGE_SPREAD) {
            let first = together[0].0;
            // With a short repair delay, an outage's alert can already be open before the last connection is detected
            // as broken.
            let open =
                self.open.values().filter_map(|open| open.outage).find(|start| start.abs_diff(first) <= OUTAGE_SPREAD);
            if open.is_some() || together.len() >= MANY_MACHINES {
                outages.extend(together.iter().map(|(_, key)| ((*key).clone(), open.unwrap_or(first))));
            }
        }
        outages
    }

    /// Raises and clears alerts according to the `troubles` of a verdict.
    ///
    /// If `is_undecided` returns true for a key, its alert stays open, or its wait continues. `good_news` maps keys to
    /// messages that replace the generic "Resolved" message when the alert is cleared.
    pub(super) fn update(
        &mut self,
        troubles: BTreeMap<String, Trouble>,
        good_news: &BTreeMap<String, String>,
        is_undecided: impl Fn(&str) -> bool,
        AlertTimes { now, settled, calm }: AlertTimes,
    ) -> AlertUpdate {
        let mut update = AlertUpdate::default();
        let mut is_over = |since: u64, wait: u64| {
            let due = since.saturating_add(wait).max(settled);
            if now < due {
                update.due = Some(due.min(update.due.unwrap_or(due)));
            }
            now >= due
        };
        let gone = self.open.keys().filter(|key| !troubles.contains_key(*key) && !is_undecided(key));
        self.gone = gone.map(|key| (key.clone(), self.gone.get(key).copied().unwrap_or(now))).collect();
        for (key, since) in self.gone.clone() {
            if is_over(since, calm) {
                let words = |summary: &str| match good_news.get(&key) {
                    Some(news) => news.clone(),
                    None => format!("Resolved: {summary}"),
                };
                update.events.extend(self.close(&key, words));
                update.is_unsaved = true;
            }
        }
        let outages = self.new_outages(&troubles, now);
        let told = BTreeSet::from_iter(self.open.values().filter_map(|open| open.outage));
        let is_in_outage = told.iter().chain(outages.values()).any(|start| now.abs_diff(*start) < DAY);

        let before = self.begun.clone();
        self.begun.retain(|key, _| !troubles.contains_key(key) && (now < settled || is_undecided(key)));
        for (key, Trouble { alert, summary, patience }) in troubles {
            let outage = self.open.get(&key).map_or(outages.get(&key).copied(), |open| open.outage);
            if !self.open.contains_key(&key) {
                let Some(mut patience) = patience else { continue };
                // Delay these alerts during an outage, or each name whose copies are all on the offline machines would
                // raise its own.
                if is_in_outage && alert.kind == "lost" {
                    patience = patience.max(DAY);
                }
                // A clock that was set back must not prolong the wait.
                let since = before.get(&key).map_or(now, |since| now.min(*since));
                if !is_over(outage.unwrap_or(since), patience) {
                    self.begun.insert(key, since);
                    continue;
                }
                update.is_unsaved = true;
                if outage.is_none() {
                    update.events.push(AlertEvent { event: AlertChange::Raised, alert: alert.clone() });
                }
            }
            self.open.insert(key, OpenAlert { alert, summary, outage });
        }
        for start in BTreeSet::from_iter(outages.into_values()).difference(&told) {
            update
                .events
                .extend(self.outage_alert(*start).map(|alert| AlertEvent { event: AlertChange::Raised, alert }));
        }
        if now < settled && !self.begun.is_empty() {
            update.due = Some(settled);
        }
        for event in &update.events {
            self.queue(event);
        }
        update.is_unsaved |= self.begun != before;
        update
    }

    /// Dismisses the open alerts about a machine, and returns them.
    pub(super) fn dismiss(&mut self, peer: &str) -> Vec<Alert> {
        let keys = Vec::from_iter(self.open.keys().filter(|key| key.starts_with(peer)).cloned());
        let mut alerts = Vec::new();
        for key in keys {
            alerts.push(self.open[&key].alert.clone());
            if let Some(event) = self.close(&key, |summary| format!("Dismissed: {summary}")) {
                self.queue(&event);
            }
            self.dismissed.insert(key);
        }
        alerts
    }

    pub(super) fn queue(&mut self, event: &AlertEvent) {
        for queue in self.queues.values_mut() {
            if queue.waiting.len() >= MAX_QUEUED {
                queue.waiting.pop_front();
            }
            queue.waiting.push_back(event.clone());
        }
    }

    /// Keeps a queue for each of `receivers`, and drops all other queues. A new queue starts with the alerts that are
    /// currently open.
    pub(super) fn set_receivers(&mut self, receivers: &[&str]) {
        self.queues.retain(|name, _| receivers.contains(&&**name));
        for receiver in receivers {
            let waiting =
                self.open().into_iter().map(|alert| AlertEvent { event: AlertChange::Raised, alert }).collect();
            self.queues.entry((*receiver).to_owned()).or_insert(ReceiverQueue { waiting, error: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is one second: `x` is a problem, `.` is no problem, and `?` is an undecided verdict.
    #[test]
    fn brief_trouble_is_not_raised_and_a_brief_calm_clears_nothing() {
        let mut ledger = AlertLedger::default();
        let step = |(second, seen)| {
            let alert = Alert { kind: "disk".into(), label: "nas".into(), message: format!("{second}") };
            let trouble =
                (seen == 'x').then(|| ("key".into(), Trouble { alert, summary: String::new(), patience: Some(2) }));
            let times = AlertTimes { now: second, settled: 0, calm: 2 };
            let mut update = ledger.update(trouble.into_iter().collect(), &BTreeMap::new(), |_| seen == '?', times);
            match update.events.pop().map(|of| of.event) {
                Some(AlertChange::Raised) => 'R',
                Some(AlertChange::Cleared) => 'C',
                None => ' ',
            }
        };
        let seen = "xx.xxxx..x????....x?x";
        let sent = "     R          C   R";
        assert_eq!((0..).zip(seen.chars()).map(step).collect::<String>(), sent);
    }
}
