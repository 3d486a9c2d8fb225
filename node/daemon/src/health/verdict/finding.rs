//! Defines a finding, which is one item of the health verdict, and the alarm that turns it into an alert if it
//! persists.

use serde::{Deserialize, Serialize};

use super::{FindingKind, Remedy};
use crate::report::{MachineReport, SafetyLevel, SafetyReport};

/// A statement about the health of one name, folder or machine, and what to do about it.
///
/// Only its text and its alarm are sent in a status report, so a peer cannot inject a command that this machine would
/// treat as a remedy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// What the finding is about.
    #[serde(skip)]
    pub kind: FindingKind,
    /// Alternative ways to resolve the finding. Any one of them is enough.
    #[serde(skip)]
    pub remedies: Vec<Remedy>,
    /// The label of the other machine whose status report contained the finding.
    #[serde(skip)]
    pub reporter: Option<String>,
    /// Whether the condition is an everyday one, such as a closed laptop. Routine findings get no advice by default.
    #[serde(skip)]
    pub(crate) is_routine: bool,
    /// For an offline machine: the effect of its absence on the files.
    #[serde(skip)]
    pub(super) effect: String,
    /// The finding's text. Its advice has one sentence per remedy.
    pub report: SafetyReport,
    /// Describes the alert to raise. `None` if the condition resolves itself or the user caused it deliberately; such a
    /// finding is not sent to other machines.
    pub(crate) alarm: Option<Alarm>,
}

/// Describes the alert that a finding raises. The alert is identified by `peer`, `kind` and `subject`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Alarm {
    /// The peer id of the affected machine. This and `label` are empty if the problem affects the whole network.
    pub(crate) peer: String,
    pub(crate) label: String,
    /// See [`Alert::kind`](crate::report::Alert::kind). It is a string because later releases may add kinds.
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) patience: Patience,
}

/// How long a problem must last before its alert is raised. It is sent in status reports, so a new variant needs a new
/// protocol number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Patience {
    Brief,
    RepairDelay,
    Day,
    /// The alert is never raised, but stays open if it was raised earlier.
    Endless,
}

/// A notice about an event that all machines learn of, so that all of them show it.
pub(crate) enum SharedNotice {
    /// A user has dropped versions of this name.
    Dropped { name: String },
    /// A lock-out has replaced the token of this machine.
    NewToken { peer: String },
}

pub(super) fn report(level: SafetyLevel, summary: impl Into<String>) -> SafetyReport {
    SafetyReport { level, summary: summary.into(), notes: Vec::new(), advice: Vec::new() }
}

impl Finding {
    pub(crate) fn new(kind: FindingKind, level: SafetyLevel, summary: impl Into<String>) -> Self {
        Self { kind, ..Self::reported(report(level, summary)) }
    }

    pub(super) fn reported(report: SafetyReport) -> Self {
        Self {
            kind: FindingKind::Reported,
            remedies: Vec::new(),
            reporter: None,
            is_routine: false,
            effect: String::new(),
            report,
            alarm: None,
        }
    }

    pub(crate) fn note(mut self, note: impl Into<String>) -> Self {
        self.report.notes.push(note.into());
        self
    }

    /// Adds an alternative remedy. Callers add non-destructive remedies first.
    pub(crate) fn remedy(mut self, remedy: impl Into<Remedy>) -> Self {
        let remedy = remedy.into();
        self.report.advice.push(remedy.to_string());
        self.remedies.push(remedy);
        self
    }

    pub(crate) fn alarm(self, machine: Option<&MachineReport>, subject: &str, patience: Patience) -> Self {
        let (peer, label) = machine.map(|machine| (machine.peer_id.clone(), machine.name())).unwrap_or_default();
        let kind = self.kind.alert_kind().to_owned();
        Self { alarm: Some(Alarm { peer, label, kind, subject: subject.into(), patience }), ..self }
    }

    /// Returns the finding as it would be after decoding from a status report, so that a saved report compares equal to
    /// a freshly built one.
    pub(crate) fn on_report(&self) -> Self {
        // Drop the notes, because they name files that may be encrypted.
        let report = SafetyReport { notes: Vec::new(), ..self.report.clone() };
        Self { alarm: self.alarm.clone(), ..Self::reported(report) }
    }

    /// Returns whether the finding has a real remedy exactly if its kind is in `FindingKind::TROUBLES`. The tests
    /// follow the remedies of those kinds only.
    pub(super) fn has_fitting_remedies(&self) -> bool {
        FindingKind::TROUBLES.contains(&self.kind) == self.remedies.iter().any(|remedy| !remedy.only_inspects())
    }

    /// Returns the key that identifies the finding's alert. The key stays the same when the wording changes.
    pub(crate) fn key(&self) -> Option<String> {
        self.alarm.as_ref().map(|alarm| format!("{}/{}/{}", alarm.peer, alarm.kind, alarm.subject))
    }

    /// Returns whether the finding is about a device or a friend, and so says nothing about the stored files.
    pub(crate) fn is_about_others(&self) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| matches!(&*alarm.kind, "device" | "certificate" | "friend"))
    }

    /// Returns whether the finding is about chunks missing from the network, which any machine can detect or repair.
    pub(crate) fn is_about_chunks(&self) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| matches!(&*alarm.kind, "lost" | "copies"))
    }

    pub(crate) fn shared_notice(&self) -> Option<SharedNotice> {
        let Alarm { peer, kind, subject, .. } = self.alarm.as_ref()?;
        match &**kind {
            "dropped" => Some(SharedNotice::Dropped { name: subject.clone() }),
            "setup" if subject.starts_with("token/") => Some(SharedNotice::NewToken { peer: peer.clone() }),
            _ => None,
        }
    }

    pub(crate) fn is_about(&self, kind: &str, subject: &str) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| alarm.kind == kind && alarm.subject == subject)
    }
}
