//! Replaces or merges into an existing target without losing files that the new version lacks.
//!
//! Directories are opened through descriptors, never through a symbolic link. Every function blocks.

use std::{
    ffi::OsStr,
    io::{self, Read},
    path::PathBuf,
};

use p2p_node_platform::{Dir, FileHandle as _, FileKind, if_found};

use super::{
    modes::unlock,
    wanted::{UnrestoredSet, WantedState},
};

/// Buffer size for comparing two files.
const COMPARE_BYTES: usize = 256 * 1024;

/// Opens the directory that replaced entries are moved to, creating it on first use.
type OpenAside<'a> = &'a mut dyn FnMut() -> io::Result<Dir>;

/// Moves the entries at `paths` below `from` to the same paths under the directory that `aside` returns.
pub(super) fn move_aside(from: &Dir, paths: &[PathBuf], aside: OpenAside<'_>) -> io::Result<()> {
    for path in paths {
        let (mut from, mut into, mut names) = (from.open_directory(".")?, aside()?, path.iter());
        let name = names.next_back().unwrap_or_default();
        for above in names {
            (from, into) = (from.open_directory(above)?, ensure_directory(&into, above)?);
        }
        while_writable(&from, || relocate(&from, name, &into, name))?;
    }
    Ok(())
}

/// Moves the contents of a partial into an existing directory.
pub(super) struct DirectoryMerge<'a> {
    /// Whether the version stores modes and mtimes. If so, they are also applied to existing directories and to files
    /// with identical content.
    pub(super) preserved: bool,
    /// Whether the version stores owners and extended attributes.
    pub(super) has_attributes: bool,
    /// The mode that the partial's directories have unless the version records one.
    pub(super) plain_mode: Option<u32>,
    pub(super) unrestored: &'a UnrestoredSet,
}

impl DirectoryMerge<'_> {
    /// Moves the entries of `from` into `into`, then applies the `wanted` state to `into`. An existing entry with the
    /// same name but different content is first moved to the same path under the directory that `aside` returns.
    pub(super) fn run(&self, from: &Dir, into: &Dir, wanted: WantedState, aside: OpenAside<'_>) -> io::Result<()> {
        let _ = unlock(from);
        while_writable(into, || from.names()?.iter().try_for_each(|name| self.entry(from, into, name, aside)))?;
        if self.preserved || !wanted.metadata.is_empty() {
            wanted.over(into, Some(self.unrestored)).apply(into, None, self.unrestored)?;
        }
        Ok(())
    }

    fn entry(&self, from: &Dir, into: &Dir, name: &OsStr, aside: OpenAside<'_>) -> io::Result<()> {
        let Some(there) = if_found(into.status_of(name))?.map(|status| status.kind) else {
            return relocate(from, name, into, name);
        };
        let is_directory = from.status_of(name)?.kind == FileKind::Directory;
        if there == FileKind::Directory && is_directory {
            let below = from.open_directory(name)?;
            let wanted = match below.status()?.mode & 0o777 {
                _ if self.preserved => WantedState::of(&below, self.has_attributes)?,
                mode if self.plain_mode.is_some_and(|plain| plain != mode) => WantedState::default().limited_to(mode),
                _ => WantedState::default(),
            };
            self.run(&below, &into.open_directory(name)?, wanted, &mut || ensure_directory(&aside()?, name))?;
            return from.remove_directory(name);
        }
        if !is_same(from, name, into, name)? {
            let aside = aside()?;
            // Hard-linking the old file instead of moving it means that its name is never missing from the destination.
            let can_link = there == FileKind::File && !is_directory;
            if !can_link || into.hard_link(name, &aside, name).is_err() {
                relocate(into, name, &aside, name)?;
            }
        } else if !self.preserved && from.status_of(name)?.mode == into.status_of(name)?.mode & 0o777 {
            return from.remove_file(name);
        }
        relocate(from, name, into, name)
    }
}

/// Moves an entry into another directory. A directory must be writable for that, because its `..` changes.
pub(super) fn relocate(from: &Dir, name: &OsStr, into: &Dir, new_name: &OsStr) -> io::Result<()> {
    let rename = || match from.rename(name, into, new_name) {
        Err(why) if why.kind() == io::ErrorKind::CrossesDevices => Err(io::Error::other(format!(
            "the destination of {} is on another disk; get the folder that is mounted there separately",
            name.display()
        ))),
        done => done,
    };
    from.open_directory(name).map_or_else(|_| rename(), |directory| while_writable(&directory, rename))
}

/// Runs `work`, temporarily making `directory` writable if it is read-only.
pub(super) fn while_writable<T>(directory: &Dir, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = unlock(directory);
    let done = work();
    if let Some(mode) = before {
        directory.set_mode(mode)?;
    }
    done
}

/// Opens the directory `name` in `parent`, creating it if needed.
fn ensure_directory(parent: &Dir, name: &OsStr) -> io::Result<Dir> {
    match parent.create_directory(name, 0o700) {
        Err(why) if why.kind() != io::ErrorKind::AlreadyExists => Err(why),
        _ => parent.open_directory(name),
    }
}

/// Returns whether two entries are files with equal content or links with equal targets.
pub(super) fn is_same(a: &Dir, a_name: &OsStr, b: &Dir, b_name: &OsStr) -> io::Result<bool> {
    let (Ok(one), Ok(other)) = (a.status_of(a_name), b.status_of(b_name)) else { return Ok(false) };
    match (one.kind, other.kind) {
        (FileKind::Symlink, FileKind::Symlink) => Ok(a.read_link(a_name)? == b.read_link(b_name)?),
        (FileKind::File, FileKind::File) if one.size == other.size => {
            match (a.open_file(a_name), b.open_file(b_name)) {
                (Ok(one), Ok(other)) => have_same_bytes(one, other),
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
