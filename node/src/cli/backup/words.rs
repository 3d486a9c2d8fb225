//! Formats the human-readable output of `backup`. The caller must still escape the lines for the terminal.

use p2p_node_daemon::{
    report::{
        BackupAccess, BackupLine, BackupProgress, BackupPruneReport, BackupQuota, BackupRestoreLine, BackupRunReport,
        BackupState, BackupVerifyReport,
    },
    settings::units::{human_size, write_duration},
};
use p2p_node_platform::shell::command;

use crate::cli::{local_time, text::counted};

const MAX_PATHS: usize = 20;

pub(in crate::cli) fn standing(backup: &BackupLine) -> String {
    let BackupLine { name, label, complete_as_of, checked, state, target, progress, problem, .. } = backup;
    let place = target.as_ref().filter(|it| !it.is_empty()).map(|target| format!(" ({target})")).unwrap_or_default();
    let trouble = match state {
        BackupState::Behind => "is behind, and ",
        BackupState::Incomplete => "is incomplete, and ",
        BackupState::Failed => "has failed, and ",
        BackupState::Damaged => "is damaged, and ",
        BackupState::Ok | BackupState::New | BackupState::Unknown => "",
    };
    let date = match complete_as_of.as_deref().map(local_time::format) {
        Some(time) if trouble.is_empty() => format!("is complete as of {time}"),
        Some(time) => format!("was last complete at {time}"),
        None => "has not completed a run yet".to_owned(),
    };
    let mut sentences = vec![format!("{name} on {label}{place} {trouble}{date}.")];
    sentences.extend(left_out(backup));
    if backup.shares_disk {
        sentences.push("It is on the data directory's disk, so it does not protect against a disk failure.".to_owned());
    }
    if let Some(BackupQuota { size, used, .. }) = backup.quota {
        sentences.push(format!("It uses {} of {}.", human_size(used), human_size(size)));
    }
    sentences.extend(checked.as_ref().map(|time| format!("Last checked: {}.", local_time::format(time))));
    sentences.extend(problem.as_ref().map(|problem| format!("Cause: {problem}.")));
    match progress {
        Some(BackupProgress { bytes, total_bytes: Some(total) }) => {
            sentences.push(format!("In progress: {} of {}.", human_size(*bytes), human_size(*total)));
        }
        Some(_) => sentences.push("In progress.".to_owned()),
        None if backup.shares_disk => {}
        None if problem.is_none() && target.as_ref().is_some_and(|it| std::path::Path::new(it).is_absolute()) => {
            sentences.push("Its disk can be unplugged.".to_owned());
        }
        None => {}
    }
    sentences.join(" ")
}

fn left_out(backup: &BackupLine) -> impl Iterator<Item = String> {
    let others = backup.other_backups.iter().map(|name| format!("{name}, which is another network's backup"));
    backup.left_out.iter().cloned().chain(others).map(|what| format!("It excludes {what}."))
}

pub(super) fn added(access: &BackupAccess) -> Vec<String> {
    let BackupAccess { name, target, password, created, every, only, recoverable, at_friend, .. } = access;
    let every = write_duration(std::time::Duration::from_secs(*every));
    let verb = if *created { "Created" } else { "Set up" };
    let scope = if only.is_empty() { "everything".to_owned() } else { format!("only {}", only.join(", ")) };
    let (place, restore_from, restic_from) = match at_friend {
        true => ("your friend, who can print a new CODE at any time", "CODE", "ITS-DIRECTORY"),
        false => (target.as_str(), "TARGET", "TARGET"),
    };
    let (heading, option, secret) = match (recoverable, at_friend) {
        (true, _) => (
            "The recovery code opens this backup. Only restic needs the password:",
            "recovery",
            "the recovery code or the password",
        ),
        (false, true) => ("Keep a paper copy of this off-site:", "password", "the password"),
        (false, false) => {
            ("Keep a paper copy of this off-site, with the target's login if it has one:", "password", "the password")
        }
    };
    vec![
        format!("{verb} the backup {name}, which covers {scope}. It runs now, and then every {every}."),
        format!("To wait for it, run `{}`.", command("backup run {}", &[name])),
        String::new(),
        heading.to_owned(),
        String::new(),
        format!("  Target    {place}"),
        format!("  Password  {}", password.as_deref().unwrap_or("the one you provided")),
        format!("  Restore   p2p-node backup restore {restore_from} --{option}-file FILE"),
        format!("  or        restic -r {restic_from} restore latest --path /NAME --tag complete --target DIRECTORY"),
        String::new(),
        format!("Without {secret}, no one can read the backup."),
    ]
}

pub(super) fn ran(report: &BackupRunReport) -> Vec<String> {
    let BackupRunReport { backup, snapshots, read_files, added_bytes, lacking, unsaved, is_disk, .. } = report;
    let work = match snapshots {
        0 if *added_bytes > 0 => format!("{} stored again", human_size(*added_bytes)),
        0 => "nothing more to write".to_owned(),
        _ => format!(
            "{}, {} read, {} added",
            counted(*snapshots, "new snapshot"),
            counted(*read_files, "file"),
            human_size(*added_bytes)
        ),
    };
    let mut lines = match (lacking.is_empty(), unsaved.is_empty()) {
        (true, true) => vec![format!("The backup {} is up to date: {work}.", backup.name)],
        (true, false) => vec![format!("The backup {} may be incomplete ({work}). It does not include:", backup.name)],
        (false, _) => vec![format!("The backup {} is incomplete ({work}). It is missing:", backup.name)],
    };
    lines.extend(lacking.iter().take(MAX_PATHS).map(|path| format!("  {path}")));
    lines.extend(unsaved.iter().map(|name| format!("  any unsaved changes in {name}")));
    lines.extend(left_out(backup));
    if *is_disk && !backup.shares_disk && backup.progress.is_none() {
        lines.push("The disk can be unplugged.".to_owned());
    }
    lines
}

pub(super) fn verified(
    BackupVerifyReport { name, snapshots, bytes, compared_files, warnings }: &BackupVerifyReport,
) -> Vec<String> {
    let state = if warnings.is_empty() { "is intact" } else { "is intact except for its missing snapshots" };
    vec![format!(
        "The backup {name} {state}: {} and {} read, {} compared with the store.",
        counted(*snapshots, "snapshot"),
        human_size(*bytes),
        counted(*compared_files, "file")
    )]
}

pub(super) fn pruned(
    BackupPruneReport { name, snapshots, names, kept, awaited, lost, freed_bytes, delayed, dry_run }: &BackupPruneReport,
) -> Vec<String> {
    let verb = if *dry_run { "Would remove" } else { "Removed" };
    let count = counted(*snapshots, "snapshot");
    let mut lines = vec![format!("{verb} {count} of the backup {name}, which frees {}.", human_size(*freed_bytes))];
    if *delayed {
        lines.push(
            "Your friend's machine frees that space after 30 days. If a third of the backup is deleted, your friend \
             gets an alert, and must dismiss it first."
                .to_owned(),
        );
    }
    if !names.is_empty() {
        lines.push(format!(
            "This includes all of this network's snapshots of {}, which it no longer stores.",
            names.join(", ")
        ));
    }
    for machine in awaited {
        let label = machine.label.as_ref().unwrap_or(&machine.peer_id);
        lines.push(format!(
            "The snapshots of {} are kept, because {label} is offline and may have restored that data. If the machine \
             is permanently gone, run `{}`.",
            kept.join(", "),
            command("network forget {}", &[label])
        ));
    }
    if !lost.is_empty() {
        lines.push(format!("{verb} the lost data from its snapshots: {}.", lost.join(", ")));
    }
    lines
}

pub(super) fn removed(BackupAccess { name, target, password, .. }: &BackupAccess) -> Vec<String> {
    let mut lines = vec![format!("The backup {name} is no longer updated. Nothing was deleted at {target}.")];
    lines.extend(password.as_ref().map(|password| format!("Its password was deleted from this machine: {password}")));
    lines
}

pub(super) fn restored(line: &BackupRestoreLine) -> Vec<String> {
    let mut lines = vec![restoral(line)];
    lines.extend(line.lacking.iter().take(MAX_PATHS).map(|path| format!("  {path}")));
    if line.has_all_files {
        let [get, remove] = ["get {} DIR", "rm {}"].map(|pattern| command(pattern, &[&line.name]));
        lines.push(format!(
            "  If no machine syncs it any more, run `{get}` and `{remove}`, then sync or add DIR again."
        ));
    } else if line.still_lost {
        lines.push(match &line.restored_as {
            Some(other) => format!("  The backup's files as of {} are in \"{other}\".", local_time::format(&line.time)),
            None => "  None of it can be restored from this backup.".to_owned(),
        });
    }
    if !line.unread.is_empty() {
        let paths = line.unread[..line.unread.len().min(MAX_PATHS)].join(", ");
        lines.push(format!("  These are missing there, or come from an earlier snapshot: {paths}"));
    }
    for time in &line.namesakes {
        lines.push(format!("  The backup also has an earlier folder of this name, which --at {time} restores."));
    }
    lines
}

fn restoral(line: &BackupRestoreLine) -> String {
    let BackupRestoreLine { name, time, size, existed, complete, lacking, problem, .. } = line;
    let size = human_size(*size);
    if let Some(problem) = problem {
        return format!("{name} was not restored: {problem}");
    }
    if line.mended {
        return format!("{name} ({size}) was repaired and is complete again.");
    }
    if line.has_all_files {
        return format!("{name} ({size}) has all its files, but has lost its record of their changes or owners.");
    }
    if line.still_lost {
        let ending = if lacking.is_empty() { "." } else { ". These files are still lost:" };
        return format!("{name} ({size}) could not be fully repaired{ending}");
    }
    let verb = match &line.restored_as {
        Some(other) if line.ahead => {
            format!("is missing changes that the backup has, so it was restored to \"{other}\"")
        }
        Some(other) => format!("is a synced folder here, so it was restored to \"{other}\""),
        None if *existed => "is already here".to_owned(),
        None => "was restored".to_owned(),
    };
    let ending = match (complete, lacking.is_empty()) {
        (false, true) if line.restored_as.is_some() => ".",
        (true, _) => ".",
        (false, true) => ", but some files may be missing.",
        (false, false) => ". These are missing, or come from an earlier snapshot:",
    };
    format!("{name} ({size}) {verb} as of {}{ending}", local_time::format(time))
}
