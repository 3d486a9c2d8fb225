//! The status that a folder's worker publishes, and its conversion into a `SyncedFolder`.

use std::{
    mem,
    sync::{Arc, Mutex},
};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::scanner::FolderFilter;
use p2p_node_util::{
    io_reason::{SkipCause, SkippedEntry},
    lock,
};
use p2p_node_vfs::Fs;
use p2p_protocol::catalogue::Publication;
use tokio::{sync::Notify, time::Instant};

use super::{
    FolderCondition, FolderSyncError, SyncedFolder, VanishedFiles,
    changes::ChangeInbox,
    one_way::standing::{FolderStanding, NameDispute},
    record::SyncRecord,
    save_watch::{STALL_MINUTES, SaveWatch},
    two_way::InventoryAccess,
    verify::Difference,
};

#[derive(Clone, Default, Debug)]
pub(super) struct WorkerView {
    pub(super) record: SyncRecord,
    pub(super) condition: FolderCondition,
    since_milliseconds: u64,
    pub(super) skipped: Arc<[SkippedEntry]>,
    unwatched: Option<String>,
    pub(super) pattern_warnings: Vec<String>,
    /// A warning about the entries whose modes could not be restricted.
    pub(super) mode_warnings: Vec<String>,
    pub(super) obeys_syncthing: bool,
    /// Whether the folder's disk is known to accept every file name, so that no substitute names are needed.
    pub(super) takes_all_names: bool,
    pub(super) inventory_access: Arc<InventoryAccess>,
    pub(super) save_watch: Arc<Mutex<SaveWatch>>,
    pub(super) lacks_room: bool,
    pub(super) conflicts: u64,
    pub(super) pending: u64,
    /// Whether the last round left local changes unsent, or could not read an entry.
    pub(super) has_unsent: bool,
    /// Whether the condition is `Saving` only because of watch events that no round has examined yet.
    is_only_reported: bool,
    /// Whether a round has ended since the start. Until then, changes made before the start are unknown.
    pub(super) has_had_round: bool,
    /// The worker's filter, including its held patterns.
    pub(super) filter: FolderFilter,
    /// The differences that the last [verification](super::verify) could not explain.
    pub(super) differences: Arc<Mutex<Vec<Difference>>>,
    /// Notified when `differences` changes.
    pub(super) differences_changed: Arc<Notify>,
    pub(super) inbox: Arc<ChangeInbox>,
    /// The heads of a two-way name whose state is malformed or unavailable, each with the cause.
    pub(super) unmerged: Vec<(Publication, String)>,
}

impl WorkerView {
    pub(super) fn new(record: SyncRecord) -> Self {
        Self { record, since_milliseconds: now_milliseconds(), ..Self::default() }
    }

    /// Sets the folder's condition, and logs it if it is new and needs the user's attention.
    pub(super) fn show(&mut self, condition: FolderCondition, unwatched: Option<String>) {
        let path = self.record.path();
        if mem::discriminant(&self.condition) != mem::discriminant(&condition) {
            self.since_milliseconds = now_milliseconds();
            match &condition {
                FolderCondition::InStep => self.since_milliseconds = self.record.time_milliseconds,
                FolderCondition::Failed(why) => tracing::warn!("{} is not being saved: {why}", path.display()),
                FolderCondition::DeletionsWait(VanishedFiles { count, .. }) => {
                    tracing::warn!("{count} files were deleted from {}. They are still in the store.", path.display());
                }
                _ => {}
            }
        }
        if let Some(why) = unwatched.as_ref().filter(|_| self.unwatched.is_none()) {
            tracing::warn!("Changes in {} are found by scanning, because {why}.", path.display());
        }
        self.condition = condition;
        self.is_only_reported = false;
        self.unwatched = unwatched;
    }

    /// Publishes the filter and the warnings about the folder's patterns, and logs each warning once.
    pub(super) fn show_patterns(&mut self, filter: &FolderFilter) {
        let warnings = filter.warnings();
        for warning in warnings.iter().filter(|warning| !self.pattern_warnings.contains(warning)) {
            tracing::warn!("{}", warning.escape_debug());
        }
        self.pattern_warnings = warnings;
        self.obeys_syncthing = filter.obeys_syncthing();
        self.filter = filter.clone();
    }

    /// Shows that `pending` files are being sent or received. A condition that awaits the user's confirmation is kept.
    pub(super) fn show_work(&mut self, pending: u64) {
        self.pending = pending;
        self.is_only_reported = false;
        lock(&self.save_watch).step();
        if matches!(self.condition, FolderCondition::InStep | FolderCondition::Ahead | FolderCondition::BegunAnew) {
            self.show(FolderCondition::Saving, self.unwatched.clone());
        }
    }

    /// Shows that the watches have reported changes that no round has examined yet. The first was reported at `first`.
    pub(super) fn show_reported(&mut self, first: Instant) {
        lock(&self.save_watch).note_report(first);
        if matches!(self.condition, FolderCondition::InStep) {
            self.show(FolderCondition::Saving, self.unwatched.clone());
            self.is_only_reported = true;
        }
    }

    /// Adds the overdue changes to the skipped files, except for those that are already listed with a more specific
    /// reason.
    pub(super) fn show_overdue(&mut self) {
        /// Maximum number of files that are added. `status` lists the same number.
        const MAX_NAMED: usize = 20;
        let named = |path: &Vec<String>| SkippedEntry {
            cause: SkipCause::InUse,
            path: self.record.path().join(path.join("/")).to_string_lossy().into_owned(),
            reason: format!("it has not been saved for over {STALL_MINUTES} minutes; close the program that writes it"),
        };
        let mut overdue: Vec<_> = lock(&self.save_watch).overdue().take(MAX_NAMED).map(named).collect();
        overdue.retain(|new| self.skipped.iter().all(|old| old.path != new.path));
        if !overdue.is_empty() {
            self.skipped = self.skipped.iter().cloned().chain(overdue).collect();
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        let mut watch = lock(&self.save_watch);
        watch.hangs() || watch.goes_in_circles()
    }

    /// Returns the folder's status, combining the worker's last findings with the current catalogue.
    pub(super) fn describe(&self, fs: &Fs) -> SyncedFolder {
        let folder = self.describe_condition(fs);
        let has_unexamined = folder.unsaved_milliseconds.is_some() || !self.has_had_round;
        SyncedFolder { has_unsaved: folder.has_unsaved || has_unexamined, ..folder }
    }

    /// Like [`describe`](Self::describe), but for the reply to a command whose scan has just finished. Changes that
    /// were reported since that scan are ignored.
    pub(super) fn describe_scanned(mut self, fs: &Fs) -> SyncedFolder {
        if self.is_only_reported {
            self.show(FolderCondition::InStep, self.unwatched.clone());
        }
        self.describe_condition(fs)
    }

    pub(super) fn describe_condition(&self, fs: &Fs) -> SyncedFolder {
        let dispute = if self.record.is_two_way() { None } else { FolderStanding::of(fs, &self.record, None).dispute };
        let (condition, since_milliseconds) = match (dispute, &self.condition) {
            _ if self.record.is_paused() => (FolderCondition::Paused, self.since_milliseconds),
            _ if self.is_stalled() => (FolderCondition::Failed(FolderSyncError::Stalled), self.since_milliseconds),
            _ if self.record.is_two_way() => (self.two_way_condition(fs), self.since_milliseconds),
            (Some(NameDispute::Removed(time)), _) => (FolderCondition::Removed, time),
            (Some(NameDispute::Apart(current)), FolderCondition::InStep) => {
                let time = current.time_milliseconds;
                (FolderCondition::Apart(current), time)
            }
            (_, condition) => (condition.clone(), self.since_milliseconds),
        };
        // The watches of a two-way folder also report the daemon's own writes, which must not show as unsaved changes.
        let is_saved = matches!(condition, FolderCondition::InStep) && self.skipped.is_empty();
        let unsaved_milliseconds = lock(&self.save_watch).unsaved_since().filter(|_| !is_saved);
        let waiting = if is_saved { Vec::new() } else { lock(&self.save_watch).waiting() };
        let has_unsaved = !is_saved && (self.has_unsent || lock(&self.save_watch).has_found_changes());
        SyncedFolder {
            has_unsaved,
            differences: lock(&self.differences).clone(),
            path: self.record.path(),
            name: self.record.name.clone(),
            condition,
            since_milliseconds,
            version: self.record.version,
            saved_milliseconds: self.record.time_milliseconds,
            unsaved_milliseconds,
            waiting,
            lacks_room: self.lacks_room,
            skipped: self.skipped.clone(),
            unwatched: self.unwatched.clone(),
            warnings: self.pattern_warnings.iter().chain(&self.mode_warnings).cloned().collect(),
            obeys_syncthing: self.obeys_syncthing,
            is_two_way: self.record.is_two_way(),
            only: self.record.options.only.iter().map(|path| path.join("/")).collect(),
            conflicts: self.conflicts,
            pending: self.pending,
        }
    }

    pub(super) fn two_way_condition(&self, fs: &Fs) -> FolderCondition {
        let Some(versions) = fs.writer().two_way_versions(&self.record.name) else {
            return match self.record.version {
                None => self.condition.clone(),
                // The name exists but is not two-way, as after a restore from a backup, which creates ordinary names.
                Some(_) if fs.names().named(&self.record.name).active().next().is_some() => FolderCondition::BegunAnew,
                Some(_) => FolderCondition::Removed,
            };
        };
        let faulty = self.unmerged.iter().filter(|(old, _)| versions.heads().any(|head| head == old));
        let mut unmerged =
            versions.stateless().map(|head| (head, None)).chain(faulty.map(|(head, why)| (head, Some(why))));
        match (&self.condition, unmerged.next()) {
            (FolderCondition::InStep | FolderCondition::Saving, Some((head, fault))) => {
                FolderCondition::Unmerged(head.clone().into(), fault.cloned())
            }
            (condition, _) => condition.clone(),
        }
    }
}
