//! Merges the findings about many offline machines into a single finding.

use super::{Act, Facts, Finding, FindingKind, obstacles::named};
use crate::messages::listed;

/// The number of offline machines at which they are reported together instead of individually.
pub(crate) const MANY_MACHINES: usize = 3;

/// Formats the message that the machines with these labels are offline.
pub(crate) fn many_are_offline(mut labels: Vec<String>) -> String {
    labels.sort();
    format!("{} machines are offline ({})", labels.len(), listed(labels))
}

/// If many machines are offline, replaces their findings with one combined finding. Returns the replaced findings,
/// whose alarms stay separate so that an alert that is already open cannot hide the failure of a further machine.
pub(super) fn merge(facts: &Facts, findings: &mut Vec<Finding>) -> Vec<Finding> {
    let is_absence = |finding: &Finding| finding.kind == FindingKind::MachineOffline;
    let away = facts.offline();
    let Some(place) = findings.iter().position(is_absence) else { return Vec::new() };
    if away.len() < MANY_MACHINES {
        return Vec::new();
    }
    let mut parts = Vec::from_iter(findings.extract_if(.., |finding| is_absence(finding)));
    parts.sort_by_key(|part| std::cmp::Reverse(part.report.level));
    let Finding { report: worst, effect, .. } = &parts[0];
    let summary = format!("{}: {effect}", many_are_offline(away.iter().map(|machine| machine.name()).collect()));
    let mut merged =
        Finding::new(FindingKind::MachineOffline, worst.level, summary).remedy(Act::SwitchOn(named(&away)));
    merged.is_routine = parts.iter().all(|part| part.is_routine);
    merged.report.notes.clone_from(&worst.notes);
    let awake = away.iter().filter(|machine| !facts.is_asleep(machine));
    if facts.status.private
        && !facts.is_travelling()
        && let Some(longest) = awake.min_by_key(|machine| &machine.last_seen)
    {
        merged = merged.remedy(facts.if_gone(longest)).remedy(facts.if_stolen(longest));
    }
    findings.insert(place, merged);
    parts
}
