//! Reads when the photos of a folder were taken, in the background, and caches that.

use std::{collections::HashMap, time::Duration};

use futures::{StreamExt as _, stream};
use jiff::{civil::DateTime, tz::Offset};
use p2p_node_fs::{ViewedEntry, tree::join_path};
use p2p_node_local::node::LocalNode;
use p2p_node_pictures::{CameraTime, METADATA_BYTES, time_taken};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::FolderRow;
use crate::{preview_cache::PreviewSlot, thumbnails::read_start};

/// How long the first page waits for the right order.
const PATIENCE: Duration = Duration::from_secs(1);
/// Each may hold a chunk of 1 MiB.
const CONCURRENT_READS: usize = 8;
/// Photos after which the cache is written, because the reading ends when the folder is closed.
const SAVE_INTERVAL: usize = 500;
/// Stands for a picture without a time.
const NO_TIME: i64 = i64::MIN;

/// Seconds by the first bytes of each photo's hash. The cache has these pairs, 16 bytes each.
type TimesByHash = HashMap<[u8; 8], i64>;

fn hash_of(row: &FolderRow) -> [u8; 8] {
    row.link.cid.hash.digest.first_chunk().copied().unwrap_or_default()
}

/// The times of one folder. Dropping it ends the reading.
pub(super) struct TimesTaken {
    /// Closed when the reading has ended.
    times: watch::Receiver<TimesByHash>,
    deadline: Instant,
    _reading: AbortOnDropHandle<Option<()>>,
}

impl TimesTaken {
    pub(super) fn start(node: &LocalNode, folder: &ViewedEntry, rows: &[FolderRow]) -> Self {
        let (sender, times) = watch::channel(TimesByHash::new());
        let photos = rows.iter().filter(|row| row.is_picture()).cloned().collect();
        let reading = node.tasks().task(read_all(node.clone(), folder.clone(), photos, sender));
        Self { times, deadline: Instant::now() + PATIENCE, _reading: AbortOnDropHandle::new(reading) }
    }

    /// Gives the rows the times that are known, and returns how many are still being read.
    pub(super) async fn fill(&mut self, rows: &mut [FolderRow]) -> usize {
        let is_reading = timeout_at(self.deadline, self.times.wait_for(|_| false)).await.is_err();
        let times = self.times.borrow();
        let mut unread = 0;
        for row in rows.iter_mut().filter(|row| row.is_picture()) {
            let time = times.get(&hash_of(row)).copied();
            unread += usize::from(is_reading && time.is_none());
            row.taken = time.filter(|time| *time != NO_TIME);
        }
        unread
    }
}

async fn read_all(node: LocalNode, folder: ViewedEntry, mut photos: Vec<FolderRow>, times: watch::Sender<TimesByHash>) {
    let slot = PreviewSlot::new(
        &node,
        folder.view.tree().content_key(),
        &format!("taken {}", join_path(&folder.view.tree().name, &folder.path)),
    );
    let saved = slot.read().await.unwrap_or_default();
    let pairs = saved.as_chunks().0.as_chunks().0.iter();
    let saved: TimesByHash = pairs.map(|[hash, seconds]| (*hash, i64::from_be_bytes(*seconds))).collect();
    times.send_replace(photos.iter().map(hash_of).filter_map(|hash| Some((hash, *saved.get(&hash)?))).collect());
    photos.retain(|photo| !saved.contains_key(&hash_of(photo)));
    for part in photos.chunks(SAVE_INTERVAL) {
        let mut read =
            stream::iter(part.to_vec()).map(|photo| read_one(&node, &folder, photo)).buffer_unordered(CONCURRENT_READS);
        while let Some(found) = read.next().await {
            times.send_modify(|times| times.extend(found));
        }
        let pairs: Vec<_> = times.borrow().iter().flat_map(|(hash, seconds)| [*hash, seconds.to_be_bytes()]).collect();
        slot.write(&node, pairs.as_flattened()).await;
    }
}

/// Returns nothing for a photo that cannot be read now.
async fn read_one(node: &LocalNode, folder: &ViewedEntry, photo: FolderRow) -> Option<([u8; 8], i64)> {
    let file = folder.child(photo.name.clone(), photo.link).await.ok()?;
    let start = match node.fs().peek(&file.entry, METADATA_BYTES).await {
        Some(start) => start,
        None => read_start(node.fs(), &file.entry, METADATA_BYTES as u64).await.ok()?.into(),
    };
    Some((hash_of(&photo), time_taken(&start).and_then(seconds).unwrap_or(NO_TIME)))
}

fn seconds(time: CameraTime) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(time.to_string().parse::<DateTime>().ok()?).ok()?.as_second())
}
