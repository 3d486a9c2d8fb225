//! Implements restic's repository locks, which `rustic_core` neither takes nor respects (restic's references, "Locks").

use std::{
    sync::{
        Arc, Mutex,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use p2p_node_platform::machine::host_name;
use p2p_node_util::lock;
use rustic_core::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{cipher::RepositoryCipher, connection::TargetConnection};
use crate::{
    error::{BackupError, Result},
    storage::files::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// As in restic: a lock is replaced every five minutes, and is stale after thirty.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
pub(crate) const STALE_SECONDS: i64 = 1800;
/// Maximum number of times that the lock files are listed. If locks still vanish between listing and reading, the
/// repository is treated as locked.
const MAX_LOOKS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LockMode {
    /// For adding and reading data. Blocks `restic prune`.
    Shared,
    /// For deleting.
    Exclusive,
    /// An exclusive lock for deletions that can be postponed. It is refused even if the conflicting lock is stale,
    /// because that lock's owner may only be suspended.
    Pruning,
}

impl LockMode {
    pub(crate) fn is_exclusive(self) -> bool {
        self != Self::Shared
    }
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    username: String,
    /// The owner's process id. `restic unlock` on the same host sends it SIGHUP, and removes the lock if no such
    /// process exists.
    #[serde(default)]
    pid: u32,
    /// Identifies the backup that wrote the lock, so that it can remove the locks left by its own killed runs. restic
    /// ignores this field.
    #[serde(default)]
    p2p_writer: String,
}

struct LockHolder {
    storage: Arc<dyn RepositoryStorage>,
    cipher: RepositoryCipher,
    writer: String,
    mode: LockMode,
    /// The current lock file, or `None` once the lock is lost. The mutex is held while the file is checked or replaced.
    file: Mutex<Option<RepositoryFile>>,
}

/// Holds a lock until it is dropped.
pub(crate) struct HeldRepositoryLock {
    holder: Arc<LockHolder>,
    refresher: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl HeldRepositoryLock {
    /// Takes the lock. A [writer](TargetConnection::writer) must hold at most one at a time.
    pub(crate) fn take(connection: &TargetConnection, cipher: &RepositoryCipher, mode: LockMode) -> Result<Self> {
        let TargetConnection { storage, writer, .. } = connection.clone();
        let cipher = cipher.clone();
        let holder = Arc::new(LockHolder { storage, cipher, writer, mode, file: Mutex::default() });
        // Check for conflicts before writing, so that an attempt that is bound to fail does not disturb the lock's
        // current holder.
        holder.check_others(None)?;
        *lock(&holder.file) = Some(holder.write()?);
        let mut held = Self { holder: holder.clone(), refresher: None };
        // Check again after writing: if two programs lock concurrently, at least one of them now sees the other's lock.
        held.confirm()?;
        let (stop, stopped) = mpsc::channel();
        let refresh = move || {
            while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = holder.refresh() {
                    tracing::debug!(%error, "cannot refresh the lock of a backup");
                }
            }
        };
        let thread = thread::Builder::new().name("backup lock".to_owned()).spawn(refresh);
        held.refresher = Some((stop, thread.map_err(|why| BackupError::Internal(why.to_string()))?));
        Ok(held)
    }

    /// Checks that this lock has been held without interruption, and that no other program has taken a conflicting
    /// lock.
    pub(crate) fn confirm(&self) -> Result<()> {
        let own = lock(&self.holder.file);
        self.holder.check_others(Some(own.ok_or(BackupError::LockLost)?))
    }
}

impl Drop for HeldRepositoryLock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.refresher.take() {
            drop(stop);
            let _panic_is_logged = thread.join();
        }
        if let Some(file) = lock(&self.holder.file).take()
            && let Err(error) = self.holder.storage.remove(file)
        {
            tracing::debug!(%error, "the lock of a backup stays until the next run");
        }
    }
}

impl LockHolder {
    fn write(&self) -> Result<RepositoryFile> {
        let bytes = self.cipher.seal_json(&LockFile {
            time: Timestamp::now(),
            exclusive: self.mode.is_exclusive(),
            hostname: host_name(),
            username: "p2p-node".to_owned(),
            pid: std::process::id(),
            p2p_writer: self.writer.clone(),
        })?;
        let file = RepositoryPart::Locks.file_for(&bytes);
        self.storage.write(file, vec![bytes])?;
        Ok(file)
    }

    fn refresh(&self) -> Result<()> {
        let mut own = lock(&self.file);
        let old = own.ok_or(BackupError::LockLost)?;
        let new = self.write()?;
        // If this machine was suspended, `restic unlock` may have removed the old lock as stale. The new lock must not
        // hide that loss.
        if self.storage.read(old, None)?.is_none() {
            *own = None;
            self.storage.remove(new)?;
            return Err(BackupError::LockLost);
        }
        *own = Some(new);
        self.storage.remove(old)
    }

    /// Fails if the lock `own` is gone, or if another lock conflicts with it.
    ///
    /// Removes this writer's earlier locks. Also removes conflicting stale locks, because a restic process that resumes
    /// from suspension continues if it still finds its lock, even if data was deleted in the meantime.
    fn check_others(&self, own: Option<RepositoryFile>) -> Result<()> {
        let mut missed = Vec::new();
        'look: for _ in 0..MAX_LOOKS {
            let listed = self.storage.list(RepositoryPart::Locks)?;
            let files = Vec::from_iter(listed.into_iter().map(|(id, _)| RepositoryPart::Locks.file(id)));
            if own.is_some_and(|own| !files.contains(&own)) {
                return Err(BackupError::LockLost);
            }
            let mut stale = Vec::new();
            for file in files.into_iter().filter(|file| Some(*file) != own) {
                let bytes = match self.storage.read(file, None) {
                    Ok(Some(bytes)) => bytes,
                    // The lock may have been refreshed, which replaces it with a file that this listing does not
                    // include.
                    Ok(None) if !missed.contains(&file) => {
                        missed.push(file);
                        continue 'look;
                    }
                    Ok(None) | Err(BackupError::BadFile { .. }) if self.mode.is_exclusive() => {
                        return Err(BackupError::UnreadableLock(file.to_string()));
                    }
                    Ok(None) | Err(BackupError::BadFile { .. }) => continue,
                    Err(why) => return Err(why),
                };
                // An interrupted upload leaves a lock that cannot be read, and that no program holds.
                let Some(other) = self.cipher.open_json::<LockFile>(&bytes) else { continue };
                let is_stale = Timestamp::now().as_second() - other.time.as_second() > STALE_SECONDS;
                if other.p2p_writer == self.writer {
                    self.storage.remove(file)?;
                } else if other.exclusive || self.mode.is_exclusive() {
                    let host = format!("{:.64}", other.hostname).replace(char::is_control, "?");
                    if !is_stale {
                        return Err(BackupError::Locked { host, pid: other.pid });
                    }
                    if self.mode == LockMode::Pruning {
                        return Err(BackupError::StaleLock { host, pid: other.pid });
                    }
                    stale.push(file);
                }
            }
            if stale.is_empty() {
                return Ok(());
            }
            // If a lock's owner has resumed and refreshed it just now, the next listing finds the new lock.
            for file in stale {
                self.storage.remove(file)?;
            }
        }
        Err(BackupError::Locked { host: "another machine".to_owned(), pid: 0 })
    }
}
