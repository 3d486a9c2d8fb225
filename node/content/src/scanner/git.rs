//! Reads the objects of a git repository, as far as its [`stashes`] need.
//!
//! gix-odb would map the user's files into memory, where a bad sector ends the process. An id is in hex. What cannot be
//! read is passed over, as no scan could send it. Every function blocks.

mod packs;
pub(super) mod stashes;
#[cfg(all(test, unix))]
mod tests;

use std::{
    fs::File,
    io::{self, Read as _},
};

use flate2::read::ZlibDecoder;
use p2p_node_platform::{Dir, FileKind};

use self::packs::GitPack;
use super::OBJECTS;

/// A directory of a million files.
const MAX_TREE_BYTES: u64 = 64 << 20;
/// The most that is read of `HEAD` or a reflog.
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

pub(super) fn names_in(directory: &Dir) -> impl Iterator<Item = String> + use<> {
    directory.names().unwrap_or_default().into_iter().filter_map(|name| name.into_string().ok())
}

/// Opens no pipe, which would block, and no cloud's placeholder, which would be downloaded.
fn open_plain(directory: &Dir, name: &str) -> io::Result<File> {
    if directory.has_placeholder(name.as_ref()) || directory.status_of(name)?.kind != FileKind::File {
        return Err(io::ErrorKind::Unsupported.into());
    }
    directory.open_file(name)
}

/// Returns the text of the file at `path` below `directory`.
pub(super) fn text_at(directory: &Dir, path: &str) -> Option<String> {
    if let Some((first, rest)) = path.split_once('/') {
        return text_at(&directory.open_directory(first).ok()?, rest);
    }
    let mut bytes = Vec::new();
    open_plain(directory, path).ok()?.take(MAX_TEXT_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim_end().to_owned())
}

fn inflate(compressed: impl io::Read, max_bytes: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    ZlibDecoder::new(compressed).take(max_bytes).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

impl GitObjects {
    pub(super) fn of(repository: &Dir) -> Option<Self> {
        repository.open_directory(OBJECTS).ok().map(Self)
    }

    fn open_loose(&self, id: &str) -> Option<File> {
        let is_hex = |id: &&str| id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let (start, name) = Some(id).filter(is_hex)?.split_at_checked(2)?;
        open_plain(&self.0.open_directory(start).ok()?, name).ok()
    }

    /// Opens the packs that have a file with this `ending`, one at a time.
    fn packs(&self, ending: &'static str) -> impl Iterator<Item = GitPack> + use<> {
        self.0.open_directory("pack").into_iter().flat_map(move |packs| {
            names_in(&packs).filter_map(move |name| GitPack::open(&packs, name.strip_suffix(ending)?))
        })
    }

    /// Returns the ids of the loose objects, and of those that `git gc` has packed as unreachable.
    fn new_or_unreachable(&self) -> impl Iterator<Item = String> {
        let loose = names_in(&self.0).filter(|start| start.len() == 2).flat_map(|start| {
            let names = self.0.open_directory(&start).into_iter().flat_map(|directory| names_in(&directory));
            names.map(move |name| format!("{start}{name}"))
        });
        loose.chain(self.packs(".mtimes").flat_map(GitPack::into_ids))
    }

    /// It looks twice, because `git gc` may move the object meanwhile.
    pub(super) fn has(&self, id: &str) -> bool {
        let look = || self.open_loose(id).is_some() || self.packs(".idx").any(|pack| pack.offset_of(id).is_some());
        look() || look()
    }

    /// The content is cut short or empty if it, or one that it is a delta of, is above `max_bytes`.
    pub(super) fn read(&self, id: &str, max_bytes: u64) -> Option<GitObject> {
        let Some(file) = self.open_loose(id) else {
            return self.packs(".idx").find_map(|pack| pack.read(id, max_bytes));
        };
        let mut header = inflate(file, max_bytes)?;
        let content = header.split_off(header.iter().position(|byte| *byte == 0)? + 1);
        Some(GitObject { is_commit: header.starts_with(b"commit "), content })
    }

    /// Lists a tree. Each entry is a mode, a blank, a name, a zero byte and an id.
    pub(super) fn list(&self, tree: &str) -> Vec<GitTreeEntry> {
        let bytes = self.read(tree, MAX_TREE_BYTES).map(|object| object.content).unwrap_or_default();
        let mut rest = &bytes[..];
        let next = || {
            let end = rest.iter().position(|byte| *byte == 0)?;
            let text = String::from_utf8_lossy(&rest[..end]);
            let (mode, name) = text.split_once(' ')?;
            let (id, after) = rest[end + 1..].split_at_checked(tree.len() / 2)?;
            rest = after;
            Some(GitTreeEntry { name: name.to_owned(), id: hex(id), is_directory: mode == "40000" })
        };
        std::iter::from_fn(next).collect()
    }
}
