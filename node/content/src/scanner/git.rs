//! Reads objects from a git repository, supporting only what is needed to inspect [`stashes`].
//!
//! gix-odb is not used because it memory-maps the user's files, so a bad sector would kill the process. Object ids are
//! hexadecimal strings. A missing object or file is returned as `None`. An unreadable or corrupt one is an error,
//! because it may belong to a stash whose other objects could still be sent. Every function blocks.

mod packs;
pub(super) mod stashes;
#[cfg(all(test, unix))]
mod tests;

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
};

use flate2::read::ZlibDecoder;
use p2p_node_platform::{Dir, FileKind};
use p2p_node_util::io_reason::reason;

use self::packs::GitPack;
use super::{
    OBJECTS,
    groups::{DAMAGED_OBJECT, is_git_hash},
};

/// Maximum size of a tree object, enough for a directory of a million files.
const MAX_TREE_BYTES: u64 = 64 << 20;
/// Maximum bytes read from `HEAD`, a reflog or a commit.
const MAX_TEXT_BYTES: u64 = 1 << 20;

pub(super) struct GitObject {
    is_commit: bool,
    pub(super) content: Vec<u8>,
}

pub(super) struct GitTreeEntry {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) is_directory: bool,
}

/// The objects of one repository.
pub(super) struct GitObjects(Dir);

fn hex(id: &[u8]) -> String {
    id.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// Converts the result of reading `name` to `None` if it does not exist. Other errors get `name` added to their
/// message.
pub(super) fn if_present<T>(name: &str, read: io::Result<T>) -> io::Result<Option<T>> {
    read.map(Some).or_else(|why| match why.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename => Ok(None),
        // Without an OS error code, the error comes from a decoder rather than the disk, so the object is corrupt.
        ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof if why.raw_os_error().is_none() => {
            Err(io::Error::other(format!("{name}: {DAMAGED_OBJECT}")))
        }
        kind => Err(io::Error::new(kind, format!("{name}: {}", reason(&why)))),
    })
}

pub(super) fn names_in(directory: &Dir) -> io::Result<Vec<String>> {
    let names = if_present(".", directory.names())?.unwrap_or_default();
    Ok(names.into_iter().filter_map(|name| name.into_string().ok()).collect())
}

/// Fails with `NotFound` unless `name` is a local entry of the given `kind`. This avoids opening a pipe, which would
/// block, or a cloud placeholder, which would be downloaded.
fn check_kind(directory: &Dir, name: &str, kind: FileKind) -> io::Result<()> {
    if directory.has_placeholder(name.as_ref()) || directory.status_of(name)?.kind != kind {
        return Err(ErrorKind::NotFound.into());
    }
    Ok(())
}

fn open_plain(directory: &Dir, path: &str) -> io::Result<File> {
    if let Some((above, name)) = path.rsplit_once('/') {
        return open_plain(&open_below(directory, above)?, name);
    }
    check_kind(directory, path, FileKind::File)?;
    directory.open_file(path)
}

fn open_below(directory: &Dir, path: &str) -> io::Result<Dir> {
    if let Some((first, rest)) = path.split_once('/') {
        return open_below(&open_below(directory, first)?, rest);
    }
    check_kind(directory, path, FileKind::Directory)?;
    directory.open_directory(path)
}

pub(super) fn subdirectory(directory: &Dir, name: &str) -> io::Result<Option<Dir>> {
    if_present(name, open_below(directory, name))
}

/// Returns the text of the file at `path` below `directory`.
pub(super) fn text_at(directory: &Dir, path: &str) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    let read = open_plain(directory, path).and_then(|file| file.take(MAX_TEXT_BYTES).read_to_end(&mut bytes));
    Ok(if_present(path, read)?.map(|_| String::from_utf8_lossy(&bytes).trim_end().to_owned()))
}

fn inflate(compressed: impl io::Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    ZlibDecoder::new(compressed).take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_loose(directory: &Dir, name: &str, max_bytes: u64) -> io::Result<GitObject> {
    let mut header = inflate(open_plain(directory, name)?, max_bytes)?;
    let end = header.iter().position(|byte| *byte == 0).ok_or(ErrorKind::InvalidData)?;
    let content = header.split_off(end + 1);
    Ok(GitObject { is_commit: header.starts_with(b"commit "), content })
}

impl GitObjects {
    pub(super) fn of(repository: &Dir) -> io::Result<Option<Self>> {
        Ok(subdirectory(repository, OBJECTS)?.map(Self))
    }

    fn directory(&self, name: &str) -> io::Result<Option<Dir>> {
        if_present(&format!("{OBJECTS}/{name}"), open_below(&self.0, name))
    }

    /// Handles a stash's missing object `id`. Fails unless the repository has alternates, from which it may borrow the
    /// object.
    pub(super) fn check_borrowed(&self, id: &str) -> io::Result<()> {
        let missing = || io::Error::other(format!("a stash is missing the object {id}; run git fsck for details"));
        text_at(&self.0, "info/alternates")?.map(drop).ok_or_else(missing)
    }

    /// Calls `read` with the directory and file name that `id` would have as a loose object. Returns `None` if it does
    /// not exist.
    fn find_loose<T>(&self, id: &str, read: impl FnOnce(&Dir, &str) -> io::Result<T>) -> io::Result<Option<T>> {
        if !is_git_hash(id) {
            return Ok(None);
        }
        let (start, name) = id.split_at(2);
        if_present(
            &format!("{OBJECTS}/{start}/{name}"),
            open_below(&self.0, start).and_then(|above| read(&above, name)),
        )
    }

    /// Calls `read` on each pack that has a file with the extension `ending`, and collects the results. Only one pack
    /// is open at a time.
    fn find_packed<T>(&self, ending: &str, read: impl Fn(GitPack) -> io::Result<T>) -> io::Result<Vec<T>> {
        let Some(packs) = self.directory("pack")? else { return Ok(Vec::new()) };
        let names = names_in(&packs)?;
        // On some disks macOS puts a `._NAME` beside each file.
        let stems = names.iter().filter(|name| !name.starts_with('.')).filter_map(|name| name.strip_suffix(ending));
        let find = |stem| if_present(&format!("{OBJECTS}/pack/{stem}.*"), GitPack::open(&packs, stem).and_then(&read));
        stems.map(find).filter_map(Result::transpose).collect()
    }

    /// Returns the ids of the loose objects, and of those that `git gc` has packed as unreachable.
    fn new_or_unreachable(&self) -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for start in names_in(&self.0)?.iter().filter(|start| start.len() == 2) {
            let Some(directory) = self.directory(start)? else { continue };
            ids.extend(names_in(&directory)?.iter().map(|name| format!("{start}{name}")));
        }
        ids.extend(self.find_packed(".mtimes", |pack| pack.ids())?.into_iter().flatten());
        Ok(ids)
    }

    /// Returns whether the repository has the object `id`. Searches twice, because `git gc` may move the object during
    /// a search.
    pub(super) fn has(&self, id: &str) -> io::Result<bool> {
        let look = || -> io::Result<bool> {
            let is_loose = self.find_loose(id, |directory, name| directory.status_of(name))?.is_some();
            Ok(is_loose || !self.find_packed(".idx", |pack| pack.offset_of(id))?.is_empty())
        };
        Ok(look()? || look()?)
    }

    /// Reads the object `id`. The content is truncated or empty if the object, or a delta base of it, exceeds
    /// `max_bytes`.
    pub(super) fn read(&self, id: &str, max_bytes: u64) -> io::Result<Option<GitObject>> {
        match self.find_loose(id, |directory, name| read_loose(directory, name, max_bytes))? {
            None => Ok(self.find_packed(".idx", |pack| pack.read(id, max_bytes))?.pop()),
            loose => Ok(loose),
        }
    }

    /// Lists a tree object. Each entry is encoded as a mode, a space, a name, a zero byte and an id.
    pub(super) fn list(&self, tree: &str) -> io::Result<Option<Vec<GitTreeEntry>>> {
        let Some(object) = self.read(tree, MAX_TREE_BYTES)? else { return Ok(None) };
        let mut rest = &object.content[..];
        let next = || {
            let end = rest.iter().position(|byte| *byte == 0)?;
            let text = String::from_utf8_lossy(&rest[..end]);
            let (mode, name) = text.split_once(' ')?;
            let (id, after) = rest[end + 1..].split_at_checked(tree.len() / 2)?;
            rest = after;
            Some(GitTreeEntry { name: name.to_owned(), id: hex(id), is_directory: mode == "40000" })
        };
        Ok(Some(std::iter::from_fn(next).collect()))
    }
}
