//! One part of the verdict, with the alert that it raises if it lasts.

use serde::{Deserialize, Serialize};

use super::{FindingKind, Remedy};
use crate::report::{MachineReport, SafetyLevel, SafetyReport};

/// What is the case with one name, folder or machine, and what to do about it.
///
/// Only its words and its alarm go on a card. So every release reads it, and no peer can supply a command as data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// What it is about.
    #[serde(skip)]
    pub kind: FindingKind,
    /// The ways to end it, of which one is enough.
    #[serde(skip)]
    pub remedies: Vec<Remedy>,
    /// The label of the other machine on whose card it was read.
    #[serde(skip)]
    pub reporter: Option<String>,
    /// Whether it is part of an ordinary day, such as a laptop that is closed, and so gets no advice by default.
    #[serde(skip)]
    pub(crate) is_routine: bool,
    /// For an absent machine: what its absence means for the files.
    #[serde(skip)]
    pub(super) effect: String,
    /// Its words. The advice has a sentence for each remedy.
    pub report: SafetyReport,
    /// A finding without one passes by itself, or is the user's own doing. It is not told to other machines.
    pub(crate) alarm: Option<Alarm>,
}

/// Peer, kind and subject identify an alert.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Alarm {
    /// The machine that has the trouble. Both are empty if it is the whole network's.
    pub(crate) peer: String,
    pub(crate) label: String,
    /// As [`Alert::kind`](crate::report::Alert::kind). It is text, since a later release may have more.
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

/// A notice of an event that all machines learn of.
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

    /// Adds one more way to end it. Those that destroy nothing come first.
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

    /// Returns it as it is read from a card, so that a saved card equals the same one made anew.
    pub(crate) fn on_report(&self) -> Self {
        // The notes name files, which may be encrypted.
        let report = SafetyReport { notes: Vec::new(), ..self.report.clone() };
        Self { alarm: self.alarm.clone(), ..Self::reported(report) }
    }

    /// Returns whether it has a remedy if it is a trouble, and none otherwise: no test would follow that.
    pub(super) fn has_fitting_remedies(&self) -> bool {
        FindingKind::TROUBLES.contains(&self.kind) == self.remedies.iter().any(|remedy| !remedy.only_inspects())
    }

    /// Returns what identifies its alert, while the words change.
    pub(crate) fn key(&self) -> Option<String> {
        self.alarm.as_ref().map(|alarm| format!("{}/{}/{}", alarm.peer, alarm.kind, alarm.subject))
    }

    /// Returns whether it is about chunks that the network lacks, which any machine can find or mend.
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
