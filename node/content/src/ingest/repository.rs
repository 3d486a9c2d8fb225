//! Helps a tree walk read a consistent copy of a git repository while git is modifying it (gitrepository-layout(5)).
//!
//! git writes objects before the references to them, so a walk that reads the objects last gets every object that it
//! needs. The exception is packing, which moves objects and references into files that the walk may already have
//! passed. The walk then reads the repository again.

use std::ffi::OsStr;

use p2p_node_platform::{Dir, FileKind};

use crate::{
    scan_cache::FileStamp,
    scanner::{OBJECTS, is_unfinished},
};

/// The directories whose files hold or index many objects or references. git writes changes in them to new files
/// instead of modifying existing ones.
const PACK_DIRECTORIES: [&[&str]; 4] =
    [&[OBJECTS, "pack"], &[OBJECTS, "info"], &[OBJECTS, "info", "commit-graphs"], &["reftable"]];

/// Maximum directory depth when measuring a repository. Each level holds a file descriptor, and even repositories with
/// nested submodules are shallower.
const MAX_MEASURED_DEPTH: usize = 16;

/// Returns the total size in bytes of a repository's files, ignoring those that cannot be listed. Blocks.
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
        // Pack files are identified by name alone, because git updates a pack's mtime when one of its objects is
        // written again.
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
