//! Layout, lock and format version of the data directory.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use super::{
    StoreError,
    convert::ConversionCopy,
    disk::{Disk as _, SystemDisk},
    health::WriteFault,
    log::io_error,
};

/// The newest format. Each format has a fixture in `tests/fixtures`.
pub const FORMAT: u32 = 5;
/// Content of the `format` file during the conversion from format 1. It is not a number, so versions that cannot finish
/// the conversion refuse the directory.
const CONVERTING: &str = "1 to 2";

/// Paths of the data directory. Holds the directory's lock until dropped.
#[derive(Debug)]
pub(super) struct StoreLayout {
    pub(super) root: PathBuf,
    pub(super) segments: PathBuf,
    /// Whether any part of the directory had format 1 when it was opened.
    pub(super) is_format_1: bool,
    lock: File,
    /// Set if the directory is a temporary copy, which must last as long as the store.
    pub(super) copy: Option<Box<ConversionCopy>>,
}

/// Unlocks explicitly. Closing is not enough, because a child forked by another thread briefly shares the file.
impl Drop for StoreLayout {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.lock.unlock();
    }
}

impl StoreLayout {
    /// Takes the lock, checks the format and creates missing directories.
    pub(super) fn open(root: &Path) -> Result<Self, StoreError> {
        make_directory(root)?;
        let lock_path = root.join("lock");
        let mut options = p2p_node_platform::private_file_options();
        let options = options.read(true).write(true).create(true).truncate(false);
        // An existing lock file can be locked even on a read-only disk.
        let opened = options.open(&lock_path).or_else(|error| File::open(&lock_path).map_err(|_| error));
        let lock = opened.map_err(|e| io_error("opening", &lock_path, e))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(StoreError::Locked(root.to_owned())),
            Err(TryLockError::Error(error)) => return Err(io_error("locking", &lock_path, error)),
        }
        let format = read_format(root)?;
        if format.is_none() {
            replace(root, "format", &format!("{FORMAT}\n"))?;
        }
        let is_format_1 = format == Some(1);
        let layout = Self { root: root.to_owned(), segments: root.join("segments"), is_format_1, lock, copy: None };
        match layout.prepare() {
            // An unwritable disk can still serve reads.
            Err(error) if WriteFault::from_store_error(&error).is_some() && layout.segments.is_dir() => {
                tracing::debug!(%error, "cannot clean up the data directory");
                Ok(layout)
            }
            tidied => tidied.map(|()| layout),
        }
    }

    /// Records that the conversion from format 1 has started.
    pub(super) fn mark_converting(&self) -> Result<(), StoreError> {
        replace(&self.root, "format", &format!("{CONVERTING}\n"))
    }

    /// Records that the directory has format 2.
    pub(super) fn mark_converted(&self) -> Result<(), StoreError> {
        replace(&self.root, "format", "2\n")
    }

    fn prepare(&self) -> Result<(), StoreError> {
        // Files in `tmp` are leftovers of an earlier run.
        let tmp = self.root.join("tmp");
        if tmp.exists() {
            fs::remove_dir_all(&tmp).map_err(|e| io_error("removing", &tmp, e))?;
        }
        for directory in [&self.segments, &self.root.join("quarantine"), &tmp] {
            make_directory(directory)?;
        }
        sync(&self.root)
    }
}

/// Writes the newest format number to the `format` file, in place if possible: changing one byte is atomic, and needs
/// no free block or inode.
pub(super) fn mark_current(root: &Path) -> Result<(), StoreError> {
    let text = format!("{FORMAT}\n");
    let overwrite = || {
        let mut file = OpenOptions::new().write(true).open(root.join("format"))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    overwrite().or_else(|_| replace(root, "format", &text)).map_err(|error| {
        match WriteFault::from_store_error(&error) {
            Some(fault) => fault.to_error(0),
            None => error,
        }
    })
}

/// Returns the directory's format, or `None` if it is new.
pub(super) fn read_format(root: &Path) -> Result<Option<u32>, StoreError> {
    let path = root.join("format");
    match fs::read_to_string(&path) {
        Ok(text) if text.trim() == CONVERTING => Ok(Some(1)),
        Ok(text) => match text.trim().parse::<u32>() {
            Ok(found) if found > FORMAT => Err(StoreError::TooNew { found, known: FORMAT }),
            Ok(found @ 1..) => Ok(Some(found)),
            _ => {
                let reason = io::Error::new(io::ErrorKind::InvalidData, "it does not contain a format version");
                Err(io_error("reading", &path, reason))
            }
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("reading", &path, error)),
    }
}

/// Atomically replaces the file `name` with `text`.
fn replace(root: &Path, name: &str, text: &str) -> Result<(), StoreError> {
    let path = root.join(name);
    let partial = root.join(format!("{name}.new"));
    let write = || {
        let mut options = p2p_node_platform::private_file_options();
        let mut file = options.write(true).create(true).truncate(true).open(&partial)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        SystemDisk.rename(&partial, &path)
    };
    write().map_err(|e| io_error("writing", &path, e))?;
    sync(root)
}

fn sync(directory: &Path) -> Result<(), StoreError> {
    SystemDisk.sync_directory(directory).map_err(|e| io_error("syncing", directory, e))
}

fn make_directory(path: &Path) -> Result<(), StoreError> {
    SystemDisk.make_directory(path).map_err(|e| io_error("creating", path, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_releases_the_lock_although_a_child_shares_the_file() {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let layout = StoreLayout::open(directory.path()).expect("it opens");
        assert!(matches!(StoreLayout::open(directory.path()), Err(StoreError::Locked(_))));
        // The clone mimics a child process between fork and exec.
        let inherited = layout.lock.try_clone().expect("it is duplicated");
        drop(layout);
        StoreLayout::open(directory.path()).expect("the lock is free");
        drop(inherited);
    }
}
