//! Abstracts the differences between operating systems (`docs/dev/platforms.md`). The file operations are at the crate
//! root, and all of them block.
//!
//! Directory entries are accessed through an open [`Dir`], and symbolic links are never followed, so replacing a
//! directory with a link cannot lead a walk out of its tree. The modules `unix` and `windows` export the same names.

pub mod acl;
pub mod clock;
pub mod consent;
pub mod console;
pub mod desktop;
pub mod error;
mod git_config;
pub mod local_socket;
pub mod machine;
mod marks;
mod names;
pub mod network;
mod open_files;
mod polled_files;
pub mod privacy;
pub mod process;
pub mod service;
pub mod shell;
mod status;
#[cfg(test)]
mod tests;
#[cfg(unix)]
mod unix;
pub mod users;
#[cfg(windows)]
mod win32;
#[cfg(windows)]
mod windows;

pub use dunce::canonicalize;

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;
pub use self::{
    git_config::GitDisk,
    names::{is_device_name, is_reserved_character},
    open_files::OpenFiles,
    polled_files::{PolledFiles, WATCH_MISSES_OPEN_FILES},
    status::{ExtendedAttributes, FileId, FileKind, FileStatus, FileSystemSpace, FileTime},
};

/// Whether one watch covers a whole directory tree. Linux instead watches individual directories, so excluded
/// directories need no watch there.
pub const WATCHES_TREES: bool = !cfg!(target_os = "linux");

/// Runs `work` with a umask of 0, on a thread of its own so that no other thread is affected. The umask stays in effect
/// on systems other than Linux, and in a sandbox that forbids `unshare`.
pub fn without_umask(work: impl FnOnce() -> std::io::Result<()> + Send) -> std::io::Result<()> {
    let unmasked = || {
        // SAFETY: the call takes only an integer, and separates only this thread's umask, root and working directory.
        #[cfg(target_os = "linux")]
        #[allow(unsafe_code)]
        if unsafe { nix::libc::unshare(nix::libc::CLONE_FS) } == 0 {
            rustix::process::umask(rustix::fs::Mode::empty());
        }
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, unmasked)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Converts a "not found" error into `None`.
pub fn if_found<T>(outcome: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match outcome {
        Err(why) if why.kind() == std::io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Opens or creates a file that only this user can read.
pub fn open_private_file(path: &std::path::Path) -> std::io::Result<std::fs::File> {
    private_file_options().read(true).write(true).create(true).truncate(false).open(path)
}
