//! Reads a file or tree incrementally. Each step blocks and produces a bounded batch of chunks.
//!
//! The walk has an explicit stack and opens entries relative to their directory without following symbolic links. It is
//! therefore safe against deep trees, loops and directories that are swapped for links. It reads a [`directory`] entry
//! by entry and a [`file`](mod@file) piece by piece, and stores their [`attributes`] in a separate tree.

mod attributes;
mod directory;
mod file;

use std::{
    collections::VecDeque,
    ffi::OsStr,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use p2p_node_platform::{self as platform, Dir, FileId, FileKind, FileStatus};
use p2p_node_util::io_reason::{SkipCause, reason};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    chunker::Chunker,
    dag::{self, ChildLink, DagLink, DagProfile, FileMetadata},
};

use self::directory::{ReadFrame, RepositoryRead};
use super::{
    AddError, IngestBatch, PreviousEntry, ReadOptions, ReaderOutcome, Result, SCRATCH, ScanOptions, TreeScan,
    WalkFinding, WalkGuide, batch::BatchPosition, chunk_set::IngestMarker, database::DatabaseFile,
    inherited::held_note, new_chunker, open_file::OpenFile, read_failures::ReadFailures, scratch,
    walk_stats::WalkStats,
};
use crate::scanner::{
    EntryScanner, EntryVerdict, FolderFilter, ListedName, NOT_UTF8, PatternList, companions, is_temporary_in_repository,
};

/// Minimum size at which a single added file gets a scan cache. Reading a smaller file is as fast as reading its
/// record.
const MIN_RECORDED_BYTES: u64 = 1 << 20;
/// File names per step of a dry run.
const DRY_RUN_BATCH: usize = 1024;

const CHANGED: &str = "it changed while it was being read";
const ONLINE_ONLY: &str = "it is online-only, but its git repository needs it; download it";

/// A tree walk. Call [`read`](Self::read) until [`done`](Self::done).
#[derive(Debug)]
pub(super) struct TreeReader {
    chunker: Chunker,
    options: ReadOptions,
    profile: DagProfile,
    /// The path as the user wrote it.
    shown: String,
    own_data: Option<FileId>,
    scratch: PathBuf,
    /// Canonical form of the top-level path.
    top: PathBuf,
    /// An entry to read before continuing with the directory listing. For the top-level entry, the name is its full
    /// path.
    next: Option<WalkEntry>,
    frames: Vec<ReadFrame>,
    /// The file being read, and the attributes to store for it in the attribute tree.
    file: Option<(OpenFile, dag::EntryAttributes)>,
    /// The files of a database that are yet to be read.
    database: VecDeque<DatabaseFile>,
    /// The outermost git repository that the walk is in.
    repository: Option<RepositoryRead>,
    /// Number of failed attempts to read the git repository that is about to be entered.
    failed_attempts: usize,
    pub(super) filter: FolderFilter,
    /// The previous version's patterns that apply although the user did not repeat them.
    held_patterns: Vec<String>,
    /// The top-level path in the form that exclude patterns are resolved against. `inside` is the path of the current
    /// directory below it.
    place: PathBuf,
    inside: Vec<String>,
    pub(super) stats: WalkStats,
    failures: ReadFailures,
    /// Entries of the current directory to be looked up in the previous version.
    unreadable: Vec<UnreadableEntry>,
    /// File names that a dry run has found but not yet reported.
    pub(super) names: Vec<String>,
    root: Option<(DagLink, ContentKind, Option<Cid>)>,
    pub(super) scan: Option<TreeScan>,
    pub(super) guide: Option<Arc<dyn WalkGuide>>,
    /// Detects placeholders of online-only cloud files. Tests replace the function, because only a cloud provider's
    /// driver can create a real placeholder.
    pub(super) has_placeholder: fn(&Dir, &OsStr) -> bool,
}

/// An entry of the current directory.
#[derive(Clone, Debug)]
struct WalkEntry {
    listed: ListedName,
    /// Whether the entry is read although the guide advised skipping it, because the previous version lacks it.
    is_new: bool,
}

impl WalkEntry {
    fn of_kind(raw: &OsStr, kind: FileKind) -> Self {
        Self { listed: ListedName { raw: raw.into(), kind: Some(kind), is_stub: false }, is_new: false }
    }
}

/// An entry that is taken from the previous version.
#[derive(Debug)]
struct UnreadableEntry {
    name: String,
    /// Why the entry could not be read, or `None` if it is skipped on purpose.
    why: Option<String>,
    cause: SkipCause,
    /// The entry to read instead if the previous version lacks it.
    otherwise: Option<WalkEntry>,
    /// Whether the entry is a database, whose companion files must also be taken from the previous version.
    is_database: bool,
}

impl UnreadableEntry {
    fn new(name: &str) -> Self {
        Self { name: name.to_owned(), why: None, cause: SkipCause::Other, otherwise: None, is_database: false }
    }

    fn or_read(self, entry: &WalkEntry) -> Self {
        Self { otherwise: Some(WalkEntry { is_new: true, ..entry.clone() }), ..self }
    }
}

fn failure(why: &str) -> io::Error {
    io::Error::other(why.to_owned())
}

impl TreeReader {
    /// Starts a walk of `path`. `shown` names the path in messages. Refuses a path inside the data directory
    /// `own_data`.
    pub(super) fn open(path: &Path, shown: &str, mut options: ReadOptions, own_data: Option<&Path>) -> Result<Self> {
        let chunker = new_chunker(options.chunker, shown)?;
        if let Some(data) = own_data
            && let (Ok(data), Ok(path)) = (data.canonicalize(), path.canonicalize())
            && path.starts_with(&data)
            // Uploads are staged in the scratch directory, so it is allowed.
            && !path.starts_with(data.join(SCRATCH))
        {
            return Err(AddError::InsideDataDir(shown.to_owned()));
        }
        // A top-level symbolic link is followed by default.
        let status = if options.no_dereference { platform::link_status(path) } else { platform::status(path) };
        let status = status.map_err(|why| match (why.kind(), path.read_link()) {
            (io::ErrorKind::NotFound, Ok(target)) => {
                AddError::DeadLink { shown: shown.to_owned(), target: target.to_string_lossy().into_owned() }
            }
            (io::ErrorKind::NotFound, _) => AddError::NoSuchPath(shown.to_owned()),
            _ => AddError::Failed { shown: shown.to_owned(), why: reason(&why) },
        })?;
        PatternList::check(&options.exclude).map_err(|why| AddError::BadPattern { shown: shown.to_owned(), why })?;
        let held_patterns = match status.kind {
            FileKind::Directory => options.inherited.hold_patterns(&mut options.exclude, path),
            _ => Vec::new(),
        };
        let filter = FolderFilter::default();
        filter.set_given(&options.exclude, path);
        filter.set_inner(&options.inherited.inner, path);
        Ok(Self {
            chunker,
            profile: options.profile(),
            options,
            shown: shown.to_owned(),
            own_data: own_data.and_then(|data| platform::status(data).ok()).map(|data| data.id),
            scratch: scratch(own_data),
            top: path.canonicalize().unwrap_or_else(|_| path.to_owned()),
            next: Some(WalkEntry::of_kind(path.as_ref(), status.kind)),
            frames: Vec::new(),
            file: None,
            database: VecDeque::new(),
            repository: None,
            failed_attempts: 0,
            filter,
            held_patterns,
            place: path.to_owned(),
            inside: Vec::new(),
            stats: WalkStats::default(),
            failures: ReadFailures::default(),
            unreadable: Vec::new(),
            names: Vec::new(),
            root: None,
            scan: None,
            guide: None,
            has_placeholder: Dir::has_placeholder,
        })
    }

    /// Makes the walk skip the files that the folder's record shows to be unchanged.
    pub(super) fn with_scan(mut self, scan: Option<&ScanOptions>) -> Self {
        let is_large = self.top.metadata().is_ok_and(|top| top.is_dir() || top.len() >= MIN_RECORDED_BYTES);
        self.scan = scan.filter(|_| is_large).and_then(|scan| TreeScan::open(scan, &self.top, &self.options));
        self
    }

    /// Whether everything was read.
    pub(super) fn done(&self) -> bool {
        self.next.is_none() && self.frames.is_empty() && self.file.is_none() && self.unreadable.is_empty()
    }

    /// Returns the result once the walk is [`done`](Self::done).
    pub(super) fn outcome(mut self) -> Result<ReaderOutcome> {
        if let (Some(scan), Some((root, ..))) = (&mut self.scan, &self.root) {
            scan.note_content(root.cid);
        }
        let whole = self.failures.is_empty();
        let mut notes = self.stats.notes();
        // A synced folder displays the filter's warnings itself, for as long as they apply.
        if self.guide.is_none() {
            notes.extend(self.filter.warnings());
            notes.extend(held_note(&self.held_patterns));
        }
        match self.root {
            Some((link, kind, attributes)) if whole || self.options.keep_going => Ok(ReaderOutcome {
                link,
                kind,
                attributes,
                skipped: self.failures.into_skipped(),
                notes,
                unmatched: self.filter.unmatched(),
                files: self.stats.files,
                scan: self.scan,
            }),
            root if !whole => Err(AddError::Unreadable(self.failures.with_context(self.shown, root.is_some()))),
            _ => Err(AddError::Failed { shown: self.shown, why: "it was not read completely".to_owned() }),
        }
    }

    /// Returns the path components of the next unreadable entry. The caller must [supply](Self::supply) its previous
    /// version before the walk continues.
    pub(super) fn next_unreadable(&self) -> Option<Vec<String>> {
        let last = self.unreadable.last()?;
        Some(self.path(&last.name).into_iter().map(str::to_owned).collect())
    }

    /// Replaces the [unreadable](Self::next_unreadable) entry with its previous version, if any, and records the
    /// failure.
    pub(super) fn supply(&mut self, previous: Option<PreviousEntry>, batch: &mut IngestBatch) {
        let Some(UnreadableEntry { name, why, cause, otherwise, is_database }) = self.unreadable.pop() else { return };
        if previous.is_none() && otherwise.is_some() {
            self.next = otherwise;
            return;
        }
        if let Some(why) = why {
            let kept = if previous.is_some() { "; its previous version is kept" } else { "" };
            self.failures.add(&self.display_path(&name), why + kept, cause);
        }
        if is_database {
            self.unreadable.extend(companions(&name).map(|name| UnreadableEntry::new(&name)));
        }
        if let Some(PreviousEntry { link, kind, attributes }) = previous {
            let attributes = attributes.filter(|_| self.options.attributes);
            if let Some(scan) = &mut self.scan {
                scan.keep(&name);
                scan.keep(&attributes::recorded_name(&name));
            }
            for root in attributes.map(|link| link.cid).into_iter().chain([link.cid]) {
                batch.mark(IngestMarker::Previous(root));
            }
            self.finish_entry(name, link, kind, attributes);
        }
    }

    /// Reads the next batch of a tree that has no previous version.
    pub(super) fn read_without_previous(&mut self) -> IngestBatch {
        let mut batch = IngestBatch::default();
        self.read(&mut batch);
        while !self.unreadable.is_empty() {
            self.supply(None, &mut batch);
        }
        batch
    }

    /// Returns the path of the current file, for progress output.
    pub(super) fn current(&self) -> Option<String> {
        self.file.as_ref().map(|(file, _)| self.display_path(&file.name))
    }

    /// Returns the total content size if a single file is being added.
    pub(super) fn total_bytes(&self) -> Option<u64> {
        self.file.as_ref().filter(|_| self.frames.is_empty()).map(|(file, _)| file.size())
    }

    /// Reads until `batch` is full, an entry is [unreadable](Self::next_unreadable) or the walk ends. After a fatal
    /// failure, chunks are discarded and the walk continues only to find further failures.
    pub(super) fn read(&mut self, batch: &mut IngestBatch) {
        while !self.done()
            && self.unreadable.is_empty()
            && self.names.len() < DRY_RUN_BATCH
            && !batch.is_full(self.file.as_ref().map_or((0, 0), |(file, _)| file.pending()))
        {
            if self.has_failed() {
                batch.discard();
            }
            if self.file.is_some() {
                self.read_file(batch);
            } else if let Some(file) = self.database.pop_front() {
                self.begin_database_file(file, batch);
            } else if let Some(entry) = self.next.take().or_else(|| self.frames.last_mut()?.next_entry()) {
                self.begin(entry, batch);
            } else {
                self.leave(batch);
            }
        }
        if let Some((file, _)) = &mut self.file {
            let from = batch.position();
            file.flush(batch);
            self.collect(batch, from, None);
        }
        if self.has_failed() {
            batch.discard();
        }
    }

    /// Returns whether the add is certain to fail.
    fn has_failed(&self) -> bool {
        !self.failures.is_empty() && !self.options.keep_going
    }

    /// Returns the user-facing path of `name` in the current directory.
    fn display_path(&self, name: &str) -> String {
        let mut path = self.shown.trim_end_matches('/').to_owned();
        if path.is_empty() {
            path.push('/');
        }
        for name in self.path(name) {
            if !path.ends_with('/') {
                path.push('/');
            }
            path.push_str(name);
        }
        path
    }

    /// Returns the path components from the root of the tree to `name` in the current directory.
    fn path<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let below = self.inside.iter().map(String::as_str).chain([name]);
        below.filter(|name| !name.is_empty()).collect()
    }

    fn record_failure(&mut self, name: &str, why: impl fmt::Display) {
        self.record_failure_of(UnreadableEntry::new(name), why);
    }

    fn record_failure_of(&mut self, entry: UnreadableEntry, why: impl fmt::Display) {
        // In a synced folder the whole repository fails, because mixing its files from the previous version with new
        // ones would corrupt it.
        if self.guide.is_some()
            && let Some(repository) = &mut self.repository
        {
            let inside = self.inside.iter().skip(repository.depth).chain([&entry.name]);
            let path = Vec::from_iter(inside.map(String::as_str)).join("/");
            repository.failure.get_or_insert_with(|| format!("{path}: {why}"));
            return;
        }
        if self.options.keep_going && !self.frames.is_empty() && dag::check_name(entry.name.as_bytes()).is_ok() {
            return self.unreadable.push(UnreadableEntry { why: Some(why.to_string()), ..entry });
        }
        let display_path = self.display_path(&entry.name);
        self.failures.add(&display_path, why, entry.cause);
    }

    /// Handles an entry that could not be opened.
    fn record_error(&mut self, entry: UnreadableEntry, why: &io::Error) {
        let has_vanished = why.kind() == io::ErrorKind::NotFound && !self.frames.is_empty();
        if has_vanished && self.repository.is_some() {
            return;
        }
        if has_vanished && self.guide.is_some() {
            self.notify(&entry.name, WalkFinding::Vanished);
            return self.unreadable.push(entry);
        }
        self.record_failure_of(entry, reason(why));
    }

    fn notify(&self, name: &str, finding: WalkFinding) {
        if let Some(guide) = &self.guide {
            guide.notice(&self.path(name), finding);
        }
    }

    /// Returns the guide to consult about an entry. Returns `None` inside a git repository, which is read either
    /// entirely or not at all.
    fn adviser(&self) -> Option<&dyn WalkGuide> {
        self.guide.as_deref().filter(|_| self.repository.is_none())
    }

    fn scanner<'a>(&'a self, directory: &'a Dir) -> EntryScanner<'a> {
        let scanner = EntryScanner::new(directory, &self.inside, &self.filter, self.own_data.as_slice());
        EntryScanner { has_placeholder: self.has_placeholder, ..scanner }
    }

    /// In a synced folder, keeps the previously saved version of an entry that is now excluded.
    fn keep_if_synced(&mut self, name: &str) {
        if self.guide.is_some() {
            self.unreadable.push(UnreadableEntry::new(name));
        }
    }

    /// Starts reading an entry of the current directory, or the top-level path.
    fn begin(&mut self, entry: WalkEntry, batch: &mut IngestBatch) {
        let name = if self.frames.is_empty() { String::new() } else { entry.listed.raw.to_string_lossy().into_owned() };
        if self.repository.as_ref().is_some_and(|of| is_temporary_in_repository(&self.path(&name)[of.depth..])) {
            return;
        }
        match self.try_to_begin(&entry, &name, batch) {
            Ok(()) => {}
            // A name that is not UTF-8 cannot exist in the previous version, so there is nothing to fall back to.
            Err(why) if why.kind() == io::ErrorKind::InvalidFilename && entry.listed.raw.to_str().is_none() => {
                self.failures.add(&self.display_path(&name), why, SkipCause::Other);
            }
            Err(why) => self.record_error(UnreadableEntry::new(&name), &why),
        }
    }

    fn try_to_begin(&mut self, entry: &WalkEntry, name: &str, batch: &mut IngestBatch) -> io::Result<()> {
        let verdict = match self.directory()? {
            Some(directory) => self.scanner(directory).look_at(&entry.listed)?,
            None => EntryVerdict::Read(self.check_top(&entry.listed)?),
        };
        match verdict {
            EntryVerdict::Read(FileKind::Directory) => self.enter(entry, name, batch)?,
            EntryVerdict::Read(FileKind::Symlink) => self.read_link(&entry.listed.raw, name, batch)?,
            EntryVerdict::Read(_) => self.begin_file(entry, name, batch)?,
            EntryVerdict::Placeholder | EntryVerdict::CloudStub => self.skip_placeholder(name)?,
            EntryVerdict::Excluded(_) => {
                self.stats.excluded += 1;
                self.keep_if_synced(name);
            }
            EntryVerdict::Special(kind) => {
                self.stats.count_special(kind);
                // Moving a folder may leave a junction in its place, so the saved version is kept.
                if kind == FileKind::Junction {
                    self.keep_if_synced(name);
                }
            }
            EntryVerdict::StoreMount => self.stats.store_mount = true,
            EntryVerdict::DataDirectory => self.stats.own_data = true,
            EntryVerdict::Records => {}
        }
        Ok(())
    }

    /// Returns the file type of the top-level path, or fails if it cannot be added. That path is never excluded,
    /// because the user asked for it explicitly.
    fn check_top(&mut self, top: &ListedName) -> io::Result<FileKind> {
        let kind = top.kind.ok_or_else(|| failure(CHANGED))?;
        // The file name becomes the publication's label, so it must be UTF-8.
        if Path::new(&top.raw).file_name().is_some_and(|name| name.to_str().is_none()) {
            if kind != FileKind::Directory {
                return Err(failure(NOT_UTF8));
            }
            // A directory is still read, to find further failures.
            self.record_failure("", NOT_UTF8);
        }
        match kind {
            FileKind::File | FileKind::Directory | FileKind::Symlink => Ok(kind),
            FileKind::Pipe => Err(failure("it is a named pipe; add its content through standard input")),
            FileKind::Socket => Err(failure("it is a socket, which has no content")),
            FileKind::Device => Err(failure("it is a device; add its content through standard input")),
            FileKind::Junction => Err(failure("it is a junction or link; add its target instead")),
        }
    }

    /// Returns the current directory, or `None` before the top-level directory is entered. The current directory is
    /// always open; only its ancestors are ever closed.
    fn directory(&self) -> io::Result<Option<&Dir>> {
        self.frames.last().map(|frame| frame.directory.as_ref().ok_or_else(|| failure(CHANGED))).transpose()
    }

    fn status_of(&self, raw: &OsStr) -> io::Result<FileStatus> {
        match self.directory()? {
            Some(directory) => directory.status_of(raw),
            None if self.options.no_dereference => platform::link_status(raw.as_ref()),
            None => platform::status(raw.as_ref()),
        }
    }

    /// Passes the chunks after `from` to the scan cache. If `link` is given, the current entry is complete.
    fn collect(&mut self, batch: &mut IngestBatch, from: BatchPosition, link: Option<DagLink>) {
        if let Some(scan) = &mut self.scan {
            scan.collect(batch, from);
            link.into_iter().for_each(|link| scan.finish(link));
        }
        // A repository's chunks are kept or dropped as a whole, so the markers of its individual files are removed.
        if let Some(repository) = &mut self.repository {
            repository.is_spoiled |= batch.marks.drain(from.marks..).any(|(_, mark)| mark == IngestMarker::Drop);
        }
    }

    /// Records the chunks that `make` emits under `name`, so that they are not sent again while they stay the same.
    fn emit<E>(
        &mut self,
        (name, kind): (&str, FileKind),
        batch: &mut IngestBatch,
        make: impl FnOnce(&mut IngestBatch) -> Result<DagLink, E>,
    ) -> Result<DagLink, E> {
        self.scan.iter_mut().for_each(|scan| scan.begin(name, kind));
        let from = batch.position();
        let made = make(batch);
        self.collect(batch, from, made.as_ref().ok().copied());
        made
    }

    /// Adds a finished entry to its parent directory, or makes it the root.
    fn finish_entry(&mut self, name: String, link: DagLink, kind: ContentKind, attributes: Option<ChildLink>) {
        let Some(frame) = self.frames.last_mut() else {
            self.root = Some((link, kind, attributes.map(|link| link.cid)));
            return;
        };
        match frame.builder.add_entry(name.clone(), link) {
            Ok(()) => frame.attributes.extend(attributes.map(|link| (dag::attribute_name(&name).into_owned(), link))),
            Err(why) => self.record_failure(&name, why),
        }
    }

    fn metadata(&self, name: &str, status: &FileStatus) -> FileMetadata {
        if !self.options.preserve {
            return FileMetadata::default();
        }
        // A symbolic link's own mode is not stored, because it has no effect and differs between systems.
        let has_mode = platform::HAS_MODES && status.kind != FileKind::Symlink;
        let mode = self.inherited_mode(name, status).unwrap_or(status.mode);
        FileMetadata { mode: has_mode.then_some(mode), mtime: Some(status.modified) }
    }
}
