//! The *footprint* of a `get`: what it wrote to one destination. It is stored in a [`ScanCache`].
//!
//! Each directory has two blocks: the *found* block lists the entries that the last [survey](super::survey) found
//! unchanged, and the *written* block lists the entries written since. The written block takes precedence if it exists.
//! After an interrupted update both apply, because the destination is then a mix of the two. The destination itself is
//! stored as the only entry of a directory that has the root's id.

use std::{io, path::Path, sync::Mutex, time::Duration};

use bytes::Bytes;
use p2p_node_util::lock;

use super::{ExportError, Result};
use crate::scan_cache::{CacheUse, PathId, RecordedBlock, RecordedDirectory, RecordedEntry, ScanCache};

/// The secret from which path ids are derived. Footprints use this constant in place of a key.
const SECRET: &[u8] = b"1";
/// Suffixes appended to a path id to form the id of a block. They cannot collide with a file name, which never contains
/// a slash.
const WRITTEN: &[u8] = b"/written";
const STATE: &[u8] = b"/state";
/// The value of the state block while an update is modifying the destination. Otherwise the block holds
/// [`directory_identity`].
const UPDATING: &[u8] = b"updating";

/// The locked footprint of what `get` wrote to a destination. The default value is empty and persists nothing. Every
/// method may block.
#[derive(Default, Debug)]
pub(super) struct Footprint {
    file: Mutex<Option<ScanCache>>,
    pub(super) root: PathId,
    /// The state block as the last `get` left it.
    state: Bytes,
    /// Unix time at which every recorded file was known to have its recorded content.
    pub(super) verified_at: Duration,
}

impl Footprint {
    /// Opens the footprint, stored in the directory `footprints`, of downloads of `origin` to `path`. A symbolic link
    /// in the last component of `path` is not followed.
    ///
    /// # Errors
    /// Fails if another `get` holds the footprint. Any other failure returns the default footprint.
    pub(super) fn open(footprints: Option<&Path>, path: &Path, origin: Option<&str>, create: bool) -> Result<Self> {
        let canonical = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
        let Some((footprints, canonical)) = footprints.zip(canonical()) else { return Ok(Self::default()) };
        let identity =
            [b"get", canonical.as_os_str().as_encoded_bytes(), b"\0", origin.unwrap_or("").as_bytes()].concat();
        if !create && !ScanCache::exists(footprints, &identity) {
            return Ok(Self::default());
        }
        match ScanCache::open(footprints, CacheUse::Written, &identity, SECRET) {
            Ok(file) => Ok(Self {
                root: file.root(),
                state: file.load_note(file.root().child(STATE)),
                verified_at: Duration::from_secs(file.scanned_at),
                file: Mutex::new(Some(file)),
            }),
            Err(why) if why.kind() == io::ErrorKind::WouldBlock => Err(ExportError::Busy(path.display().to_string())),
            Err(_) => Ok(Self::default()),
        }
    }

    /// Returns the id of the destination itself.
    pub(super) fn top(&self) -> PathId {
        self.root.child(b"")
    }

    pub(super) fn has_earlier_get(&self) -> bool {
        !self.state.is_empty()
    }

    pub(super) fn was_interrupted(&self) -> bool {
        self.state == UPDATING
    }

    /// Returns whether `path` is still the directory that the last `get` wrote, rather than a directory created later
    /// under the same name.
    pub(super) fn describes(&self, path: &Path) -> bool {
        self.was_interrupted() || self.state == directory_identity(path)[..]
    }

    pub(super) fn found(&self, id: PathId) -> Option<RecordedDirectory> {
        lock(&self.file).as_ref()?.load(id)
    }

    pub(super) fn written(&self, id: PathId) -> Option<RecordedDirectory> {
        self.found(id.child(WRITTEN))
    }

    /// Saves a directory's block of found entries, and clears its block of written entries.
    pub(super) fn save_found(&self, id: PathId, block: RecordedBlock) {
        self.save(id, block);
        self.save_note(id.child(WRITTEN), &[]);
    }

    pub(super) fn save_written(&self, id: PathId, block: RecordedBlock) {
        self.save(id.child(WRITTEN), block);
    }

    pub(super) fn save_top(&self, entry: &RecordedEntry) {
        let mut block = RecordedBlock::default();
        block.put(self.top(), entry);
        self.save_written(self.root, block);
    }

    /// Durably records that an update is starting, which will change the destination from the found entries to the
    /// written entries.
    pub(super) fn begin_update(&self, verified_at: Duration) -> io::Result<()> {
        self.save_note(self.root.child(STATE), UPDATING);
        lock(&self.file).as_mut().map_or(Ok(()), |file| file.checkpoint(verified_at.as_secs()))
    }

    /// Saves and unlocks the footprint of a finished `get` to `path`.
    pub(super) fn commit(&self, path: &Path, verified_at: Duration) {
        self.save_note(self.root.child(STATE), &directory_identity(path));
        if let Some(file) = lock(&self.file).take() {
            file.commit(verified_at.as_secs());
        }
    }

    /// Unlocks the footprint and drops the unsaved changes. A running survey then ends.
    pub(super) fn close(&self) {
        lock(&self.file).take();
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.file).is_some()
    }

    fn save(&self, id: PathId, block: RecordedBlock) {
        if let Some(file) = &mut *lock(&self.file) {
            file.save(id, block, None);
        }
    }

    fn save_note(&self, id: PathId, note: &[u8]) {
        if let Some(file) = &mut *lock(&self.file) {
            file.save_note(id, note);
        }
    }
}

/// Identifies a directory by its creation time, or by its inode number if the file system has no creation times. The
/// time is preferred because inode numbers are reused immediately.
fn directory_identity(path: &Path) -> [u8; 16] {
    let inode = || p2p_node_platform::status(path).map_or(0, |found| found.id.inode.into());
    p2p_node_platform::birth_time(path).map_or_else(inode, |time| time.as_nanos()).to_be_bytes()
}
