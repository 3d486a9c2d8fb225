//! Produces the findings about background workers that have crashed, hang, keep failing, or have waited too long for
//! other machines.

use std::collections::BTreeMap;

use p2p_node_util::worker::{Stall, WorkerSnapshot};

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, labels, obstacles::make_space};
use crate::{
    health::status::task_title,
    messages::listed,
    report::{DiskState, IdentityFault, MachineState, SafetyLevel::Warning},
};

/// Returns one finding for each group of workers that have the same name and have stalled in the same way.
pub(crate) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    // A locked-out or copied machine may not publish, so its workers are bound to fail. The finding about its identity
    // gives the only remedy that helps.
    let is_barred = matches!(
        facts.status.identity,
        Some(IdentityFault::ShutOut | IdentityFault::Forgotten | IdentityFault::Copied)
    );
    for (worker, stall) in &facts.stalled {
        if is_barred && matches!(stall, Stall::Failing | Stall::Blocked) {
            continue;
        }
        groups.entry((worker.name, *stall)).or_default().push(worker);
    }
    groups.into_iter().map(|((_, stall), workers)| finding(facts, stall, &workers)).collect()
}

fn finding(facts: &Facts, stall: Stall, workers: &[&WorkerSnapshot]) -> Finding {
    let this = facts.this();
    let undone = undone_work(workers, &this.name());
    let has_bad_disk = this.disk.as_ref().is_some_and(|disk| disk.state != DiskState::Ok);
    let is_due_to_disk = has_bad_disk && matches!(stall, Stall::Hung | Stall::Failing);
    let stopped = |why: &str| Finding::new(FindingKind::WorkStopped, Warning, format!("{undone}, because {why}"));
    let space = make_space(&facts.in_state(&[MachineState::Full]));
    let restart = Act::Restart(this.into());
    let mut finding = match stall {
        _ if is_due_to_disk => stopped("of a disk problem").remedy(Remedy::new(make_space(&[this]))),
        Stall::Crashed => stopped("the task has crashed").remedy(restart),
        Stall::Hung => stopped("the task is stuck").remedy(restart),
        Stall::Failing if !space.is_empty() => stopped("every attempt fails")
            .remedy(Remedy::new(space))
            .remedy(Remedy::when("If free space is not the cause", [restart])),
        Stall::Failing => stopped("every attempt fails").remedy(restart),
        Stall::Blocked => blocked(facts, &undone),
    };
    // Put the cause in a note, because it may name an encrypted file and notes are not sent to other machines.
    if let Some(streak) = &workers[0].setbacks {
        finding = finding.note(format!("Cause: {}.", streak.last.cause));
    }
    let patience = match stall {
        // Raise no second alert, because the disk problem has its own.
        _ if is_due_to_disk => Patience::Endless,
        Stall::Blocked => facts.patience_with_others(),
        _ => Patience::Brief,
    };
    finding.alarm(Some(this), workers[0].name, patience)
}

fn blocked(facts: &Facts, undone: &str) -> Finding {
    let waits = |what: &str| {
        Finding::new(FindingKind::WorkWaits, Warning, format!("{undone}, because it is waiting for {what}"))
    };
    let Some(switch_on) = facts.switch_on_absent() else {
        return waits("other machines").remedy(Act::Connect(facts.this().into()));
    };
    let away = facts.in_state(&[MachineState::Away]);
    let finding = waits(&labels(&away)).remedy(switch_on);
    match away.iter().min_by_key(|machine| &machine.last_seen) {
        Some(longest) if facts.status.private => finding.remedy(facts.if_gone(longest)),
        _ => finding,
    }
}

/// Describes the work that is not being done because these workers have stalled.
fn undone_work(workers: &[&WorkerSnapshot], machine: &str) -> String {
    let subjects = listed(workers.iter().filter_map(|worker| worker.subject.clone()).collect());
    let what = match workers[0].name {
        "merger" => format!("merging the changes to {subjects}"),
        "publisher" => format!("publishing the changes to {subjects}"),
        "settler" => format!("checking its edits of {subjects} against those of other machines"),
        "backup" => format!("writing the backup {subjects}"),
        name => task_title(name).map_or_else(|| format!("running its task \"{name}\""), str::to_owned),
    };
    format!("{machine} is not {what}")
}
