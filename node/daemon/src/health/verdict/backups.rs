//! Produces the findings about backups that are damaged, failing, incomplete or behind.

use p2p_node_platform::shell::command;

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, RunOn};
use crate::{
    messages::listed,
    report::{
        BackupLine, BackupState, MachineReport, MachineState,
        SafetyLevel::{Safe, Warning},
        SyncState,
    },
    settings::units::human_size,
};

/// Returns the findings about this machine's own backups, which go into its status report.
pub(super) fn own(facts: &Facts) -> Vec<Finding> {
    let this = facts.this();
    let label = this.name();
    let mut found = Vec::new();
    for backup in facts.status.backups.iter().filter(|backup| backup.peer_id == this.peer_id) {
        // An empty target means that the backup's settings are unreadable, which is reported as a separate finding.
        if backup.target.as_deref() == Some("") {
            continue;
        }
        let BackupLine { name, state, problem, prunable_bytes, .. } = backup;
        let trouble = |kind, words: &str, subject: &str, remedy: Remedy| {
            let summary = format!("The backup {name} on {label} {words}: {}", problem.as_deref().unwrap_or_default());
            let subject = format!("{name}/{subject}");
            Finding::new(kind, Warning, summary).remedy(remedy).alarm(Some(this), &subject, Patience::Brief)
        };
        let run = Act::run(this, "backup run {}", &[name]);
        let verify = Act::run(this, "backup verify {}", &[name]);
        match state {
            _ if backup.needs_password => {
                let add = Act::run(this, "backup add {} TARGET --password-file=FILE", &[name]);
                let remedy = Remedy::when("With the new password in FILE", [add]);
                found.push(trouble(FindingKind::BackupFailed, "cannot be checked", "failed", remedy));
            }
            BackupState::Damaged if !backup.lost.is_empty() => {
                let find = Act::inspect(this, "backup prune {} --dry-run", &[name], "what is damaged");
                let acts = [find, Act::run(this, "backup prune {}", &[name]), verify.clone()];
                let remedy = Remedy::new(facts.switch_on_absent().into_iter().chain(acts))
                    .losing("discards the damaged data and deletes old snapshots and snapshots of removed folders");
                found.push(trouble(FindingKind::BackupDamaged, "is damaged", "damaged", remedy));
            }
            BackupState::Damaged => {
                let find = Act::inspect(this, "backup verify {}", &[name], "all the damage");
                let remedy = Remedy::new([find, run, verify.clone()]);
                found.push(trouble(FindingKind::BackupDamaged, "is damaged", "damaged", remedy));
            }
            BackupState::Failed => {
                let find = Act::inspect(this, "backup run {}", &[name], "the cause");
                let remedy = Remedy::new([find, Act::FixBackupTarget(this.into(), name.clone()), run]);
                let mut failed = trouble(FindingKind::BackupFailed, "has failed", "failed", remedy);
                if backup.port.is_some() {
                    let remove = command("backup rm {}", &[name]);
                    failed =
                        failed.note(format!("If your friend no longer has it, run `{remove}` and add a new code."));
                }
                found.push(failed);
            }
            BackupState::Incomplete => {
                let remedy = Remedy::new(facts.switch_on_absent().into_iter().chain([run]));
                found.push(trouble(FindingKind::BackupIncomplete, "is incomplete", "incomplete", remedy));
            }
            _ => {}
        }
        if backup.lacks_snapshots {
            let summary = format!("Snapshots are missing from the backup {name} on {label}");
            let give_up = Remedy::when(
                "If a friend's rewind or restic removed them",
                [Act::run(this, "backup prune {}", &[name])],
            )
            .losing("discards them permanently and deletes old snapshots and snapshots of removed folders");
            let vanished = Finding::new(FindingKind::BackupDamaged, Warning, summary)
                .remedy(Act::inspect(this, "backup verify {}", &[name], "how to restore them"))
                .remedy(give_up);
            found.push(vanished.alarm(Some(this), &format!("{name}/vanished"), Patience::Brief));
        }
        if let Some(why) = &backup.unchecked {
            let summary = format!("The backup {name} on {label} has not been checked for weeks: {why}");
            let remedy = Remedy::new([reach_target(this, backup), verify]);
            let unchecked = Finding::new(FindingKind::BackupUnchecked, Warning, summary).remedy(remedy);
            // Wait a day before alerting, because the check after the next run may succeed.
            found.push(unchecked.alarm(Some(this), &format!("{name}/unchecked"), Patience::Day));
        }
        if let Some(bytes) = prunable_bytes {
            let summary = format!("Old snapshots in the backup {name} use {}", human_size(*bytes));
            let prune = Remedy::when("To free that space", [Act::run(this, "backup prune {}", &[name])]);
            found.push(Finding::new(FindingKind::BackupPrunable, Safe, summary).remedy(prune.losing("deletes them")));
        }
        if let Some(host) = &backup.stale_lock {
            let summary = format!(
                "Old snapshots cannot be pruned from the backup {name} on {label}, because {host} left a lock on it"
            );
            let condition = format!("If restic on {host} has exited and is not just suspended");
            let prune = Remedy::when(condition, [Act::run(this, "backup prune {}", &[name])])
                .losing("deletes the lock, old snapshots and snapshots of removed folders");
            let locked = Finding::new(FindingKind::BackupLocked, Warning, summary).remedy(prune);
            // Wait a day before alerting, because the lock may belong to a laptop that is only suspended overnight.
            found.push(locked.alarm(Some(this), &format!("{name}/locked"), Patience::Day));
        }
        if backup.old_recovery_code {
            let summary = format!("This network's recovery code does not open the backup {name} on {label}");
            let add = Act::run(this, "backup add {} TARGET --recovery-file=FILE", &[name]);
            let outdated = Finding::new(FindingKind::BackupHasOldCode, Warning, summary)
                .note("Only the earlier network's recovery code and the backup's password do.");
            found.push(outdated.remedy(Remedy::when("With this network's code in FILE", [add])));
        }
        found.extend(behind(facts, backup, Some(this)));
    }
    found
}

fn reach_target(writer: &MachineReport, backup: &BackupLine) -> Act {
    let act = if backup.port.is_some() { Act::WakeFriend } else { Act::PlugInBackup };
    act(writer.into(), backup.name.clone())
}

/// Reports the overdue backups of machines that cannot report for themselves because they are offline, dead or locked
/// out.
pub(super) fn others(facts: &Facts) -> Vec<Finding> {
    let writer = |backup: &BackupLine| facts.status.machines.iter().find(|machine| machine.peer_id == backup.peer_id);
    let silent = facts.status.backups.iter().filter(|backup| writer(backup).is_none_or(|it| !it.this && !it.connected));
    silent.filter_map(|backup| behind(facts, backup, writer(backup))).collect()
}

/// Reports a backup that is behind. The wording does not change over time, so that it does not cause new status
/// reports.
fn behind(facts: &Facts, backup: &BackupLine, writer: Option<&MachineReport>) -> Option<Finding> {
    let BackupLine { name, label, complete_as_of, behind_from, problem, .. } = backup;
    if facts.seconds_since(behind_from) <= 0 {
        return None;
    }
    let since = match complete_as_of.as_deref().map(super::date_of) {
        Some(day) => format!("it was last complete on {day}"),
        None => "it has never been complete".to_owned(),
    };
    let summary = format!("The backup {name} on {label} is behind: {since}");
    let mut behind = Finding::new(FindingKind::BackupBehind, Warning, summary);
    let missed = facts.missed_by_backup.get(name).filter(|_| writer.is_some_and(|writer| writer.this));
    if let Some(folders) = missed {
        // The cause belongs in the summary, because the alerts of other machines have no notes.
        behind.report.summary.push_str(&format!(", because {} may have unsaved changes", listed(folders.clone())));
    } else if backup.state == BackupState::Behind {
        behind.report.notes.extend(problem.as_deref().map(super::sentence));
    }
    let remedy = match writer {
        Some(writer) if writer.this => {
            let run = Act::run(writer, "backup run {}", &[name]);
            match missed {
                Some(folders) => save_first(facts, folders, run),
                None => Remedy::new([reach_target(writer, backup), run]),
            }
        }
        Some(writer) if writer.state != MachineState::Excluded => Act::SwitchOn(vec![writer.into()]).into(),
        _ => Remedy::when(
            "To take it over on another machine",
            [Act::run(RunOn::Any, "backup add {} TARGET --password-file=FILE", &[name])],
        ),
    };
    let patience =
        if writer.is_some_and(|writer| writer.this) { Patience::Brief } else { facts.patience_with_others() };
    Some(behind.remedy(remedy).alarm(writer, &format!("{name}/behind"), patience))
}

/// Advises getting this machine's `folders` saved before `run`. A folder that is blocked by anything but a pause has
/// its own finding, with the remedy for that cause.
fn save_first(facts: &Facts, folders: &[String], run: Act) -> Remedy {
    let is_paused = |name: &String| {
        facts.status.folders.iter().any(|folder| folder.name == *name && folder.state == SyncState::Paused)
    };
    let (paused, others): (Vec<String>, Vec<String>) = folders.iter().cloned().partition(is_paused);
    let acts = paused.iter().map(|name| Act::scan(facts.this(), name)).chain([run]);
    if others.is_empty() {
        Remedy::new(acts)
    } else {
        Remedy::when(format!("Once the changes in {} are saved", listed(others)), acts)
    }
}
