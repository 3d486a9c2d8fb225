//! Builds the listing of an add: inline for a few chunks, otherwise a manifest that is stored like other chunks.

use p2p_protocol::manifest::{ChunkListing, ManifestWriteError};

use super::{AddError, ChunkSink, Result, scratch_error, store_error};
use crate::{blocking::BlockingPool, distinct_chunks::DistinctChunks};

/// Builds the listing of `distinct` and submits any manifest chunks to `sink`. Also returns the number of listed
/// chunks.
pub(super) async fn list<S: ChunkSink>(
    distinct: DistinctChunks,
    sink: &S,
    shown: &str,
    blocking: &BlockingPool,
) -> Result<(ChunkListing, u64)> {
    let sorted = blocking.run(move || distinct.sorted()).await?.map_err(|why| scratch_error(&why))?;
    let put = |chunk| async { sink.submit(chunk).await.map_err(|why| store_error(shown, &why)) };
    let invalid = |why: ManifestWriteError| AddError::Failed { shown: shown.to_owned(), why: why.to_string() };
    sorted.into_listing(blocking, put, |why| scratch_error(&why), invalid).await
}
