//! Produces the findings about names that the replica count found to be short of copies or unreadable.

use std::collections::BTreeSet;

use p2p_node_util::wording::and_more;
use p2p_node_vfs::{AilingName, NameHealth};

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, RunOn, copies::UNTIL_COPIED};
use crate::{
    messages::listed,
    report::{
        MachineReport, MachineState,
        SafetyLevel::{Critical, Warning},
    },
};

/// The maximum number of names with the same problem that each get their own finding and alert. The rest share one.
const MAX_NAMES: usize = 5;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let Some(replica_count) = &facts.replica_count else { return Vec::new() };
    let mut found = Vec::new();
    for alike in replica_count.names.ailing.chunk_by(|a, b| a.health == b.health) {
        // The finding about the absent machine already reports the missing copies.
        if alike[0].health == NameHealth::Short && facts.awaited() > 0 {
            continue;
        }
        let (named, rest) = alike.split_at(alike.len().min(MAX_NAMES));
        found.extend(named.iter().map(|name| describe(facts, name, &name.name)));
        if let Some(most_urgent) = rest.iter().max_by_key(|name| name.wanted) {
            let subject = and_more(&most_urgent.name, rest.len() - 1);
            found.push(describe(facts, most_urgent, &subject));
        }
    }
    found
}

fn describe(facts: &Facts, name: &AilingName, subject: &str) -> Finding {
    if name.health == NameHealth::Short {
        return short(facts, name, subject);
    }
    let away = facts.in_state(&[MachineState::Away]);
    // Wait longer before alerting only if enough machines are asleep to hold all copies of a chunk.
    let asleep = away.iter().filter(|machine| facts.is_asleep(machine)).count();
    let patience = if asleep >= name.wanted.into() { Patience::Day } else { Patience::RepairDelay };
    let reference = &name.reference;
    let mut lost = if name.health == NameHealth::Unreadable {
        let summary = format!("Some files of {subject} cannot be read: no connected machine has all their data");
        Finding::new(FindingKind::FilesLost, Critical, summary).alarm(None, reference, patience)
    } else {
        let summary = format!("Some earlier or removed versions of {subject} cannot be read");
        Finding::new(FindingKind::HistoryLost, Warning, summary).alarm(None, &format!("{reference}/history"), patience)
    };
    if let Some(readable) = &name.last_readable {
        lost = lost.note(format!("The last complete version is {readable}."));
    }
    let switch_on = facts.switch_on_absent().map(Remedy::from);
    lost = switch_on.iter().cloned().chain(from_backup(facts, name)).fold(lost, Finding::remedy);
    // Do not suggest accepting the loss while an offline machine may still bring the data back.
    if switch_on.is_some() {
        return lost;
    }
    if !facts.member_list.forgotten.is_empty() {
        let forgotten = listed(facts.member_list.forgotten.clone());
        lost = lost
            .note(format!("They may still be on the disk of {forgotten}; a forgotten machine can be started again."));
    }
    if name.health != NameHealth::Unreadable {
        let lost = lost.remedy(drop_history(facts, name));
        let Some(writer) = absent_publisher(facts, name) else { return lost };
        let condition = format!("Since only {} can delete its own versions", writer.name());
        let lost = lost.remedy(Remedy::when(condition, [Act::SwitchOn(vec![writer.into()])]));
        return if facts.status.private { lost.remedy(facts.if_gone(writer)) } else { lost };
    }
    let find = Act::inspect(RunOn::Any, "verify {}", &[reference], "which files are affected");
    let give_up = Remedy::when("To accept the loss", [find, Act::run(RunOn::Any, "rm FILE", &[])]);
    // The other two remedies edit the name, which fails if its directories or its manifest are lost too.
    let remove = Remedy::when(
        "If that fails because the folder's list of files is also lost",
        [Act::run(RunOn::Any, "rm {}", &[reference])],
    );
    let mut repairs = vec![store_again(facts, name)];
    if let Some(readable) = &name.last_readable {
        let restore = Act::run(RunOn::Any, "restore {}", &[readable]);
        repairs.push(
            Remedy::when("To go back to the last complete version", [restore]).losing("replaces any newer files"),
        );
    }
    // Storing the files again loses less, but the originals have probably been lost with their machines.
    if !has_remaining_publisher(facts, name) {
        repairs.reverse();
    }
    repairs
        .into_iter()
        .fold(lost, Finding::remedy)
        .remedy(give_up.losing("deletes that file on all machines"))
        .remedy(remove.losing("moves all its versions to the trash"))
}

fn from_backup(facts: &Facts, name: &AilingName) -> Option<Remedy> {
    let backups = Vec::from_iter(facts.status.backups.iter().map(|backup| &*backup.name).collect::<BTreeSet<_>>());
    if backups.is_empty() || name.is_removed {
        return None;
    }
    let restore = Act::run(RunOn::Any, "backup restore TARGET --password-file=FILE --only={}", &[&name.name]);
    Some(Remedy::when(format!("If the backup {} contains them", backups.join(" or ")), [restore]))
}

/// Returns a disconnected, non-storing machine that has published versions of the name. A light machine never has the
/// state `Away`.
fn absent_publisher<'a>(facts: &'a Facts, name: &AilingName) -> Option<&'a MachineReport> {
    let mut absent = facts.in_state(&[MachineState::NotStoring]).into_iter().filter(|machine| !machine.connected);
    absent.find(|machine| name.publishers.iter().any(|publisher| publisher.to_string() == machine.peer_id))
}

fn has_remaining_publisher(facts: &Facts, name: &AilingName) -> bool {
    let mut members = facts.status.machines.iter().filter(|machine| machine.state != MachineState::Excluded);
    members.any(|machine| name.publishers.iter().any(|publisher| publisher.to_string() == machine.peer_id))
}

fn short(facts: &Facts, name: &AilingName, subject: &str) -> Finding {
    let summary = format!("Some files of {subject} have fewer copies than wanted");
    let mut short = Finding::new(FindingKind::CopiesShort, Warning, summary).remedy(facts.let_finish(UNTIL_COPIED));
    if !facts.in_state(&[MachineState::Full]).is_empty() {
        short = short.remedy(Remedy::when("If you cannot free more space", [facts.add_machine()]));
        if name.wanted > 2 && name.reference == name.name {
            let fewer = (name.wanted - 1).to_string();
            let lower = Act::run(RunOn::Any, "copies {} {}", &[&name.name, &fewer]);
            short = short.remedy(Remedy::when(format!("If {fewer} copies are enough"), [lower]));
        }
    }
    short.alarm(None, &name.reference, Patience::Day)
}

fn store_again(facts: &Facts, AilingName { name, reference, .. }: &AilingName) -> Remedy {
    let syncing = facts.status.machines.iter().filter(|of| of.folders.iter().any(|folder| folder.name == *name));
    // `add` is refused for the name of a synced folder.
    if let Some(machine) = syncing.min_by_key(|machine| (!machine.connected, machine.name())) {
        let switch_on = (!machine.connected).then(|| Act::SwitchOn(vec![machine.into()]));
        let acts = switch_on.into_iter().chain([Act::scan(machine, name)]);
        return Remedy::when("To store them again from the synced folder", acts);
    }
    let condition = format!("If you have the original of {name}");
    if name != reference {
        return Remedy::when(condition, [Act::run(RunOn::Any, "add PATH --reread", &[])]);
    }
    let add = Act::run(RunOn::Any, "add PATH --name={} --reread", &[name]);
    Remedy::when(condition, [add]).losing("replaces any newer files")
}

fn drop_history(facts: &Facts, name: &AilingName) -> Remedy {
    let (pattern, loss) = match name.is_removed {
        true => ("rm {} --now", "deletes it from the trash"),
        false => ("forget {} --before=now", "deletes all earlier versions, including readable ones"),
    };
    let mut acts = Vec::new();
    // Run the command on each publisher. On any other machine it is only a request, which the publisher obeys after its
    // trash period.
    for publisher in name.publishers.iter().map(ToString::to_string) {
        if let Some(machine) = facts.status.machines.iter().find(|of| of.connected && of.peer_id == publisher) {
            acts.push(Act::run(machine, pattern, &[&name.reference]));
        }
    }
    let is_immediate = !acts.is_empty() && acts.len() == name.publishers.len();
    if acts.is_empty() && !name.is_removed {
        acts.push(Act::run(RunOn::Any, pattern, &[&name.reference]));
    }
    if !is_immediate {
        acts.push(Act::Wait("for the trash period"));
    }
    Remedy::when("To accept the loss", acts).losing(loss)
}
