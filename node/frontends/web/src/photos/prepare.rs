//! Background task that reads the dates of new photos and generates the thumbnails that the dashboard shows first.
//!
//! A round runs after start-up and after each burst of changes. Between rounds, no timer runs and only a hash is kept
//! in memory.

use std::{collections::HashMap, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use p2p_node_daemon::{node::LocalNode, settings::MachineRole};
use p2p_node_pictures::{Converter, ThumbnailSize, ThumbnailUrgency};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    MAX_NAMES, PhotoSource, newest_first,
    scan::{FoundAlbums, find_albums},
    stored_folders,
};
use crate::{preview_cache::has_space, thumbnails::thumbnail};

/// A round starts after this long without changes, so that an upload has finished and been replicated. If the changes
/// never stop, it starts after `MAX_DELAY`.
const QUIET_TIME: Duration = Duration::from_mins(1);
const MAX_DELAY: Duration = Duration::from_hours(1);
/// Smaller folders are skipped. They have few photos, whose thumbnails are quick to generate on demand.
const MIN_FOLDER_BYTES: u64 = 8 << 20;
/// Number of newest photos overall that get thumbnails, enough for several screens of the Photos view.
const NEWEST: usize = 200;
/// Number of newest photos in each directory that get thumbnails, enough for its first screen.
const NEWEST_OF_ALBUM: usize = 60;
/// Maximum number of thumbnails in a round: a seventh of the cache, so that they do not evict each other.
const MAX_THUMBNAILS: usize = 2000;

/// Runs a round at start-up and after each burst of changes, until the future is dropped.
pub(crate) async fn prepare_after_changes(node: LocalNode) {
    let mut prepared = None;
    // A failed subscription may have missed changes, so each new subscription starts with a round.
    while let Ok(changes) = node.fs().names().watch(None).await {
        let changes =
            stream::unfold(changes, |mut changes| async move { Some((changes.next().await?.ok()?, changes)) });
        let mut changes = changes.boxed().fuse();
        loop {
            wait_for_quiet(&mut changes).await;
            // Light machines skip this, because they would have to fetch every photo.
            if node.role() == MachineRole::Full && has_space(&node) {
                prepare(&node, &mut prepared).await;
            }
            if changes.next().await.is_none() {
                break;
            }
        }
        sleep(QUIET_TIME).await;
    }
}

async fn wait_for_quiet(changes: &mut (impl Stream + Unpin)) {
    let latest = Instant::now() + MAX_DELAY;
    while Instant::now() < latest && matches!(timeout(QUIET_TIME, changes.next()).await, Ok(Some(_))) {}
}

/// Runs one round. `prepared` is a hash of the list of photos in the previous round, so that a change to other files,
/// such as a saved document, does not repeat the work.
async fn prepare(node: &LocalNode, prepared: &mut Option<blake3::Hash>) {
    let wanted = first_screens(node).await;
    let state = blake3::hash(format!("{wanted:?} {:?}", Converter::missing()).as_bytes());
    if wanted.is_empty() || prepared.replace(state) == Some(state) {
        return;
    }
    for reference in &wanted {
        let Ok(file) = node.fs().view_entry(reference).await else { continue };
        let key = file.view.tree().content_key();
        let made = thumbnail(node, &file.entry, key, ThumbnailSize::Small, ThumbnailUrgency::Background).await;
        // Retry in the next round, since the machine that has the photo may be back online by then.
        if made.is_err_and(|why| why.status.is_server_error()) {
            *prepared = None;
        }
    }
    tracing::info!(count = wanted.len(), "the newest photos are prepared");
}

/// Scans the stored folders, and returns the references of the photos that the dashboard shows first.
async fn first_screens(node: &LocalNode) -> Vec<String> {
    let versions = stored_folders(node).await.unwrap_or_default();
    let mut sources = Vec::new();
    // Keep the scan results alive, because they hold the memory permits for their albums.
    let mut scans = Vec::new();
    for version in versions.into_iter().take(MAX_NAMES) {
        if version.size < MIN_FOLDER_BYTES {
            continue;
        }
        let (sender, found) = watch::channel(FoundAlbums::default());
        find_albums(node.clone(), version.clone(), sender).await;
        let albums = found.borrow().albums.clone();
        sources.push(PhotoSource { reference: node.fs().names().short_reference(&version), version, albums });
        scans.push(found);
    }
    let mut wanted = Vec::new();
    let mut counts = HashMap::new();
    for placed in newest_first(&sources) {
        let of_album = counts.entry((&placed.source.reference, &placed.album.path)).or_insert(0);
        *of_album += 1;
        if wanted.len() < NEWEST || *of_album <= NEWEST_OF_ALBUM {
            wanted.push(placed.reference());
        }
        if wanted.len() == MAX_THUMBNAILS {
            break;
        }
    }
    wanted
}
