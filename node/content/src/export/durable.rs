//! Syncs written files as far as the file system allows. Network shares and FUSE drivers lack some kinds of `fsync`.

use std::{fs::File, io, os::fd::OwnedFd};

use rustix::io::Errno;

/// Whether [`sync_tree`] covers the files. Elsewhere each file is synced when it is finished.
pub(super) const SYNCS_FILES: bool = cfg!(target_os = "linux");

/// Syncs a file. Blocks.
///
/// # Errors
/// The disk failed or is full. Missing support for syncing is not an error.
pub fn sync_file(file: &File) -> io::Result<()> {
    match file.sync_all() {
        // On macOS `sync_all` uses F_FULLFSYNC, which network shares reject.
        Err(why) if Errno::from_io_error(&why).is_some_and(is_unsupported) => if_supported(rustix::fs::fsync(file)),
        done => done,
    }
}

/// Syncs the names in a directory. Blocks.
pub(super) fn sync_directory(directory: &OwnedFd) -> io::Result<()> {
    if_supported(rustix::fs::fsync(directory))
}

/// Syncs a whole tree in one call if the OS can, because syncing a small file costs more than writing it. Blocks.
pub(super) fn sync_tree(tree: &OwnedFd) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    let synced = rustix::fs::syncfs(tree);
    #[cfg(not(target_os = "linux"))]
    let synced = rustix::fs::fsync(tree);
    if_supported(synced)
}

/// Whether an error means that the file system lacks the operation. `NOTSUP` and `OPNOTSUPP` differ on macOS.
pub(super) fn is_unsupported(why: Errno) -> bool {
    [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY].contains(&why)
}

fn if_supported(synced: rustix::io::Result<()>) -> io::Result<()> {
    synced.or_else(|why| if is_unsupported(why) { Ok(()) } else { Err(why.into()) })
}
