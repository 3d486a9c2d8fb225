//! Builds the chunk list of a tree whose unchanged chunks were not submitted, and verifies that those chunks are still
//! stored.
//!
//! Chunks listed in the [baseline](p2p_node_cluster::copies::baseline) version are known to be stored. The storing
//! peers are asked about all other chunks, and are sent those that they lack. If no machine has a chunk, the add fails
//! with [`AddError::Outdated`] and must re-read its files.

use std::{
    collections::HashMap,
    fs::File,
    io,
    path::Path,
    sync::{Arc, Mutex},
};

use futures::future::join_all;
use p2p_node_cluster::copies::{baseline::Baseline, replicate::ReplicationJob};
use p2p_node_platform::PositionedIo as _;
use p2p_node_util::{blocking::BlockingPool, lock};
use p2p_protocol::{
    Chunk, ChunkRef, Cid,
    manifest::{ChunkListing, ManifestDiff, ManifestForm},
    replication::KeyRangeSet,
};

use super::{
    AddError, Result,
    listing::{list_in_steps, submit_nodes},
    scratch_error, store_error,
};
use crate::distinct_chunks::DistinctChunks;

/// The last stage of an add that has unsent chunks.
pub(super) struct UnsentChunks<'a> {
    pub(super) job: &'a ReplicationJob,
    pub(super) shown: &'a str,
    pub(super) scratch: &'a Path,
    pub(super) blocking: &'a BlockingPool,
}

impl UnsentChunks<'_> {
    /// Returns the listing and the number of the `distinct` chunks, which make up the DAG `root` and its `attributes`.
    pub(super) async fn list(
        &self,
        (root, attributes): (Cid, Option<Cid>),
        distinct: DistinctChunks,
        form: ManifestForm,
        baseline: Option<&Baseline>,
    ) -> Result<(ChunkListing, u64)> {
        match baseline {
            Some(baseline)
                if baseline.publication.root.hash == root.hash
                    && baseline.publication.lineage.attributes == attributes
                    && baseline.is_whole()
                    && baseline.form() == Some(form) =>
            {
                self.job.assume_copies(baseline.copies);
                Ok((baseline.publication.listing.clone(), baseline.publication.chunks))
            }
            Some(baseline) if form == ManifestForm::PrefixTree && baseline.form() == Some(form) => {
                self.job.assume_copies(baseline.copies);
                self.list_changes(distinct, baseline).await
            }
            _ => {
                list_in_steps(distinct, form, self.shown, self.blocking, |entries, nodes| self.store(entries, nodes))
                    .await
            }
        }
    }

    /// Builds a prefix-tree manifest, and stores only the entries and nodes that `baseline` does not guarantee to be
    /// stored.
    async fn list_changes(&self, distinct: DistinctChunks, baseline: &Baseline) -> Result<(ChunkListing, u64)> {
        let scratch = self.scratch.to_owned();
        let spool = &Arc::new(self.on_disk(move || NodeSpool::new(&scratch)).await?);
        let on_step = |mut entries: Vec<ChunkRef>, nodes: Vec<Chunk>| async move {
            entries.retain(|entry| baseline.lacks(entry));
            self.store(entries, nodes.iter().filter(|node| baseline.lacks(&node.to_ref())).cloned().collect()).await?;
            let spool = spool.clone();
            self.on_disk(move || spool.append(&nodes)).await
        };
        let (listing, chunks) =
            list_in_steps(distinct, ManifestForm::PrefixTree, self.shown, self.blocking, on_step).await?;
        if let ChunkListing::Inline(entries) = &listing {
            self.store(entries.clone(), Vec::new()).await?;
            return Ok((listing, chunks));
        }
        let old = baseline.publication.listing.prefix_tree(baseline.publication.chunks);
        let (mut diff, fetch) =
            (ManifestDiff::new(old, listing.prefix_tree(chunks), KeyRangeSet::all()), &baseline.fetch());
        while let Some(wanted) = diff.wanted() {
            let (spool, cids) = (spool.clone(), wanted.iter().map(|node| node.cid).collect::<Vec<_>>());
            let spooled: Vec<Option<Chunk>> =
                self.on_disk(move || cids.into_iter().map(|cid| spool.read(cid)).collect()).await?;
            let new_nodes = spooled.iter().flatten().cloned().collect();
            // An old node that is unavailable only makes more entries count as added.
            let nodes = wanted.into_iter().zip(spooled).map(|(node, spooled)| async move {
                if spooled.is_some() { spooled } else { fetch.manifest_node(node).await.ok()? }
            });
            let changes = diff.advance(join_all(nodes).await);
            let added = changes.into_iter().filter(|change| change.added && !change.is_node);
            self.store(added.map(|change| change.chunk).collect(), new_nodes).await?;
        }
        Ok((listing, chunks))
    }

    /// Submits the `nodes` of the manifest, and has the holders confirm the `entries`.
    async fn store(&self, entries: Vec<ChunkRef>, nodes: Vec<Chunk>) -> Result<()> {
        if !self.job.confirm_unsent(entries).await.map_err(|why| store_error(self.shown, &why))? {
            return Err(AddError::Outdated);
        }
        submit_nodes(nodes, self.job, self.shown).await
    }

    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
        self.blocking.run(work).await?.map_err(|why| scratch_error(&why))
    }
}

/// Spools the nodes of a new manifest to an anonymous file, because they are written bottom-up but compared top-down.
/// Uses about two bytes of memory per manifest entry. Every method blocks.
struct NodeSpool {
    file: File,
    /// The offset and length of each node.
    places: Mutex<HashMap<Cid, (u64, usize)>>,
}

impl NodeSpool {
    fn new(directory: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(directory)?;
        Ok(Self { file: tempfile::tempfile_in(directory)?, places: Mutex::default() })
    }

    fn append(&self, nodes: &[Chunk]) -> io::Result<()> {
        let mut places = lock(&self.places);
        let (end, mut bytes) = (self.file.metadata()?.len(), Vec::new());
        for node in nodes {
            places.insert(*node.cid(), (end + bytes.len() as u64, node.len()));
            bytes.extend_from_slice(node.bytes());
        }
        self.file.write_all_at(&bytes, end)
    }

    fn read(&self, cid: Cid) -> io::Result<Option<Chunk>> {
        let place = lock(&self.places).get(&cid).copied();
        let Some((offset, length)) = place else { return Ok(None) };
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        Chunk::verify(cid, bytes).map(Some).map_err(io::Error::other)
    }
}
