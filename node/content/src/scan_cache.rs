//! Caches the stamp (size, times and inode) and the CID of each path in a folder, so that unchanged files need not be
//! read or written again. `add`, `sync` and `get` all keep such a *scan cache*.
//!
//! A scan cache says nothing about where chunks are stored, and is rarely synced to disk. A missing or damaged part only
//! causes files to be read again. Names are stored as hashes. A folder has one scan cache for each combination of key and
//! chunker, because these determine the CIDs, and one for each stored name that is written to the folder.
//!
//! The file consists of a header and a log with one block per directory. Only changed directories are appended, and the
//! log is compacted once half of it is obsolete. Memory holds 100 bytes per directory, plus the blocks of the open
//! directories.
//!
//! Even with a scan cache, an add examines the attributes of every file, and sorts all chunks of the tree if any file has
//! changed. A file that is moved without its directory is read again, and a second concurrent add of the same path
//! reads every file.

mod directory;
mod earlier;
mod entry;
mod stamp;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use bytes::{Buf as _, Bytes};
use p2p_node_platform::{self as platform, PositionedIo as _};
use p2p_protocol::Cid;

pub(crate) use self::{
    directory::{PathId, RecordedBlock, RecordedDirectory},
    entry::{RecordedEntry, RecordedPiece},
    stamp::FileStamp,
};

/// Subdirectory of the data directory for the daemon's scan caches.
pub const SCANS: &str = "scans";
/// Subdirectory of another Unix user's cache directory that holds that user's scan caches. An add excludes it if it
/// contains the [`MARKER`] file.
pub const OTHER_USER_SCANS: &str = "p2p-node-scans";
/// Name of an empty file beside the scan caches. Its mtime is the time of the last search for unused records.
pub(crate) const MARKER: &str = "scan-records";
/// Name of the note in which a scan cache has the CID of its content. No file name contains a slash.
pub(crate) const CONTENT_NOTE: &[u8] = b"/content";
/// The header: the root's id, the end of the committed blocks (8 bytes), and the time of the last scan (8).
const HEADER_BYTES: u64 = 32;
/// The start of a block: the directory's id, the length of the body (4 bytes), and its checksum (16).
const BLOCK_HEADER_BYTES: u64 = 36;
/// Age at which an unused cache is deleted. By then, all its files are long overdue for their periodic re-read.
const MAX_AGE: Duration = Duration::from_secs(90 * 86_400);
/// Interval between searches for unused records.
const PRUNE_INTERVAL: Duration = Duration::from_secs(86_400);

/// What the entries of a scan cache describe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CacheUse {
    /// Files that were read from the folder.
    Read,
    /// Files that were written to the folder.
    Written,
}

#[derive(Clone, Copy, Debug)]
struct CacheBlock {
    offset: u64,
    /// Length in bytes, including the block's header.
    length: u64,
    /// Whether this scan has saved the directory.
    live: bool,
}

/// The scan cache of one tree, locked for one scan. Every method blocks.
#[derive(Debug)]
pub(crate) struct ScanCache {
    path: PathBuf,
    file: File,
    root: PathId,
    purpose: CacheUse,
    blocks: HashMap<PathId, CacheBlock>,
    end: u64,
    /// The Unix time of the last committed scan, or 0.
    pub(crate) scanned_at: u64,
}

impl ScanCache {
    /// Opens or creates the scan cache in `directory` that `identity` selects. It starts empty if it was written with
    /// another `secret`. Fails with [`io::ErrorKind::WouldBlock`] if it is in use.
    pub(crate) fn open(directory: &Path, purpose: CacheUse, identity: &[u8], secret: &[u8]) -> io::Result<Self> {
        let read = || Self::read(record_path(directory, identity), purpose, PathId::root(identity, secret));
        let opened =
            platform::create_private_directory(directory).and_then(|()| prune(directory)).and_then(|()| read());
        opened.inspect_err(|error| tracing::debug!(%error, "cannot open the record of a folder"))
    }

    pub(crate) fn exists(directory: &Path, identity: &[u8]) -> bool {
        record_path(directory, identity).exists()
    }

    fn read(path: PathBuf, purpose: CacheUse, root: PathId) -> io::Result<Self> {
        let file = platform::open_private_file(&path)?;
        file.try_lock()?;
        let mut cache = Self { path, file, root, purpose, blocks: HashMap::new(), end: HEADER_BYTES, scanned_at: 0 };
        let header = cache.read_at(0, HEADER_BYTES).unwrap_or_default();
        if let Some(mut numbers) = header.strip_prefix(&root.0) {
            let committed = numbers.get_u64().min(cache.file.metadata()?.len());
            cache.scanned_at = numbers.get_u64();
            while let Ok(mut head) = cache.read_at(cache.end, BLOCK_HEADER_BYTES) {
                let id = PathId(head.get_u128().to_be_bytes());
                let length = BLOCK_HEADER_BYTES + u64::from(head.get_u32());
                if cache.end + length > committed {
                    break;
                }
                cache.blocks.insert(id, CacheBlock { offset: cache.end, length, live: false });
                cache.end += length;
            }
        }
        cache.file.set_len(cache.end)?;
        Ok(cache)
    }

    /// Returns the id from which the ids of all entries derive.
    pub(crate) fn root(&self) -> PathId {
        self.root
    }

    /// Returns a directory as it was last saved, unless it is missing or damaged.
    pub(crate) fn load(&self, id: PathId) -> Option<RecordedDirectory> {
        let (body, is_earlier) = self.load_block(id)?;
        RecordedDirectory::decode(if is_earlier { earlier::convert(&body, self.purpose)?.into() } else { body })
    }

    pub(crate) fn has(&self, id: PathId) -> bool {
        self.blocks.contains_key(&id)
    }

    /// Returns whether this scan has saved a directory or a note.
    pub(crate) fn is_saved(&self, id: PathId) -> bool {
        self.blocks.get(&id).is_some_and(|block| block.live)
    }

    /// Returns a [note](Self::save_note), which is empty if it is missing or damaged.
    pub(crate) fn load_note(&self, id: PathId) -> Bytes {
        self.load_block(id).map(|(body, _)| body).unwrap_or_default()
    }

    /// Returns the body of a block, and whether version 0.1 wrote it.
    fn load_block(&self, id: PathId) -> Option<(Bytes, bool)> {
        let block = self.blocks.get(&id)?;
        let mut head = self.read_at(block.offset, block.length).ok()?;
        let body = head.split_off(BLOCK_HEADER_BYTES as usize);
        let is_earlier = [false, true].into_iter().find(|is_earlier| head == block_header(id, &body, *is_earlier))?;
        Some((body, is_earlier))
    }

    /// Replaces the entries of a directory. `loaded` is the directory's old content, if the caller has already loaded
    /// it.
    pub(crate) fn save(&mut self, id: PathId, entries: RecordedBlock, loaded: Option<&RecordedDirectory>) {
        let body = entries.finish();
        let is_same = |old: &RecordedDirectory| old.block == body;
        let is_unchanged = loaded.map_or_else(|| self.load(id).as_ref().is_some_and(is_same), is_same);
        self.keep_or_append(id, (!is_unchanged).then_some(&body));
    }

    /// Saves opaque bytes under `id`. Saving an empty note under a directory's id erases that directory from the
    /// scan cache.
    pub(crate) fn save_note(&mut self, id: PathId, body: &[u8]) {
        self.keep_or_append(id, (self.load_note(id) != body).then_some(body));
    }

    fn keep_or_append(&mut self, id: PathId, changed: Option<&[u8]>) {
        let Some(body) = changed else {
            self.blocks.entry(id).and_modify(|block| block.live = true);
            return;
        };
        let block = [&block_header(id, body, false)[..], body].concat();
        match self.file.write_all_at(&block, self.end) {
            Ok(()) => {
                self.blocks.insert(id, CacheBlock { offset: self.end, length: block.len() as u64, live: true });
                self.end += block.len() as u64;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot write the record of a folder");
                // Discard the old block and the file, because the block may hold a CID that this scan found to be
                // outdated.
                self.blocks.remove(&id);
                let _ = fs::remove_file(&self.path);
            }
        }
    }

    /// Makes the blocks saved so far survive a crash. Fails if an earlier block could not be saved.
    pub(crate) fn checkpoint(&mut self, scanned_at: u64) -> io::Result<()> {
        self.scanned_at = scanned_at;
        fs::metadata(&self.path)?;
        self.write_header(&self.file, self.end)?;
        // Some file systems cannot sync.
        let _ = self.file.sync_data();
        Ok(())
    }

    /// Keeps all recorded directories at the next commit. Used by a scan that visits only some of them.
    pub(crate) fn keep_all(&mut self) {
        self.blocks.values_mut().for_each(|block| block.live = true);
    }

    /// Makes the saved directories visible to the next scan. Directories that were not saved are dropped at a later
    /// compaction.
    pub(crate) fn commit(mut self, scanned_at: u64) {
        self.scanned_at = scanned_at;
        self.blocks.retain(|_, block| block.live);
        let live = HEADER_BYTES + self.blocks.values().map(|block| block.length).sum::<u64>();
        let committed = self.write_header(&self.file, self.end);
        let compacted = committed.and_then(|()| if self.end > 2 * live { self.compact() } else { Ok(()) });
        if let Err(error) = compacted {
            tracing::debug!(%error, "cannot finish the record of a folder");
        }
    }

    fn compact(self) -> io::Result<()> {
        let directory = self.path.parent().unwrap_or(&self.path);
        let (compacted, mut end) = (tempfile::NamedTempFile::new_in(directory)?, HEADER_BYTES);
        let mut blocks: Vec<_> = self.blocks.values().collect();
        blocks.sort_unstable_by_key(|block| block.offset);
        for block in blocks {
            compacted.as_file().write_all_at(&self.read_at(block.offset, block.length)?, end)?;
            end += block.length;
        }
        self.write_header(compacted.as_file(), end)?;
        if let Err(refused) = compacted.persist(&self.path) {
            // Windows cannot replace a file that is open, whether by this scan cache or by a scan that has started since.
            // Close it and retry.
            let path = self.path.clone();
            drop(self);
            refused.file.persist(path)?;
        }
        Ok(())
    }

    fn write_header(&self, file: &File, end: u64) -> io::Result<()> {
        file.write_all_at(&[&self.root.0[..], &end.to_be_bytes(), &self.scanned_at.to_be_bytes()].concat(), 0)
    }

    fn read_at(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
    }
}

/// Unlocks explicitly. Closing is not enough, because a child forked by another thread briefly shares the file.
impl Drop for ScanCache {
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

fn record_path(directory: &Path, identity: &[u8]) -> PathBuf {
    directory.join(&blake3::hash(identity).to_hex()[..32])
}

/// Encodes a block's header. The checksum also identifies the block's layout.
fn block_header(id: PathId, body: &[u8], is_earlier: bool) -> Vec<u8> {
    let checksum = if is_earlier { id } else { id.child(b"/layout 2") }.child(body);
    // `RecordedBlock` bounds the length.
    [&id.0[..], &(body.len() as u32).to_be_bytes(), &checksum.0].concat()
}

/// Deletes the scan caches in `directory` whose content is no longer stored, because they hold the hashes of its files.
/// Blocks.
///
/// # Errors
/// Fails if the directory cannot be listed, or if a scan cache cannot be deleted.
pub fn drop_unstored(directory: &Path, is_stored: impl Fn(Cid) -> bool) -> io::Result<()> {
    for entry in platform::if_found(fs::read_dir(directory))?.into_iter().flatten() {
        let path = entry?.path();
        let mut root = PathId([0; 16]);
        let opened = File::open(&path).and_then(|file| file.read_exact_at(&mut root.0, 0));
        // A scan cache that is in use is skipped, because its scan is about to give it a new root.
        let Ok(cache) = opened.and_then(|()| ScanCache::read(path.clone(), CacheUse::Read, root)) else {
            continue;
        };
        if Cid::from_bytes(&cache.load_note(root.child(CONTENT_NOTE))).is_ok_and(|content| !is_stored(content)) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Deletes the scan caches that were not used for [`MAX_AGE`].
fn prune(directory: &Path) -> io::Result<()> {
    let age = |path: &Path| fs::metadata(path).ok()?.modified().ok()?.elapsed().ok();
    if age(&directory.join(MARKER)).is_some_and(|age| age < PRUNE_INTERVAL) {
        return Ok(());
    }
    let marker = platform::open_private_file(&directory.join(MARKER))?;
    marker.set_modified(SystemTime::now())?;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if age(&path).is_some_and(|age| age > MAX_AGE) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
