//! Reads and caches the capture times of the photos and videos in a folder.

use std::{cmp::Reverse, collections::HashMap, time::Duration};

use futures::{StreamExt as _, stream};
use jiff::tz::TimeZone;
use p2p_node_api::http::file_parts::parse_headers;
use p2p_node_daemon::node::LocalNode;
use p2p_node_pictures::CaptureFacts;
use p2p_node_vfs::{ViewedEntry, trees::join_path};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::{FolderRow, calendar::clock_seconds};
use crate::preview_cache::PreviewSlot;

/// How long the first page waits for capture times before it is returned in a provisional order.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);
/// Number of files read concurrently. Each read may hold a 1 MiB chunk in memory.
const CONCURRENT_READS: usize = 8;
/// The cache is saved after each batch of this many photos, because reading is cancelled when the folder is closed.
const BATCH: usize = 200;

/// The [`CaptureFacts`] of a row.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RowFacts {
    /// The capture time in seconds, with the camera's clock interpreted as UTC.
    pub(crate) taken: Option<i64>,
    /// The length of a video in seconds, rounded up.
    pub(crate) seconds: Option<u32>,
}

/// The capture facts of a folder's files, keyed by the first eight bytes of each file's hash.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct FolderFacts(HashMap<[u8; 8], RowFacts>);

fn hash_of(row: &FolderRow) -> [u8; 8] {
    row.link.cid.hash.digest.first_chunk().copied().unwrap_or_default()
}

impl FolderFacts {
    /// Copies the known facts into `rows`, and returns the number of photos and videos whose facts have not been read.
    pub(crate) fn fill(&self, rows: &mut [FolderRow]) -> usize {
        let mut unread = 0;
        for row in rows.iter_mut().filter(|row| row.has_thumbnail()) {
            match self.0.get(&hash_of(row)) {
                Some(facts) => row.facts = *facts,
                None => unread += 1,
            }
        }
        unread
    }
}

/// Reads the capture facts that are missing from one folder's cache, starting with the most recently modified files.
pub(crate) struct FactsReader {
    node: LocalNode,
    folder: ViewedEntry,
    slot: PreviewSlot,
    unread: Vec<FolderRow>,
    pub(crate) known: FolderFacts,
}

impl FactsReader {
    pub(crate) async fn open(node: LocalNode, folder: ViewedEntry, photos: Vec<FolderRow>) -> Self {
        let tree = folder.view.tree();
        // Increment the number in this key whenever the extracted facts change, so that stale cache entries are not
        // used.
        let id = format!("facts-2 {}", join_path(&tree.name, &folder.path));
        let slot = PreviewSlot::new(&node, tree.content_key(), &id);
        let saved: FolderFacts = slot.load().await.unwrap_or_default();
        let mut known = FolderFacts::default();
        let mut unread = Vec::new();
        for photo in photos {
            match saved.0.get(&hash_of(&photo)) {
                Some(facts) => _ = known.0.insert(hash_of(&photo), *facts),
                None => unread.push(photo),
            }
        }
        unread.sort_by_key(|photo| Reverse(photo.modified));
        Self { node, folder, slot, unread, known }
    }

    /// Tries to read up to `limit` more files, and returns the number of files tried.
    pub(crate) async fn read_more(&mut self, limit: usize) -> usize {
        let count = self.unread.len().min(BATCH).min(limit);
        let batch: Vec<_> = self.unread.drain(..count).collect();
        let reads = stream::iter(batch).map(|photo| self.read_one(photo)).buffer_unordered(CONCURRENT_READS);
        let found: Vec<_> = reads.collect().await;
        if found.iter().any(Option::is_some) {
            self.known.0.extend(found.into_iter().flatten());
            self.slot.save(&self.node, &self.known).await;
        }
        count
    }

    /// Reads the capture facts of one file. Returns `None` if the file cannot be read now.
    async fn read_one(&self, photo: FolderRow) -> Option<([u8; 8], RowFacts)> {
        let file = self.folder.child(photo.name.clone(), photo.link).await.ok()?;
        let zone = TimeZone::system();
        let parsed = parse_headers(self.node.fs(), &file.entry, |file| CaptureFacts::of(file, &zone)).await.ok()?;
        let CaptureFacts { taken, length } = parsed.unwrap_or_default();
        let seconds = length.map(|length| length.as_secs_f64().ceil() as u32);
        Some((hash_of(&photo), RowFacts { taken: taken.and_then(clock_seconds), seconds }))
    }
}

/// A [`FactsReader`] that runs while its folder is open. Dropping it ends the reading.
pub(super) struct TimesTaken {
    /// The facts read so far. The channel closes when reading has finished.
    known: watch::Receiver<FolderFacts>,
    deadline: Instant,
    _reading: AbortOnDropHandle<Option<()>>,
}

impl TimesTaken {
    pub(super) fn start(node: &LocalNode, folder: &ViewedEntry, rows: &[FolderRow]) -> Self {
        let (sender, known) = watch::channel(FolderFacts::default());
        let photos = rows.iter().filter(|row| row.has_thumbnail()).cloned().collect();
        let opening = FactsReader::open(node.clone(), folder.clone(), photos);
        let reading = node.tasks().task(async move {
            let mut reader = opening.await;
            sender.send_replace(reader.known.clone());
            while reader.read_more(usize::MAX).await > 0 {
                sender.send_replace(reader.known.clone());
            }
        });
        Self { known, deadline: Instant::now() + PATIENCE, _reading: AbortOnDropHandle::new(reading) }
    }

    /// Copies the known capture times into `rows`, and returns the number of files that are still being read.
    pub(super) async fn fill(&mut self, rows: &mut [FolderRow]) -> usize {
        let is_reading = timeout_at(self.deadline, self.known.wait_for(|_| false)).await.is_err();
        let unread = self.known.borrow().fill(rows);
        if is_reading { unread } else { 0 }
    }
}
