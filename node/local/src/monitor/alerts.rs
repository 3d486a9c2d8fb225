//! Turns the findings of successive verdicts into one message when trouble begins, and one when it ends. No I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::report::{Alert, AlertChange, AlertEvent};

/// Messages that wait for one receiver. The oldest give way.
const MAX_QUEUED: usize = 256;

/// Trouble that a verdict shows.
pub(super) struct Trouble {
    pub(super) alert: Alert,
    /// What was the matter, for the message at its end.
    pub(super) summary: String,
    /// How long it must last before it is raised.
    pub(super) patience: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
struct OpenAlert {
    alert: Alert,
    summary: String,
}

#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct ReceiverQueue {
    pub(super) waiting: VecDeque<AlertEvent>,
    #[serde(skip)]
    pub(super) error: Option<String>,
}

/// Trouble is known by a key, which stays the same while its words change.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct AlertLedger {
    open: BTreeMap<String, OpenAlert>,
    pub(super) queues: BTreeMap<String, ReceiverQueue>,
    /// Since when trouble that is not open has been there, or open trouble gone.
    #[serde(skip)]
    turning: BTreeMap<String, Instant>,
}

impl AlertLedger {
    pub(super) fn open(&self) -> impl Iterator<Item = &Alert> {
        self.open.values().map(|open| &open.alert)
    }

    /// Takes the `troubles` of a verdict. An alert is cleared after it has been gone for `calm`, unless the verdict
    /// `is_silent` on its kind. Returns the new messages, and when the next one may be due.
    pub(super) fn update(
        &mut self,
        mut troubles: BTreeMap<String, Trouble>,
        is_silent: impl Fn(&str) -> bool,
        calm: Duration,
        now: Instant,
    ) -> (Vec<AlertEvent>, Option<Instant>) {
        let begun = troubles.iter().filter(|(key, _)| !self.open.contains_key(*key));
        let gone = self.open.iter().filter(|(key, open)| !troubles.contains_key(*key) && !is_silent(&open.alert.kind));
        let mut waits: Vec<_> = gone.map(|(key, _)| (key.clone(), calm)).collect();
        waits.extend(begun.map(|(key, trouble)| (key.clone(), trouble.patience)));

        let before = std::mem::take(&mut self.turning);
        let mut events = Vec::new();
        let mut deadlines = Vec::new();
        for (key, wait) in waits {
            let since = before.get(&key).copied().unwrap_or(now);
            if now - since < wait {
                deadlines.extend(since.checked_add(wait));
                self.turning.insert(key, since);
            } else if let Some(OpenAlert { alert, summary }) = self.open.remove(&key) {
                let alert = Alert { message: format!("No longer the case: {summary}"), ..alert };
                events.push(AlertEvent { event: AlertChange::Cleared, alert });
            } else if let Some(Trouble { alert, summary, .. }) = troubles.remove(&key) {
                events.push(AlertEvent { event: AlertChange::Raised, alert: alert.clone() });
                self.open.insert(key, OpenAlert { alert, summary });
            }
        }
        events.iter().for_each(|event| self.queue(event));
        (events, deadlines.into_iter().min())
    }

    pub(super) fn queue(&mut self, event: &AlertEvent) {
        for queue in self.queues.values_mut() {
            if queue.waiting.len() >= MAX_QUEUED {
                queue.waiting.pop_front();
            }
            queue.waiting.push_back(event.clone());
        }
    }

    /// Keeps a queue for each of `receivers` and no other. A new one begins with the open alerts.
    pub(super) fn set_receivers(&mut self, receivers: &[&str]) {
        self.queues.retain(|name, _| receivers.contains(&&**name));
        for receiver in receivers {
            let waiting = self.open().cloned().map(|alert| AlertEvent { event: AlertChange::Raised, alert }).collect();
            self.queues.entry((*receiver).to_owned()).or_insert(ReceiverQueue { waiting, error: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter a second: `x` is trouble, `.` is none, and `?` is a verdict that cannot tell.
    #[test]
    fn brief_trouble_is_not_raised_and_a_brief_calm_clears_nothing() {
        let start = Instant::now();
        let wait = Duration::from_secs(2);
        let mut ledger = AlertLedger::default();
        let step = |(second, seen)| {
            let alert = Alert { kind: "disk".into(), label: "nas".into(), message: format!("{second}") };
            let trouble =
                (seen == 'x').then(|| ("key".into(), Trouble { alert, summary: String::new(), patience: wait }));
            let now = start + Duration::from_secs(second);
            match ledger.update(trouble.into_iter().collect(), |_| seen == '?', wait, now).0.pop().map(|of| of.event) {
                Some(AlertChange::Raised) => 'R',
                Some(AlertChange::Cleared) => 'C',
                None => ' ',
            }
        };
        let seen = "xx.xxxx..x????....";
        let sent = "     R          C ";
        assert_eq!((0..).zip(seen.chars()).map(step).collect::<String>(), sent);
    }
}
