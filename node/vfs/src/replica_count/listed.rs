//! Lists a version's chunks in batches, including the chunks of its manifest.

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
