//! Caches the chunks that a light machine or a mount has read, so that they can be read again offline.
//!
//! Each chunk is a file named after its CID. The cache is separate from the store, because nothing may rely on it:
//! writes are not synced, any file may be deleted, and every read verifies the hash. The least recently used chunks are
//! evicted first.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read as _},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use p2p_node_store::Store;
use p2p_node_util::{
    blocking::{BlockingError, BlockingPool},
    boxed, lock,
    worker::TaskGroup,
};
use p2p_protocol::{Chunk, Cid, Codec, MAX_CHUNK_BYTES, Multihash};
use tokio::sync::{Semaphore, oneshot, watch};

/// Name of the file that holds the cache size limit set by a mount, as a decimal number of bytes.
const LIMIT_FILE: &str = "limit";

/// Maximum number of cached chunks, which bounds the in-memory index to 8 MiB.
const MAX_FILES: usize = 100_000;
/// Chunks of at least this size are assumed to belong to a large file, and are written to the cache in the background.
const STREAMED_BYTES: usize = 512 << 10;
/// Maximum number of background writes that may be pending (`MAX_WAITING`) and running on a thread (`MAX_WRITING`).
const MAX_WAITING: u32 = 16;
const MAX_WRITING: usize = 3;
/// A read is not cached if it exceeds both `FLOOD_BYTES` and an eighth of the cache's limit, or half of the limit. Such
/// reads, typically videos and whole folders, are seldom repeated and would evict the documents needed offline.
const FLOOD_BYTES: u64 = 256 << 20;
/// Disk block size, to which the size of each cached file is rounded up.
const BLOCK_BYTES: u64 = 4096;
/// Percentage of the store's free space that the cache may use. The rest is left for the pins and writes that arrive
/// before the next trim.
const SPACE_PERCENT: u64 = 80;
/// Percentage of the limits to which a trim shrinks the cache. The margin keeps trims rare, because each one sorts all
/// files.
const TRIMMED_PERCENT: u64 = 90;
const TRIM_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
struct CacheFile {
    bytes: u64,
    /// Time of the last use. It is also saved as the file's mtime, so that the LRU order survives a restart.
    used: SystemTime,
}

#[derive(Default, Debug)]
struct CacheContents {
    files: HashMap<Cid, CacheFile>,
    waiting: HashMap<Cid, Chunk>,
    bytes: u64,
}

/// An on-disk LRU cache of chunks. It uses only the part of the node's capacity that the store leaves free.
#[derive(Debug)]
pub struct ReadCache {
    directory: PathBuf,
    /// The size limit from the node's configuration, in bytes.
    configured_bytes: u64,
    max_bytes: watch::Sender<u64>,
    store: Store,
    blocking: BlockingPool,
    contents: Mutex<CacheContents>,
    tasks: TaskGroup,
    waiting_permits: Semaphore,
    writing_permits: Semaphore,
}

impl ReadCache {
    /// The size limit used when none is configured.
    pub const DEFAULT_BYTES: u64 = 2 << 30;

    /// Opens the cache with the chunks that an earlier run left in `directory`. A limit of 0 deletes them and disables
    /// the cache.
    ///
    /// # Errors
    /// Fails if the node stops.
    #[boxed]
    pub async fn open(
        directory: PathBuf,
        configured_bytes: u64,
        store: Store,
        tasks: TaskGroup,
    ) -> Result<Arc<Self>, BlockingError> {
        let blocking = BlockingPool::new(tasks.clone());
        let max_bytes = watch::Sender::new(configured_bytes);
        let cache = Arc::new(Self {
            directory,
            configured_bytes,
            max_bytes,
            store,
            blocking,
            contents: Mutex::default(),
            tasks: tasks.clone(),
            waiting_permits: Semaphore::new(MAX_WAITING as usize),
            writing_permits: Semaphore::new(MAX_WRITING),
        });
        cache.on_disk(Self::load).await?;
        drop(tasks.serve("read cache", cache.clone().yield_to_store()));
        Ok(cache)
    }

    pub(crate) fn is_on(&self) -> bool {
        *self.max_bytes.borrow() > 0
    }

    pub(super) fn is_flooded_by(&self, bytes: u64) -> bool {
        let limit = self.limit();
        bytes > FLOOD_BYTES.max(limit / 8).min(limit / 2)
    }

    pub(super) async fn resize(self: &Arc<Self>, max_bytes: Option<u64>) {
        let usual = if self.configured_bytes > 0 { self.configured_bytes } else { Self::DEFAULT_BYTES };
        let max_bytes = max_bytes.unwrap_or(usual);
        if self.max_bytes.send_replace(max_bytes) == max_bytes {
            return;
        }
        let save = move |cache: &Self| {
            cache.trim();
            let file = cache.directory.join(LIMIT_FILE);
            p2p_node_platform::create_private_directory(&cache.directory)?;
            if max_bytes == cache.configured_bytes {
                fs::remove_file(file)
            } else {
                fs::write(file, max_bytes.to_string())
            }
        };
        if let Ok(Err(error)) = self.on_disk(save).await {
            tracing::debug!(%error, "cannot save the limit of the cache");
        }
    }

    /// Returns the disk space that the cache uses, in bytes.
    pub fn bytes(&self) -> u64 {
        lock(&self.contents).bytes
    }

    /// Deletes all cached chunks and returns the number of bytes freed.
    #[boxed]
    pub async fn clear(self: Arc<Self>) -> u64 {
        let _all_written = self.waiting_permits.acquire_many(MAX_WAITING).await;
        let bytes = self.bytes();
        self.on_disk(|cache| cache.shrink_to(0)).await.map_or(0, |()| bytes)
    }

    /// Returns the CID under which a chunk is cached, if it is.
    pub(crate) fn find(&self, hash: Multihash) -> Option<Cid> {
        let contents = lock(&self.contents);
        let cids = [Codec::Raw, Codec::DagPb].map(|codec| Cid { codec, hash });
        cids.into_iter().find(|cid| contents.files.contains_key(cid) || contents.waiting.contains_key(cid))
    }

    /// Returns a cached chunk. The future is boxed, like that of `insert`, so that the futures of readers without a
    /// cache stay small.
    #[boxed]
    pub(crate) async fn get(self: Arc<Self>, cid: Cid) -> Option<Chunk> {
        if let Some(chunk) = lock(&self.contents).waiting.get(&cid) {
            return Some(chunk.clone());
        }
        lock(&self.contents).files.get_mut(&cid)?.used = SystemTime::now();
        self.on_disk(move |cache| cache.read(cid).inspect_err(|_| cache.remove(cid))).await.ok()?.ok()
    }

    #[boxed]
    pub(crate) async fn insert(self: Arc<Self>, chunk: Chunk) {
        if chunk.len() < STREAMED_BYTES {
            return self.save(chunk).await;
        }
        // A spawned task waits for the permit. If the reader's own future waited and stopped being polled, it would
        // withhold the permit from all other readers.
        let (admit, admitted) = oneshot::channel();
        drop(self.tasks.clone().graceful_task(async move {
            let cid = *chunk.cid();
            let _waiting = self.waiting_permits.acquire().await;
            lock(&self.contents).waiting.insert(cid, chunk.clone());
            if admit.send(()).is_ok() {
                let _writing = self.writing_permits.acquire().await;
                self.save(chunk).await;
            }
            lock(&self.contents).waiting.remove(&cid);
        }));
        let _stopped = admitted.await;
    }

    async fn save(self: &Arc<Self>, chunk: Chunk) {
        let write = move |cache: &Self| cache.write(&chunk).inspect_err(|_| cache.remove(*chunk.cid()));
        if let Ok(Err(error)) = self.on_disk(write).await {
            tracing::debug!(%error, "cannot cache a chunk");
        }
    }

    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, BlockingError> {
        let cache = self.clone();
        self.blocking.run(move || work(&cache)).await
    }

    async fn yield_to_store(self: Arc<Self>) {
        let _never_closed = self.max_bytes.subscribe().wait_for(|bytes| *bytes > 0).await.map(drop);
        while self.bytes() <= self.limit() || self.on_disk(Self::trim).await.is_ok() {
            tokio::time::sleep(TRIM_INTERVAL).await;
        }
    }

    fn limit(&self) -> u64 {
        let usage = self.store.usage();
        // The cache's size is added back to the disk's free space, which it reduces. It does not reduce the unused
        // capacity.
        let space =
            usage.capacity_bytes.saturating_sub(usage.disk_bytes).min(usage.free_bytes.saturating_add(self.bytes()));
        (*self.max_bytes.borrow()).min(space / 100 * SPACE_PERCENT)
    }

    fn path(&self, cid: Cid) -> PathBuf {
        self.directory.join(cid.to_string())
    }

    fn load(&self) {
        if let Ok(Ok(bytes)) = fs::read_to_string(self.directory.join(LIMIT_FILE)).map(|text| text.parse()) {
            self.max_bytes.send_replace(bytes);
        }
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            if let Some(Ok(cid)) = entry.file_name().to_str().map(str::parse)
                && let Ok(status) = entry.metadata()
            {
                self.note(cid, status.len(), status.modified().unwrap_or(SystemTime::UNIX_EPOCH));
            }
        }
        self.trim();
    }

    fn read(&self, cid: Cid) -> io::Result<Chunk> {
        let file = File::open(self.path(cid))?;
        let mut bytes = Vec::with_capacity(file.metadata()?.len().min(MAX_CHUNK_BYTES as u64) as usize);
        (&file).take(MAX_CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
        let _read_only = file.set_modified(SystemTime::now());
        Chunk::verify(cid, bytes).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    fn write(&self, chunk: &Chunk) -> io::Result<()> {
        if chunk.len() as u64 >= self.limit() || lock(&self.contents).files.contains_key(chunk.cid()) {
            return Ok(());
        }
        p2p_node_platform::create_private_directory(&self.directory)?;
        fs::write(self.path(*chunk.cid()), chunk.bytes())?;
        self.note(*chunk.cid(), chunk.len() as u64, SystemTime::now());
        self.trim();
        Ok(())
    }

    fn note(&self, cid: Cid, length: u64, used: SystemTime) {
        let bytes = length.max(1).next_multiple_of(BLOCK_BYTES);
        let mut contents = lock(&self.contents);
        contents.bytes += bytes;
        contents.bytes -= contents.files.insert(cid, CacheFile { bytes, used }).map_or(0, |old| old.bytes);
    }

    fn remove(&self, cid: Cid) {
        let mut contents = lock(&self.contents);
        contents.bytes -= contents.files.remove(&cid).map_or(0, |old| old.bytes);
        drop(contents);
        let _gone_already = fs::remove_file(self.path(cid));
    }

    fn trim(&self) {
        let limit = self.limit();
        if self.bytes() > limit || lock(&self.contents).files.len() > MAX_FILES {
            self.shrink_to(limit / 100 * TRIMMED_PERCENT);
        }
    }

    fn shrink_to(&self, mut bytes: u64) {
        let mut files: Vec<_> = lock(&self.contents).files.iter().map(|(cid, file)| (*cid, *file)).collect();
        files.sort_unstable_by_key(|(_, file)| std::cmp::Reverse(file.used));
        let newest = files.iter().take(MAX_FILES / 100 * TRIMMED_PERCENT as usize);
        let kept = newest.map_while(|(_, file)| bytes.checked_sub(file.bytes).map(|left| bytes = left)).count();
        files[kept..].iter().for_each(|(cid, _)| self.remove(*cid));
    }
}
