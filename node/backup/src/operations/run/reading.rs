//! Reads one version on the job's thread, and turns it into the sequence of nodes and blobs of its snapshot.

use std::{
    collections::{HashSet, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{
    FutureExt as _, Stream, StreamExt as _, TryStreamExt as _,
    channel::mpsc,
    stream::{self, BoxStream},
};
use p2p_node_content::walk::entries::{EntryVisit, FileContent};
use p2p_node_vfs::{FsError, WalkedEntry, keyless::KeylessCar};
use p2p_protocol::Cid;
use rustic_core::{TreeId, jiff::Timestamp, repofile::Node};

use super::entries::{BackedEntry, EarlierDirectory, EarlierTrees, EntryContext, TreeQuestion};
use crate::{
    bridge::BridgedTask,
    error::{BackupError, Result},
    operations::{deps::FileBytes, job::BackupJob},
    repository::{
        cutter::BlobCutter,
        node::{content_stamp, plain_directory, plain_file},
        session::IndexedRepository,
        snapshot::{MAX_LISTED, STATE_DIRECTORY, shown},
        writer::PlainBlob,
    },
};

/// Work passes between threads in batches of up to this many bytes or items, because each handover wakes a thread.
const BATCH_BYTES: u64 = 2 << 20;
const BATCH_ITEMS: usize = 512;
/// A time slice lasts at least this many times as long as it took to reach its first changed file.
const SLICE_FACTOR: u32 = 10;
/// The prefix of paths within the two-way sync state. No ordinary file's path starts with it.
const STATE_PATH: &str = "/";

/// The statistics and problems collected during one pass over a version.
#[derive(Default, Debug)]
pub(super) struct PassFindings {
    /// The number of nodes that the snapshot must contain.
    pub(super) nodes: u64,
    /// The quoted snapshot paths of the unchanged directories whose trees were reused. Their contents are not counted
    /// in `nodes`.
    pub(super) kept: HashSet<String>,
    pub(super) lacks_state: bool,
    pub(super) lacking_count: u64,
    /// The paths that could not be read, relative to the version's root. The empty path is the root itself.
    pub(super) lacking: Vec<String>,
    pub(super) has_metadata: bool,
    /// If the pass ran out of time, the number of entries that it had processed.
    pub(super) cut_at: Option<u64>,
    pub(super) read_files: u64,
    pub(super) read_bytes: u64,
}

impl PassFindings {
    fn note_lacking(&mut self, path: &str, why: &dyn std::fmt::Display) {
        tracing::debug!(%why, "an entry is left out of a backup");
        if path.starts_with(STATE_PATH) {
            self.lacks_state = true;
            return;
        }
        self.lacking_count += 1;
        if self.lacking.len() < MAX_LISTED {
            self.lacking.push(path.to_owned());
        }
    }
}

/// The roots of a version's files and of its two-way sync state.
pub(super) struct VersionTops {
    pub(super) top: WalkedEntry,
    pub(super) state: Option<Result<WalkedEntry, FsError>>,
}

/// What one pass backs up.
pub(super) enum PassContent {
    Tree(Box<VersionTops>),
    /// Content that no machine can decrypt, with its root. It is backed up as one file.
    Keyless(Cid, KeylessCar),
}

/// The parameters of one pass over a version.
pub(super) struct PassPlan {
    /// The path of the version in the snapshot.
    pub(super) path: String,
    /// The trees from which unchanged files take their content, and entries without a time take theirs.
    pub(super) parents: Vec<TreeId>,
    /// The top-level nodes of an intact, complete snapshot, renamed to their current names.
    pub(super) whole: Vec<Node>,
    /// The mtime for an entry that has none, unless a parent snapshot has the same content at that path.
    pub(super) undated: Timestamp,
    /// The pass ends early after this time, provided that it has processed more than `done_before` entries.
    pub(super) slice: Duration,
    pub(super) done_before: u64,
}

/// A part of a snapshot, in depth-first order.
pub(super) enum SnapshotPart<B> {
    /// A blob of the file that follows.
    Blob(B),
    /// A file that consists of the preceding blobs, or `None` if it could not be read to its end.
    File(Option<Box<Node>>),
    /// An entry that needs no new blob.
    Complete(Box<Node>),
    /// The start of a directory.
    Enter(Box<Node>),
    /// The end of the innermost directory.
    Leave,
}

enum WalkInput {
    Visit(Box<EntryVisit<BackedEntry>>),
    Question(TreeQuestion),
    Stopped,
    End,
}

/// A stream that a task reads one batch ahead of the job's thread.
type BatchFetch<T> = BridgedTask<(Vec<T>, BoxStream<'static, T>)>;

/// Waits for an item, and adds those that are ready. An empty batch means that the stream has ended.
async fn next_batch<T, S: Stream<Item = T> + Unpin>(mut items: S, bytes_of: fn(&T) -> u64) -> (Vec<T>, S) {
    let mut batch = Vec::from_iter(items.next().await);
    let mut bytes = batch.iter().map(bytes_of).sum::<u64>();
    while (1..BATCH_ITEMS).contains(&batch.len())
        && bytes < BATCH_BYTES
        && let Some(Some(item)) = tokio::task::unconstrained(items.next()).now_or_never()
    {
        bytes += bytes_of(&item);
        batch.push(item);
    }
    (batch, items)
}

/// A file whose content is being cut into blobs.
struct UnfinishedFile {
    path: String,
    node: Box<Node>,
    read_bytes: u64,
}

/// A directory whose entries are being read.
struct EnteredDirectory {
    /// Its path relative to the version's root.
    path: String,
    /// Its quoted path in the snapshot.
    quoted: String,
}

/// Yields the parts of a version's snapshot in batches.
pub(super) struct VersionReading<'a> {
    job: &'a BackupJob,
    repository: &'a IndexedRepository,
    plan: PassPlan,
    cutter: BlobCutter,
    walk: Option<BatchFetch<WalkInput>>,
    visits: VecDeque<Box<EntryVisit<BackedEntry>>>,
    /// A large file that is being streamed.
    streamed: Option<(UnfinishedFile, BatchFetch<Result<Bytes, String>>)>,
    /// The quoted path of the directory that holds the version's root.
    above: String,
    directories: Vec<EnteredDirectory>,
    parts: Vec<SnapshotPart<PlainBlob>>,
    parts_bytes: u64,
    position: u64,
    began: Instant,
    /// The end of the time slice. It is set when the first changed file is reached.
    deadline: Option<Instant>,
    pub(super) findings: PassFindings,
}

impl Iterator for VersionReading<'_> {
    type Item = Result<Vec<SnapshotPart<PlainBlob>>>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.parts_bytes < BATCH_BYTES && self.parts.len() < BATCH_ITEMS {
            match self.step() {
                Ok(true) => {}
                Ok(false) => break,
                Err(why) => return Some(Err(why)),
            }
        }
        self.parts_bytes = 0;
        Some(std::mem::take(&mut self.parts)).filter(|parts| !parts.is_empty()).map(Ok)
    }
}

impl<'a> VersionReading<'a> {
    pub(super) fn begin(
        job: &'a BackupJob,
        repository: &'a IndexedRepository,
        plan: PassPlan,
        content: PassContent,
    ) -> Result<Self> {
        let mut reading = Self {
            job,
            repository,
            plan,
            cutter: BlobCutter::new(repository.config())?,
            walk: None,
            visits: VecDeque::new(),
            streamed: None,
            above: String::new(),
            directories: Vec::new(),
            parts: Vec::new(),
            parts_bytes: 0,
            position: 0,
            began: Instant::now(),
            deadline: None,
            findings: PassFindings::default(),
        };
        match content {
            PassContent::Tree(tops) => {
                let siblings = reading.enter_path(&tops.top.entry().link.cid);
                reading.begin_walk(*tops, &siblings);
            }
            PassContent::Keyless(root, car) => {
                let siblings = reading.enter_path(&root);
                reading.begin_keyless(&root, car, &siblings);
            }
        }
        Ok(reading)
    }

    /// Enters the synthetic directories above the version's `root`, and returns the earlier state of the last.
    fn enter_path(&mut self, root: &Cid) -> EarlierDirectory {
        let trees = EarlierTrees { parents: self.plan.parents.clone(), whole: None };
        let mut directory =
            EarlierDirectory::read(self.repository, &trees).with_whole(std::mem::take(&mut self.plan.whole));
        let path = self.plan.path.clone();
        for name in path.rsplit_once('/').into_iter().flat_map(|(above, _)| above.split('/')) {
            let mut node = plain_directory(name, self.plan.undated);
            node.meta.ctime = Some(content_stamp(root));
            self.above = format!("{}/{}", self.above, node.name);
            self.add_node(SnapshotPart::Enter(node.into()));
            directory = EarlierDirectory::read(self.repository, &directory.trees_of(name));
        }
        directory
    }

    fn begin_keyless(&mut self, root: &Cid, KeylessCar { size, bytes }: KeylessCar, siblings: &EarlierDirectory) {
        let name = shown(&self.plan.path);
        let mut node = Box::new(plain_file(name, size, content_stamp(root), self.plan.undated));
        siblings.reuse_content(name, &mut node);
        if node.content.is_some() {
            return self.add_node(SnapshotPart::Complete(node));
        }
        let file = self.open_file(String::new(), node);
        self.stream(file, bytes.map_err(|why| why.to_string()).boxed());
    }

    fn begin_walk(&mut self, VersionTops { top, state }: VersionTops, siblings: &EarlierDirectory) {
        let mut roots = vec![(shown(&self.plan.path), top)];
        match state {
            _ if self.plan.path == STATE_DIRECTORY => {}
            Some(Ok(state)) => roots.push((STATE_DIRECTORY, state)),
            Some(Err(why)) => self.findings.note_lacking(STATE_PATH, &why),
            None => {}
        }
        roots.sort_by_key(|(name, _)| *name);
        let (questions, asked) = mpsc::unbounded();
        let context = EntryContext { undated: self.plan.undated, questions };
        let tops = roots.into_iter().map(|(name, walked)| {
            let mut top = walked.viewed().walk_top(BackedEntry::new(context.clone(), siblings, name, walked.clone()));
            name.clone_into(&mut top.link.name);
            top
        });
        let visits = self.job.fs().names().walker().entries(tops.collect());
        let visits = visits.map(|visit| visit.map_or(WalkInput::Stopped, |visit| WalkInput::Visit(visit.into())));
        self.fetch_inputs(
            stream::select(visits.chain(stream::iter([WalkInput::End])), asked.map(WalkInput::Question)).boxed(),
        );
    }

    fn fetch_inputs(&mut self, inputs: BoxStream<'static, WalkInput>) {
        let bytes_of = |input: &WalkInput| match input {
            WalkInput::Visit(visit) => visit.content.as_ref().map_or(0, FileContent::size),
            _ => 0,
        };
        self.walk = Some(self.job.bridge.spawn(next_batch(inputs, bytes_of)));
    }

    fn stream(&mut self, file: UnfinishedFile, pieces: FileBytes) {
        self.streamed = Some((file, self.job.bridge.spawn(next_batch(pieces.fuse().boxed(), piece_bytes))));
    }

    /// Does one piece of work. Returns `false` at the end of the pass.
    fn step(&mut self) -> Result<bool> {
        if let Some((mut file, fetch)) = self.streamed.take() {
            let (pieces, rest) = fetch.wait()?;
            match pieces.into_iter().collect::<Result<Vec<_>, _>>() {
                Ok(pieces) if pieces.is_empty() => self.close_file(file, Ok(())),
                Ok(pieces) => {
                    file.read_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
                    self.streamed = Some((file, self.job.bridge.spawn(next_batch(rest, piece_bytes))));
                    self.cut(&pieces);
                }
                Err(why) => self.close_file(file, Err(why)),
            }
        } else if let Some(visit) = self.visits.pop_front() {
            self.visit(*visit);
        } else if let Some(fetch) = self.walk.take() {
            let (inputs, rest) = fetch.wait()?;
            if !inputs.iter().any(|input| matches!(input, WalkInput::End)) {
                self.fetch_inputs(rest);
            }
            for input in inputs {
                match input {
                    WalkInput::Visit(visit) => self.visits.push_back(visit),
                    WalkInput::Question((trees, reply)) => {
                        drop(reply.send(EarlierDirectory::read(self.repository, &trees)))
                    }
                    WalkInput::Stopped => return Err(BackupError::Stopped),
                    WalkInput::End => {}
                }
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn visit(&mut self, EntryVisit { depth, name, entry, content }: EntryVisit<BackedEntry>) {
        if self.position > self.plan.done_before && self.deadline.is_some_and(|at| at <= Instant::now()) {
            self.findings.cut_at = Some(self.position);
            self.visits.clear();
            self.walk = None;
            return;
        }
        self.position += 1;
        self.parts.extend(self.directories.drain(depth..).map(|_| SnapshotPart::Leave));
        let directory = self.directories.last();
        let path = match directory {
            None if name == shown(&self.plan.path) => String::new(),
            None => STATE_PATH.to_owned(),
            Some(directory) if directory.path.is_empty() => name,
            Some(directory) => format!("{}/{name}", directory.path),
        };
        let entry = match entry {
            Ok(entry) => entry,
            Err(why) => return self.findings.note_lacking(&path, &why),
        };
        let stored = entry.walked.entry();
        self.findings.has_metadata |= !stored.annotation.metadata.is_empty();
        if let Some(why) = &entry.walked.lost_attributes {
            self.findings.note_lacking(&path, why);
        }
        let node = Box::new(entry.node.clone());
        if let Some(content) = content {
            return self.read_file(path, node, content);
        }
        if !node.is_dir() {
            self.advance(node.meta.size);
            return self.add_node(SnapshotPart::Complete(node));
        }
        let quoted = format!("{}/{}", directory.map_or(&self.above, |directory| &directory.quoted), node.name);
        if node.subtree.is_some() {
            self.advance(stored.link.tsize);
            self.findings.kept.insert(quoted);
            self.add_node(SnapshotPart::Complete(node));
        } else {
            self.directories.push(EnteredDirectory { path, quoted });
            self.add_node(SnapshotPart::Enter(node));
        }
    }

    fn read_file(&mut self, path: String, node: Box<Node>, content: FileContent) {
        let slice = self.plan.slice.max(SLICE_FACTOR * self.began.elapsed());
        self.deadline.get_or_insert(self.began + slice);
        let mut file = self.open_file(path, node);
        let size = content.size();
        match content {
            FileContent::Chunk(chunk) if self.cutter.is_one_blob(chunk.len()) => {
                let frame = chunk.is_compressed().then(|| chunk.payload().clone());
                self.add_blob(PlainBlob { bytes: chunk.into_bytes(), frame });
            }
            FileContent::Chunk(chunk) => self.cut(&[chunk.into_bytes()]),
            FileContent::Pieces(pieces) => self.cut(&pieces),
            FileContent::Streamed(_, pieces) => {
                return self.stream(file, pieces.map_err(|why| why.to_string()).boxed());
            }
        }
        file.read_bytes = size;
        self.close_file(file, Ok(()));
    }

    fn open_file(&mut self, path: String, node: Box<Node>) -> UnfinishedFile {
        if !path.starts_with(STATE_PATH) {
            self.findings.read_files += 1;
            self.findings.read_bytes += node.meta.size;
        }
        UnfinishedFile { path, node, read_bytes: 0 }
    }

    fn cut(&mut self, pieces: &[Bytes]) {
        for piece in pieces {
            for bytes in self.cutter.push(piece) {
                self.add_blob(PlainBlob { bytes, frame: None });
            }
        }
    }

    fn close_file(&mut self, UnfinishedFile { path, node, read_bytes }: UnfinishedFile, read: Result<(), String>) {
        let rest = self.cutter.finish();
        let why = match read {
            Ok(()) if read_bytes == node.meta.size => {
                if let Some(bytes) = rest {
                    self.add_blob(PlainBlob { bytes, frame: None });
                }
                return self.add_node(SnapshotPart::File(Some(node)));
            }
            Ok(()) => "its size differs from the size recorded in its folder".to_owned(),
            Err(why) => why,
        };
        self.findings.note_lacking(&path, &why);
        self.parts.push(SnapshotPart::File(None));
    }

    fn add_blob(&mut self, blob: PlainBlob) {
        self.advance(blob.bytes.len() as u64);
        self.parts_bytes += blob.bytes.len() as u64;
        self.parts.push(SnapshotPart::Blob(blob));
    }

    fn add_node(&mut self, part: SnapshotPart<PlainBlob>) {
        self.findings.nodes += 1;
        self.parts.push(part);
    }

    fn advance(&self, bytes: u64) {
        self.job.progress.send_modify(|progress| progress.bytes += bytes);
    }
}

/// An error ends its batch.
fn piece_bytes(piece: &Result<Bytes, String>) -> u64 {
    piece.as_ref().map_or(BATCH_BYTES, |piece| piece.len() as u64)
}
