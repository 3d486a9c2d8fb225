//! Findings about backups that are damaged, failing, incomplete or behind.

use super::{Facts, Finding, Patience, report, typed};
use crate::{
    report::{
        BackupLine, BackupState, MachineReport, MachineState,
        SafetyLevel::{Safe, Warning},
    },
    settings::units::human_size,
};

/// Returns what this machine says of its own backups, on its card.
pub(super) fn own(facts: &Facts) -> Vec<Finding> {
    let this = facts.this();
    let label = this.name();
    let mut found = Vec::new();
    for backup in facts.status.backups.iter().filter(|backup| backup.peer_id == this.peer_id) {
        let BackupLine { name, state, problem, prunable_bytes, .. } = backup;
        let command = |verb: &str| format!("`p2p-node backup {verb} {}`", typed(name));
        let trouble = match state {
            BackupState::Damaged => Some((
                "is damaged",
                "damaged",
                format!(
                    "On {label}, run {}, then {} to store again what is lost, and verify again.",
                    command("verify"),
                    command("run")
                ),
            )),
            BackupState::Failed => {
                Some(("has failed", "failed", format!("On {label}, {} says what to do.", command("run"))))
            }
            BackupState::Incomplete => Some((
                "is incomplete",
                "incomplete",
                format!("Start the machines that are off. On {label}, {} lists the files.", command("run")),
            )),
            _ => None,
        };
        if let Some((words, subject, advice)) = trouble {
            let summary = format!("The backup {name} on {label} {words}: {}", problem.as_deref().unwrap_or_default());
            let subject = format!("{name}/{subject}");
            found.push(report(Warning, summary).advise(advice).alarm(Some(this), "backup", &subject, Patience::Brief));
        }
        if let Some(bytes) = prunable_bytes {
            let summary = format!("Old snapshots in the backup {name} take {}", human_size(*bytes));
            found.push(report(Safe, summary).advise(format!("{} frees that.", command("prune"))).silent());
        }
        found.extend(behind(facts, backup, Some(this)));
    }
    found
}

/// Speaks for the writers that are away, dead or excluded.
pub(super) fn others(facts: &Facts) -> Vec<Finding> {
    let writer = |backup: &BackupLine| facts.status.machines.iter().find(|machine| machine.peer_id == backup.peer_id);
    let silent = facts.status.backups.iter().filter(|backup| writer(backup).is_none_or(|it| !it.this && !it.connected));
    silent.filter_map(|backup| behind(facts, backup, writer(backup))).collect()
}

/// Its words stay, so that its card does.
fn behind(facts: &Facts, backup: &BackupLine, writer: Option<&MachineReport>) -> Option<Finding> {
    let BackupLine { name, label, complete_as_of, behind_from, problem, .. } = backup;
    if facts.seconds_since(behind_from) <= 0 {
        return None;
    }
    let since = match complete_as_of.as_deref().and_then(|time| time.split('T').next()) {
        Some(day) => format!("it was last complete on {day}"),
        None => "it has never been complete".to_owned(),
    };
    let mut behind = report(Warning, format!("The backup {name} on {label} is behind: {since}"));
    if backup.state == BackupState::Behind {
        behind.notes.extend(problem.as_deref().map(super::sentence));
    }
    let advice = match writer {
        Some(writer) if writer.this => {
            format!("Plug in its disk, or check its server. On {label}, `p2p-node backup` says more.")
        }
        Some(writer) if writer.state != MachineState::Excluded => format!("Check that p2p-node runs on {label}."),
        _ => format!(
            "Take it over on another machine: `p2p-node backup add {} TARGET --password-file FILE`.",
            typed(name)
        ),
    };
    let patience =
        if writer.is_some_and(|writer| writer.this) { Patience::Brief } else { facts.patience_with_others() };
    Some(behind.advise(advice).alarm(writer, "backup", &format!("{name}/behind"), patience))
}
