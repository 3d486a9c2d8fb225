//! Decides whether a group of connected machines has *settled*, meaning that no background work is in progress that a
//! test's next step could race with.

use p2p_node::{
    report::{StatusReport, SyncState, TaskReport},
    settings::MachineRole,
};

use crate::process::wait::check;

/// Background tasks that never finish, and so are not waited for. Scrubbing and announcing roots are spread over hours.
/// `upkeep` keeps asking for chunks that are lost or do not fit, so only its transfers count.
const ENDLESS: [&str; 3] = ["scrub", "announcing roots", "upkeep"];

/// Returns an error that describes work still in progress.
pub fn check_settled(machines: &[StatusReport]) -> Result<(), String> {
    for machine in machines {
        let name = machine.label.as_ref().unwrap_or(&machine.peer_id);
        let others = Vec::from_iter(machines.iter().filter(|other| other.peer_id != machine.peer_id));
        check_met(machine, &others).and_then(|()| check_idle(machine)).map_err(|why| format!("{name}: {why}"))?;
    }
    Ok(())
}

fn check_met(machine: &StatusReport, others: &[&StatusReport]) -> Result<(), String> {
    let storing = Vec::from_iter(others.iter().filter(|other| other.role == MachineRole::Full && other.capacity > 0));
    let takers = storing.iter().filter(|other| !other.draining).count();
    let knows_them = (takers..=storing.len()).contains(&machine.known_peers);
    check(knows_them, format!("it knows {} of {} storing machines", machine.known_peers, storing.len()))?;
    // A machine that has been drained is no longer a member.
    for other in storing.into_iter().filter(|other| !other.draining) {
        check(machine.members.contains(&other.peer_id), format!("{} is no member yet", other.peer_id))?;
    }
    // A catalogue that has reached its size limit omits entries that other machines have, so it cannot be compared.
    let comparable = others.iter().filter(|other| !other.catalogue_full);
    for other in comparable {
        let is_equal = machine.catalogue_full || machine.catalogue == other.catalogue;
        check(is_equal, format!("its catalogue differs from that of {}", other.peer_id))?;
    }
    // A machine that has lost its catalogue log becomes complete only after it has also synced with the members that
    // are offline.
    let has_all_here = machine.members.iter().all(|member| others.iter().any(|other| other.peer_id == *member));
    let can_be_complete = has_all_here && others.iter().any(|other| other.complete);
    check(machine.complete || !can_be_complete, "it counts in no quorum yet")
}

fn check_idle(machine: &StatusReport) -> Result<(), String> {
    // A machine with an unwritable disk cannot finish its writes until the test repairs the disk.
    if machine.disk.as_ref().is_some_and(|disk| !disk.writable) {
        return Ok(());
    }
    check(!machine.indexing, "it reads manifests")?;
    check(machine.replication.in_flight == 0, "copies are under way")?;
    check(machine.unpublished.writes == 0 || !machine.unpublished.stuck.is_empty(), "writes are unpublished")?;
    for folder in &machine.folders {
        check(folder.state != SyncState::Saving, format!("{} is being saved", folder.name))?;
    }
    match machine.work.iter().find(|task| is_busy(task)) {
        Some(task) => Err(format!("{task:?}")),
        None => Ok(()),
    }
}

/// Returns whether a task has work in progress. A task that reports a problem does not count, because it is waiting for
/// the test to fix that problem.
fn is_busy(task: &TaskReport) -> bool {
    let has_work = task.state == "working" || task.pending_since.is_some();
    has_work && task.problem.is_none() && !ENDLESS.contains(&&*task.name)
}
