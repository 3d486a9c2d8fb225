//! Determines whether the changes to a folder, or all changes on this machine, have been saved. Commands only format
//! the result.
//!
//! The file system reports on the journal and the versions. This module adds the changes in synced folders that are not
//! part of a version yet.

use std::{path::Path, pin::pin, time::Duration};

use p2p_node_folder::sync::{FolderCondition, FolderSyncError, SyncCommand, SyncedFolder, WaitCause};
use p2p_node_vfs::{Fs, GapKind, SaveCheck, SaveGap, SaveState};
use tokio::{sync::watch::Sender, time::timeout};

use super::{NodeStatus, difference_line, folders::describe_condition};
use crate::report::SkippedFile;

/// The time limit for a brief save. After a signal, a shutdown has 5 s for this save and its last status report
/// together.
const BRIEF_SAVE_TIME: Duration = Duration::from_secs(3);
/// The time limit for saving a folder that is being stopped. The user may be stopping it in order to end a long upload.
const LAST_SAVE_TIME: Duration = Duration::from_secs(10);

impl NodeStatus<'_> {
    /// Returns the save state of the stored name `name`, or of the whole machine if it is `None`. `folders` is the
    /// caller's snapshot of the synced folders, because a command is responsible only for the changes made before it
    /// began.
    pub async fn save_state(self, folders: &[SyncedFolder], name: Option<&str>, check: SaveCheck) -> SaveState {
        let fs = &self.services.fs;
        fs.writer().save_state(name, check).await.with_gaps(folder_gaps(fs, folders, name))
    }

    /// Saves and sends the known changes to `name`, or to all names, giving up after `BRIEF_SAVE_TIME`. For commands
    /// that must not block.
    pub(crate) async fn save_briefly(self, name: Option<&str>) -> SaveState {
        let is_changed = |folder: &SyncedFolder| {
            name.is_none_or(|name| name == folder.name)
                && matches!(folder.condition, FolderCondition::Saving)
                && folder.has_unsaved
        };
        let saving = async {
            let folders = self.scan_folders(is_changed).await;
            self.save_state(&folders, name, SaveCheck::Send).await
        };
        timeout(BRIEF_SAVE_TIME, saving).await.unwrap_or_else(|_| {
            let known = known_gaps(&self.services.fs, &self.services.sync.list(), name);
            SaveState::Unknown("the last changes were not confirmed in time".to_owned()).with_gaps(known)
        })
    }

    /// Returns the save state of one synced folder after a command has scanned it. The changes of a paused folder count
    /// as [`GapKind::Changed`], and a pause without changes is not a gap.
    pub async fn folder_save_state(self, folder: &SyncedFolder) -> SaveState {
        let name = Some(folder.name.as_str());
        if !matches!(folder.condition, FolderCondition::Paused) {
            return self.save_state(std::slice::from_ref(folder), name, SaveCheck::Send).await;
        }
        let mut gaps = Vec::new();
        if self.services.sync.may_have_changed(&folder.path).await {
            let reason = "the folder is paused".to_owned();
            gaps.push(SaveGap { name: folder.name.clone(), kind: GapKind::Changed, reason });
        }
        self.save_state(&[], name, SaveCheck::Send).await.with_gaps(gaps)
    }

    /// Saves and sends the last changes of the folder at `path`, which is about to be stopped.
    pub async fn save_before_stop(self, path: &Path) -> SaveState {
        let late = || SaveState::Unknown("they were not saved in time".to_owned());
        let Some(folder) = self.scan_before_stop(path).await else { return late() };
        let Ok(mut state) = timeout(LAST_SAVE_TIME, self.folder_save_state(&folder)).await else { return late() };
        // No later round will save what a question, a failure or a skipped file has left unsaved. A folder whose name
        // is gone or taken is not scanned, so its changes are unknown.
        let is_unscanned = matches!(
            folder.condition,
            FolderCondition::Removed
                | FolderCondition::Withholds(_)
                | FolderCondition::Apart(_)
                | FolderCondition::Unmerged(..)
                | FolderCondition::BegunAnew
                | FolderCondition::Ahead
        );
        if let SaveState::LocalOnly(gaps) = &mut state
            && (folder.has_unsaved && tokio::fs::try_exists(&folder.path).await.unwrap_or(true)
                || is_unscanned && self.services.sync.may_have_changed(&folder.path).await)
        {
            gaps.iter_mut().filter(|gap| gap.kind == GapKind::Blocked).for_each(|gap| gap.kind = GapKind::Changed);
        }
        state
    }

    /// Scans the folder at `path`. Gives up after `LAST_SAVE_TIME`, unless the folder is merely large and no change has
    /// turned up.
    async fn scan_before_stop(self, path: &Path) -> Option<SyncedFolder> {
        let sync = &self.services.sync;
        let mut scanning = pin!(sync.scan(path));
        loop {
            if let Ok(scanned) = timeout(LAST_SAVE_TIME, &mut scanning).await {
                return scanned.ok();
            }
            let folder = sync.list().into_iter().find(|folder| folder.path == path)?;
            if folder.has_unsaved || matches!(folder.condition, FolderCondition::Failed(_)) {
                return None;
            }
        }
    }

    /// Scans the synced folders that match `wanted`, and then returns the state of all synced folders.
    pub(crate) async fn scan_folders(self, wanted: impl Fn(&SyncedFolder) -> bool) -> Vec<SyncedFolder> {
        let sync = &self.services.sync;
        let mut folders = sync.list();
        for folder in &mut folders {
            // Skip stalled folders, because a hung worker would never answer.
            if wanted(folder) && !matches!(folder.condition, FolderCondition::Failed(FolderSyncError::Stalled)) {
                let place = (folder.path.as_path(), folder.name.clone());
                match sync.keep(place, SyncCommand::default(), Sender::default()).await {
                    Ok((scanned, _)) => *folder = scanned,
                    Err(why) => folder.condition = FolderCondition::Failed(why),
                }
            }
        }
        folders
    }
}

/// Returns the unsaved changes that [`NodeStatus::save_state`] would report, as far as they are known without network
/// traffic.
pub(crate) fn known_gaps(fs: &Fs, folders: &[SyncedFolder], name: Option<&str>) -> Vec<SaveGap> {
    [folder_gaps(fs, folders, name), fs.writer().known_gaps(name)].concat()
}

fn folder_gaps(fs: &Fs, folders: &[SyncedFolder], name: Option<&str>) -> Vec<SaveGap> {
    let named = folders.iter().filter(|folder| name.is_none_or(|name| name == folder.name));
    named.filter_map(|folder| folder_gap(fs, folder)).collect()
}

fn folder_gap(fs: &Fs, folder: &SyncedFolder) -> Option<SaveGap> {
    let gap = |kind, reason: String| Some(SaveGap { name: folder.name.clone(), kind, reason });
    let is_saving = matches!(folder.condition, FolderCondition::Saving);
    if !is_saving && !matches!(folder.condition, FolderCondition::InStep) {
        return gap(GapKind::Blocked, describe_condition(fs, folder).1);
    }
    // Count skipped files only if the folder has unsaved changes. A two-way folder also skips incoming files that it
    // cannot write, which are not local changes.
    let skipped = folder.skipped.first().filter(|_| folder.has_unsaved).cloned().map(SkippedFile::of);
    if let Some(file) = folder.differences.first().map(|found| difference_line(&folder.path, found)).or(skipped) {
        return gap(GapKind::Blocked, format!("{}: {}", file.path, file.reason));
    }
    let is_sending = folder.version.is_none() || folder.waiting.iter().any(|file| file.cause == WaitCause::Sending);
    let kind = if is_sending && is_saving { GapKind::Sending } else { GapKind::Changed };
    gap(kind, "its last changes are still being saved".to_owned()).filter(|_| folder.has_unsaved)
}

/// Returns a line for each unsaved change in `state`, or one line that says why the state is unknown. The result is
/// empty if everything is saved.
pub fn unsaved_lines(state: &SaveState) -> Vec<String> {
    match state {
        SaveState::Replicated(_) => Vec::new(),
        SaveState::LocalOnly(gaps) => gaps.iter().map(|gap| format!("{}: {}", gap.name, gap.reason)).collect(),
        SaveState::Unknown(cause) => vec![cause.clone()],
    }
}
