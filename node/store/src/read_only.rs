//! Opens a data directory on an unwritable disk. Segments are read in place. The index is copied to another file
//! system, because sled writes whenever it is opened.
//!
//! Recovery only rewrites segment bytes that already exist, so its writes are ignored. New records are refused. The
//! next start on a writable disk finds the directory unchanged.

use std::{
    fs,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use p2p_node_platform::{create_new_private_directory, if_found, private_file_options};

use super::{
    StoreError,
    disk::{Disk, DiskFile, SystemDisk},
    health::DiskSpace,
    index::Index,
};

/// Space to leave free for other programs on the file system that holds the copy.
const SPARE_BYTES: u64 = 32 * 1024 * 1024;

/// A disk that leaves the data directory untouched and redirects the index to a temporary copy.
#[derive(Debug)]
pub(super) struct ReadOnlyDisk {
    root: PathBuf,
    /// Temporary stand-in for the data directory, holding only the index directories.
    copy: PathBuf,
}

impl ReadOnlyDisk {
    /// Copies the index of `root` to the first temporary directory with enough space.
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        let index = root.join("index");
        // An unreadable index is rebuilt from the segments instead, at a similar size.
        let bytes = size(&index).unwrap_or_default();
        let mut errors = String::new();
        for temp_dir in TEMP_DIRS {
            // The name is unique, because the previous copy may still be in use.
            let name = format!("{}{:08x}", prefix(root), rand::random::<u32>());
            let disk = Self { root: root.to_owned(), copy: temp_dir().join(name) };
            match disk.copy_index(&index, bytes) {
                Ok(()) => {
                    tracing::info!(copy = %disk.copy.display(), bytes, "using a temporary copy of the index because the disk is not writable");
                    return Ok(disk);
                }
                Err(error) => errors.push_str(&format!("; {}: {error}", disk.copy.display())),
            }
        }
        Err(io::Error::other(format!("the index needs {bytes} bytes on another disk{errors}")))
    }

    fn copy_index(&self, index: &Path, bytes: u64) -> io::Result<()> {
        create_new_private_directory(&self.copy)?;
        if SystemDisk.space(&self.copy)?.free_bytes < bytes + SPARE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if index.exists()
            && let Err(error) = copy(index, &self.copy.join("index"))
        {
            tracing::warn!(%error, "cannot copy the index; rebuilding it from the data files");
            remove(&self.copy.join("index"))?;
        }
        Ok(())
    }

    /// Maps an index path into the copy. Returns `None` for other paths.
    fn redirect(&self, path: &Path) -> Option<PathBuf> {
        let inside = path.strip_prefix(&self.root).ok()?;
        inside.to_str().is_some_and(|inside| inside.starts_with("index")).then(|| self.copy.join(inside))
    }
}

impl Drop for ReadOnlyDisk {
    fn drop(&mut self) {
        // The next start removes any leftover.
        let _ = remove(&self.copy);
    }
}

/// Deletes index copies of `root` left by killed processes. The caller holds the directory's lock.
pub(super) fn remove_stale_copies(root: &Path) {
    let prefix = prefix(root);
    for temp_dir in TEMP_DIRS {
        let Ok(found) = fs::read_dir(temp_dir()) else { continue };
        let stale = found.flatten().filter(|found| found.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
        for copy in stale {
            if let Err(error) = remove(&copy.path()) {
                tracing::debug!(copy = %copy.path().display(), %error, "an old copy of the index cannot be removed");
            }
        }
    }
}

/// Candidate directories for the copy. The memory-backed one is the last resort.
const TEMP_DIRS: [fn() -> PathBuf; 2] = [std::env::temp_dir, || "/dev/shm".into()];

/// Returns the name prefix of the index copies of `root`.
fn prefix(root: &Path) -> String {
    format!("p2p-node-index-{}-", &blake3::hash(root.as_os_str().as_encoded_bytes()).to_hex()[..16])
}

fn remove(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_dir_all(directory)).map(drop)
}

fn size(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for found in fs::read_dir(directory)? {
        let found = found?;
        bytes += if found.file_type()?.is_dir() { size(&found.path())? } else { found.metadata()?.len() };
    }
    Ok(bytes)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create_new_private_directory(to)?;
    for found in fs::read_dir(from)? {
        let found = found?;
        let to = to.join(found.file_name());
        if found.file_type()?.is_dir() {
            copy(&found.path(), &to)?;
        } else {
            let mut file = private_file_options().write(true).create_new(true).open(&to)?;
            io::copy(&mut fs::File::open(found.path())?, &mut file)?;
        }
    }
    Ok(())
}

impl Disk for ReadOnlyDisk {
    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile(None)))
    }

    fn open(&self, path: &Path, _: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile(Some(SystemDisk.open(path, false)?))))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        SystemDisk.list(directory)
    }

    fn exists(&self, path: &Path) -> bool {
        self.redirect(path).as_deref().unwrap_or(path).exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match (self.redirect(from), self.redirect(to)) {
            (Some(from), Some(to)) => SystemDisk.rename(&from, &to),
            _ => Ok(()),
        }
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        self.redirect(path).map_or(Ok(()), |copied| SystemDisk.make_directory(&copied))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.redirect(path).map_or(Ok(()), |copied| SystemDisk.remove_directory(&copied))
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        SystemDisk.space(directory)
    }

    fn drop_cache(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn open_index(&self, directory: &Path) -> Result<Arc<dyn Index>, StoreError> {
        SystemDisk.open_index(self.redirect(directory).as_deref().unwrap_or(directory))
    }

    fn read_only(&self, root: &Path) -> io::Result<Arc<dyn Disk>> {
        SystemDisk.read_only(root)
    }
}

/// An existing file that ignores overwrites and refuses appends. `None` stands in for a newly created file, such as an
/// empty segment, and discards all writes.
#[derive(Debug)]
struct ReadOnlyFile(Option<Arc<dyn DiskFile>>);

impl DiskFile for ReadOnlyFile {
    fn length(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), |file| file.length())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?.read_at(bytes, offset)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let Some(file) = &self.0 else { return Ok(()) };
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        // An append must fail, because the record could not be read back.
        if offset + bytes as u64 > file.length()? { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
