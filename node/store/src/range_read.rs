//! Verified reads of a byte range of a chunk. The first read verifies the whole chunk and caches its [`Outboard`], so
//! that later random reads cost only about the bytes requested. A compressed chunk is always unpacked whole.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use p2p_node_util::recent::RecentValues;
use p2p_protocol::{Multihash, outboard::Outboard};

use super::{
    Store, StoreError,
    read::BlockingMode,
    shared::{StoreState, StoredRead},
};

/// Maximum number of cached outboards (a chunk's subtree hashes). They cover 4 GiB of data with 8 MiB of memory.
const CACHED_OUTBOARDS: usize = 4096;

/// Outboards of the chunks of recent range reads.
pub(super) type OutboardCache = RecentValues<Multihash, Arc<Outboard>, CACHED_OUTBOARDS>;

impl Store {
    /// Reads and verifies `range` of a chunk of `length` bytes. Returns `None` if the chunk is missing, is damaged (see
    /// [`get`](Self::get)), has another length, or can only be verified whole.
    pub async fn get_range(
        &self,
        hash: &Multihash,
        length: u64,
        range: Range<usize>,
    ) -> Result<Option<Bytes>, StoreError> {
        if !Outboard::is_supported(hash, length) || range.start > range.end || range.end as u64 > length {
            return Ok(None);
        }
        let found = self.read(*hash, move |shared, hash, mode| shared.read_range(hash, length, &range, mode)).await?;
        Ok(found.flatten())
    }

    /// Reads up to `max_bytes` from the start of a chunk **without verifying them**. The bytes may be used as a hint,
    /// but must never be stored or sent as content.
    pub async fn peek(&self, hash: &Multihash, max_bytes: usize) -> Result<Option<Bytes>, StoreError> {
        let start = move |shared: &StoreState, hash: &Multihash, mode| {
            shared.read_with(hash, |indexed| {
                if indexed.is_compressed() {
                    let chunk = shared.read_verified(indexed, mode)?;
                    return Ok(chunk.map(|chunk| chunk.bytes().slice(..max_bytes.min(chunk.len()))));
                }
                let length = max_bytes.min(indexed.entry.length as usize);
                shared.source.payload(indexed.location, 0..length, mode).map(Some)
            })
        };
        self.read(*hash, start).await
    }
}

impl StoreState {
    fn read_range(
        &self,
        hash: &Multihash,
        length: u64,
        range: &Range<usize>,
        mode: BlockingMode,
    ) -> Result<StoredRead<Option<Bytes>>, StoreError> {
        let cached = self.outboards.get(hash);
        self.read_with(hash, |indexed| {
            if u64::from(indexed.entry.length) != length {
                return Ok(Some(None));
            }
            if indexed.is_compressed() {
                return Ok(self.read_verified(indexed, mode)?.map(|chunk| Some(chunk.bytes().slice(range.clone()))));
            }
            if let Some(outboard) = &cached {
                let around = outboard.align_range(range);
                let bytes = self.source.payload(indexed.location, around.clone(), mode)?;
                let part = range.start - around.start..range.end - around.start;
                return Ok(outboard.matches(around.start, &bytes).then(|| Some(bytes.slice(part))));
            }
            let bytes = self.source.payload(indexed.location, 0..indexed.entry.length as usize, mode)?;
            let Some(outboard) = Outboard::verify(hash, &bytes) else { return Ok(None) };
            self.outboards.insert(*hash, Arc::new(outboard));
            Ok(Some(Some(bytes.slice(range.clone()))))
        })
    }
}
