//! Permissions and times of exported files, from the DAG's metadata or the caller's umask.

use p2p_protocol::dag::FileMetadata;
use rustix::{
    fs::{AtFlags, Mode, RawMode},
    io::Errno,
};

use super::durable::is_unsupported;

/// The modes of new files and directories.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct ModePolicy {
    /// The caller's umask. `None` means this process's umask, which the OS applies.
    pub(super) umask: Option<u32>,
}

impl ModePolicy {
    /// Returns the mode to create a file with: never open to more users than the final mode, and never world-writable.
    pub(super) fn initial_file_mode(self, metadata: &FileMetadata) -> Mode {
        self.initial_mode(metadata.mode.unwrap_or(0o666) & 0o664 | 0o600)
    }

    /// Returns the mode to create a directory with.
    pub(super) fn initial_dir_mode(self, metadata: &FileMetadata) -> Mode {
        self.initial_mode(metadata.mode.unwrap_or(0o777) & 0o775 | 0o700)
    }

    fn initial_mode(self, mode: u32) -> Mode {
        raw(mode & !(self.umask.unwrap_or(0) & 0o077))
    }

    /// Returns the mode of a finished file, or `None` to keep the initial mode.
    pub(super) fn final_file_mode(self, metadata: &FileMetadata) -> Option<Mode> {
        self.final_mode(metadata, 0o666)
    }

    /// Returns the mode of a finished directory, or `None` to keep the initial mode.
    pub(super) fn final_dir_mode(self, metadata: &FileMetadata) -> Option<Mode> {
        self.final_mode(metadata, 0o777)
    }

    fn final_mode(self, metadata: &FileMetadata, all: u32) -> Option<Mode> {
        // The set-user-id, set-group-id and sticky bits are dropped.
        metadata.mode.map(|mode| mode & 0o777).or_else(|| Some(all & !self.umask?)).map(raw)
    }
}

#[allow(clippy::cast_possible_truncation, clippy::unnecessary_cast)]
fn raw(mode: u32) -> Mode {
    Mode::from_raw_mode(mode as RawMode)
}

/// Sets the mode of a file or directory, and its modification time if the DAG has one.
pub(super) fn restore(
    file: impl rustix::fd::AsFd,
    mode: Option<Mode>,
    metadata: &FileMetadata,
) -> rustix::io::Result<()> {
    if let Some(mode) = mode {
        ignore_unsupported(rustix::fs::fchmod(&file, mode))?;
    }
    match metadata.mtime {
        Some(mtime) => ignore_unsupported(rustix::fs::futimens(file, &times(mtime))),
        None => Ok(()),
    }
}

/// As [`restore`], for a directory. It keeps the set-group-id bit that it inherited in a folder that a group shares.
pub(super) fn restore_directory(
    directory: impl rustix::fd::AsFd,
    mode: Option<Mode>,
    metadata: &FileMetadata,
) -> rustix::io::Result<()> {
    let inherited = Mode::from_raw_mode(rustix::fs::fstat(&directory)?.st_mode) & Mode::SGID;
    restore(directory, mode.map(|mode| mode | inherited), metadata)
}

/// Makes a read-only directory writable by its owner. Returns the previous mode if it was changed.
pub(super) fn unlock(directory: impl rustix::fd::AsFd) -> Option<Mode> {
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&directory).ok()?.st_mode);
    (!mode.contains(Mode::RWXU) && rustix::fs::fchmod(directory, mode | Mode::RWXU).is_ok()).then_some(mode)
}

/// Sets the modification time of a symbolic link if the DAG has one.
pub(super) fn restore_link(
    directory: impl rustix::fd::AsFd,
    name: &str,
    metadata: &FileMetadata,
) -> rustix::io::Result<()> {
    match metadata.mtime {
        None => Ok(()),
        Some(mtime) => {
            ignore_unsupported(rustix::fs::utimensat(directory, name, &times(mtime), AtFlags::SYMLINK_NOFOLLOW))
        }
    }
}

/// Ignores errors from file systems without modes or link times. `EPERM` has no other cause, because this user owns the
/// file.
fn ignore_unsupported(done: rustix::io::Result<()>) -> rustix::io::Result<()> {
    match done {
        Err(why) if why == Errno::PERM || is_unsupported(why) => Ok(()),
        done => done,
    }
}

fn times((seconds, nanoseconds): (i64, u32)) -> rustix::fs::Timestamps {
    let time = |tv_sec, tv_nsec| rustix::fs::Timespec { tv_sec, tv_nsec };
    rustix::fs::Timestamps {
        last_access: time(0, rustix::fs::UTIME_OMIT),
        last_modification: time(seconds, i64::from(nanoseconds)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_mode_is_no_more_open_than_final_mode() {
        let (none, private) = (FileMetadata::default(), FileMetadata { mode: Some(0o4600), mtime: None });
        for (umask, metadata, first, last) in [
            (Some(0o022), none, 0o644, Some(0o644)),
            (Some(0o077), none, 0o600, Some(0o600)),
            (Some(0), none, 0o664, Some(0o666)),
            (None, none, 0o664, None),
            (Some(0o022), private, 0o600, Some(0o600)),
            (None, private, 0o600, Some(0o600)),
        ] {
            let modes = ModePolicy { umask };
            let found = (modes.initial_file_mode(&metadata), modes.final_file_mode(&metadata));
            assert_eq!(found, (raw(first), last.map(raw)), "{umask:?} {metadata:?}");
        }
        let modes = ModePolicy { umask: Some(0o027) };
        assert_eq!(modes.final_dir_mode(&none), Some(raw(0o750)));
    }
}
