//! Implements `backup add`, the only command that creates repositories.

use std::{sync::Arc, time::Duration};

use p2p_node_platform::create_private_directory;
use p2p_node_util::{boxed, lock};
use p2p_protocol::site::Site;
use rustic_core::repofile::MasterKey;
use zeroize::Zeroizing;

use super::{
    BackupService, FriendOptions,
    own_backup::{OwnBackup, now},
    unlock::{RepositoryAccess, RepositoryOpener},
};
use crate::{
    bridge::{RuntimeBridge, run_job},
    error::{BackupError, Result},
    operations::{
        deps::BackupDeps,
        local_files::{
            BackupLedger, BackupSettings, CACHE_DIRECTORY, SETTINGS_FILE, STATE_FILE, record_error, valid_name,
        },
        spares::SPARES_DIRECTORY,
    },
    repository::keys::RepositorySecrets,
    storage::{TargetAccess, files::RepositoryPart, friend::SavedKeeper, target::BackupTarget},
};

/// Maximum number of backups per machine. It is bounded because the machine's status report lists all of them.
const MAX_BACKUPS: usize = 16;
const DEFAULT_EVERY: u64 = 3600;
const DEFAULT_WARN_AFTER: u64 = 3 * 24 * 3600;

/// The options of `backup add`. When an existing backup is added again, omitted options keep their values.
#[derive(Clone)]
pub struct NewBackup {
    /// The name of the backup.
    pub name: String,
    /// The location of the repository.
    pub target: BackupTarget,
    /// Trusted certificates in PEM. The server's certificate must be one of them, or be signed by one.
    pub certificates: Option<String>,
    /// How to reach the target, if it is a friend.
    pub friend: FriendOptions,
    /// What opens the repository. If nothing is given, a new repository gets a random password.
    pub secrets: RepositorySecrets,
    /// The time between two runs.
    pub every: Option<Duration>,
    /// The time without a complete run after which the backup counts as overdue.
    pub warn_after: Option<Duration>,
    /// The stored names to back up. An empty list means all names.
    pub only: Vec<String>,
    /// The site of the target, if the user named it.
    pub site: Option<Site>,
}

/// A backup whose first run has begun.
#[derive(Clone)]
pub struct AddedBackup {
    /// The backup's name, in composed Unicode form.
    pub name: String,
    /// The repository's password, if p2p-node generated it.
    pub password: Option<Zeroizing<String>>,
    /// Whether a recovery code yields that password.
    pub has_recovery_code: bool,
    /// Whether a friend keeps the repository.
    pub is_at_friend: bool,
    /// Whether the repository is new.
    pub is_new: bool,
    /// Whether the repository is on the same disk as the data directory.
    pub shares_disk: bool,
    /// The time between two runs.
    pub every: Duration,
    /// The stored names that are backed up. An empty list means all names.
    pub only: Vec<String>,
}

impl BackupService {
    /// Creates or adopts a repository, and starts backing up to it. If a backup with this name and target already
    /// exists, updates its settings.
    #[boxed]
    pub async fn add(&self, new: NewBackup) -> Result<AddedBackup> {
        // Run in a separate task, so that dropping the future cannot leave a repository whose password was never saved.
        let service = self.clone();
        let added = self.deps.tasks.task(async move { service.add_in_turn(new).await });
        added.await.ok().flatten().unwrap_or(Err(BackupError::Stopped))
    }

    async fn add_in_turn(&self, new: NewBackup) -> Result<AddedBackup> {
        let name = valid_name(&new.name)?;
        let _changing = self.changing.lock().await;
        let mut others = Vec::from_iter(lock(&self.backups).values().flatten().cloned());
        // Compare names without regard to case, because some file systems would map both to the same directory.
        let earlier = others.extract_if(.., |other| other.name.to_lowercase() == name.to_lowercase()).next();
        match &earlier {
            Some(earlier) if earlier.name != name || earlier.settings.target.to_string() != new.target.to_string() => {
                return Err(earlier.exists());
            }
            None if others.len() >= MAX_BACKUPS => return Err(BackupError::TooMany(MAX_BACKUPS)),
            _ => {}
        }
        // Disks may take turns at one path, but a friend keeps one repository.
        if let Some(twin) = others.iter().find(|other| new.target.is_friend() && other.settings.target == new.target) {
            return Err(twin.exists());
        }
        let (keeper, link) = self.reach_keeper(&new.target, &new.friend).await?.unzip();
        let directory = self.deps.directory().join(&name);
        create_private_directory(&directory).map_err(|why| record_error(&directory, &why))?;
        let deps = self.deps.clone();
        let before = earlier.as_ref().map(|earlier| earlier.settings.clone());
        let chooses_anew = !new.only.is_empty();
        let new = NewBackup { name: name.clone(), ..new };
        let known = KnownAccess { before, keeper, restored: lock(&self.restored_key).clone() };
        let opened = run_job(&self.deps.tasks, move |bridge| open(&deps, bridge, new, known)).await;
        let (settings, added) = opened.inspect_err(|_| drop(std::fs::remove_dir(&directory)))?;
        // A friend's repository that was seeded from a disk has that disk's key, but is a separate copy.
        let has_keeper = |settings: &BackupSettings| settings.keeper.is_some();
        others.retain(|other| !has_keeper(&other.settings) && !has_keeper(&settings));
        if let Some(twin) = others.iter().find(|other| is_same(&other.settings.key, &settings.key)) {
            return Err(twin.exists());
        }
        self.deps.set_aside_unreadable(&name)?;
        self.deps.save(&name, &SETTINGS_FILE, &settings)?;
        if let Some(earlier) = &earlier {
            earlier.end().await;
        }
        let _never_made = tokio::fs::remove_dir_all(directory.join(CACHE_DIRECTORY)).await;
        let continued = earlier.filter(|earlier| is_same(&earlier.settings.key, &settings.key));
        if continued.is_none() {
            let _never_made = tokio::fs::remove_dir_all(directory.join(SPARES_DIRECTORY)).await;
        }
        let was_limited = continued.as_ref().is_some_and(|earlier| !earlier.settings.only.is_empty());
        let ledger = continued.map(|earlier| lock(&earlier.ledger).clone()).unwrap_or_default();
        let mut ledger = BackupLedger { ran_at: None, needs_password: false, gone: None, ..ledger };
        // A friend's rewind may have brought back the snapshots that an erasure had replaced.
        ledger.erasures.clear();
        if chooses_anew {
            if was_limited && !settings.only.iter().all(|name| ledger.chosen_names.contains(name)) {
                ledger.complete_at = None;
            }
            ledger.chosen.clear();
            ledger.chosen_names.clear();
        }
        let saved = self.deps.save(&name, &STATE_FILE, &ledger);
        self.insert(name, settings, ledger, link);
        saved.map(|()| added)
    }
}

impl OwnBackup {
    fn exists(&self) -> BackupError {
        BackupError::Exists { name: self.name.clone(), target: self.settings.target.to_string() }
    }
}

/// What this machine knows of a repository besides the command's options.
struct KnownAccess {
    /// The settings of the backup, if it is being added again.
    before: Option<Arc<BackupSettings>>,
    keeper: Option<SavedKeeper>,
    /// The key of the repository that was restored last, which may be another one.
    restored: Option<MasterKey>,
}

/// Opens or creates the repository. If the backup existed `before`, a missing repository is not created again, because
/// its disk may just be unplugged.
fn open(
    deps: &BackupDeps,
    bridge: RuntimeBridge,
    NewBackup { name, target, certificates, secrets, every, warn_after, only, site, .. }: NewBackup,
    KnownAccess { before, keeper, restored }: KnownAccess,
) -> Result<(BackupSettings, AddedBackup)> {
    deps.check_place(&target)?;
    let certificates = certificates.or_else(|| before.as_ref()?.certificates.clone());
    let access = TargetAccess { certificates: certificates.clone(), keeper: keeper.clone(), cache: None };
    let connection = deps.connect(&target, access, &name, bridge)?;
    let is_new = before.is_none()
        && match connection.config() {
            Err(BackupError::NotPluggedIn(_)) => true,
            Err(BackupError::BadFile { .. }) => false,
            // Given a secret, a repository that has snapshots but has lost its configuration can still be adopted.
            Ok(None) => {
                secrets.password.is_none() && secrets.codes.is_empty()
                    || !connection.storage.list(RepositoryPart::Snapshots).is_ok_and(|all| !all.is_empty())
            }
            config => config?.is_none(),
        };
    let opener = RepositoryOpener {
        connection: &connection,
        secrets,
        network: deps.network(),
        before: before.as_deref(),
        restored,
    };
    let RepositoryAccess { key, password, is_password_made, recovery } =
        if is_new { opener.create()? } else { opener.unlock()? };
    deps.check_server(&connection)?;
    let seconds = |time: Duration| time.as_secs().max(1);
    let every = every.map(seconds).or(before.as_ref().map(|before| before.every)).unwrap_or(DEFAULT_EVERY);
    let usual = before.as_ref().map_or(DEFAULT_WARN_AFTER, |before| before.warn_after);
    let only = if only.is_empty() { before.iter().flat_map(|before| before.only.clone()).collect() } else { only };
    let added = AddedBackup {
        only: only.clone(),
        name: name.clone(),
        has_recovery_code: recovery.is_some(),
        password: is_password_made.then(|| password.clone()),
        is_at_friend: target.is_friend(),
        is_new,
        shares_disk: deps.shares_disk(&target),
        every: Duration::from_secs(every),
    };
    let is_warn_after_given = warn_after.is_some() || before.as_ref().is_some_and(|before| before.is_warn_after_given);
    let warn_after = warn_after.map_or(usual.max(every.saturating_mul(2)), seconds);
    // A label describes one target, so it does not follow the backup to another.
    let site = site.or_else(|| before.as_ref().filter(|before| before.target == target)?.site.clone());
    // A friend is a site of its own.
    let site = site.or_else(|| keeper.as_ref().and_then(|_| name.parse().ok()));
    let added_at = before.map_or_else(now, |before| before.added_at);
    Ok((
        BackupSettings {
            target,
            password,
            is_password_made,
            key,
            every,
            warn_after,
            only,
            added_at,
            certificates,
            is_warn_after_given,
            site,
            keeper,
            recovery,
        },
        added,
    ))
}

fn is_same(one: &MasterKey, other: &MasterKey) -> bool {
    one.encrypt == other.encrypt
}
