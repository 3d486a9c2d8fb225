//! Law 20: trash whose period is over, and which waits for an absent writer.

use super::{Act, Facts, Finding, FindingKind, NamedMachine, Remedy, RunOn};
use crate::{messages::listed, report::SafetyLevel::Safe};

/// A machine that is not connected and has not left, with the names that only it can take out of the trash.
pub(crate) struct AwaitedWriter {
    pub(crate) machine: NamedMachine,
    pub(crate) names: Vec<String>,
}

/// These raise no alert: no file is in danger, and a laptop may only be asleep.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    if facts.is_travelling() {
        return Vec::new();
    }
    facts.awaited_writers.iter().map(|writer| finding(facts, writer)).collect()
}

fn finding(facts: &Facts, AwaitedWriter { machine, names }: &AwaitedWriter) -> Finding {
    let NamedMachine { label, peer_id } = machine;
    let summary = format!(
        "The trash is keeping {} past the retention period, because it is waiting for {label}",
        listed(names.clone())
    );
    let forget = match facts.status.machines.iter().find(|listed| listed.peer_id == *peer_id) {
        Some(listed) => facts.if_gone(listed),
        // A light machine leaves the list after a month.
        None => Remedy::when(
            format!("If {label} is gone for good"),
            [Act::run(RunOn::Any, "network forget {}", &[peer_id])],
        ),
    };
    Finding::new(FindingKind::WorkWaits, Safe, summary).remedy(Act::SwitchOn(vec![machine.clone()])).remedy(forget)
}
