//! Produces the findings about sites whose loss has threatened files for a day.

use super::{Act, Facts, Finding, FindingKind, Remedy, date_of, obstacles::make_space};
use crate::{
    calendar::DAY,
    report::{MachineReport, MachineState, SafetyLevel::Warning, SiteReport},
};

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let is_overdue = |site: &&SiteReport| facts.site_exposure.get(&site.name).is_some_and(|seconds| *seconds >= DAY);
    facts
        .status
        .sites
        .iter()
        .filter(|site| !site.can_be_lost)
        .filter(is_overdue)
        .map(|site| exposed(facts, site))
        .collect()
}

fn exposed(facts: &Facts, site: &SiteReport) -> Finding {
    let summary = match site.as_of.as_deref().map(date_of) {
        Some(day) => format!("Changes since {day} may be only at the site {}", site.name),
        None => format!("Some files may be only at the site {}", site.name),
    };
    let outside = |state| {
        let mut machines = facts.in_state(&[state]);
        machines.retain(|machine: &&MachineReport| machine.site.as_ref() != Some(&site.name));
        machines
    };
    let mut finding = Finding::new(FindingKind::SiteExposed, Warning, summary);
    finding.report.notes.extend(site.problem.clone());
    let away = outside(MachineState::Away);
    let full = outside(MachineState::Full);
    finding = match away.first() {
        Some(first) => finding
            .remedy(Act::SwitchOn(away.iter().map(|machine| (*machine).into()).collect()))
            .remedy(facts.if_gone(first)),
        None if !full.is_empty() => finding.remedy(Remedy::new(make_space(&full))),
        None => finding.remedy(Act::Wait("until the other site has everything")),
    };
    finding.alarm(None, &site.name, facts.patience_with_others())
}
