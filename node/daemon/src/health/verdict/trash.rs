//! Produces the findings about names that stay in the trash past the trash period because their writer is offline.

use super::{Act, Facts, Finding, FindingKind, NamedMachine, Remedy, RunOn};
use crate::{messages::listed, report::SafetyLevel::Safe};

/// A member that is offline, with the names that only it can delete from the trash.
pub(crate) struct AwaitedWriter {
    pub(crate) machine: NamedMachine,
    pub(crate) names: Vec<String>,
}

/// Returns a finding for each awaited writer. They raise no alert, because no file is in danger and the writer may just
/// be a sleeping laptop.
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
        // A light machine is dropped from the list of machines after a month offline.
        None => Remedy::when(
            format!("If {label} is gone for good"),
            [Act::run(RunOn::Any, "network forget {}", &[peer_id])],
        ),
    };
    Finding::new(FindingKind::WorkWaits, Safe, summary).remedy(Act::SwitchOn(vec![machine.clone()])).remedy(forget)
}
