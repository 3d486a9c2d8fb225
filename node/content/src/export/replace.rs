//! Replaces or merges into an existing target without losing files that the new version lacks.
//!
//! Directories are opened through descriptors, never through a symbolic link.

use std::{
    ffi::{CStr, CString},
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
};

use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::{modes::unlock, ownership::DIRECTORY};

/// Buffer size for comparing two files.
const COMPARE_BYTES: usize = 256 * 1024;
pub(super) const FILE: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Deletes everything under `old`/`name` that is identical under `new`/`new_name`. Returns whether anything remains.
/// Blocks.
pub(super) fn prune(old: &OwnedFd, name: &str, new: &OwnedFd, new_name: &str) -> io::Result<bool> {
    prune_entry(old, &CString::new(name)?, new, &CString::new(new_name)?)
}

fn prune_entry(old: &OwnedFd, name: &CStr, new: &OwnedFd, new_name: &CStr) -> io::Result<bool> {
    if is_same(old, name, new, new_name)? {
        return Ok(rustix::fs::unlinkat(old, name, AtFlags::empty()).is_err());
    }
    let (Ok(below), Ok(other)) = (open_directory(old, name), open_directory(new, new_name)) else { return Ok(true) };
    // Files on another mounted file system are never deleted.
    if rustix::fs::fstat(&below)?.st_dev != rustix::fs::fstat(&other)?.st_dev {
        return Ok(true);
    }
    let left = while_writable(&below, || {
        names(&below)?.iter().try_fold(false, |left, entry| Ok(prune_entry(&below, entry, &other, entry)? || left))
    })?;
    Ok(left || rustix::fs::unlinkat(old, name, AtFlags::REMOVEDIR).is_err())
}

/// Moves the contents of `from` into `into`. Conflicting entries that differ are moved to the same path under the
/// directory that `aside` returns. Identical files stay untouched, unless the version has `preserved` modes and times.
/// Blocks.
pub(super) fn merge(
    from: &OwnedFd,
    into: &OwnedFd,
    preserved: bool,
    aside: &mut dyn FnMut() -> io::Result<OwnedFd>,
) -> io::Result<()> {
    let _ = unlock(from);
    while_writable(into, || names(from)?.iter().try_for_each(|name| merge_entry(from, into, name, preserved, aside)))
}

fn merge_entry(
    from: &OwnedFd,
    into: &OwnedFd,
    name: &CStr,
    preserved: bool,
    aside: &mut dyn FnMut() -> io::Result<OwnedFd>,
) -> io::Result<()> {
    let there = match lstat_at(into, name) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return relocate(from, into, name),
        there => kind(&there?),
    };
    let is_directory = kind(&lstat_at(from, name)?) == FileType::Directory;
    if there == FileType::Directory && is_directory {
        merge(&open_directory(from, name)?, &open_directory(into, name)?, preserved, &mut || {
            ensure_directory(&aside()?, name)
        })?;
        return Ok(rustix::fs::unlinkat(from, name, AtFlags::REMOVEDIR)?);
    }
    if !is_same(from, name, into, name)? {
        let aside = aside()?;
        // With a hard link, the name is never missing from the destination.
        let can_link = there == FileType::RegularFile && !is_directory;
        if !can_link || rustix::fs::linkat(into, name, &aside, name, AtFlags::empty()).is_err() {
            relocate(into, &aside, name)?;
        }
    } else if !preserved {
        return Ok(rustix::fs::unlinkat(from, name, AtFlags::empty())?);
    }
    relocate(from, into, name)
}

fn relocate(from: &OwnedFd, into: &OwnedFd, name: &CStr) -> io::Result<()> {
    relocate_as(from, name, into, name)
}

/// Moves an entry into another directory. A directory must be writable for that, because its `..` changes.
pub(super) fn relocate_as(from: &OwnedFd, name: &CStr, into: &OwnedFd, new_name: &CStr) -> io::Result<()> {
    let rename = || match rustix::fs::renameat(from, name, into, new_name) {
        Err(Errno::XDEV) => Err(io::Error::other(format!(
            "the destination of {} is on another disk; get the folder that is mounted there separately",
            name.to_string_lossy()
        ))),
        done => Ok(done?),
    };
    open_directory(from, name).map_or_else(|_| rename(), |directory| while_writable(&directory, rename))
}

/// Runs `work` with a read-only directory unlocked.
pub(super) fn while_writable<T>(directory: &OwnedFd, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = unlock(directory);
    let done = work();
    if let Some(mode) = before {
        rustix::fs::fchmod(directory, mode)?;
    }
    done
}

pub(super) fn open_directory(parent: &OwnedFd, name: &CStr) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(parent, name, DIRECTORY, Mode::empty())?)
}

/// Opens the directory `name` in `parent`, creating it if needed.
fn ensure_directory(parent: &OwnedFd, name: &CStr) -> io::Result<OwnedFd> {
    match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => open_directory(parent, name),
        Err(why) => Err(why.into()),
    }
}

/// Returns whether two entries are files with equal content or links with equal targets.
fn is_same(a: &OwnedFd, a_name: &CStr, b: &OwnedFd, b_name: &CStr) -> io::Result<bool> {
    let (Ok(one), Ok(other)) = (lstat_at(a, a_name), lstat_at(b, b_name)) else { return Ok(false) };
    match (kind(&one), kind(&other)) {
        (FileType::Symlink, FileType::Symlink) => {
            let target = rustix::fs::readlinkat(a, a_name, Vec::new())?;
            Ok(target == rustix::fs::readlinkat(b, b_name, Vec::new())?)
        }
        (FileType::RegularFile, FileType::RegularFile) if one.st_size == other.st_size => {
            let one = rustix::fs::openat(a, a_name, FILE, Mode::empty());
            let other = rustix::fs::openat(b, b_name, FILE, Mode::empty());
            match (one, other) {
                (Ok(one), Ok(other)) => have_same_bytes(File::from(one), File::from(other)),
                // An unreadable file counts as different, so it is kept.
                _ => Ok(false),
            }
        }
        _ => Ok(false),
    }
}

fn have_same_bytes(mut one: impl Read, mut other: impl Read) -> io::Result<bool> {
    let (mut a, mut b) = (vec![0; COMPARE_BYTES], vec![0; COMPARE_BYTES]);
    loop {
        let read = one.read(&mut a)?;
        if read == 0 {
            return Ok(other.read(&mut b)? == 0);
        }
        match other.read_exact(&mut b[..read]) {
            Ok(()) if a[..read] == b[..read] => {}
            Ok(()) => return Ok(false),
            Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
            Err(why) => return Err(why),
        }
    }
}

pub(super) fn lstat_at(directory: &OwnedFd, name: &CStr) -> io::Result<Stat> {
    Ok(rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?)
}

pub(super) fn kind(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

pub(super) fn names(directory: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            names.push(entry.file_name().to_owned());
        }
    }
    Ok(names)
}
