//! Fetches small files in groups, so that each group needs only one task on the blocking thread pool.

use std::io;

use futures::future::join_all;
use p2p_protocol::two_way::{EntryContent, StateKind};

use super::slot::SlotWriter;
use crate::sync::{
    two_way::{disk::entry::EntryDigest, inventory::MIN_REUSED_BYTES},
    unblock,
};

/// The number of files per group. A group has at most 4 MiB.
pub(crate) const GROUP_FILES: usize = 64;
/// How many groups are fetched concurrently. More would only contend for the lock of the directory that they all write
/// to.
pub(crate) const CONCURRENT_GROUPS: usize = 2;

/// Returns whether an entry is a single file that is too small to be worth copying from elsewhere on the disk.
pub(crate) fn is_small(content: &EntryContent) -> bool {
    content.kind == StateKind::File && content.logs.is_empty() && content.size < MIN_REUSED_BYTES
}

/// Does what [`SlotWriter::write`] does for each of the `files`.
pub(crate) async fn write_group(files: Vec<(SlotWriter, EntryContent)>) -> Vec<io::Result<EntryDigest>> {
    let reads: Vec<_> =
        files.iter().map(|(writer, content)| writer.reader.read_small(content.node, MIN_REUSED_BYTES)).collect();
    let fetched = join_all(reads).await;
    let count = files.len();
    let written = unblock(move || {
        let outcomes = files.into_iter().zip(fetched).map(|((writer, content), fetched)| {
            let (mut metadata, pieces) = fetched.map_err(io::Error::other)?;
            metadata.mode = content.mode.or(metadata.mode);
            writer.write_whole(&pieces, metadata)
        });
        Ok(outcomes.collect())
    });
    written.await.unwrap_or_else(|why| (0..count).map(|_| Err(io::Error::other(why.to_string()))).collect())
}
