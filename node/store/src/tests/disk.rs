//! In-memory test disk. A power cut keeps synced data, and loses, tears or reorders the rest.
//!
//! Writes are visible at once, as in a page cache, and survive a killed process. A power cut applies a random subset of
//! the pending sectors and directory changes. A failed sync writes some data and, like Linux, leaves the rest readable
//! but never writes it.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, IoSlice},
    ops::Bound,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use p2p_node_platform::media_error;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    StoreError,
    disk::{Disk, DiskFile},
    health::DiskSpace,
    index::{Index, IndexPair, IndexWrite, PredecessorIndex, merge_tree::MergeTree},
};

/// How much unsynced data survives a power cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Survives {
    Nothing,
    /// A random part; sectors have 512 bytes or 4 KiB.
    Some,
}

/// Why every write fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiskBreakage {
    ReadOnly,
    /// Read-only after an error, while the mount's flags still allow writes.
    Aborted,
    Media,
    Full,
}

impl DiskBreakage {
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::ReadOnly | Self::Aborted => io::ErrorKind::ReadOnlyFilesystem.into(),
            Self::Media => media_error(),
            Self::Full => io::ErrorKind::StorageFull.into(),
        }
    }
}

/// The operation to fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InjectedFault {
    /// A file sync fails with EIO.
    Sync,
    /// A write fails halfway with ENOSPC.
    Write,
    /// An index sync fails.
    IndexSync,
}

#[derive(Clone, Debug)]
enum PendingFileChange {
    Bytes(u64, Vec<u8>),
    Length(u64),
}

#[derive(Clone, Debug, Default)]
struct FileInode {
    cached: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<PendingFileChange>,
}

type IndexContents = BTreeMap<Vec<u8>, Bytes>;

#[derive(Clone, Debug, Default)]
struct IndexInode {
    cached: IndexContents,
    durable: IndexContents,
    pending: Vec<Vec<IndexWrite>>,
    /// Whether the index's directory has been synced since its creation.
    directory_synced: bool,
}

#[derive(Clone, Debug)]
enum TestInode {
    File(FileInode),
    Index(IndexInode),
}

#[derive(Clone, Debug)]
enum DirectoryChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String),
}

#[derive(Clone, Debug, Default)]
struct TestDiskDirectory {
    cached: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    pending: Vec<DirectoryChange>,
}

/// Durable and cached contents of the disk.
#[derive(Clone, Debug)]
pub(super) struct TestDiskState {
    nodes: BTreeMap<u64, TestInode>,
    directories: BTreeMap<PathBuf, TestDiskDirectory>,
    next: u64,
    fault: Option<(InjectedFault, u32)>,
    /// If set, every write fails with this error.
    pub(super) broken: Option<DiskBreakage>,
    /// Every read of this byte of any file fails with EIO.
    pub(super) bad_offset: Option<u64>,
    /// Maximum file size in bytes.
    pub(super) full_at: u64,
    /// Reported free space.
    pub(super) free_bytes: u64,
    /// Reported total size.
    pub(super) total_bytes: u64,
    /// Total bytes read from files.
    pub(super) read_bytes: u64,
}

type DiskHook = Box<dyn FnMut(&TestDiskState) + Send>;

/// In-memory disk with fault injection. Clones share the same state.
#[derive(Clone)]
pub(super) struct TestDisk {
    state: Arc<Mutex<TestDiskState>>,
    hook: Arc<Mutex<Option<DiskHook>>>,
}

impl fmt::Debug for TestDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TestDisk")
    }
}

impl TestDiskDirectory {
    fn apply(entries: &mut BTreeMap<String, u64>, change: &DirectoryChange) {
        match change {
            DirectoryChange::Link(name, node) => drop(entries.insert(name.clone(), *node)),
            DirectoryChange::Unlink(name) => drop(entries.remove(name)),
            DirectoryChange::Rename(from, to) => {
                if let Some(node) = entries.remove(from) {
                    entries.insert(to.clone(), node);
                }
            }
        }
    }

    fn change(&mut self, change: DirectoryChange) {
        Self::apply(&mut self.cached, &change);
        self.pending.push(change);
    }
}

impl PendingFileChange {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Length(length) => bytes.resize(*length as usize, 0),
            Self::Bytes(offset, written) => {
                let start = *offset as usize;
                bytes.resize(bytes.len().max(start + written.len()), 0);
                bytes[start..start + written.len()].copy_from_slice(written);
            }
        }
    }

    /// Applies a random subset of the change's sectors.
    fn tear(&self, bytes: &mut Vec<u8>, rng: &mut StdRng, sector: u64, share: f64) {
        match self {
            Self::Length(_) => {
                if rng.random_bool(share) {
                    self.apply(bytes);
                }
            }
            Self::Bytes(offset, written) => {
                let mut at = 0;
                while at < written.len() {
                    let from = offset + at as u64;
                    let length = ((sector - from % sector) as usize).min(written.len() - at);
                    if rng.random_bool(share) {
                        Self::Bytes(from, written[at..at + length].to_vec()).apply(bytes);
                    }
                    at += length;
                }
                // The length persists independently of the data, so a file may end in unwritten zeros.
                if rng.random_bool(share / 2.0) {
                    bytes.resize(bytes.len().max(*offset as usize + written.len()), 0);
                }
            }
        }
    }
}

fn write_to(map: &mut IndexContents, writes: &[IndexWrite]) {
    for (key, value) in writes {
        match value {
            Some(value) => drop(map.insert(key.clone(), value.clone().into())),
            None => drop(map.remove(key)),
        }
    }
}

impl TestDiskState {
    fn directory(&mut self, path: &Path) -> (&mut TestDiskDirectory, String) {
        let parent = path.parent().expect("no test uses the root").to_owned();
        let name = path.file_name().expect("it has one").to_string_lossy().into_owned();
        (self.directories.entry(parent).or_default(), name)
    }

    fn find(&self, path: &Path) -> Option<u64> {
        let directory = self.directories.get(path.parent()?)?;
        directory.cached.get(path.file_name()?.to_str()?).copied()
    }

    fn file(&mut self, node: u64) -> &mut FileInode {
        match self.nodes.get_mut(&node) {
            Some(TestInode::File(file)) => file,
            other => panic!("no file: {other:?}"),
        }
    }

    fn index(&mut self, node: u64) -> &mut IndexInode {
        match self.nodes.get_mut(&node) {
            Some(TestInode::Index(index)) => index,
            other => panic!("no index: {other:?}"),
        }
    }

    fn add(&mut self, path: &Path, node: TestInode) -> u64 {
        self.next += 1;
        let number = self.next;
        self.nodes.insert(number, node);
        let (directory, name) = self.directory(path);
        directory.change(DirectoryChange::Link(name, number));
        number
    }

    fn fails(&mut self, now: InjectedFault) -> bool {
        match &mut self.fault {
            Some((fault, 0)) if *fault == now => {
                self.fault = None;
                true
            }
            Some((fault, left)) if *fault == now => {
                *left -= 1;
                false
            }
            _ => false,
        }
    }

    /// Fails if the disk is not writable.
    fn check(&self) -> io::Result<()> {
        self.broken.map_or(Ok(()), |breakage| Err(breakage.error()))
    }

    /// Returns whether no injected fault is pending.
    pub(super) fn faultless(&self) -> bool {
        self.fault.is_none()
    }

    /// Returns the disk as it would be after a power cut.
    pub(super) fn power_cut(&self, survives: Survives, rng: &mut StdRng) -> TestDisk {
        let mut state = self.clone();
        state.fault = None;
        let sector = if rng.random() { 512 } else { 4096 };
        let share = if survives == Survives::Nothing { 0.0 } else { rng.random_range(0.0..=1.0) };
        for directory in state.directories.values_mut() {
            for change in std::mem::take(&mut directory.pending) {
                if rng.random_bool(share) {
                    TestDiskDirectory::apply(&mut directory.durable, &change);
                }
            }
            directory.cached = directory.durable.clone();
        }
        for node in state.nodes.values_mut() {
            match node {
                TestInode::File(file) => {
                    for change in std::mem::take(&mut file.pending) {
                        change.tear(&mut file.durable, rng, sector, share);
                    }
                    file.cached = file.durable.clone();
                }
                TestInode::Index(index) => {
                    // The index is a log itself, so a prefix of its unsynced batches survives.
                    let pending = std::mem::take(&mut index.pending);
                    let kept = (pending.len() as f64 * share) as usize;
                    pending[..kept].iter().for_each(|writes| write_to(&mut index.durable, writes));
                    if !index.directory_synced && !rng.random_bool(share) {
                        index.durable.clear();
                    }
                    index.cached = index.durable.clone();
                }
            }
        }
        TestDisk::of(state)
    }
}

impl TestDisk {
    pub(super) fn new() -> Self {
        Self::of(TestDiskState {
            nodes: BTreeMap::new(),
            directories: BTreeMap::new(),
            next: 0,
            fault: None,
            broken: None,
            bad_offset: None,
            full_at: u64::MAX,
            free_bytes: 1 << 40,
            total_bytes: 1 << 41,
            read_bytes: 0,
        })
    }

    fn of(state: TestDiskState) -> Self {
        Self { state: Arc::new(Mutex::new(state)), hook: Arc::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, TestDiskState> {
        self.state.lock().expect("lock is not poisoned")
    }

    /// Returns a copy with the cache intact, as a killed process leaves it.
    pub(super) fn killed(state: &TestDiskState) -> Self {
        Self::of(TestDiskState { fault: None, ..state.clone() })
    }

    /// Calls `hook` with the disk's state before each change.
    pub(super) fn watch(&self, hook: impl FnMut(&TestDiskState) + Send + 'static) {
        *self.hook.lock().expect("lock is not poisoned") = Some(Box::new(hook));
    }

    /// Makes a matching operation fail after `skip` successful ones.
    pub(super) fn fail(&self, fault: InjectedFault, skip: u32) {
        self.state().fault = Some((fault, skip));
    }

    /// Returns the inode number of the index, which changes with a rebuild.
    pub(super) fn index_node(&self, root: &Path) -> Option<u64> {
        self.state().find(&root.join("index"))
    }

    /// Inspects or modifies a file's bytes, bypassing the store. The result is durable at once.
    pub(super) fn tamper(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let node = state.find(path).expect("it is there");
        let file = state.file(node);
        change(&mut file.cached);
        file.durable = file.cached.clone();
        file.pending.clear();
    }

    fn run_hook(&self) {
        // The hook gets a copy that it can open. It is unset meanwhile, so its own changes do not trigger it.
        let Some(mut hook) = self.hook.lock().expect("lock is not poisoned").take() else { return };
        let state = self.state().clone();
        hook(&state);
        *self.hook.lock().expect("lock is not poisoned") = Some(hook);
    }
}

#[derive(Debug)]
struct InodeHandle {
    disk: TestDisk,
    node: u64,
}

impl Disk for TestDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.run_hook();
        let mut state = self.state();
        state.check()?;
        let node = match state.find(path) {
            Some(node) => {
                let file = state.file(node);
                file.cached.clear();
                file.pending.push(PendingFileChange::Length(0));
                node
            }
            None => state.add(path, TestInode::File(FileInode::default())),
        };
        Ok(Arc::new(InodeHandle { disk: self.clone(), node }))
    }

    fn open(&self, path: &Path, _: bool) -> io::Result<Arc<dyn DiskFile>> {
        let node = self.state().find(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(InodeHandle { disk: self.clone(), node }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        Ok(state.directories.get(directory).map_or_else(Vec::new, |found| found.cached.keys().cloned().collect()))
    }

    fn exists(&self, path: &Path) -> bool {
        self.state().find(path).is_some()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_hook();
        assert_eq!(from.parent(), to.parent());
        let (_, to) = self.state().directory(to);
        let mut state = self.state();
        state.check()?;
        let (directory, from) = state.directory(from);
        directory.change(DirectoryChange::Rename(from, to));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_hook();
        let mut state = self.state();
        state.check()?;
        state.find(path).ok_or(io::ErrorKind::NotFound)?;
        let (directory, name) = state.directory(path);
        directory.change(DirectoryChange::Unlink(name));
        Ok(())
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        if self.exists(path) {
            return Ok(());
        }
        self.run_hook();
        let mut state = self.state();
        state.check()?;
        state.add(path, TestInode::Index(IndexInode::default()));
        Ok(())
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        if self.exists(path) { self.remove(path) } else { Ok(()) }
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.run_hook();
        let mut state = self.state();
        if let Some(node) = state.find(path) {
            state.index(node).directory_synced = true;
        } else if let Some(directory) = state.directories.get_mut(path) {
            directory.pending.clear();
            directory.durable = directory.cached.clone();
        }
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<DiskSpace> {
        let state = self.state();
        let read_only = state.broken == Some(DiskBreakage::ReadOnly);
        Ok(DiskSpace { free_bytes: state.free_bytes, total_bytes: state.total_bytes, read_only })
    }

    fn read_only(&self, _: &Path) -> io::Result<Arc<dyn Disk>> {
        let whole = TestDiskState { broken: None, ..self.state().clone() };
        Ok(Arc::new(Self::killed(&whole)))
    }

    fn drop_cache(&self, directory: &Path) -> io::Result<()> {
        self.run_hook();
        let mut state = self.state();
        let Some(node) = state.find(directory) else { return Ok(()) };
        let failed = state.fails(InjectedFault::IndexSync);
        let index = state.index(node);
        let pending = std::mem::take(&mut index.pending);
        if failed {
            return Err(media_error());
        }
        pending.iter().for_each(|writes| write_to(&mut index.durable, writes));
        index.cached = index.durable.clone();
        Ok(())
    }

    fn open_index(&self, directory: &Path) -> Result<Arc<dyn Index>, StoreError> {
        let node = self.state().find(directory).expect("it was made");
        // A tiny memtable forces most entries into blocks.
        Ok(Arc::new(MergeTree::open_with(Arc::new(InodeHandle { disk: self.clone(), node }), 2000)?))
    }
}

impl DiskFile for InodeHandle {
    fn length(&self) -> io::Result<u64> {
        Ok(self.disk.state().file(self.node).cached.len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.read_bytes += bytes.len() as u64;
        if state.bad_offset.is_some_and(|bad| (offset..offset + bytes.len() as u64).contains(&bad)) {
            return Err(media_error());
        }
        let start = offset as usize;
        let found = state.file(self.node).cached.get(start..start + bytes.len());
        bytes.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn rejects_writes(&self) -> bool {
        self.disk.state().broken == Some(DiskBreakage::Aborted)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.disk.run_hook();
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        let mut state = self.disk.state();
        state.check()?;
        let limit = state.full_at.saturating_sub(offset).min(bytes.len() as u64) as usize;
        let fitting = if state.fails(InjectedFault::Write) { bytes.len() / 2 } else { limit };
        let change = PendingFileChange::Bytes(offset, bytes[..fitting].to_vec());
        let file = state.file(self.node);
        change.apply(&mut file.cached);
        file.pending.push(change);
        if fitting < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.disk.run_hook();
        let mut state = self.disk.state();
        state.check()?;
        let file = state.file(self.node);
        let change = PendingFileChange::Length(length);
        change.apply(&mut file.cached);
        file.pending.push(change);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.run_hook();
        let mut state = self.disk.state();
        state.check()?;
        let failed = state.fails(InjectedFault::Sync);
        let file = state.file(self.node);
        let pending = std::mem::take(&mut file.pending);
        if failed {
            let mut rng = StdRng::seed_from_u64(file.cached.len() as u64);
            pending.iter().for_each(|change| change.tear(&mut file.durable, &mut rng, 512, 0.5));
            return Err(media_error());
        }
        pending.iter().for_each(|change| change.apply(&mut file.durable));
        Ok(())
    }
}

impl Index for InodeHandle {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.disk.state().index(self.node).cached.get(key).cloned())
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        let mut state = self.disk.state();
        let range = state.index(self.node).cached.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        Ok(range.take(limit).map(|(key, value)| (Bytes::copy_from_slice(key), value.clone())).collect())
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        self.disk.run_hook();
        let mut state = self.disk.state();
        // sled reports I/O errors as index errors.
        state.check().map_err(|error| StoreError::Index(error.to_string()))?;
        let index = state.index(self.node);
        write_to(&mut index.cached, &writes);
        index.pending.push(writes);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.disk.run_hook();
        let mut state = self.disk.state();
        state.check().map_err(|error| StoreError::Index(error.to_string()))?;
        let failed = state.fails(InjectedFault::IndexSync);
        let index = state.index(self.node);
        let pending = std::mem::take(&mut index.pending);
        if failed {
            return Err(StoreError::Index("its file cannot be synced".into()));
        }
        pending.iter().for_each(|writes| write_to(&mut index.durable, writes));
        Ok(())
    }
}

impl PredecessorIndex for InodeHandle {
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError> {
        let mut state = self.disk.state();
        let mut range = state.index(self.node).cached.range::<[u8], _>((Bound::Included(start), Bound::Included(key)));
        Ok(range.next_back().map(|(key, value)| (Bytes::copy_from_slice(key), value.clone())))
    }
}
