//! File system abstraction of the store: files, directories and the index. Tests substitute a disk that loses, tears
//! and reorders unsynced writes.

use std::{
    fmt,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, IoSlice, Read as _},
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
    thread,
};

use super::{
    StoreError,
    health::DiskSpace,
    index::{Index, merge_tree::MergeTree, vacuum::VacuumedIndex},
    read_only::ReadOnlyDisk,
};

/// Maximum size of one write. Larger writes make the speed of `add` erratic (docs/dev/store.md).
pub(super) const WRITE_BYTES: usize = 256 * 1024;

/// Bytes after which write-back starts, so that the disk is not idle until the sync. Measured: storing 1 GiB takes 1.9
/// s instead of 2.3 s, also with 256 KiB or 4 MiB.
const WRITEBACK_BYTES: u64 = 1024 * 1024;

/// Read-ahead size per call and in total. The total covers the index of four million chunks; more might evict unscanned
/// pages from a small machine's cache (not measured).
const READ_BYTES: usize = 1024 * 1024;
const READ_AHEAD_BYTES: u64 = 1024 * 1024 * 1024;

/// A file system. Creations, renames and removals survive a power cut once their directory is synced.
pub(super) trait Disk: fmt::Debug + Send + Sync {
    /// Creates or truncates a file that only this user can read.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reading, and for writing if `writable`.
    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn DiskFile>>;
    /// Lists the names in a directory, unordered.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> bool;
    /// Renames a file or directory within its parent, replacing any file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory that only this user can enter, unless it exists.
    fn make_directory(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory recursively, if it exists.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes the entries of a directory survive a power cut.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Returns the size, free space and mount mode of the directory's file system.
    fn space(&self, directory: &Path) -> io::Result<DiskSpace>;
    /// Syncs the index files in `directory` and evicts them from the page cache, so that later reads hit the disk.
    fn drop_cache(&self, directory: &Path) -> io::Result<()>;
    /// Starts reading the index files sequentially to warm the page cache, because a scan reads them in random order.
    /// Errors are ignored.
    fn read_ahead(&self, _directory: &Path) {}
    /// Opens or creates the index in `directory`.
    fn open_index(&self, directory: &Path) -> Result<Arc<dyn Index>, StoreError>;
    /// Returns a view of this disk on which the data directory `root` can be opened without modifying it.
    fn read_only(&self, root: &Path) -> io::Result<Arc<dyn Disk>>;
}

/// An open file.
pub(super) trait DiskFile: fmt::Debug + Send + Sync {
    /// Returns the length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Fills `bytes` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like `read_at`, but fails with `WouldBlock` unless all bytes are known to be in the page cache.
    fn read_cached(&self, _bytes: &mut [u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }
    /// Writes all `slices` at `offset`. No slice may be empty or longer than [`WRITE_BYTES`].
    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Truncates the file or extends it with zeros.
    fn set_length(&self, length: u64) -> io::Result<()>;
    /// Makes the data and length durable. After a failure the state of the unsynced writes is unknown, even if a later
    /// sync succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// The real file system.
#[derive(Debug)]
pub(super) struct SystemDisk;

impl Disk for SystemDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        Ok(Arc::new(options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?))
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(writable).open(path)?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        // The store's own file names are always UTF-8.
        let names = fs::read_dir(directory)?.map(|found| found.map(|found| found.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        if path.exists() { fs::remove_dir_all(path) } else { Ok(()) }
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let found = rustix::fs::statvfs(directory)?;
        Ok(DiskSpace {
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            read_only: found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
        })
    }

    fn drop_cache(&self, directory: &Path) -> io::Result<()> {
        for found in fs::read_dir(directory)? {
            let path = found?.path();
            if path.is_file() {
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                file.sync_data()?;
                // macOS lacks this call, so there the checksum is verified against the cached index.
                #[cfg(target_os = "linux")]
                rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            }
        }
        Ok(())
    }

    fn read_ahead(&self, directory: &Path) {
        let directory = directory.to_owned();
        // Read-ahead is best effort.
        drop(thread::Builder::new().name("store-read-ahead".into()).spawn(move || warm_cache(&directory)));
    }

    fn open_index(&self, directory: &Path) -> Result<Arc<dyn Index>, StoreError> {
        Ok(Arc::new(MergeTree::open(Arc::new(VacuumedIndex::open(directory)?))?))
    }

    fn read_only(&self, root: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(ReadOnlyDisk::new(root)?))
    }
}

/// Reads the files in `directory` only to load them into the page cache.
fn warm_cache(directory: &Path) -> io::Result<()> {
    let mut bytes = vec![0; READ_BYTES];
    let mut left = READ_AHEAD_BYTES;
    for found in fs::read_dir(directory)? {
        let path = found?.path();
        if !path.is_file() {
            continue;
        }
        let mut file = File::open(path)?;
        while left > 0 {
            match file.read(&mut bytes)? {
                0 => break,
                read => left = left.saturating_sub(read as u64),
            }
        }
    }
    Ok(())
}

/// Starts write-back of `range` without waiting, to speed up the next sync. That sync reports any error.
#[cfg(target_os = "linux")]
fn start_writeback(file: &File, range: Range<u64>) {
    use std::os::fd::AsRawFd as _;

    let [start, length] = [range.start, range.end - range.start].map(|bytes| i64::try_from(bytes).unwrap_or_default());
    // SAFETY: the call takes only integers, and the file descriptor is open.
    #[allow(unsafe_code)]
    unsafe {
        libc::sync_file_range(file.as_raw_fd(), start, length, libc::SYNC_FILE_RANGE_WRITE);
    }
}

#[cfg(not(target_os = "linux"))]
fn start_writeback(_file: &File, _range: Range<u64>) {}

/// Preallocates `range` on ext4 without extending the file, which is cheaper than allocating block by block. Other file
/// systems are skipped: btrfs would not compress the range. The following write reports any error.
#[cfg(target_os = "linux")]
fn preallocate(file: &File, range: Range<u64>) {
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

#[cfg(not(target_os = "linux"))]
fn preallocate(_file: &File, _range: Range<u64>) {}

impl DiskFile for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_cached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let length = bytes.len();
        let into = &mut [io::IoSliceMut::new(bytes)];
        match rustix::io::preadv2(self, into, offset, rustix::io::ReadWriteFlags::NOWAIT) {
            Ok(read) if read == length => Ok(()),
            // The range is only partly cached, or the file system does not support `NOWAIT`.
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn write_at(&self, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        preallocate(self, offset..offset + bytes as u64);
        let mut begun = offset;
        while !slices.is_empty() {
            let mut bytes = 0;
            let fits = slices.iter().take_while(|slice| {
                bytes += slice.len();
                bytes <= WRITE_BYTES
            });
            let count = fits.count().max(1);
            match rustix::io::pwritev(self, &slices[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut slices, written);
                    if offset - begun >= WRITEBACK_BYTES {
                        start_writeback(self, begun..offset);
                        begun = offset;
                    }
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
