//! Records which version of a name each local folder or file last matched.
//!
//! The next add of that folder uses this version as its parent, rather than a newer version that the node has learnt of
//! since. Losing a record is harmless: the add then continues only the history of this machine's last version.

use std::{cmp::Reverse, fs, path::Path};

use bytes::Bytes;
use p2p_node_cluster::{names::catalogue::Catalogue, peers::clock_check::unix_seconds};
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::BaseVersion;

/// Maps the network tag, the hash of the name and one half of a [`FolderId`] to a time in Unix seconds and a version.
const BASES: RecordTable<(u64, BaseVersion)> = RecordTable::new(
    RecordKind::FolderBase,
    |(time, base)| [&time.to_be_bytes()[..], &base.to_bytes()].concat().into(),
    |_, value| {
        let (time, base) = value.split_first_chunk()?;
        Some((u64::from_be_bytes(*time), BaseVersion::from_bytes(base)?))
    },
);
pub(crate) const FORMATS: StoredFormats = &[&BASES];

/// Maximum number of records per name. Each folder has two. The oldest are evicted.
const MAX_RECORDS: usize = 1024;

/// Two hashes that identify a folder or file. The first survives a move. The second survives a mount that assigns new
/// inodes, and an editor that saves a file by replacing it. Neither matches a folder that was deleted and created
/// again.
pub type FolderId = [[u8; 16]; 2];

/// Identifies the folder or regular file at `path`. Blocks.
pub fn identify(path: &Path) -> Option<FolderId> {
    let path = path.canonicalize().ok()?;
    let found = fs::metadata(&path).ok().filter(|found| found.is_dir() || found.is_file())?;
    let created = p2p_node_platform::birth_time(&path).filter(|time| !time.is_zero());
    let (path, inode) =
        (path.as_os_str().as_encoded_bytes(), p2p_node_platform::status(&path).ok()?.id.inode.to_be_bytes());
    // Inode numbers are reused immediately, so the inode is combined with the creation time or the path.
    let created = created.map(|time| time.as_nanos().to_be_bytes());
    let created = created.as_ref().map(|time| &time[..]);
    let instance = if found.is_dir() { created.unwrap_or(&inode) } else { &[] };
    Some([[b"i", &inode[..], created.unwrap_or(path)], [b"p", instance, path]].map(|parts| short_hash(&parts.concat())))
}

/// Like [`identify`], without blocking the runtime, because the disk may be slow.
#[boxed]
pub async fn identify_async(path: &Path) -> Option<FolderId> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || identify(&path)).await.ok()?
}

/// Returns the version of `name` that `folder` last matched.
pub fn recall(catalogue: &Catalogue, name: &str, folder: &FolderId) -> Option<BaseVersion> {
    let (store, prefix) = (catalogue.ledger().store(), prefix(catalogue, name));
    let (_, base) = folder.iter().find_map(|id| BASES.get(store, &[&prefix[..], id].concat()).ok()?)?;
    Some(base)
}

/// Records that `folder` matches the version `base` of `name`. Does nothing in an open network.
#[boxed]
pub async fn remember(catalogue: &Catalogue, name: &str, folder: &FolderId, base: &BaseVersion) {
    if catalogue.shares_names()
        && let Err(error) = write(catalogue, name, folder, base).await
    {
        tracing::debug!(%error, "cannot record which version a folder has");
    }
}

async fn write(catalogue: &Catalogue, name: &str, folder: &FolderId, base: &BaseVersion) -> Result<(), StoreError> {
    let (store, prefix) = (catalogue.ledger().store(), prefix(catalogue, name));
    let keys = folder.map(|id| Bytes::from([&prefix[..], &id].concat()));
    let records = BASES.page(store, &prefix, None, 2 * MAX_RECORDS)?;
    let (own, mut others): (Vec<_>, Vec<_>) = records.into_iter().partition(|(key, _)| keys.contains(key));
    if own.len() == keys.len() && own.iter().all(|(_, (_, saved))| saved.to_bytes() == base.to_bytes()) {
        return Ok(());
    }
    others.sort_unstable_by_key(|(_, (time, _))| Reverse(*time));
    let dropped = others.into_iter().skip(MAX_RECORDS - keys.len()).map(|(key, _)| (key, None));
    let value = BASES.encode(&(unix_seconds(), base.clone()));
    let changes = dropped.chain(keys.map(|key| (key, Some(value.clone())))).collect();
    store.change_records(changes).await
}

fn prefix(catalogue: &Catalogue, name: &str) -> Vec<u8> {
    [BASES.prefix(), &catalogue.ledger().network_tag(), &short_hash(name.as_bytes())].concat()
}

fn short_hash(bytes: &[u8]) -> [u8; 16] {
    blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default()
}
