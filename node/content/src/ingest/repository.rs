//! What a walk must know to read a git repository while git changes it (gitrepository-layout(5)).
//!
//! git writes objects before the references to them, so a walk that reads the objects last has all that it needs. Only
//! packing moves objects and references to where the walk may have been already. The walk then starts over.

use std::ffi::OsStr;

use p2p_node_platform::{Dir, FileKind};

use crate::{
    record::FileStamp,
    scanner::{OBJECTS, is_unfinished},
};

/// The directories whose files describe or hold many objects or references. git gives each new content a new file.
const PACK_DIRECTORIES: [&[&str]; 4] =
    [&[OBJECTS, "pack"], &[OBJECTS, "info"], &[OBJECTS, "info", "commit-graphs"], &["reftable"]];

/// Levels that are measured. Each holds a descriptor, and those of nested submodules have fewer.
const MAX_MEASURED_DEPTH: usize = 16;

/// Returns the bytes of a repository's files, as far as they can be listed. Blocks.
pub(super) fn size(repository: &Dir) -> u64 {
    size_below(repository, MAX_MEASURED_DEPTH)
}

fn size_below(directory: &Dir, levels: usize) -> u64 {
    let size_of = |name: &OsStr| match directory.status_of(name) {
        Ok(status) if status.kind == FileKind::File => status.size,
        Ok(status) if status.kind == FileKind::Directory && levels > 0 => {
            directory.open_directory(name).map_or(0, |below| size_below(&below, levels - 1))
        }
        _ => 0,
    };
    directory.names().unwrap_or_default().iter().map(|name| size_of(name)).fold(0, u64::saturating_add)
}

/// Returns a hash that changes when git packs objects or references. Blocks.
pub(super) fn packing(repository: &Dir) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    let mut add = |directory: &Dir, name: &OsStr| {
        // A pack gets a new time when one of its objects is written again.
        let status = directory.status_of(name).ok().filter(|_| !name.as_encoded_bytes().starts_with(b"pack-"));
        let stamp = status.map_or([0; 2], |status| [FileStamp::of(&status).attributes, status.id.inode]);
        hasher.update(name.as_encoded_bytes()).update(stamp.map(u64::to_be_bytes).as_flattened());
    };
    add(repository, OsStr::new("packed-refs"));
    for path in PACK_DIRECTORIES {
        let open = repository.open_directory(".");
        let Ok(directory) = path.iter().fold(open, |at, name| at?.open_directory(name)) else { continue };
        let mut names = directory.names().unwrap_or_default();
        names.retain(|name| name.to_str().is_some_and(|name| !is_unfinished(name) && !name.ends_with(".lock")));
        names.sort_unstable();
        names.iter().for_each(|name| add(&directory, name));
    }
    hasher.finalize()
}
