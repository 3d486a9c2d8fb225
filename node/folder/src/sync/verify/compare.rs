//! Compares a folder with a stored version by walking both side by side and hashing every file.
//!
//! The walk reads the pattern files itself, and shares only the pattern matcher with the sync engine. It keeps in
//! memory only the directories that are being compared, and the paths of those still to compare.

mod repository;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{DirEntry, read_dir},
    io, mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{StreamExt as _, TryStreamExt as _, stream, stream::FuturesUnordered};
use p2p_node_content::{
    ingest::is_database,
    scanner::{
        DirectoryListing, EntryScanner, EntryVerdict, FolderFilter, REPOSITORY_ENTRIES, database_of,
        is_two_way_directory, may_be_database,
    },
};
use p2p_node_platform::{self as platform, Dir, FileHandle as _, FileId, FileKind, FileStatus};
use p2p_node_util::{io_reason::reason, plain_text::composed, progress::JobProgress};
use p2p_node_vfs::{StandInNames as _, StoredLeaves, StoredNode, ViewedEntry, trees::TreePath};
use p2p_protocol::{
    dag::ChildLink,
    two_way::{DatabaseLog, is_repository_name},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Difference, DifferenceKind};
use crate::sync::{
    FolderSyncError, Result, SyncDeps, changes::ChangedPaths, two_way::InventoryAccess, view::WorkerView,
};

/// How many directories are compared concurrently when a command runs the verification.
const CONCURRENT_DIRECTORIES: usize = 4;
/// How many entries have their stored root chunks read concurrently, and are then compared in one blocking call.
const BATCH: usize = 64;
/// A background walk sleeps for this multiple of the time that it works.
const REST_FACTOR: u32 = 3;
/// Maximum number of paths in each list of a result, because an API response line is limited to 4 MiB.
const MAX_LISTED: usize = 4096;

const PERMISSIONS: u32 = 0o777;

/// The entries of a git repository in which every commit, tag and branch leaves a trace.
const GIT_REFERENCES: [&str; 4] = ["HEAD", "packed-refs", "refs", "reftable"];

/// The files whose content a walk reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reading {
    All,
    /// Only the files in share `number` out of `of` shares, at a throttled rate.
    Slice {
        number: u64,
        of: u64,
    },
    /// Only the entries that have changed on disk at or after this Unix time are compared.
    ChangedSince(i64),
    /// No file is read. Every file counts as different, so the walk only reports what each side has.
    Nothing,
}

impl Reading {
    pub(super) const ALL_THROTTLED: Self = Self::Slice { number: 0, of: 1 };
}

#[derive(Default, Debug)]
pub(super) struct WalkTotals {
    pub(super) equal: u64,
    pub(super) excluded: u64,
    pub(super) not_compared: u64,
    /// The repositories that were entered. Each counts as one equal entry, unless something in it differs.
    repositories: Vec<TreePath>,
    /// Those of them that have a stored object which could not be compared.
    partly_read: BTreeSet<TreePath>,
    pub(super) differences: Vec<Difference>,
    /// Whether `differences` was truncated.
    pub(super) is_cut: bool,
    pub(super) stored_but_excluded: Vec<TreePath>,
}

impl WalkTotals {
    fn add(&mut self, more: Self) {
        self.equal += more.equal;
        self.excluded += more.excluded;
        self.not_compared += more.not_compared;
        self.repositories.extend(more.repositories);
        self.partly_read.extend(more.partly_read);
        self.differences.extend(more.differences);
        if self.differences.len() > MAX_LISTED {
            // Changes that are waiting to be synced must not push a damaged file off the list.
            self.differences.sort_by_key(|difference| !difference.has_stored_stamp);
            self.differences.truncate(MAX_LISTED);
            self.is_cut = true;
        }
        self.stored_but_excluded.extend(more.stored_but_excluded);
        self.stored_but_excluded.truncate(MAX_LISTED);
    }
}

pub(super) struct FolderWalk {
    top: PathBuf,
    stored: ViewedEntry,
    filter: FolderFilter,
    /// The sync engine's filter. It is consulted only for patterns that are not in a pattern file on disk.
    engine_filter: FolderFilter,
    /// Maps substitute names on disk to stored names. Set if the disk cannot represent every name.
    stand_ins: Option<Arc<InventoryAccess>>,
    /// The data directory, and other synced folders that are mounted inside this one.
    never_read: Vec<FileId>,
    scope: ChangedPaths,
    reading: Reading,
    progress: watch::Sender<JobProgress>,
}

/// A directory on disk, and the stored directory at the same path.
struct DirectoryPair {
    path: TreePath,
    stored: Option<ViewedEntry>,
    /// Whether the directory above was [moved in](OpenPair::is_moved_in).
    is_moved_in: bool,
    /// See [`OpenPair::repository`].
    repository: Option<usize>,
}

/// An entry on the disk that is not excluded.
struct ComparedEntry {
    name: String,
    status: FileStatus,
    /// Whether the entry is a repository, a part of one, or a database with a log. Programs change their files without
    /// changing their content, so a file is read only if it [should be as stored](OpenPair::should_be_as_stored).
    is_opaque: bool,
    /// The name and the link of the stored entry.
    stored: Option<(String, ChildLink)>,
}

/// A directory while it is being compared.
struct OpenPair {
    path: TreePath,
    directory: Dir,
    /// Whether the directory, or one above it, may have been moved here since the time of [`Reading::ChangedSince`]. A
    /// move leaves the times of the entries unchanged.
    is_moved_in: bool,
    /// The length of the path of the git repository that the directory belongs to.
    repository: Option<usize>,
    totals: WalkTotals,
}

impl OpenPair {
    fn child(&self, name: &str) -> TreePath {
        [&self.path[..], &[name.to_owned()]].concat()
    }

    fn differs(&mut self, name: &str, kind: DifferenceKind, status: Option<FileStatus>, link: Option<ChildLink>) {
        self.totals.differences.push(Difference::new(self.child(name), kind, status, link));
    }

    fn entry_differs(&mut self, entry: &ComparedEntry, kind: DifferenceKind) {
        self.differs(&entry.name, kind, Some(entry.status), entry.stored.as_ref().map(|(_, link)| *link));
    }

    fn is_database(&self, name: &str) -> bool {
        let Ok(status) = self.directory.status_of(name) else { return false };
        !status.is_placeholder
            && may_be_database(&status)
            && self.directory.open_file(name).is_ok_and(|file| is_database(&file, &status))
    }
}

impl FolderWalk {
    pub(super) async fn new(
        deps: &SyncDeps,
        view: &WorkerView,
        scope: ChangedPaths,
        reading: Reading,
        progress: watch::Sender<JobProgress>,
    ) -> Result<Self> {
        let record = view.record.clone();
        let version = deps.fs.writer().merged_view(&record.name).await?.tree().head.clone();
        if reading == Reading::All && record.options.only.is_empty() {
            progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes + version.size));
        }
        let mut walk = Self {
            top: record.path(),
            stored: deps.fs.names().view_in(version, Vec::new()).await?,
            filter: FolderFilter::default(),
            engine_filter: view.filter.clone(),
            stand_ins: (record.is_two_way() && !view.takes_all_names).then(|| view.inventory_access.clone()),
            never_read: Vec::new(),
            scope,
            reading,
            progress,
        };
        let deps = deps.clone();
        let prepared = spawn_blocking(move || {
            walk.never_read.extend(deps.ingest.data_dir().and_then(|path| platform::status(path).ok()).map(|of| of.id));
            deps.configure(&walk.filter, &record.options, &walk.top)?;
            walk.filter.set_synced();
            if record.is_two_way() {
                walk.never_read.extend(deps.folders_inside(&walk.top));
                walk.filter.set_two_way(&record.options.only);
            }
            std::io::Result::Ok(walk)
        });
        Ok(prepared.await.map_err(io::Error::from)??)
    }

    pub(super) async fn run(self) -> Result<WalkTotals> {
        let is_awaited = matches!(self.reading, Reading::All | Reading::ChangedSince(_));
        let at_once = if is_awaited { CONCURRENT_DIRECTORIES } else { 1 };
        let mut waiting = vec![DirectoryPair {
            path: Vec::new(),
            stored: Some(self.stored.clone()),
            is_moved_in: false,
            repository: None,
        }];
        let walk = Arc::new(self);
        let mut running = FuturesUnordered::new();
        let mut totals = WalkTotals::default();
        loop {
            while running.len() < at_once
                && let Some(pair) = waiting.pop()
            {
                running.push(AbortOnDropHandle::new(tokio::spawn(walk.clone().compare_directory(pair))));
            }
            let Some(compared) = running.next().await else { break };
            let (found, below) = compared.map_err(io::Error::from)??;
            totals.add(found);
            waiting.extend(below);
        }
        totals.differences.sort_by(|one, other| one.path.cmp(&other.path));
        for repository in mem::take(&mut totals.repositories) {
            let next = totals.differences.partition_point(|found| found.path < repository);
            let differs = totals.differences.get(next).is_some_and(|found| found.path.starts_with(&repository));
            let count =
                if totals.partly_read.contains(&repository) { &mut totals.not_compared } else { &mut totals.equal };
            *count += u64::from(!differs);
        }
        totals.stored_but_excluded.sort();
        Ok(totals)
    }

    /// Runs `work` on a blocking thread, and rests afterwards if the walk is in the background.
    async fn block<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(&Self) -> T + Send + 'static) -> Result<T> {
        let began = Instant::now();
        let walk = self.clone();
        let done = spawn_blocking(move || work(&walk)).await.map_err(io::Error::from)?;
        if matches!(self.reading, Reading::Slice { .. }) && !began.elapsed().is_zero() {
            sleep(REST_FACTOR * began.elapsed()).await;
        }
        Ok(done)
    }

    /// Compares the entries of one directory, and returns the directories below it.
    async fn compare_directory(self: Arc<Self>, pair: DirectoryPair) -> Result<(WalkTotals, Vec<DirectoryPair>)> {
        let DirectoryPair { path, stored, is_moved_in, repository } = pair;
        let links = match &stored {
            Some(stored) => Some(stored.links().await?),
            None => None,
        };
        let listed_path = path.clone();
        let listed = self.block(move |walk| match repository {
            Some(depth) => walk.list_in_repository(listed_path, links.unwrap_or_default(), depth),
            None => walk.list(listed_path, links, is_moved_in),
        });
        let (mut open, mut entries) = match listed.await? {
            Ok(listed) => listed,
            Err(why) if path.is_empty() => {
                return Err(FolderSyncError::Unreadable { path: self.top.clone(), why: reason(&why) });
            }
            Err(why) => {
                let kind = DifferenceKind::Unreadable(reason(&why));
                let differences = vec![Difference::new(path, kind, None, None)];
                return Ok((WalkTotals { differences, ..WalkTotals::default() }, Vec::new()));
            }
        };
        let mut below = Vec::new();
        while !entries.is_empty() {
            let batch = entries.split_off(entries.len().saturating_sub(BATCH));
            let read_root = |entry: ComparedEntry| {
                let stored = stored.as_ref();
                async move {
                    match stored.zip(entry.stored.clone()) {
                        Some((stored, (name, link))) => stored.node(name, link).await.map(|node| (entry, Some(node))),
                        None => Ok((entry, None)),
                    }
                }
            };
            let nodes: Vec<_> = stream::iter(batch).map(read_root).buffered(BATCH).try_collect().await?;
            let mut files = Vec::new();
            for (entry, node) in nodes {
                let is_entered = entry.status.kind == FileKind::Directory && (!entry.is_opaque || node.is_some());
                match (entry.status.kind, node) {
                    (_, None | Some(StoredNode::Directory)) if is_entered => {
                        let child = match stored.as_ref().zip(entry.stored) {
                            Some((stored, (name, link))) => Some(stored.child(name, link).await?),
                            None => None,
                        };
                        let path = open.child(&entry.name);
                        if entry.is_opaque && repository.is_none() {
                            open.totals.repositories.push(path.clone());
                        }
                        let repository = repository.or(entry.is_opaque.then_some(path.len()));
                        below.push(DirectoryPair { path, stored: child, is_moved_in: open.is_moved_in, repository });
                    }
                    (_, None) => open.entry_differs(&entry, DifferenceKind::OnlyOnDisk),
                    (FileKind::File | FileKind::Symlink, Some(node)) => files.push((entry, node)),
                    (_, Some(_)) => open.entry_differs(&entry, DifferenceKind::Content),
                }
            }
            while !files.is_empty() {
                (open, files) = self.block(move |walk| walk.compare_pages(open, files)).await?;
                for (_, node) in &mut files {
                    if let StoredNode::File(leaves) = node {
                        leaves.next_page().await?;
                    }
                }
            }
        }
        Ok((open.totals, below))
    }

    /// Lists a directory, and pairs its entries with the `links` of the stored one, if there is one. Blocks.
    fn list(
        &self,
        path: TreePath,
        links: Option<Vec<(String, ChildLink)>>,
        is_below_moved: bool,
    ) -> io::Result<(OpenPair, Vec<ComparedEntry>)> {
        let directory = self.open_directory(&path)?;
        let listing = DirectoryListing::read(&directory)?;
        let status = directory.status()?;
        // Moving a directory sets its change time, but not its modification time.
        let is_moved = !self.is_too_old(&status) && (links.is_none() || self.is_before_pause(status.modified.0));
        let is_moved_in = is_below_moved || is_moved;
        let mut open = OpenPair { path, directory, is_moved_in, repository: None, totals: WalkTotals::default() };
        self.scanner(&open).read_patterns(&listing, &self.top, Vec::new())?;
        // A directory that is not stored counts as a difference here only if it is empty. One with only excluded
        // entries need not be stored.
        if links.is_none() && listing.entries().is_empty() {
            open.totals.differences.push(Difference::new(open.path.clone(), DifferenceKind::OnlyOnDisk, None, None));
        }
        let wanted = self.scope.names_in(&open.path);
        let is_wanted = |name: &str| wanted.as_ref().is_none_or(|wanted| wanted.contains(name));
        let mut stored = StoredEntries::of(links.unwrap_or_default(), &listing);
        let stored_logs = BTreeSet::from_iter(stored.0.keys().filter(|name| database_of(name).is_some()).cloned());
        let mut entries = Vec::new();
        for listed in listing.entries() {
            let name = listed.raw.to_string_lossy().into_owned();
            let link = stored.take(&name, &listing).or_else(|| stored.take(&self.stored_name(&open, &name)?, &listing));
            let is_log = database_of(&name).is_some_and(|database| open.is_database(database));
            if !is_wanted(&name) || is_log || is_two_way_directory(&name) {
                continue;
            }
            let looked = self.scanner(&open).look_at(listed);
            match looked.and_then(|verdict| self.admit(&open, &name, verdict)) {
                Ok(Admitted::Compared { status, is_opaque }) if self.skips(&open, &name, &status, is_opaque) => {}
                // Only its times can show whether a repository or a database has changed.
                Ok(Admitted::Compared { status, is_opaque: true })
                    if matches!(self.reading, Reading::ChangedSince(_)) =>
                {
                    open.differs(&name, DifferenceKind::Content, Some(status), link.map(|(_, link)| link));
                }
                Ok(Admitted::Compared { status, is_opaque }) => {
                    let has_log = |log: DatabaseLog| {
                        let name = log.beside(&name);
                        stored_logs.contains(&name) || open.directory.status_of(name).is_ok_and(|log| log.size > 0)
                    };
                    let is_opaque =
                        is_opaque && (status.kind == FileKind::Directory || DatabaseLog::ALL.into_iter().any(has_log));
                    entries.push(ComparedEntry { name, status, is_opaque, stored: link });
                }
                Ok(Admitted::Excluded { is_directory }) if link.is_some() => {
                    self.note_excluded(&mut open, &name, is_directory)
                }
                Ok(Admitted::Excluded { .. } | Admitted::NeverRead) => open.totals.excluded += 1,
                Err(why) => {
                    let link = link.map(|(_, link)| link);
                    open.differs(&name, DifferenceKind::Unreadable(reason(&why)), None, link);
                }
            }
        }
        if !is_moved_in && self.is_too_old(&status) {
            return Ok((open, entries));
        }
        for (name, link) in stored.rest().filter(|(name, _)| is_wanted(name) && !is_two_way_directory(name)) {
            if database_of(&name).is_some_and(|database| open.is_database(database)) {
                continue;
            }
            // The stored entry's type is unknown without reading it, so it counts as excluded if either type would be.
            match [true, false].into_iter().find(|is_directory| self.excludes_stored(&open, &name, *is_directory)) {
                Some(is_directory) => self.note_excluded(&mut open, &name, is_directory),
                None => open.differs(&name, DifferenceKind::OnlyStored, None, Some(link)),
            }
        }
        Ok((open, entries))
    }

    fn open_directory(&self, path: &[String]) -> io::Result<Dir> {
        // The whole path may be longer than the system allows in one call.
        path.iter().try_fold(Dir::open(&self.top)?, |above, name| above.open_directory(name))
    }

    fn is_too_old(&self, status: &FileStatus) -> bool {
        self.is_before_pause(status.changed.0.max(status.modified.0))
    }

    fn is_before_pause(&self, seconds: i64) -> bool {
        matches!(self.reading, Reading::ChangedSince(time) if seconds < time)
    }

    /// Returns whether `path` is absent, or it and everything below it is too old. Blocks.
    fn is_tree_too_old(&self, path: &Path) -> bool {
        match platform::link_status(path) {
            Ok(status) if status.kind == FileKind::Directory => {
                let is_old = |entry: io::Result<DirEntry>| entry.is_ok_and(|entry| self.is_tree_too_old(&entry.path()));
                self.is_too_old(&status) && read_dir(path).is_ok_and(|mut entries| entries.all(is_old))
            }
            Ok(status) => self.is_too_old(&status),
            Err(why) => why.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Returns whether an entry is not compared, because neither it nor its logs have changed recently enough. Blocks.
    fn skips(&self, open: &OpenPair, name: &str, status: &FileStatus, is_opaque: bool) -> bool {
        if open.is_moved_in || !matches!(self.reading, Reading::ChangedSince(_)) {
            return false;
        }
        if !is_opaque {
            return status.kind != FileKind::Directory && self.is_too_old(status);
        }
        if status.kind == FileKind::Directory {
            // The times of the repository's own directory say nothing, because even `git status` sets them.
            let repository = self.top.join(open.child(name).join("/"));
            return GIT_REFERENCES.iter().all(|entry| self.is_tree_too_old(&repository.join(entry)));
        }
        let mut logs = DatabaseLog::ALL.into_iter().filter_map(|log| open.directory.status_of(log.beside(name)).ok());
        self.is_too_old(status) && logs.all(|log| log.size == 0 || self.is_too_old(&log))
    }

    fn scanner<'a>(&'a self, open: &'a OpenPair) -> EntryScanner<'a> {
        EntryScanner::new(&open.directory, &open.path, &self.filter, &self.never_read)
    }

    fn admit(&self, open: &OpenPair, name: &str, verdict: EntryVerdict) -> io::Result<Admitted> {
        let is_directory = match verdict {
            EntryVerdict::Read(kind) => kind == FileKind::Directory,
            EntryVerdict::Excluded(kind) => {
                return Ok(Admitted::Excluded { is_directory: kind == FileKind::Directory });
            }
            EntryVerdict::Placeholder
            | EntryVerdict::CloudStub
            | EntryVerdict::Special(_)
            | EntryVerdict::StoreMount
            | EntryVerdict::DataDirectory
            | EntryVerdict::Records => return Ok(Admitted::NeverRead),
        };
        let is_repository = is_directory && {
            let inside = open.directory.open_directory(name)?;
            is_repository_name(name) || REPOSITORY_ENTRIES.iter().all(|entry| inside.status_of(entry).is_ok())
        };
        if self.engine_filter.excludes_by_other_patterns(&open.path, name, is_directory)
            || is_repository && self.filter.excludes_repository(&open.child(name))
        {
            return Ok(Admitted::Excluded { is_directory });
        }
        let status = open.directory.status_of(name)?;
        Ok(Admitted::Compared {
            status,
            is_opaque: is_repository || may_be_database(&status) && open.is_database(name),
        })
    }

    fn excludes_stored(&self, open: &OpenPair, name: &str, is_directory: bool) -> bool {
        self.filter.leaves_out(&open.path, name, is_directory, &|other| open.directory.status_of(other).ok())
            || self.engine_filter.excludes_by_other_patterns(&open.path, name, is_directory)
            || is_repository_name(name) && self.filter.excludes_repository(&open.child(name))
    }

    /// Counts an excluded entry that exists in the store. An entry outside `--only` is not listed in
    /// `stored_but_excluded`, because no pattern matches it.
    fn note_excluded(&self, open: &mut OpenPair, name: &str, is_directory: bool) {
        let path = open.child(name);
        open.totals.excluded += 1;
        let is_matched = self.filter.has_chosen(&path, is_directory);
        open.totals.stored_but_excluded.extend(is_matched.then_some(path));
    }

    /// Returns the stored name of an entry that has a substitute name on disk.
    fn stored_name(&self, open: &OpenPair, name: &str) -> Option<String> {
        let mut path = open.child(name);
        self.stand_ins.as_ref()?.to_stored_names(&self.top, &mut path);
        path.pop()
    }

    /// Compares the current page of each file, and returns the files that have further pages. Blocks.
    fn compare_pages(
        &self,
        mut open: OpenPair,
        mut files: Vec<(ComparedEntry, StoredNode)>,
    ) -> (OpenPair, Vec<(ComparedEntry, StoredNode)>) {
        let mut done_bytes = 0;
        for (entry, node) in mem::take(&mut files) {
            let compared = match (entry.status.kind, &node) {
                (FileKind::Symlink, StoredNode::Symlink(target)) => match open.directory.read_link(&entry.name) {
                    Ok(found) if found == *target => Ok(PageOutcome::Equal),
                    read => read.map(|_| PageOutcome::Different),
                },
                (FileKind::File, StoredNode::File(leaves)) => self.compare_page(&open, &entry, leaves),
                _ => Ok(PageOutcome::Different),
            };
            match compared {
                Ok(PageOutcome::EqualSoFar) => {
                    files.push((entry, node));
                    continue;
                }
                Ok(PageOutcome::Equal) if open.repository.is_some() => {}
                Ok(PageOutcome::Unread) if open.repository.is_some() => open.note_unread(&entry.name),
                Ok(PageOutcome::Equal) if !entry.is_opaque => open.totals.equal += 1,
                // A database's log is never compared.
                Ok(PageOutcome::Equal | PageOutcome::Unread) => open.totals.not_compared += 1,
                Ok(PageOutcome::Different) => {
                    open.entry_differs(&entry, DifferenceKind::Content);
                    if let (Some(found), StoredNode::File(stored)) = (open.totals.differences.last_mut(), &node) {
                        found.has_stored_stamp = entry.status.size == stored.size
                            && stored.modified.is_none_or(|modified| modified == entry.status.modified);
                    }
                }
                Err(why) => open.entry_differs(&entry, DifferenceKind::Unreadable(reason(&why))),
            }
            done_bytes += entry.status.size;
        }
        self.progress.send_modify(|progress| progress.bytes += done_bytes);
        (open, files)
    }

    fn compare_page(&self, open: &OpenPair, entry: &ComparedEntry, leaves: &StoredLeaves) -> io::Result<PageOutcome> {
        if entry.is_opaque && !open.should_be_as_stored(entry, leaves) {
            return Ok(PageOutcome::Unread);
        }
        let has_new_mode = leaves.mode.is_some_and(|stored| (stored ^ entry.status.mode) & PERMISSIONS != 0);
        if matches!(self.reading, Reading::ChangedSince(_)) && has_new_mode && cfg!(unix) {
            return Ok(PageOutcome::Different);
        }
        if entry.status.size != leaves.size || self.reading == Reading::Nothing {
            return Ok(PageOutcome::Different);
        }
        if let Reading::Slice { number, of } = self.reading
            && share_of(&open.child(&entry.name)) % of != number
        {
            return Ok(PageOutcome::Unread);
        }
        let file = open.directory.open_file(&entry.name)?;
        if file.status()?.kind != FileKind::File || !leaves.page_matches(&file)? {
            return Ok(PageOutcome::Different);
        }
        Ok(if leaves.is_last_page() { PageOutcome::Equal } else { PageOutcome::EqualSoFar })
    }
}

/// What the walk does with an entry on the disk.
enum Admitted {
    Compared {
        status: FileStatus,
        is_opaque: bool,
    },
    /// A pattern or `--only` excludes the entry.
    Excluded {
        is_directory: bool,
    },
    /// The entry is a special or online-only file, or belongs to the daemon.
    NeverRead,
}

enum PageOutcome {
    Equal,
    EqualSoFar,
    Different,
    Unread,
}

/// The entries of a stored directory that no entry on the disk has been paired with yet.
struct StoredEntries(BTreeMap<String, (String, ChildLink)>);

impl StoredEntries {
    /// Indexes `links` by name. A name that is not in `listing` may be on disk in another Unicode form, so it is
    /// indexed by its composed form.
    fn of(links: Vec<(String, ChildLink)>, listing: &DirectoryListing) -> Self {
        let key = |name: &str| if listing.has(name) { name.to_owned() } else { composed(name).into_owned() };
        Self(links.into_iter().map(|(name, link)| (key(&name), (name, link))).collect())
    }

    /// Takes the entry for a name on disk. If `listing` has the name in both Unicode forms, each gets only its own.
    fn take(&mut self, name: &str, listing: &DirectoryListing) -> Option<(String, ChildLink)> {
        let other_form = composed(name);
        self.0.remove(name).or_else(|| if listing.has(&other_form) { None } else { self.0.remove(&*other_form) })
    }

    fn rest(self) -> impl Iterator<Item = (String, ChildLink)> {
        self.0.into_values()
    }
}

/// Returns a stable, evenly distributed hash of a path.
fn share_of(path: &[String]) -> u64 {
    blake3::hash(path.join("/").as_bytes()).as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
}
