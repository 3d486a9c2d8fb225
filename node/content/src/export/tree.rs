//! Writes a directory tree with many entries in flight, depth first, so that little of a huge tree is held in memory.
//!
//! Every entry is created relative to its directory's descriptor and never through a symbolic link. Neither a malicious
//! DAG nor the contents of an old partial can cause a write outside the partial.

mod entry;
mod hard_links;
mod lost;

use std::{
    collections::{BTreeMap, HashSet},
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{Dir, FileSystemSpace, SYNCS_TREES, open_file_limit};
use p2p_node_util::{blocking::BlockingError, lock};
use p2p_protocol::{
    Chunk, Cid, Codec,
    dag::{DirectoryEntry, DirectoryWalker},
};

pub(super) use self::hard_links::FirstNames;
use super::{
    ExportError, ExportJob, OverwritePolicy, Result, WINDOW_ENTRIES, file::fetch_node, modes::unlock, names::NameRules,
    wanted::WantedState,
};
use crate::{
    attributes::AttributeNode,
    scan_cache::{PathId, RecordedBlock, RecordedDirectory, RecordedEntry, RecordedPiece},
    scanner::{database_of, is_database_log},
};

/// The number of entries in flight is at most the process's open-file limit divided by this number. Each entry takes up
/// to two descriptors, and half as many waiting directories hold one each. The remaining descriptors are left for the
/// store and the connections.
const DESCRIPTOR_SHARE: u64 = 8;
/// Number of queued entries (about 110 bytes each) above which directories are entered one at a time.
const SOFT_MAX_QUEUED: usize = 100_000;
/// Maximum number of queued entries. A tree that needs more was built to exhaust memory.
const MAX_QUEUED: usize = 600_000;
/// Maximum entries per `get`; more than most disks have inodes for. A few nodes with repeated links can expand to 2^30
/// files without exceeding the queue limit.
pub(super) const MAX_WRITTEN_ENTRIES: u64 = 1 << 24;
/// Bytes written between background syncs. The value is lower than for a single file, because even 20,000 small files
/// add up to only 80 MiB.
const SYNC_EVERY_BYTES: u64 = 24 << 20;
/// Entries between checks of the free inodes.
const INODE_CHECK_EVERY: u64 = 4096;
/// The disk's total inode count divided by this number is kept free, so that other programs can still create files.
const INODE_RESERVE_DIVISOR: u64 = 20;
/// Expected size of a DAG node that is not a raw leaf.
pub(super) const NODE_BYTES: u64 = 64 * 1024;
/// How many of the deepest open directories are searched for work, so that writing continues while some of them wait
/// for shards.
const MAX_SCANNED_FRAMES: usize = 8;

/// A directory that is being written. Its `wanted` metadata is applied when the last reference to it is released.
#[derive(Debug)]
struct OutputDir {
    parent: Option<Arc<OutputDir>>,
    name: String,
    depth: usize,
    wanted: WantedState,
    /// The attributes of the directory and its entries, if the version has an attribute tree.
    attributes: Option<AttributeNode>,
    descriptor: Mutex<Option<Arc<Dir>>>,
    /// Set before the first entry is started, on file systems that restrict names.
    plan: OnceLock<NamePlan>,
    id: PathId,
    /// The root directory of the destination. Set only if the destination has a directory at this directory's path.
    destination: Option<Arc<Dir>>,
    /// The entries that the survey found unchanged in the corresponding directory of the destination.
    found: RecordedDirectory,
    contents: Mutex<OutputContents>,
}

/// The finished entries of a directory, collected for the footprint.
#[derive(Debug)]
struct OutputContents {
    /// The directory's own entry.
    summary: RecordedEntry,
    block: RecordedBlock,
    /// Number of entries that are not in the partial.
    kept: usize,
    /// The [keys](NameRules::key) of all names in the directory. Collected only if extra files are to be removed from
    /// the destination, or if lost shards may be skipped.
    names: HashSet<String>,
    /// Whether a shard of the directory is lost, in which case `names` is incomplete.
    has_unknown_entries: bool,
}

impl OutputContents {
    fn add(&mut self, id: PathId, entry: &RecordedEntry, in_partial: bool) {
        self.block.put(id, entry);
        self.summary.link.size = self.summary.link.size.saturating_add(entry.link.size);
        self.summary.complete &= entry.complete;
        self.kept += usize::from(!in_partial);
    }
}

/// Data derived from the complete list of a directory's names.
#[derive(Debug)]
struct NamePlan {
    entries: usize,
    link_conflicts: HashSet<String>,
}

impl OutputDir {
    /// Creates a directory without a parent or a counterpart in the destination.
    fn new(descriptor: Arc<Dir>, id: PathId, cid: Cid, wanted: WantedState) -> Self {
        let summary = RecordedEntry::directory(cid, wanted.metadata);
        Self {
            parent: None,
            name: String::new(),
            depth: 0,
            wanted,
            attributes: None,
            descriptor: Mutex::new(Some(descriptor)),
            plan: OnceLock::new(),
            id,
            destination: None,
            found: RecordedDirectory::default(),
            contents: Mutex::new(OutputContents {
                summary,
                block: RecordedBlock::default(),
                kept: 0,
                names: HashSet::new(),
                has_unknown_entries: false,
            }),
        }
    }

    fn contents(&self) -> MutexGuard<'_, OutputContents> {
        lock(&self.contents)
    }

    /// Returns the descriptor, reopening it if it was closed. Blocks.
    fn open(&self) -> io::Result<Arc<Dir>> {
        let mut closed = Vec::new();
        let mut at = self;
        let mut descriptor = loop {
            if let Some(open) = &*lock(&at.descriptor) {
                break open.clone();
            }
            closed.push(at);
            at = at.parent.as_deref().ok_or(io::ErrorKind::NotFound)?;
        };
        while let Some(dir) = closed.pop() {
            descriptor = Arc::new(descriptor.open_directory(&dir.name)?);
        }
        *lock(&self.descriptor) = Some(descriptor.clone());
        Ok(descriptor)
    }

    /// Opens the directory at the same path in the destination. Blocks.
    fn open_destination(&self) -> Option<Arc<Dir>> {
        open_below(self.destination.clone()?, &self.path("")).ok()
    }

    fn top(&self) -> &Self {
        std::iter::successors(Some(self), |dir| dir.parent.as_deref()).last().unwrap_or(self)
    }

    fn close(&self) {
        // The root stays open, because all other directories are reopened through it.
        if self.parent.is_some() {
            lock(&self.descriptor).take();
        }
    }

    /// Returns the path of the entry `name`, relative to the root of the tree.
    fn path(&self, name: &str) -> String {
        let mut names = vec![name];
        let mut at = self;
        while let Some(parent) = &at.parent {
            names.push(&at.name);
            at = parent;
        }
        names.reverse();
        names.join("/")
    }
}

/// Opens the directory at `path` below `top` without following symbolic links. Blocks.
fn open_below(top: Arc<Dir>, path: &str) -> io::Result<Arc<Dir>> {
    path.split_terminator('/').try_fold(top, |at, name| at.open_directory(name).map(Arc::new))
}

impl Drop for OutputDir {
    /// Drops ancestors iteratively, because recursion over thousands of levels could overflow the stack.
    fn drop(&mut self) {
        let mut parent = self.parent.take();
        while let Some(mut dir) = parent.and_then(Arc::into_inner) {
            parent = dir.parent.take();
        }
    }
}

/// A directory with entries that have not been started yet.
struct WriteFrame {
    dir: Arc<OutputDir>,
    walker: DirectoryWalker,
    entries: Vec<DirectoryEntry>,
    /// Entries that wait until all names of the directory are known.
    unnamed: Vec<DirectoryEntry>,
    shards: Vec<Cid>,
}

impl WriteFrame {
    fn new(dir: OutputDir, walker: DirectoryWalker) -> Self {
        Self { dir: Arc::new(dir), walker, entries: Vec::new(), unnamed: Vec::new(), shards: Vec::new() }
    }
}

/// Result of a completed write or fetch.
enum TreeWriteEvent {
    /// An entry of `dir` is complete. `size` is the number of bytes written for it.
    Written { dir: Arc<OutputDir>, size: u64, node: bool },
    /// A subdirectory of `dir` was created.
    Entered { dir: Arc<OutputDir>, frame: Box<WriteFrame> },
    /// A shard arrived for the frame with this id. An error holds the CID of an unavailable shard, without which the
    /// frame continues.
    Shard(u64, Result<Chunk, Cid>),
}

struct TreeWriter<'a, S> {
    job: &'a ExportJob<S>,
    /// Whether the partial was empty at the start.
    fresh: bool,
    names: NameRules,
    /// Maximum number of entries in flight.
    window: usize,
    frames: BTreeMap<u64, WriteFrame>,
    next: u64,
    queued: usize,
    /// Number of entries in flight that may turn out to be directories.
    nodes: usize,
    /// Number of entries started so far.
    started: u64,
    max_entries: u64,
    /// Bytes written so far.
    size: u64,
    /// The entry of the whole tree, once it is finished.
    finished: Option<RecordedEntry>,
}

/// Writes the directory at `root` into `top`, which may hold an earlier attempt. Entries that `destination` already has
/// are skipped; `found` lists those that the survey found unchanged. Fails if the tree has more than `max_entries`
/// ([`MAX_WRITTEN_ENTRIES`]) entries. The caller must apply the `wanted` state to `top`.
pub(super) async fn write<S: ChunkSource>(
    job: &ExportJob<S>,
    root: Chunk,
    (wanted, attributes): (WantedState, Option<AttributeNode>),
    top: Arc<Dir>,
    (destination, found): (Option<Arc<Dir>>, RecordedDirectory),
    max_entries: u64,
) -> Result<RecordedEntry> {
    let probed = top.clone();
    let probe = move || {
        // An earlier attempt may have restored a mode that forbids writing.
        let _ = unlock(&probed);
        Ok((probed.entries(1)?.is_empty(), NameRules::probe(&probed)?))
    };
    let (fresh, names) = job.run(probe).await?.map_err(|why: io::Error| job.io_error("the partial download", &why))?;
    let walker = DirectoryWalker::new(&root).map_err(|why| job.dag_error(why))?;
    let disk = top.clone();
    let mut dir = OutputDir::new(top, job.footprint.top(), *root.cid(), wanted);
    (dir.destination, dir.found, dir.attributes) = (destination, found, attributes);
    drop(root);
    let frame = WriteFrame::new(dir, walker);
    let mut writer = TreeWriter {
        job,
        fresh,
        names,
        window: (open_file_limit() / DESCRIPTOR_SHARE).clamp(2, WINDOW_ENTRIES as u64) as usize,
        frames: BTreeMap::new(),
        next: 0,
        queued: 0,
        nodes: 0,
        started: 0,
        max_entries,
        size: 0,
        finished: None,
    };
    writer.enter(frame)?;
    let mut last_inode_check = 0;
    let mut in_flight: FuturesUnordered<BoxFuture<'_, Result<TreeWriteEvent>>> = FuturesUnordered::new();
    let (mut synced, mut syncing) = (0, None);
    loop {
        while in_flight.len() < writer.window
            && let Some(started) = writer.start_next()?
        {
            in_flight.push(started);
        }
        if writer.started - last_inode_check >= INODE_CHECK_EVERY {
            last_inode_check = writer.started;
            let disk = disk.clone();
            let found = job.run(move || disk.disk_space()).await?;
            check_inodes(job, &found.map_err(|why| job.io_error("the partial download", &why))?)?;
        }
        if SYNCS_TREES && writer.size - synced >= SYNC_EVERY_BYTES && syncing.is_none() {
            synced = writer.size;
            let disk = disk.clone();
            syncing = Some(job.run(move || disk.sync_tree()).boxed());
        }
        tokio::select! {
            Some(done) = in_flight.next() => writer.handle_event(done?)?,
            Some(ended) = OptionFuture::from(syncing.as_mut()), if syncing.is_some() => {
                syncing = None;
                ended?.map_err(|why| job.io_error("the partial download", &why))?;
            }
            else => return Ok(writer.finished.ok_or(BlockingError)?),
        }
    }
}

/// Fails if the disk is running out of inodes.
fn check_inodes<S>(job: &ExportJob<S>, disk: &FileSystemSpace) -> Result<()> {
    if has_spare_inodes(disk.total_files, disk.free_files) {
        return Ok(());
    }
    Err(ExportError::NoInodes {
        reference: job.reference.clone(),
        left: disk.free_files,
        partial: job.partial.display().to_string(),
    })
}

/// Returns whether enough inodes are free. File systems that allocate inodes on demand report zero total or zero free.
/// If there really are none, creating the next file fails anyway.
pub(super) fn has_spare_inodes(total: u64, free: u64) -> bool {
    free == 0 || free >= total / INODE_RESERVE_DIVISOR
}

impl<'a, S: ChunkSource> TreeWriter<'a, S> {
    fn enter(&mut self, mut frame: WriteFrame) -> Result<()> {
        let added = self.queue_entries(&mut frame);
        self.add_queued(added)?;
        self.frames.insert(self.next, frame);
        self.next += 1;
        if let Some((_, deep)) = self.frames.iter().rev().nth(self.window / 2) {
            deep.dir.close();
        }
        Ok(())
    }

    /// Queues a frame's newly decoded entries under names that the file system accepts. Returns their number.
    fn queue_entries(&self, frame: &mut WriteFrame) -> usize {
        let mut entries = frame.walker.take_entries();
        let added = entries.len();
        if !self.names.is_unrestricted() {
            frame.unnamed.append(&mut entries);
            if !frame.walker.is_done() {
                return added;
            }
            entries = std::mem::take(&mut frame.unnamed);
        }
        self.names.assign_names(&mut entries, |old, new| {
            frame.dir.contents().summary.complete = false;
            self.job.record_renamed(frame.dir.path(old), new);
        });
        if !self.names.is_unrestricted() {
            frame.dir.plan.get_or_init(|| NamePlan {
                entries: entries.len(),
                link_conflicts: self.names.link_conflicts(&entries),
            });
        }
        if self.job.keep_going || (self.job.extras.is_some() && frame.dir.destination.is_some()) {
            frame.dir.contents().names.extend(entries.iter().map(|entry| self.names.key(&entry.name)));
        }
        // Entries are popped from the end, so reversing preserves their order.
        entries.reverse();
        frame.entries.append(&mut entries);
        added
    }

    fn add_queued(&mut self, entries: usize) -> Result<()> {
        self.queued += entries;
        if self.queued > MAX_QUEUED {
            return Err(ExportError::TooWide { reference: self.job.reference.clone(), most: MAX_QUEUED });
        }
        Ok(())
    }

    fn too_many(&self) -> ExportError {
        let ExportJob { reference, partial, .. } = self.job;
        ExportError::TooManyEntries {
            reference: reference.clone(),
            most: self.max_entries,
            partial: partial.display().to_string(),
        }
    }

    /// Starts the next entry or shard fetch, if any, and removes finished frames.
    fn start_next(&mut self) -> Result<Option<BoxFuture<'a, Result<TreeWriteEvent>>>> {
        let mut scanned = 0;
        let mut below = u64::MAX;
        while scanned < MAX_SCANNED_FRAMES {
            let Some((&id, frame)) = self.frames.range_mut(..below).next_back() else { break };
            below = id;
            scanned += 1;
            if let Some(entry) = frame.entries.last() {
                let node = entry.cid.codec != Codec::Raw;
                if node && self.queued > SOFT_MAX_QUEUED && self.nodes > 0 {
                    continue;
                }
                let dir = frame.dir.clone();
                let Some(entry) = frame.entries.pop() else { continue };
                self.queued -= 1;
                self.nodes += usize::from(node);
                self.started += 1;
                if self.started > self.max_entries {
                    return Err(self.too_many());
                }
                let (job, fresh) = (self.job, self.fresh);
                return Ok(Some(entry::write(job, dir, entry, self.names, fresh).boxed()));
            }
            if frame.shards.is_empty() {
                frame.shards = frame.walker.next_requests();
                frame.shards.reverse();
            }
            if let Some(cid) = frame.shards.pop() {
                let job = self.job;
                let dir = frame.dir.clone();
                let shard = async move {
                    match fetch_node(job, cid).await {
                        Ok(chunk) => Ok(TreeWriteEvent::Shard(id, Ok(chunk))),
                        Err(why) => {
                            lost::skip_shard(job, &dir, why)?;
                            Ok(TreeWriteEvent::Shard(id, Err(cid)))
                        }
                    }
                };
                return Ok(Some(shard.boxed()));
            }
            if frame.walker.is_done()
                && let Some(frame) = self.frames.remove(&id)
            {
                scanned -= 1;
                self.release(frame.dir)?;
            }
        }
        Ok(None)
    }

    fn handle_event(&mut self, done: TreeWriteEvent) -> Result<()> {
        match done {
            TreeWriteEvent::Written { dir, size, node } => {
                self.nodes -= usize::from(node);
                self.size = self.size.saturating_add(size);
                self.release(dir)
            }
            TreeWriteEvent::Entered { dir, frame } => {
                self.nodes -= 1;
                self.enter(*frame)?;
                // Otherwise each entry in flight would keep all directories above it open.
                dir.close();
                self.release(dir)
            }
            TreeWriteEvent::Shard(id, fetched) => {
                let Some(mut frame) = self.frames.remove(&id) else { return Ok(()) };
                match fetched {
                    Ok(chunk) => {
                        frame.dir.contents().summary.pieces.push(RecordedPiece::node(*chunk.cid()));
                        frame.walker.supply(&chunk).map_err(|why| self.job.dag_error(why))?;
                    }
                    Err(cid) => frame.walker.skip(cid),
                }
                // This also queues any entries that were held back until the last shard had been handled.
                let added = self.queue_entries(&mut frame);
                self.frames.insert(id, frame);
                self.add_queued(added)
            }
        }
    }

    /// Fails if two entries of a finished directory collided under a rule unknown to [`NameRules`], such as FAT's short
    /// names. A first attempt needs no check, because it never opens an existing file.
    fn check_distinct(&self, dir: &OutputDir) -> io::Result<()> {
        match dir.plan.get() {
            Some(plan) if !self.fresh && dir.open()?.names()?.len() + dir.contents().kept < plan.entries => {
                Err(io::Error::other("the disk treats two of its names as the same"))
            }
            _ => Ok(()),
        }
    }

    /// Collects the entries that the destination has in a finished directory but the version does not, if they are to
    /// be moved aside.
    fn note_extras(&self, dir: &OutputDir) -> io::Result<()> {
        let Some(extras) = &self.job.extras else { return Ok(()) };
        let Some(destination) = dir.open_destination() else { return Ok(()) };
        let (mut names, above) = (destination.names()?, dir.path(""));
        let is_in_version = |name: &str| dir.contents().names.contains(&self.names.key(name));
        names.retain(|name| !name.to_str().is_some_and(is_in_version));
        if self.job.existing == OverwritePolicy::Merge {
            // A merge keeps extra files, except for stale database logs, which would corrupt the version's database.
            let is_stale =
                |name: &str| database_of(name).is_some_and(is_in_version) && is_database_log(&destination, name);
            names.retain(|name| name.to_str().is_some_and(is_stale));
        }
        lock(extras).extend(names.into_iter().map(|name| Path::new(&above).join(name)));
        Ok(())
    }

    /// Releases a reference to a directory. Releasing the last reference applies the directory's metadata and saves the
    /// directory in the footprint.
    fn release(&mut self, dir: Arc<OutputDir>) -> Result<()> {
        let mut dir = Some(dir);
        while let Some(mut last) = dir.and_then(Arc::into_inner) {
            self.check_distinct(&last).map_err(|why| self.job.io_error(&display_path(self.job, &last, ""), &why))?;
            let failed = |why| self.job.io_error(&last.path(""), &why);
            if last.contents().has_unknown_entries {
                lost::spare_unknown_entries(&last, self.names).map_err(failed)?;
            } else {
                self.note_extras(&last).map_err(failed)?;
            }
            if !last.wanted.metadata.is_empty() && last.parent.is_some() {
                last.open().and_then(|open| last.wanted.apply(&*open, None, &self.job.unrestored)).map_err(failed)?;
            }
            dir = last.parent.take();
            let mut contents = last.contents();
            self.job.footprint.save_written(last.id, std::mem::take(&mut contents.block));
            match &dir {
                Some(parent) => parent.contents().add(last.id, &contents.summary, true),
                None => self.finished = Some(contents.summary.clone()),
            }
        }
        Ok(())
    }
}

fn display_path<S>(job: &ExportJob<S>, dir: &OutputDir, name: &str) -> String {
    format!("{} of {}", dir.path(name), job.reference)
}
