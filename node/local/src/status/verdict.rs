//! Decides whether the files are safe and puts that into words, for `status` and the dashboard.

use std::{cmp::Reverse, collections::BTreeSet};

use jiff::Timestamp;
use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::replication::EXTRA;

use super::finding::{Finding, Patience, report};
use crate::{
    monitor::WEEK,
    report::{
        MachineReport, MachineState,
        MachineState::{Away, Copying, Draining, Excluded, Full, NotStoring, Online, Unreliable},
        SafetyLevel,
        SafetyLevel::{Critical, Empty, Safe, Unknown, Warning},
        SafetyReport, StatusReport,
    },
    settings::MachineRole,
};

const ADD_MACHINE: &str = "Add another machine with the code from `p2p-node network code`.";

/// Returns the most serious of `faults` and `copies`, with the other problems as its notes.
pub(super) fn combine(faults: Vec<Finding>, copies: SafetyReport) -> SafetyReport {
    let mut all: Vec<_> = faults.into_iter().map(|finding| finding.report).chain([copies]).collect();
    let mut seen = BTreeSet::new();
    all.retain(|finding| seen.insert(finding.summary.clone()));
    all.sort_by_key(|finding| Reverse(finding.level));
    let mut worst = all.remove(0);
    for other in all.into_iter().filter(|other| other.level >= Warning) {
        worst.notes.push(sentence(&other.summary));
        worst.advice.extend(other.advice);
    }
    worst
}

/// Ends a summary with a full stop, unless it is a question.
pub(crate) fn sentence(summary: &str) -> String {
    format!("{summary}{}", if summary.ends_with('?') { "" } else { "." })
}

/// Returns the problems of the other machines: those that they have `reported`, and those that show from outside.
pub(super) fn others(status: &StatusReport, reported: impl Fn(&MachineReport) -> Vec<Finding>) -> Vec<Finding> {
    let mut found = Vec::new();
    for machine in status.machines.iter().filter(|machine| !machine.this && machine.state != Excluded) {
        let mut problems = reported(machine);
        // What it said about the network may have changed since it left.
        problems.retain(|problem| machine.connected || !problem.is_about("lost", ""));
        // A greeting also says "full" for a disk that cannot be written.
        let has_cause =
            problems.iter().any(|of| ["full", "read-only", "failing"].iter().any(|state| of.is_about("disk", state)));
        if machine.state == Full && !has_cause {
            problems.push(is_full(machine));
        } else if machine.state == Unreliable {
            let unreliable =
                report(Warning, format!("The copies on {} failed a check and do not count", machine.name()))
                    .advise(format!("Run `p2p-node verify` on {}.", machine.name()));
            problems.push(unreliable.alarm(Some(machine), "disk", "damaged", Patience::RepairDelay));
        }
        found.extend(problems);
    }
    found
}

pub(super) fn is_full(machine: &MachineReport) -> Finding {
    report(Warning, format!("{} is full: copies may be missing", machine.name()))
        .advise(format!("Check the disk and --capacity on {}, or remove files.", machine.name()))
        .alarm(Some(machine), "disk", "full", Patience::Brief)
}

/// Returns the alarm for content that no machine has, unless it may be on one that sleeps.
pub(super) fn loss(status: &StatusReport, findings: Option<&CopyFindings>) -> Option<Finding> {
    let may_return = in_state(status, &[Away]).iter().any(|machine| machine.sleeps || status.peers == 0);
    let is_lost = findings?.local.unavailable > 0 && !may_return;
    is_lost.then(|| copies(status, findings).alarm(None, "lost", "", Patience::RepairDelay))
}

/// Returns the alarms that follow from [`copies`]: one for each absent machine, or else one for missing copies.
pub(super) fn copy_alarms(status: &StatusReport, findings: Option<&CopyFindings>) -> Vec<Finding> {
    let verdict = copies(status, findings);
    let away = in_state(status, &[Away]);
    if away.is_empty() {
        let fewest = findings.and_then(|found| found.wanted.counts.first().copied());
        let is_short = verdict.level >= Warning && fewest > Some(1) && loss(status, findings).is_none();
        return Vec::from_iter(is_short.then(|| verdict.alarm(None, "copies", "", Patience::Day)));
    }
    let is_travelling = status.peers == 0 && (status.machines[0].sleeps || status.role == MachineRole::Light);
    let alarm = |machine: &MachineReport| {
        let seen = machine.last_seen.parse::<Timestamp>().unwrap_or_default();
        let is_asleep = machine.sleeps && Timestamp::now().as_second().abs_diff(seen.as_second()) < WEEK;
        let patience = match () {
            () if is_asleep => Patience::Endless,
            () if is_travelling => Patience::Day,
            () => Patience::RepairDelay,
        };
        report(Warning, format!("{} is away, with the copies that it holds", machine.name()))
            .advise("Bring it back online, or exclude it with `p2p-node network rotate` if it is gone for good.")
            .alarm(Some(machine), "away", "", patience)
    };
    away.into_iter().map(alarm).collect()
}

/// Assesses the number of copies. `findings` is `None` during a slow check.
pub(super) fn copies(status: &StatusReport, findings: Option<&CopyFindings>) -> SafetyReport {
    let online = in_state(status, &[Online, Copying, Full]).len();
    let mut away = in_state(status, &[Away]);
    let add_machine =
        if status.private { ADD_MACHINE } else { "Add another machine: start it with the same --network." };
    let checking = report(Unknown, "Checking the copies");
    if status.alone.is_some() && away.is_empty() {
        return report(Warning, "No other machine was reached: copies cannot be checked");
    }
    let Some(found) = findings else {
        return if status.alone.is_some() { absence(Warning, &away, "copies cannot be checked") } else { checking };
    };
    let (Some(&fewest), Some(&most)) = (found.wanted.counts.first(), found.wanted.counts.last()) else {
        return match online {
            _ if status.alone.is_some() => absence(Warning, &away, "no files are known here"),
            _ if !found.is_conclusive() => checking,
            0 | 1 if away.is_empty() => report(Empty, "No files yet").advise(add_machine),
            _ => report(Empty, "No files yet"),
        };
    };
    let (fewest, most) = (usize::from(fewest), usize::from(most));
    let copying = in_state(status, &[Copying]);
    // A machine that connected during the check was not asked.
    let asked = found.complete.len() + 1 >= online.min(fewest + EXTRA);
    let confirmed =
        asked && found.local.storing && found.is_conclusive() && in_state(status, &[Online]).len() == online;
    // This node has rows only for the chunks to which it is among the k + EXTRA nearest.
    let sees_all = online <= fewest + EXTRA && !found.wanted.partial;

    // Awaited machines still have chunks assigned. Those absent for longer matter only if no machine can replace them.
    let assigned: Vec<String> = found.local.repair_at.keys().map(ToString::to_string).collect();
    let is_awaited = |machine: &&MachineReport| assigned.contains(&machine.peer_id);
    let present = in_state(status, &[Online, Copying, Full, Unreliable, Draining]);
    let awaited = assigned.len() - present.into_iter().filter(is_awaited).count();
    if found.local.unavailable > 0 {
        return match away[..] {
            [] => report(Critical, "Some files are incomplete: no connected machine has all their data")
                .advise("Find them with `p2p-node verify NAME` and add them again."),
            _ => absence(Critical, &away, "some files cannot be read"),
        };
    }
    if online + awaited >= most {
        away.retain(is_awaited);
    }
    if awaited > 0 || !away.is_empty() {
        let mut retired = in_state(status, &[NotStoring]);
        retired.retain(is_awaited);
        let absence = |level, away: &[_], effect: &str| match retired[..] {
            [one] if away.is_empty() => report(level, format!("{} no longer stores copies: {effect}", one.name())),
            _ => absence(level, away, effect),
        };
        // Lower bound on the reachable copies of any chunk.
        let left = fewest.min(online + awaited).saturating_sub(awaited);
        let effect = match left {
            0 => return absence(Critical, &away, "some files may be unreadable"),
            _ if !confirmed => return absence(Warning, &away, "copies may be missing"),
            _ if left < online => format!("some files may be on only {}", machines(left)),
            _ if left + 1 == most => format!("the {} copy is missing", ordinal(most)),
            _ => format!("files are on only {}", machines(left)),
        };
        let absent = absence(Warning, &away, &effect);
        return if sees_all { absent.note("All files are there.") } else { absent };
    }
    if !copying.is_empty() {
        return report(Warning, format!("Copies are still being made on {}", names(&copying)))
            .advise("Leave the machines running until that is done.");
    }
    match online {
        0 => report(Critical, "No machine takes copies").advise(add_machine),
        1 => report(Warning, "Only on 1 machine: there is no second copy").advise(add_machine),
        _ if fewest == 1 => report(Warning, "Some files or versions were added with only 1 copy")
            .advise("If they matter, remove them and add them with a higher --replicas."),
        _ if online < most && confirmed => {
            report(Warning, format!("Kept on {}: {most} copies are wanted", machines(online.min(fewest))))
                .note(format!("The {0} copy is made when a {0} machine joins.", ordinal(online + 1)))
                .advise(add_machine)
        }
        _ if online < most => {
            report(Warning, format!("There are only {online} machines for {most} copies")).advise(add_machine)
        }
        _ if !found.local.storing => report(Unknown, "This machine stores no copies and cannot check them")
            .advise("Run `p2p-node status` on a machine that stores copies."),
        _ if found.local.indexing => {
            checking.note("This machine is still finding out which data belongs to the files.")
        }
        _ if !confirmed => {
            let open = found.complete.iter().filter(|(_, complete)| complete.is_none());
            let open: Vec<_> = open.map(|(peer, _)| peer.to_string()).collect();
            let open: Vec<_> = status.machines.iter().filter(|machine| open.contains(&machine.peer_id)).collect();
            if open.is_empty() { checking } else { checking.note(format!("Not yet confirmed by {}.", names(&open))) }
        }
        _ if sees_all => report(Safe, format!("Safe on {fewest} machines"))
            .note(format!("Everything is on {fewest} machines, so {} can fail without a loss.", fewest - 1)),
        _ => report(Safe, format!("Safe on {fewest} machines, as far as this machine can see"))
            .note("In a network of this size, each machine checks a part of the files."),
    }
}

/// Describes the effect of absent machines. `away` is empty if they were excluded or no longer store.
fn absence(level: SafetyLevel, away: &[&MachineReport], effect: &str) -> SafetyReport {
    if away.is_empty() {
        return report(level, format!("A machine has left: {effect}"));
    }
    let replace = level < Critical && away.iter().all(|machine| machine.repair_at.is_none());
    let alternative = if replace { ", or add another machine" } else { "" };
    report(level, format!("{} away: {effect}", subject(away)))
        .advise(format!("Bring {} back online{alternative}.", names(away)))
}

fn in_state<'a>(status: &'a StatusReport, states: &[MachineState]) -> Vec<&'a MachineReport> {
    status.machines.iter().filter(|machine| states.contains(&machine.state)).collect()
}

/// Returns "nas", "nas and laptop" or "3 machines".
fn names(list: &[&MachineReport]) -> String {
    match list {
        [one] => one.name(),
        [one, other] => format!("{} and {}", one.name(), other.name()),
        _ => machines(list.len()),
    }
}

/// Returns "nas is" or "nas and laptop are".
fn subject(list: &[&MachineReport]) -> String {
    format!("{} {}", names(list), if list.len() == 1 { "is" } else { "are" })
}

fn machines(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}

fn ordinal(number: usize) -> &'static str {
    ["second", "third", "fourth", "fifth"].get(number.wrapping_sub(2)).unwrap_or(&"next")
}

#[cfg(test)]
mod tests {
    use p2p_node_store::{DiskState, DiskStatus};
    use p2p_protocol::PeerId;

    use super::*;
    use crate::{report::IdentityFault, status::faults};

    fn assess(status: &StatusReport, findings: Option<&CopyFindings>) -> SafetyReport {
        let faults = [faults::own(status, &[], faults::Voice::ThisMachine), others(status, |_| Vec::new())];
        combine(faults.concat(), copies(status, findings))
    }

    #[test]
    fn machine_that_sleeps_is_missed_after_a_week() {
        let (mut status, found) = network(&[Online, Online, Away], &[3]);
        let mut patience = |sleeps, days: u64| {
            status.machines[2].sleeps = sleeps;
            status.machines[2].last_seen = crate::report::rfc3339_ago(std::time::Duration::from_secs(days * 86_400));
            copy_alarms(&status, Some(&found)).remove(0).alarm.expect("an alarm").patience
        };
        assert_eq!(patience(false, 0), Patience::RepairDelay);
        assert_eq!(patience(true, 6), Patience::Endless);
        assert_eq!(patience(true, 8), Patience::RepairDelay);
    }

    /// Builds machines called a, b, c, … of which a is the local one. Absent machines are within the repair delay.
    fn network(states: &[MachineState], wanted: &[u8]) -> (StatusReport, CopyFindings) {
        let (mut status, mut found) = (StatusReport::default(), CopyFindings::default());
        found.wanted.counts.extend(wanted);
        found.local.storing = states[0] != NotStoring;
        for (&state, label) in states.iter().zip('a'..) {
            let (peer, this) = (PeerId::random(), label == 'a');
            if !this && !matches!(state, Draining | NotStoring) {
                found.complete.insert(peer, Some(state != Copying));
                found.local.repair_at.insert(peer, tokio::time::Instant::now().into_std());
            }
            let (peer_id, label) = (peer.to_string(), Some(label.to_string()));
            status.machines.push(MachineReport { peer_id, label, this, state, ..MachineReport::default() });
        }
        (status, found)
    }

    #[test]
    fn summary_follows_machines_and_wanted_copies() {
        let cases: &[(&[MachineState], &[u8], SafetyLevel, &str)] = &[
            (&[Online], &[], Empty, "No files yet"),
            (&[Online], &[1], Warning, "Only on 1 machine: there is no second copy"),
            (&[Online; 2], &[3], Warning, "Kept on 2 machines: 3 copies are wanted"),
            (&[Online; 3], &[3], Safe, "Safe on 3 machines"),
            (&[Online; 3], &[2, 3], Safe, "Safe on 2 machines"),
            (&[Online; 3], &[1, 3], Warning, "Some files or versions were added with only 1 copy"),
            (&[Online; 8], &[3], Safe, "Safe on 3 machines, as far as this machine can see"),
            (&[Online, Online, Away], &[3], Warning, "c is away: the third copy is missing"),
            (&[Online, Copying, Away], &[3], Warning, "c is away: copies may be missing"),
            (&[Online, Away, Away], &[3], Warning, "b and c are away: files are on only 1 machine"),
            (&[Online, Away, Away], &[2], Critical, "b and c are away: some files may be unreadable"),
            (&[Online, Online, Online, Away], &[3], Warning, "d is away: some files may be on only 2 machines"),
            (&[Online, Online, Excluded], &[3], Warning, "A machine has left: the third copy is missing"),
            (&[Online, Online, Draining], &[3], Warning, "Kept on 2 machines: 3 copies are wanted"),
            (&[Online, Online, NotStoring], &[2], Safe, "Safe on 2 machines"),
            (&[Online, Online, Copying], &[3], Warning, "Copies are still being made on c"),
            (&[Online, Online, Full], &[3], Warning, "c is full: copies may be missing"),
            (&[Online, Online, Unreliable], &[2], Warning, "The copies on c failed a check and do not count"),
            (&[NotStoring, Online, Online], &[2], Unknown, "This machine stores no copies and cannot check them"),
        ];
        for (states, wanted, level, summary) in cases {
            let (status, found) = network(states, wanted);
            let verdict = assess(&status, Some(&found));
            assert_eq!((verdict.level, &*verdict.summary), (*level, *summary), "{states:?} {wanted:?}");
        }
    }

    #[test]
    fn long_absent_machine_matters_only_without_a_replacement() {
        for (wanted, summary) in [(2, "Safe on 2 machines"), (3, "c is away: the third copy is missing")] {
            let (status, mut found) = network(&[Online, Online, Away], &[wanted]);
            found.local.repair_at.retain(|peer, _| peer.to_string() != status.machines[2].peer_id);
            assert_eq!(assess(&status, Some(&found)).summary, summary);
        }
    }

    #[test]
    fn no_fault_or_doubt_is_called_safe() {
        let level = |change: &dyn Fn(&mut StatusReport, &mut CopyFindings)| {
            let (mut status, mut found) = network(&[Online; 3], &[3]);
            change(&mut status, &mut found);
            assess(&status, Some(&found)).level
        };
        let disk = |state| Some(DiskStatus { state, ..DiskStatus::default() });
        assert_eq!(level(&|status, _| status.damaged = 1), Warning);
        assert_eq!(level(&|status, _| status.catalogue_full = true), Warning);
        assert_eq!(level(&|status, _| status.draining = true), Warning);
        assert_eq!(level(&|status, _| status.disk = disk(DiskState::Full)), Warning);
        assert_eq!(level(&|status, _| status.disk = disk(DiskState::Failing)), Critical);
        assert_eq!(level(&|status, _| status.identity = Some(IdentityFault::Copied)), Critical);
        assert_eq!(level(&|_, found| found.local.unavailable = 1), Critical);
        assert_eq!(level(&|_, found| found.local.indexing = true), Unknown);
        assert_eq!(level(&|_, found| found.complete.extend([(PeerId::random(), None)])), Unknown);
        assert_eq!(level(&|_, found| found.complete.clear()), Unknown);
        assert_eq!(assess(&network(&[Online; 3], &[3]).0, None).level, Unknown);
    }
}
