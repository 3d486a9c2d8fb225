//! Applies the rules for one friend's backup: the quota, the delay of deletions, and the alarm.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_cluster::date::since_epoch;
use p2p_node_platform::disk_space;
use p2p_node_util::{
    lock,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker},
};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::{
    settings::{FRIEND_FILE, FriendSettings},
    vault::{
        FILE_OVERHEAD_BYTES, HOLD_SECONDS, KeeperTime, Vault, VaultFile, VaultTally, is_bookkeeping, never_expires,
        rewind::{RewindOutcome, RewindPlan},
    },
};
use crate::{
    error::{BackupError, Result},
    friendship::{contact::FriendContact, messages::KeeperRefusal},
    operations::{deps::BackupDeps, local_files::record_error},
    storage::files::{RepositoryFile, RepositoryPart, TargetQuota},
};

/// The default directory, within that of the friend.
pub(super) const DEFAULT_DIRECTORY: &str = "repository";
/// A quota allows this many files, and one more for each `BYTES_PER_FILE`. That bounds the memory of a listing.
const BASE_FILES: u64 = 100_000;
const BYTES_PER_FILE: u64 = 4 << 20;
/// Maximum number of keys and configurations, which would otherwise use up that limit for good.
const MAX_LASTING_FILES: u64 = 256;
/// A prune's bookkeeping may take this much and 1/`BOOKKEEPING_DIVISOR` of the backup even after the quota was lowered
/// or the disk has filled, because the backup could not shrink otherwise.
const BASE_BOOKKEEPING_BYTES: u64 = 1 << 20;
const BOOKKEEPING_DIVISOR: u64 = 50;
/// The free space that is left to this machine's own files: twice the store's reserve, and a tenth of the disk up to
/// `MAX_OWN_BYTES`. They also keep a tenth of the inodes.
const MIN_OWN_BYTES: u64 = 128 << 20;
const MAX_OWN_BYTES: u64 = 10 << 30;
/// How often the held files are considered for freeing. That accesses the disk only if one of them is due.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// A friend whose backup this machine keeps, or whose connection it relays.
pub(super) struct KeptFriend {
    pub(super) deps: Arc<BackupDeps>,
    pub(super) name: String,
    pub(super) contact: FriendContact,
    /// Cancelled when the friend is removed.
    pub(super) ended: CancellationToken,
    /// Held while the directory, `settings` or `tally` changes.
    turn: Arc<tokio::sync::Mutex<()>>,
    settings: Mutex<FriendSettings>,
    /// The totals, or why the last scan failed. `None` before the first scan.
    tally: Mutex<Option<Result<VaultTally>>>,
    /// The part of the quota that is promised to uploads in progress.
    reserved_bytes: Arc<Mutex<u64>>,
}

/// Holds the space for one upload until it is dropped.
pub(super) struct SpaceReservation {
    total: Arc<Mutex<u64>>,
    bytes: u64,
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        *lock(&self.total) -= self.bytes;
    }
}

/// Returns how much of the disk at `path` a friend may still use, or `None` if the disk does not say.
pub(super) fn spare_disk_bytes(path: &std::path::Path) -> Option<u64> {
    let space = disk_space(path).ok()?;
    if space.free_files < space.total_files / 10 {
        return Some(0);
    }
    Some(space.free_bytes.saturating_sub(MIN_OWN_BYTES + MAX_OWN_BYTES.min(space.total_bytes / 10)))
}

impl KeptFriend {
    /// Creates the friend. Blocks.
    pub(super) fn new(deps: Arc<BackupDeps>, name: String, settings: FriendSettings) -> Arc<Self> {
        let home = deps.friends_directory().join(&name);
        Arc::new(Self {
            contact: FriendContact::load(home, settings.partner(), deps.store.unreadable()),
            deps,
            name,
            ended: CancellationToken::new(),
            turn: Arc::default(),
            settings: Mutex::new(settings),
            tally: Mutex::default(),
            reserved_bytes: Arc::default(),
        })
    }

    pub(super) fn settings(&self) -> FriendSettings {
        lock(&self.settings).clone()
    }

    /// Returns the friend's directory in the data directory.
    pub(super) fn home(&self) -> PathBuf {
        self.deps.friends_directory().join(&self.name)
    }

    pub(super) fn directory(&self) -> PathBuf {
        lock(&self.settings).directory.clone().unwrap_or_else(|| self.home().join(DEFAULT_DIRECTORY))
    }

    pub(super) fn vault(&self) -> Vault {
        let mut vault = Vault::at(&self.directory());
        vault.storage.is_removable = lock(&self.settings).directory.is_some();
        vault
    }

    /// Returns the totals without accessing the disk.
    pub(super) fn known_tally(&self) -> Option<Result<VaultTally>> {
        lock(&self.tally).clone()
    }

    fn now(&self) -> KeeperTime {
        let dismissals = lock(&self.settings).dismissals + 1;
        KeeperTime {
            running: self.deps.fs.names().running_seconds(),
            date: since_epoch().as_millis() as u64,
            dismissals,
        }
    }

    /// Runs `work` on a blocking thread, once all earlier changes have ended.
    pub(super) async fn change<T: Send + 'static, E: From<BackupError> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&FriendTurn<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let turn = self.turn.clone().lock_owned().await;
        let friend = self.clone();
        let changing = spawn_blocking(move || {
            let _turn = turn;
            if friend.ended.is_cancelled() {
                return Err(BackupError::Stopped.into());
            }
            work(&FriendTurn(&friend))
        });
        changing.await.unwrap_or_else(|_| Err(BackupError::Stopped.into()))
    }
}

/// The right to change a friend's directory and record. All methods block.
#[derive(derive_more::Deref)]
pub(super) struct FriendTurn<'a>(&'a KeptFriend);

impl FriendTurn<'_> {
    /// Saves the settings, and applies them only if that succeeds.
    pub(super) fn save(&self, settings: FriendSettings) -> Result<()> {
        let path = self.home().join(FRIEND_FILE.name);
        FRIEND_FILE.save(&path, &settings, self.deps.store.unreadable()).map_err(|why| record_error(&path, &why))?;
        self.contact.partner.send_replace(settings.partner());
        *lock(&self.settings) = settings;
        Ok(())
    }

    /// Lists the directory, and refreshes the totals.
    pub(super) fn scan(&self) -> Result<Vec<VaultFile>> {
        let files = self.vault().scan().inspect_err(|why| *lock(&self.tally) = Some(Err(why.clone())))?;
        self.set_tally(VaultTally::of(&files, self.now()))?;
        Ok(files)
    }

    fn tally(&self) -> Result<VaultTally> {
        match self.known_tally() {
            Some(Ok(tally)) => Ok(tally),
            _ => Ok(VaultTally::of(&self.scan()?, self.now())),
        }
    }

    fn set_tally(&self, tally: VaultTally) -> Result<()> {
        *lock(&self.tally) = Some(Ok(tally));
        self.raise_alarm_if_due(&tally)
    }

    fn raise_alarm_if_due(&self, tally: &VaultTally) -> Result<()> {
        let settings = self.settings();
        if settings.alarm.is_some() || !tally.is_alarming() {
            return Ok(());
        }
        tracing::warn!("a third of the backup of the friend {} has been deleted; nothing more is freed", self.name);
        self.save(FriendSettings { alarm: Some(self.now().date), ..settings })
    }

    pub(super) fn quota(&self) -> Result<TargetQuota> {
        let tally = self.tally()?;
        Ok(TargetQuota {
            size: self.settings().size,
            used: tally.used_bytes(),
            stored_bytes: tally.bytes,
            held_bytes: tally.held_bytes,
            held_seconds: tally.first_deletion.map_or(0, |first| self.now().date.abs_diff(first.date) / 1000),
        })
    }

    /// Reserves the space for a new file.
    pub(super) fn reserve(&self, part: RepositoryPart, length: u32) -> Result<SpaceReservation, KeeperRefusal> {
        let tally = self.tally()?;
        let FriendSettings { size, directory, .. } = self.settings();
        // Each run that writes begins with a lock. A folder around the directory may have been synced since the last.
        if part == RepositoryPart::Locks
            && let Some(directory) = directory
        {
            self.deps.check_directory(&directory)?;
        }
        let bytes = u64::from(length) + FILE_OVERHEAD_BYTES;
        let reserved = *lock(&self.reserved_bytes) + bytes;
        let allowed = if part == RepositoryPart::Data { TargetQuota::pack_limit(size) } else { size };
        let helps_shrink = is_bookkeeping(part)
            && tally.bookkeeping_bytes + reserved <= BASE_BOOKKEEPING_BYTES + tally.bytes / BOOKKEEPING_DIVISOR;
        let fits = tally.used_bytes() + reserved <= allowed && tally.files < BASE_FILES + size / BYTES_PER_FILE;
        let has_too_many_keys = never_expires(part) && tally.lasting_files >= MAX_LASTING_FILES;
        if has_too_many_keys || !(fits || helps_shrink && tally.used_bytes() > size) {
            return Err(KeeperRefusal::QuotaFull);
        }
        if !helps_shrink && spare_disk_bytes(&self.directory()).is_some_and(|spare| spare < reserved) {
            return Err(KeeperRefusal::DiskFull);
        }
        *lock(&self.reserved_bytes) += bytes;
        Ok(SpaceReservation { total: self.reserved_bytes.clone(), bytes })
    }

    /// Counts a file that has just been stored.
    pub(super) fn count(&self, file: RepositoryFile) -> Result<()> {
        let Some(Ok(mut tally)) = self.known_tally() else { return self.scan().map(drop) };
        if let Some(found) = self.vault().find(file)? {
            tally.add(&found, self.now());
        }
        self.set_tally(tally)
    }

    /// Deletes a lock, or takes any other file out of the repository and holds it.
    pub(super) fn remove(&self, file: RepositoryFile) -> Result<()> {
        let mut tally = self.tally()?;
        let vault = self.vault();
        let Some(found) = vault.find(file)? else { return Ok(()) };
        tally.subtract(&found);
        if file.part == RepositoryPart::Locks {
            vault.free(&found)?;
        } else {
            tally.add(&vault.hold(&found, self.now())?, self.now());
        }
        self.set_tally(tally)
    }

    /// Frees the files that have been held long enough, unless the alarm is raised.
    fn expire(&self) -> Result<()> {
        let vault = self.vault();
        let files = self.scan()?;
        let now = self.now();
        let mut expired = Vec::new();
        let mut freed_until = self.settings().freed_until;
        for found in &files {
            match found.awaits_freeing() {
                // The running time goes backwards if the store's index is rebuilt.
                Some(deleted) if deleted.running > now.running => {
                    vault.hold(found, KeeperTime { running: now.running, ..deleted })?;
                }
                Some(deleted) if deleted.has_expired(now) && self.settings().alarm.is_none() => {
                    freed_until = freed_until.max(deleted.date.min(now.date.saturating_sub(HOLD_SECONDS * 1000)));
                    expired.push(found);
                }
                _ => {}
            }
        }
        if !expired.is_empty() {
            self.save(FriendSettings { freed_until, ..self.settings() })?;
            expired.into_iter().try_for_each(|found| vault.free(found))?;
        }
        self.scan().map(drop)
    }

    /// Ends the alarm, so that the files that are held now are freed when their time has come.
    pub(super) fn dismiss(&self) -> Result<()> {
        let settings = self.settings();
        self.save(FriendSettings { alarm: None, dismissals: settings.dismissals + 1, ..settings })?;
        let _tally_has_the_failure = self.scan();
        Ok(())
    }

    /// Suspends the writer, and restores the repository as it was at `date`.
    pub(super) fn rewind(&self, date: u64) -> Result<RewindOutcome> {
        let files = self.scan()?;
        let mut settings = self.settings();
        if date < settings.freed_until {
            return Err(BackupError::RewindTooFar { name: self.name.clone(), earliest: settings.freed_until });
        }
        let plan =
            RewindPlan::new(files, date, self.now()).ok_or_else(|| BackupError::NothingToRewind(self.name.clone()))?;
        let outcome = plan.outcome();
        if outcome == RewindOutcome::default() {
            return Err(BackupError::UnchangedSince(self.name.clone()));
        }
        if let Some(writer) = &mut settings.writer {
            writer.is_suspended = true;
        }
        // The intruder may have found an unclaimed code.
        settings.unclaimed = None;
        self.save(settings.clone())?;
        let outcome = self.vault().rewind(plan, self.now()).map(|()| outcome);
        if outcome.is_ok() && settings.alarm.is_some_and(|raised| date < raised) {
            self.save(FriendSettings { alarm: None, ..settings })?;
        }
        // This raises the alarm again if much is still held.
        self.scan()?;
        outcome
    }
}

/// Frees the held files of one friend when their time has come.
pub(super) struct HeldFileExpiry(pub(super) Arc<KeptFriend>);

impl Worker for HeldFileExpiry {
    async fn round(&mut self) -> RoundOutcome {
        let friend = &self.0;
        if friend.ended.is_cancelled() {
            return Ok(NextRound::Never);
        }
        let is_due = match friend.known_tally() {
            Some(Ok(tally)) => {
                friend.settings().alarm.is_none()
                    && tally.first_deletion.is_some_and(|first| first.has_expired(friend.now()))
            }
            _ => true,
        };
        if is_due {
            // The owner of the backup is alerted to a directory that cannot be used, and the list of friends shows it.
            friend.change(|turn| turn.expire()).await.map_err(|why| Setback::new(SetbackKind::Reported, why))?;
        }
        Ok(NextRound::After(EXPIRY_INTERVAL))
    }

    async fn woken(&mut self) {
        self.0.ended.cancelled().await;
    }
}
