//! Lists a version's chunks in batches, including the chunks of its manifest.

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::inspect::PublicationChunks;
use p2p_protocol::{
    ChunkRef,
    catalogue::Publication,
    manifest::{ManifestDiff, ManifestRef},
    replication::KeyRangeSet,
};

/// Number of chunks per query to a peer.
const BATCH: usize = 1024;
const CONCURRENT_VERSIONS: usize = 32;

enum ListReader<'a> {
    Flat(Box<PublicationChunks<'a>>),
    Difference(Box<ManifestDiff>),
}

pub(crate) struct ListedChunks<'a> {
    job: &'a FetchJob,
    reader: ListReader<'a>,
    manifest: Option<ManifestRef>,
    base: Option<ManifestRef>,
    /// Whether the listing ended early, because part of the manifest is not on any connected machine.
    pub(crate) is_unreadable: bool,
}

/// Lists the chunks of `versions`, each as its difference from the one before it, and passes each batch to `visit` with
/// the index of its version. `base` precedes the first version, and is then set to follow the last. Returns whether
/// each version was listed completely. A chunk may be visited more than once.
///
/// Neighbouring versions are read concurrently, because each difference is small but takes a round trip per level.
pub(crate) async fn list_versions<F: Future<Output = ()>>(
    versions: &[&Publication],
    base: &mut Option<ManifestRef>,
    job_for: impl Fn(&Publication) -> FetchJob,
    visit: impl Fn(usize, Vec<ChunkRef>) -> F,
) -> Vec<bool> {
    let (job_for, visit) = (&job_for, &visit);
    let list = |at: usize, base: Option<ManifestRef>| async move {
        let job = job_for(versions[at]);
        let mut listed = ListedChunks::new(versions[at], base, &job);
        while let Some(chunks) = listed.next().await {
            visit(at, chunks).await;
        }
        !listed.is_unreadable
    };
    let manifest = |at: usize| versions[at].listing.prefix_tree(versions[at].chunks);
    let lists = Vec::from_iter((0..versions.len()).map(|at| list(at, at.checked_sub(1).map_or(*base, manifest))));
    let mut are_listed: Vec<_> = stream::iter(lists).buffered(CONCURRENT_VERSIONS).collect().await;
    for at in 0..versions.len() {
        // What a version shares with one that was not listed completely may not have been visited.
        if at > 0 && are_listed[at] && !are_listed[at - 1] {
            are_listed[at] = list(at, None).await;
        }
        *base = if are_listed[at] { manifest(at) } else { None };
    }
    are_listed
}

impl<'a> ListedChunks<'a> {
    /// Begins listing the chunks of `version`. Chunks that are also in the manifest `base` may be omitted.
    pub(crate) fn new(version: &Publication, base: Option<ManifestRef>, job: &'a FetchJob) -> Self {
        let manifest = version.listing.prefix_tree(version.chunks);
        let reader = match manifest {
            Some(_) => ListReader::Difference(Box::new(ManifestDiff::new(base, manifest, KeyRangeSet::all()))),
            None => ListReader::Flat(Box::new(PublicationChunks::new(version, &version.label, job))),
        };
        Self { job, reader, manifest, base, is_unreadable: false }
    }

    /// Returns the manifest to use as `base` for the next version. Call it after the last batch.
    pub(crate) fn as_base(&self) -> Option<ManifestRef> {
        if self.is_unreadable { None } else { self.manifest }
    }

    pub(crate) async fn next(&mut self) -> Option<Vec<ChunkRef>> {
        let mut batch = Vec::new();
        while batch.len() < BATCH && !self.is_unreadable {
            tokio::task::coop::consume_budget().await;
            match &mut self.reader {
                ListReader::Flat(chunks) => match chunks.next(BATCH).await {
                    Ok(more) if more.is_empty() => break,
                    Ok(more) => batch.extend(more),
                    Err(_) => self.is_unreadable = true,
                },
                ListReader::Difference(diff) => match self.job.next_changes(diff).await {
                    Ok(changes) if !diff.has_gaps() && !diff.is_malformed() => {
                        let Some(changes) = changes else { break };
                        batch.extend(changes.iter().filter(|change| change.added).map(|change| change.chunk));
                    }
                    // The unreadable part may be in the base, which may have been freed since. Retry without a base.
                    _ if self.base.is_some() => {
                        self.base = None;
                        **diff = ManifestDiff::new(None, self.manifest, KeyRangeSet::all());
                    }
                    _ => self.is_unreadable = true,
                },
            }
        }
        if batch.is_empty() { None } else { Some(batch) }
    }
}
