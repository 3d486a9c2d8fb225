//! `sync`: starts, lists, verifies and stops synced folders, and approves their pending changes.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node_daemon::{
    error::{Error, Result},
    health::{difference_line, sync_line},
    node::LocalNode,
    report::{SkippedFile, SyncLine, SyncState, SyncVerifyReport, rfc3339_in},
};
use p2p_node_folder::sync::{
    EarlierPatterns, FolderSyncError, RoundReport, SyncCommand, SyncDecision, SyncOptions, SyncedFolder,
};
use p2p_node_platform::shell;
use p2p_node_vfs::{FsError, GapKind, SaveState, VersionRemark};
use p2p_protocol::catalogue::WriterKind;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, CommandResult, item_stream, receipt, single_item, sites::with_readable_version,
};
use crate::wire::WirePath;

/// Maximum number of patterns that a note lists. `--exclude-from` may have supplied thousands.
const MAX_LISTED_PATTERNS: usize = 10;
/// The hint for a user whose folder has the same name as a folder on another machine. It offers both likely intentions.
const BOTH_CHOICES: &str =
    "use --two-way on both machines to keep the folders in sync, or --name to back this one up under a separate name";

/// Maximum number of skipped files that `sync --verify` lists in addition to its own findings. `status` has the same
/// limit.
const MAX_VERIFY_SKIPPED: usize = 20;

/// Request for `sync DIR`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SyncStartRequest {
    /// Absolute path of the folder.
    pub path: WirePath,
    /// The path as it was typed, which may be the name of a synced folder instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed: Option<String>,
    /// The name to store the folder under. Defaults to the name that it is already synced under, or else to the last
    /// component of its path.
    pub name: Option<String>,
    /// How the folder is read and stored.
    pub options: SyncOptions,
    /// Whether new exclude patterns replace the earlier patterns.
    #[serde(default)]
    pub earlier_patterns: EarlierPatterns,
    /// Whether to approve the folder's pending change.
    pub confirm: bool,
    /// Whether the folder replaces any content that is already stored under its name.
    pub replace: bool,
    /// Whether an empty folder may replace a stored folder that is not empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
    /// Whether the folder is synced in both directions from now on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub two_way: bool,
    /// Whether the first sync may merge the local folder and the stored folder even if their files differ.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
    /// Whether to download the files that were deleted from the folder again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// `true` pauses the folder and `false` resumes it. If absent, neither happens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

impl ApiCommand for SyncStartRequest {
    const PATH: &'static str = "sync-start";
    const USES_PATHS: bool = true;
    type Answer = SyncLine;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<SyncLine> {
        let Self { path: WirePath(mut path), confirm, undo, paused, .. } = self;
        if !tokio::fs::try_exists(&path).await.unwrap_or(true) || confirm || undo || paused.is_some() {
            path = by_path_or_name(&node, path, self.typed).await;
        }
        let known = node.folders().name_of(&path).await;
        let takes_over = confirm && known.is_none();
        if takes_over && !node.folders().is_of_other_network(&path).await {
            return Err(FolderSyncError::Unknown(path).into());
        }
        let two_way = self.two_way || takes_over;
        let mut name = self.name.or(known);
        if name.is_none() && two_way {
            name = node.folders().recorded_name(&path).await;
        }
        let name = match name {
            Some(name) => name,
            None => file_name(&path).await?,
        };
        let decision = match (self.replace, confirm) {
            (true, _) => SyncDecision::Replace,
            (_, true) => SyncDecision::Confirm,
            _ if undo => SyncDecision::Undo,
            _ => SyncDecision::Scan,
        };
        let Self { options, earlier_patterns, allow_empty, yes, .. } = self;
        let command = SyncCommand { options, earlier_patterns, decision, allow_empty, two_way, yes, paused };
        Ok(single_item(keep(&node, (&path, node.fs().writer().valid_name(name.trim())?), command, call).await?))
    }
}

/// Returns the path of the synced folder that the user means: `path` if a folder is synced there, otherwise the path of
/// the synced folder named `typed`. Falls back to `path`.
async fn by_path_or_name(node: &LocalNode, path: PathBuf, typed: Option<String>) -> PathBuf {
    let named = typed.and_then(|typed| node.folders().path_of(typed.trim().trim_end_matches(std::path::is_separator)));
    if node.folders().name_of(&path).await.is_some() { path } else { named.unwrap_or(path) }
}

/// Returns a note that the folder is saved without file modes and times. The note is returned only once for each
/// folder.
async fn preserve_note(node: &LocalNode, path: &Path) -> Option<String> {
    let quoted = shell::quote(path);
    let preserve = shell::command("sync --preserve {}", &[&path.to_string_lossy()]);
    node.folders()
        .tell_of_preserve(path)
        .await
        .then(|| format!("{quoted} is saved without times, modes and attributes; `{preserve}` adds them"))
}

/// Returns the last component of a path, which may end in `..`.
async fn file_name(path: &Path) -> Result<String> {
    let resolved = tokio::fs::canonicalize(path).await.unwrap_or_default();
    let name = path.file_name().or(resolved.file_name()).and_then(|name| name.to_str());
    let unnamed =
        || Error::usage(format!("{} does not end in a UTF-8 name", path.display())).hint("set a name with --name");
    name.map(str::to_owned).ok_or_else(unnamed)
}

async fn keep(
    node: &LocalNode,
    folder: (&Path, String),
    mut command: SyncCommand,
    call: CommandContext,
) -> Result<SyncLine> {
    let fs = node.fs();
    let name = folder.1.clone();
    if command.decision == SyncDecision::Undo && super::undo::has_vanished_files(node, folder.0) {
        super::undo::fetch_vanished(node, folder.clone(), &call.progress).await?;
        command.decision = SyncDecision::Scan;
    }
    let is_one_way = !command.two_way;
    let is_pausing = command.paused == Some(true);
    // Publishing journalled writes can take a while. Skip it if the command carries a decision, a pause or an exclude
    // pattern, which must reach a running sync round immediately.
    if command.decision == SyncDecision::Scan && !is_pausing && command.options.exclude.is_empty() {
        fs.writer().publish_writes(&folder.1).await;
    }
    let (folder, RoundReport { receipt, mut notes, unmatched, held_patterns, warnings, withheld }) =
        match node.folders().keep(folder, command, call.progress).await {
            Err(FolderSyncError::Tree(
                why @ (FsError::OtherWriter { kind: WriterKind::Sync, .. } | FsError::Emptied { .. }),
            )) if is_one_way => {
                let error = Error::from(why);
                let hint = format!("{BOTH_CHOICES}; {}", error.hint.clone().unwrap_or_default());
                return Err(error.hint(hint));
            }
            Err(why) => return Err(with_readable_version(fs, &name, why).await),
            Ok(kept) => kept,
        };
    if !held_patterns.is_empty() {
        let listed = p2p_node_util::wording::first_few(held_patterns, MAX_LISTED_PATTERNS);
        notes.push(format!("these earlier patterns still apply, until --confirm ends them: {listed}"));
    }
    notes.extend(preserve_note(node, &folder.path).await);
    let unsaved = Vec::from_iter(withheld.iter().map(|repository| {
        let path = folder.path.join(repository).to_string_lossy().into_owned();
        SkippedFile::new(path, "it is not saved until you answer the question about its git stash".to_owned())
    }));
    let short = if is_pausing { None } else { shortfall(node.status().folder_save_state(&folder).await) };
    let mut line = SyncLine { unmatched, short, ..sync_line(fs, folder, usize::MAX) };
    line.skipped.extend(unsaved);
    line.notes.extend(notes);
    line.warnings.extend(warnings);
    let Some(mut receipt) = receipt else { return Ok(line) };
    // Drop the notice that another version is still current, because the folder's state already reports this.
    receipt.remarks.retain(|remark| !matches!(remark, VersionRemark::Yields(_)));
    let changed = receipt::plain(fs, &receipt);
    line.warnings.extend(changed.warnings);
    // The machines of a two-way folder are often switched off, so a second copy counts as success. Repair creates the
    // remaining copies.
    if !line.two_way {
        line.short = changed.short.or(line.short);
    }
    if fs.names().named(&line.name).offered().iter().any(|other| !other.includes(&receipt.publication)) {
        let own = fs.names().machine_in_reference(&receipt.publication.publisher);
        line.warnings.push(format!(
            "Another machine uses the same name, so this folder is {own}/{}; {BOTH_CHOICES}.",
            line.name
        ));
    }
    Ok(line)
}

/// Returns the error message for exit code 5 (too few copies), if any. Blocked folders are ignored, because they report
/// the cause in their own state, with a different exit code.
fn shortfall(state: SaveState) -> Option<String> {
    match state {
        SaveState::Replicated(_) => None,
        SaveState::LocalOnly(gaps) => {
            let gap = gaps.into_iter().find(|gap| gap.kind != GapKind::Blocked)?;
            Some(format!("The last changes to {} are only on this machine: {}", gap.name, gap.reason))
        }
        SaveState::Unknown(cause) => Some(format!("The last changes may be only on this machine: {cause}")),
    }
}

/// Request for `sync DIR --verify`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncVerifyRequest {
    /// Absolute path of the folder.
    pub path: WirePath,
    /// The path as it was typed, which may be the name of a synced folder instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed: Option<String>,
}

impl ApiCommand for SyncVerifyRequest {
    const PATH: &'static str = "sync-verify";
    const USES_PATHS: bool = true;
    type Answer = SyncVerifyReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<SyncVerifyReport> {
        let path = by_path_or_name(&node, self.path.0, self.typed).await;
        let (folder, found) = node.folders().verify(&path, call.progress).await?;
        let in_store = |path: &Vec<String>| format!("{}/{}", folder.name, path.join("/"));
        Ok(single_item(SyncVerifyReport {
            equal: found.equal,
            excluded: found.excluded,
            not_compared: found.not_compared,
            waiting: found.waiting,
            unexplained: found.unexplained.iter().map(|found| difference_line(&folder.path, found)).collect(),
            stored_but_excluded: found.stored_but_excluded.iter().map(in_store).collect(),
            folder: SyncLine { differing: Vec::new(), ..sync_line(node.fs(), folder, MAX_VERIFY_SKIPPED) },
        }))
    }
}

/// Request for `sync`, which lists the synced folders.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncListRequest {}

impl ApiCommand for SyncListRequest {
    const PATH: &'static str = "sync";
    const READ_ONLY: bool = true;
    type Answer = SyncLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<SyncLine> {
        let mut lines = Vec::new();
        for folder in node.folders().list() {
            let note = preserve_note(&node, &folder.path).await;
            let mut line = sync_line(node.fs(), folder, usize::MAX);
            line.notes.extend(note);
            lines.push(line);
        }
        Ok(item_stream(lines))
    }
}

/// Request to approve the pending change of a synced folder. It contains no local path, so the dashboard may send it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncConfirmRequest {
    /// The folder's name in the store.
    pub name: String,
    /// The state of the folder that the user is approving. The request fails if the folder is no longer in this state.
    pub state: SyncState,
    /// Whether to fetch the deleted files again, instead of approving their deletion.
    #[serde(default)]
    pub undo: bool,
}

impl ApiCommand for SyncConfirmRequest {
    const PATH: &'static str = "sync-confirm";
    type Answer = SyncLine;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<SyncLine> {
        let fs = node.fs();
        let asks = |folder: &SyncedFolder| {
            let line = sync_line(fs, folder.clone(), 0);
            line.name == self.name && line.state == self.state && line.confirm.is_some()
        };
        let folder = node.folders().list().into_iter().find(asks);
        let folder =
            folder.ok_or_else(|| Error::not_found(format!("{} is no longer waiting for that approval", self.name)))?;
        let decision = if self.undo { SyncDecision::Undo } else { SyncDecision::Confirm };
        let command = SyncCommand { decision, yes: true, ..SyncCommand::default() };
        let kept = keep(&node, (&folder.path, folder.name), command, call);
        Ok(single_item(kept.await?))
    }
}

/// Request for `sync --stop DIR`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncStopRequest {
    /// Absolute path of the folder.
    pub path: WirePath,
    /// The path as it was typed, which may be the name of a synced folder instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed: Option<String>,
}

impl ApiCommand for SyncStopRequest {
    const PATH: &'static str = "sync-stop";
    const USES_PATHS: bool = true;
    type Answer = SyncLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<SyncLine> {
        let path = by_path_or_name(&node, self.path.0, self.typed).await;
        let short = shortfall(node.status().save_before_stop(&path).await);
        let mut last = sync_line(node.fs(), node.folders().stop(&path).await?, MAX_VERIFY_SKIPPED);
        // These notes and warnings only apply to a folder that is still being synced.
        last.notes.clear();
        last.warnings.clear();
        let state = SyncState::Stopped;
        let summary = "no longer synced; its versions are kept".to_owned();
        Ok(single_item(SyncLine { state, summary, since: rfc3339_in(Duration::ZERO), confirm: None, short, ..last }))
    }
}
