//! Presents one version to `rustic_core` as the files to back up, depth first and in byte order of their names.
//!
//! `rustic_core` reads a file unless a parent snapshot has it with the same size and times. The walk makes the same
//! comparison, so that it can prefetch the small changed files without touching any others. It skips a directory that
//! is unchanged since the last intact snapshot.
//!
//! To detect such a directory, the walk compares its ctime and its `inode` field, which holds a hash of the directory's
//! part of the attribute tree. A snapshot counts as intact only if it is complete, and its blobs are known to have been
//! present since another program last changed the repository's packs or index files.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, TryStreamExt as _};
use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::{Fs, FsError, WalkedEntry, keyless::KeylessCar};
use p2p_protocol::{Cid, catalogue::ContentKind, dag::ChildLink};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult, TreeId, jiff::Timestamp, repofile::Node};
use tokio::sync::watch::Sender;

use super::reader::{PREFETCH_FILE_BYTES, VersionFile};
use crate::{
    bridge::RuntimeBridge,
    operations::deps::bytes_of,
    repository::{
        backend::GuardedBackend,
        node::{content_stamp, plain_directory, plain_file, quote_name, to_node},
        session::IndexedRepository,
        snapshot::{MAX_LISTED, STATE_DIRECTORY, shown},
    },
};

/// Maximum number of entries that are looked up in one batch, and that are queued for `rustic_core`. With their
/// prefetched files they take up to 32 MiB.
const PAGE_ENTRIES: usize = 128;
/// A time slice lasts at least this many times as long as it took to reach its first changed file.
const SLICE_FACTOR: u32 = 10;
/// The prefix of paths within the two-way sync state. No ordinary file's path starts with it.
pub(super) const STATE_PATH: &str = "/";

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

/// The state shared by the directory walk and the file readers of one pass.
pub(super) struct PassContext {
    pub(super) fs: Fs,
    pub(super) bridge: RuntimeBridge,
    pub(super) backend: Arc<GuardedBackend>,
    pub(super) progress: Sender<JobProgress>,
    pub(super) findings: Mutex<PassFindings>,
}

impl PassContext {
    pub(super) fn note_lacking(&self, path: &str, why: &dyn std::fmt::Display) {
        // After a stop or a failure of the target, nothing can be read any more.
        if self.backend.check().is_ok() {
            tracing::debug!(%why, "an entry is left out of a backup");
        }
        let mut findings = lock(&self.findings);
        if path.starts_with(STATE_PATH) {
            findings.lacks_state = true;
            return;
        }
        findings.lacking_count += 1;
        if findings.lacking.len() < MAX_LISTED {
            findings.lacking.push(path.to_owned());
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
    /// The trees from which unchanged files take their content.
    pub(super) parents: Vec<TreeId>,
    /// The top-level nodes of an intact, complete snapshot, renamed to their current names.
    pub(super) whole: Vec<Node>,
    /// An earlier tree that is used only to supply the mtimes of entries that have none.
    pub(super) model: Option<TreeId>,
    /// The mtime for an entry that has none, unless a parent snapshot has the same content at that path.
    pub(super) undated: Timestamp,
    /// Mixed into each directory's ctime. Changing it makes every directory differ from those in the parent snapshots.
    pub(super) salt: u8,
    /// The pass ends early after this time, provided that it has processed more than `done_before` entries.
    pub(super) slice: Duration,
    pub(super) done_before: u64,
}

pub(super) struct VersionSource(Mutex<Option<VersionWalk>>);

/// The metadata of an entry in a parent snapshot.
struct EarlierNode {
    stamp: Option<Timestamp>,
    time: Option<Timestamp>,
    size: u64,
    subtree: Option<TreeId>,
}

/// A directory that is being walked.
#[derive(Default)]
struct WalkLevel {
    /// The directory's entry, or `None` for the synthetic levels above the version's root.
    directory: Option<Arc<WalkedEntry>>,
    /// The directory's path, relative to the version's root.
    path: String,
    /// The path that is passed to `rustic_core`, made of numbers. It only needs distinct paths, and on Windows it would
    /// split a real name at a backslash.
    numbered: PathBuf,
    /// This directory's entries in the parent snapshots, by quoted name.
    earlier: HashMap<String, Vec<EarlierNode>>,
    /// This directory's subdirectories in the last intact snapshot, by quoted name.
    whole: HashMap<String, Node>,
    /// The directory's quoted path in the snapshot.
    quoted: String,
    links: std::vec::IntoIter<(String, ChildLink)>,
    described: VecDeque<(String, Result<WalkedEntry, FsError>)>,
}

pub(super) struct VersionWalk {
    context: Arc<PassContext>,
    repository: Arc<IndexedRepository>,
    plan: PassPlan,
    levels: Vec<WalkLevel>,
    ready: VecDeque<ReadSourceEntry<VersionFile>>,
    position: u64,
    began: Instant,
    /// The end of the time slice. It is set when the first changed file is reached.
    deadline: Option<Instant>,
}

impl VersionSource {
    pub(super) fn new(
        context: Arc<PassContext>,
        repository: Arc<IndexedRepository>,
        plan: PassPlan,
        content: PassContent,
    ) -> Self {
        let mut walk = VersionWalk {
            context,
            repository,
            plan,
            levels: Vec::new(),
            ready: VecDeque::new(),
            position: 0,
            began: Instant::now(),
            deadline: None,
        };
        walk.begin(content);
        Self(Mutex::new(Some(walk)))
    }
}

impl ReadSource for VersionSource {
    type Open = VersionFile;
    type Iter = std::iter::Flatten<std::option::IntoIter<VersionWalk>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        lock(&self.0).take().into_iter().flatten()
    }
}

impl Iterator for VersionWalk {
    type Item = RusticResult<ReadSourceEntry<VersionFile>>;

    fn next(&mut self) -> Option<Self::Item> {
        // End the walk after a cancellation or storage failure. Otherwise `rustic_core` would try every remaining file,
        // and fail on each.
        self.context.backend.check().ok()?;
        while self.ready.len() < PAGE_ENTRIES && !self.levels.is_empty() {
            self.step();
        }
        self.ready.pop_front().map(Ok)
    }
}

impl VersionWalk {
    fn begin(&mut self, content: PassContent) {
        let path = self.plan.path.clone();
        let mut names = Vec::from_iter(path.split('/'));
        let top_name = names.pop().unwrap_or_default();
        let root = match &content {
            PassContent::Tree(tops) => tops.top.entry().link.cid,
            PassContent::Keyless(root, _) => *root,
        };
        let earlier = Vec::from_iter(self.plan.model.iter().chain(&self.plan.parents).copied());
        let mut level = self.level(None, String::new(), PathBuf::new(), &earlier);
        level.whole = directories(std::mem::take(&mut self.plan.whole));
        for name in names {
            let subtrees = level.subtrees(name);
            let numbered = level.numbered.join("0");
            let mut node = plain_directory(name, self.plan.undated);
            node.meta.ctime = Some(content_stamp(&root, self.plan.salt));
            self.emit(numbered.clone(), node, None);
            level = self.level(None, String::new(), numbered, &subtrees);
        }
        let VersionTops { top, state } = match content {
            PassContent::Tree(tops) => *tops,
            PassContent::Keyless(_, KeylessCar { size, bytes }) => {
                let node = plain_file(top_name, size, content_stamp(&root, 0), self.plan.undated);
                let bytes = bytes.map_err(|why| why.to_string()).boxed();
                let file = VersionFile::new(self.context.clone(), String::new(), size, bytes);
                return self.emit(level.numbered.join("0"), node, Some(file));
            }
        };
        level.described.push_back((top_name.to_owned(), Ok(top)));
        if path != STATE_DIRECTORY {
            level.described.extend(state.map(|state| (STATE_DIRECTORY.to_owned(), state)));
            level.described.make_contiguous().sort_by(|one, other| one.0.cmp(&other.0));
        }
        self.levels.push(level);
    }

    fn level(&self, directory: Option<Arc<WalkedEntry>>, path: String, numbered: PathBuf, of: &[TreeId]) -> WalkLevel {
        let mut earlier = HashMap::<_, Vec<_>>::new();
        // An unreadable parent tree is skipped, so its files are simply read again.
        for Node { name, meta, subtree, .. } in of.iter().flat_map(|id| self.repository.get_tree(id)).flatten() {
            let node = EarlierNode { stamp: meta.ctime, time: meta.mtime, size: meta.size, subtree };
            earlier.entry(name).or_default().push(node);
        }
        WalkLevel { directory, path, numbered, earlier, ..WalkLevel::default() }
    }

    fn emit(&mut self, path: PathBuf, node: Node, open: Option<VersionFile>) {
        lock(&self.context.findings).nodes += 1;
        self.ready.push_back(ReadSourceEntry { path, node, open });
    }

    /// Processes the next entry of the deepest open directory, or leaves that directory if it has no more entries.
    fn step(&mut self) {
        let Some(mut level) = self.levels.pop() else { return };
        if level.described.is_empty()
            && let Some(directory) = level.directory.clone()
        {
            let page = Vec::from_iter(level.links.by_ref().take(PAGE_ENTRIES));
            if !page.is_empty() {
                let described = self.context.bridge.run(async move { directory.describe(page).await });
                level.described = described.unwrap_or_default().into();
            }
        }
        let Some((name, described)) = level.described.pop_front() else { return };
        if self.position > self.plan.done_before && self.deadline.is_some_and(|at| at <= Instant::now()) {
            lock(&self.context.findings).cut_at = Some(self.position);
            self.levels.clear();
            return;
        }
        self.position += 1;
        let path = match &level.directory {
            None if name == shown(&self.plan.path) => String::new(),
            None => STATE_PATH.to_owned(),
            Some(_) if level.path.is_empty() => name.clone(),
            Some(_) => format!("{}/{name}", level.path),
        };
        let below = match described {
            Ok(walked) => self.visit(&level, &name, path, walked),
            Err(why) => {
                self.context.note_lacking(&path, &why);
                None
            }
        };
        self.levels.push(level);
        self.levels.extend(below);
    }

    /// Emits an entry of `level`. If it is a directory that must be entered, returns its new level.
    fn visit(&mut self, level: &WalkLevel, name: &str, path: String, walked: WalkedEntry) -> Option<WalkLevel> {
        let entry = walked.entry();
        let is_directory = entry.kind == ContentKind::Directory;
        let stamp = content_stamp(&entry.content.cid, if is_directory { self.plan.salt } else { 0 });
        let earlier = level.earlier.get(&quote_name(name)).into_iter().flatten();
        let alike = Vec::from_iter(earlier.filter(|earlier| earlier.stamp == Some(stamp)));
        // Reuse the earlier mtime for a file that has none. With each new version's time instead, the file would be
        // read again on every run.
        let undated = alike.iter().find_map(|earlier| earlier.time).unwrap_or(self.plan.undated);
        let node = to_node(name, &walked, stamp, undated);
        let numbered = level.numbered.join(self.position.to_string());
        lock(&self.context.findings).has_metadata |= !entry.annotation.metadata.is_empty();
        if let Some(why) = &walked.lost_attributes {
            self.context.note_lacking(&path, why);
        }
        if is_directory {
            let quoted = format!("{}/{}", level.quoted, node.name);
            let whole = level.whole.get(&node.name);
            let identity = |of: &Node| (of.meta.ctime, of.meta.inode, of.meta.device_id);
            if let Some(same) = whole.filter(|whole| identity(whole) == identity(&node)) {
                self.context.progress.send_modify(|progress| progress.bytes += entry.link.tsize);
                lock(&self.context.findings).kept.insert(quoted);
                // When a node is emitted with its parent directory's path, `rustic_core` adds it unchanged, including
                // its subtree.
                self.emit(level.numbered.clone(), same.clone(), None);
                return None;
            }
            let whole = whole.and_then(|whole| self.repository.get_tree(&whole.subtree?).ok());
            let whole = directories(whole.into_iter().flatten());
            let directory = Arc::new(walked);
            let listed = directory.clone();
            let links = match self.context.bridge.run(async move { listed.links().await }).ok()? {
                Ok(links) => links,
                Err(why) => {
                    self.context.note_lacking(&path, &why);
                    return None;
                }
            };
            self.emit(numbered.clone(), node, None);
            let below = self.level(Some(directory), path, numbered, &level.subtrees(name));
            return Some(WalkLevel { links: links.into_iter(), whole, quoted, ..below });
        }
        let bytes = || bytes_of(self.context.fs.clone(), entry.clone(), 0, u64::MAX);
        let mut file =
            node.is_file().then(|| VersionFile::new(self.context.clone(), path, entry.content.size, bytes()));
        let is_unchanged = alike.iter().any(|it| it.time == node.meta.mtime && it.size == node.meta.size);
        if is_unchanged {
            self.context.progress.send_modify(|progress| progress.bytes += node.meta.size);
        } else if let Some(file) = &mut file {
            let slice = self.plan.slice.max(SLICE_FACTOR * self.began.elapsed());
            self.deadline.get_or_insert(self.began + slice);
            if node.meta.size <= PREFETCH_FILE_BYTES {
                file.prefetch();
            }
        }
        self.emit(numbered, node, file);
        None
    }
}

fn directories(nodes: impl IntoIterator<Item = Node>) -> HashMap<String, Node> {
    nodes.into_iter().filter(|node| node.subtree.is_some()).map(|node| (node.name.clone(), node)).collect()
}

impl WalkLevel {
    fn subtrees(&self, name: &str) -> Vec<TreeId> {
        let earlier = self.earlier.get(&quote_name(name)).into_iter().flatten();
        let mut subtrees = Vec::from_iter(earlier.filter_map(|earlier| earlier.subtree));
        subtrees.dedup();
        subtrees
    }
}
