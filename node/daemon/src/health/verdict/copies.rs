//! Produces the findings about the number of copies: offline machines, too few machines, and the evidence for "Safe".

use std::{collections::BTreeSet, ops::RangeBounds};

use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::replication::EXTRA;

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, RunOn, date_of, labels, versions};
use crate::{
    messages::{listed, machines},
    report::{
        MachineReport,
        MachineState::{Away, Copying, Excluded, Full, NotStoring},
        SafetyLevel::{self, Critical, Empty, Safe, Unknown, Warning},
    },
};

pub(super) const UNTIL_COPIED: &str = "until the copies are made";
const CHECKING: &str = "Checking the copies";

/// The facts about copies, available once the network has files and the copy check has finished.
struct CopyFacts<'a> {
    facts: &'a Facts,
    check: &'a CopyFindings,
    /// The lowest and (in `most`) the highest number of copies that any version requires.
    fewest: usize,
    most: usize,
    keepers: usize,
    awaited: usize,
}

/// Returns the findings about the copies; there is always at least one. If none is more serious than [`Safe`], the
/// first says on how many machines the data is safe.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    if let Some(borrowed) = &facts.borrowed {
        return vec![Finding::reported(borrowed.clone())];
    }
    let Some(rules) = CopyFacts::new(facts) else { return without_files(facts) };
    let mut found = Vec::from_iter(never_connected(facts));
    found.extend(rules.absences());
    found.extend(rules.copying());
    found.extend(rules.too_few_machines());
    found.extend(rules.few_wanted());
    found.extend(facts.lowered.iter().map(|(name, copies)| lowering(facts, name, *copies)));
    if found.iter().all(|finding| finding.report.level == Safe) {
        found.insert(0, rules.evidence());
    }
    found
}

fn never_connected(facts: &Facts) -> Option<Finding> {
    let is_alone = facts.status.alone.is_some() && facts.in_state(&[Away]).is_empty();
    let summary = "No other machine has been reached yet: copies cannot be checked";
    is_alone
        .then(|| Finding::new(FindingKind::NeverConnected, Warning, summary).remedy(Act::Connect(facts.this().into())))
}

fn lowering(facts: &Facts, name: &str, copies: u8) -> Finding {
    // Use the label instead of "this machine", because a light machine may show this verdict as its own.
    let label = facts.this().name();
    Finding::new(FindingKind::CopiesLowered, Safe, format!("The number of copies of {name} was lowered to {copies}"))
        .note(format!("{label} keeps the higher number until its trash period has passed."))
        .remedy(agree(facts, name, copies))
}

fn agree(facts: &Facts, name: &str, copies: u8) -> Remedy {
    Remedy::when("To apply it now", [Act::run(facts.this(), "copies {} {}", &[name, &copies.to_string()])])
}

fn without_files(facts: &Facts) -> Vec<Finding> {
    let away = facts.in_state(&[Away]);
    let first = match &facts.check {
        Some(check) if check.is_conclusive() && facts.keepers().len() <= 1 && away.is_empty() => {
            Finding::new(FindingKind::TooFewMachines, Empty, "No files yet").remedy(facts.add_machine())
        }
        Some(check) if check.is_conclusive() => Finding::new(FindingKind::NoFiles, Empty, "No files yet"),
        _ => Finding::new(FindingKind::Unchecked, Unknown, CHECKING),
    };
    let level = if facts.status.alone.is_some() { Warning } else { Safe };
    let effect = if facts.check.is_some() { "no files are known here" } else { "copies cannot be checked" };
    let mut found = vec![first];
    found.extend(never_connected(facts));
    found.extend(away.into_iter().map(|machine| absence(facts, machine, level, effect)));
    found
}

fn absence(facts: &Facts, machine: &MachineReport, level: SafetyLevel, effect: &str) -> Finding {
    if let Some(mut mismatch) = versions::mismatch(facts, machine) {
        mismatch.report.level = level.max(Warning);
        return mismatch.note(format!("Without {}, {effect}.", machine.name()));
    }
    let label = machine.name();
    let is_long = facts.is_week_old(&machine.last_seen);
    let summary = if is_long {
        format!("{label} has been offline since {}: {effect}", date_of(&machine.last_seen))
    } else {
        format!("{label} is offline: {effect}")
    };
    let mut absent =
        Finding::new(FindingKind::MachineOffline, level, summary).remedy(Act::SwitchOn(vec![machine.into()]));
    absent.is_routine = !is_long && level < Critical;
    absent.effect = effect.to_owned();
    let patience = if facts.is_asleep(machine) { Patience::Endless } else { facts.patience_with_others() };
    if facts.status.private && patience == Patience::RepairDelay {
        absent = absent.remedy(facts.if_gone(machine)).remedy(facts.if_stolen(machine));
    }
    absent.alarm(Some(machine), "", patience)
}

impl<'a> CopyFacts<'a> {
    fn new(facts: &'a Facts) -> Option<Self> {
        let check = facts.check.as_ref()?;
        Some(Self {
            facts,
            check,
            fewest: facts.required_copies(*check.wanted.counts.first()?).into(),
            most: facts.required_copies(*check.wanted.counts.last()?).into(),
            keepers: facts.keepers().len(),
            awaited: facts.awaited(),
        })
    }

    /// Returns the machines that have not confirmed that they hold their chunks. A machine that is out of space need
    /// not confirm, because the replica count covers its share.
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
        // Check that enough peers were asked, because a machine that connected during the copy check was not.
        let has_asked = self.check.complete.len() + 1 >= self.keepers.min(self.fewest + EXTRA);
        let is_counted = match self.facts.replica_count_scope() {
            Some(u8::MAX) => {
                self.facts.whole_replica_count().is_some_and(|replica_count| replica_count.ailing.is_empty())
            }
            _ => !local.indexing,
        };
        // On a machine that is out of space, the chunks that it was fetching stay queued as missing, so ignore them.
        let has_own_share = local.storing && (local.missing == 0 || local.is_full);
        has_asked && is_counted && has_own_share && self.unconfirmed().is_empty()
    }

    /// Returns whether this node's check covers all chunks. It has reference table rows only for the chunks to which it
    /// is among the `k + EXTRA` nearest peers.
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
            1 => format!("1 of {} copies is reachable", self.most),
            _ => format!("{left} of {} copies are reachable", self.most),
        };
        let level = if left == 0 { Critical } else { Warning };
        let assigned: BTreeSet<_> = self.check.local.repair_at.keys().map(ToString::to_string).collect();
        let mut found = Vec::new();
        for machine in self.facts.in_state(&[Away]) {
            if assigned.contains(&machine.peer_id) || self.keepers + self.awaited < self.most {
                found.push(absence(self.facts, machine, level, &effect));
            } else {
                // Raise an alert even though repair has replaced the copies, or the spare machines could die one by one
                // unnoticed.
                found.push(absence(self.facts, machine, Safe, "its copies are now on the other machines"));
            }
        }
        let departure = |summary: String| {
            let has_machines = self.keepers + self.facts.in_state(&[Away]).len() >= self.most;
            let act = if has_machines { Act::Wait(UNTIL_COPIED) } else { self.facts.add_machine() };
            Finding::new(FindingKind::MachineLeft, level, summary).remedy(act)
        };
        for machine in self.facts.in_state(&[NotStoring, Excluded]) {
            if assigned.contains(&machine.peer_id) {
                found.push(departure(format!("{} no longer stores copies: {effect}", machine.name())));
            }
        }
        match found.iter_mut().find(|finding| finding.report.level == level) {
            Some(first) if left > 0 && self.is_confirmed() && self.sees_all() => {
                first.report.notes.push("All files are available.".to_owned());
            }
            None if self.awaited > 0 => found.push(departure(format!("A machine has left: {effect}"))),
            _ => {}
        }
        found
    }

    fn copying(&self) -> Option<Finding> {
        // A chunk that no machine has is not being copied. The replica count reports it as lost instead.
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
        // If no peer was asked, rely on the audits to tell whether a peer is missing copies.
        let audits_decide = self.check.complete.is_empty() && self.facts.replica_count_scope().is_none();
        // Audits compare against the requested number of copies, which a two-machine network never reaches even when it
        // is complete. Use them only if there are enough machines.
        let has_machines =
            self.awaited == 0 && self.check.wanted.counts.iter().all(|n| self.keepers >= usize::from(*n));
        let summary = if !copying.is_empty() {
            format!("Copies are still being made on {}", labels(&copying))
        } else if audits_decide && has_machines && self.facts.status.replication.under_replicated > 0 {
            "Copies are still being made".to_owned()
        } else {
            return None;
        };
        let copying = match self.facts.lowered.first_key_value() {
            None => Finding::new(FindingKind::Copying, Warning, summary).remedy(Act::Wait(UNTIL_COPIED)),
            // A machine that already applies the lowered number will never fetch the extra copies, so waiting would not
            // help.
            Some((name, copies)) => {
                let summary = format!("Some files have fewer copies than {} expects", self.facts.this().name());
                Finding::new(FindingKind::CopiesLowered, Warning, summary).remedy(agree(self.facts, name, *copies))
            }
        };
        Some(copying.alarm(None, "/repair", Patience::Day))
    }

    /// Reports that the network has too few machines for the requested copies. Offline machines are counted too, so
    /// that this finding neither hides nor repeats the findings about them.
    fn too_few_machines(&self) -> Option<Finding> {
        let total = self.keepers + self.facts.in_state(&[Away]).len();
        let most = self.most;
        let summary = match total {
            0 => "No machine stores copies".to_owned(),
            1 => "Only on 1 machine: there is no second copy".to_owned(),
            _ if total >= most => return None,
            _ if total == self.keepers && self.fewest >= total && self.is_confirmed() => {
                format!("Kept on {total} machines, but {most} copies are wanted")
            }
            _ => format!("There are only {total} machines for {most} copies"),
        };
        let level = if total == 0 { Critical } else { Warning };
        let mut few = Finding::new(FindingKind::TooFewMachines, level, summary).remedy(self.facts.add_machine());
        // If the user asked for one copy and has one machine, raise no alert.
        if total >= most {
            return Some(few);
        }
        few = few.note(format!("This affects {}.", self.wanting(total + 1..)));
        let commands = self.copies_commands(total + 1.., total);
        if total >= 2 && !commands.is_empty() {
            few = few.remedy(Remedy::when(format!("If {total} copies are enough"), commands));
        }
        Some(few.alarm(None, "", Patience::Day))
    }

    /// Reports the names that request only one copy, or fewer copies than this machine's default for new names.
    fn few_wanted(&self) -> Vec<Finding> {
        let usual = usize::from(self.facts.status.replication.factor).max(2).min(self.keepers);
        let counts = self.check.wanted.counts.iter().map(|wanted| usize::from(*wanted));
        counts.filter(|wanted| *wanted < usual).map(|wanted| self.wants_only(wanted, usual)).collect()
    }

    fn wants_only(&self, wanted: usize, usual: usize) -> Finding {
        let names = self.wanting(wanted..=wanted);
        let (level, summary) = match wanted {
            1 => (Warning, format!("There is only 1 copy of {names}")),
            _ => (Safe, format!("There are {wanted} copies of {names}, fewer than new folders get")),
        };
        let mut commands = self.copies_commands(wanted..=wanted, usual);
        if commands.is_empty() {
            commands.push(Act::run(RunOn::Any, "add PATH --replicas={}", &[&usual.to_string()]));
        }
        Finding::new(FindingKind::FewCopiesWanted, level, summary).remedy(Remedy::when("For more copies", commands))
    }

    fn wanting(&self, copies: impl RangeBounds<usize>) -> String {
        let all = self.check.wanted.names.iter().chain(&self.check.wanted.labels);
        let matching = all.filter(|(wanted, _)| copies.contains(&usize::from(**wanted)));
        let names: BTreeSet<_> = matching.flat_map(|(_, names)| names).collect();
        listed(names.into_iter().cloned().collect())
    }

    /// Returns commands that set `new` copies for the first few names whose requested count is in `copies`. Unnamed
    /// content gets no command.
    fn copies_commands(&self, copies: impl RangeBounds<usize>, new: usize) -> Vec<Act> {
        /// More commands would not fit in an alert. If names remain after these are run, the finding persists and lists
        /// the next ones.
        const MAX_COMMANDS: usize = 3;
        let matching = self.check.wanted.names.iter().filter(|(wanted, _)| copies.contains(&usize::from(**wanted)));
        let names: BTreeSet<_> = matching.flat_map(|(_, names)| names).collect();
        let command = |name: &String| Act::run(RunOn::Any, "copies {} {}", &[name, &new.to_string()]);
        names.into_iter().take(MAX_COMMANDS).map(command).collect()
    }

    /// Returns "Safe" if there is evidence for it. Called only if no other rule has found missing copies.
    fn evidence(&self) -> Finding {
        let fewest = self.fewest;
        if !self.check.local.storing {
            return Finding::new(
                FindingKind::Unchecked,
                Unknown,
                "This machine stores no copies and cannot check them",
            )
            .remedy(Act::inspect(RunOn::Described("a machine that stores copies"), "status", &[], "them"));
        }
        if !self.is_confirmed() {
            return self.checking();
        }
        // Some content wants only one copy, and the second machine is offline, so no earlier rule has reported that.
        if fewest < 2 {
            return self.wants_only(fewest, 2);
        }
        if self.sees_all() {
            Finding::new(FindingKind::Safe, Safe, format!("Safe on {fewest} machines"))
                .note(format!("Everything is on {fewest} machines, so {} can fail without data loss.", fewest - 1))
        } else {
            Finding::new(FindingKind::Safe, Safe, format!("Safe on {fewest} machines, as far as this machine can see"))
                .note("In a network of this size, each machine checks only some of the files.")
        }
    }

    fn checking(&self) -> Finding {
        let checking = Finding::new(FindingKind::Unchecked, Unknown, CHECKING);
        let open = self.unconfirmed();
        let open: Vec<_> =
            self.facts.status.machines.iter().filter(|machine| open.contains(&machine.peer_id)).collect();
        if self.facts.replica_count.as_ref().is_some_and(|replica_count| replica_count.names.is_partial) {
            Finding::new(FindingKind::Unchecked, Unknown, "Only some of the files can be checked here")
                .remedy(Act::inspect(RunOn::Any, "verify NAME", &[], "the copies of one folder"))
        } else if self.facts.replica_count_scope().is_some() {
            checking.note("This machine is counting the copies of each file.")
        } else if self.check.local.indexing {
            checking.note("This machine is still indexing the files.")
        } else if open.is_empty() {
            checking
        } else {
            checking.note(format!("Not yet confirmed by {}.", labels(&open)))
        }
    }
}
