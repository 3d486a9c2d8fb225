//! Who may read and write what a `get` makes: what the content says, or what the caller's umask leaves.

use p2p_protocol::dag::Metadata;
use rustix::{
    fs::{AtFlags, Mode, RawMode},
    io::Errno,
};

use super::durable::is_unsupported;

/// The modes of new files and directories.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Modes {
    /// The caller's; `None`: it is this process's own, which the system applies by itself.
    pub(super) umask: Option<u32>,
}

impl Modes {
    /// With which a file begins: it is never open to more users than at the end, and never to all for writing.
    pub(super) fn first_of_file(self, metadata: &Metadata) -> Mode {
        self.first(metadata.mode.unwrap_or(0o666) & 0o664 | 0o600)
    }

    /// With which a directory begins.
    pub(super) fn first_of_directory(self, metadata: &Metadata) -> Mode {
        self.first(metadata.mode.unwrap_or(0o777) & 0o775 | 0o700)
    }

    fn first(self, mode: u32) -> Mode {
        raw(mode & !(self.umask.unwrap_or(0) & 0o077))
    }

    /// What a file has at the end; `None`: what it began with.
    pub(super) fn last_of_file(self, metadata: &Metadata) -> Option<Mode> {
        self.last(metadata, 0o666)
    }

    /// What a directory has at the end.
    pub(super) fn last_of_directory(self, metadata: &Metadata) -> Option<Mode> {
        self.last(metadata, 0o777)
    }

    fn last(self, metadata: &Metadata, all: u32) -> Option<Mode> {
        // Set-user-id and its like are left out.
        metadata.mode.map(|mode| mode & 0o777).or_else(|| Some(all & !self.umask?)).map(raw)
    }
}

#[allow(clippy::cast_possible_truncation, clippy::unnecessary_cast)]
fn raw(mode: u32) -> Mode {
    Mode::from_raw_mode(mode as RawMode)
}

/// Gives a file or directory its mode, and its time where the DAG has one.
pub(super) fn restore(file: impl rustix::fd::AsFd, mode: Option<Mode>, metadata: &Metadata) -> rustix::io::Result<()> {
    if let Some(mode) = mode {
        unless_unknown(rustix::fs::fchmod(&file, mode))?;
    }
    match metadata.mtime {
        Some(mtime) => unless_unknown(rustix::fs::futimens(file, &times(mtime))),
        None => Ok(()),
    }
}

/// As [`restore`], for a directory. It keeps the set-group-id bit that it inherited in a folder that a group shares.
pub(super) fn restore_directory(
    directory: impl rustix::fd::AsFd,
    mode: Option<Mode>,
    metadata: &Metadata,
) -> rustix::io::Result<()> {
    let inherited = Mode::from_raw_mode(rustix::fs::fstat(&directory)?.st_mode) & Mode::SGID;
    restore(directory, mode.map(|mode| mode | inherited), metadata)
}

/// Lets its owner write into a read-only directory. Returns the mode that it had, if that was changed.
pub(super) fn unlock(directory: impl rustix::fd::AsFd) -> Option<Mode> {
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&directory).ok()?.st_mode);
    (!mode.contains(Mode::RWXU) && rustix::fs::fchmod(directory, mode | Mode::RWXU).is_ok()).then_some(mode)
}

/// Gives a symbolic link its time, where the DAG has it.
pub(super) fn restore_link(
    directory: impl rustix::fd::AsFd,
    name: &str,
    metadata: &Metadata,
) -> rustix::io::Result<()> {
    match metadata.mtime {
        None => Ok(()),
        Some(mtime) => unless_unknown(rustix::fs::utimensat(directory, name, &times(mtime), AtFlags::SYMLINK_NOFOLLOW)),
    }
}

/// Some disks keep no modes, or no times of links: of a file of this user's own nothing else is refused.
fn unless_unknown(done: rustix::io::Result<()>) -> rustix::io::Result<()> {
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
    fn nothing_is_open_to_more_users_before_its_end() {
        let (none, private) = (Metadata::default(), Metadata { mode: Some(0o4600), mtime: None });
        for (umask, metadata, first, last) in [
            (Some(0o022), none, 0o644, Some(0o644)),
            (Some(0o077), none, 0o600, Some(0o600)),
            (Some(0), none, 0o664, Some(0o666)),
            (None, none, 0o664, None),
            (Some(0o022), private, 0o600, Some(0o600)),
            (None, private, 0o600, Some(0o600)),
        ] {
            let modes = Modes { umask };
            let found = (modes.first_of_file(&metadata), modes.last_of_file(&metadata));
            assert_eq!(found, (raw(first), last.map(raw)), "{umask:?} {metadata:?}");
        }
        let modes = Modes { umask: Some(0o027) };
        assert_eq!(modes.last_of_directory(&none), Some(raw(0o750)));
    }
}
