//! Advisory byte-range locks, which databases use to coordinate their readers and writers.
//!
//! A lock is released when the file is closed. On Linux it belongs to the handle, so closing another handle of the same
//! file does not release it.

use std::{fs::File, ops::Range};

use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
};

fn request(kind: libc::c_short, bytes: &Range<u32>) -> libc::flock {
    libc::flock {
        l_type: kind,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: bytes.start as libc::off_t,
        l_len: bytes.len() as libc::off_t,
        l_pid: 0,
    }
}

fn set(file: &File, request: &libc::flock) -> bool {
    #[cfg(target_os = "linux")]
    let command = FcntlArg::F_OFD_SETLK(request);
    #[cfg(not(target_os = "linux"))]
    let command = FcntlArg::F_SETLK(request);
    fcntl(file, command).is_ok()
}

/// Takes a shared lock on `bytes`, which keeps writers from locking them. Returns `false` at once if a writer holds a
/// lock, or if the file system has no locks.
pub fn lock_for_reading(file: &File, bytes: &Range<u32>) -> bool {
    set(file, &request(libc::F_RDLCK as libc::c_short, bytes))
}

/// Releases the lock on `bytes`.
pub fn unlock_range(file: &File, bytes: &Range<u32>) {
    set(file, &request(libc::F_UNLCK as libc::c_short, bytes));
}

/// Returns whether another process has locked any of `bytes` for writing.
pub fn is_write_locked(file: &File, bytes: &Range<u32>) -> bool {
    is_refused(file, request(libc::F_RDLCK as libc::c_short, bytes))
}

/// Returns whether another process has locked any of `bytes`, for reading or for writing.
pub fn is_locked(file: &File, bytes: &Range<u32>) -> bool {
    is_refused(file, request(libc::F_WRLCK as libc::c_short, bytes))
}

fn is_refused(file: &File, mut found: libc::flock) -> bool {
    fcntl(file, FcntlArg::F_GETLK(&mut found)).is_ok() && found.l_type != libc::F_UNLCK as libc::c_short
}
