//! A bounded cache on the disk for what is derived from photos.
//!
//! Each item is sealed with a key that follows from its name's key. So nothing of an encrypted name is in the clear, and
//! a torn write is noticed. An item belongs to one of several directories, each of which has its part of the bound, so
//! the cache needs no index.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_local::node::LocalNode;
use p2p_protocol::{Chunk, Codec, seal::ContentKey};
use tokio::task::spawn_blocking;

/// In the data directory. It may be deleted at any time.
const DIRECTORY: &str = "thumbnails";
const BUCKETS: u8 = 64;
/// About 15,000 small thumbnails.
const MAX_BYTES: u64 = 512 << 20;
/// What a file takes at least.
pub const BLOCK_BYTES: u64 = 4096;
/// On a fuller disk the space is left to the store.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// The place of one item.
#[derive(Clone)]
pub(crate) struct PreviewSlot {
    path: PathBuf,
    key: ContentKey,
}

impl PreviewSlot {
    /// Returns the place of the item `id`, which is derived from content with the key `secret`.
    pub(crate) fn new(node: &LocalNode, secret: Option<ContentKey>, id: &str) -> Self {
        let secret = secret.map_or([0; 32], |key| *key.bytes());
        let key = blake3::keyed_hash(&blake3::derive_key("p2p-node 2026 preview cache", &secret), id.as_bytes());
        let name = blake3::hash(key.as_bytes());
        let bucket = node.data_dir().join(DIRECTORY).join((name.as_bytes()[31] % BUCKETS).to_string());
        Self { path: bucket.join(&name.to_hex()[..32]), key: ContentKey::new(key.into()) }
    }

    pub(crate) async fn read(&self) -> Option<Bytes> {
        let sealed = Chunk::new(Codec::Raw, tokio::fs::read(&self.path).await.ok()?).ok()?;
        Some(self.key.open(*sealed.cid(), sealed).ok()?.bytes().clone())
    }

    /// Stores an item, unless it is larger than a chunk or the disk has no room.
    pub(crate) async fn write(&self, node: &LocalNode, item: &[u8]) {
        let has_room = node.status().disk().free_bytes >= MIN_FREE_BYTES;
        let Some((_, sealed)) = self.key.seal(Codec::Raw, item).filter(|_| has_room) else { return };
        let path = self.path.clone();
        if let Ok(Err(error)) =
            spawn_blocking(move || insert(&path, sealed.bytes(), MAX_BYTES / u64::from(BUCKETS))).await
        {
            tracing::debug!(%error, "cannot cache a thumbnail");
        }
    }
}

/// Writes a file, and removes the oldest beside it until all have `max_bytes` at most.
pub fn insert(path: &Path, bytes: &[u8], max_bytes: u64) -> io::Result<()> {
    let bucket = path.parent().ok_or(io::ErrorKind::NotFound)?;
    p2p_node_platform::create_private_directory(bucket)?;
    fs::write(path, bytes)?;
    let describe = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        Some((metadata.modified().ok()?, entry.path(), metadata.len().max(1).next_multiple_of(BLOCK_BYTES)))
    };
    let mut files: Vec<_> = fs::read_dir(bucket)?.flatten().filter_map(describe).collect();
    files.sort_unstable();
    let mut total = 0;
    for (_, path, bytes) in files.into_iter().rev() {
        total += bytes;
        if total > max_bytes {
            let _removed_by_another = fs::remove_file(path);
        }
    }
    Ok(())
}
