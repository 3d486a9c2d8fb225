//! Produces the findings about machines: the problems that they report, the problems that peers can observe, and
//! prolonged absence.

use std::collections::BTreeMap;

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, RunOn, date_of, labels};
use crate::report::{
    DiskState, MachineReport, MachineState,
    SafetyLevel::{Critical, Safe, Warning},
};

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut full = Vec::new();
    let has_counted = facts.whole_replica_count().is_some();
    for machine in facts.status.machines.iter().filter(|machine| machine.state != MachineState::Excluded) {
        if !machine.connected && !machine.this && !machine.incompatible {
            found.extend(silence(facts, machine));
            found.extend(absent_reporter(facts, machine).or_else(|| unfinished_drain(facts, machine)));
            found.extend(super::archives::behind(facts, machine));
        }
        if !machine.this {
            let reported = facts.reported.get(&machine.peer_id).into_iter().flatten();
            // Ignore a machine's claims about missing chunks if it is disconnected or this machine has its own full
            // replica count, because they may be outdated.
            let is_witness = machine.connected && !has_counted;
            let believed = reported.filter(|problem| is_witness || !problem.is_about_chunks());
            found.extend(believed.map(|problem| Finding { reporter: Some(machine.name()), ..problem.clone() }));
        }
        // The handshake also sets "full" for an unwritable disk, which the machine reports as a separate problem.
        let has_sound_disk = machine.disk.as_ref().is_none_or(|disk| disk.state == DiskState::Ok);
        if machine.state == MachineState::Full && has_sound_disk {
            full.push(machine);
        }
        if machine.has_failing_disk() && machine.connected && !machine.this {
            let failing = failing_disk(machine, &machine.name());
            let is_reported = found.iter().any(|finding: &Finding| finding.key() == failing.key());
            found.extend((!is_reported).then_some(failing));
        }
        if machine.state == MachineState::Unreliable && !machine.has_failing_disk() {
            let summary = format!("The copies on {} failed a check and do not count", machine.name());
            let remedy = Remedy::new([
                Act::run(machine, "verify", &[]),
                Act::Wait("for a day, after which the copies count again"),
            ]);
            let unreliable = Finding::new(FindingKind::MachineUnreliable, Warning, summary).remedy(remedy);
            found.push(unreliable.alarm(Some(machine), "damaged", Patience::RepairDelay));
        }
    }
    found.extend(lack_of_space(facts, &full));
    if facts.check.as_ref().is_some_and(|check| !check.wanted.counts.is_empty()) {
        found.extend(shared_computers(facts));
    }
    found
}

/// Returns the finding for a failing disk. `subject` names the machine at the start of a sentence.
pub(crate) fn failing_disk(machine: &MachineReport, subject: &str) -> Finding {
    Finding::new(FindingKind::DiskFailing, Critical, format!("{subject}'s disk is failing"))
        .remedy(Act::inspect(machine, "status --all", &[], "the cause"))
        .remedy(Remedy::when("If it keeps failing", [Act::ReplaceDisk(machine.into())]))
        .alarm(Some(machine), "failing", Patience::Brief)
}

/// Advises how to clear the problems reported by a light machine that has been offline for a week. Their own advice can
/// be followed only on that machine, and no other finding reports its absence.
fn absent_reporter(facts: &Facts, machine: &MachineReport) -> Option<Finding> {
    let has_problems = facts.reported.get(&machine.peer_id)?.iter().any(|problem| !problem.is_about_chunks());
    if !has_problems || machine.state != MachineState::NotStoring || !facts.is_week_old(&machine.last_seen) {
        return None;
    }
    let summary = format!("{} reported a problem and has been offline for over a week", machine.name());
    let absent = Finding::new(FindingKind::MachineOffline, Safe, summary);
    Some(absent.remedy(Act::SwitchOn(vec![machine.into()])).remedy(facts.if_gone(machine)))
}

/// Reports a machine that is offline and no longer stores copies, but still counts in quorums. No other finding reports
/// its absence.
fn unfinished_drain(facts: &Facts, machine: &MachineReport) -> Option<Finding> {
    let is_member = facts.status.members.contains(&machine.peer_id);
    (facts.status.private && is_member && machine.state == MachineState::NotStoring).then(|| {
        let summary = format!("{} is offline and stores no copies, but still counts for --fresh", machine.name());
        Finding::new(FindingKind::MachineOffline, Safe, summary).remedy(facts.if_gone(machine))
    })
}

/// Reports the folders and pins of an offline machine that have not been up to date for a week, since the machine
/// cannot report that itself.
fn silence(facts: &Facts, machine: &MachineReport) -> Vec<Finding> {
    let label = machine.name();
    let folders = machine.folders.iter().map(|folder| {
        (FindingKind::FolderSilent, &folder.name, folder.complete_as_of.as_ref().unwrap_or(&machine.last_seen))
    });
    let pins = machine.pins.iter().map(|pin| (FindingKind::PinSilent, &pin.name, &pin.complete_as_of));
    let mut found = Vec::new();
    for (kind, name, complete) in folders.chain(pins) {
        if facts.is_week_old(complete) {
            let day = date_of(complete);
            let summary = format!("The {} {name} on {label} was last up to date on {day}", kind.alert_kind());
            let stale = Finding::new(kind, Warning, summary)
                .note(format!("{label} is offline."))
                .remedy(Act::SwitchOn(vec![machine.into()]))
                .remedy(facts.if_gone(machine));
            found.push(stale.alarm(Some(machine), name, facts.patience_with_others()));
        }
    }
    found
}

/// Reports the machines that are out of space. They need the user's attention only if the other machines cannot store
/// their share.
fn lack_of_space(facts: &Facts, full: &[&MachineReport]) -> Vec<Finding> {
    let with_space = facts.in_state(&[MachineState::Online, MachineState::Copying, MachineState::Away]).len();
    let most = facts.check.as_ref().and_then(|check| check.wanted.counts.last().copied());
    let wanted = usize::from(facts.required_copies(most.unwrap_or(facts.status.replication.factor)));
    let summary = match full {
        _ if with_space < wanted => return full.iter().map(|machine| without_space(machine)).collect(),
        [] => return Vec::new(),
        [one] => format!("{} is full: new copies go to the other machines", one.name()),
        _ => format!("{} are full: new copies go to the other machines", labels(full)),
    };
    vec![Finding::new(FindingKind::FullButCovered, Safe, summary)]
}

fn without_space(machine: &MachineReport) -> Finding {
    let label = machine.name();
    let remove = Act::run(RunOn::Described("the machine that added it"), "rm NAME --now", &[]);
    let remove = Remedy::when("To free the space that a folder uses", [remove]);
    Finding::new(FindingKind::MachineFull, Warning, format!("{label} is full: new files get too few copies"))
        .remedy(Act::RaiseCapacity(vec![machine.into()]))
        .remedy(remove.losing("deletes it on all machines"))
        .alarm(Some(machine), "full", Patience::Brief)
}

fn shared_computers(facts: &Facts) -> Vec<Finding> {
    let mut by_computer = BTreeMap::<_, Vec<_>>::new();
    for machine in facts.keepers() {
        if let Some(computer) = facts.computers.get(&machine.peer_id) {
            by_computer.entry(computer).or_default().push(machine);
        }
    }
    let note = |together: Vec<_>| {
        let summary = format!("{} run on the same computer, so they would fail together", labels(&together));
        Finding::new(FindingKind::SharedComputer, Safe, summary)
    };
    by_computer.into_values().filter(|together| together.len() > 1).map(note).collect()
}
