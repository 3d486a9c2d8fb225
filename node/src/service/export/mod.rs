//! Writing a DAG out: as files and trees (`get`), and as a stream of bytes in order (`cat`).
//!
//! `get` writes into a partial beside the target ([`target`]), many chunks at once and out of order ([`mod@file`], [`tree`]),
//! has it all on the disk, and only then gives it its name. What an earlier `get` left in the partial is hashed and
//! kept. Nothing is put into the store. What is under way at once is bounded by [`WINDOW_BYTES`],
//! [`WINDOW_CHUNKS`] and [`WINDOW_ENTRIES`], and for all readers together by [`read_ahead`].

mod aside;
mod car;
mod cat;
mod durable;
mod error;
mod file;
mod modes;
mod names;
mod own;
mod read_ahead;
mod space;
mod sparse;
mod target;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use futures::stream::BoxStream;
use p2p_protocol::{
    Chunk, Cid, PeerId,
    dag::{DagError, Node},
};
use tokio::sync::{Semaphore, watch};
use tokio_util::task::TaskTracker;

pub use self::{
    car::Archived,
    durable::sync_file,
    error::WriteError,
    read_ahead::{ReadLease, ReadWindow},
    target::Existing,
};
use self::{
    modes::Modes,
    read_ahead::ReadBudget,
    target::{Target, Wanted},
};
use super::{
    blocking::{Blocking, Unfinished},
    distinct::Distinct,
    fetch::{ChunkSource, FetchError},
    inspect::{Inspect, ReadError, Resolved, dag_error, fetch_error},
    progress::Progress,
    reason::{Skipped, SkippedList, reason},
};

/// Chunk bytes that a lone `get` has under way, from the ask to the disk: what several peers at 20 ms need, and a fraction
/// of a daemon's memory.
const WINDOW_BYTES: u64 = 40 << 20;
/// Chunks that are under way, however small: enough for eight questions, since small ones are asked for together. The first
/// that is longer than its file says ends the work, so that a file cannot fill the memory with them.
const WINDOW_CHUNKS: usize = 512;
/// Entries of a directory that are under way: what hides the delay of small files. All of them lying about their length
/// could not take more than 256 MiB.
const WINDOW_ENTRIES: usize = 128;

type Result<T, E = WriteError> = std::result::Result<T, E>;

/// What is to be written, and where.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GetOptions {
    /// CID, CID/path/inside, NAME, or PEER/NAME (a path may follow a name too).
    pub reference: String,
    /// Where to, absolute; into a directory that is there it is put inside. `None`: under the label in `directory`.
    pub output: Option<PathBuf>,
    /// The caller's current directory, absolute.
    pub directory: PathBuf,
    /// What becomes of what is there.
    pub existing: Existing,
    /// The caller's umask; `None`: that of this process.
    pub umask: Option<u32>,
}

/// What was written.
#[derive(Clone, PartialEq, Debug)]
pub struct Written {
    /// Its root.
    pub root: Cid,
    /// Where.
    pub path: PathBuf,
    /// Content bytes.
    pub size: u64,
    /// Distinct chunks of it.
    pub chunks: u64,
    /// Bytes by the peer that sent them; this node's own store is under its own id.
    pub from: BTreeMap<PeerId, u64>,
    /// What the disk did not take, or only under another name.
    pub skipped: Vec<Skipped>,
    /// Where that is which stood in its place and is not in it.
    pub aside: Option<PathBuf>,
}

/// The handle: clone it freely.
#[derive(Clone, Debug)]
pub struct Export {
    inspect: Inspect,
    scratch: PathBuf,
    blocking: Blocking,
    budget: ReadBudget,
}

impl Export {
    /// Writes what `inspect` finds; `scratch` is a directory for what does not fit into memory.
    pub fn new(inspect: Inspect, scratch: PathBuf, blocking: Blocking) -> Self {
        Self { inspect, scratch, blocking, budget: ReadBudget::default() }
    }

    /// Opens the read-ahead window of a `get` whose files another process writes.
    pub fn window(&self) -> Arc<ReadWindow> {
        self.budget.window(WINDOW_BYTES)
    }

    /// Fetches a file, a directory or a symbolic link, verifies it and writes it. Dropping the future ends the work; what
    /// was written stays in the partial beside the target, for the next `get`.
    ///
    /// Modes and times are restored where the DAG has them; of modes only the permissions (0o777): whoever made a DAG
    /// cannot have this user run it as somebody else.
    ///
    /// # Errors
    ///
    /// The target is there already, where the options do not say what becomes of it; the disk is full; nobody has it, or not all of it; a bad reference.
    /// Nothing stands under the target's name then.
    pub async fn get(&self, options: GetOptions, progress: &watch::Sender<Progress>) -> Result<Written> {
        // What is in the way is told before anything is asked of the network, as far as the name is known.
        if let Some(output) = options.output.clone() {
            let existing = options.existing;
            self.blocking.run(move || target::check_early(&output, existing)).await??;
        }
        let found = self.inspect.resolve(&options.reference).await?;
        if options.existing == Existing::Replace {
            let (wanted, options, scratch) = (Wanted::of(&found), options.clone(), self.scratch.clone());
            self.blocking.run(move || target::check_own_data(&wanted, &options, &scratch)).await??;
        }
        write(found, options, &self.scratch, tree::MOST_WRITTEN, progress, &self.blocking, &self.budget).await
    }

    /// A file's bytes in order, `length` of them (or all) from `offset` on; none beyond its end. The outer error is what
    /// is known before the first byte; after an error inside nothing more comes. Dropping the stream ends the work.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get); a directory or a symbolic link is not printed.
    pub async fn cat(
        &self,
        reference: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        let found = self.inspect.resolve(reference).await?;
        self.read(found, reference, offset, length)
    }

    /// The same of what was found already; `reference` is what it is called.
    ///
    /// # Errors
    ///
    /// As [`cat`](Self::cat).
    pub fn read(
        &self,
        found: Resolved,
        reference: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        cat::stream(found, reference, offset, length, &self.budget)
    }

    /// What was found as a CAR, piece by piece, as far as it is `wanted`; `reference` is what it is called. Dropping the
    /// stream ends the work.
    ///
    /// # Errors
    ///
    /// What is encrypted has other addresses than what is read of it.
    pub fn archive(
        &self,
        found: Resolved,
        reference: &str,
        wanted: Archived,
    ) -> Result<BoxStream<'static, Result<Bytes>>> {
        car::stream(found, reference, wanted, &self.budget)
    }
}

/// Writes what was found, from wherever its chunks come, as [`Export::get`] does; `scratch` is a directory for what does not
/// fit into memory.
///
/// # Errors
/// As [`Export::get`].
pub async fn write_out<S: ChunkSource>(
    found: Resolved<S>,
    options: GetOptions,
    scratch: &Path,
    progress: &watch::Sender<Progress>,
    blocking: &Blocking,
) -> Result<Written> {
    write(found, options, scratch, tree::MOST_WRITTEN, progress, blocking, &ReadBudget::default()).await
}

/// Writes what was found where `options` say, of a tree `most` entries at most.
async fn write<S: ChunkSource>(
    found: Resolved<S>,
    options: GetOptions,
    scratch: &Path,
    most: u64,
    progress: &watch::Sender<Progress>,
    blocking: &Blocking,
    budget: &ReadBudget,
) -> Result<Written> {
    let wanted = Wanted::of(&found);
    let link = match found.node() {
        Node::Symlink { target, metadata } => Some((target.clone(), *metadata)),
        _ => None,
    };
    let (root, metadata) = (found.source.kept_as(*found.chunk.cid()), found.node().metadata());
    let total_bytes = found.node().file_size().or(found.stated_bytes);
    let (reference, modes) = (options.reference.clone(), Modes { umask: options.umask });
    let target = blocking.run(move || Target::open(&wanted, &options)).await??;
    progress.send_modify(|progress| progress.total_bytes = total_bytes);
    let job = Arc::new(Job {
        source: found.source,
        reference,
        window: budget.window(WINDOW_BYTES),
        chunks: Semaphore::new(WINDOW_CHUNKS),
        tally: Mutex::new(Tally {
            distinct: Distinct::new(scratch),
            from: BTreeMap::new(),
            skipped: SkippedList::default(),
        }),
        modes,
        progress: progress.clone(),
        partial: target.partial_path(),
        blocking: blocking.clone(),
        steps: TaskTracker::new(),
    });
    job.count(found.chunk.cid(), found.chunk.len(), found.from)?;
    if let Some(label) = &target.renamed_from {
        job.renamed(label.clone(), &target.name);
    }
    let writing = async {
        let partial = job.partial.clone();
        space::check(&job, &found.chunk, total_bytes, move || space::allocated(partial)).await?;
        match &target {
            Target { file: Some(file), .. } => file::write(&job, &found.chunk, file.clone()).await,
            Target { tree: Some(top), .. } => tree::write(&job, found.chunk.clone(), top.clone(), most).await,
            Target { .. } => Ok(0),
        }
    };
    let written = writing.await;
    // Whether it went well or not, the target knows what is to become of the partial.
    let size = match written {
        Ok(size) => size,
        Err(error) => {
            // What is being written right now counts: on a slow disk it may be all that there is in the partial.
            job.steps.close();
            job.steps.wait().await;
            let _ = blocking.run(move || target.leave()).await;
            return Err(error);
        }
    };
    let (path, aside) = blocking.run(move || target.commit(link, metadata)).await??;
    let job = Arc::into_inner(job).ok_or(Unfinished)?;
    let Tally { distinct, from, skipped } = job.tally.into_inner().unwrap_or_else(PoisonError::into_inner);
    let chunks = blocking.run(move || distinct.count()).await?.map_err(|why| job_scratch_error(&why))?;
    Ok(Written { root, path, size, chunks, from, skipped: skipped.entries, aside })
}

fn job_scratch_error(why: &io::Error) -> WriteError {
    WriteError::Scratch(reason(why))
}

/// One `get` under way.
#[derive(Debug)]
struct Job<S> {
    source: S,
    reference: String,
    window: Arc<ReadWindow>,
    chunks: Semaphore,
    tally: Mutex<Tally>,
    modes: Modes,
    progress: watch::Sender<Progress>,
    partial: PathBuf,
    blocking: Blocking,
    /// The blocking steps that have begun: they go on where nobody waits for them any more.
    steps: TaskTracker,
}

#[derive(Debug)]
struct Tally {
    distinct: Distinct,
    from: BTreeMap<PeerId, u64>,
    skipped: SkippedList,
}

/// The right to have a chunk under way.
struct Permit<'a> {
    _chunk: tokio::sync::SemaphorePermit<'a>,
    _bytes: ReadLease,
}

impl<S: ChunkSource> Job<S> {
    /// Runs a step that blocks.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Unfinished> {
        let step = self.steps.token();
        self.blocking
            .run(move || {
                let _step = step;
                work()
            })
            .await
    }

    /// Waits until a chunk that should have `bytes` bytes may be under way.
    async fn permit(&self, bytes: u64) -> Result<Permit<'_>> {
        // The number first: whoever waits for bytes then has a place, and nobody holds bytes while waiting.
        let chunk = self.chunks.acquire().await.map_err(|_| Unfinished)?;
        let bytes = self.window.acquire(bytes.max(1024)).await;
        Ok(Permit { _chunk: chunk, _bytes: bytes })
    }

    /// Gets a chunk and counts it.
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<Chunk> {
        let (chunk, from) = self.source.chunk(cid, bytes).await.map_err(|why| self.missing(&why))?;
        self.count(chunk.cid(), chunk.len(), from)?;
        Ok(chunk)
    }

    fn count(&self, cid: &Cid, bytes: usize, from: PeerId) -> Result<()> {
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        *tally.from.entry(from).or_default() += bytes as u64;
        // Once in a hundred thousand chunks this writes four megabytes; nothing in between touches a disk.
        tally.distinct.push(cid, bytes as u32).map_err(|why| job_scratch_error(&why))
    }

    /// Counts a chunk that the partial has already.
    fn count_kept(&self, cid: &Cid, bytes: u64) -> Result<()> {
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        tally.distinct.push(cid, u32::try_from(bytes).unwrap_or(u32::MAX)).map_err(|why| job_scratch_error(&why))
    }

    /// Notes what the disk did not take as it is.
    fn skipped(&self, path: String, reason: impl Into<String>) {
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        tally.skipped.push(path, reason.into());
    }

    /// Notes an entry that is written under a stand-in name.
    fn renamed(&self, path: String, name: &str) {
        self.skipped(path, format!("the disk refuses this name or takes it for another; written as {name}"));
    }

    fn wrote(&self, bytes: u64) {
        self.progress.send_modify(|progress| {
            progress.bytes += bytes;
            progress.chunks += 1;
        });
    }

    fn missing(&self, why: &FetchError) -> WriteError {
        match fetch_error(&self.reference, why) {
            why @ ReadError::Missing { .. } => {
                WriteError::Incomplete { why, partial: self.partial.display().to_string() }
            }
            why => why.into(),
        }
    }

    fn refused(&self, why: DagError) -> WriteError {
        dag_error(&self.reference, why).into()
    }

    fn io(&self, what: &str, why: &io::Error) -> WriteError {
        write_error(what, why, &self.partial)
    }
}

/// Something could not be written.
fn write_error(what: &str, why: &io::Error, partial: &Path) -> WriteError {
    let full = matches!(why.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let (what, why) = (what.to_owned(), reason(why));
    if full {
        return WriteError::Full { what, why, partial: partial.display().to_string() };
    }
    WriteError::Io { what, why }
}
