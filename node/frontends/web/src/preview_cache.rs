//! A size-limited disk cache for data derived from photos, such as thumbnails and capture dates.
//!
//! Each item is encrypted with a key derived from the content key of its stored folder. Nothing from an encrypted
//! folder is therefore stored in plaintext, and a torn write is detected. Items are spread over several directories,
//! each with an equal share of the size limit, so the cache needs no index.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use p2p_node_daemon::{node::LocalNode, overwrite::THUMBNAILS};
use p2p_protocol::{Chunk, Codec, seal::ContentKey};
use serde::{Serialize, de::DeserializeOwned};
use tokio::task::spawn_blocking;

const BUCKETS: u8 = 64;
/// Size limit of the cache, enough for about 15,000 small thumbnails.
const MAX_BYTES: u64 = 512 << 20;
/// The minimum disk space that a file occupies.
pub const BLOCK_BYTES: u64 = 4096;
/// With less free disk space than this, nothing is cached, so that the space is left for the store.
const MIN_FREE_BYTES: u64 = 1 << 30;
/// Maximum size of one cache file. A larger item is split into several files, because each file is encrypted as one
/// chunk.
const PART_BYTES: usize = 512 << 10;
/// The context for deriving cache keys. Change it when more formats or dates are supported, to invalidate the negative
/// results that earlier releases have cached.
const KEY_CONTEXT: &str = "p2p-node 2026 preview cache 2";

pub(crate) fn has_space(node: &LocalNode) -> bool {
    node.status().disk().free_bytes >= MIN_FREE_BYTES
}

/// The location and key of one cache item.
pub(crate) struct PreviewSlot {
    directory: PathBuf,
    key: [u8; 32],
}

impl PreviewSlot {
    /// Returns the slot for the item `id`. `secret` is the key of the content that the item is derived from, if that is
    /// encrypted.
    pub(crate) fn new(node: &LocalNode, secret: Option<ContentKey>, id: &str) -> Self {
        let secret = secret.map_or([0; 32], |key| *key.bytes());
        let key = blake3::keyed_hash(&blake3::derive_key(KEY_CONTEXT, &secret), id.as_bytes());
        Self { directory: node.data_dir().join(THUMBNAILS), key: key.into() }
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

    /// Stores an item, unless the disk is nearly full.
    pub(crate) async fn write(&self, node: &LocalNode, item: &[u8]) {
        if !has_space(node) {
            return;
        }
        // The appended hash lets a reader detect parts from different writes. A short or empty part marks the end of
        // the item.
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

    /// Reads a value that was [saved](Self::save). Changing the value's type requires a new [`KEY_CONTEXT`].
    pub(crate) async fn load<T: DeserializeOwned>(&self) -> Option<T> {
        postcard::from_bytes(&self.read().await?).ok()
    }

    pub(crate) async fn save(&self, node: &LocalNode, value: &impl Serialize) {
        if let Ok(item) = postcard::to_vec(value) {
            self.write(node, &item).await;
        }
    }
}

/// Writes a file, then deletes the oldest files in the same directory until their total size is at most `max_bytes`.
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
