//! What the writer of a backup keeps in `backups/NAME` of its data directory (`docs/dev/backup.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    path::Path,
};

use p2p_node_platform::{privacy, sync_directory};
use p2p_node_util::io_reason::reason;
use rustic_core::{Id, TreeId, repofile::MasterKey};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use crate::{
    BackupError, BackupTarget, Result,
    storage::{RepositoryFile, RepositoryPart},
};

pub(crate) const SETTINGS_FILE: &str = "settings.json";
pub(crate) const STATE_FILE: &str = "state.json";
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
}

/// What the jobs have found. Without it, all snapshots count as new, and the next run looks at everything.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupLedger {
    /// The start of the last run that came to its end, and of the last that left nothing out.
    pub(crate) ran_at: Option<u64>,
    pub(crate) complete_at: Option<u64>,
    /// When the last drill or whole check passed, and when the last one ended in any way.
    pub(crate) checked_at: Option<u64>,
    pub(crate) drilled_at: Option<u64>,
    /// What the last run left out, by stored name: the number of its files, or 0 for all of it.
    pub(crate) lacking: BTreeMap<String, u64>,
    pub(crate) keyless: u64,
    pub(crate) damage: Option<BackupDamage>,
    /// Whether every pack that this machine has written is known to be in the index.
    pub(crate) has_indexed_all: bool,
    /// The index as the last run left it.
    pub(crate) index: Option<Id>,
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
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupDamage {
    /// It names no stored file.
    pub(crate) what: String,
    /// The packs, index files and snapshots that a run is to replace. It is also due if only the index is wrong.
    pub(crate) files: BTreeSet<RepositoryFile>,
    pub(crate) is_repair_due: bool,
}

pub(crate) fn record_error(path: &Path, why: &io::Error) -> BackupError {
    BackupError::Record { path: path.display().to_string(), why: reason(why) }
}

/// Blocks.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let bytes = Zeroizing::new(fs::read(path).map_err(|why| record_error(path, &why))?);
    // The parser's message could quote a secret.
    serde_json::from_slice(&bytes).map_err(|_| record_error(path, &io::Error::other("it is damaged")))
}

/// Replaces a file that only this user can read. A crash leaves the old or the new one. Blocks.
pub(crate) fn save(path: &Path, value: &impl Serialize) -> Result<()> {
    let write = || {
        let directory = path.parent().ok_or(io::ErrorKind::NotFound)?;
        let temporary = path.with_extension("new");
        let _never_made = fs::remove_file(&temporary);
        let mut file = privacy::create_secret(&temporary)?;
        file.write_all(&Zeroizing::new(serde_json::to_vec_pretty(value)?))?;
        file.sync_all()?;
        drop(file);
        fs::rename(&temporary, path)?;
        sync_directory(directory)
    };
    write().map_err(|why: io::Error| record_error(path, &why))
}
