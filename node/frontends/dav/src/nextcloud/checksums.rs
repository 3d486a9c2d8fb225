//! Computes SHA-1 checksums for small files that were stored without one. Without a checksum, a client treats two
//! different edits as identical if they have the same size and were made in the same second.

use std::{cmp::Reverse, collections::HashMap, time::Duration};

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use p2p_node_vfs::{Fs, FsEntry};
use p2p_protocol::{Cid, catalogue::ContentKind};

use crate::properties::DavAttributes;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Maximum number of files that one listing hashes. The newest files are hashed first, because conflicts occur among
/// recent files.
const MAX_FILES: usize = 1000;
const MAX_BYTES: u64 = 32 << 20;
/// Time limit for hashing, so that a listing does not wait long for content that is on an offline machine.
const READING_TIME: Duration = Duration::from_secs(5);
const CONCURRENT_READS: usize = 8;

/// Returns checksums by the CID of the content, in the form of `OC-Checksum`.
pub(super) async fn missing_checksums(fs: &Fs, entries: &[FsEntry]) -> HashMap<Cid, String> {
    let lacks_one = |file: &&FsEntry| {
        let has_one = || DavAttributes::of(file).checksum.is_some_and(|all| all.to_ascii_uppercase().contains("SHA1:"));
        file.kind == ContentKind::File && file.content.size <= MAX_FILE_BYTES && !has_one()
    };
    let mut files = Vec::from_iter(entries.iter().filter(lacks_one));
    files.sort_by_key(|file| Reverse(file.modified));
    let mut bytes = 0;
    let mut reads = Vec::new();
    for file in files.into_iter().take(MAX_FILES) {
        bytes += file.content.size;
        if bytes <= MAX_BYTES {
            reads.push(checksum(fs, file));
        }
    }
    let reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS).take_until(tokio::time::sleep(READING_TIME));
    reads.filter_map(ready).collect().await
}

async fn checksum(fs: &Fs, file: &FsEntry) -> Option<(Cid, String)> {
    let mut hasher = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    if file.content.size > 0 {
        let mut pieces = fs.names().open(file, 0, file.content.size).await.ok()?;
        while let Some(piece) = pieces.try_next().await.ok()? {
            hasher.update(&piece);
        }
    }
    let digest = String::from_iter(hasher.finish().as_ref().iter().map(|byte| format!("{byte:02x}")));
    Some((file.content.cid, format!("SHA1:{digest}")))
}
