//! Condenses the findings into one headline and one next step, for `status` and the dashboard's banner.
//!
//! Nothing here affects the safety level, exit codes or alerts.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{Act, Facts, Finding, FindingKind, Remedy, sentence};
use crate::report::{IdentityFault, MachineState, SafetyLevel, StatusOverview};

/// The maximum number of findings listed below the headline. The rest are only counted.
const MAX_OTHERS: usize = 5;

/// Builds the overview. `findings` must not be empty, and must have their final levels.
pub(super) fn overview(facts: &Facts, mut findings: Vec<Finding>) -> StatusOverview {
    if facts.status.identity == Some(IdentityFault::Forgotten) {
        // The other machines only seem to be offline.
        findings
            .retain(|finding| !finding.kind.follows_from_isolation() && finding.kind != FindingKind::MachineOffline);
    } else if facts.status.peers == 0 && findings.iter().any(|finding| finding.kind == FindingKind::VersionsDiffer) {
        // This machine is not offline. The mismatch is the cause of everything that follows from having no peer.
        findings
            .retain(|finding| !finding.kind.follows_from_isolation() && finding.kind != FindingKind::NeverConnected);
    } else if let Some(isolation) = isolation(facts, &findings) {
        let is_excluded = facts.status.identity == Some(IdentityFault::ShutOut);
        findings.retain(|finding| !finding.kind.follows_from_isolation());
        findings.extend((!is_excluded).then_some(isolation));
    }
    findings.sort_by_key(|finding| (Reverse(finding.report.level), finding.is_routine));
    let first = findings.remove(0);
    let is_safe = first.report.level == SafetyLevel::Safe && first.kind != FindingKind::FolderPaused;

    let mut said = BTreeSet::from([first.report.summary.clone()]);
    findings.retain(|finding| finding.kind != FindingKind::Unchecked && finding.kind != FindingKind::NoFiles);
    findings.retain(|finding| said.insert(finding.report.summary.clone()));
    let mut others = Vec::from_iter(findings.iter().take(MAX_OTHERS).map(|other| sentence(&other.report.summary)));
    if findings.len() > MAX_OTHERS {
        others.push(format!("And {} more.", findings.len() - MAX_OTHERS));
    }
    others.extend(facts.status.wrong_clock.as_deref().map(capitalised));

    let explanation = match first.kind {
        FindingKind::NeverConnected => facts.status.alone.as_deref().map(capitalised),
        FindingKind::MachineOffline => None,
        _ => first.report.notes.first().filter(|_| !is_safe).cloned(),
    };
    let is_pair = facts.is_complete_pair();
    let has_tip = is_safe && is_pair && facts.status.replication.factor > 2;
    StatusOverview {
        headline: first.report.summary.clone(),
        is_routine: first.is_routine,
        explanation,
        next_steps: if is_safe { Vec::new() } else { next_steps(&first) },
        others,
        tip: has_tip.then(|| "A third machine would automatically get a third copy.".to_owned()),
        is_pair,
    }
}

/// If this machine has no connection, returns one finding that replaces all findings caused by that.
fn isolation(facts: &Facts, findings: &[Finding]) -> Option<Finding> {
    let absent = facts.in_state(&[MachineState::Away]);
    if facts.status.peers > 0 || absent.is_empty() {
        return None;
    }
    if facts.needs_join_code() {
        let summary = "Another machine has refused this one: its join code may be outdated";
        let refused = Finding::new(FindingKind::Excluded, SafetyLevel::Warning, summary);
        return Some(refused.remedy(Act::JoinAgain(facts.this().into())));
    }
    if absent.iter().all(|machine| facts.is_week_old(&machine.last_seen)) {
        return None;
    }
    let summary = match absent[..] {
        _ if facts.is_travelling() => "This machine is offline: changes will be sent later".to_owned(),
        [only] => format!("{} is offline: changes will be sent when it is back", only.name()),
        _ => "This machine is offline, or all others are: changes will be sent later".to_owned(),
    };
    let offline = Finding { is_routine: true, ..Finding::new(FindingKind::Offline, SafetyLevel::Warning, summary) };
    let is_unreadable =
        |finding: &Finding| finding.kind.follows_from_isolation() && finding.report.level == SafetyLevel::Critical;
    if findings.iter().any(is_unreadable) {
        return Some(offline.note("Until then, only the files that are stored on this machine can be read."));
    }
    Some(offline)
}

/// Returns the best remedy, or all remedies if the user has to choose between them.
fn next_steps(finding: &Finding) -> Vec<String> {
    if finding.is_routine {
        return Vec::new();
    }
    let timely = Vec::from_iter(finding.remedies.iter().filter(|remedy| !remedy.is_premature));
    if finding.kind.offers_a_choice() {
        return timely.into_iter().map(Remedy::to_string).collect();
    }
    match timely.into_iter().find(|remedy| !remedy.only_inspects()) {
        Some(best) => vec![best.to_string()],
        // A finding from another machine has no structured remedies, only the text of its advice.
        None => finding.report.advice.iter().take(1).cloned().collect(),
    }
}

/// Turns a clause into a sentence.
fn capitalised(clause: &str) -> String {
    let mut text = sentence(clause);
    if let Some(initial) = text.get_mut(..1) {
        initial.make_ascii_uppercase();
    }
    text
}

impl FindingKind {
    fn follows_from_isolation(self) -> bool {
        matches!(
            self,
            Self::MachineOffline
                | Self::Copying
                | Self::CopiesShort
                | Self::FilesLost
                | Self::HistoryLost
                | Self::SiteExposed
                | Self::FolderOffline
                | Self::WritesUnsaved
                | Self::WorkWaits
                | Self::Unchecked
                | Self::NoFiles
        )
    }

    /// Whether only the user can know which remedy applies.
    fn offers_a_choice(self) -> bool {
        matches!(self, Self::FolderAsks | Self::Conflict | Self::MachineOffline)
    }
}
