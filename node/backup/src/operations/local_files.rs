//! Defines the files that each backup has in `backups/NAME` of the data directory.
//!
//! Only the daemon's user can read `settings.json`, which has the credentials. Beside it are `state.json`, a `cache` of
//! a remote repository's encrypted index and trees, the [`spares`](super::spares), and a friend's `contact.json`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats};
use p2p_node_util::{io_reason::reason, plain_text::composed};
use p2p_protocol::site::Site;
use rustic_core::{Id, TreeId, repofile::MasterKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::deps::BackupDeps;
use crate::{
    error::{BackupError, Result},
    storage::{
        files::{RepositoryFile, RepositoryPart, TargetQuota},
        friend::SavedKeeper,
        target::BackupTarget,
    },
};

pub(crate) const SETTINGS_FILE: LocalStateFile<BackupSettings> =
    LocalStateFile::indented_json("settings.json", ONE_BACKUP);
pub(crate) const ONE_BACKUP: RecordPurpose = RecordPurpose {
    what: "a backup",
    loss: "stops that backup until you add it again with its password (its target is not changed)",
};
pub(crate) const STATE_FILE: LocalStateFile<BackupLedger> = LocalStateFile::indented_json(
    "state.json",
    RecordPurpose {
        what: "the last runs of a backup",
        loss: "forgets the ages of its snapshots and the results of its checks",
    },
);
/// Describes the directory that contains all backups, for reporting it as unreadable.
pub(crate) const ALL_BACKUPS: RecordPurpose = RecordPurpose {
    what: "its backups",
    loss: "stops those backups until you add them again with their passwords (their targets are not changed)",
};
pub(crate) const FORMATS: StoredFormats = &[&SETTINGS_FILE, &STATE_FILE];
pub(crate) const CACHE_DIRECTORY: &str = "cache";
const MAX_NAME_BYTES: usize = 64;

/// The user's settings for a backup, including all secrets. Times are in Unix seconds, and durations in seconds.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BackupSettings {
    pub(crate) target: BackupTarget,
    /// The repository's password. Runs open the repository with `key` instead; checks verify that the password still
    /// works, and a repair uses it to replace a lost key file.
    pub(crate) password: Zeroizing<String>,
    pub(crate) is_password_made: bool,
    /// The repository's master key, stored so that runs need not derive it from the password.
    pub(crate) key: MasterKey,
    pub(crate) every: u64,
    pub(crate) warn_after: u64,
    pub(crate) only: Vec<String>,
    pub(crate) added_at: u64,
    /// Trusted certificates in PEM. The server's certificate must be one of them, or be signed by one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificates: Option<String>,
    /// Whether the user set `warn_after` explicitly.
    pub(crate) is_warn_after_given: bool,
    /// Where the target is, if not at this machine's site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) site: Option<Site>,
    /// How the friend is reached, if the target is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keeper: Option<SavedKeeper>,
    /// Set if `password` was derived from a recovery code. The code itself is not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<RecoverySalt>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RecoverySalt {
    /// The hash of the id of the code's network.
    pub(crate) network: String,
    /// The salt of the key file.
    pub(crate) salt: Vec<u8>,
}

/// The persistent state of a backup, as recorded by its jobs. If it is lost, all snapshots count as new, and the next
/// run examines everything.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupLedger {
    /// The start time of the last run that finished.
    pub(crate) ran_at: Option<u64>,
    /// The start of the last run that omitted no stored file, or the time of the oldest change that was `unsaved` at
    /// that point. The backup counts as behind from this time on.
    pub(crate) complete_at: Option<u64>,
    /// The oldest save in any [horizon](p2p_protocol::evidence::Horizon) since the last complete run began. If a laptop
    /// brought it home, that can be before `complete_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missed_since: Option<u64>,
    /// The same for the latest run, which may not have finished.
    #[serde(skip)]
    pub(crate) missed_by_run: Option<u64>,
    /// This machine's folders that had changes not yet saved in a version when the last run began.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unsaved: Vec<String>,
    /// When the last restore test or full check passed. `drilled_at` is when the last one finished, even if it found
    /// damage.
    pub(crate) checked_at: Option<u64>,
    pub(crate) drilled_at: Option<u64>,
    /// For each stored name that the last run could not back up in full, the number of omitted files, or 0 if the whole
    /// name was omitted.
    pub(crate) lacking: BTreeMap<String, u64>,
    /// Whether the last run found the repository on the file system of the data directory.
    pub(crate) shares_disk: bool,
    /// Whether the last run found the target on the local network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_nearby: bool,
    /// The target's quota after the last run or prune.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) quota: Option<TargetQuota>,
    /// The names that the last run omitted because they are the backups of other networks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_backups: Vec<String>,
    pub(crate) damage: Option<BackupDamage>,
    /// The fingerprint of the index and the packs, as the last run left them.
    pub(crate) index: Option<Id>,
    /// The root trees of the newest snapshots whose blobs were all indexed after the last run.
    pub(crate) whole_trees: BTreeSet<TreeId>,
    /// The names that the last run skipped because they are empty, while an earlier network's snapshot of them has
    /// files.
    pub(crate) unrestored: Vec<String>,
    /// The names that the last run skipped because their snapshots are newer than their current versions.
    #[serde(default)]
    pub(crate) outdated: Vec<String>,
    /// The [snapshots with changes that their folders lack](super::run::RunOutcome::forked) about which the user has
    /// already been notified.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) told_forks: Vec<(String, i64)>,
    /// For each folder id, the name under which `--only` selected it. It is recorded here because pruning may remove
    /// the last snapshot with that name.
    pub(crate) chosen: BTreeMap<String, String>,
    /// The names that the folders selected by `--only` had at the last run.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) chosen_names: BTreeSet<String>,
    /// What has been done for each erasure, by its id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) erasures: BTreeMap<String, ErasureInBackup>,
    /// Whether the target lacks snapshots that this machine has not removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_snapshots: bool,
    /// Possibly damaged files, which the next run reads again and replaces if necessary.
    pub(crate) suspects: BTreeSet<RepositoryFile>,
    /// The files that a repair has replaced but not yet deleted. They are hidden from all jobs.
    pub(crate) set_aside: BTreeSet<RepositoryFile>,
    /// The snapshot and key files that a repair could not fix. `lost` describes the first items that are missing from
    /// them.
    pub(crate) unmendable: BTreeSet<RepositoryFile>,
    pub(crate) lost: Vec<String>,
    /// When each lock file was first found unreadable, in seconds of the node's running time.
    pub(crate) unreadable_locks: BTreeMap<Id, u64>,
    /// Whether the last check found the password changed.
    pub(crate) needs_password: bool,
    /// The error with which a job found the repository gone, unless a run has succeeded since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gone: Option<String>,
    /// Set while checks fail to finish: the start time of the first unfinished check, and the error of the latest one.
    pub(crate) unchecked: Option<(u64, String)>,
    /// For each snapshot path, the partial tree that an unfinished snapshot has stored so far.
    pub(crate) checkpoints: BTreeMap<String, TreeId>,
    /// When each of this network's snapshots was first seen. The times here, in `thinned_at` and in `freed` are seconds
    /// of the node's running time.
    pub(crate) seen: BTreeMap<Id, u64>,
    pub(crate) thinned_at: Option<u64>,
    /// The time and the freed bytes of each automatic prune in the last 30 days.
    pub(crate) freed: Vec<(u64, u64)>,
    /// The bytes that automatic pruning would free, if they exceed its budget and so wait for a manual prune.
    pub(crate) waiting_bytes: u64,
    /// The host whose stale lock blocks automatic pruning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stale_lock: Option<String>,
}

impl BackupLedger {
    /// Returns whether `file` is a snapshot that this machine has never identified as belonging to its own network.
    pub(crate) fn is_foreign(&self, file: &RepositoryFile) -> bool {
        file.part == RepositoryPart::Snapshots && !self.seen.contains_key(&file.id)
    }

    pub(crate) fn is_repair_due(&self) -> bool {
        !self.suspects.is_empty() || self.damage.as_ref().is_some_and(|damage| damage.is_repair_due)
    }

    /// Describes the damage that remains after a repair, without revealing the name of any stored file.
    pub(crate) fn remaining_damage(&self) -> Option<String> {
        if !self.unmendable.is_empty() {
            return Some("it has lost data that no connected machine has".to_owned());
        }
        let file = self.set_aside.first()?;
        Some(format!("its file {file} was replaced, and is kept until a run is allowed to delete it"))
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupDamage {
    /// A description of the damage, which does not reveal the name of any stored file.
    pub(crate) what: String,
    pub(crate) is_repair_due: bool,
}

/// Normalises and validates the name of a backup or a friend, which is also used as a directory name.
pub(crate) fn valid_name(typed: &str) -> Result<String> {
    let name = composed(typed.trim());
    let is_valid = name.starts_with(char::is_alphanumeric)
        && !name.ends_with('.')
        && name.len() <= MAX_NAME_BYTES
        && name.chars().all(|it| it.is_alphanumeric() || " ._-".contains(it));
    if is_valid { Ok(name.into_owned()) } else { Err(BackupError::BadName(typed.chars().take(80).collect())) }
}

pub(crate) fn record_error(path: &Path, why: &io::Error) -> BackupError {
    BackupError::Record { path: path.display().to_string(), why: reason(why) }
}

impl BackupDeps {
    /// Replaces the settings or state file of the backup called `name`. Blocks.
    pub(crate) fn save<T>(&self, name: &str, file: &LocalStateFile<T>, value: &T) -> Result<()> {
        let path = self.directory().join(name).join(file.name);
        file.save(&path, value, self.store.unreadable()).map_err(|why| record_error(&path, &why))
    }

    /// Moves aside the unreadable local files of a backup that the user is removing or replacing, because one of them
    /// may hold the only copy of the password. Blocks.
    pub(crate) fn set_aside_unreadable(&self, name: &str) -> Result<()> {
        for file in [SETTINGS_FILE.name, STATE_FILE.name] {
            let path = self.directory().join(name).join(file);
            let moved = self.store.set_aside_file(&path, &self.data_dir).map_err(|why| record_error(&path, &why))?;
            if let Some(moved) = moved {
                tracing::warn!("moved the unreadable {} to {}", path.display(), moved.display());
            }
        }
        Ok(())
    }
}

/// What a backup has done for one erasure.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ErasureInBackup {
    /// The last [pass](p2p_node_vfs::BackupErasure::pass) that was carried out.
    pub(super) pass: Option<u64>,
    /// Whether snapshots were replaced, but their data is not deleted yet.
    pub(super) needs_repack: bool,
    /// When data was last deleted, in Unix seconds, until a friend has been seen to have freed it.
    pub(super) deleted_at: Option<u64>,
    /// Whether the target refused to delete the snapshots that have the path.
    pub(super) is_refused: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_composed_and_can_be_that_of_a_directory() {
        assert_eq!(valid_name(" Bu\u{308}ro 2 ").ok().as_deref(), Some("Büro 2"));
        for name in ["", ".", "..", "a/b", "a\\b", "-a", "a.", "a\nb", &"a".repeat(65)] {
            assert!(valid_name(name).is_err(), "{name}");
        }
    }
}
