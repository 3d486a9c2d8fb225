//! Stubs of the Unix user functions. Windows has no numeric user and group ids, and a node belongs to the user who runs
//! it.

use std::{io, path::Path, process::Command};

/// Always returns `false`, because Windows has no Unix groups.
pub fn is_in_group(_group: u32) -> bool {
    false
}

/// Fails as unsupported.
pub fn exec_as(_command: &mut Command, _user: u32, _group: u32) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

/// Fails as unsupported.
pub fn give_directory(_path: &Path, _mode: u32, _user: u32, _group: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
