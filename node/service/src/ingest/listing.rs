//! Builds the listing of an add: inline for a few chunks, otherwise a manifest that is stored like other chunks.

use futures::future::try_join_all;
use p2p_protocol::{
    Chunk,
    manifest::{ChunkListing, LEAF_ENTRIES, ManifestWriteError, ManifestWriter},
};

use super::{AddError, ChunkSink, Result, scratch_error, store_error};
use crate::{
    blocking::BlockingPool,
    distinct::{DistinctChunks, SortedChunks},
};

/// Entries per step: 64 leaves, or 320 KiB of chunks. This bounds memory and the time for which a step holds its
/// thread.
const STEP_ENTRIES: usize = 64 * LEAF_ENTRIES;

/// State of a manifest under construction.
struct ListingBuilder {
    sorted: SortedChunks,
    writer: ManifestWriter,
}

enum ListingStep {
    More(Box<ListingBuilder>),
    /// The finished listing and its number of entries.
    Done(ChunkListing, u64),
}

/// Builds the listing of `distinct` and submits any manifest chunks to `sink`. Also returns the number of listed
/// chunks.
pub(super) async fn list<S: ChunkSink>(
    distinct: DistinctChunks,
    sink: &S,
    shown: &str,
    blocking: &BlockingPool,
) -> Result<(ChunkListing, u64)> {
    let sorted = blocking.run(move || distinct.sorted()).await?.map_err(|why| scratch_error(&why))?;
    let mut builder = Box::new(ListingBuilder { sorted, writer: ManifestWriter::new() });
    loop {
        let owned_name = shown.to_owned();
        let (step, chunks) = blocking.run(move || builder.step(&owned_name)).await??;
        // The chunks are submitted concurrently so that the store commits them in one batch.
        try_join_all(chunks.into_iter().map(|chunk| sink.submit(chunk)))
            .await
            .map_err(|why| store_error(shown, &why))?;
        match step {
            ListingStep::More(more) => builder = more,
            ListingStep::Done(listing, entries) => return Ok((listing, entries)),
        }
    }
}

impl ListingBuilder {
    fn step(mut self: Box<Self>, shown: &str) -> Result<(ListingStep, Vec<Chunk>)> {
        let mut chunks = Vec::new();
        let entries = self.sorted.take(STEP_ENTRIES).map_err(|why| scratch_error(&why))?;
        if entries.is_empty() {
            let count = self.writer.entries();
            return Ok((ListingStep::Done(self.writer.finish_listing(&mut chunks), count), chunks));
        }
        for entry in entries {
            self.writer.push(entry, &mut chunks).map_err(|why| manifest_error(shown, why))?;
        }
        Ok((ListingStep::More(self), chunks))
    }
}

fn manifest_error(shown: &str, why: ManifestWriteError) -> AddError {
    AddError::Failed { shown: shown.to_owned(), why: why.to_string() }
}
