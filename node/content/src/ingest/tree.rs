//! Reads a file or tree incrementally. Each step blocks and produces a bounded batch of chunks.
//!
//! The walk has an explicit stack and opens entries relative to their directory without following symbolic links. It is
//! therefore safe against deep trees, loops and directories that are swapped for links. At most [`OPEN_DIRECTORIES`] +
//! 3 files are open: deeper directories are closed and reopened as `..` of their child.

use std::{
    ffi::{CString, OsStr},
    fs::File,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Component, Path, PathBuf},
    sync::Arc,
    vec,
};

use p2p_protocol::{
    catalogue::ContentKind,
    chunker::Chunker,
    dag::{self, DagLink, DagProfile, DirectoryBuilder, FileMetadata},
};
use rustix::{
    fs::{AtFlags, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::{
    AddError, BatchPosition, IngestBatch, ReadOptions, ReaderOutcome, Result, SCRATCH,
    chunk_set::IngestMarker,
    file_system::{errno_text, identity, is_mount_point, list, mtime, permissions, read_patterns},
    open_file::{FileReadStep, InodeId, OpenFile},
    patterns::{ExcludePatterns, PATTERN_FILE},
    read_failures::ReadFailures,
    scan::{ScanOptions, TreeScan},
    stage::WalkGuide,
    walk_stats::WalkStats,
};
use crate::scan_record::{GUEST_SCANS, MARKER};

/// Ancestor directories kept open; far below the usual limit of 1024 files per process.
const OPEN_DIRECTORIES: usize = 64;
/// Maximum directory depth, because each level holds its entries in memory. A deeper tree indicates a mount loop.
const MAX_DEPTH: usize = 16 * 1024;

/// Size from which a file that is added on its own gets a scan record. A smaller one is read as fast as a record.
const MIN_RECORDED_BYTES: u64 = 1 << 20;
/// File names per step of a dry run.
const DRY_RUN_BATCH: usize = 1024;

/// A tree walk. Call [`read`](Self::read) until [`done`](Self::done).
#[derive(Debug)]
pub(super) struct TreeReader {
    chunker: Chunker,
    options: ReadOptions,
    profile: DagProfile,
    /// The path as the user wrote it.
    shown: String,
    own_data: Option<InodeId>,
    /// The top-level path, until the walk starts.
    start: Option<(CString, FileType)>,
    /// Canonical form of the top-level path.
    top: PathBuf,
    frames: Vec<ReadFrame>,
    file: Option<OpenFile>,
    patterns: ExcludePatterns,
    stats: WalkStats,
    failures: ReadFailures,
    /// Unreadable entries of the current directory, to be looked up in the previous version.
    unreadable: Vec<UnreadableEntry>,
    /// File names that a dry run has found but not yet reported.
    names: Vec<String>,
    root: Option<(DagLink, ContentKind)>,
    pub(super) scan: Option<TreeScan>,
    pub(super) guide: Option<Arc<dyn WalkGuide>>,
    /// A directory to enter next against the guide's advice, because the previous version lacks it.
    forced: Option<(CString, String)>,
}

/// An entry that is taken from the previous version.
#[derive(Debug)]
struct UnreadableEntry {
    name: String,
    /// `None` if that is no failure.
    why: Option<String>,
    /// Its name on disk, if it is a directory to be read in case there is no previous version.
    otherwise: Option<CString>,
}

/// A directory that is being read.
#[derive(Debug)]
struct ReadFrame {
    name: String,
    /// `None` while closed to save descriptors for deeper directories.
    directory: Option<OwnedFd>,
    identity: InodeId,
    entries: vec::IntoIter<(CString, FileType)>,
    builder: DirectoryBuilder,
}

impl TreeReader {
    /// Starts a walk of `path`, which messages call `shown`. Refuses a path inside the data directory `own_data`.
    pub(super) fn open(path: &Path, shown: &str, options: ReadOptions, own_data: Option<&Path>) -> Result<Self> {
        let failed = |why: String| AddError::Failed { shown: shown.to_owned(), why };
        let chunker = Chunker::new(options.chunker)
            .map_err(|why| AddError::BadChunker { shown: shown.to_owned(), why: why.to_string() })?;
        if let Some(data) = own_data
            && let (Ok(data), Ok(path)) = (data.canonicalize(), path.canonicalize())
            && path.starts_with(&data)
            // Uploads are staged in the scratch directory, so it is allowed.
            && !path.starts_with(data.join(SCRATCH))
        {
            return Err(AddError::InsideDataDir(shown.to_owned()));
        }
        // A top-level symbolic link is followed by default.
        let stat_result = if options.no_dereference { rustix::fs::lstat(path) } else { rustix::fs::stat(path) };
        let stat = stat_result.map_err(|why| match (why, rustix::fs::readlink(path, Vec::new())) {
            (Errno::NOENT, Ok(target)) => {
                AddError::DeadLink { shown: shown.to_owned(), target: target.to_string_lossy().into_owned() }
            }
            (Errno::NOENT, _) => AddError::NoSuchPath(shown.to_owned()),
            (why, _) => failed(errno_text(why)),
        })?;
        let patterns = ExcludePatterns::new(&options.exclude)
            .map_err(|why| AddError::BadPattern { shown: shown.to_owned(), why })?;
        let name =
            CString::new(path.as_os_str().as_bytes()).map_err(|_| failed("the path contains a NUL byte".to_owned()))?;
        Ok(Self {
            chunker,
            profile: options.profile(),
            options,
            shown: shown.to_owned(),
            own_data: own_data.and_then(|data| rustix::fs::stat(data).ok()).map(|stat| identity(&stat)),
            start: Some((name, FileType::from_raw_mode(stat.st_mode))),
            top: path.canonicalize().unwrap_or_else(|_| path.to_owned()),
            frames: Vec::new(),
            file: None,
            patterns,
            stats: WalkStats::default(),
            failures: ReadFailures::default(),
            unreadable: Vec::new(),
            names: Vec::new(),
            root: None,
            scan: None,
            guide: None,
            forced: None,
        })
    }

    /// Makes the walk skip the files that its scan record shows to be unchanged.
    pub(super) fn with_scan(mut self, scan: Option<&ScanOptions>) -> Self {
        let is_large = self.top.metadata().is_ok_and(|top| top.is_dir() || top.len() >= MIN_RECORDED_BYTES);
        self.scan = scan.filter(|_| is_large).and_then(|scan| TreeScan::open(scan, &self.top, &self.options));
        self
    }

    /// Whether everything was read.
    pub(super) fn done(&self) -> bool {
        self.start.is_none() && self.frames.is_empty() && self.file.is_none() && self.unreadable.is_empty()
    }

    /// Returns the result once the walk is [`done`](Self::done).
    pub(super) fn outcome(self) -> Result<ReaderOutcome> {
        let whole = self.failures.is_empty();
        match self.root {
            Some((link, kind)) if whole || self.options.keep_going => Ok(ReaderOutcome {
                link,
                kind,
                skipped: self.failures.into_skipped(),
                notes: self.stats.notes(),
                files: self.stats.files,
                scan: self.scan,
            }),
            root if !whole => Err(AddError::Unreadable(self.failures.with_context(self.shown, root.is_some()))),
            _ => Err(AddError::Failed { shown: self.shown, why: "it was not read to its end".to_owned() }),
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
    pub(super) fn supply(&mut self, previous: Option<(DagLink, ContentKind)>, batch: &mut IngestBatch) {
        let Some(UnreadableEntry { name, why, otherwise }) = self.unreadable.pop() else { return };
        if let (None, Some(raw)) = (previous, otherwise) {
            self.forced = Some((raw, name));
            return;
        }
        if let Some(why) = why {
            let kept = if previous.is_some() { "; its previous version is kept" } else { "" };
            self.failures.add(&self.display_path(&name), why + kept);
        }
        if let Some((link, kind)) = previous {
            self.scan.iter_mut().for_each(|scan| scan.keep(&name));
            batch.mark(IngestMarker::Previous(link.cid));
            self.finish_entry(name, link, kind);
        }
    }

    /// Returns the file names that a dry run has found since the last call.
    pub(super) fn take_names(&mut self) -> Vec<String> {
        std::mem::take(&mut self.names)
    }

    /// Returns the counts of entries visited and left out so far.
    pub(super) fn stats(&self) -> &WalkStats {
        &self.stats
    }

    /// Returns the path of the current file, for progress output.
    pub(super) fn current(&self) -> Option<String> {
        self.file.as_ref().map(|file| self.display_path(&file.name))
    }

    /// Returns the total content size if a single file is being added.
    pub(super) fn total_bytes(&self) -> Option<u64> {
        self.file.as_ref().filter(|_| self.frames.is_empty()).map(OpenFile::size)
    }

    /// Reads until `batch` is full, an entry is [unreadable](Self::next_unreadable) or the walk ends. After a fatal
    /// failure, chunks are discarded and the walk continues only to find further failures.
    pub(super) fn read(&mut self, batch: &mut IngestBatch) {
        while !self.done()
            && self.unreadable.is_empty()
            && self.names.len() < DRY_RUN_BATCH
            && !batch.is_full(self.file.as_ref().map_or((0, 0), OpenFile::pending))
        {
            if self.has_failed() {
                batch.discard();
            }
            if let Some((name, kind)) = self.start.take() {
                self.begin(name, kind, batch);
            } else if let Some((raw, name)) = self.forced.take() {
                self.enter(&raw, name.clone(), true).unwrap_or_else(|why| self.record_failure(&name, why));
            } else if self.file.is_some() {
                self.read_file(batch);
            } else {
                self.next_entry(batch);
            }
        }
        if let Some(file) = &mut self.file {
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
        let below = self.frames.iter().skip(1).map(|frame| frame.name.as_str()).chain([name]);
        below.filter(|name| !name.is_empty()).collect()
    }

    fn record_failure(&mut self, name: &str, why: impl std::fmt::Display) {
        if self.options.keep_going && !self.frames.is_empty() && dag::check_name(name.as_bytes()).is_ok() {
            return self.take_previous(name.to_owned(), Some(why.to_string()), None);
        }
        let display_path = self.display_path(name);
        self.failures.add(&display_path, why);
    }

    fn take_previous(&mut self, name: String, why: Option<String>, otherwise: Option<&CString>) {
        self.unreadable.push(UnreadableEntry { name, why, otherwise: otherwise.cloned() });
    }

    fn next_entry(&mut self, batch: &mut IngestBatch) {
        let Some(frame) = self.frames.last_mut() else { return };
        match frame.entries.next() {
            Some((name, kind)) => self.begin(name, kind, batch),
            None => self.leave(batch),
        }
    }

    /// Starts reading an entry of the current directory, or the top-level path.
    fn begin(&mut self, raw: CString, kind: FileType, batch: &mut IngestBatch) {
        let is_top = self.frames.is_empty();
        let name = if is_top {
            // The file name becomes the publication's label, so it must be UTF-8.
            if Path::new(OsStr::from_bytes(raw.to_bytes())).file_name().is_some_and(|name| name.to_str().is_none()) {
                self.record_failure("", NOT_UTF8);
                // A directory is still read, to find further failures.
                if kind != FileType::Directory {
                    return;
                }
            }
            String::new()
        } else {
            raw.to_string_lossy().into_owned()
        };
        if !is_top
            && kind != FileType::Unknown
            && self.patterns.is_excluded(&self.path(&name), kind == FileType::Directory)
        {
            self.stats.excluded += 1;
            if self.guide.is_some() {
                self.take_previous(name, None, None);
            }
            return;
        }
        let started = match kind {
            FileType::RegularFile | FileType::Directory | FileType::Symlink if !is_top && raw.to_str().is_err() => {
                return self.failures.add(&self.display_path(&name), NOT_UTF8);
            }
            FileType::RegularFile => self.begin_file(&raw, name.clone(), batch),
            FileType::Directory if !is_top && self.guide.as_ref().is_some_and(|of| of.skips(&self.path(&name))) => {
                return self.take_previous(name, None, Some(&raw));
            }
            FileType::Directory => self.enter(&raw, name.clone(), false),
            FileType::Symlink => self.read_link(&raw, name.clone(), batch),
            FileType::Fifo if is_top => Err("it is a named pipe; add its content through standard input".into()),
            FileType::Socket if is_top => Err("it is a socket, which has no content".into()),
            FileType::CharacterDevice | FileType::BlockDevice if is_top => {
                Err("it is a device; add its content through standard input".into())
            }
            FileType::Fifo | FileType::Socket | FileType::CharacterDevice | FileType::BlockDevice => {
                self.stats.count_special(kind);
                return;
            }
            FileType::Unknown => {
                match self.at(|directory| rustix::fs::statat(directory, &*raw, AtFlags::SYMLINK_NOFOLLOW)) {
                    Ok(stat) => match FileType::from_raw_mode(stat.st_mode) {
                        FileType::Unknown => Err("its file type is not supported".into()),
                        known => return self.begin(raw, known, batch),
                    },
                    Err(_) if self.patterns.is_excluded(&self.path(&name), true) => Ok(()),
                    Err(why) => Err(errno_text(why)),
                }
            }
        };
        if let Err(why) = started {
            self.record_failure(&name, why);
        }
    }

    /// Calls `act` with the descriptor of the directory being read, or of the working directory for the top-level path.
    fn at<T>(&self, act: impl FnOnce(rustix::fd::BorrowedFd<'_>) -> rustix::io::Result<T>) -> rustix::io::Result<T> {
        match self.frames.last() {
            None => act(rustix::fs::CWD),
            // The current directory is always open; only ancestors are closed.
            Some(frame) => frame.directory.as_ref().map_or(Err(Errno::BADF), |directory| act(directory.as_fd())),
        }
    }

    fn open_at(&self, name: &CString, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        // The top-level path was already checked and may be a link that must be followed.
        let follow = if self.frames.is_empty() { OFlags::empty() } else { OFlags::NOFOLLOW };
        self.at(|directory| rustix::fs::openat(directory, &**name, flags | follow | OFlags::CLOEXEC, Mode::empty()))
    }

    fn begin_file(&mut self, raw: &CString, name: String, batch: &mut IngestBatch) -> Result<(), String> {
        let stat = || match self.frames.last() {
            None => rustix::fs::stat(&**raw).ok(),
            Some(frame) => rustix::fs::statat(frame.directory.as_ref()?, &**raw, AtFlags::SYMLINK_NOFOLLOW).ok(),
        };
        if let Some(link) = self.scan.as_mut().and_then(|scan| scan.reuse(&name, stat, batch)) {
            self.stats.files += 1;
            self.finish_entry(name, link, ContentKind::File);
            return Ok(());
        }
        // `NONBLOCK` avoids a hang if the file was replaced by a pipe since it was listed.
        let file = self.open_at(raw, OFlags::RDONLY | OFlags::NONBLOCK).map_err(errno_text)?;
        let stat = rustix::fs::fstat(&file).map_err(errno_text)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(CHANGED.into());
        }
        self.stats.files += 1;
        if self.guide.as_ref().is_some_and(|guide| guide.postpones(&self.path(&name), &stat)) {
            self.take_previous(name, None, None);
            return Ok(());
        }
        if self.options.dry_run {
            self.stats.bytes += u64::try_from(stat.st_size).unwrap_or(0);
            let display_path = self.display_path(&name);
            self.names.push(display_path);
            return Ok(());
        }
        if let Some(scan) = &mut self.scan {
            scan.begin(&name, Some(&stat));
        }
        self.file =
            Some(OpenFile::new(name, File::from(file), &stat, self.metadata(&stat, true), self.profile.clone()));
        Ok(())
    }

    fn read_file(&mut self, batch: &mut IngestBatch) {
        let Some(mut open) = self.file.take() else { return };
        let from = batch.position();
        let step = open.step(&mut self.chunker, batch);
        self.collect(batch, from, if let FileReadStep::Done(link) = step { Some(link) } else { None });
        match step {
            FileReadStep::More => self.file = Some(open),
            FileReadStep::Done(link) => self.finish_entry(open.name, link, ContentKind::File),
            FileReadStep::Failed(why) => self.record_failure(&open.name, why),
        }
    }

    /// Passes the chunks after `from` to the scan record. With `link`, they complete the current entry.
    fn collect(&mut self, batch: &mut IngestBatch, from: BatchPosition, link: Option<DagLink>) {
        let Some(scan) = &mut self.scan else { return };
        scan.collect(batch, from);
        if let Some(link) = link {
            scan.finish(link);
        }
    }

    fn read_link(&mut self, raw: &CString, name: String, batch: &mut IngestBatch) -> Result<(), String> {
        let target = self.at(|directory| rustix::fs::readlinkat(directory, &**raw, Vec::new())).map_err(errno_text)?;
        self.stats.external_links += u64::from(self.points_outside(target.as_bytes()));
        let metadata = if self.options.preserve {
            let stat = self.at(|directory| rustix::fs::statat(directory, &**raw, AtFlags::SYMLINK_NOFOLLOW));
            self.metadata(&stat.map_err(errno_text)?, false)
        } else {
            FileMetadata::default()
        };
        let (chunk, link) =
            dag::symlink_with_profile(target.as_bytes(), metadata, &self.profile).map_err(|why| why.to_string())?;
        if let Some(scan) = &mut self.scan {
            scan.begin(&name, None);
        }
        let from = batch.position();
        batch.push(chunk);
        self.collect(batch, from, Some(link));
        self.finish_entry(name, link, ContentKind::Symlink);
        Ok(())
    }

    /// Returns whether a link in the current directory points outside the tree, judging by its target text alone.
    fn points_outside(&self, target: &[u8]) -> bool {
        let target = Path::new(OsStr::from_bytes(target));
        if target.is_absolute() {
            let climbs = target.components().any(|part| part == Component::ParentDir);
            return !self.frames.is_empty() && (climbs || !target.starts_with(&self.top));
        }
        let Some(mut depth) = self.frames.len().checked_sub(1) else { return false };
        for part in target.components() {
            match part {
                Component::ParentDir if depth == 0 => return true,
                Component::ParentDir => depth -= 1,
                Component::Normal(_) => depth += 1,
                _ => {}
            }
        }
        false
    }

    fn enter(&mut self, raw: &CString, name: String, is_new: bool) -> Result<(), String> {
        // The data directory of another user's node, or a mount point, is left out even if it cannot be opened.
        let directory = self.open_at(raw, OFlags::RDONLY | OFlags::DIRECTORY);
        let stat = match &directory {
            Ok(directory) => rustix::fs::fstat(directory),
            Err(_) => self.at(|parent| rustix::fs::statat(parent, &**raw, AtFlags::SYMLINK_NOFOLLOW)),
        };
        let stat = stat.map_err(errno_text)?;
        let identity = identity(&stat);
        if self.own_data == Some(identity) {
            self.stats.own_data = true;
            return Ok(());
        }
        if self.frames.len() >= MAX_DEPTH || self.frames.iter().any(|frame| frame.identity == identity) {
            return Err("it contains itself, or is nested too deep; the file system may be damaged".into());
        }
        // A mount point is added as an empty directory.
        let mounted = self.options.one_file_system
            && self.frames.first().is_some_and(|top| top.identity.device != identity.device);
        self.stats.mounts += u64::from(mounted);
        let directory = match directory {
            Err(_) if mounted => return Ok(()),
            directory => directory.map_err(errno_text)?,
        };
        if let Some(guide) = &self.guide
            && let Err(why) = guide.enter(&self.path(&name), is_mount_point(&directory, identity)?, is_new)
        {
            if self.frames.is_empty() {
                return Err(why);
            }
            self.take_previous(name, Some(why), Some(raw));
            return Ok(());
        }
        let entries = if mounted { Vec::new() } else { list(&directory).map_err(errno_text)? };
        if entries.len() > dag::MAX_ENTRIES {
            return Err(format!("it has {} entries, and a directory has at most {}", entries.len(), dag::MAX_ENTRIES));
        }
        let has = |file: &str| entries.iter().any(|(name, _)| name.to_bytes() == file.as_bytes());
        // Scan records change with every add, so a home directory with them would never be unchanged.
        if name == GUEST_SCANS && has(MARKER) {
            return Ok(());
        }
        if has(PATTERN_FILE) {
            let read = read_patterns(&directory).and_then(|text| self.patterns.enter(self.frames.len(), &text));
            // Without its patterns, the directory could expose files that must not leave this machine.
            read.map_err(|why| format!("{PATTERN_FILE} in it cannot be used: {why}"))?;
        }
        self.stats.directories += 1;
        let builder = DirectoryBuilder::with_profile(self.metadata(&stat, true), self.profile.clone());
        if self.frames.len() >= OPEN_DIRECTORIES
            && let Some(parent) = self.frames.last_mut()
        {
            parent.directory = None;
        }
        if let Some(scan) = &mut self.scan {
            scan.enter(&name);
        }
        let entries = entries.into_iter();
        self.frames.push(ReadFrame { name, directory: Some(directory), identity, entries, builder });
        Ok(())
    }

    /// Finishes the current directory and returns to its parent.
    fn leave(&mut self, batch: &mut IngestBatch) {
        let Some(frame) = self.frames.pop() else { return };
        self.patterns.leave(self.frames.len());
        if let Err(why) = self.reopen(&frame) {
            // The parent's remaining entries can no longer be read.
            let left = self.frames.last_mut().map(|parent| std::mem::take(&mut parent.entries));
            for (name, _) in left.into_iter().flatten() {
                self.record_failure(&name.to_string_lossy(), &why);
            }
            self.failures.add(&self.display_path(""), why);
        }
        if let Some(scan) = &mut self.scan {
            scan.leave();
            scan.begin(&frame.name, None);
        }
        let from = batch.position();
        let built = frame.builder.finish(&mut |chunk| batch.push(chunk));
        self.collect(batch, from, built.as_ref().ok().copied());
        match built {
            Ok(link) => self.finish_entry(frame.name, link, ContentKind::Directory),
            Err(why) => self.record_failure(&frame.name, why),
        }
    }

    /// Reopens the parent of `frame` if it was closed.
    fn reopen(&mut self, frame: &ReadFrame) -> Result<(), String> {
        let (Some(parent), Some(below)) = (self.frames.last_mut(), &frame.directory) else { return Ok(()) };
        if parent.directory.is_none() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let directory = rustix::fs::openat(below, "..", flags, Mode::empty()).map_err(errno_text)?;
            parent.directory = Some(directory);
            let directory = parent.directory.as_ref().map(rustix::fs::fstat);
            if !directory.is_some_and(|stat| stat.is_ok_and(|stat| identity(&stat) == parent.identity)) {
                return Err(CHANGED.into());
            }
        }
        Ok(())
    }

    /// Adds a finished entry to its parent directory, or makes it the root.
    fn finish_entry(&mut self, name: String, link: DagLink, kind: ContentKind) {
        let Some(frame) = self.frames.last_mut() else {
            self.root = Some((link, kind));
            return;
        };
        if let Err(why) = frame.builder.add_entry(name.clone(), link) {
            self.record_failure(&name, why);
        }
    }

    fn metadata(&self, stat: &Stat, mode: bool) -> FileMetadata {
        if !self.options.preserve {
            return FileMetadata::default();
        }
        // A symbolic link's own mode means nothing and differs between systems.
        let mode = mode.then_some(permissions(stat));
        FileMetadata { mode, mtime: Some(mtime(stat)) }
    }
}

const CHANGED: &str = "it changed while it was read";
const NOT_UTF8: &str = "its name is not UTF-8; rename it";
