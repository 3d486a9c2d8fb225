//! Produces the finding about unreadable versions, which stop this machine from freeing space because they may
//! reference any of its chunks.

use p2p_node_platform::shell;

use super::{Act, AdvisedCommand, Facts, Finding, FindingKind, Patience, Remedy};
use crate::{messages::listed, report::SafetyLevel::Warning};

/// The maximum number of names in one `gc --give-up` remedy. After it is run, the finding lists the next names.
const MAX_NAMES: usize = 20;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    if facts.unreadable_names.is_empty() {
        return Vec::new();
    }
    let this = facts.this();
    let label = this.name();
    let names = Vec::from_iter(facts.unreadable_names.iter().take(MAX_NAMES).cloned());
    let summary = format!("{label} cannot free space, because it cannot read a version of {}", listed(names.clone()));
    let mut finding = Finding::new(FindingKind::VersionUnreadable, Warning, summary)
        .note(format!("Any data on {label} may be the only copy of a file in that version."));
    if let Some(switch_on) = facts.switch_on_absent() {
        finding = finding.remedy(switch_on);
    }
    // A laptop that cannot reach any peer cannot tell whether the version is lost, so it raises no alert.
    let patience = if facts.is_travelling() { Patience::Endless } else { Patience::RepairDelay };
    let mut command = AdvisedCommand::new(this.into(), "gc", &[]);
    command.arguments.extend(names.iter().flat_map(|name| shell::arguments_of("--give-up={}", &[name])));
    command.values.extend(names.iter().cloned());
    let give_up = Remedy::when("If the rest of that version is gone for good", [Act::Run(command)])
        .losing(format!("deletes the files that {label} keeps only for the unreadable versions"));
    vec![finding.remedy(give_up).alarm(Some(this), "unreadable", patience)]
}
