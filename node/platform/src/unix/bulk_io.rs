//! Unix system calls that speed up reading and writing large files.

use std::{
    fs::File,
    io::{self, IoSlice},
    ops::Range,
};

/// Writes a prefix of `slices` at `offset`, and returns the number of bytes written.
pub fn write_vectored_at(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    Ok(rustix::io::pwritev(file, slices, offset)?)
}

/// Fills `bytes` from the page cache without blocking. Returns `false` unless all of them could be read from the cache.
#[cfg(target_os = "linux")]
pub fn read_cached(file: &File, bytes: &mut [u8], offset: u64) -> bool {
    let length = bytes.len();
    rustix::io::preadv2(file, &mut [io::IoSliceMut::new(bytes)], offset, rustix::io::ReadWriteFlags::NOWAIT)
        == Ok(length)
}

/// Always returns `false`, because only Linux can read from the page cache without blocking.
#[cfg(not(target_os = "linux"))]
pub fn read_cached(_file: &File, _bytes: &mut [u8], _offset: u64) -> bool {
    false
}

/// Evicts an fsynced file from the page cache, so that the next reads come from the disk.
#[cfg(target_os = "linux")]
pub fn evict_from_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Does nothing, because evicting a file from the page cache is supported only on Linux.
#[cfg(not(target_os = "linux"))]
pub fn evict_from_cache(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Starts write-back of `range` without waiting, to speed up the next sync. That sync reports any error.
#[cfg(target_os = "linux")]
pub fn start_writeback(file: &File, range: Range<u64>) {
    use std::os::fd::AsRawFd as _;

    let [start, length] = [range.start, range.end - range.start].map(|bytes| i64::try_from(bytes).unwrap_or_default());
    // SAFETY: the call takes only integers, and the file descriptor is open.
    #[allow(unsafe_code)]
    unsafe {
        nix::libc::sync_file_range(file.as_raw_fd(), start, length, nix::libc::SYNC_FILE_RANGE_WRITE);
    }
}

/// Does nothing, because starting write-back early is supported only on Linux.
#[cfg(not(target_os = "linux"))]
pub fn start_writeback(_file: &File, _range: Range<u64>) {}

/// Preallocates `range` on ext4 without extending the file, which is cheaper than allocating block by block. Other file
/// systems are skipped: btrfs would not compress the range. The following write reports any error.
#[cfg(target_os = "linux")]
pub fn preallocate(file: &File, range: Range<u64>) {
    use rustix::fs::{FallocateFlags, fallocate, fstatfs};

    /// `EXT4_SUPER_MAGIC` (linux/magic.h).
    const EXT4: u32 = 0xEF53;
    /// Smaller ranges are not worth the system call.
    const MIN_BYTES: u64 = 256 * 1024;
    let bytes = range.end - range.start;
    if bytes >= MIN_BYTES && fstatfs(file).is_ok_and(|found| found.f_type as u32 == EXT4) {
        let _ = fallocate(file, FallocateFlags::KEEP_SIZE, range.start, bytes);
    }
}

/// Does nothing, because preallocation is supported only on Linux.
#[cfg(not(target_os = "linux"))]
pub fn preallocate(_file: &File, _range: Range<u64>) {}
