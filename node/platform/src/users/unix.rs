//! Group membership, switching users and changing owners on Unix.

use std::{
    fs::DirBuilder,
    io,
    os::unix::{
        fs::{DirBuilderExt as _, chown},
        process::CommandExt as _,
    },
    path::Path,
    process::Command,
};

use rustix::process::{getegid, getgroups};

/// Whether this process has the rights of `group`.
pub fn is_in_group(group: u32) -> bool {
    getegid().as_raw() == group || getgroups().unwrap_or_default().iter().any(|one| one.as_raw() == group)
}

/// Replaces this process by `command`, run as another user. Returns only if that fails.
pub fn exec_as(command: &mut Command, user: u32, group: u32) -> io::Error {
    command.uid(user).gid(group).exec()
}

/// Changes the owner of a directory, after creating it with `mode` if it is missing.
pub fn give_directory(path: &Path, mode: u32, user: u32, group: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(why) if why.kind() != io::ErrorKind::AlreadyExists => Err(why),
        _ => chown(path, Some(user), Some(group)),
    }
}
