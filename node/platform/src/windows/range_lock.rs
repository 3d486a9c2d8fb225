//! Byte-range locks, which databases use to coordinate their readers and writers. A lock is released when its handle is
//! closed.

use std::{fs::File, io, ops::Range, os::windows::io::AsRawHandle as _};

use windows_sys::Win32::{
    Storage::FileSystem::{LOCKFILE_EXCLUSIVE_LOCK, LOCKFILE_FAIL_IMMEDIATELY, LockFileEx, UnlockFile},
    System::IO::{OVERLAPPED, OVERLAPPED_0_0},
};

use super::{check, is_in_use};

const SHARED: u32 = 0;

/// Returns the low half and the high half.
fn halves(number: u64) -> (u32, u32) {
    (number as u32, (number >> 32) as u32)
}

fn wide(bytes: &Range<u32>) -> Range<u64> {
    bytes.start.into()..bytes.end.into()
}

pub(super) fn lock(file: &File, bytes: Range<u64>, kind: u32) -> io::Result<()> {
    let start = halves(bytes.start);
    let length = halves(bytes.end - bytes.start);
    let mut at = OVERLAPPED::default();
    at.Anonymous.Anonymous = OVERLAPPED_0_0 { Offset: start.0, OffsetHigh: start.1 };
    // SAFETY: the handle is open, and a call that does not wait does not keep `at`.
    check(unsafe { LockFileEx(file.as_raw_handle(), kind | LOCKFILE_FAIL_IMMEDIATELY, 0, length.0, length.1, &mut at) })
}

pub(super) fn unlock(file: &File, bytes: Range<u64>) {
    let start = halves(bytes.start);
    let length = halves(bytes.end - bytes.start);
    // SAFETY: the handle is open.
    let _not_locked = unsafe { UnlockFile(file.as_raw_handle(), start.0, start.1, length.0, length.1) };
}

/// Takes a shared lock on `bytes`, which keeps writers from locking them. Returns `false` at once if a writer holds a
/// lock, or if the file system has no locks.
pub fn lock_for_reading(file: &File, bytes: &Range<u32>) -> bool {
    lock(file, wide(bytes), SHARED).is_ok()
}

/// Releases a lock. `bytes` must be exactly the range that was locked.
pub fn unlock_range(file: &File, bytes: &Range<u32>) {
    unlock(file, wide(bytes));
}

/// Returns whether another handle has locked any of `bytes` for writing.
pub fn is_write_locked(file: &File, bytes: &Range<u32>) -> bool {
    is_refused(file, bytes, SHARED)
}

/// Returns whether another handle has locked any of `bytes`, for reading or for writing.
pub fn is_locked(file: &File, bytes: &Range<u32>) -> bool {
    is_refused(file, bytes, LOCKFILE_EXCLUSIVE_LOCK)
}

/// Returns whether a lock of this `kind` would be refused. Windows has no query for that, so the lock is taken for a
/// moment.
fn is_refused(file: &File, bytes: &Range<u32>, kind: u32) -> bool {
    lock(file, wide(bytes), kind).inspect(|()| unlock_range(file, bytes)).is_err_and(|why| is_in_use(&why))
}
