//! Keeps local spare copies of a repository's small files: the configuration, the keys, and this network's snapshots.
//!
//! The spare keys mirror the target's listing, so a key that `restic key passwd` has removed is never written back. The
//! copy of a snapshot that has vanished is kept until a prune, because only the user can tell a lost file from a
//! `restic forget`.

use std::{collections::BTreeMap, fs, path::PathBuf};

use bytes::Bytes;
use p2p_node_platform::create_private_directory;
use rustic_core::Id;

use super::{job::BackupJob, local_files::BackupSettings};
use crate::{
    error::{BackupError, Result},
    repository::{
        keys::{new_salt, substitute_config},
        session::RepositorySession,
    },
    storage::files::{RepositoryFile, RepositoryPart},
};

pub(crate) const SPARES_DIRECTORY: &str = "spares";

pub(crate) struct SpareFiles<'a> {
    pub(crate) job: &'a BackupJob,
    pub(crate) session: &'a RepositorySession,
}

impl SpareFiles<'_> {
    fn path(&self, file: RepositoryFile) -> PathBuf {
        self.job.path(SPARES_DIRECTORY).join(file.to_string())
    }

    fn load(&self, file: RepositoryFile) -> Option<Bytes> {
        let bytes = fs::read(self.path(file)).ok()?;
        let is_whole = match file.part {
            RepositoryPart::Config => self.session.cipher.open(&bytes).is_some(),
            part => part.file_for(&bytes) == file,
        };
        is_whole.then(|| bytes.into())
    }

    /// Saves a spare copy of `file` unless an intact one exists. If the copy is torn or cannot be written, the next run
    /// tries again.
    pub(crate) fn keep(&self, file: RepositoryFile) -> Result<()> {
        if self.load(file).is_none()
            && let Some(bytes) = self.session.connection.fetch_whole(file)?
        {
            let path = self.path(file);
            let saved = path.parent().map_or(Ok(()), create_private_directory).and_then(|()| fs::write(&path, bytes));
            if let Err(error) = saved {
                tracing::debug!(%error, "cannot keep a copy of a backup's file");
            }
        }
        Ok(())
    }

    fn kept(&self, part: RepositoryPart) -> Vec<Id> {
        let entries = fs::read_dir(self.job.path(SPARES_DIRECTORY).join(part.name())).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Drops the copies of the files that are not `listed`. Returns whether there were any.
    fn follow(&self, part: RepositoryPart, listed: &BTreeMap<Id, u32>) -> bool {
        let gone = self.kept(part).into_iter().filter(|id| !listed.contains_key(id));
        gone.filter(|id| fs::remove_file(self.path(part.file(*id))).is_ok()).count() > 0
    }

    /// Deletes a file from the target, along with its spare copy. If the target refuses, the next run recreates the
    /// copy.
    pub(crate) fn remove(&self, file: RepositoryFile) -> Result<()> {
        let _may_have_none = fs::remove_file(self.path(file));
        self.session.storage().remove(file)
    }

    /// Returns the paths of the spare copies of snapshots that are missing from the target although this machine has
    /// not removed them. Also records in the backup's state whether there are any.
    pub(crate) fn vanished(&self) -> Result<Vec<PathBuf>> {
        let part = RepositoryPart::Snapshots;
        let listed = BTreeMap::from_iter(self.session.storage().list(part)?);
        let gone = self.kept(part).into_iter().filter(|id| !listed.contains_key(id)).map(|id| part.file(id));
        let is_of_repository = |bytes: Bytes| self.session.cipher.open(&bytes).is_some();
        let gone = gone.filter(|file| self.load(*file).is_some_and(is_of_repository));
        let spares = Vec::from_iter(gone.map(|file| self.path(file)));
        self.job.note_if_changed(|ledger| ledger.lacks_snapshots = !spares.is_empty());
        Ok(spares)
    }

    pub(crate) fn give_up_vanished(&self) -> Result<()> {
        let part = RepositoryPart::Snapshots;
        self.follow(part, &BTreeMap::from_iter(self.session.storage().list(part)?));
        self.vanished().map(drop)
    }

    /// Rewrites the configuration, key and snapshot files that are damaged on the target.
    pub(crate) fn repair(&self) -> Result<()> {
        let config = RepositoryFile::config();
        if self.job.faults.files().contains(&config) {
            self.repair_config()?;
        }
        self.keep(config)?;
        self.repair_keys()?;
        let listed = BTreeMap::from_iter(self.session.storage().list(RepositoryPart::Snapshots)?);
        for file in self.job.ledger().suspects {
            if file.part == RepositoryPart::Snapshots
                && listed.contains_key(&file.id)
                && let Some(spare) = self.load(file)
                && self.session.connection.fetch_whole(file)?.is_none()
            {
                self.replace(file, spare)?;
            }
        }
        Ok(())
    }

    fn repair_config(&self) -> Result<()> {
        let file = RepositoryFile::config();
        let bytes = match (self.load(file), self.session.connection.check_faults()) {
            (Some(spare), _) => spare,
            // Do not write a substitute after the first read failure: the real configuration may be readable at the
            // next run.
            (None, Err(why @ BackupError::BadFile { .. })) if !self.job.ledger().suspects.contains(&file) => {
                return Err(why);
            }
            (None, _) => self.session.cipher.seal_json(&substitute_config())?,
        };
        self.replace(file, bytes)?;
        self.session.connection.check_faults()
    }

    fn repair_keys(&self) -> Result<()> {
        let part = RepositoryPart::Keys;
        let mut listed = BTreeMap::from_iter(self.session.storage().list(part)?);
        // restic never removes the last key, so an empty listing means that the keys were lost.
        if listed.is_empty() {
            listed.extend(self.kept(part).into_iter().map(|id| (id, 0)));
        }
        if self.follow(part, &listed) {
            // Keys were removed, so schedule a check to find out whether this machine's password still works.
            self.job.note(|ledger| ledger.drilled_at = None);
        }
        for file in listed.keys().map(|id| part.file(*id)) {
            match (self.session.connection.fetch_whole(file)?, self.load(file)) {
                (Some(_), _) => self.keep(file)?,
                (None, Some(spare)) => self.replace(file, spare)?,
                (None, None) => {}
            }
        }
        let faulty = self.job.faults.files();
        let has_none = listed.keys().all(|id| faulty.contains(&part.file(*id)));
        let ledger = self.job.ledger();
        if has_none && !ledger.needs_password && (listed.is_empty() || ledger.is_repair_due()) {
            let BackupSettings { key, password, recovery, .. } = &*self.job.settings;
            // The recovery code yields this password only with the same salt.
            let salt = recovery.as_ref().map_or_else(new_salt, |recovery| recovery.salt.clone());
            self.keep(self.session.connection.add_key(key, password, salt)?)?;
        }
        Ok(())
    }

    fn remove_and_write(&self, file: RepositoryFile, bytes: Bytes) -> Result<()> {
        let storage = self.session.storage();
        // The key may in fact be intact. Write a temporary duplicate first (a line break gives it another name), so
        // that the repository can still be opened if this is interrupted.
        let twin_bytes = [&bytes[..], b"\n"].concat();
        let twin = (file.part == RepositoryPart::Keys).then(|| file.part.file_for(&twin_bytes));
        if let Some(twin) = twin {
            storage.write(twin, vec![twin_bytes.into()])?;
        }
        storage.remove(file)?;
        storage.write(file, vec![bytes])?;
        twin.map_or(Ok(()), |twin| storage.remove(twin))
    }

    /// Overwrites a damaged file. If the target refuses, the fault stays recorded but is not an error, so new snapshots
    /// are still written.
    fn replace(&self, file: RepositoryFile, bytes: Bytes) -> Result<()> {
        let written = match self.session.storage().write(file, vec![bytes.clone()]) {
            // restic's REST server never overwrites a file, so delete it first.
            Err(BackupError::Refused { .. }) => self.remove_and_write(file, bytes),
            written => written,
        };
        match written {
            Ok(()) => {
                tracing::warn!("rewrote the file {file} of the backup {}", self.job.name);
                self.job.faults.retain(|other| *other != file);
                Ok(())
            }
            Err(BackupError::Refused { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }
}
