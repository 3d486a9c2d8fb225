//! One part of the verdict, with the alert that it raises if it lasts.

use serde::{Deserialize, Serialize};

use crate::report::{MachineReport, SafetyLevel, SafetyReport};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) report: SafetyReport,
    /// A finding without one passes by itself, or is the user's own doing. It is not told to other machines.
    pub(crate) alarm: Option<Alarm>,
}

/// Peer, kind and subject identify an alert.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Alarm {
    /// The machine that has the trouble. Both are empty if it is the whole network's.
    pub(crate) peer: String,
    pub(crate) label: String,
    /// As [`Alert::kind`](crate::report::Alert::kind).
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) patience: Patience,
}

/// How long trouble must last before a person is told. Older programs reject a card with any other value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Patience {
    Brief,
    RepairDelay,
    Day,
    /// It is not raised, but stays open if it was.
    Endless,
}

pub(crate) fn report(level: SafetyLevel, summary: impl Into<String>) -> SafetyReport {
    SafetyReport { level, summary: summary.into(), notes: Vec::new(), advice: Vec::new() }
}

impl SafetyReport {
    pub(super) fn silent(self) -> Finding {
        Finding { report: self, alarm: None }
    }

    pub(crate) fn alarm(
        self,
        machine: Option<&MachineReport>,
        kind: &str,
        subject: &str,
        patience: Patience,
    ) -> Finding {
        let (peer, label) = machine.map(|machine| (machine.peer_id.clone(), machine.name())).unwrap_or_default();
        Finding {
            report: self,
            alarm: Some(Alarm { peer, label, kind: kind.into(), subject: subject.into(), patience }),
        }
    }
}

impl Finding {
    /// Returns what identifies its alert, while the words change.
    pub(crate) fn key(&self) -> Option<String> {
        self.alarm.as_ref().map(|alarm| format!("{}/{}/{}", alarm.peer, alarm.kind, alarm.subject))
    }

    /// Returns whether it is about chunks that the network lacks, which any machine can find or mend.
    pub(crate) fn is_about_chunks(&self) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| matches!(&*alarm.kind, "lost" | "copies"))
    }

    pub(crate) fn is_about(&self, kind: &str, subject: &str) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| alarm.kind == kind && alarm.subject == subject)
    }
}
