//! Splits files, trees and streams into chunks and submits them for storage and replication.
//!
//! A blocking step reads, splits, hashes and links the next batch ([`tree`], [`stream`]) while earlier batches are
//! stored and replicated ([`ReplicationJob::submit`]). Chunks may complete in any order, because the reader builds the
//! DAG. At the end, the distinct chunks are sorted on disk and become the DAG's chunk list ([`listing`]). Blocking
//! steps never wait for async tasks, so the service also runs on a paused clock. [`IN_FLIGHT_BYTES`] bounds the bytes
//! in flight.
//!
//! Adding a tree again costs time in proportion to what changed: [`scan`] skips unchanged files, and [`unsent`] checks
//! that their chunks are still stored.

mod batch;
mod chunk_set;
mod dag;
mod database;
mod error;
mod feed;
mod forwarded;
mod inherited;
mod leaves;
mod listing;
mod open_file;
mod previous_version;
mod read_failures;
mod repository;
mod scan;
mod stage;
mod standard_root;
mod stream;
#[cfg(test)]
mod tests;
mod tree;
mod unsent;
mod walk_stats;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use p2p_node_cluster::copies::{
    baseline::BaselineQuery,
    replicate::{ReplicateService, ReplicationJob, ReplicationOptions, ReplicationReport},
};
use p2p_node_store::StoreError;
use p2p_node_util::{
    blocking::BlockingPool,
    boxed,
    io_reason::{SkippedEntry, reason},
    progress::{JobProgress, PendingBytes},
};
use p2p_protocol::{
    Chunk, Cid,
    catalogue::ContentKind,
    chunker::{Chunker, ChunkerKind},
    dag::{DagLink, DagProfile},
    manifest::{ChunkListing, ManifestForm},
    seal::ContentKey,
};
use tokio::{io::AsyncRead, sync::watch};

use self::{
    batch::{BATCH_BYTES, IngestBatch},
    chunk_set::IngestChunkSet,
    dag::DagReader,
    forwarded::ForwardedReader,
    previous_version::FallbackReader,
    stream::StreamReader,
    tree::TreeReader,
};
pub use self::{
    dag::CompleteDag,
    database::{DatabaseFile, MAGIC as DATABASE_MAGIC, capture_database, is_database, is_open_database},
    error::AddError,
    feed::{FedFile, FileFeed, MAX_INLINE_BYTES},
    forwarded::{ForwardedTree, forward_car, forward_path},
    inherited::{InheritedRules, NeededRules},
    previous_version::{NoPreviousVersion, PreviousEntry, PreviousVersion},
    scan::{ScanOptions, TreeScan},
    stage::{FileAdvice, FoundFile, FoundRepository, SentCopies, StagedFolder, WalkFinding, WalkGuide},
    stream::{AnnotationMaker, hash_only_stream},
};
use crate::{distinct_chunks::DistinctChunks, import::SpooledBlocks, scan_cache::SCANS};

/// Chunk bytes in flight from the reader to the store: enough to keep a disk busy while the next batch is read.
const IN_FLIGHT_BYTES: usize = 24 << 20;
/// Maximum number of chunks in flight: two batches, which is enough to keep the replication job busy.
const IN_FLIGHT_CHUNKS: usize = 512;

/// Options that select which files an add reads and how they are chunked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadOptions {
    /// The chunking algorithm.
    pub chunker: ChunkerKind,
    /// Keep modes and modification times.
    pub preserve: bool,
    /// Also make an attribute tree: of the owners, hard links and extended attributes with `preserve`, and otherwise of
    /// the private and executable modes.
    pub attributes: bool,
    /// What the previous version and the synced folders inside the path add to these options.
    pub inherited: Arc<InheritedRules>,
    /// Key for encrypting the chunks, if any.
    pub key: Option<ContentKey>,
    /// Exclude patterns in `.gitignore` syntax.
    pub exclude: Vec<String>,
    /// Skip other file systems mounted inside the tree.
    pub one_file_system: bool,
    /// If the given path is a symbolic link, add the link instead of its target.
    pub no_dereference: bool,
    /// Add the rest if some entries cannot be read.
    pub keep_going: bool,
    /// List the files without reading them.
    pub dry_run: bool,
    /// Read and submit every file, even if the scan cache shows it as unchanged.
    pub reread: bool,
}

impl ReadOptions {
    fn profile(&self) -> DagProfile {
        let sealed = self.key.clone().map(|key| DagProfile::STANDARD.with_key(key));
        sealed.unwrap_or(DagProfile::STANDARD)
    }
}

/// How the chunks of an add are stored.
#[derive(Clone, Debug)]
pub struct AddPlan {
    /// How many copies to make, and how many to wait for.
    pub replication: ReplicationOptions,
    /// Finds the baseline: the earlier version that guarantees that the chunks of unchanged files are still stored.
    pub baseline: Option<BaselineQuery>,
}

impl From<ReplicationOptions> for AddPlan {
    /// Plans an add without an earlier version.
    fn from(replication: ReplicationOptions) -> Self {
        Self { replication, baseline: None }
    }
}

type Result<T, E = AddError> = std::result::Result<T, E>;

/// Result of an add.
#[derive(Clone, Debug)]
pub struct IngestOutcome {
    /// The root CID. For encrypted content, the CID that a link to it would have.
    pub root: Cid,
    /// The root of the content's attribute tree, if it has one.
    pub attributes: Option<Cid>,
    /// Whether the content is a file, directory or symbolic link.
    pub kind: ContentKind,
    /// Content bytes.
    pub size: u64,
    /// Distinct chunks of the DAG and its attributes, excluding the manifest's own chunks.
    pub chunks: u64,
    /// Number of chunks that were new to this node.
    pub chunks_new: u64,
    /// The list of the DAG's chunks. If it is a manifest, its own chunks have been stored and replicated like the DAG.
    pub listing: ChunkListing,
    /// Result of the replication.
    pub report: ReplicationReport,
    /// The query under which the caller should record the new publication as the baseline of the next add.
    pub baseline: Option<BaselineQuery>,
    /// Unreadable entries, which were omitted or taken from the previous version.
    pub skipped: Vec<SkippedEntry>,
    /// Messages for the user about entries that were excluded automatically.
    pub notes: Vec<String>,
    /// The exclude patterns that matched nothing.
    pub unmatched: Vec<String>,
}

/// Destination of newly created chunks.
pub trait ChunkSink: Sync {
    /// Stores chunks and returns how many were new to this node. Waits while too much is in flight.
    fn submit_all(&self, chunks: Vec<Chunk>) -> impl Future<Output = Result<u64, StoreError>> + Send;
    /// Like `submit_all`, for chunks that hold directory structure rather than file content.
    fn submit_nodes(&self, chunks: Vec<Chunk>) -> impl Future<Output = Result<u64, StoreError>> + Send {
        self.submit_all(chunks)
    }
    /// Returns the number of copies that other peers have acknowledged so far.
    fn copies(&self) -> u64;
}

impl ChunkSink for ReplicationJob {
    fn submit_nodes(&self, chunks: Vec<Chunk>) -> impl Future<Output = Result<u64, StoreError>> + Send {
        self.submit_nodes(chunks)
    }

    fn submit_all(&self, chunks: Vec<Chunk>) -> impl Future<Output = Result<u64, StoreError>> + Send {
        self.submit_all(chunks)
    }

    fn copies(&self) -> u64 {
        self.copies()
    }
}

/// Adds content to the store and replicates it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct IngestService {
    replicate: ReplicateService,
    data_dir: Option<Arc<Path>>,
    scan: Option<ScanOptions>,
    blocking: BlockingPool,
}

impl IngestService {
    /// Creates the service. `data_dir` is excluded from every add, and its `tmp` subdirectory holds data that does not
    /// fit in memory. If `data_dir` is `None`, the system's temporary directory is used.
    pub fn new(replicate: ReplicateService, data_dir: Option<PathBuf>, blocking: BlockingPool) -> Self {
        Self { replicate, data_dir: data_dir.map(Into::into), scan: None, blocking }
    }

    /// Enables scan caches, which let a repeated add skip unchanged files. They are kept in the data directory, so
    /// this has no effect without one.
    #[must_use]
    pub fn with_scan_caches(self, reread_period: Duration) -> Self {
        let scan = self.data_dir.as_ref().map(|data| ScanOptions { directory: data.join(SCANS), reread_period });
        Self { scan, ..self }
    }

    /// Returns the data directory, which is never added.
    pub fn data_dir(&self) -> Option<&Path> {
        self.data_dir.as_deref()
    }

    /// Returns [`ScanOptions::reread_period`], if scan caches are kept.
    pub fn reread_period(&self) -> Option<Duration> {
        self.scan.as_ref().map(|scan| scan.reread_period)
    }

    /// Adds a file or a whole tree, including dotfiles, empty directories and symbolic links. `path` is absolute and is
    /// followed if it is a link; `shown` is the path as the user typed it. Sockets, named pipes, devices and the data
    /// directory are excluded. With [`ReadOptions::keep_going`], unreadable entries are taken from the `previous`
    /// version.
    ///
    /// Returns once the requested copies exist or cannot be made. Dropping the future cancels the work; stored chunks
    /// remain.
    ///
    /// # Errors
    ///
    /// The path is missing or inside the data directory, or the store is full. Without `keep_going`: an entry is
    /// unreadable, keeps changing or has a non-UTF-8 name. The rest of the tree is still read, and the first twenty
    /// failures are reported.
    pub async fn add_path(
        &self,
        path: &Path,
        shown: &str,
        plan: impl Into<AddPlan>,
        mut options: ReadOptions,
        previous: Arc<dyn PreviousVersion>,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        let plan = plan.into();
        loop {
            let reader = FallbackReader::new(self.open_tree(path, shown, options.clone()).await?, previous.clone());
            match self.add(reader, shown, &plan, &*previous, progress).await {
                Err(AddError::Outdated) if !options.reread => options.reread = true,
                added => return added,
            }
            tracing::debug!("chunks of unchanged files are gone; reading everything");
            progress.send_replace(JobProgress::default());
        }
    }

    async fn open_tree(&self, path: &Path, shown: &str, options: ReadOptions) -> Result<TreeReader> {
        // No scan cache is kept for an upload, because it is staged under a new scratch path each time.
        let scan = self.scan.clone().filter(|_| !path.starts_with(scratch(self.data_dir.as_deref())));
        let (path, shown, data_dir) = (path.to_owned(), shown.to_owned(), self.data_dir.clone());
        self.blocking
            .run(move || Ok(TreeReader::open(&path, &shown, options, data_dir.as_deref())?.with_scan(scan.as_ref())))
            .await?
    }

    /// Computes the root of a file or tree without storing anything.
    ///
    /// # Errors
    /// As [`add_path`](Self::add_path).
    #[boxed]
    pub async fn root_of(&self, path: &Path, shown: &str, options: ReadOptions) -> Result<Cid> {
        let reader = self.open_tree(path, shown, options).await?;
        self.blocking.run(move || read_all(reader, drop)).await?
    }

    /// Adds all bytes of `reader` as one file. Otherwise as [`add_path`](Self::add_path).
    pub async fn add_stream(
        &self,
        reader: Box<dyn AsyncRead + Send + Unpin>,
        plan: impl Into<AddPlan>,
        options: ReadOptions,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        let reader = StreamReader::new(reader, options)?;
        self.add(reader, "-", &plan.into(), &NoPreviousVersion, progress).await
    }

    /// Adds an existing DAG from local blocks, unchanged. Otherwise as [`add_path`](Self::add_path).
    pub async fn add_dag(
        &self,
        blocks: Arc<SpooledBlocks>,
        whole: CompleteDag,
        plan: AddPlan,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        let shown = whole.shown.clone();
        self.add(DagReader::new(blocks, whole), &shown, &plan, &NoPreviousVersion, progress).await
    }

    /// Adds the output of [`forward_path`], run by another process that took unreadable entries from `previous`. If
    /// this returns [`AddError::Outdated`], that process must retry and read every file. Otherwise behaves like
    /// [`add_path`](Self::add_path).
    #[boxed]
    pub async fn add_forwarded(
        &self,
        content: Box<dyn AsyncRead + Send + Unpin>,
        shown: &str,
        plan: AddPlan,
        previous: &dyn PreviousVersion,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        self.add(ForwardedReader::new(content, shown), shown, &plan, previous, progress).await
    }

    async fn add(
        &self,
        reader: impl BatchReader,
        shown: &str,
        plan: &AddPlan,
        previous: &dyn PreviousVersion,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        self.replicate.check_disk().map_err(|why| store_error(shown, &why))?;
        let job = self.replicate.begin(plan.replication).await.with_meter(progress);
        let scratch = scratch(self.data_dir.as_deref());
        let (chunk_set, blocking) = (IngestChunkSet::new(DistinctChunks::new(&scratch)), &self.blocking);
        let read = submit_content(reader, &job, chunk_set, (shown, previous), progress, blocking).await?;
        let SubmittedContent { outcome, distinct, chunks_new, has_unsent } = read;
        let ReaderOutcome { link, kind, attributes, skipped, notes, unmatched, scan, .. } = outcome;
        let query = plan.baseline.as_ref();
        // Unchanged content keeps the manifest format it was published with, because a different manifest would make it
        // a new version.
        let form = query.and_then(|query| query.published_form(link.cid)).unwrap_or(ManifestForm::PrefixTree);
        let baseline = OptionFuture::from(query.filter(|_| has_unsent).map(BaselineQuery::find)).await.flatten();
        let (listing, chunks) = if has_unsent {
            let unsent = unsent::UnsentChunks { job: &job, shown, scratch: &scratch, blocking };
            unsent.list((link.cid, attributes), distinct, form, baseline.as_ref()).await?
        } else {
            listing::list(distinct, form, &job, shown, blocking).await?
        };
        let report = finish(job, shown, progress).await?;
        // If the baseline version is removed after this check, the grace period protects its chunks until the new
        // version is published.
        if baseline.is_some_and(|baseline| !baseline.is_live()) {
            return Err(AddError::Outdated);
        }
        if let Some(scan) = scan {
            blocking.run(move || scan.commit()).await?;
        }
        // Chunks taken from the previous version are only confirmed to exist along with unsent chunks. Without that
        // check, a version with skipped entries cannot serve as a baseline.
        let baseline = query.filter(|_| has_unsent || skipped.is_empty()).cloned();
        Ok(IngestOutcome {
            root: link.cid,
            attributes,
            unmatched,
            kind,
            size: link.size,
            chunks,
            chunks_new,
            listing,
            report,
            baseline,
            skipped,
            notes,
        })
    }
}

/// Subdirectory of the data directory for data that does not fit in memory. Emptied at startup.
const SCRATCH: &str = "tmp";

/// Returns the scratch directory of a node with this data directory.
pub fn scratch(data_dir: Option<&Path>) -> PathBuf {
    data_dir.map_or_else(std::env::temp_dir, |data| data.join(SCRATCH))
}

/// Reports the copies made so far, then waits for replication to finish.
async fn finish(job: ReplicationJob, shown: &str, progress: &watch::Sender<JobProgress>) -> Result<ReplicationReport> {
    progress.send_modify(|progress| {
        progress.copies = job.copies();
        progress.current = None;
    });
    job.finish().await.map_err(|why| store_error(shown, &why))
}

/// Computes the root of a file or tree without a store or daemon, for `add --only-hash`. The data directory `own_data`
/// is excluded, as in an add. Blocks.
///
/// # Errors
///
/// As [`IngestService::add_path`], except for store errors.
pub fn hash_only(path: &Path, shown: &str, options: ReadOptions, own_data: Option<&Path>) -> Result<Cid> {
    // The chunks are dropped, because only the links are needed.
    read_all(TreeReader::open(path, shown, options, own_data)?, drop)
}

/// Summary of a dry run of an add.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DryRunSummary {
    /// Number of files.
    pub files: u64,
    /// Number of directories.
    pub directories: u64,
    /// Content bytes.
    pub bytes: u64,
    /// Unreadable entries.
    pub skipped: Vec<SkippedEntry>,
    /// Messages for the user about entries that would be excluded automatically.
    pub notes: Vec<String>,
    /// The exclude patterns that match nothing.
    pub unmatched: Vec<String>,
}

/// Walks `path` without reading files and calls `on_file` for each file that an add would include. Blocks.
///
/// # Errors
/// As [`hash_only`].
pub fn dry_run_add(
    path: &Path,
    shown: &str,
    mut options: ReadOptions,
    own_data: Option<&Path>,
    mut on_file: impl FnMut(String),
) -> Result<DryRunSummary> {
    options.dry_run = true;
    let mut reader = TreeReader::open(path, shown, options, own_data)?;
    while !reader.done() {
        reader.read_without_previous();
        reader.names.drain(..).for_each(&mut on_file);
    }
    let stats = &reader.stats;
    let (files, directories, bytes) = (stats.files, stats.directories, stats.bytes);
    // A dry run of a single file has no outcome: the file was not read, so it has no root CID.
    let outcome = if files == 1 && directories == 0 { None } else { Some(reader.outcome()?) };
    let (skipped, notes, unmatched) = outcome.map(|of| (of.skipped, of.notes, of.unmatched)).unwrap_or_default();
    Ok(DryRunSummary { files, directories, bytes, skipped, notes, unmatched })
}

/// Passes every chunk of a file, tree or link to `on_chunk`, including duplicates. Returns the root.
#[cfg(any(test, feature = "fixtures"))]
pub(crate) fn chunks_of(path: &Path, mut options: ReadOptions, on_chunk: impl FnMut(Chunk)) -> Result<Cid> {
    options.no_dereference = true;
    read_all(TreeReader::open(path, "it", options, None)?, on_chunk)
}

fn read_all(mut reader: TreeReader, mut on_chunk: impl FnMut(Chunk)) -> Result<Cid> {
    while !reader.done() {
        reader.read_without_previous().chunks.into_iter().for_each(&mut on_chunk);
    }
    let ReaderOutcome { link, scan, .. } = reader.outcome()?;
    scan.into_iter().for_each(TreeScan::commit);
    Ok(link.cid)
}

fn new_chunker(kind: ChunkerKind, shown: &str) -> Result<Chunker> {
    Chunker::new(kind).map_err(|why| AddError::BadChunker { shown: shown.to_owned(), why: why.to_string() })
}

/// Produces the batches of an add.
trait BatchReader: Send + Sized + 'static {
    /// Reads the next batch without blocking the runtime.
    fn next(self, blocking: BlockingPool) -> impl Future<Output = Result<(Self, IngestBatch)>> + Send;
    fn done(&self) -> bool;
    fn current(&self) -> Option<String> {
        None
    }
    fn total_bytes(&self) -> Option<u64> {
        None
    }
    fn outcome(self) -> Result<ReaderOutcome>;
}

/// Result of a reader that has finished.
#[derive(Debug)]
struct ReaderOutcome {
    link: DagLink,
    kind: ContentKind,
    attributes: Option<Cid>,
    skipped: Vec<SkippedEntry>,
    notes: Vec<String>,
    unmatched: Vec<String>,
    /// Number of files that a walk visited.
    files: u64,
    scan: Option<TreeScan>,
}

impl ReaderOutcome {
    /// Creates an outcome with nothing skipped.
    fn complete(link: DagLink, kind: ContentKind) -> Self {
        let (skipped, notes, unmatched) = Default::default();
        Self { link, kind, attributes: None, skipped, notes, unmatched, files: 0, scan: None }
    }
}

/// A fully read DAG whose chunks have been submitted.
#[derive(Debug)]
struct SubmittedContent {
    outcome: ReaderOutcome,
    distinct: DistinctChunks,
    chunks_new: u64,
    /// Whether some chunks were listed without being submitted, because the scan cache shows their files as
    /// unchanged.
    has_unsent: bool,
}

/// Reads all batches and submits their chunks to `sink`.
async fn submit_content<R: BatchReader, S: ChunkSink>(
    reader: R,
    sink: &S,
    chunk_set: IngestChunkSet,
    (shown, previous): (&str, &dyn PreviousVersion),
    progress: &watch::Sender<JobProgress>,
    blocking: &BlockingPool,
) -> Result<SubmittedContent> {
    let mut in_flight = FuturesUnordered::new();
    let mut in_flight_chunks = 0;
    let mut in_flight_bytes = 0;
    let (mut chunks_new, mut has_unsent) = (0, false);
    // The reader and the chunk set are `None` while a running step owns them.
    let mut idle = Some(reader);
    let mut counting = Some(chunk_set);
    let mut reading = None;
    loop {
        let has_space = in_flight_bytes < IN_FLIGHT_BYTES && in_flight_chunks < IN_FLIGHT_CHUNKS;
        if has_space
            && let Some(reader) = idle.take_if(|reader| !reader.done())
            && let Some(chunk_set) = counting.take()
        {
            reading = Some(Box::pin(read_batch(reader, chunk_set, blocking)));
        }
        if reading.is_none() && in_flight.is_empty() {
            break;
        }
        tokio::select! {
            Some(read) = OptionFuture::from(reading.as_mut()), if reading.is_some() => {
                reading = None;
                let (reader, batch, chunk_set) = read?;
                counting = Some(chunk_set);
                has_unsent |= batch.seen.len() > batch.chunks.len();
                progress.send_modify(|progress| {
                    progress.bytes += batch.bytes;
                    progress.total_bytes = progress.total_bytes.or(reader.total_bytes());
                    progress.current = reader.current().or(progress.current.take());
                });
                idle = Some(reader);
                let (nodes, content) = batch.chunks.into_iter().partition(|chunk| batch.nodes.contains(chunk.cid()));
                for (chunks, are_nodes) in [(content, false), (nodes, true)] {
                    let count = Vec::len(&chunks);
                    let bytes: usize = chunks.iter().map(Chunk::len).sum();
                    in_flight_chunks += count;
                    in_flight_bytes += bytes;
                    let queued = PendingBytes::new(progress, bytes as u64);
                    in_flight.push(async move {
                        let _queued = queued;
                        let new = if are_nodes { sink.submit_nodes(chunks).await } else { sink.submit_all(chunks).await };
                        (count, bytes, new)
                    });
                }
            }
            Some((count, bytes, new)) = in_flight.next(), if !in_flight.is_empty() => {
                in_flight_chunks -= count;
                in_flight_bytes -= bytes;
                chunks_new += new.map_err(|why| store_error(shown, &why))?;
                progress.send_modify(|progress| {
                    progress.chunks += count as u64;
                    progress.copies = sink.copies();
                });
            }
        }
    }
    let lost = || AddError::Failed { shown: shown.to_owned(), why: "reading it was interrupted".to_owned() };
    let outcome = idle.ok_or_else(lost)?.outcome()?;
    let mut chunk_set = counting.ok_or_else(lost)?;
    let roots = std::mem::take(&mut chunk_set.previous_roots);
    let mut distinct = chunk_set.into_distinct();
    for root in roots {
        distinct =
            previous.list(root, distinct).await.map_err(|why| AddError::Failed { shown: shown.to_owned(), why })?;
    }
    Ok(SubmittedContent { outcome, distinct, chunks_new, has_unsent })
}

/// Reads one batch and records its chunks in the set.
async fn read_batch<R: BatchReader>(
    reader: R,
    mut chunk_set: IngestChunkSet,
    blocking: &BlockingPool,
) -> Result<(R, IngestBatch, IngestChunkSet)> {
    let (reader, batch) = reader.next(blocking.clone()).await?;
    blocking
        .run(move || {
            chunk_set.record(&batch).map_err(|why| scratch_error(&why))?;
            Ok((reader, batch, chunk_set))
        })
        .await?
}

fn scratch_error(why: &io::Error) -> AddError {
    AddError::Scratch(reason(why))
}

fn store_error(shown: &str, why: &StoreError) -> AddError {
    let (shown, text) = (shown.to_owned(), why.to_string());
    match why {
        StoreError::NoSpace { .. } => AddError::Full { shown, why: text },
        _ => AddError::Failed { shown, why: text },
    }
}
