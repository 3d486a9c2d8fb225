//! Writes a DAG to files and directories (`get`) or to an ordered byte stream (`cat`).
//!
//! `get` writes into a *partial*, a temporary file or directory beside the target ([`target`]). Chunks are written
//! concurrently and out of order ([`mod@file`], [`tree`]); the partial is then synced and renamed. Data left by an
//! interrupted `get` is hashed and reused. Nothing is written to the store. Work in flight is bounded by
//! [`WINDOW_BYTES`], [`WINDOW_CHUNKS`] and [`WINDOW_ENTRIES`], and across all readers by
//! [`read_ahead`](crate::read_ahead).
//!
//! A `get` keeps a [`footprint`] of what it wrote. The next `get` compares the target with that footprint ([`survey`]),
//! writes only the differences into the partial ([`reuse`]), and moves them into the target ([`update`], or [`replace`]
//! for a merge).

mod car;
mod cat;
mod disk_sources;
mod error;
mod file;
mod footprint;
mod logs;
mod modes;
mod names;
mod open_databases;
mod ownership;
mod replace;
mod reuse;
mod space;
mod survey;
mod target;
#[cfg(test)]
mod tests;
mod tree;
mod update;
mod wanted;
mod writer;

use crate::read_ahead::{ReadAheadWindow, ReadBudget, ReadLease};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::UNIX_EPOCH,
};

use bytes::Bytes;
use futures::stream::BoxStream;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
pub use p2p_node_platform::sync_file;
use p2p_node_util::{
    blocking::{BlockingError, BlockingPool},
    boxed,
    io_reason::{SkipCause, SkippedEntry, SkippedList, reason},
    lock,
    progress::JobProgress,
};
use p2p_protocol::{
    Chunk, Cid, PeerId,
    catalogue::BaseVersion,
    dag::{DagError, DagNode, EntryAttributes, decode},
};
use tokio::sync::{Semaphore, watch};
use tokio_util::task::TaskTracker;

pub(crate) use self::cat::stream_whole;
pub use self::{
    car::CarOptions,
    disk_sources::DiskSources,
    error::ExportError,
    logs::{ReferencedLog, ReferencedLogs},
    names::NameRules,
    space::{sparse_bytes, supports_holes},
    target::OverwritePolicy,
    writer::ContentWriter,
};
use self::{
    footprint::Footprint,
    modes::ModePolicy,
    reuse::{ExistingFile, FileComparison},
    target::{ExportTarget, FinishedPartial, TargetSpec},
    tree::FirstNames,
    wanted::{UnrestoredSet, WantedState},
};
use crate::{
    attributes::{AttributeNode, AttributePlace},
    distinct_chunks::DistinctChunks,
    inspect::{Inspect, ReadError, ResolvedNode, dag_error, fetch_error},
    scan_cache::RecordedEntry,
    scanner::{PATTERN_FILE, is_excluded_path},
};

/// Maximum chunk bytes in flight, from request to disk, when only one `get` is running. This is enough to keep several
/// peers busy at 20 ms of latency, and is a fraction of a daemon's memory.
const WINDOW_BYTES: u64 = 40 << 20;
/// Maximum number of chunks in flight: eight batches of small chunks. A chunk that is longer than its parent node
/// states fails the `get`, so a file cannot exhaust memory by understating lengths.
const WINDOW_CHUNKS: usize = 512;
/// Maximum number of directory entries in flight, which hides the latency of small files. They take at most 256 MiB
/// even if all of them understate their length.
const WINDOW_ENTRIES: usize = 128;

type Result<T, E = ExportError> = std::result::Result<T, E>;

/// Source and destination of a `get`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GetOptions {
    /// CID, CID/path/inside, NAME, or PEER/NAME (a path may follow a name too).
    pub reference: String,
    /// Absolute output path. If it is an existing directory, the content is written inside it, unless a `get` of the
    /// same name wrote that directory. `None` uses the content's label in `directory`.
    pub output: Option<PathBuf>,
    /// The caller's current directory, absolute.
    pub directory: PathBuf,
    /// How to treat an existing target.
    pub existing: OverwritePolicy,
    /// Whether to skip the files that no reachable machine has and write the rest of the tree, instead of failing.
    pub keep_going: bool,
    /// The caller's umask, or `None` to use the umask of this process.
    pub umask: Option<u32>,
    /// Directory for the footprints of what was written. Without it, a later `get` cannot update the target.
    pub footprints: Option<PathBuf>,
    /// The folders that this machine syncs, with their exclude patterns. Excluded files are never part of a version, so
    /// they stay in place when the target is replaced.
    pub synced: Vec<(PathBuf, Vec<String>)>,
}

/// Result of a `get`.
#[derive(Clone, PartialEq, Debug)]
pub struct ExportOutcome {
    /// Root of the content.
    pub root: Cid,
    /// Path that was written.
    pub path: PathBuf,
    /// Content bytes.
    pub size: u64,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// Bytes received from each peer. Local reads count under this node's id.
    pub from: BTreeMap<PeerId, u64>,
    /// Entries that are lost, that the file system rejected, or that were renamed.
    pub skipped: Vec<SkippedEntry>,
    /// Messages for the user about anything that the destination could not store.
    pub notes: Vec<String>,
    /// Path to which replaced files were moved, if any differed from the new content.
    pub aside: Option<PathBuf>,
    /// The name and version that `path` now holds. Set only if an entire name was requested and no entry was skipped.
    pub base: Option<(String, BaseVersion)>,
}

/// Writes content to disk or streams it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ExportService {
    inspect: Inspect,
    scratch: PathBuf,
    footprints: Option<PathBuf>,
    blocking: BlockingPool,
    budget: ReadBudget,
}

impl ExportService {
    /// Creates the service. `scratch` is a directory for data that does not fit in memory.
    pub fn new(inspect: Inspect, scratch: PathBuf, footprints: Option<PathBuf>, blocking: BlockingPool) -> Self {
        Self { budget: inspect.walker.budget.clone(), inspect, scratch, footprints, blocking }
    }

    /// Returns this node's directory for [`GetOptions::footprints`].
    pub fn footprints(&self) -> Option<PathBuf> {
        self.footprints.clone()
    }

    /// Opens the read-ahead window of a `get` whose files another process writes.
    pub fn window(&self) -> Arc<ReadAheadWindow> {
        self.budget.window(WINDOW_BYTES)
    }

    /// Resolves the reference of a `get`.
    ///
    /// # Errors
    /// The reference is invalid or unavailable, or it is a CID and the output path is taken.
    #[boxed]
    pub async fn resolve(&self, options: &GetOptions) -> Result<ResolvedNode> {
        // An existing output path is reported before any network request, unless the reference is a name: the file may
        // then be an earlier version that can be updated.
        if let Some(output) = options.output.clone() {
            let existing = options.existing;
            let is_name = options.reference.split(['/', '#']).next().is_some_and(|base| base.parse::<Cid>().is_err());
            match self.blocking.run(move || target::check_early(&output, existing)).await? {
                Err(ExportError::AlreadyExists(_)) if is_name => {}
                checked => checked?,
            }
        }
        Ok(self.inspect.resolve(&options.reference).await?)
    }

    /// Fetches, verifies and writes a file, directory or symbolic link. Dropping the future cancels the work and leaves
    /// the partial for the next `get` to resume.
    ///
    /// Modes and times are restored if the version has them. Owners, set-id bits, hard links and extended attributes
    /// are restored if the version has an attribute tree, and is this machine's or from a member of its private
    /// network.
    ///
    /// # Errors
    ///
    /// The target exists and the options forbid replacing it, the disk is full, or a chunk is unavailable.
    /// The target is not created in these cases.
    #[boxed]
    pub async fn write(
        &self,
        mut resolved: ResolvedNode,
        mut options: GetOptions,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<ExportOutcome> {
        aim_at_earlier(&mut resolved, &mut options, &self.blocking).await?;
        if options.existing == OverwritePolicy::Replace {
            let (spec, options, scratch) = (TargetSpec::of(&resolved), options.clone(), self.scratch.clone());
            self.blocking.run(move || target::check_data_dir(&spec, &options, &scratch)).await??;
        }
        let resolved = resolved.streaming();
        write(resolved, options, &self.scratch, tree::MAX_WRITTEN_ENTRIES, progress, &self.blocking, &self.budget).await
    }

    /// Streams `length` bytes of a resolved file (or the rest) from `offset`, clamped to its end. `reference` names it
    /// in errors. The stream ends after an error. Dropping the stream cancels the work.
    ///
    /// # Errors
    ///
    /// Fails for a directory or a symbolic link.
    pub fn read(
        &self,
        mut resolved: ResolvedNode,
        reference: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        let rest = resolved.node().file_size().unwrap_or(0).saturating_sub(offset);
        resolved.source = resolved.source.streaming(length.map_or(rest, |length| length.min(rest)));
        cat::stream(resolved, reference, offset, length, &self.budget, None)
    }

    /// Streams a whole resolved file, reading chunks from the local files in `sources` where possible.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read).
    pub fn download(
        &self,
        resolved: ResolvedNode,
        reference: &str,
        sources: DiskSources,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        cat::stream(
            resolved.streaming(),
            reference,
            0,
            None,
            &self.budget,
            Some((sources.into(), self.blocking.clone())),
        )
    }

    /// Streams the selected part of a resolved DAG as a CAR. `reference` names it in errors. Dropping the stream
    /// cancels the work.
    ///
    /// # Errors
    ///
    /// The content is encrypted, so its decrypted chunks would not match their CIDs.
    pub fn car(
        &self,
        resolved: ResolvedNode,
        reference: &str,
        spec: CarOptions,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        car::stream(resolved.streaming(), reference, spec, &self.inspect.walker)
    }
}

/// Writes resolved content from any chunk source, like [`ExportService::write`]. `scratch` is a directory for data that
/// does not fit in memory.
///
/// # Errors
/// As [`ExportService::write`].
pub async fn write_out<S: ChunkSource>(
    mut resolved: ResolvedNode<S>,
    mut options: GetOptions,
    scratch: &Path,
    progress: &watch::Sender<JobProgress>,
    blocking: &BlockingPool,
) -> Result<ExportOutcome> {
    aim_at_earlier(&mut resolved, &mut options, blocking).await?;
    write(resolved, options, scratch, tree::MAX_WRITTEN_ENTRIES, progress, blocking, &ReadBudget::default()).await
}

/// Makes the output directory itself the target if an earlier `get` of the same name wrote it, so that repeating the
/// command does not put a second copy inside the first.
async fn aim_at_earlier<S>(
    resolved: &mut ResolvedNode<S>,
    options: &mut GetOptions,
    blocking: &BlockingPool,
) -> Result<()> {
    if let (Some(output), Some(origin), Some(footprints)) =
        (options.output.clone(), resolved.origin.clone(), options.footprints.clone())
        && let Some((parent, name)) =
            blocking.run(move || target::find_earlier(&output, &origin, &footprints)).await??
    {
        (options.output, options.directory, resolved.label) = (None, parent, name);
    }
    Ok(())
}

/// Writes resolved content to the target in `options`. Fails if a tree has more than `max_entries` entries.
async fn write<S: ChunkSource>(
    resolved: ResolvedNode<S>,
    options: GetOptions,
    scratch: &Path,
    max_entries: u64,
    progress: &watch::Sender<JobProgress>,
    blocking: &BlockingPool,
    budget: &ReadBudget,
) -> Result<ExportOutcome> {
    let mut spec = TargetSpec::of(&resolved);
    if spec.metadata.mode.is_none() {
        // The partial of a private file or folder must be private from the start.
        spec.metadata.mode = resolved.recorded_mode().await;
    }
    let node = decode(&resolved.chunk).map_err(|why| dag_error(&options.reference, why))?;
    let link = match resolved.node() {
        DagNode::Symlink { target, .. } => Some(target.clone()),
        _ => None,
    };
    let root = resolved.source.stored_cid(*resolved.chunk.cid());
    let total_bytes = resolved.node().file_size().or(resolved.stated_bytes);
    let (reference, modes) = (options.reference.clone(), ModePolicy { umask: options.umask });
    let (existing, synced) = (options.existing, options.synced.clone());
    let keep_going = options.keep_going;
    let target = blocking.run(move || ExportTarget::open(&spec, &options)).await??;
    progress.send_modify(|progress| progress.total_bytes = total_bytes);
    let job = Arc::new(ExportJob {
        source: resolved.source,
        reference,
        window: budget.window(WINDOW_BYTES),
        chunks: Semaphore::new(WINDOW_CHUNKS),
        stats: Mutex::new(ExportStats {
            distinct: DistinctChunks::new(scratch),
            from: BTreeMap::new(),
            skipped: SkippedList::default(),
            lost: 0,
        }),
        modes,
        is_trusted: resolved.is_trusted,
        keep_going,
        existing,
        extras: (existing != OverwritePolicy::Refuse).then(Mutex::default),
        unrestored: Arc::default(),
        first_names: FirstNames::default(),
        progress: progress.clone(),
        partial: target.partial_path(),
        footprint: target.footprint.clone(),
        blocking: blocking.clone(),
        steps: TaskTracker::new(),
    });
    job.count(resolved.chunk.cid(), resolved.chunk.len(), resolved.from)?;
    if let Some(label) = &target.renamed_from {
        job.record_renamed(label.clone(), &target.name);
    }
    let began = UNIX_EPOCH.elapsed().unwrap_or_default();
    let writing = async {
        let place = job.find_attributes(resolved.attributes, &resolved.path).await?;
        let attributes = job.attributes(place, String::new).await?;
        let wanted = WantedState::of_node(&node, attributes.as_ref().map(|node| &node.own), modes);
        let top = PartialTop {
            root: &resolved.chunk,
            wanted: wanted.clone(),
            attributes,
            key: place.and_then(|of| of.key()),
        };
        Ok((write_partial(&job, &target, top, total_bytes, max_entries).await?, wanted))
    };
    let ((entry, differs), wanted) = match writing.await {
        Ok(written) => written,
        Err(error) => {
            // Running writes must finish before the check for an empty partial: on a slow disk they may be its only
            // content.
            job.steps.close();
            job.steps.wait().await;
            let _ = blocking.run(move || target.abort()).await;
            return Err(error);
        }
    };
    // Files already in the target can be edited at any time, so they count as verified only as of the start. Files in
    // the partial can be edited only after the rename.
    let verified_at = if target.base().is_some() { began } else { UNIX_EPOCH.elapsed().unwrap_or_default() };
    let (size, unrestored) = (entry.link.size, job.unrestored.clone());
    let mut extras = job.extras.as_ref().map(|extras| std::mem::take(&mut *lock(extras))).unwrap_or_default();
    let finish = move || {
        target.footprint.save_top(&entry);
        if differs {
            spare_excluded(&mut extras, &target.path, &synced);
            return target.commit(FinishedPartial { link, wanted, extras, unrestored, verified_at });
        }
        let path = target.path.clone();
        target.footprint.commit(&path, verified_at);
        target.abort();
        Ok((path, None))
    };
    let (path, aside) = blocking.run(finish).await??;
    let job = Arc::into_inner(job).ok_or(BlockingError)?;
    let ExportStats { distinct, from, skipped, lost } = job.stats.into_inner().unwrap_or_else(PoisonError::into_inner);
    let chunks = blocking.run(move || distinct.count()).await?.map_err(|why| job_scratch_error(&why))?;
    let base = resolved.base.filter(|_| skipped.entries.is_empty());
    let mut notes = job.unrestored.notes();
    if lost > skipped.entries.len() {
        notes.push(format!("{lost} files or folders could not be read; only the first are listed"));
    }
    Ok(ExportOutcome { root, path, size, chunks, from, skipped: skipped.entries, notes, aside, base })
}

/// Compares the target with the footprint of an earlier `get`. Returns the target's recorded entry to the extent that
/// it is unchanged. Fails if an update would overwrite a local change.
async fn survey_target<S: ChunkSource>(job: &ExportJob<S>, target: &ExportTarget) -> Result<Option<RecordedEntry>> {
    // Replacing skips the survey, because files that are not in the version are only found in directories that are
    // compared entry by entry.
    let is_surveyed = job.footprint.has_earlier_get() && job.existing != OverwritePolicy::Replace;
    let Some((directory, name)) = target.base().filter(|_| is_surveyed) else { return Ok(None) };
    let (footprint, path) = (job.footprint.clone(), target.path.clone());
    match job.run(move || survey::run(&footprint, &directory, name.as_ref(), path)).await? {
        (_, Some(change)) if target.updates => {
            Err(ExportError::Changed { target: target.path.display().to_string(), change })
        }
        (found, _) => Ok(found),
    }
}

/// Removes from `extras`, the paths in `target` that are not in the version, every path that a `synced` folder
/// excludes. Blocks.
fn spare_excluded(extras: &mut Vec<PathBuf>, target: &Path, synced: &[(PathBuf, Vec<String>)]) {
    for (folder, patterns) in synced {
        let Ok((target, top)) = target.canonicalize().and_then(|target| Ok((target, folder.canonicalize()?))) else {
            continue;
        };
        extras.retain(|extra| {
            let path = target.join(extra);
            let Ok(inside) = path.strip_prefix(&top) else { return true };
            // The pattern file stays too: without it, the synced folder would upload the excluded files left in place.
            !inside.ends_with(PATTERN_FILE)
                && !is_excluded_path(
                    folder,
                    patterns,
                    &Vec::from_iter(inside.iter().map(|name| name.to_string_lossy().into_owned())),
                )
        });
    }
}

/// The root of the content to write into a partial, with its metadata.
struct PartialTop<'a> {
    root: &'a Chunk,
    wanted: WantedState,
    attributes: Option<AttributeNode>,
    /// The fingerprint of the attributes, to be stored in [`RecordedEntry::attributes`].
    key: Option<u64>,
}

/// Writes the content that the target lacks into the partial. Returns the footprint entry of the content, and whether
/// the target may differ from the content.
async fn write_partial<S: ChunkSource>(
    job: &ExportJob<S>,
    target: &ExportTarget,
    PartialTop { root, mut wanted, attributes, key }: PartialTop<'_>,
    total_bytes: Option<u64>,
    max_entries: u64,
) -> Result<(RecordedEntry, bool)> {
    let (cid, found) = (*root.cid(), survey_target(job, target).await?);
    let surveyed = target.merge_into.is_some() && found.as_ref().is_some_and(RecordedEntry::is_directory);
    let with_key = |entry| RecordedEntry { attributes: key, ..entry };
    let comparison = match (found, target.base().filter(|_| target.file.is_some())) {
        (Some(entry), _) if entry.stands_for(cid, key) => FileComparison::Same(entry),
        (found, Some((directory, name))) => {
            let existing = job.run(move || ExistingFile::open(&directory, &name, found)).await?;
            reuse::compare(job, root, &mut wanted, existing).await?
        }
        (_, None) => FileComparison::Different(None),
    };
    let replaced = match comparison {
        FileComparison::Same(entry) => {
            reuse::count_kept(job, job.footprint.top(), &entry).await?;
            return Ok((with_key(entry), false));
        }
        FileComparison::Different(replaced) => replaced,
    };
    // A surveyed target skips the free-space check, because the size of the difference is not known yet. Its large
    // files are checked individually instead.
    if !surveyed {
        let held = [job.partial.clone()].into_iter().chain(target.merge_into.as_ref().map(|_| target.path.join(".")));
        space::check(job, root, total_bytes, move || held.map(space::allocated).sum()).await?;
    }
    if let Some(top) = target.tree.clone() {
        let footprint = job.footprint.clone();
        let found = if surveyed { job.run(move || footprint.found(footprint.top())).await? } else { None };
        let destination = (target.merge_into.clone(), found.unwrap_or_default());
        let entry = tree::write(job, root.clone(), (wanted, attributes), top, destination, max_entries).await?;
        return Ok((with_key(entry), true));
    }
    if let DagNode::Symlink { target, .. } = decode(root).map_err(|why| job.dag_error(why))? {
        return Ok((with_key(RecordedEntry::symlink(cid, &target)), true));
    }
    let file = target.file.clone().ok_or(BlockingError)?;
    let pieces = file::write(job, root, file.clone(), replaced).await?;
    let (metadata, mode, unrestored) = (wanted.metadata, job.modes.default_file_mode(), job.unrestored.clone());
    let status = job.run(move || wanted.apply(&*file, mode, &unrestored)).await?;
    let status = status.map_err(|why| job.io_error(&target.path.display().to_string(), &why))?;
    Ok((with_key(RecordedEntry::file(cid, &status, metadata, pieces)), true))
}

fn job_scratch_error(why: &io::Error) -> ExportError {
    ExportError::Scratch(reason(why))
}

/// State of a running `get`.
#[derive(Debug)]
struct ExportJob<S> {
    source: S,
    reference: String,
    window: Arc<ReadAheadWindow>,
    chunks: Semaphore,
    stats: Mutex<ExportStats>,
    modes: ModePolicy,
    /// Whether the publisher may set more than the permission bits.
    is_trusted: bool,
    /// See [`GetOptions::keep_going`].
    keep_going: bool,
    existing: OverwritePolicy,
    /// Collects the paths in the destination that are not in the version. `None` if such paths are to stay.
    extras: Option<Mutex<Vec<PathBuf>>>,
    unrestored: Arc<UnrestoredSet>,
    first_names: FirstNames,
    progress: watch::Sender<JobProgress>,
    partial: PathBuf,
    footprint: Arc<Footprint>,
    blocking: BlockingPool,
    /// Tracks started blocking jobs, which keep running after their futures are dropped.
    steps: TaskTracker,
}

#[derive(Debug)]
struct ExportStats {
    distinct: DistinctChunks,
    from: BTreeMap<PeerId, u64>,
    skipped: SkippedList,
    /// The number of entries that could not be read, including those that exceed the size limit of `skipped`.
    lost: usize,
}

/// Permit for one chunk in flight.
struct ChunkPermit<'a> {
    _chunk: tokio::sync::SemaphorePermit<'a>,
    _bytes: ReadLease,
}

impl<S: ChunkSource> ExportJob<S> {
    /// Returns whether a private file (0600) stays private when it is replaced.
    fn keeps_private(&self) -> bool {
        self.existing != OverwritePolicy::Refuse
    }

    /// Runs a blocking job and tracks it in `steps`.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, BlockingError> {
        let step = self.steps.token();
        self.blocking
            .run(move || {
                let _step = step;
                work()
            })
            .await
    }

    /// Waits until the window has space for a chunk of `bytes` bytes.
    async fn permit(&self, bytes: u64) -> Result<ChunkPermit<'_>> {
        // The chunk permit is acquired first, so that no future holds bytes while it waits.
        let chunk = self.chunks.acquire().await.map_err(|_| BlockingError)?;
        let bytes = self.window.acquire(bytes.max(1024)).await;
        Ok(ChunkPermit { _chunk: chunk, _bytes: bytes })
    }

    /// Fetches a chunk and records it in the statistics.
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<Chunk> {
        let (chunk, from) = self.source.chunk(cid, bytes).await.map_err(|why| self.fetch_error(&why))?;
        self.count(chunk.cid(), chunk.len(), from)?;
        Ok(chunk)
    }

    /// Finds the entry at `path` in the attribute tree at `root`.
    async fn find_attributes(&self, root: Option<Cid>, path: &[String]) -> Result<Option<AttributePlace>> {
        let Some(root) = root else { return Ok(None) };
        let found = AttributePlace::find(&self.source, root, path, &self.reference).await;
        Ok(self.unless_missing(found, String::new)?.or(Some(AttributePlace::UNKNOWN)))
    }

    /// Reads the attributes of the entry at `path`.
    async fn attributes(
        &self,
        place: Option<AttributePlace>,
        path: impl FnOnce() -> String,
    ) -> Result<Option<AttributeNode>> {
        let Some(place) = place else { return Ok(None) };
        let mut node = self.unless_missing(place.read(&self.source, &self.reference).await, path)?;
        for (chunk, from) in node.iter_mut().flat_map(|node| std::mem::take(&mut node.chunks)) {
            self.count(chunk.cid(), chunk.len(), from)?;
        }
        let mut node = node.unwrap_or_else(AttributeNode::unknown);
        if !self.is_trusted {
            node.own = EntryAttributes { mode: node.own.mode, ..EntryAttributes::default() };
        }
        Ok(Some(node))
    }

    /// Turns a missing chunk of the attribute tree into `None` and records the entry as skipped, so that lost
    /// attributes do not prevent a file from being restored.
    fn unless_missing<T>(&self, read: Result<T, ReadError>, path: impl FnOnce() -> String) -> Result<Option<T>> {
        if let Err(ReadError::Missing { .. }) = read {
            let path = Some(path()).filter(|path| !path.is_empty()).unwrap_or_else(|| self.reference.clone());
            self.record_skipped(path, "no reachable machine has its permissions and other attributes");
            return Ok(None);
        }
        Ok(Some(read?))
    }

    fn count(&self, cid: &Cid, bytes: usize, from: PeerId) -> Result<()> {
        let mut stats = lock(&self.stats);
        *stats.from.entry(from).or_default() += bytes as u64;
        // This blocks only when the set spills a run of about 4 MiB, which is rare.
        stats.distinct.push(cid, bytes as u32).map_err(|why| job_scratch_error(&why))
    }

    /// Counts a chunk that is already present in the partial or the target.
    fn count_reused(&self, cid: &Cid, bytes: u64) -> Result<()> {
        let mut stats = lock(&self.stats);
        stats.distinct.push(cid, u32::try_from(bytes).unwrap_or(u32::MAX)).map_err(|why| job_scratch_error(&why))
    }

    /// Records an entry that could not be written unchanged.
    fn record_skipped(&self, path: String, reason: impl Into<String>) {
        lock(&self.stats).skipped.push(path, reason.into(), SkipCause::Other);
    }

    /// Records an entry that is written under a substitute name.
    fn record_renamed(&self, path: String, name: &str) {
        self.record_skipped(
            path,
            format!("this name is not allowed on the disk or clashes with another; written as {name}"),
        );
    }

    fn record_written(&self, bytes: u64) {
        self.progress.send_modify(|progress| {
            progress.bytes += bytes;
            progress.chunks += 1;
        });
    }

    fn fetch_error(&self, why: &FetchError) -> ExportError {
        match fetch_error(&self.reference, why) {
            why @ ReadError::Missing { .. } => {
                ExportError::Incomplete { why, partial: self.partial.display().to_string() }
            }
            why => why.into(),
        }
    }

    fn dag_error(&self, why: DagError) -> ExportError {
        dag_error(&self.reference, why).into()
    }

    fn io_error(&self, what: &str, why: &io::Error) -> ExportError {
        write_error(what, why, &self.partial)
    }
}

/// Converts an I/O error, distinguishing a full disk from other failures.
fn write_error(what: &str, why: &io::Error, partial: &Path) -> ExportError {
    let full = matches!(why.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let (what, why) = (what.to_owned(), reason(why));
    if full {
        return ExportError::Full { what, why, partial: partial.display().to_string() };
    }
    ExportError::Io { what, why }
}
