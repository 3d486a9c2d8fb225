//! The data directory: what is in it, its lock, its format version.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use super::{
    StoreError,
    disk::{Disk as _, SystemDisk},
    health::Blocked,
    log::failed,
};

/// The format that this version writes. Each format has a fixture in `tests/fixtures`.
pub const FORMAT: u32 = 2;
/// What the file `format` says while segments of both formats exist. It is no number, so that versions that cannot finish
/// the conversion refuse the directory.
const CONVERTING: &str = "1 to 2";

/// The paths, and the lock that is held while this lives.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) root: PathBuf,
    pub(super) segments: PathBuf,
    /// All or a part of the directory had format 1 when it was opened.
    pub(super) is_format_1: bool,
    lock: File,
}

/// The lock is of the open file, which a process that is being started by another thread shares for a moment: closing it
/// here would not be the end of it.
impl Drop for Layout {
    fn drop(&mut self) {
        // If that fails, it ends with the file.
        let _ = self.lock.unlock();
    }
}

impl Layout {
    /// Takes the lock, checks the format, makes what is missing.
    pub(super) fn open(root: &Path) -> Result<Self, StoreError> {
        make_directory(root)?;
        let lock_path = root.join("lock");
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false).mode(0o600);
        // One that is there can be locked where nothing can be written.
        let opened = options.open(&lock_path).or_else(|error| File::open(&lock_path).map_err(|_| error));
        let lock = opened.map_err(|e| failed("opening", &lock_path, e))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(StoreError::Locked(root.to_owned())),
            Err(TryLockError::Error(error)) => return Err(failed("locking", &lock_path, error)),
        }
        let is_format_1 = read_format(root)? == 1;
        let layout = Self { root: root.to_owned(), segments: root.join("segments"), is_format_1, lock };
        match layout.tidy() {
            // A disk that takes no writes can be read all the same.
            Err(error) if is_disks(&error) && layout.segments.is_dir() => {
                tracing::debug!(%error, "the data directory stays as it was left");
                Ok(layout)
            }
            tidied => tidied.map(|()| layout),
        }
    }

    /// Notes that the conversion from format 1 has begun.
    pub(super) fn mark_converting(&self) -> Result<(), StoreError> {
        replace(&self.root, "format", &format!("{CONVERTING}\n"))
    }

    /// Notes that it is complete.
    pub(super) fn mark_converted(&self) -> Result<(), StoreError> {
        replace(&self.root, "format", &format!("{FORMAT}\n"))
    }

    fn tidy(&self) -> Result<(), StoreError> {
        // What is in `tmp` belonged to a run that is over.
        let tmp = self.root.join("tmp");
        if tmp.exists() {
            fs::remove_dir_all(&tmp).map_err(|e| failed("removing", &tmp, e))?;
        }
        for directory in [&self.segments, &self.root.join("quarantine"), &tmp] {
            make_directory(directory)?;
        }
        sync(&self.root)
    }
}

/// Whether the disk is why something was not written.
fn is_disks(error: &StoreError) -> bool {
    Blocked::of(error).is_some()
}

/// Returns the format of the directory; a new one gets this version's.
fn read_format(root: &Path) -> Result<u32, StoreError> {
    let path = root.join("format");
    match fs::read_to_string(&path) {
        Ok(text) if text.trim() == CONVERTING => Ok(1),
        Ok(text) => match text.trim().parse::<u32>() {
            Ok(found) if found > FORMAT => Err(StoreError::TooNew { found, known: FORMAT }),
            Ok(found @ 1..) => Ok(found),
            _ => {
                let reason = io::Error::new(io::ErrorKind::InvalidData, "it holds no format version");
                Err(failed("reading", &path, reason))
            }
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            replace(root, "format", &format!("{FORMAT}\n")).map(|()| FORMAT)
        }
        Err(error) => Err(failed("reading", &path, error)),
    }
}

/// Puts `text` into the file `name`, all of it or none.
fn replace(root: &Path, name: &str, text: &str) -> Result<(), StoreError> {
    let path = root.join(name);
    let partial = root.join(format!("{name}.new"));
    let write = || {
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&partial, &path)
    };
    write().map_err(|e| failed("writing", &path, e))?;
    sync(root)
}

fn sync(directory: &Path) -> Result<(), StoreError> {
    SystemDisk.sync_directory(directory).map_err(|e| failed("syncing", directory, e))
}

fn make_directory(path: &Path) -> Result<(), StoreError> {
    SystemDisk.make_directory(path).map_err(|e| failed("making", path, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_ends_with_it_though_a_process_that_starts_has_its_file_still() {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let layout = Layout::open(directory.path()).expect("it opens");
        assert!(matches!(Layout::open(directory.path()), Err(StoreError::Locked(_))));
        // As a child has it between its fork and its exec.
        let inherited = layout.lock.try_clone().expect("it is duplicated");
        drop(layout);
        Layout::open(directory.path()).expect("nobody has it open");
        drop(inherited);
    }
}
