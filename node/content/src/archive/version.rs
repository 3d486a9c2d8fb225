//! Downloads the missing chunks of one version to an archive machine. If another version of the same catalogue entry is
//! already complete, only the difference between the two is checked.
//!
//! A version counts as complete once that difference is stored, which relies on its manifest being correct. If the disk
//! loses a chunk later, only the scrub or the repair loop's scan notices it.

use std::time::Duration;

use p2p_node_cluster::copies::{
    fetch::{FetchError, FetchJob},
    repair::RepairError,
};
use p2p_node_store::StoreError;
use p2p_node_util::boxed;
use p2p_protocol::{
    ChunkRef,
    catalogue::Publication,
    manifest::{ManifestDiff, ManifestRef},
    replication::KeyRangeSet,
};
use tokio::time::{Instant, sleep};

use super::ArchiveDeps;
use crate::inspect::{PublicationChunks, ReadError};

/// Maximum number and total size of the chunks that one version asks the repair loop to prioritise at a time. Small
/// pages let concurrent versions take turns.
const PAGE_CHUNKS: usize = 1024;
const PAGE_BYTES: u64 = 32 << 20;
/// Bounds of the interval at which the store is polled for the chunks of a page.
const MIN_POLL: Duration = Duration::from_millis(10);
const MAX_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum FillError {
    #[error("it has been withdrawn")]
    Withdrawn,
    #[error("part of it is not on any connected machine")]
    Unavailable,
    #[error("there is not enough free space")]
    Full,
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

struct VersionFill<'a> {
    deps: &'a ArchiveDeps,
    version: &'a Publication,
    /// When the version was last known to be restorable.
    live_at: Instant,
    has_gaps: bool,
}

/// Downloads the missing chunks of `version`. Returns `true` if it is now complete or was withdrawn, and `false` if it
/// must be retried.
#[boxed]
pub(super) async fn fill(deps: &ArchiveDeps, version: &Publication) -> bool {
    match (VersionFill { deps, version, live_at: Instant::now(), has_gaps: false }).run().await {
        Ok(()) | Err(FillError::Withdrawn) => true,
        Err(why) => {
            tracing::debug!(root = %version.root, %why, "a version is not whole in the archive yet");
            false
        }
    }
}

impl VersionFill<'_> {
    async fn run(mut self) -> Result<(), FillError> {
        let Self { deps: ArchiveDeps { records, repair, .. }, version, .. } = self;
        if records.is_whole(version)? {
            return Ok(());
        }
        if !records.is_restorable(version) {
            return Err(FillError::Withdrawn);
        }
        let job = repair.deps().fetch.begin(version.root, vec![version.publisher], version.replicas);
        match version.listing.prefix_tree(version.chunks) {
            Some(tree) => {
                let base = records.whole_neighbour(version)?.and_then(|base| base.listing.prefix_tree(base.chunks));
                // If the diff fails, the unreadable manifest may be that of the base, so retry without a base.
                let is_read = base.is_some() && self.fetch_difference(&job, base, tree).await?
                    || self.fetch_difference(&job, None, tree).await?;
                self.has_gaps |= !is_read;
            }
            None => self.fetch_all(&job).await?,
        }
        if self.has_gaps {
            return Err(FillError::Unavailable);
        }
        self.check_live()?;
        Ok(records.note_whole(version).await?)
    }

    /// Fetches the chunks that `tree` lists and `base` does not. Returns whether both manifests could be read.
    async fn fetch_difference(
        &mut self,
        job: &FetchJob,
        base: Option<ManifestRef>,
        tree: ManifestRef,
    ) -> Result<bool, FillError> {
        let mut diff = ManifestDiff::new(base, Some(tree), KeyRangeSet::all());
        while let Some(changes) = job.next_changes(&mut diff).await? {
            self.fetch(changes.into_iter().filter(|change| change.added).map(|change| change.chunk).collect()).await?;
        }
        Ok(!diff.has_gaps() && !diff.is_malformed())
    }

    async fn fetch_all(&mut self, job: &FetchJob) -> Result<(), FillError> {
        let mut chunks = PublicationChunks::new(self.version, &self.version.label, job);
        loop {
            let page = chunks.next(PAGE_CHUNKS).await?;
            if page.is_empty() {
                return Ok(());
            }
            self.fetch(page).await?;
        }
    }

    async fn fetch(&mut self, chunks: Vec<ChunkRef>) -> Result<(), FillError> {
        let mut missing = self.missing(chunks).await?;
        while !missing.is_empty() {
            let mut bytes = 0;
            let fits = |chunk: &&ChunkRef| {
                bytes += u64::from(chunk.length);
                bytes <= PAGE_BYTES
            };
            let count = missing.iter().take(PAGE_CHUNKS).take_while(fits).count().max(1);
            self.fetch_page(missing.drain(..count).collect()).await?;
        }
        Ok(())
    }

    /// Waits until each chunk of `page` is either stored or known to be unavailable.
    async fn fetch_page(&mut self, mut page: Vec<ChunkRef>) -> Result<(), FillError> {
        let began = Instant::now();
        loop {
            self.check_live()?;
            let is_coming = self.deps.repair.hurry(self.version.replicas, page.clone()).await?;
            if is_coming {
                sleep((began.elapsed() / 8).clamp(MIN_POLL, MAX_POLL)).await;
            }
            page = self.missing(page).await?;
            match page.is_empty() {
                true => return Ok(()),
                false if is_coming => {}
                false if self.deps.repair.health().is_full => return Err(FillError::Full),
                false => {
                    self.has_gaps = true;
                    return Ok(());
                }
            }
        }
    }

    /// Fails if the version was last known to be restorable more than half the grace period ago.
    ///
    /// A version that is withdrawn during its download is still finished, because otherwise a frequently updated name
    /// would never have a complete version. This is safe only while none of the chunks already found in the store can
    /// have been garbage-collected.
    fn check_live(&mut self) -> Result<(), FillError> {
        if self.deps.records.is_restorable(self.version) {
            self.live_at = Instant::now();
        }
        if self.live_at.elapsed() <= self.deps.grace_period / 2 { Ok(()) } else { Err(FillError::Withdrawn) }
    }

    async fn missing(&self, chunks: Vec<ChunkRef>) -> Result<Vec<ChunkRef>, StoreError> {
        let store = self.deps.repair.deps().store.clone();
        let look = move || {
            let mut missing = Vec::new();
            for chunk in chunks {
                if store.lookup(&chunk.cid.hash)?.is_none() {
                    missing.push(chunk);
                }
            }
            Ok(missing)
        };
        self.deps.repair.deps().blocking.run(look).await?
    }
}
