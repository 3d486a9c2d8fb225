//! Makes files private on Unix, using file modes.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use rustix::fs::Mode;

/// Returns the permissions of the owner, the group and all others.
pub fn mode(path: &Path) -> io::Result<u32> {
    fs::metadata(path).map(|meta| meta.mode() & 0o777)
}

/// Sets the permissions that [`mode`] returns. It exists only on Unix.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Makes a file accessible only to its owner.
pub fn restrict(path: &Path) -> io::Result<()> {
    set_mode(path, 0o600)
}

/// Tells the user how to make a file private.
pub fn restrict_hint(path: &Path) -> String {
    format!("run `chmod 600 {}` if no other user has read it", crate::shell::quote(path))
}

/// Restricts an existing data directory if it is empty. Otherwise its permissions are the user's choice.
pub fn adopt_directory(path: &Path) -> io::Result<()> {
    let is_empty = fs::read_dir(path)?.next().is_none();
    let meta = fs::metadata(path)?;
    if is_empty && meta.mode() & 0o077 != 0 && meta.uid() == crate::current_user() {
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Fails if the data directory's file system ignores modes, so that every user could read the secrets in it.
pub fn check_data_directory(path: &Path) -> crate::error::Result<()> {
    let probe = path.join(format!(".probe-{}", std::process::id()));
    // A directory that is full or read-only is reported by the store.
    let Ok(file) = create_secret(&probe) else { return Ok(()) };
    drop(file);
    let _may_be_refused = restrict(&probe);
    let is_public = mode(&probe).is_ok_and(|mode| mode & 0o007 != 0);
    let _harmless_if_it_stays = fs::remove_file(&probe);
    if is_public {
        Err(crate::unix::file_system::unsuitable(path, "cannot protect its keys from other users"))
    } else {
        Ok(())
    }
}

/// Creates a new file that only this user can read.
pub fn create_secret(path: &Path) -> io::Result<File> {
    crate::private_file_options().write(true).create_new(true).open(path)
}

/// Returns this process's umask, which may differ from the daemon's.
#[allow(clippy::useless_conversion)] // A mode has 16 bits on macOS.
pub fn umask() -> u32 {
    // The umask can only be read by setting it.
    let umask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(umask);
    u32::from(umask.bits())
}
