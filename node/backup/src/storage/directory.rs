//! Stores a repository in a local directory, on a disk that may be unplugged at any moment.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_platform::{self as platform, sync_directory};
use p2p_node_util::io_reason::reason;
use rustic_core::Id;
use tempfile::{Builder, NamedTempFile};

use super::files::{RepositoryFile, RepositoryPart, RepositoryStorage, probe};
use crate::error::{BackupError, Result};

/// The entries, other than hidden ones, that the root of an otherwise empty disk may contain.
const SYSTEM_ENTRIES: [&str; 4] = ["lost+found", "System Volume Information", "$RECYCLE.BIN", "@eaDir"];
/// The filler file that reserves space for a prune. It is in the repository's top directory, which restic does not
/// list.
const RESERVE_FILE: &str = ".p2p-node-reserve";
/// Minimum reserved space: enough for a few small files on a disk with large clusters.
const MIN_RESERVE_BYTES: u64 = 1 << 20;

pub(crate) struct DirectoryStorage {
    top: PathBuf,
    /// The name prefix of temporary files. They are in the repository's top directory, which restic does not list.
    temporary: String,
    /// Whether the disk can be unplugged. If not, a repository that is absent has been deleted.
    pub(crate) is_removable: bool,
}

impl DirectoryStorage {
    pub(crate) fn new(top: PathBuf, writer: &str) -> Self {
        Self { top, temporary: format!(".p2p-node-{writer}-"), is_removable: true }
    }

    pub(crate) fn path(&self, file: RepositoryFile) -> PathBuf {
        let id = file.id.to_hex();
        let folder = self.top.join(file.part.name());
        match file.part {
            RepositoryPart::Config => folder,
            RepositoryPart::Data => folder.join(&id.as_str()[..2]).join(id.as_str()),
            _ => folder.join(id.as_str()),
        }
    }

    /// Returns whether the repository's disk is mounted. A repository has a `keys` directory from its creation, whereas
    /// an empty mount point does not.
    fn is_present(&self) -> bool {
        self.top.join(RepositoryPart::Keys.name()).is_dir() || self.path(RepositoryFile::config()).is_file()
    }

    pub(crate) fn error(&self, why: &io::Error) -> BackupError {
        let target = self.top.display().to_string();
        match why.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => BackupError::Full { target, why: reason(why) },
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                BackupError::Refused { target, why: reason(why) }
            }
            _ if self.is_present() => BackupError::Unreachable { target, why: reason(why) },
            _ if self.is_removable => BackupError::NotPluggedIn(target),
            _ => BackupError::NoRepository(target),
        }
    }

    /// Turns the absence of a file or folder into `None`, unless the whole disk is gone.
    pub(crate) fn unless_absent<T>(&self, outcome: io::Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(why) if why.kind() == ErrorKind::NotFound && self.is_present() => Ok(None),
            outcome => outcome.map(Some).map_err(|why| self.error(&why)),
        }
    }

    /// Creates a directory inside the repository. Fails if the repository itself is absent.
    pub(crate) fn make_folder(&self, folder: &Path) -> io::Result<()> {
        if folder.is_dir() {
            return Ok(());
        }
        if folder == self.top || !self.is_present() {
            return Err(ErrorKind::NotFound.into());
        }
        let above = folder.parent().ok_or(ErrorKind::NotFound)?;
        self.make_folder(above)?;
        make_directory(folder)
    }

    /// Creates the temporary file that is to become `file`. It is deleted when it is dropped.
    pub(crate) fn begin(&self, file: RepositoryFile) -> Result<NamedTempFile> {
        let create = || Builder::new().prefix(&self.temporary).make_in(&self.top, |path| File::create_new(path));
        // The folder comes first, because that fails on an empty mount point.
        self.make_folder_of(file).and_then(|()| create()).map_err(|why| self.error(&why))
    }

    /// Durably renames a file that is already synced to `file`.
    pub(crate) fn move_in(&self, from: &Path, file: RepositoryFile) -> io::Result<()> {
        self.make_folder_of(file)?;
        move_file(from, &self.path(file))
    }

    fn make_folder_of(&self, file: RepositoryFile) -> io::Result<()> {
        self.make_folder(self.path(file).parent().ok_or(ErrorKind::NotFound)?)
    }

    fn fill(&self, temporary: NamedTempFile, file: RepositoryFile, pieces: &[Bytes]) -> io::Result<()> {
        let (output, path) = temporary.into_parts();
        let mut output = io::BufWriter::with_capacity(256 << 10, output);
        pieces.iter().try_for_each(|piece| output.write_all(piece))?;
        platform::sync_file(&output.into_inner()?)?;
        self.move_in(&path, file)
    }

    /// Removes the repository's folders, as far as they are empty.
    pub(crate) fn remove_empty_folders(&self) {
        let packs = fs::read_dir(self.top.join(RepositoryPart::Data.name())).into_iter().flatten().flatten();
        let folders = RepositoryPart::FOLDERS.map(|folder| self.top.join(folder.name()));
        for folder in packs.map(|entry| entry.path()).chain(folders) {
            let _stays_unless_empty = fs::remove_dir(folder);
        }
    }
}

/// Renames a file, and syncs the directory that it is in afterwards.
pub(crate) fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    platform::retry_while_open(|| fs::rename(from, to))?;
    sync_folder(to.parent().unwrap_or(to))
}

fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(why) if why.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| sync_folder(path.parent().unwrap_or(path))),
    }
}

/// Syncs a directory, ignoring the errors of network shares, which do not support that.
fn sync_folder(path: &Path) -> io::Result<()> {
    match sync_directory(path) {
        Err(why) if platform::is_unsupported(&why) || why.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

fn list_into(folder: &Path, has_subfolders: bool, files: &mut Vec<(Id, u32)>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
        match (entry.metadata(), id) {
            // Other programs' lock files may disappear during the listing.
            (Err(why), _) if why.kind() == ErrorKind::NotFound => {}
            // List a file with a bad inode anyway. Reading it reports the error, and the other files are still listed.
            (Err(_), Some(id)) => files.push((id, 0)),
            (Ok(status), Some(id)) => files.push((id, u32::try_from(status.len()).unwrap_or(u32::MAX))),
            (status, None) => {
                if has_subfolders && status?.is_dir() {
                    list_into(&entry.path(), false, files)?;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether a failed read shows that the file itself is bad. A lack of memory or descriptors, a timeout or
/// another program's lock does not, and a file that counts as damaged may be deleted.
fn is_damage(why: &io::Error) -> bool {
    platform::is_media_error(why) || platform::is_corrupt(why) || why.kind() == ErrorKind::IsADirectory
}

fn read_range(path: &Path, range: Range<u32>) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(range.start.into()))?;
    let mut bytes = Vec::with_capacity(range.len());
    file.take(range.len() as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Writes a filler file. Its bytes are random, because zeros take no space on a compressing file system.
fn write_filler(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    let mut block = vec![0_u8; 64 << 10];
    for _ in 0..bytes.div_ceil(block.len() as u64) {
        rand::fill(&mut block[..]);
        file.write_all(&block)?;
    }
    platform::sync_file(&file)
}

impl RepositoryStorage for DirectoryStorage {
    fn create(&self) -> Result<()> {
        let failed = |why: io::Error| self.error(&why);
        // Do not create parent directories: a missing parent is most likely the mount point of an unplugged disk.
        make_directory(&self.top).map_err(failed)?;
        for entry in fs::read_dir(&self.top).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
            let is_own = RepositoryPart::FOLDERS.iter().any(|folder| folder.name() == name);
            if !is_own && !name.starts_with('.') && !SYSTEM_ENTRIES.contains(&&*name) {
                return Err(BackupError::NotEmpty(self.top.display().to_string()));
            }
        }
        RepositoryPart::FOLDERS.iter().try_for_each(|it| make_directory(&self.top.join(it.name()))).map_err(failed)
    }

    fn list(&self, folder: RepositoryPart) -> Result<Vec<(Id, u32)>> {
        let path = self.top.join(folder.name());
        let mut files = Vec::new();
        // A copy of a repository may lack its empty folders.
        if self.unless_absent(fs::metadata(&path))?.is_some() {
            list_into(&path, folder == RepositoryPart::Data, &mut files).map_err(|why| self.error(&why))?;
        }
        Ok(files)
    }

    fn read(&self, file: RepositoryFile, range: Option<Range<u32>>) -> Result<Option<Bytes>> {
        let path = self.path(file);
        let read = match range {
            Some(range) => read_range(&path, range),
            None => fs::read(&path),
        };
        match read {
            Err(why) if why.kind() == ErrorKind::NotFound && file.part == RepositoryPart::Config => Ok(None),
            Err(why) if why.kind() == ErrorKind::PermissionDenied => {
                // The directory above it may be the one that is closed.
                let status = path.ancestors().find_map(|path| platform::status(path).ok());
                let owner = if cfg!(unix) { status.map(|status| status.owner.0) } else { None };
                let target = self.top.display().to_string();
                Err(BackupError::Forbidden { target, file: file.to_string(), why: reason(&why), owner })
            }
            Err(why) if is_damage(&why) && probe(self, file, |it| fs::read(self.path(it)).is_ok()) => {
                let target = self.top.display().to_string();
                Err(BackupError::BadFile { target, file: file.to_string(), why: reason(&why) })
            }
            read => Ok(self.unless_absent(read)?.map(Bytes::from)),
        }
    }

    fn write(&self, file: RepositoryFile, pieces: Vec<Bytes>) -> Result<()> {
        self.fill(self.begin(file)?, file, &pieces).map_err(|why| self.error(&why))
    }

    fn remove(&self, file: RepositoryFile) -> Result<()> {
        let path = self.path(file);
        // Sync the directory, because an index file must be durably deleted before its packs are.
        let removed = fs::remove_file(&path).and_then(|()| sync_folder(path.parent().unwrap_or(&path)));
        self.unless_absent(removed).map(drop)
    }

    fn keep_reserve(&self) -> Result<()> {
        let index_bytes: u64 = self.list(RepositoryPart::Index)?.iter().map(|(_, size)| u64::from(*size)).sum();
        // The index may double before the next call. Rounding up avoids rewriting the file on every run.
        let wanted = MIN_RESERVE_BYTES.max(2 * index_bytes).next_power_of_two();
        let path = self.top.join(RESERVE_FILE);
        if fs::metadata(&path).is_ok_and(|found| found.len() >= wanted) {
            return Ok(());
        }
        self.release_reserve()?;
        write_filler(&path, wanted).map_err(|why| self.error(&why))
    }

    fn release_reserve(&self) -> Result<()> {
        // Some file systems free the space only once the deletion is synced to disk.
        let removed = fs::remove_file(self.top.join(RESERVE_FILE)).and_then(|()| sync_folder(&self.top));
        self.unless_absent(removed).map(drop)
    }

    fn tidy(&self) {
        for entry in fs::read_dir(&self.top).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&self.temporary) {
                let _stays_until_next_time = fs::remove_file(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_to_an_empty_mount_point() -> Result<()> {
        let disk = tempfile::tempdir().expect("a directory");
        let storage = DirectoryStorage::new(disk.path().to_owned(), "nas");
        let pack = RepositoryPart::Data.file_for(b"pack");
        let write = || storage.write(pack, vec![Bytes::from_static(b"pack")]);
        assert!(matches!(write(), Err(BackupError::NotPluggedIn(_))));
        assert!(matches!(storage.list(RepositoryPart::Snapshots), Err(BackupError::NotPluggedIn(_))));
        assert_eq!(fs::read_dir(disk.path()).expect("it is there").count(), 0);

        storage.create()?;
        write()?;
        assert_eq!(storage.list(RepositoryPart::Data)?, [(pack.id, 4)]);
        assert_eq!(storage.read(pack, Some(2..9))?.as_deref(), Some(&b"ck"[..]));
        Ok(())
    }
}
