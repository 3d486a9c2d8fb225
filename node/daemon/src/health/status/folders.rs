//! Converts the state of a synced folder into its user-facing report.

use std::{collections::BTreeMap, path::Path};

use p2p_node_folder::sync::{
    Difference, DifferenceKind, FolderCondition, FolderSyncError, HoldCause, SyncedFolder, VanishedFiles, WaitCause,
    WaitingFile, WithheldEntries,
};
use p2p_node_platform::shell::command;
use p2p_node_vfs::{Fs, GapKind};

use crate::{
    error::Error,
    report::{SkippedFile, SyncLine, SyncState, WaitingLine, WaitingReason, rfc3339},
};

/// Returns a folder's state, a summary, and the label of the button that answers its question.
pub(super) fn describe_condition(fs: &Fs, folder: &SyncedFolder) -> (SyncState, String, Option<String>) {
    match folder.condition.clone() {
        FolderCondition::Saving if folder.is_two_way => (SyncState::Saving, "syncing".to_owned(), None),
        FolderCondition::InStep if folder.is_two_way => (SyncState::InStep, "up to date".to_owned(), None),
        FolderCondition::Paused => (SyncState::Paused, "paused".to_owned(), None),
        FolderCondition::Saving => (SyncState::Saving, "saving changes".to_owned(), None),
        FolderCondition::InStep => (SyncState::InStep, "in step".to_owned(), None),
        FolderCondition::DeletionsWait(VanishedFiles { count, places, .. }) => {
            let (files, them) =
                if count == 1 { ("1 file".to_owned(), "it") } else { (format!("{count} files"), "them") };
            let places = if places.is_empty() { places } else { format!(" ({places})") };
            let place = if folder.is_two_way { "on all machines" } else { "from the store too" };
            let question = format!("{files} vanished from the folder or became empty{places}: delete {them} {place}?");
            (SyncState::DeletionsWait, question, Some(format!("Delete {them}")))
        }
        FolderCondition::Withholds(WithheldEntries { first, count, cause }) => {
            let more = if count == 1 { String::new() } else { format!(" and {} more", count - 1) };
            let them = if count == 1 { "it" } else { "them" };
            let (what, otherwise) = match cause {
                HoldCause::Mistyped => ("a mistyped pattern seems meant to exclude", "correct it as the warning says"),
                HoldCause::Arrived => {
                    ("a .p2pignore was changed on another machine and no longer excludes", "add the pattern again")
                }
                HoldCause::Vanished => ("a .p2pignore was deleted and no longer excludes", "put it back"),
                HoldCause::CheckedOut => (
                    "a restore, git or an editor replaced a .p2pignore, which no longer excludes",
                    "add the pattern again",
                ),
                HoldCause::Omitted => ("the last --exclude omitted a pattern that excludes", "repeat that pattern"),
                HoldCause::Moved => ("a folder was renamed, so its pattern no longer excludes", "exclude the new path"),
                HoldCause::Stashed => (
                    "a repository is not synced, because git stash may have copied the excluded",
                    "pop that stash if git lists it, and erase all unreachable objects with git gc --prune=now",
                ),
                HoldCause::Syncthing => ("only .stignore excludes", "copy its lines into .p2pignore"),
            };
            let question = format!("{what} {first}{more}: send {them} to all machines (if not, {otherwise})?");
            (SyncState::Apart, question, Some(format!("Send {them}")))
        }
        FolderCondition::Apart(current) => {
            let current = fs.names().exact_reference(&current);
            let question = format!(
                "the current version is {current}, which did not come from this folder: use the folder instead?"
            );
            (SyncState::Apart, question, Some("Use the folder".to_owned()))
        }
        FolderCondition::Unmerged(head, fault) => {
            let why = fault.as_deref().unwrap_or("it was created by an older p2p-node");
            let head = fs.names().exact_reference(&head);
            let question = format!(
                "conflict with {head}, which cannot be merged because {why}: leave it unmerged in the history?"
            );
            (SyncState::Apart, question, Some("Leave it".to_owned()))
        }
        FolderCondition::Ahead => {
            let question = "the folder is newer than this machine's store and is waiting for the other machines: \
                            continue without them, although deleted files may reappear?";
            (SyncState::Waiting, question.to_owned(), Some("Continue".to_owned()))
        }
        FolderCondition::BegunAnew => {
            let question = "the stored folder was recreated, so nothing is synced: merge this folder with it, \
                            which deletes nothing?";
            (SyncState::Apart, question.to_owned(), Some("Merge them".to_owned()))
        }
        FolderCondition::Failed(FolderSyncError::Missing(_)) => {
            (SyncState::Failed, "missing".to_owned(), Some("Fetch it again".to_owned()))
        }
        FolderCondition::Failed(why @ (FolderSyncError::NoRecord(_) | FolderSyncError::DamagedRecord(_))) => {
            let question = format!("{why}. Start over with this folder, which deletes nothing?");
            (SyncState::Failed, question, Some("Start over".to_owned()))
        }
        FolderCondition::Failed(why @ FolderSyncError::OtherNetwork(_)) => {
            let question = format!("{why} now. Move it back to this network, which stops syncing it in the other?");
            (SyncState::Failed, question, Some("Move it back".to_owned()))
        }
        FolderCondition::Failed(why @ FolderSyncError::Lost(_)) => {
            let question = format!("{why}: store this folder's files as its next version?");
            (SyncState::Failed, question, Some("Store them".to_owned()))
        }
        FolderCondition::Removed => {
            let question = "the stored folder was removed, so nothing is saved: add the folder again?";
            (SyncState::Removed, question.to_owned(), Some("Add it again".to_owned()))
        }
        FolderCondition::Failed(why) => (SyncState::Failed, format!("not being saved: {}", Error::from(why)), None),
    }
}

/// Builds the user-facing report of a synced folder, listing up to `max_skipped` unreadable files.
pub fn sync_line(fs: &Fs, folder: SyncedFolder, max_skipped: usize) -> SyncLine {
    let offline = matches!(folder.condition, FolderCondition::Failed(FolderSyncError::Offline));
    let lacks_room = folder.lacks_room
        || matches!(&folder.condition, FolderCondition::Failed(FolderSyncError::Tree(why)) if why.is_out_of_space());
    let stalled =
        matches!(folder.condition, FolderCondition::Failed(FolderSyncError::Stalled | FolderSyncError::Panicked));
    let missing = matches!(folder.condition, FolderCondition::Failed(FolderSyncError::Missing(_)));
    let (state, summary, confirm) = describe_condition(fs, &folder);
    let mut notes = Vec::new();
    if folder.obeys_syncthing {
        let quoted = p2p_node_platform::shell::quote(&folder.path);
        let confirm = command("sync --confirm {}", &[&folder.path.to_string_lossy()]);
        notes.push(format!(
            "{quoted} uses its .stignore on this machine; copy the lines that you need into .p2pignore, then run \
             `{confirm}` to stop using .stignore"
        ));
    }
    let gaps = fs.writer().known_gaps(Some(&folder.name));
    let differing = folder.differences.iter().take(max_skipped).map(|found| difference_line(&folder.path, found));
    let mut skipped_by_cause = BTreeMap::new();
    for entry in folder.skipped.iter() {
        skipped_by_cause.entry(entry.cause).or_insert_with(|| SkippedFile::of(entry.clone()));
    }
    SyncLine {
        skipped_by_cause,
        unsaved: folder.has_unsaved,
        local_only: gaps.iter().any(|gap| gap.kind == GapKind::Unacknowledged),
        differing: differing.collect(),
        path: folder.path.to_string_lossy().into_owned(),
        name: folder.name,
        state,
        since: rfc3339(folder.since_milliseconds),
        version: folder.version,
        last_save: folder.version.map(|_| rfc3339(folder.saved_milliseconds)),
        unsaved_since: folder.unsaved_milliseconds.map(rfc3339),
        waiting: folder.waiting.into_iter().map(waiting_line).collect(),
        offline,
        lacks_room,
        stalled,
        missing,
        two_way: folder.is_two_way,
        only: folder.only,
        conflicts: folder.conflicts,
        pending: folder.pending,
        skipped: folder.skipped.iter().take(max_skipped).cloned().map(SkippedFile::of).collect(),
        summary,
        confirm,
        unwatched: folder.unwatched,
        warnings: folder.warnings,
        notes,
        unmatched: Vec::new(),
        short: None,
    }
}

/// Describes an unexplained difference between the folder at `top` and its stored version.
pub fn difference_line(top: &Path, difference: &Difference) -> SkippedFile {
    let reason = match &difference.kind {
        DifferenceKind::Content => "it differs from the stored version, although no change was detected".to_owned(),
        DifferenceKind::OnlyOnDisk => "it is on the disk, but not in the store".to_owned(),
        DifferenceKind::OnlyStored => "it is in the store, but not on the disk".to_owned(),
        DifferenceKind::Unreadable(why) => format!("it cannot be read: {why}"),
    };
    SkippedFile { path: top.join(difference.path.join("/")).to_string_lossy().into_owned(), reason }
}

fn waiting_line(file: WaitingFile) -> WaitingLine {
    let reason = match file.cause {
        WaitCause::Sending => WaitingReason::Sending,
        WaitCause::Receiving => WaitingReason::Receiving,
        WaitCause::Busy => WaitingReason::Busy,
        WaitCause::Unfinished => WaitingReason::Unfinished,
        WaitCause::NoRoom => WaitingReason::NoRoom,
    };
    WaitingLine { path: file.path, reason, since: rfc3339(file.since_milliseconds) }
}
