//! Opens the partial of an earlier `get` only if no other user can modify it.
//!
//! The output directory may be world-writable. A file with the partial's name could then belong to another user and
//! change after verification, or be a hard link through which an unrelated file would be overwritten.
//!
//! exFAT, NTFS and network shares give all files the owner and mode of the mount. There a partial is as private as any
//! file can be.

use std::{
    fs::File,
    os::fd::{AsFd, OwnedFd},
};

use rustix::{
    fs::{AtFlags, FileType, Mode, OFlags, Stat},
    io::Errno,
};

const FILE: OFlags = OFlags::RDWR.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);
/// Flags that open a directory without following a symlink.
pub(super) const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Creates a file, failing if it exists. Blocks.
pub(super) fn new_file(directory: impl AsFd, name: &str, mode: Mode) -> rustix::io::Result<File> {
    let flags = FILE | OFlags::CREATE | OFlags::EXCL;
    Ok(rustix::fs::openat(directory, name, flags, mode)?.into())
}

/// Opens or creates a file for writing. Blocks.
///
/// # Errors
///
/// [`Errno::EXIST`]: the existing entry is not a regular file that only this user controls.
pub(super) fn open_file(directory: impl AsFd, name: &str, mode: Mode) -> rustix::io::Result<File> {
    match new_file(&directory, name, mode) {
        Err(Errno::EXIST) => {}
        created => return created,
    }
    let found = rustix::fs::openat(&directory, name, FILE, Mode::empty())?;
    check_owned(directory, &found, FileType::RegularFile)?;
    Ok(found.into())
}

/// Opens or creates a directory to write into. Blocks. Fails as [`open_file`] does.
pub(super) fn open_directory(parent: impl AsFd, name: &str, mode: Mode) -> rustix::io::Result<OwnedFd> {
    let created = match rustix::fs::mkdirat(&parent, name, mode) {
        Ok(()) => true,
        Err(Errno::EXIST) => false,
        Err(why) => return Err(why),
    };
    let found = rustix::fs::openat(&parent, name, DIRECTORY, Mode::empty())?;
    if !created {
        check_owned(parent, &found, FileType::Directory)?;
    }
    Ok(found)
}

fn check_owned(directory: impl AsFd, found: &OwnedFd, kind: FileType) -> rustix::io::Result<()> {
    let mut found = rustix::fs::fstat(found)?;
    if is_owned(&found, kind, rustix::process::geteuid().as_raw()) {
        return Ok(());
    }
    let private = probe_private_file(directory)?;
    if private.st_mode & 0o177 != 0 {
        // The file system does not store modes.
        found.st_mode &= !0o002;
    }
    if is_owned(&found, kind, private.st_uid) { Ok(()) } else { Err(Errno::EXIST) }
}

/// Returns the owner and mode that the file system assigns to a file that this user creates with mode 0600.
fn probe_private_file(directory: impl AsFd) -> rustix::io::Result<Stat> {
    let name = format!(".p2p-owner-{:016x}", rand::random::<u64>());
    let found = rustix::fs::fstat(new_file(&directory, &name, Mode::RUSR | Mode::WUSR)?);
    rustix::fs::unlinkat(directory, &name, AtFlags::empty())?;
    found
}

/// Returns whether the entry is of type `kind`, belongs to `user`, has no other hard link and is not world-writable.
/// Group write access is allowed, because a umask that grants it applies to the result too.
fn is_owned(stat: &Stat, kind: FileType, user: u32) -> bool {
    let one_name = kind == FileType::Directory || stat.st_nlink == 1;
    FileType::from_raw_mode(stat.st_mode) == kind && stat.st_uid == user && one_name && stat.st_mode & 0o002 == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exclusively_owned_files_are_resumed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, b"x").expect("a file");
        let mut stat = rustix::fs::stat(&path).expect("it is there");
        let user = stat.st_uid;
        stat.st_mode = (stat.st_mode & !0o777) | 0o664;
        assert!(is_owned(&stat, FileType::RegularFile, user));
        assert!(!is_owned(&stat, FileType::RegularFile, user + 1), "another user's");
        assert!(!is_owned(&stat, FileType::Directory, user), "no directory");
        let mut linked = stat;
        linked.st_nlink = 2;
        assert!(!is_owned(&linked, FileType::RegularFile, user), "hard-linked");
        let mut open = stat;
        open.st_mode |= 0o002;
        assert!(!is_owned(&open, FileType::RegularFile, user), "world-writable");
    }
}
