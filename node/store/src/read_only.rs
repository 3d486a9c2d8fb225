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

/// A private directory on another file system, which is deleted when dropped.
#[derive(Debug)]
pub(super) struct TemporaryCopy(PathBuf);

impl TemporaryCopy {
    /// Has `fill` copy about `bytes` of the data directory `root` into the first temporary directory with enough space.
    pub(super) fn new(root: &Path, bytes: u64, fill: impl Fn(&Path) -> io::Result<()>) -> io::Result<Self> {
        let mut errors = String::new();
        for temp_dir in TEMP_DIRS {
            // The name is unique, because the previous copy may still be in use.
            let copy = Self(temp_dir().join(format!("{}{:08x}", prefix(root), rand::random::<u32>())));
            match copy.create(bytes).and_then(|()| fill(&copy.0)) {
                Ok(()) => return Ok(copy),
                Err(error) => errors.push_str(&format!("; {}: {error}", copy.0.display())),
            }
        }
        Err(io::Error::other(format!("a temporary copy needs {bytes} bytes on another disk{errors}")))
    }

    fn create(&self, bytes: u64) -> io::Result<()> {
        create_new_private_directory(&self.0)?;
        if SystemDisk.space(&self.0)?.free_bytes < bytes + SPARE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryCopy {
    fn drop(&mut self) {
        // The next start removes any leftover.
        let _ = remove(&self.0);
    }
}

/// A disk that leaves the data directory untouched and redirects the index to a temporary copy.
#[derive(Debug)]
pub(super) struct ReadOnlyDisk {
    root: PathBuf,
    /// Temporary stand-in for the data directory, holding only the index directories.
    copy: TemporaryCopy,
}

impl ReadOnlyDisk {
    /// Copies the index of `root` to the first temporary directory with enough space.
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        let index = root.join("index");
        // An unreadable index is rebuilt from the segments instead, at a similar size.
        let bytes = size(&index).unwrap_or_default();
        let copy = TemporaryCopy::new(root, bytes, |into| {
            if index.exists()
                && let Err(error) = copy(&index, &into.join("index"))
            {
                tracing::warn!(%error, "cannot copy the index; rebuilding it from the data files");
                remove(&into.join("index"))?;
            }
            Ok(())
        })?;
        tracing::info!(
            copy = %copy.0.display(), bytes,
            "using a temporary copy of the index because the disk is not writable"
        );
        Ok(Self { root: root.to_owned(), copy })
    }

    /// Maps an index path into the copy. Returns `None` for other paths.
    fn redirect(&self, path: &Path) -> Option<PathBuf> {
        let inside = path.strip_prefix(&self.root).ok()?;
        inside.to_str().is_some_and(|inside| inside.starts_with("index")).then(|| self.copy.0.join(inside))
    }
}

/// Deletes the temporary copies of `root` left by killed processes. The caller holds the directory's lock.
pub(super) fn remove_stale_copies(root: &Path) {
    let prefix = prefix(root);
    for temp_dir in TEMP_DIRS {
        let Ok(found) = fs::read_dir(temp_dir()) else { continue };
        let stale = found.flatten().filter(|found| found.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
        for copy in stale {
            // A copy of the whole directory has its own copy of the index.
            remove_stale_copies(&copy.path());
            if let Err(error) = remove(&copy.path()) {
                tracing::debug!(copy = %copy.path().display(), %error, "an old temporary copy cannot be removed");
            }
        }
    }
}

/// Candidate directories for the copy. The memory-backed one is the last resort.
const TEMP_DIRS: [fn() -> PathBuf; 2] = [std::env::temp_dir, || "/dev/shm".into()];

/// Returns the name prefix of the temporary copies of `root`.
fn prefix(root: &Path) -> String {
    format!("p2p-node-index-{}-", &blake3::hash(root.as_os_str().as_encoded_bytes()).to_hex()[..16])
}

fn remove(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_dir_all(directory)).map(drop)
}

pub(super) fn size(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for found in fs::read_dir(directory)? {
        let found = found?;
        bytes += if found.file_type()?.is_dir() { size(&found.path())? } else { found.metadata()?.len() };
    }
    Ok(bytes)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create_new_private_directory(to)?;
    copy_into(from, to)
}

/// Copies the files and directories in `from`. A socket that a killed daemon has left is skipped.
pub(super) fn copy_into(from: &Path, to: &Path) -> io::Result<()> {
    for found in fs::read_dir(from)? {
        let found = found?;
        let to = to.join(found.file_name());
        let kind = fs::metadata(found.path())?.file_type();
        if kind.is_dir() {
            copy(&found.path(), &to)?;
        } else if kind.is_file() {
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
