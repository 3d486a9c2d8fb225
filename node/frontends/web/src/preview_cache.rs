//! A bounded cache on the disk for what is derived from photos.
//!
//! Each item is sealed with a key that follows from its name's key. So nothing of an encrypted name is in the clear, and
//! a torn write is noticed. An item belongs to one of several directories, each of which has its part of the bound, so
//! the cache needs no index.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use p2p_node_daemon::node::LocalNode;
use p2p_protocol::{Chunk, Codec, seal::ContentKey};
use serde::{Serialize, de::DeserializeOwned};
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
/// A larger item has several files, since each is sealed as one chunk.
const PART_BYTES: usize = 512 << 10;
/// It changes when more formats or dates are understood, so that no "there is none" of an earlier release is found.
const KEY_CONTEXT: &str = "p2p-node 2026 preview cache 2";

pub(crate) fn has_space(node: &LocalNode) -> bool {
    node.status().disk().free_bytes >= MIN_FREE_BYTES
}

/// The place of one item.
pub(crate) struct PreviewSlot {
    directory: PathBuf,
    key: [u8; 32],
}

impl PreviewSlot {
    /// Returns the place of the item `id`, which is derived from content with the key `secret`.
    pub(crate) fn new(node: &LocalNode, secret: Option<ContentKey>, id: &str) -> Self {
        let secret = secret.map_or([0; 32], |key| *key.bytes());
        let key = blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, &secret), id.as_bytes());
        Self { directory: node.data_dir().join(DIRECTORY), key: key.into() }
    }

    fn part(&self, index: usize) -> (PathBuf, ContentKey) {
        let key = blake3::keyed_hash(&self.key, &(index as u64).to_be_bytes());
        let name = blake3::hash(key.as_bytes());
        let bucket = self.directory.join((name.as_bytes()[31] % BUCKETS).to_string());
        (bucket.join(&name.to_hex()[..32]), ContentKey::new(key.into()))
    }

    pub(crate) async fn read(&self) -> Option<Vec<u8>> {
        let mut item = Vec::new();
        for index in 0.. {
            let (path, key) = self.part(index);
            let sealed = Chunk::new(Codec::Raw, tokio::fs::read(path).await.ok()?).ok()?;
            let part = key.open(*sealed.cid(), sealed).ok()?;
            item.extend_from_slice(part.bytes());
            if part.len() < PART_BYTES {
                break;
            }
        }
        let hash = item.split_off(item.len().checked_sub(blake3::OUT_LEN)?);
        (blake3::hash(&item) == hash[..]).then_some(item)
    }

    /// Stores an item, unless the disk has no room.
    pub(crate) async fn write(&self, node: &LocalNode, item: &[u8]) {
        if !has_space(node) {
            return;
        }
        // The hash shows whether all parts are of one write. The last part is short, or even empty.
        let bytes = [item, blake3::hash(item).as_bytes()].concat();
        for start in (0..=bytes.len()).step_by(PART_BYTES) {
            let (path, key) = self.part(start / PART_BYTES);
            let part = &bytes[start..bytes.len().min(start + PART_BYTES)];
            let Some((_, sealed)) = key.seal(Codec::Raw, part) else { return };
            let written = spawn_blocking(move || insert(&path, sealed.bytes(), MAX_BYTES / u64::from(BUCKETS))).await;
            if let Ok(Err(error)) = written {
                tracing::debug!(%error, "cannot cache a thumbnail");
            }
        }
    }

    /// Reads what was [saved](Self::save). A change of its type needs a new [`KEY_CONTEXT`].
    pub(crate) async fn load<T: DeserializeOwned>(&self) -> Option<T> {
        postcard::from_bytes(&self.read().await?).ok()
    }

    pub(crate) async fn save(&self, node: &LocalNode, value: &impl Serialize) {
        if let Ok(item) = postcard::to_allocvec(value) {
            self.write(node, &item).await;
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
