//! Overwrites the chunks that `rm --now`, `forget` or `erase` has freed anywhere, and drops the caches that hold them.
//!
//! The request travels in the status reports. The chunks are freed like any others, after the grace period.

use std::{io, time::Duration};

use futures::future::OptionFuture;
use p2p_node_cluster::copies::read_cache::ReadCache;
use p2p_node_content::scan_cache::{SCANS, drop_unstored};
use p2p_node_platform::if_found;
use p2p_node_util::boxed;
use p2p_node_vfs::OverwriteProgress;
use p2p_protocol::{Cid, Codec};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{
    error::{Error, Result},
    node::{LocalNode, WeakNode},
};

/// The subdirectory of the data directory for thumbnails and other data derived from photos. It may be deleted at any
/// time.
pub const THUMBNAILS: &str = "thumbnails";

/// Time for a deletion to be indexed here, and for the one that another machine has reported to arrive.
const SLACK: Duration = Duration::from_secs(10);
/// Longest interval between checks while chunks whose grace period has ended cannot be freed yet.
const RETRY_INTERVAL: Duration = Duration::from_hours(1);
/// Bytes of removed chunks that are read in one step.
const STEP_BYTES: u64 = 16 << 20;

impl LocalNode {
    /// If content was deleted early and may not be overwritten yet, overwrites all freed chunks and drops the caches.
    ///
    /// # Errors
    /// Fails if the store or the data directory does.
    #[boxed]
    pub async fn overwrite_freed(&self) -> Result<()> {
        let OverwriteProgress { asked, done, .. } = *self.fs().history().overwrites().borrow();
        if asked == done {
            return Ok(());
        }
        let mut position = None;
        loop {
            let began = Instant::now();
            position = self.services().store.overwrite_step(position, STEP_BYTES).await?.next;
            if position.is_none() {
                return self.drop_caches().await;
            }
            // The pause leaves half of the disk's time to other work.
            sleep(began.elapsed()).await;
        }
    }

    async fn drop_caches(&self) -> Result<()> {
        OptionFuture::from(self.services().fetch.read_cache().map(ReadCache::clear)).await;
        self.folders().rewrite_inventories().await;
        let catalogue = self.services().catalogue.clone();
        let data_dir = self.data_dir().to_owned();
        let drop_files = move || {
            if_found(std::fs::remove_dir_all(data_dir.join(THUMBNAILS)))?;
            // The root of encrypted content is published as a raw chunk.
            let is_stored = |root: Cid| {
                let versions = [root, Cid { codec: Codec::Raw, ..root }].map(|root| catalogue.by_root(&root));
                versions.iter().flatten().any(|version| !version.removed)
            };
            drop_unstored(&data_dir.join(SCANS), is_stored)
        };
        let dropped = spawn_blocking(drop_files).await.map_err(io::Error::other).flatten();
        dropped.map_err(|why| Error::failed(format!("Cannot delete the caches of deleted files: {why}")))
    }

    /// Frees the chunks whose grace period has ended. Returns whether none of them is left.
    async fn free_expired(&self) -> bool {
        let collected = self.services().repair.collect_garbage(&watch::Sender::default()).await;
        collected.is_ok_and(|collected| collected.bytes_overdue == 0)
    }
}

/// Carries out each request, until the node stops.
pub(crate) async fn run(node: WeakNode) -> Option<()> {
    let fs = node.upgrade()?.fs().clone();
    let grace = node.upgrade()?.settings().duty.grace;
    loop {
        let asked = fs.history().wait_for_overwrite(grace + SLACK).await?;
        let mut is_freed = node.upgrade()?.free_expired().await;
        let mut overwritten = node.upgrade()?.overwrite_freed().await;
        // Some chunks wait for a catalogue sync with an absent machine. They get a second pass.
        while !is_freed || overwritten.is_err() {
            if let Err(error) = &overwritten {
                tracing::warn!(%error, "deleted data is not overwritten yet");
            }
            sleep(RETRY_INTERVAL.min(grace + SLACK)).await;
            is_freed = node.upgrade()?.free_expired().await;
            if is_freed || overwritten.is_err() {
                overwritten = node.upgrade()?.overwrite_freed().await;
            }
        }
        fs.history().advance_overwrites(OverwriteProgress { done: asked, ..OverwriteProgress::default() }).await;
    }
}

/// Has the status report updated whenever there is a new request, until the node stops.
pub(crate) async fn announce(node: WeakNode) -> Option<()> {
    let mut progress = node.upgrade()?.fs().history().overwrites();
    loop {
        progress.changed().await.ok()?;
        node.upgrade()?.monitor().review_soon();
    }
}
