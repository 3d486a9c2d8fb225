//! Measures the space that a name uses for its current version, its earlier versions and its trash.

use std::{
    collections::HashSet,
    future::ready,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::inspect::{ReadError, visit_chunks};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{Publication, Timeline},
    dag::ChildLink,
    manifest::ManifestRef,
};

use super::History;
use crate::{
    Result,
    names::listed_chunks::list_versions,
    trees::{DraftNodes, take_moves},
};

/// Number of snapshots that are read concurrently.
pub(crate) const CONCURRENT_READS: usize = 16;

/// The size in bytes of one copy of a name. Each chunk is counted once, in the first field that it belongs to.
#[derive(Clone, Debug)]
pub struct NameUsage {
    /// The current version, or the trash marker of a removed name.
    pub version: Publication,
    /// Bytes of the current version.
    pub current: u64,
    /// Bytes of the deleted and replaced files in the trash, or of the whole name if it was removed.
    pub trash: u64,
    /// Bytes of earlier versions and snapshots.
    pub versions: u64,
    /// Whether some manifests are not on any reachable machine, so that the numbers are too low.
    pub is_incomplete: bool,
}

/// Returns a prefix of the chunk's hash that is long enough to be unique within one store.
pub(crate) fn short_id(cid: Cid) -> [u8; 8] {
    cid.hash.digest.first_chunk().copied().unwrap_or_default()
}

/// Counts each chunk once. Memory is 16 bytes per chunk.
#[derive(Default)]
pub(crate) struct ChunkTally {
    seen: Mutex<HashSet<[u8; 8]>>,
    /// The manifest that was counted last. Only the parts of the next manifest that differ from it are read.
    last: Option<ManifestRef>,
    is_incomplete: bool,
}

/// Returns `bytes` unless the chunk has been `seen`.
fn count_once(seen: &Mutex<HashSet<[u8; 8]>>, cid: Cid, bytes: u32) -> u64 {
    if lock(seen).insert(short_id(cid)) { bytes.into() } else { 0 }
}

impl ChunkTally {
    /// Returns the bytes of those chunks of the `versions` that were not counted before.
    pub(crate) async fn add_versions(&mut self, history: &History, versions: &[Publication]) -> u64 {
        let versions = Vec::from_iter(versions.iter().filter(|version| !version.removed));
        let bytes = AtomicU64::new(0);
        let job_for =
            |version: &Publication| history.deps.fetch.begin(version.root, vec![version.publisher], version.replicas);
        let count = |_, chunks: Vec<ChunkRef>| {
            let new = chunks.iter().map(|chunk| count_once(&self.seen, chunk.cid, chunk.length));
            bytes.fetch_add(new.sum(), Ordering::Relaxed);
            ready(())
        };
        self.is_incomplete |= list_versions(&versions, &mut self.last, job_for, count).await.contains(&false);
        bytes.into_inner()
    }

    /// Counts the entries that `snapshot` has and `current` lacks, and returns the bytes that were not counted before.
    async fn add_deleted(&self, history: &History, snapshot: &Publication, current: &Publication) -> Result<u64> {
        let (old, new) =
            (history.names().open_version(snapshot.clone())?, history.names().open_version(current.clone())?);
        let mut changes = history.trees().topmost_changes(&old, &new).await?;
        take_moves(&mut changes);
        let deleted: Vec<_> =
            changes.iter().filter(|change| change.new.is_none()).filter_map(|change| change.old).collect();
        self.add_links(&history.trees().nodes(&old), deleted).await
    }

    /// Counts these files and folders, and returns the bytes that were not counted before.
    pub(crate) async fn add_links(&self, nodes: &DraftNodes<FetchJob>, links: Vec<ChildLink>) -> Result<u64> {
        let mut bytes = 0;
        let mut count = |cid, length| {
            let (cid, length) = nodes.stored(cid, length);
            bytes += count_once(&self.seen, cid, length);
            Ok(())
        };
        let (leaves, roots): (Vec<_>, Vec<_>) = links.into_iter().partition(|link| link.cid.codec == Codec::Raw);
        leaves.iter().try_for_each(|leaf| count(leaf.cid, leaf.tsize))?;
        let roots = Vec::from_iter(roots.iter().map(|root| root.cid));
        visit_chunks(&nodes.source, &roots, &nodes.name, count).await?;
        Ok(bytes)
    }
}

impl History {
    /// Returns the current version of the name in `reference`, or of everything that uses space. A name in the trash is
    /// represented by its trash marker.
    ///
    /// # Errors
    /// Fails if the reference is unknown or has a path, or if the store fails.
    #[boxed]
    pub async fn space_takers(&self, reference: Option<String>) -> Result<Vec<Publication>> {
        if let Some(reference) = reference {
            let newest = self
                .writer()
                .list_versions(&reference)
                .await?
                .into_iter()
                .next()
                .ok_or(ReadError::UnknownName(reference))?;
            let shared = self.deps.catalogue.shared(&newest.subject());
            return Ok(Vec::from_iter(shared.timeline_of(&newest).map(|line| line.current().clone())));
        }
        let mut all: Vec<_> = futures::TryStreamExt::try_collect(self.writer().list_names().await).await?;
        all.extend(self.names().trashed().await.iter().map(|line| line.current().clone()));
        Ok(all)
    }

    /// Returns the bytes that all retained versions and snapshots would use without deduplication.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn unshared_bytes(&self) -> Result<u64> {
        let mut bytes = 0_u64;
        for current in self.space_takers(None).await? {
            let shared = self.deps.catalogue.shared(&current.subject());
            let Some(line) = shared.timeline_of(&current) else { continue };
            let (periodic, deletions) = self.deps.catalogue.snapshots_by_purpose(line);
            let trash_trees = self.trash_trees_of(&current);
            let mut roots = HashSet::new();
            for version in [line.versions(), &periodic, &deletions, &trash_trees].into_iter().flatten() {
                if version.is_content() && roots.insert(version.root) {
                    bytes = bytes.saturating_add(version.size);
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(bytes)
    }

    /// Returns the space that the timeline of `version` uses. Cancel-safe.
    #[boxed]
    pub async fn usage(&self, version: Publication) -> NameUsage {
        let shared = self.deps.catalogue.shared(&version.subject());
        let (mut tally, line) = (ChunkTally::default(), shared.timeline_of(&version));
        let (periodic, deletions) = line.map(|line| self.deps.catalogue.snapshots_by_purpose(line)).unwrap_or_default();
        let earlier = [line.map_or(&[][..], Timeline::versions), &periodic].concat();
        let mut usage = NameUsage { version, current: 0, trash: 0, versions: 0, is_incomplete: false };
        let trash_trees = self.trash_trees_of(&usage.version);
        if usage.version.is_content() {
            usage.current = tally.add_versions(self, std::slice::from_ref(&usage.version)).await;
            usage.trash = tally.add_versions(self, &trash_trees).await;
            for snapshots in deletions.chunks(CONCURRENT_READS) {
                let counts = snapshots.iter().map(|snapshot| tally.add_deleted(self, snapshot, &usage.version));
                // If the comparison fails, the deleted files are counted under `versions` instead.
                usage.trash += join_all(counts).await.into_iter().flatten().sum::<u64>();
            }
            usage.versions = tally.add_versions(self, &[earlier, deletions].concat()).await;
        } else {
            usage.trash = tally.add_versions(self, &[earlier, deletions, trash_trees].concat()).await;
        }
        NameUsage { is_incomplete: tally.is_incomplete, ..usage }
    }
}
