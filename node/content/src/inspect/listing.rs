//! Reads a publication's chunk listing incrementally, in key order.

use std::collections::VecDeque;

use p2p_node_cluster::copies::fetch::{FetchError, FetchJob, ManifestPrefetcher};
use p2p_node_util::boxed;
use p2p_protocol::{
    ChunkRef, Cid, Key,
    catalogue::Publication,
    manifest::{ChunkListing, ManifestDiff, ManifestReader, ManifestRef, ManifestStep, ManifestWalker},
    replication::KeyRangeSet,
};

use super::{ReadError, fetch_error};

/// The lowest key.
const START: Key = Key([0; 32]);

/// A cursor over one listing.
#[derive(Debug)]
pub(super) struct ListingCursor<'a> {
    job: &'a FetchJob,
    /// The manifest, if it is flat.
    manifest: Option<ManifestRef>,
    /// The reader of the flat manifest, or `None` if nothing is left to read.
    reader: Option<ManifestReader>,
    ahead: ManifestPrefetcher,
    /// The manifest, if it is a prefix tree.
    tree: Option<ManifestRef>,
    /// The reader of the prefix tree, or `None` if nothing is left to read.
    tree_reader: Option<ManifestDiff>,
    /// Entries read but not yet consumed.
    buffered: VecDeque<(Key, ChunkRef)>,
    unreadable: bool,
}

/// Yields all chunks of a publication in batches, starting with the manifest's own chunks.
#[derive(Debug)]
pub struct PublicationChunks<'a> {
    cursor: ListingCursor<'a>,
    /// The manifest's own chunks, or `None` before they are read.
    manifest_chunks: Option<VecDeque<ChunkRef>>,
    reference: String,
    root: Cid,
}

impl<'a> PublicationChunks<'a> {
    /// Creates the reader. `job` must be a fetch job for the publication's root.
    pub fn new(publication: &Publication, reference: &str, job: &'a FetchJob) -> Self {
        let root = publication.listing.manifest().map_or(publication.root, |(_, root)| root);
        let cursor = ListingCursor::new(&publication.listing, publication.chunks, job);
        Self { cursor, manifest_chunks: None, reference: reference.to_owned(), root }
    }

    /// Returns up to `max` more chunks, or an empty batch at the end.
    ///
    /// # Errors
    ///
    /// Fails if part of the manifest is unavailable or malformed.
    #[boxed]
    pub async fn next(&mut self, max: usize) -> Result<Vec<ChunkRef>, ReadError> {
        let failed = |why| fetch_error(&self.reference, &why);
        if self.manifest_chunks.is_none() {
            self.manifest_chunks = Some(self.cursor.manifest_chunks().await.map_err(failed)?.into());
        }
        if let Some(manifest_chunks) =
            self.manifest_chunks.as_mut().filter(|manifest_chunks| !manifest_chunks.is_empty())
        {
            return Ok(manifest_chunks.drain(..manifest_chunks.len().min(max)).collect());
        }
        self.cursor.fill(max).await.map_err(failed)?;
        if self.cursor.is_unreadable() {
            return Err(ReadError::Missing { reference: self.reference.clone(), cid: self.root, asked: 0 });
        }
        let count = self.cursor.buffered.len().min(max);
        Ok(self.cursor.buffered.drain(..count).map(|(_, entry)| entry).collect())
    }
}

impl<'a> ListingCursor<'a> {
    /// Creates a cursor over a listing of `chunks` entries.
    pub(super) fn new(listing: &ChunkListing, chunks: u64, job: &'a FetchJob) -> Self {
        let mut cursor = Self {
            job,
            manifest: None,
            reader: None,
            ahead: ManifestPrefetcher::default(),
            tree: listing.prefix_tree(chunks),
            tree_reader: None,
            buffered: VecDeque::new(),
            unreadable: false,
        };
        match listing {
            ChunkListing::Inline(entries) => {
                cursor.buffered = entries.iter().map(|entry| (entry.key(), *entry)).collect()
            }
            ChunkListing::PrefixTree(_) => {
                cursor.tree_reader = Some(ManifestDiff::new(None, cursor.tree, KeyRangeSet::all()))
            }
            ChunkListing::Manifest(root) => {
                let manifest = ManifestRef { root: *root, entries: chunks };
                cursor.manifest = Some(manifest);
                match ManifestReader::new(&manifest, START, None) {
                    Ok(reader) => cursor.reader = Some(reader),
                    Err(_) => cursor.unreadable = true,
                }
            }
        }
        cursor
    }

    /// Reads until `min` entries are buffered or the listing ends. Skips unavailable parts.
    pub(super) async fn fill(&mut self, min: usize) -> Result<(), FetchError> {
        while self.buffered.len() < min
            && let Some(reader) = &mut self.tree_reader
        {
            let changes = self.job.next_changes(reader).await?;
            self.unreadable |= reader.has_gaps() || reader.is_malformed();
            if changes.is_none() {
                self.tree_reader = None;
            }
            let entries = changes.into_iter().flatten().filter(|change| !change.is_node);
            self.buffered.extend(entries.map(|change| (change.key, change.chunk)));
        }
        while self.buffered.len() < min
            && let Some(reader) = &mut self.reader
        {
            match reader.next_step() {
                ManifestStep::Need(entry) => {
                    match self.ahead.supply(reader, entry, |entry| self.job.entry_chunk(entry)).await {
                        Ok(()) => {}
                        Err(FetchError::NotFound { .. }) => {
                            self.unreadable = true;
                            reader.skip_missing();
                        }
                        Err(why) => return Err(why),
                    }
                }
                ManifestStep::Entries(entries) => self.buffered.extend(entries),
                ManifestStep::Malformed(_) => self.unreadable = true,
                ManifestStep::Done => self.reader = None,
            }
        }
        Ok(())
    }

    /// Returns the last buffered key, or `None` if the listing is fully read or the buffer is empty.
    pub(super) fn horizon(&self) -> Option<Key> {
        self.buffered.back().filter(|_| self.reader.is_some() || self.tree_reader.is_some()).map(|(key, _)| *key)
    }

    /// Removes and returns the buffered entries up to and including `horizon`, or all for `None`.
    pub(super) fn take(&mut self, horizon: Option<&Key>) -> Vec<(Key, ChunkRef)> {
        let count = self.buffered.partition_point(|(key, _)| horizon.is_none_or(|horizon| key <= horizon));
        self.buffered.drain(..count).collect()
    }

    /// Returns whether part of the listing is malformed or unavailable.
    pub(super) fn is_unreadable(&self) -> bool {
        self.unreadable
    }

    /// Returns the manifest's own chunks, except those below an unavailable inner node. The result takes at most one
    /// byte of memory per listed chunk.
    pub(super) async fn manifest_chunks(&mut self) -> Result<Vec<ChunkRef>, FetchError> {
        let mut manifest_chunks = Vec::new();
        let mut tree = ManifestDiff::new(None, self.tree, KeyRangeSet::new());
        while let Some(nodes) = self.job.next_changes(&mut tree).await? {
            manifest_chunks.extend(nodes.into_iter().map(|node| node.chunk));
        }
        let Some(mut reader) =
            self.manifest.as_ref().and_then(|manifest| ManifestWalker::new(manifest, START, None).ok())
        else {
            return Ok(manifest_chunks);
        };
        loop {
            match reader.next_step() {
                ManifestStep::Need(entry) => match self.job.entry_chunk(entry).await {
                    Ok(chunk) => drop(reader.supply(&chunk)),
                    Err(FetchError::NotFound { .. }) => reader.skip_missing(),
                    Err(why) => return Err(why),
                },
                ManifestStep::Entries(entries) => manifest_chunks.extend(entries.into_iter().map(|(_, entry)| entry)),
                ManifestStep::Malformed(_) => self.unreadable = true,
                ManifestStep::Done => return Ok(manifest_chunks),
            }
        }
    }
}
