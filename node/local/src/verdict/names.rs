//! Findings about the names that the census found short of copies, or unreadable.

use p2p_node_fs::{AilingName, NameHealth};

use super::{Facts, Finding, Patience, labels, report, typed};
use crate::report::{
    MachineState,
    SafetyLevel::{Critical, Warning},
};

/// Names with the same trouble that get a finding, and so an alert, of their own.
const MAX_NAMES: usize = 5;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let Some(census) = &facts.census else { return Vec::new() };
    let mut found = Vec::new();
    for alike in census.names.ailing.chunk_by(|a, b| a.health == b.health) {
        // The finding about the absent machine says that already.
        if alike[0].health == NameHealth::Short && facts.awaited() > 0 {
            continue;
        }
        let (named, rest) = alike.split_at(alike.len().min(MAX_NAMES));
        found.extend(named.iter().map(|name| describe(facts, name, &name.name)));
        if let Some(most_urgent) = rest.iter().max_by_key(|name| name.wanted) {
            let subject = match rest.len() - 1 {
                0 => most_urgent.name.clone(),
                more => format!("{} and {more} more", most_urgent.name),
            };
            found.push(describe(facts, most_urgent, &subject));
        }
    }
    found
}

fn describe(facts: &Facts, name: &AilingName, subject: &str) -> Finding {
    let reference = typed(&name.reference);
    if name.health == NameHealth::Short {
        let full = facts.in_state(&[MachineState::Full]);
        let advice = match full[..] {
            [] => "Leave the machines running until the copies are made.".to_owned(),
            _ => format!("Make room on {}, or add a machine.", labels(&full)),
        };
        let mut short =
            report(Warning, format!("Some files of {subject} have fewer copies than wanted")).advise(advice);
        if name.wanted > 2 && !full.is_empty() && name.reference == name.name {
            short = short.advise(format!("`p2p-node copies {reference} {}` asks for fewer.", name.wanted - 1));
        }
        return short.alarm(None, "copies", &name.reference, Patience::Day);
    }

    let away = facts.in_state(&[MachineState::Away]);
    // Sleep explains it only if all copies of a chunk can be on the machines that sleep.
    let asleep = away.iter().filter(|machine| facts.is_asleep(machine)).count();
    let patience = if asleep >= name.wanted.into() { Patience::Day } else { Patience::RepairDelay };
    let (mut lost, key) = if name.health == NameHealth::Unreadable {
        let lost = report(
            Critical,
            format!("Some files of {subject} cannot be read: no connected machine has all their data"),
        );
        let advice = format!("`p2p-node verify {reference}` names the files. Add them again, or remove them.");
        (lost.advise(advice), name.reference.clone())
    } else {
        let lost = report(Warning, format!("Some earlier or removed versions of {subject} cannot be read"));
        let advice = format!("`p2p-node forget {reference} --before DATE` gives up old versions.");
        (lost.advise(advice), format!("{}/history", name.reference))
    };
    // Nothing is to be given up while it may come back.
    if !away.is_empty() {
        lost.advice = vec![format!("Bring {} back online.", labels(&away))];
    }
    lost.alarm(None, "lost", &key, patience)
}
