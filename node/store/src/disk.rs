//! File system abstraction of the store: files, directories and the index. Tests substitute a disk that loses, tears
//! and reorders unsynced writes.

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, IoSlice, Read as _},
    path::Path,
    sync::Arc,
    thread,
};

use p2p_node_platform::{self as platform, PositionedIo as _};

use super::{
    StoreError,
    health::DiskSpace,
    index::{Index, merge_tree::MergeTree, vacuum::VacuumedIndex},
    read_only::ReadOnlyDisk,
};

/// Maximum size of one write. Larger writes make the speed of `add` erratic (docs/dev/store.md).
pub(super) const WRITE_BYTES: usize = 256 * 1024;

/// Write-back is started each time this many bytes have been written, so that the disk is not idle until the sync.
/// Measured: storing 1 GiB takes 1.9 s instead of 2.3 s, and the same with 256 KiB or 4 MiB.
const WRITEBACK_BYTES: u64 = 1024 * 1024;

/// Size of each read that warms the page cache with the index files. The total, `READ_AHEAD_BYTES`, covers the index of
/// four million chunks; more might evict unscanned pages from a small machine's cache (not measured).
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
    /// Returns whether the file system rejects writes to this file, without accessing the disk. After an error, ext4
    /// does so although it is still mounted read-write (since Linux 6.15).
    fn rejects_writes(&self) -> bool {
        false
    }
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
        let mut options = platform::private_file_options();
        Ok(Arc::new(options.read(true).write(true).create(true).truncate(true).open(path)?))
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
        platform::retry_while_open(|| fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        platform::retry_while_open(|| fs::remove_file(path))
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        platform::create_private_directory(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        if path.exists() { platform::retry_while_open(|| fs::remove_dir_all(path)) } else { Ok(()) }
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        platform::sync_directory(directory)
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let found = platform::disk_space(directory)?;
        Ok(DiskSpace { free_bytes: found.free_bytes, total_bytes: found.total_bytes, read_only: found.is_read_only })
    }

    fn drop_cache(&self, directory: &Path) -> io::Result<()> {
        for found in fs::read_dir(directory)? {
            let path = found?.path();
            if path.is_file() {
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                file.sync_data()?;
                // On systems that cannot evict a file, the index checksum is verified against the cached pages instead.
                platform::evict_from_cache(&file)?;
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

impl DiskFile for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn read_cached(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if platform::read_cached(self, bytes, offset) { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn write_at(&self, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        platform::preallocate(self, offset..offset + bytes as u64);
        let mut begun = offset;
        while !slices.is_empty() {
            let mut bytes = 0;
            let fits = slices.iter().take_while(|slice| {
                bytes += slice.len();
                bytes <= WRITE_BYTES
            });
            let count = fits.count().max(1);
            match platform::write_vectored_at(self, &slices[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut slices, written);
                    if offset - begun >= WRITEBACK_BYTES {
                        platform::start_writeback(self, begun..offset);
                        begun = offset;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// An empty write can report an error but has no other effect (write(2)). Windows may update the file's times.
    /// XFS accepts it even after it has shut down, but then fails `fstat`.
    #[cfg(target_os = "linux")]
    fn rejects_writes(&self) -> bool {
        std::os::unix::fs::FileExt::write_at(self, &[], 0).is_err() || self.metadata().is_err()
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
