//! What the writer of a backup keeps in `backups/NAME` of its data directory (`docs/dev/backup.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats};
use p2p_node_util::io_reason::reason;
use rustic_core::{Id, TreeId, repofile::MasterKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    BackupDeps, BackupError, BackupTarget, Result,
    storage::{RepositoryFile, RepositoryPart},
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
/// That of the directory which has one for each backup.
pub(crate) const ALL_BACKUPS: RecordPurpose = RecordPurpose {
    what: "its backups",
    loss: "stops those backups until you add them again with their passwords (their targets are not changed)",
};
pub(crate) const FORMATS: StoredFormats = &[&SETTINGS_FILE, &STATE_FILE];
pub(crate) const CACHE_DIRECTORY: &str = "cache";

/// What the user has chosen, with all secrets. Times are Unix seconds, and durations seconds.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BackupSettings {
    pub(crate) target: BackupTarget,
    /// Only checks use it, to show that it still opens the repository.
    pub(crate) password: Zeroizing<String>,
    pub(crate) is_password_made: bool,
    /// Spares each run the derivation from the password.
    pub(crate) key: MasterKey,
    pub(crate) every: u64,
    pub(crate) warn_after: u64,
    pub(crate) only: Vec<String>,
    pub(crate) added_at: u64,
    /// Those that a server's must be, or be signed by, in PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificates: Option<String>,
    /// Whether the user has chosen `warn_after`. Release 0.3 did not note that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_warn_after_given: bool,
}

/// What the jobs have found. Without it, all snapshots count as new, and the next run looks at everything.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupLedger {
    /// The start of the last run that came to its end.
    pub(crate) ran_at: Option<u64>,
    /// The start of the last run that left no stored file out, or the oldest change that was `unsaved` then.
    pub(crate) complete_at: Option<u64>,
    /// The folders of this machine that had changes in no version when the last run began.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unsaved: Vec<String>,
    /// When the last drill or whole check passed, and when the last one ended in any way.
    pub(crate) checked_at: Option<u64>,
    pub(crate) drilled_at: Option<u64>,
    /// What the last run left out, by stored name: the number of its files, or 0 for all of it.
    pub(crate) lacking: BTreeMap<String, u64>,
    pub(crate) keyless: u64,
    pub(crate) damage: Option<BackupDamage>,
    /// Only release 0.3 reads it. A run clears it, so that such a writer looks for packs without an index.
    pub(crate) has_indexed_all: bool,
    /// The fingerprint of the index and the packs, as the last run left them.
    pub(crate) index: Option<Id>,
    /// The trees of the newest snapshots, as far as the index then had all of them.
    pub(crate) whole_trees: BTreeSet<TreeId>,
    /// The names that the last run left out because they are empty, and an earlier network's snapshot is not.
    pub(crate) unrestored: Vec<String>,
    /// The names that the last run left out because their snapshots are newer.
    #[serde(default)]
    pub(crate) outdated: Vec<String>,
    /// The [missed snapshots](crate::RunOutcome::forked) that a notice has named.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) told_forks: Vec<(String, i64)>,
    /// By folder, the name under which `--only` has chosen it. Thinning may remove the last snapshot with that name.
    pub(crate) chosen: BTreeMap<String, String>,
    /// What those folders were called at the last run.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) chosen_names: BTreeSet<String>,
    /// Whether the target lacks snapshots that this machine has not removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_snapshots: bool,
    /// The files that the next run reads again, and replaces if need be.
    pub(crate) suspects: BTreeSet<RepositoryFile>,
    /// The files that a repair has replaced, and not deleted yet. No job sees them.
    pub(crate) set_aside: BTreeSet<RepositoryFile>,
    /// The snapshots and keys that a repair could not make whole, and the first things that they lack, in words.
    pub(crate) unmendable: BTreeSet<RepositoryFile>,
    pub(crate) lost: Vec<String>,
    /// When each was first found so, in seconds of running time.
    pub(crate) unreadable_locks: BTreeMap<Id, u64>,
    /// Whether the last check found the password changed.
    pub(crate) needs_password: bool,
    /// The start of the first check since one came to its end, and why the last did not.
    pub(crate) unchecked: Option<(u64, String)>,
    /// By path, the tree of what an unfinished snapshot has so far.
    pub(crate) checkpoints: BTreeMap<String, TreeId>,
    /// When each of this network's snapshots was first seen. This and the next two are in seconds of running time.
    pub(crate) seen: BTreeMap<Id, u64>,
    pub(crate) thinned_at: Option<u64>,
    /// When thinning freed how many bytes, within the last 30 days.
    pub(crate) freed: Vec<(u64, u64)>,
    /// The bytes that thinning would free, and that are too many to go without a person.
    pub(crate) waiting_bytes: u64,
    /// The host whose stale lock keeps thinning waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stale_lock: Option<String>,
}

impl BackupLedger {
    /// Returns whether a file is a snapshot that this machine has never read as one of its network.
    pub(crate) fn is_foreign(&self, file: &RepositoryFile) -> bool {
        file.part == RepositoryPart::Snapshots && !self.seen.contains_key(&file.id)
    }

    pub(crate) fn all_suspects(&self) -> BTreeSet<RepositoryFile> {
        self.suspects.iter().chain(self.damage.iter().flat_map(|damage| &damage.files)).copied().collect()
    }

    pub(crate) fn is_repair_due(&self) -> bool {
        !self.suspects.is_empty() || self.damage.as_ref().is_some_and(|damage| damage.is_repair_due)
    }

    /// Says what a repair has left. It names no stored file.
    pub(crate) fn remaining_damage(&self) -> Option<String> {
        if !self.unmendable.is_empty() {
            return Some("it has lost data that no connected machine has".to_owned());
        }
        let file = self.set_aside.first()?;
        Some(format!("its file {file} was replaced, and is kept until a run is allowed to delete it"))
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupDamage {
    /// It names no stored file.
    pub(crate) what: String,
    /// The suspects of release 0.3.
    pub(crate) files: BTreeSet<RepositoryFile>,
    pub(crate) is_repair_due: bool,
}

pub(crate) fn record_error(path: &Path, why: &io::Error) -> BackupError {
    BackupError::Record { path: path.display().to_string(), why: reason(why) }
}

impl BackupDeps {
    /// Replaces a file of the backup `name`. Blocks.
    pub(crate) fn save<T>(&self, name: &str, file: &LocalStateFile<T>, value: &T) -> Result<()> {
        let path = self.directory().join(name).join(file.name);
        file.save(&path, value, self.store.unreadable()).map_err(|why| record_error(&path, &why))
    }

    /// Saves the unreadable files of a backup that its user removes or replaces. One may have the only copy of the
    /// password. Blocks.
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
