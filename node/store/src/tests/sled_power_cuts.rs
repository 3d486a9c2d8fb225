//! Tests power cuts with real sled files, simulated as the last synced image plus a random subset of the pages written
//! since. Lost entries must be rebuilt from the segments, and no panic may escape.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    super::*,
    directory,
    key_table::{TableHistory, edit},
    power::{ExpectedStore, WorkloadOp, batch, compact, open, seeds},
};
use crate::{
    disk::DiskFile,
    health::DiskSpace,
    index::{Index, IndexPair, IndexWrite},
};

/// Batches per run.
const BATCHES: usize = 20;
/// Torn images tested per sync.
const IMAGES: usize = 3;
const PAGE: usize = 4096;

type DirectoryImage = BTreeMap<PathBuf, Vec<u8>>;

/// Reads all files under `directory`, keyed by relative path.
fn image(directory: &Path) -> DirectoryImage {
    let mut found = DirectoryImage::new();
    let mut waiting = vec![directory.to_owned()];
    while let Some(below) = waiting.pop() {
        // Files that sled deletes meanwhile are skipped.
        for entry in fs::read_dir(&below).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                waiting.push(path);
            } else if let Ok(bytes) = fs::read(&path) {
                let name = path.strip_prefix(directory).expect("it is below").to_owned();
                found.insert(name, bytes);
            }
        }
    }
    found
}

fn write(image: &DirectoryImage, to: &Path) {
    for (name, bytes) in image {
        let path = to.join(name);
        fs::create_dir_all(path.parent().expect("it has one")).expect("it can be made");
        fs::write(path, bytes).expect("enough space");
    }
}

/// Returns a random state that a power cut could leave between `durable` and `cached`.
fn torn(durable: &DirectoryImage, cached: &DirectoryImage, rng: &mut StdRng) -> DirectoryImage {
    let share = rng.random_range(0.0..=1.0);
    let mut out = durable.clone();
    for (name, new) in cached {
        let old = durable.get(name);
        // A new file may be missing entirely.
        if old.is_none() && !rng.random_bool(share) {
            continue;
        }
        let mut bytes = old.cloned().unwrap_or_default();
        if rng.random_bool(share) {
            bytes.resize(new.len(), 0);
        }
        for (number, page) in new.chunks(PAGE).enumerate() {
            let at = number * PAGE;
            if rng.random_bool(share) && at < bytes.len() {
                let length = page.len().min(bytes.len() - at);
                bytes[at..at + length].copy_from_slice(&page[..length]);
            }
        }
        out.insert(name.clone(), bytes);
    }
    // A deleted file may still exist.
    out.retain(|name, _| cached.contains_key(name) || !rng.random_bool(share));
    out
}

type SyncHook = Box<dyn FnMut(&DirectoryImage, &DirectoryImage) + Send>;

/// The real disk, with a hook that receives the index files before and after each sync.
#[derive(Clone)]
struct SnapshotDisk {
    hook: Arc<Mutex<SyncHook>>,
    durable: Arc<Mutex<DirectoryImage>>,
}

impl fmt::Debug for SnapshotDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SnapshotDisk")
    }
}

struct SnapshotIndex {
    sled: Arc<dyn Index>,
    directory: PathBuf,
    disk: SnapshotDisk,
}

impl Index for SnapshotIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.sled.get(key)
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        self.sled.range(start, end, limit)
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        self.sled.apply(writes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.sled.sync()?;
        let cached = image(&self.directory);
        let mut durable = self.disk.durable.lock().expect("lock is not poisoned");
        (self.disk.hook.lock().expect("lock is not poisoned"))(&durable, &cached);
        *durable = cached;
        Ok(())
    }
}

impl Disk for SnapshotDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        SystemDisk.create(path)
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn DiskFile>> {
        SystemDisk.open(path, writable)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        SystemDisk.list(directory)
    }

    fn exists(&self, path: &Path) -> bool {
        SystemDisk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        SystemDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        SystemDisk.remove(path)
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        SystemDisk.make_directory(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        SystemDisk.remove_directory(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        SystemDisk.sync_directory(directory)
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        SystemDisk.space(directory)
    }

    fn read_only(&self, root: &Path) -> io::Result<Arc<dyn Disk>> {
        SystemDisk.read_only(root)
    }

    fn drop_cache(&self, directory: &Path) -> io::Result<()> {
        SystemDisk.drop_cache(directory)
    }

    fn open_index(&self, directory: &Path) -> Result<Arc<dyn Index>, StoreError> {
        let sled = SystemDisk.open_index(directory)?;
        Ok(Arc::new(SnapshotIndex { sled, directory: directory.to_owned(), disk: self.clone() }))
    }
}

fn was_rebuilt(root: &Path) -> bool {
    root.join("index.aside").exists()
}

/// Builds an empty key table. Until that finishes, a power cut may leave it either lost or built.
fn rebuild(store: &Store, seen: &Mutex<(ExpectedStore, TableHistory)>) -> Result<bool, StoreError> {
    let now = || seen.lock().expect("lock is not poisoned");
    now().1.adopt(store);
    let rebuild = store.key_table().rebuild()?;
    now().1.allow_empty(rebuild.generation());
    let made = rebuild.finish(&[]);
    now().1.mark_durable();
    made
}

#[cfg_attr(windows, ignore = "it reads the open index, which sled's lock forbids on Windows")]
#[test]
fn torn_sled_files_lose_no_acknowledged_data() {
    for seed in seeds().into_iter().take(2) {
        let root = directory();
        fs::create_dir(root.path().join("segments")).expect("it can be made");
        let expected = Arc::new(Mutex::new((ExpectedStore::default(), TableHistory::lost())));
        let mut rng = StdRng::seed_from_u64(seed ^ 2);
        let (seen, segments) = (Arc::clone(&expected), root.path().join("segments"));
        let tried = Arc::new(Mutex::new((0, 0)));
        let counts = Arc::clone(&tried);
        let hook = move |durable: &DirectoryImage, cached: &DirectoryImage| {
            let (expected, history) = seen.lock().expect("lock is not poisoned").clone();
            for number in 0..IMAGES {
                let cut = directory();
                write(&image(&segments), &cut.path().join("segments"));
                fs::create_dir_all(cut.path().join("segments")).expect("it can be made");
                write(&torn(durable, cached, &mut rng), &cut.path().join("index"));
                let what = format!("P2P_TEST_SEED={seed}, image {number}");
                let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
                let store = open(&disk, cut.path()).unwrap_or_else(|error| panic!("{what}: {error}"));
                expected.check(&store, &what);
                history.check(&store, was_rebuilt(cut.path()), &what);
                let mut counts = counts.lock().expect("lock is not poisoned");
                *counts = (counts.0 + 1, counts.1 + usize::from(was_rebuilt(cut.path())));
            }
        };
        let disk = SnapshotDisk { hook: Arc::new(Mutex::new(Box::new(hook))), durable: Arc::default() };
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let store = open(&disk, root.path()).expect("it opens");
        let now = || expected.lock().expect("lock is not poisoned");
        assert!(rebuild(&store, &expected).expect("it is made"));
        let mut rng = StdRng::seed_from_u64(seed);
        for number in 0..BATCHES {
            let steps: Vec<WorkloadOp> = (0..rng.random_range(1..12)).map(|_| WorkloadOp::random(&mut rng)).collect();
            let name = rng.random_range(0..8);
            let change = now().1.change(name, edit(&mut rng));
            now().0.pending.clone_from(&steps);
            let mut requests: Vec<WriteRequest> = steps.iter().map(WorkloadOp::request).collect();
            requests.push(WriteRequest::Table(change));
            let mut answers = batch(&store, requests);
            assert!(matches!(answers.pop(), Some(Ok(WriteReply::Table(true)))));
            now().0.record_replies(&store, &steps, &answers);
            now().1.mark_durable();
            if number % 5 == 4 {
                compact(&store, &disk, root.path()).expect("it compacts");
            }
        }
        let (tried, rebuilt) = *tried.lock().expect("lock is not poisoned");
        println!("seed {seed}: {tried} images, {rebuilt} rebuilt");
        assert!(rebuilt < tried, "some images should need no rebuild");
    }
}
