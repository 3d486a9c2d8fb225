//! Findings about the number of copies: absent machines, too few machines, and the evidence for "Safe".

use std::{collections::BTreeSet, ops::RangeBounds};

use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::replication::EXTRA;

use super::{Facts, Finding, Patience, labels, listed, machines::if_gone, report, typed};
use crate::{
    messages::machines,
    report::{
        MachineReport,
        MachineState::{Away, Copying, Excluded, Full, NotStoring},
        SafetyLevel::{self, Critical, Empty, Safe, Unknown, Warning},
        SafetyReport,
    },
};

pub(super) const SAFE_ON: &str = "Safe on ";
const CHECKING: &str = "Checking the copies";

/// The facts, once there are files and a comparison.
struct CopyFacts<'a> {
    facts: &'a Facts,
    check: &'a CopyFindings,
    /// The bounds of the copies that the versions want.
    fewest: usize,
    most: usize,
    keepers: usize,
    awaited: usize,
}

/// Returns at least one finding. If none is above [`Safe`], the first says on how many machines.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    if let Some(borrowed) = &facts.borrowed {
        return vec![borrowed.clone().silent()];
    }
    let Some(rules) = CopyFacts::new(facts) else { return without_files(facts) };
    let mut found = Vec::from_iter(never_connected(facts));
    found.extend(rules.absences());
    found.extend(rules.copying());
    found.extend(rules.too_few_machines());
    found.extend(rules.few_wanted());
    found.extend(facts.lowered.iter().map(|(name, copies)| lowering(facts, name, *copies)));
    if found.iter().all(|finding| finding.report.level == Safe) {
        found.insert(0, rules.evidence().silent());
    }
    found
}

fn never_connected(facts: &Facts) -> Option<Finding> {
    let is_alone = facts.status.alone.is_some() && facts.in_state(&[Away]).is_empty();
    is_alone.then(|| report(Warning, "No other machine was reached: copies cannot be checked").silent())
}

fn lowering(facts: &Facts, name: &str, copies: u8) -> Finding {
    // A light machine borrows these words.
    let label = facts.this().name();
    report(Safe, format!("The copies of {name} were lowered to {copies}"))
        .note(format!("{label} keeps to the higher number for its trash period."))
        .advise(format!("To agree now, run `p2p-node copies {} {copies}` on {label}.", typed(name)))
        .silent()
}

fn without_files(facts: &Facts) -> Vec<Finding> {
    let away = facts.in_state(&[Away]);
    let first = match &facts.check {
        Some(check) if check.is_conclusive() && facts.keepers().len() <= 1 && away.is_empty() => {
            report(Empty, "No files yet").advise(add_machine(facts))
        }
        Some(check) if check.is_conclusive() => report(Empty, "No files yet"),
        _ => report(Unknown, CHECKING),
    };
    let level = if facts.status.alone.is_some() { Warning } else { Safe };
    let effect = if facts.check.is_some() { "no files are known here" } else { "copies cannot be checked" };
    let mut found = vec![first.silent()];
    found.extend(never_connected(facts));
    found.extend(away.into_iter().map(|machine| absence(facts, machine, level, effect)));
    found
}

fn absence(facts: &Facts, machine: &MachineReport, level: SafetyLevel, effect: &str) -> Finding {
    let label = machine.name();
    let mut absent = report(level, format!("{label} is away: {effect}")).advise(format!("Bring {label} back online."));
    let patience = if facts.is_asleep(machine) { Patience::Endless } else { facts.patience_with_others() };
    if facts.status.private && patience == Patience::RepairDelay {
        absent = absent.advise(if_gone(machine));
    }
    absent.alarm(Some(machine), "away", "", patience)
}

fn add_machine(facts: &Facts) -> &'static str {
    if facts.status.private {
        "Add another machine with the code from `p2p-node network code`."
    } else {
        "Add another machine: start it with the same --network."
    }
}

impl<'a> CopyFacts<'a> {
    fn new(facts: &'a Facts) -> Option<Self> {
        let check = facts.check.as_ref()?;
        Some(Self {
            facts,
            check,
            fewest: (*check.wanted.counts.first()?).into(),
            most: (*check.wanted.counts.last()?).into(),
            keepers: facts.keepers().len(),
            awaited: facts.awaited(),
        })
    }

    /// Returns the machines that have not confirmed their chunks. A full one need not: the census covers its share.
    fn unconfirmed(&self) -> BTreeSet<String> {
        let open = self.check.complete.iter().filter(|(_, complete)| **complete != Some(true));
        let mut open: BTreeSet<_> = open.map(|(peer, _)| peer.to_string()).collect();
        for machine in self.facts.in_state(&[Full]) {
            open.remove(&machine.peer_id);
        }
        open
    }

    /// Returns whether there is evidence that the connected machines hold all that they should.
    fn is_confirmed(&self) -> bool {
        let local = &self.check.local;
        // A machine that connected during the check was not asked.
        let has_asked = self.check.complete.len() + 1 >= self.keepers.min(self.fewest + EXTRA);
        let is_counted = match self.facts.census_scope() {
            Some(u8::MAX) => self.facts.whole_census().is_some_and(|census| census.ailing.is_empty()),
            _ => !local.indexing,
        };
        // What a full machine was fetching stays in its queue.
        let has_own_share = local.storing && (local.missing == 0 || local.is_full);
        has_asked && is_counted && has_own_share && self.unconfirmed().is_empty()
    }

    /// This node has rows only for the chunks to which it is among the k + EXTRA nearest.
    fn sees_all(&self) -> bool {
        self.keepers <= self.fewest + EXTRA && !self.check.wanted.partial
    }

    fn absences(&self) -> Vec<Finding> {
        // A lower bound on the reachable copies of any chunk.
        let left = self.fewest.min(self.keepers + self.awaited).saturating_sub(self.awaited);
        let effect = match left {
            0 => "some files may be unreadable".to_owned(),
            _ if !self.is_confirmed() => "copies may be missing".to_owned(),
            _ if left < self.keepers => format!("some files may be on only {}", machines(left)),
            _ if left + 1 == self.most => format!("the {} copy is missing", ordinal(self.most)),
            _ => format!("files are on only {}", machines(left)),
        };
        let level = if left == 0 { Critical } else { Warning };
        let assigned: BTreeSet<_> = self.check.local.repair_at.keys().map(ToString::to_string).collect();
        let mut found = Vec::new();
        for machine in self.facts.in_state(&[Away]) {
            if assigned.contains(&machine.peer_id) || self.keepers + self.awaited < self.most {
                found.push(absence(self.facts, machine, level, &effect));
            } else {
                // It stays an alert, or the spare machines would be used up unnoticed.
                found.push(absence(self.facts, machine, Safe, "the other machines take its share"));
            }
        }
        for machine in self.facts.in_state(&[NotStoring, Excluded]) {
            if assigned.contains(&machine.peer_id) {
                found.push(report(level, format!("{} no longer stores copies: {effect}", machine.name())).silent());
            }
        }
        match found.iter_mut().find(|finding| finding.report.level == level) {
            Some(first) if left > 0 && self.is_confirmed() && self.sees_all() => {
                first.report.notes.push("All files are there.".to_owned());
            }
            None if self.awaited > 0 => found.push(report(level, format!("A machine has left: {effect}")).silent()),
            _ => {}
        }
        found
    }

    fn copying(&self) -> Option<Finding> {
        // What is nowhere is not being copied, and the census names it.
        let local = &self.check.local;
        let waits_for_lost = |machine: &MachineReport| {
            if machine.this {
                return local.unavailable > 0 && local.unavailable >= local.missing as u64;
            }
            let problems = self.facts.reported.get(&machine.peer_id).into_iter().flatten();
            problems.filter_map(|problem| problem.alarm.as_ref()).any(|alarm| alarm.kind == "lost")
        };
        let mut copying = self.facts.in_state(&[Copying]);
        copying.retain(|machine| !waits_for_lost(machine));
        // Where no peer was asked, the audits tell whether one lacks its copies.
        let audits_decide = self.check.complete.is_empty() && self.facts.census_scope().is_none();
        let has_machines = self.awaited == 0 && self.keepers >= self.most;
        let summary = if !copying.is_empty() {
            format!("Copies are still being made on {}", labels(&copying))
        } else if audits_decide && has_machines && self.facts.status.replication.under_replicated > 0 {
            "Copies are still being made".to_owned()
        } else {
            return None;
        };
        let copying = if self.facts.lowered.is_empty() {
            report(Warning, summary).advise("Leave the machines running until that is done.")
        } else {
            // A machine that obeys the lower number will never fetch the others.
            report(Warning, format!("Some files have fewer copies than {} expects", self.facts.this().name()))
        };
        Some(copying.alarm(None, "copies", "/repair", Patience::Day))
    }

    /// Counts the absent machines too, so that this finding neither hides nor repeats those about them.
    fn too_few_machines(&self) -> Option<Finding> {
        let total = self.keepers + self.facts.in_state(&[Away]).len();
        let most = self.most;
        let mut few = match total {
            0 => report(Critical, "No machine takes copies"),
            1 => report(Warning, "Only on 1 machine: there is no second copy"),
            _ if total >= most => return None,
            _ if total == self.keepers && self.fewest >= total && self.is_confirmed() => {
                report(Warning, format!("Kept on {total} machines: {most} copies are wanted"))
            }
            _ => report(Warning, format!("There are only {total} machines for {most} copies")),
        };
        few = few.advise(add_machine(self.facts));
        // One copy on one machine is the user's choice.
        if total >= most {
            return Some(few.silent());
        }
        few = few.note(format!("Copies are missing of {}.", self.wanting(total + 1..)));
        if total >= 2
            && let Some(command) = self.copies_command(total + 1.., total)
        {
            few = few.advise(format!("If {total} copies are enough, run {command}."));
        }
        Some(few.alarm(None, "copies", "", Patience::Day))
    }

    /// Names what asks for one copy, or for fewer than this machine gives to new names.
    fn few_wanted(&self) -> Vec<Finding> {
        let usual = usize::from(self.facts.status.replication.factor).max(2).min(self.keepers);
        let mut found = Vec::new();
        for wanted in
            self.check.wanted.counts.iter().map(|wanted| usize::from(*wanted)).filter(|wanted| *wanted < usual)
        {
            let names = self.wanting(wanted..=wanted);
            let few = match wanted {
                1 => report(Warning, format!("There is only 1 copy of {names}")),
                _ => report(Safe, format!("There are {wanted} copies of {names}, where new folders get more")),
            };
            let advice = match self.copies_command(wanted..=wanted, usual) {
                Some(command) => format!("For more copies, run {command}."),
                None => format!("For more copies, add {names} again with --replicas {usual}."),
            };
            found.push(few.advise(advice).silent());
        }
        found
    }

    fn wanting(&self, copies: impl RangeBounds<usize>) -> String {
        let all = self.check.wanted.names.iter().chain(&self.check.wanted.labels);
        let matching = all.filter(|(wanted, _)| copies.contains(&usize::from(**wanted)));
        let names: BTreeSet<_> = matching.flat_map(|(_, names)| names).collect();
        listed(names.into_iter().cloned().collect())
    }

    /// Returns the command for the first name that wants so many `copies`. Unnamed content has none.
    fn copies_command(&self, copies: impl RangeBounds<usize>, new: usize) -> Option<String> {
        let (_, names) = self.check.wanted.names.iter().find(|(wanted, _)| copies.contains(&usize::from(**wanted)))?;
        let others = if names.len() > 1 { ", and the same for the others" } else { "" };
        Some(format!("`p2p-node copies {} {new}`{others}", typed(names.first()?)))
    }

    /// Says "Safe" if there is evidence for it. No other rule has found copies to be missing.
    fn evidence(&self) -> SafetyReport {
        let fewest = self.fewest;
        if !self.check.local.storing {
            return report(Unknown, "This machine stores no copies and cannot check them")
                .advise("Run `p2p-node status` on a machine that stores copies.");
        }
        if !self.is_confirmed() {
            return self.checking();
        }
        // The second machine is away, and nothing asks for it.
        if fewest < 2 {
            return report(Warning, format!("There is only 1 copy of {}", self.wanting(..2)));
        }
        if self.sees_all() {
            report(Safe, format!("{SAFE_ON}{fewest} machines"))
                .note(format!("Everything is on {fewest} machines, so {} can fail without a loss.", fewest - 1))
        } else {
            report(Safe, format!("{SAFE_ON}{fewest} machines, as far as this machine can see"))
                .note("In a network of this size, each machine checks a part of the files.")
        }
    }

    fn checking(&self) -> SafetyReport {
        let checking = report(Unknown, CHECKING);
        let open = self.unconfirmed();
        let open: Vec<_> =
            self.facts.status.machines.iter().filter(|machine| open.contains(&machine.peer_id)).collect();
        if self.facts.census.as_ref().is_some_and(|census| census.names.is_partial) {
            report(Unknown, "Only a part of the files can be checked here")
                .advise("`p2p-node verify NAME` checks one name.")
        } else if self.facts.census_scope().is_some() {
            checking.note("This machine is counting the copies of each file.")
        } else if self.check.local.indexing {
            checking.note("This machine is still finding out which data belongs to the files.")
        } else if open.is_empty() {
            checking
        } else {
            checking.note(format!("Not yet confirmed by {}.", labels(&open)))
        }
    }
}

fn ordinal(number: usize) -> &'static str {
    ["second", "third", "fourth", "fifth"].get(number.wrapping_sub(2)).unwrap_or(&"next")
}
