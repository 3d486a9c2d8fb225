//! What a `get` finds in the place of what it writes: nothing of it is lost that the new version does not have.
//!
//! Directories are entered by their descriptors and never through a symbolic link.

use std::{
    ffi::CString,
    fs::File,
    io::{self, Read},
    os::fd::OwnedFd,
};

use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::modes::unlock;

/// How much of two files is compared at a time.
const PIECE_BYTES: usize = 256 * 1024;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const FILE: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Removes from what is called `name` in `old` all that `new_name` in `new` has as well. Returns whether
/// something is left. Blocks.
pub(super) fn prune(old: &OwnedFd, name: &str, new: &OwnedFd, new_name: &str) -> io::Result<bool> {
    prune_entry(old, &CString::new(name)?, new, &CString::new(new_name)?)
}

fn prune_entry(old: &OwnedFd, name: &CString, new: &OwnedFd, new_name: &CString) -> io::Result<bool> {
    if is_same(old, name, new, new_name)? {
        return Ok(rustix::fs::unlinkat(old, name, AtFlags::empty()).is_err());
    }
    let (Ok(below), Ok(other)) = (enter(old, name), enter(new, new_name)) else { return Ok(true) };
    // Another disk that is mounted here keeps its files.
    if rustix::fs::fstat(&below)?.st_dev != rustix::fs::fstat(&other)?.st_dev {
        return Ok(true);
    }
    let left = while_writable(&below, || {
        names(&below)?.iter().try_fold(false, |left, entry| Ok(prune_entry(&below, entry, &other, entry)? || left))
    })?;
    Ok(left || rustix::fs::unlinkat(old, name, AtFlags::REMOVEDIR).is_err())
}

/// Moves all that is in the directory `from` into the directory `into`. What is in its way there, and is not the same, goes
/// into a directory that `aside` gives, under the same path. A file with the same bytes stays untouched, unless the version
/// has `preserved` modes and times. Blocks.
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
    name: &CString,
    preserved: bool,
    aside: &mut dyn FnMut() -> io::Result<OwnedFd>,
) -> io::Result<()> {
    let there = match look(into, name) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return relocate(from, into, name),
        there => kind(&there?),
    };
    if there == FileType::Directory && kind(&look(from, name)?) == FileType::Directory {
        merge(&enter(from, name)?, &enter(into, name)?, preserved, &mut || directory_in(&aside()?, name))?;
        return Ok(rustix::fs::unlinkat(from, name, AtFlags::REMOVEDIR)?);
    }
    if !is_same(from, name, into, name)? {
        relocate(into, &aside()?, name)?;
    } else if !preserved {
        return Ok(rustix::fs::unlinkat(from, name, AtFlags::empty())?);
    }
    relocate(from, into, name)
}

/// Moves an entry into another directory. A directory must be writable for that, because its `..` changes.
fn relocate(from: &OwnedFd, into: &OwnedFd, name: &CString) -> io::Result<()> {
    let rename = || match rustix::fs::renameat(from, name, into, name) {
        Err(Errno::XDEV) => Err(io::Error::other(format!(
            "the place of {} is on another disk; get the folder that is mounted there by itself",
            name.to_string_lossy()
        ))),
        done => Ok(done?),
    };
    enter(from, name).map_or_else(|_| rename(), |directory| while_writable(&directory, rename))
}

/// Runs `work` with a read-only directory unlocked.
fn while_writable<T>(directory: &OwnedFd, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = unlock(directory);
    let done = work();
    if let Some(mode) = before {
        rustix::fs::fchmod(directory, mode)?;
    }
    done
}

fn enter(above: &OwnedFd, name: &CString) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(above, name, DIRECTORY, Mode::empty())?)
}

/// The directory `name` in `above`, made if it is not there.
fn directory_in(above: &OwnedFd, name: &CString) -> io::Result<OwnedFd> {
    match rustix::fs::mkdirat(above, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => enter(above, name),
        Err(why) => Err(why.into()),
    }
}

/// Whether two entries are files of the same bytes, or links to the same place.
fn is_same(a: &OwnedFd, a_name: &CString, b: &OwnedFd, b_name: &CString) -> io::Result<bool> {
    let (Ok(one), Ok(other)) = (look(a, a_name), look(b, b_name)) else { return Ok(false) };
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
                // What cannot be read is kept.
                _ => Ok(false),
            }
        }
        _ => Ok(false),
    }
}

fn have_same_bytes(mut one: impl Read, mut other: impl Read) -> io::Result<bool> {
    let (mut a, mut b) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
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

fn look(directory: &OwnedFd, name: &CString) -> io::Result<Stat> {
    Ok(rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn kind(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

fn names(directory: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            names.push(entry.file_name().to_owned());
        }
    }
    Ok(names)
}
