//! Manages the backups that this machine writes, and implements the commands that operate on them.

mod add;
mod friend_target;
#[cfg(feature = "simulated")]
mod intruder;
mod own_backup;
mod schedule;
mod standing;
mod unlock;

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, Mutex},
};

use p2p_node_platform::if_found;
use p2p_node_util::{boxed, io_reason::reason, lock, plain_text::composed, progress::JobProgress};
use p2p_node_vfs::ErasureWait;
use rustic_core::repofile::MasterKey;
use tokio::sync::watch::Sender;
use zeroize::Zeroizing;

use self::own_backup::OwnBackup;
pub use self::{
    add::{AddedBackup, NewBackup},
    friend_target::FriendOptions,
    standing::BackupStanding,
};
use crate::{
    bridge::run_job,
    error::{BackupError, Result},
    friendship::link::FriendLink,
    keeper::{FriendService, OfferedSpace, SpaceOffer},
    operations::{
        check::{self, CheckOutcome},
        deps::BackupDeps,
        job::ConfiguredBackup,
        local_files::{ALL_BACKUPS, BackupLedger, BackupSettings, ONE_BACKUP, SETTINGS_FILE, STATE_FILE, record_error},
        prune::{PruneMode, PruneOutcome},
        prune_command,
        restore::{self, context::BackupRestoreOptions, outcome::RestoredName},
        run::RunOutcome,
    },
};

/// Handle to the backups of this machine. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("BackupService {{ .. }}")]
pub struct BackupService {
    deps: Arc<BackupDeps>,
    /// The backups by name. A backup with unreadable settings is kept as an error, so that it does not stop silently.
    backups: Arc<Mutex<BTreeMap<String, Result<Arc<OwnBackup>>>>>,
    /// Held while a backup is added or removed.
    changing: Arc<tokio::sync::Mutex<()>>,
    restoring: Arc<tokio::sync::Mutex<()>>,
    /// The key of the repository that was restored last, so that a new network can continue that backup with its own
    /// recovery code alone. It is never saved.
    restored_key: Arc<Mutex<Option<MasterKey>>>,
    friends: FriendService,
}

impl BackupService {
    /// Loads the backups from the data directory and starts their schedules. Blocks.
    pub fn start(deps: BackupDeps) -> Self {
        let deps = Arc::new(deps);
        let service = Self {
            friends: FriendService::start(deps.clone()),
            deps,
            backups: Arc::default(),
            changing: Arc::default(),
            restoring: Arc::default(),
            restored_key: Arc::default(),
        };
        if let Err(why) = service.resume_all() {
            service.deps.store.unreadable().add_file(&service.deps.directory(), ALL_BACKUPS, reason(&why));
            return service;
        }
        let backups = Arc::downgrade(&service.backups);
        service.deps.fs.erasing().find_backups_with(move |erasure| {
            let Some(backups) = backups.upgrade() else { return vec![ErasureWait::Backup] };
            let wait_of = |backup: &Result<Arc<OwnBackup>>| match backup {
                Ok(backup) => backup.wait_for(erasure),
                Err(_) => Some(ErasureWait::Backup),
            };
            lock(&backups).values().filter_map(wait_of).collect()
        });
        service
    }

    /// Returns the friends whose backups this machine keeps.
    pub fn friends(&self) -> &FriendService {
        &self.friends
    }

    /// Offers space to a friend or changes the offer, and makes a new code.
    #[boxed]
    pub async fn offer_space(&self, offer: SpaceOffer) -> Result<OfferedSpace> {
        let backups = Vec::from_iter(lock(&self.backups).values().flatten().cloned());
        let own = backups.iter().filter_map(|backup| Some(backup.settings.target.local_path()?.to_owned())).collect();
        self.friends.offer(offer, own).await
    }

    /// Closes the connections to all friends. The jobs must have ended, because they remove their locks through them.
    pub async fn disconnect(&self) {
        self.deps.links.stop().await;
    }

    fn resume_all(&self) -> io::Result<()> {
        let Some(entries) = if_found(fs::read_dir(self.deps.directory()))? else { return Ok(()) };
        let entries = entries.collect::<io::Result<Vec<_>>>()?;
        let unreadable = self.deps.store.unreadable();
        // Skip plain files, which a file manager may have left here.
        for entry in entries.iter().filter(|entry| !entry.path().is_file()) {
            let Ok(name) = entry.file_name().into_string() else { continue };
            let path = entry.path().join(SETTINGS_FILE.name);
            match SETTINGS_FILE.load(&path, unreadable) {
                Ok(Some(settings)) => {
                    let ledger = STATE_FILE.load_readable(&entry.path().join(STATE_FILE.name), unreadable);
                    self.insert(name, settings, ledger.unwrap_or_default(), None);
                }
                // Report the missing settings. An interrupted removal looks the same, but a backup must not be dropped
                // on that assumption.
                Ok(None) if entry.path().join(STATE_FILE.name).exists() => {
                    unreadable.add_file(&path, ONE_BACKUP, "it is missing".to_owned());
                    lock(&self.backups).insert(name, Err(record_error(&path, &io::ErrorKind::NotFound.into())));
                }
                Ok(None) => {}
                Err(why) => drop(lock(&self.backups).insert(name, Err(record_error(&path, &why)))),
            }
        }
        Ok(())
    }

    /// Handles unreadable files having been set aside: drops the backups that lost their settings, and saves the state
    /// of the others, which could not be written before. Blocks.
    pub fn on_set_aside(&self) {
        let is_listed = |name: &str| {
            self.deps.store.unreadable().has_file(&self.deps.directory().join(name).join(SETTINGS_FILE.name))
        };
        let ended: Vec<_> =
            lock(&self.backups).extract_if(.., |name, backup| backup.is_err() && !is_listed(name)).collect();
        for (name, _) in ended {
            let _else_reported_again = fs::remove_file(self.deps.directory().join(name).join(STATE_FILE.name));
        }
        let backups: Vec<_> = lock(&self.backups).values().flatten().cloned().collect();
        for backup in backups {
            // A job that runs saves the state itself.
            let Ok(_turn) = backup.turn.try_lock() else { continue };
            backup.save_ledger();
        }
    }

    fn insert(&self, name: String, settings: BackupSettings, ledger: BackupLedger, link: Option<Arc<FriendLink>>) {
        let backup = OwnBackup::new(ConfiguredBackup {
            deps: self.deps.clone(),
            name: name.clone(),
            settings: Arc::new(settings),
            saving: Mutex::default(),
            ledger: Mutex::new(ledger),
            progress: Sender::default(),
        });
        lock(&self.backups).insert(name, Ok(backup.clone()));
        friend_target::stay_connected(backup.clone(), link);
        schedule::start(backup);
    }

    fn find(&self, name: &str) -> Result<Arc<OwnBackup>> {
        let found = lock(&self.backups).get(&*composed(name.trim())).cloned();
        found.unwrap_or_else(|| Err(BackupError::Unknown(name.to_owned())))
    }

    /// Brings a backup up to date, after waiting for its current job. The run continues if the future is dropped.
    #[boxed]
    pub async fn run(&self, name: &str, progress: &Sender<JobProgress>) -> Result<RunOutcome> {
        let backup = self.find(name)?;
        let running = backup.clone();
        let task = self.deps.tasks.task(async move { running.run().await });
        backup.showing(progress, task).await.ok().flatten().unwrap_or(Err(BackupError::Stopped))
    }

    /// Runs the backups that have an erasure to carry out. One that fails reports that itself, and is retried.
    #[boxed]
    pub async fn erase_due(&self, progress: &Sender<JobProgress>) {
        let backups = Vec::from_iter(lock(&self.backups).values().flatten().cloned());
        for backup in backups.into_iter().filter(|backup| backup.has_erasure_due()) {
            let _shown_in_the_status = self.run(&backup.name, progress).await;
        }
    }

    /// Reads back a whole backup. Fails with [`BackupError::Damaged`] unless it is intact.
    #[boxed]
    pub async fn verify(&self, name: &str, progress: &Sender<JobProgress>) -> Result<CheckOutcome> {
        let backup = self.find(name)?;
        backup.showing(progress, backup.job(check::verify)).await
    }

    /// Frees the space of old snapshots, and of what is no longer stored.
    #[boxed]
    pub async fn prune(&self, name: &str, mode: PruneMode) -> Result<PruneOutcome> {
        self.find(name)?.job(move |job| prune_command::prune(job, mode)).await
    }

    /// Stops writing a backup, and leaves its target unchanged. Returns the password if p2p-node generated it.
    #[boxed]
    pub async fn remove(&self, name: &str) -> Result<Option<Zeroizing<String>>> {
        let _changing = self.changing.lock().await;
        let name = composed(name.trim()).into_owned();
        let backup = match self.find(&name) {
            Err(why @ BackupError::Unknown(_)) => return Err(why),
            found => found.ok(),
        };
        let directory = self.deps.directory().join(&name);
        self.deps.set_aside_unreadable(&name)?;
        let settings = directory.join(SETTINGS_FILE.name);
        if_found(fs::remove_file(&settings)).map_err(|why| record_error(&settings, &why))?;
        lock(&self.backups).remove(&name);
        if let Some(backup) = &backup {
            backup.end().await;
        }
        // Without the settings, the rest is only a cache.
        let _left_over = tokio::fs::remove_dir_all(directory).await;
        Ok(backup.filter(|backup| backup.settings.is_password_made).map(|backup| backup.settings.password.clone()))
    }

    /// Restores the names in a repository into this network. If it is interrupted, a later call resumes where it
    /// stopped.
    #[boxed]
    pub async fn restore(
        &self,
        options: BackupRestoreOptions,
        friend: &FriendOptions,
        progress: Sender<JobProgress>,
    ) -> Result<Vec<RestoredName>> {
        let turn = self.restoring.clone().lock_owned().await;
        let (keeper, _link) = self.reach_keeper(&options.target, friend).await?.unzip();
        let deps = self.deps.clone();
        let work = move |bridge| {
            let _turn = turn;
            restore::restore(&deps, &bridge, &options, keeper, &progress)
        };
        let (restored, key) = run_job(&self.deps.tasks, work).await?;
        *lock(&self.restored_key) = Some(key);
        Ok(restored)
    }
}
