//! Derives stable modification times for entries that have none stored.
//!
//! Sync clients treat a new date as a change, and an unchanged date as no change. An entry's date is that of the oldest
//! version that has it unchanged. Because versions are pruned, this machine records the date when it first shows it.
//! The record is deleted once the entry no longer exists. The records are not shared, so the dates can differ between
//! machines.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream};
use p2p_node_cluster::copies::fetch::ChunkSource as _;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{Cid, Codec, catalogue::Publication, dag::MAX_SHARD_REQUESTS};
use tokio::time::timeout;

use super::{FsEntry, View};
use crate::records::KeyedByName as _;

const DATES: RecordTable<ShownDate> =
    RecordTable::new(RecordKind::Date, ShownDate::encode, |_, value| ShownDate::decode(value));
pub(crate) const FORMATS: StoredFormats = &[&DATES];

/// Length in bytes of the hashes in a record's key and value. A collision within one directory gives an entry a wrong
/// date.
const HASH_BYTES: usize = 8;
/// Number of newest versions that are all examined. Older versions are sampled at doubling distances.
const EXAMINED_VERSIONS: usize = 16;
/// Timeout for reading an older version. A pinned folder must open even if the machines that hold its history are
/// unresponsive.
const OLD_VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of subfolders whose older states are prefetched when a folder is first listed.
const PREFETCHED_FOLDERS: usize = 64;
/// Size hint for the root of a folder.
const FOLDER_BYTES: u64 = 4096;

fn short_hash(text: &str) -> [u8; HASH_BYTES] {
    blake3::hash(composed(text).as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

struct ShownDate {
    /// The start of the content's digest.
    content: [u8; HASH_BYTES],
    seconds: i64,
}

impl ShownDate {
    fn new(cid: Cid, seconds: i64) -> Self {
        Self { content: cid.hash.digest.first_chunk().copied().unwrap_or_default(), seconds }
    }

    fn is_of(&self, cid: Cid) -> bool {
        cid.hash.digest.starts_with(&self.content)
    }

    fn encode(&self) -> Bytes {
        [self.content, self.seconds.to_be_bytes()].concat().into()
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let (content, seconds) = value.split_first_chunk()?;
        Some(Self { content: *content, seconds: i64::from_be_bytes(seconds.try_into().ok()?) })
    }
}

/// Selects the versions to examine from all `older` ones, newest first.
fn examined(older: Vec<Publication>) -> Vec<Publication> {
    let last = older.len().saturating_sub(1);
    let is_examined = |at: usize| at < EXAMINED_VERSIONS || at.is_power_of_two() || at == last;
    older.into_iter().enumerate().filter(|(at, _)| is_examined(*at)).map(|(_, version)| version).collect()
}

impl View {
    /// Sets the date of each of a directory's `entries` that has no stored time to that of its last change. `is_all`
    /// means that `entries` is the complete directory.
    #[boxed]
    pub async fn date(&self, directory: &[String], entries: &mut [FsEntry], is_all: bool) {
        if self.tree.head.name.is_none() {
            return;
        }
        // A full or failing disk must not make a listing fail. The dates are then recomputed each time.
        if let Err(error) = self.record_dates(directory, entries, is_all).await {
            tracing::debug!(%error, "cannot record the dates of files");
        }
    }

    async fn record_dates(
        &self,
        directory: &[String],
        entries: &mut [FsEntry],
        is_all: bool,
    ) -> Result<(), StoreError> {
        let store = &self.names.deps.store;
        let prefix = DATES.key(&self.tree.name, &short_hash(&directory.join("/")));
        let key = |entry: &FsEntry| Bytes::from([&prefix[..], &short_hash(&entry.name)].concat());
        let mut recorded: HashMap<_, _> =
            if is_all { DATES.each_readable(store, &prefix).collect::<Result<_, _>>()? } else { HashMap::new() };
        let mut changed = Vec::new();
        for entry in entries.iter_mut().filter(|entry| entry.annotation.metadata.mtime.is_none()) {
            let record = if is_all { recorded.remove(&key(entry)) } else { DATES.get_readable(store, &key(entry))? };
            match record {
                Some(date) if date.is_of(entry.link.cid) => entry.modified = date.seconds,
                earlier => changed.push((entry, earlier.map(|date| date.seconds))),
            }
        }
        if changed.is_empty() && recorded.is_empty() {
            return Ok(());
        }
        let shared = self.names.named(&self.tree.name);
        let Some(line) = shared.timeline_of(&self.tree.head) else { return Ok(()) };
        let mut older = [line.versions(), &self.names.snapshots(line)].concat();
        older.retain(|old| old.is_content() && old.version < self.tree.head.version);
        let older = examined(older);
        if is_all {
            let folders = changed.iter().filter(|(entry, earlier)| entry.is_directory() && earlier.is_none());
            self.prefetch_folders(directory, folders.map(|(entry, _)| &**entry), &older);
        }
        self.find_dates(directory, changed.iter_mut().map(|(entry, _)| &mut **entry).collect(), older).await;
        if line.current().version != self.tree.head.version {
            return Ok(());
        }
        let mut changes: Vec<_> = recorded.into_keys().map(|gone| (gone, None)).collect();
        for (entry, earlier) in changed {
            // Changed content must get a later date, even within the same second or after a `restore`.
            entry.modified = entry.modified.max(earlier.map_or(i64::MIN, |earlier| earlier.saturating_add(1)));
            changes.push((key(entry), Some(ShownDate::new(entry.link.cid, entry.modified).encode())));
        }
        store.change_records_lazily(changes).await
    }

    /// Moves the date of each entry in `unchanged` back through the `older` versions, newest first, for as long as they
    /// have the same entry.
    async fn find_dates(&self, directory: &[String], mut unchanged: Vec<&mut FsEntry>, older: Vec<Publication>) {
        let Some(first) = unchanged.first() else { return };
        let first = [directory, std::slice::from_ref(&first.name)].concat();
        let open = |version| self.open_older(version, directory, &first);
        // Most entries that need a date were changed by the newest version, so its predecessor is read alone.
        let mut opened = older.into_iter().map(open);
        let newest = stream::iter(opened.next()).buffered(1);
        let mut opened = newest.chain(stream::iter(Vec::from_iter(opened)).buffered(2 * EXAMINED_VERSIONS)).boxed();
        let mut compared = self.published_cid(directory).await.ok().flatten().flatten();
        while !unchanged.is_empty()
            && let Some(Some((view, cid))) = opened.next().await
        {
            let seconds = view.published();
            let is_same_directory = compared.replace(cid) == Some(cid);
            if !is_same_directory && unchanged.len() > MAX_SHARD_REQUESTS {
                // This reads the shards of a large directory concurrently. The lookups below report any failure.
                let _listed = timeout(OLD_VERSION_TIMEOUT, view.links(directory)).await;
            }
            for entry in std::mem::take(&mut unchanged) {
                if !is_same_directory {
                    let path = [directory, std::slice::from_ref(&entry.name)].concat();
                    let Ok(Ok(link)) = timeout(OLD_VERSION_TIMEOUT, view.link(&path)).await else { return };
                    if link.is_none_or(|link| link.cid != entry.link.cid) {
                        continue;
                    }
                }
                entry.modified = entry.modified.min(seconds);
                unchanged.push(entry);
            }
        }
    }

    /// Returns the view of an older `version` and the root of `directory` in it, once the nodes above `path` are read.
    async fn open_older(&self, version: Publication, directory: &[String], path: &[String]) -> Option<(Self, Cid)> {
        let view = Self::of(&self.names, self.names.open_version(version).ok()?);
        let read = async {
            view.link(path).await?;
            view.link(directory).await
        };
        let link = timeout(OLD_VERSION_TIMEOUT, read).await.ok()?.ok()??;
        Some((view, link.cid))
    }

    /// Fetches into the cache the roots that these `folders` had in the `older` versions. A program that lists a tree
    /// asks for one folder at a time, and would otherwise wait a round trip for each.
    fn prefetch_folders<'a>(
        &self,
        directory: &[String],
        folders: impl Iterator<Item = &'a FsEntry>,
        older: &[Publication],
    ) {
        let paths =
            folders.take(PREFETCHED_FOLDERS).map(|folder| [directory, std::slice::from_ref(&folder.name)].concat());
        let paths = Vec::from_iter(paths);
        if paths.is_empty() || self.names.deps.fetch.read_cache().is_none() {
            return;
        }
        let trees = older.iter().filter_map(|version| self.names.open_version(version.clone()).ok());
        let views = Vec::from_iter(trees.map(|tree| Self::of(&self.names, tree)));
        let source = self.source.clone();
        let prefetch = async move {
            let roots_in = async |view: &Self| {
                let mut roots = Vec::new();
                for path in &paths {
                    let Ok(link) = view.link(path).await else { break };
                    roots.extend(link.map(|link| link.cid).filter(|cid| cid.codec != Codec::Raw));
                }
                roots
            };
            let roots = BTreeSet::from_iter(join_all(views.iter().map(roots_in)).await.into_iter().flatten());
            let reads = roots.into_iter().map(|cid| source.sized_chunk(source.stored_cid(cid), FOLDER_BYTES).map(drop));
            join_all(reads).await;
        };
        drop(self.names.deps.tasks.task(timeout(OLD_VERSION_TIMEOUT, prefetch).map(drop)));
    }
}
