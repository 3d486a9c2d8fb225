//! Builds the chunk list of an add: inline if there are only a few chunks, otherwise as a manifest that is stored like
//! other chunks.

use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{
    Chunk, ChunkRef,
    manifest::{ChunkListing, ManifestForm, ManifestWriteError},
};

use super::{AddError, ChunkSink, Result, scratch_error, store_error};
use crate::distinct_chunks::DistinctChunks;

/// Builds the listing of `distinct` and submits any manifest chunks to `sink`. Also returns the number of listed
/// chunks.
pub(super) async fn list<S: ChunkSink>(
    distinct: DistinctChunks,
    form: ManifestForm,
    sink: &S,
    shown: &str,
    blocking: &BlockingPool,
) -> Result<(ChunkListing, u64)> {
    list_in_steps(distinct, form, shown, blocking, |_, nodes| submit_nodes(nodes, sink, shown)).await
}

/// Like [`list`], but passes the entries and manifest chunks of each step to `on_step`.
pub(super) async fn list_in_steps<F: Future<Output = Result<()>>>(
    distinct: DistinctChunks,
    form: ManifestForm,
    shown: &str,
    blocking: &BlockingPool,
    on_step: impl Fn(Vec<ChunkRef>, Vec<Chunk>) -> F,
) -> Result<(ChunkListing, u64)> {
    let sorted = blocking.run(move || distinct.sorted()).await?.map_err(|why| scratch_error(&why))?;
    let invalid = |why: ManifestWriteError| AddError::Failed { shown: shown.to_owned(), why: why.to_string() };
    sorted.list_in_steps(form, blocking, on_step, |why| scratch_error(&why), invalid).await
}

pub(super) async fn submit_nodes<S: ChunkSink>(nodes: Vec<Chunk>, sink: &S, shown: &str) -> Result<()> {
    sink.submit_all(nodes).await.map(drop).map_err(|why| store_error(shown, &why))
}
