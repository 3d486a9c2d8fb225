//! Stores a friend's repository in a directory that restic can read, and holds on to the files that the writer deletes.
//!
//! The directory is the only record: a file's mtime is the time at which it was written, and the name of a held file
//! says when it was deleted. Each change is one rename, so a crash leaves nothing to repair. All methods block.

pub(super) mod rewind;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use p2p_node_platform::if_found;

use crate::{
    error::{BackupError, Result},
    storage::{
        directory::{DirectoryStorage, move_file},
        files::{RepositoryFile, RepositoryPart, RepositoryStorage as _},
    },
};

/// The folder of the deleted files. It is in the repository's top directory, which restic does not list.
const HELD_FOLDER: &str = ".p2p-node-deleted";
/// How long a deleted file is held.
pub(super) const HOLD_SECONDS: u64 = 30 * 24 * 3600;

/// What each file counts in addition to its size, for its inode and its last block.
pub(super) const FILE_OVERHEAD_BYTES: u64 = 4096;

/// Keys and the configuration are never freed, because nothing can be read without them.
pub(super) fn never_expires(part: RepositoryPart) -> bool {
    matches!(part, RepositoryPart::Config | RepositoryPart::Keys)
}

/// Returns whether a prune must write such files before it can delete anything.
pub(super) fn is_bookkeeping(part: RepositoryPart) -> bool {
    matches!(part, RepositoryPart::Locks | RepositoryPart::Index)
}

/// A moment on the keeper's clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeeperTime {
    /// The node's running time in seconds.
    pub(super) running: u64,
    /// Unix milliseconds.
    pub(super) date: u64,
    /// One more than the number of times that the user has dismissed the alert about deletions. It is 0 for a file that
    /// a rewind has set aside, so that such a file raises no alert.
    pub(super) dismissals: u64,
}

impl KeeperTime {
    /// Returns whether a file that was deleted at this time has been held long enough. Both clocks must agree: the date
    /// may jump, and the directory may have been moved to a machine that has run for longer. A deletion date far in the
    /// future was wrong, and leaves the decision to the running time.
    pub(super) fn has_expired(&self, now: Self) -> bool {
        now.running.saturating_sub(self.running) >= HOLD_SECONDS && now.date.abs_diff(self.date) >= HOLD_SECONDS * 1000
    }
}

/// A file in the directory.
#[derive(Clone, Debug)]
pub(super) struct VaultFile {
    pub(super) file: RepositoryFile,
    path: PathBuf,
    pub(super) bytes: u64,
    /// Unix milliseconds.
    written: u64,
    /// `None` while the file is part of the repository.
    pub(super) deleted: Option<KeeperTime>,
}

impl VaultFile {
    /// Returns when the file was deleted, if it is to be freed.
    pub(super) fn awaits_freeing(&self) -> Option<KeeperTime> {
        if never_expires(self.file.part) { None } else { self.deleted }
    }

    fn bookkeeping_bytes(&self) -> u64 {
        if is_bookkeeping(self.file.part) { self.bytes + FILE_OVERHEAD_BYTES } else { 0 }
    }

    fn was_present(&self, date: u64) -> bool {
        self.written <= date && self.deleted.is_none_or(|deleted| deleted.date > date)
    }
}

/// The totals of a directory, held files included.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct VaultTally {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The number of files that [never expire](never_expires).
    pub(super) lasting_files: u64,
    /// What the [bookkeeping](is_bookkeeping) counts against the quota.
    pub(super) bookkeeping_bytes: u64,
    /// The bytes that await freeing.
    pub(super) held_bytes: u64,
    /// The part of `held_bytes` that the user has dismissed an alert about.
    dismissed_bytes: u64,
    pub(super) first_deletion: Option<KeeperTime>,
    /// When a file other than a lock was last written, in Unix milliseconds.
    pub(super) written: Option<u64>,
}

impl VaultTally {
    pub(super) fn of(files: &[VaultFile], now: KeeperTime) -> Self {
        let mut tally = Self::default();
        for file in files {
            tally.add(file, now);
        }
        tally
    }

    pub(super) fn add(&mut self, file: &VaultFile, now: KeeperTime) {
        self.files += 1;
        self.bytes += file.bytes;
        self.lasting_files += u64::from(never_expires(file.file.part));
        self.bookkeeping_bytes += file.bookkeeping_bytes();
        if file.file.part != RepositoryPart::Locks {
            self.written = self.written.max(Some(file.written));
        }
        if let Some(deleted) = file.awaits_freeing() {
            self.held_bytes += file.bytes;
            self.dismissed_bytes += if deleted.dismissals < now.dismissals { file.bytes } else { 0 };
            self.first_deletion = Some(self.first_deletion.map_or(deleted, |first| first.min(deleted)));
        }
    }

    /// Subtracts a file that was part of the repository.
    pub(super) fn subtract(&mut self, file: &VaultFile) {
        self.files = self.files.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(file.bytes);
        self.lasting_files = self.lasting_files.saturating_sub(never_expires(file.file.part).into());
        self.bookkeeping_bytes = self.bookkeeping_bytes.saturating_sub(file.bookkeeping_bytes());
    }

    /// Returns the bytes that count against the quota.
    pub(super) fn used_bytes(&self) -> u64 {
        self.bytes + self.files * FILE_OVERHEAD_BYTES
    }

    /// Returns whether a third of the bytes await freeing, not counting those that the user already knows of.
    pub(super) fn is_alarming(&self) -> bool {
        let recent = self.held_bytes - self.dismissed_bytes;
        recent > 0 && 3 * recent >= self.bytes.saturating_sub(self.dismissed_bytes)
    }
}

pub(super) struct Vault {
    pub(super) storage: DirectoryStorage,
    held: PathBuf,
}

impl Vault {
    pub(super) fn at(top: &Path) -> Self {
        Self { storage: DirectoryStorage::new(top.to_owned(), "friend"), held: top.join(HELD_FOLDER) }
    }

    fn describe(&self, file: RepositoryFile, path: PathBuf, deleted: Option<KeeperTime>) -> Result<Option<VaultFile>> {
        let found = fs::metadata(&path).and_then(|status| Ok((status.len(), status.modified()?)));
        Ok(self.storage.unless_absent(found)?.map(|(bytes, modified)| {
            let written = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            VaultFile { file, path, bytes, written, deleted }
        }))
    }

    /// Returns a file of the repository, if it exists.
    pub(super) fn find(&self, file: RepositoryFile) -> Result<Option<VaultFile>> {
        self.describe(file, self.storage.path(file), None)
    }

    /// Returns the files of the repository, and the held ones.
    pub(super) fn scan(&self) -> Result<Vec<VaultFile>> {
        let mut files = Vec::from_iter(self.find(RepositoryFile::config())?);
        for part in RepositoryPart::FOLDERS {
            for (id, _) in self.storage.list(part)? {
                files.extend(self.find(part.file(id))?);
            }
        }
        for entry in self.storage.unless_absent(fs::read_dir(&self.held))?.into_iter().flatten() {
            let entry = self.done(entry)?;
            if let Some((file, deleted)) = entry.file_name().to_str().and_then(parse_held_name) {
                files.extend(self.describe(file, entry.path(), Some(deleted))?);
            }
        }
        Ok(files)
    }

    /// Takes a file out of the repository, or gives a held file another time. Returns the file as it is afterwards.
    pub(super) fn hold(&self, found: &VaultFile, deleted: KeeperTime) -> Result<VaultFile> {
        let KeeperTime { running, date, dismissals } = deleted;
        let RepositoryFile { part, id } = found.file;
        // The random part keeps a second deletion of the same name from replacing the first.
        let unique = rand::random::<u32>();
        let name = format!("{}.{}.{running}.{date}.{dismissals}.{unique:x}", part.name(), id.to_hex().as_str());
        let path = self.held.join(name);
        self.done(self.storage.make_folder(&self.held).and_then(|()| move_file(&found.path, &path)))?;
        Ok(VaultFile { path, deleted: Some(deleted), ..found.clone() })
    }

    /// Deletes a file for good.
    pub(super) fn free(&self, found: &VaultFile) -> Result<()> {
        self.done(if_found(fs::remove_file(&found.path))).map(drop)
    }

    /// Fails unless this directory has all the `files` of another, and gives the copies their original mtimes.
    pub(super) fn check_copy_of(&self, files: &[VaultFile], incomplete: BackupError) -> Result<()> {
        let copies = BTreeMap::from_iter(self.scan()?.into_iter().map(|copy| ((copy.file, copy.deleted), copy)));
        for found in files.iter().filter(|found| found.file.part != RepositoryPart::Locks) {
            let Some(copy) = copies.get(&(found.file, found.deleted)).filter(|copy| copy.bytes == found.bytes) else {
                return Err(incomplete);
            };
            if copy.written != found.written {
                let written = UNIX_EPOCH + Duration::from_millis(found.written);
                self.done(fs::File::open(&copy.path).and_then(|copy| copy.set_modified(written)))?;
            }
        }
        Ok(())
    }

    /// Deletes the repository and the held files. Anything else in the directory stays.
    pub(super) fn destroy(&self) -> Result<()> {
        for found in self.scan()? {
            self.free(&found)?;
        }
        self.storage.tidy();
        let _stays_unless_empty = fs::remove_dir(&self.held);
        self.storage.remove_empty_folders();
        Ok(())
    }

    fn done<T>(&self, outcome: io::Result<T>) -> Result<T> {
        outcome.map_err(|why| self.storage.error(&why))
    }
}

fn parse_held_name(name: &str) -> Option<(RepositoryFile, KeeperTime)> {
    let [part, id, running, date, dismissals, _] = Vec::from_iter(name.split('.')).try_into().ok()?;
    let part = RepositoryPart::FOLDERS.into_iter().chain([RepositoryPart::Config]).find(|it| it.name() == part)?;
    let deleted =
        KeeperTime { running: running.parse().ok()?, date: date.parse().ok()?, dismissals: dismissals.parse().ok()? };
    Some((part.file(id.parse().ok()?), deleted))
}
