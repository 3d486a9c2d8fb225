//! Produces the findings about machines that have another protocol number, and so cannot work with this one.

use p2p_protocol::wire::version::PROTOCOL;

use super::{Act, Facts, Finding, FindingKind, Patience};
use crate::report::{MachineReport, MachineState, SafetyLevel};

/// Reports the incompatible machines, except those whose absence the findings about the copies already explain.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let is_explained = |machine: &MachineReport| machine.state == MachineState::Away && facts.borrowed.is_none();
    let machines = facts.status.machines.iter().filter(|machine| machine.incompatible && !is_explained(machine));
    machines.filter_map(|machine| mismatch(facts, machine)).collect()
}

/// Returns the finding for `machine`, if it has another protocol number.
pub(super) fn mismatch(facts: &Facts, machine: &MachineReport) -> Option<Finding> {
    let other = facts.incompatible.get(&machine.peer_id)?;
    let name = match other.ip {
        Some(ip) if machine.label.is_none() => format!("The machine at {ip}"),
        _ => machine.name(),
    };
    let release = Vec::from_iter(other.version.split('.').take(2)).join(".");
    let older = if other.protocol < PROTOCOL { machine } else { facts.this() };
    let target = if older.this { older.name() } else { "it".to_owned() };
    let summary = format!("{name} runs {release}; upgrade {target}");
    // A machine without a label has never been a member. It holds nothing, and may have given up joining.
    let has_members = facts.status.machines.iter().any(|member| !member.this && member.label.is_some());
    if machine.label.is_none() && has_members {
        return Some(Finding::new(FindingKind::VersionsDiffer, SafetyLevel::Safe, summary));
    }
    let mut finding = Finding::new(FindingKind::VersionsDiffer, SafetyLevel::Warning, summary)
        .note("The two versions cannot work together, so changes wait on both sides.");
    if older.label.is_some() {
        finding = finding.remedy(Act::Upgrade(older.into()));
    }
    // A day leaves time to upgrade the machines one after another.
    Some(finding.alarm(Some(machine), "", Patience::Day))
}
