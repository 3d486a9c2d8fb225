//! Opens the partial download of an earlier `get` only if no other user can modify it.
//!
//! The output directory may be world-writable. A file with the partial's name could then belong to another user and
//! change after verification, or be a hard link through which an unrelated file would be overwritten.
//!
//! exFAT, NTFS and network shares give all files the owner and mode of the mount. On those file systems a partial is
//! accepted if it is as private as a newly created file.

use std::{fs::File, io};

use p2p_node_platform::{self as platform, Dir, FileHandle, FileKind, FileStatus};

/// Opens or creates a file for writing. An existing file must belong to the current user or to `owner`. Blocks.
///
/// # Errors
///
/// [`io::ErrorKind::AlreadyExists`]: the existing entry is not a regular file that only this user controls.
pub(super) fn open_file(directory: &Dir, name: &str, mode: u32, owner: Option<u32>) -> io::Result<File> {
    match directory.create_file(name, mode) {
        Err(why) if why.kind() == io::ErrorKind::AlreadyExists => {}
        created => return created,
    }
    let found = directory.open_writable(name)?;
    if !owner.zip(found.status().ok()).is_some_and(|(owner, status)| is_owned(&status, FileKind::File, owner)) {
        check_owned(directory, &found, FileKind::File)?;
    }
    Ok(found)
}

/// Opens or creates a directory to write into. Blocks. Fails as [`open_file`] does.
pub(super) fn open_directory(parent: &Dir, name: &str, mode: u32) -> io::Result<Dir> {
    let created = match parent.create_directory(name, mode) {
        Err(why) if why.kind() == io::ErrorKind::AlreadyExists => false,
        created => created.map(|()| true)?,
    };
    let found = parent.open_directory(name)?;
    if !created {
        check_owned(parent, &found, FileKind::Directory)?;
    }
    Ok(found)
}

fn check_owned(directory: &Dir, found: &impl FileHandle, kind: FileKind) -> io::Result<()> {
    let mut found = found.status()?;
    if is_owned(&found, kind, platform::current_user()) {
        return Ok(());
    }
    let private = probe_private_file(directory)?;
    if private.mode & 0o177 != 0 {
        // The file system does not store modes.
        found.mode &= !0o002;
    }
    if is_owned(&found, kind, private.owner.0) { Ok(()) } else { Err(io::ErrorKind::AlreadyExists.into()) }
}

/// Returns the owner and mode that the file system assigns to a file that this user creates with mode 0600.
fn probe_private_file(directory: &Dir) -> io::Result<FileStatus> {
    let name = format!(".p2p-owner-{:016x}", rand::random::<u64>());
    let found = directory.create_file(&name, 0o600)?.status();
    directory.remove_file(&name)?;
    found
}

/// Returns whether the entry is of type `kind`, belongs to `user`, has no other hard link and is not world-writable.
/// Group write access is allowed, because a umask that grants it applies to the result too.
fn is_owned(status: &FileStatus, kind: FileKind, user: u32) -> bool {
    let one_name = kind == FileKind::Directory || status.links == 1;
    status.kind == kind && status.owner.0 == user && one_name && status.mode & 0o002 == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exclusively_owned_files_are_resumed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, b"x").expect("a file");
        let mut stat = platform::status(&path).expect("it is there");
        let user = stat.owner.0;
        stat.mode = (stat.mode & !0o777) | 0o664;
        assert!(is_owned(&stat, FileKind::File, user));
        assert!(!is_owned(&stat, FileKind::File, user + 1), "another user's");
        assert!(!is_owned(&stat, FileKind::Directory, user), "no directory");
        let mut linked = stat;
        linked.links = 2;
        assert!(!is_owned(&linked, FileKind::File, user), "hard-linked");
        let mut open = stat;
        open.mode |= 0o002;
        assert!(!is_owned(&open, FileKind::File, user), "world-writable");
    }
}
