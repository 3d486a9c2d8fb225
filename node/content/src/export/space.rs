//! Checks that a file or tree fits on the disk before its content is fetched.
//!
//! The sizes in the root decide most cases. If space is tight, the DAG's inner nodes are read: files take whole blocks,
//! holes take none, and an earlier partial already has its space. The check may reject content that would fit on a
//! compressing file system.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{self as platform, FileHandle as _, FileKind};
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{DagError, DagNode, FilePart, decode, links},
};

use super::{ExportError, ExportJob, Result, tree::NODE_BYTES, writer::is_zero};

/// Lower bound on the encoded size of a directory entry, which bounds the number of files in a tree.
const ENTRY_BYTES: u64 = 32;
/// Rounding files up to whole blocks is assumed to add at most this many bytes plus the size of the tree. With this
/// bound, the DAG need not be walked if the disk has ample space.
const ROUNDING_BYTES: u64 = 1 << 30;
/// A hole in a sparse file is charged its length divided by this number. Holes cannot be free, because a few chunks can
/// describe petabytes of zeros, which would never finish writing.
const HOLE_RATIO: u64 = 4096;
/// Maximum number of distinct nodes tracked per DAG level, at about 120 bytes each. Further nodes are counted at the
/// size that their link states.
const MAX_LEVEL: usize = 100_000;
/// Nodes that are fetched at once.
const CONCURRENT_FETCHES: usize = 32;

/// Fails if the DAG at `root` does not fit on the partial's disk. `stated_bytes` is the content size according to the
/// publisher. `held_bytes` is a blocking function that returns the space occupied by an earlier attempt.
pub(super) async fn check<S: ChunkSource>(
    job: &ExportJob<S>,
    root: &Chunk,
    stated_bytes: Option<u64>,
    held_bytes: impl FnOnce() -> u64 + Send + 'static,
) -> Result<()> {
    let partial = job.partial.clone();
    // Some network file systems report no size.
    let disk = job.run(move || platform::disk_space(&partial)).await?.ok().filter(|disk| disk.total_bytes > 0);
    let Some(disk) = disk else { return Ok(()) };
    let (block, free_bytes) = (disk.block_bytes.max(1), disk.free_bytes);
    let (size, rounding) = match decode(root).map_err(|why| job.dag_error(why))?.file_size() {
        Some(size) => (size, 0),
        None => {
            let links = links(root).map_err(|why| job.dag_error(why))?;
            let size = links.iter().map(|link| link.tsize).fold(root.len() as u64, u64::saturating_add);
            let entries = size.saturating_sub(stated_bytes.unwrap_or(0)) / ENTRY_BYTES;
            (size, entries.saturating_mul(block).min(size.saturating_add(ROUNDING_BYTES)))
        }
    };
    if size.saturating_add(rounding) <= free_bytes {
        return Ok(());
    }
    let partial = job.partial.clone();
    let (held_bytes, holes) = job.run(move || (held_bytes(), partial.parent().is_some_and(supports_holes))).await?;
    let available = free_bytes.saturating_add(held_bytes);
    let mut usage = DiskUsage::new(&job.source, block, holes);
    // A missing chunk is left for the write phase to report, which keeps the data fetched up to that point.
    usage.measure(root, available).await.map_err(|why| job.dag_error(why))?;
    if usage.bytes <= available {
        return Ok(());
    }
    let size = usage.bytes.max(stated_bytes.unwrap_or(size));
    Err(ExportError::NoSpace { reference: job.reference.clone(), size, free_bytes })
}

/// Returns the space that the file at `root` needs on a disk that [supports holes](supports_holes) and has blocks of
/// `block_bytes`, or `None` if one of its inner nodes cannot be read.
pub async fn sparse_bytes(source: &impl ChunkSource, root: &Chunk, block_bytes: u64) -> Option<u64> {
    let mut usage = DiskUsage::new(source, block_bytes.max(1), true);
    usage.measure(root, u64::MAX).await.ok()?.then_some(usage.bytes)
}

/// Returns the disk space of a file or tree in bytes, ignoring unreadable entries. Blocks.
pub(super) fn allocated(path: PathBuf) -> u64 {
    let (mut bytes, mut pending) = (0, vec![path]);
    while let Some(path) = pending.pop() {
        let Ok(found) = platform::link_status(&path) else { continue };
        bytes += found.allocated;
        if found.kind == FileKind::Directory {
            pending.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
    bytes
}

/// Whether files in `directory` can have holes. Blocks.
pub fn supports_holes(directory: &Path) -> bool {
    const LENGTH: u64 = 1 << 20;
    let Ok(probe) = tempfile::NamedTempFile::new_in(directory) else { return false };
    let found = probe.as_file().set_len(LENGTH).and_then(|()| probe.as_file().status());
    // The file is closed before removal, because FUSE keeps an open file under a hidden name.
    drop(probe.into_temp_path());
    found.is_ok_and(|found| found.allocated < LENGTH)
}

/// Sums the space of a DAG level by level, so that a node is read once however often a level links to it.
struct DiskUsage<'a, S> {
    source: &'a S,
    block: u64,
    holes: bool,
    /// The leaves known to contain only zeros. There is at most one for each length.
    zeros: BTreeSet<Cid>,
    /// The nodes of the next level, and how often each occurs.
    next: BTreeMap<Cid, u64>,
    bytes: u64,
}

impl<'a, S: ChunkSource> DiskUsage<'a, S> {
    fn new(source: &'a S, block: u64, holes: bool) -> Self {
        Self { source, block, holes, zeros: BTreeSet::new(), next: BTreeMap::new(), bytes: 0 }
    }

    /// Sums the DAG at `root`, stopping once the total exceeds `limit`. Returns `false` if a node is unavailable.
    async fn measure(&mut self, root: &Chunk, limit: u64) -> Result<bool, DagError> {
        self.count_node(root, 1).await?;
        let source = self.source;
        while !self.next.is_empty() && self.bytes <= limit {
            let fetch = |(cid, times)| async move { (source.chunk(cid, NODE_BYTES).await, times) };
            let mut nodes =
                stream::iter(std::mem::take(&mut self.next)).map(fetch).buffer_unordered(CONCURRENT_FETCHES);
            while self.bytes <= limit
                && let Some((fetched, times)) = nodes.next().await
            {
                let Ok((chunk, _)) = fetched else { return Ok(false) };
                self.count_node(&chunk, times).await?;
            }
        }
        Ok(true)
    }

    async fn count_node(&mut self, chunk: &Chunk, times: u64) -> Result<(), DagError> {
        match decode(chunk)? {
            DagNode::Symlink { .. } => {}
            DagNode::Leaf(leaf) => self.add(self.rounded(leaf.bytes.len() as u64), times),
            DagNode::File { size, inline, parts, .. } => {
                self.add(inline.len() as u64 + (self.rounded(size) - size), times);
                if self.holes {
                    self.find_zeros(&parts).await;
                }
                for part in parts {
                    let bytes = if self.zeros.contains(&part.cid) { part.size.div_ceil(HOLE_RATIO) } else { part.size };
                    self.count_link(part.cid, bytes, times);
                }
            }
            DagNode::Directory { .. } | DagNode::Shard { .. } => {
                self.add(self.rounded(chunk.len() as u64), times);
                for link in links(chunk)? {
                    self.count_link(link.cid, self.rounded(link.tsize), times);
                }
            }
        }
        Ok(())
    }

    /// Checks whether the leaf whose repeats cover the most bytes of `parts` is all zeros. In a sparse file that leaf
    /// is the hole.
    async fn find_zeros(&mut self, parts: &[FilePart]) {
        let mut counts = BTreeMap::<_, u64>::new();
        for part in parts.iter().filter(|part| part.cid.codec == Codec::Raw) {
            *counts.entry((part.cid, part.size)).or_default() += 1;
        }
        if let Some(((cid, size), 2..)) =
            counts.into_iter().max_by_key(|((_, size), count)| size.saturating_mul(count - 1))
            && size <= p2p_protocol::MAX_CHUNK_BYTES as u64
            && !self.zeros.contains(&cid)
            && self.source.chunk(cid, size).await.is_ok_and(|(leaf, _)| is_zero(leaf.bytes()))
        {
            self.zeros.insert(cid);
        }
    }

    fn count_link(&mut self, cid: Cid, bytes: u64, times: u64) {
        if cid.codec == Codec::Raw || self.next.len() >= MAX_LEVEL {
            return self.add(bytes, times);
        }
        let count = self.next.entry(cid).or_default();
        *count = count.saturating_add(times);
    }

    fn add(&mut self, bytes: u64, times: u64) {
        self.bytes = self.bytes.saturating_add(bytes.saturating_mul(times));
    }

    fn rounded(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.block).saturating_mul(self.block)
    }
}
