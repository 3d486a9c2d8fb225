//! Reads files from the daemon in cached blocks, with read-ahead for sequential readers.

use std::sync::Weak;
use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use p2p_node_util::lock;
use p2p_node_vfs::drive::{FileToken, LEAF_BYTES};
use tokio_util::task::AbortOnDropHandle;

use crate::{DaemonLink, MountFaultKind, Result, wire::MountRequest};

/// A block is the size of a leaf chunk, because another machine always sends a whole leaf.
const BLOCK_BYTES: u64 = LEAF_BYTES;
/// Maximum number of cached blocks across all files. The least recently used blocks are evicted first.
const MAX_BLOCKS: usize = 48;
/// Maximum number of blocks read ahead for one reader. This sustains 100 MB/s at a round-trip time of 80 ms.
const MAX_AHEAD: u64 = 8;

/// A read of up to this size is passed to the daemon as it is, unless it continues a recent one. The kernel's
/// read-ahead makes the requests of a sequential reader larger.
const SMALL_READ_BYTES: u64 = 32 << 10;
/// Number of small reads whose blocks are remembered.
const SMALL_READS: usize = 16;

/// The shared fetch of one block. Dropping the last clone cancels it.
type BlockFetch = Shared<BoxFuture<'static, Result<Bytes>>>;

#[derive(Debug)]
struct FileBlock {
    file: Arc<FileToken>,
    index: u64,
    fetch: BlockFetch,
    /// The number of consecutive blocks that were read just before this block. `None` until this block has been read.
    run: Option<u64>,
}

/// A cache of the blocks that are being read or were read recently.
#[derive(Debug)]
pub(crate) struct BlockReader {
    link: Arc<DaemonLink>,
    blocks: Mutex<VecDeque<FileBlock>>,
    /// The files and blocks of the latest small reads, newest first.
    small_reads: Mutex<VecDeque<(Weak<FileToken>, u64)>>,
}

impl BlockReader {
    pub(crate) fn new(link: Arc<DaemonLink>) -> Self {
        Self { link, blocks: Mutex::default(), small_reads: Mutex::default() }
    }

    /// Returns a `range` that lies within the file, in pieces. Cancel-safe.
    pub(crate) async fn read(&self, file: &Arc<FileToken>, mut range: Range<u64>) -> Result<Vec<Bytes>> {
        if self.is_isolated(file, &range) {
            let bytes = self.link.call_raw(MountRequest::Read(FileToken::clone(file), range.clone())).await?;
            return if bytes.len() as u64 == range.end - range.start {
                Ok(vec![bytes])
            } else {
                Err(MountFaultKind::Io.into())
            };
        }
        let mut pieces = Vec::new();
        while !range.is_empty() {
            let start = range.start % BLOCK_BYTES;
            let end = BLOCK_BYTES.min(start + range.end - range.start);
            let block = self.block(file, range.start / BLOCK_BYTES).await?;
            pieces.push(block.slice_ref(block.get(start as usize..end as usize).ok_or(MountFaultKind::Io)?));
            range.start += end - start;
        }
        Ok(pieces)
    }

    /// Returns whether `range` is a small read that is unlikely to be followed by others in its block.
    fn is_isolated(&self, file: &Arc<FileToken>, range: &Range<u64>) -> bool {
        let index = range.start / BLOCK_BYTES;
        let is_near =
            |block: &FileBlock| Arc::ptr_eq(&block.file, file) && (block.index == index || block.index + 1 == index);
        if range.is_empty()
            || range.start == 0
            || range.end - range.start > SMALL_READ_BYTES
            || lock(&self.blocks).iter().any(is_near)
        {
            return false;
        }
        let mut recent = lock(&self.small_reads);
        // Random reads of a large file meet in one block now and then, but seldom three times in a row.
        let repeats = recent.iter().filter(|(other, at)| *at == index && other.as_ptr() == Arc::as_ptr(file)).count();
        recent.push_front((Arc::downgrade(file), index));
        recent.truncate(SMALL_READS);
        repeats < 2
    }

    /// Drops the blocks of a file, and ends its read-ahead.
    pub(crate) fn forget(&self, file: &Arc<FileToken>) {
        lock(&self.blocks).retain(|block| !Arc::ptr_eq(&block.file, file));
    }

    fn block(&self, file: &Arc<FileToken>, index: u64) -> BlockFetch {
        let is_block = |block: &FileBlock, index| block.index == index && Arc::ptr_eq(&block.file, file);
        let mut blocks = lock(&self.blocks);
        let known = blocks.iter().position(|block| is_block(block, index)).and_then(|at| blocks.remove(at));
        let usable = known.filter(|block| !matches!(block.fetch.clone().now_or_never(), Some(Err(_))));
        let mut block = usable.unwrap_or_else(|| self.fetch(file, index, MountRequest::Read));
        if block.run.is_none() {
            let before = blocks.iter().find(|block| is_block(block, index.wrapping_sub(1)));
            let run = before.and_then(|before| before.run).map_or(0, |run| run + 1);
            block.run = Some(run);
            blocks.retain(|block| run < 2 || !is_block(block, index - 2));
            // Divide the cache among concurrent readers, so that one reader's read-ahead does not evict what the others
            // are about to read.
            let readers = blocks.iter().filter(|block| block.run > Some(0)).count() / 2 + 1;
            let ahead = (run * run).min(MAX_AHEAD).min((MAX_BLOCKS / 2 / readers) as u64);
            for next in (index + 1..=index + ahead).take_while(|next| next * BLOCK_BYTES < file.size()) {
                if !blocks.iter().any(|block| is_block(block, next)) {
                    blocks.push_front(self.fetch(file, next, MountRequest::ReadAhead));
                }
            }
        }
        let fetch = block.fetch.clone();
        blocks.push_front(block);
        blocks.truncate(MAX_BLOCKS);
        fetch
    }

    fn fetch(&self, file: &Arc<FileToken>, index: u64, kind: fn(FileToken, Range<u64>) -> MountRequest) -> FileBlock {
        let link = self.link.clone();
        let request = kind(FileToken::clone(file), index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES);
        let task = AbortOnDropHandle::new(tokio::spawn(async move { link.call_raw(request).await }));
        let fetch = task.map(|done| done.unwrap_or(Err(MountFaultKind::Io.into()))).boxed().shared();
        FileBlock { file: file.clone(), index, fetch, run: None }
    }
}
