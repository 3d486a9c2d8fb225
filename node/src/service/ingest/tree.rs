//! Reading a file or a tree, bit by bit: each step blocks and gives a bounded batch of chunks.
//!
//! The walk keeps its own stack and opens everything relative to its directory without following symbolic links, so
//! that neither a deep tree nor a loop nor a directory that is swapped for a link while it is read can lead it astray.
//! At most [`OPEN_DIRECTORIES`] + 3 files are open: deeper directories are closed and reopened as `..` of their child.

use std::{
    ffi::{CString, OsStr},
    fs::File,
    io::Read as _,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Component, Path, PathBuf},
    vec,
};

use p2p_protocol::{
    catalogue::Kind,
    chunker::Chunker,
    dag::{self, DirectoryBuilder, Link, Metadata, Profile},
};
use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::{
    AddError, Batch, Outcome, ReadOptions, Result, SCRATCH,
    faults::Faults,
    left_out::LeftOut,
    listed::Mark,
    open_file::{Identity, OpenFile, Stamp, Step},
    patterns::{PATTERN_FILE, Patterns},
};
use crate::{plain_text, service::reason::reason};

/// Directories that stay open while what is below them is read: far under the 1024 files of a process.
const OPEN_DIRECTORIES: usize = 64;
/// The most directories below each other. Beyond it the file system is broken (a loop of mounts); each level holds its
/// entries in memory.
const MAX_DEPTH: usize = 16 * 1024;

/// The longest file of patterns.
const MAX_PATTERN_BYTES: u64 = 1 << 20;
/// Names that a dry run gives at a time.
const NAMES_AT_ONCE: usize = 1024;

/// The walk: [`read`](Self::read) until [`done`](Self::done).
#[derive(Debug)]
pub(super) struct TreeReader {
    chunker: Chunker,
    options: ReadOptions,
    profile: Profile,
    /// The path as the user wrote it.
    shown: String,
    own_data: Option<Identity>,
    /// What the user named, until it is begun.
    start: Option<(CString, FileType)>,
    /// Where it really is.
    top: PathBuf,
    frames: Vec<Frame>,
    file: Option<OpenFile>,
    patterns: Patterns,
    left_out: LeftOut,
    faults: Faults,
    /// Entries of the directory that is read now which cannot be read: the version before may have them.
    unread: Vec<Unread>,
    /// Of a dry run: what would be added and was not told yet.
    names: Vec<String>,
    root: Option<(Link, Kind)>,
}

/// An entry that cannot be read.
#[derive(Debug)]
struct Unread {
    name: String,
    why: String,
}

/// A directory that is being read.
#[derive(Debug)]
struct Frame {
    name: String,
    /// `None` while it is closed for the sake of those below.
    directory: Option<OwnedFd>,
    identity: Identity,
    entries: vec::IntoIter<(CString, FileType)>,
    builder: DirectoryBuilder,
}

impl TreeReader {
    /// Begins with `path`, shown to people as `shown`. `own_data` is the node's data directory, which is refused.
    pub(super) fn open(path: &Path, shown: &str, options: ReadOptions, own_data: Option<&Path>) -> Result<Self> {
        let failed = |why: String| AddError::Failed { shown: shown.to_owned(), why };
        let chunker = Chunker::new(options.chunker)
            .map_err(|why| AddError::BadChunker { shown: shown.to_owned(), why: why.to_string() })?;
        if let Some(data) = own_data
            && let (Ok(data), Ok(path)) = (data.canonicalize(), path.canonicalize())
            && path.starts_with(&data)
            // What is put there is to be added.
            && !path.starts_with(data.join(SCRATCH))
        {
            return Err(AddError::OwnData(shown.to_owned()));
        }
        // What the user names is added itself, also where a symbolic link leads to it.
        let look = if options.selection.no_dereference { rustix::fs::lstat(path) } else { rustix::fs::stat(path) };
        let stat = look.map_err(|why| match (why, rustix::fs::readlink(path, Vec::new())) {
            (Errno::NOENT, Ok(target)) => {
                AddError::DeadLink { shown: shown.to_owned(), target: target.to_string_lossy().into_owned() }
            }
            (Errno::NOENT, _) => AddError::NoSuchPath(shown.to_owned()),
            (why, _) => failed(words(why)),
        })?;
        let patterns = Patterns::new(&options.selection.exclude)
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
            left_out: LeftOut::default(),
            faults: Faults::default(),
            unread: Vec::new(),
            names: Vec::new(),
            root: None,
        })
    }

    /// Whether everything was read.
    pub(super) fn done(&self) -> bool {
        self.start.is_none() && self.frames.is_empty() && self.file.is_none() && self.unread.is_empty()
    }

    /// What came of it, once it is [`done`](Self::done).
    pub(super) fn outcome(self) -> Result<Outcome> {
        let whole = self.faults.is_empty();
        match self.root {
            Some((link, kind)) if whole || self.options.selection.keep_going => {
                Ok(Outcome { link, kind, skipped: self.faults.into_skipped(), notes: self.left_out.notes() })
            }
            root if !whole => Err(AddError::Faults(self.faults.of(self.shown, root.is_some()))),
            _ => Err(AddError::Failed { shown: self.shown, why: "it was not read to its end".to_owned() }),
        }
    }

    /// An entry that cannot be read, by its names from the top of the tree on: whether the version before had it is to be
    /// [supplied](Self::supply) before the rest is read.
    pub(super) fn unread(&self) -> Option<Vec<String>> {
        let last = self.unread.last()?;
        Some(self.path(&last.name).into_iter().map(str::to_owned).collect())
    }

    /// Takes what the version before had in the place of the [unread](Self::unread) entry, which then stays.
    pub(super) fn supply(&mut self, earlier: Option<(Link, Kind)>, batch: &mut Batch) {
        let Some(Unread { name, why }) = self.unread.pop() else { return };
        let place = self.place(&name);
        match earlier {
            None => self.faults.add(&place, why),
            Some((link, kind)) => {
                self.faults.add(&place, format!("{why}; it stays as the version before has it"));
                batch.mark(Mark::Earlier(link.cid));
                self.give(name, link, kind);
            }
        }
    }

    /// Of a dry run: what would be added, as far as it is known and was not taken yet.
    pub(super) fn take_names(&mut self) -> Vec<String> {
        std::mem::take(&mut self.names)
    }

    /// What was read and left out so far.
    pub(super) fn left_out(&self) -> &LeftOut {
        &self.left_out
    }

    /// What is being read now, for people.
    pub(super) fn current(&self) -> Option<String> {
        self.file.as_ref().map(|file| self.place(&file.name))
    }

    /// Content bytes in all, where that is known before they are read.
    pub(super) fn total_bytes(&self) -> Option<u64> {
        self.file.as_ref().filter(|_| self.frames.is_empty()).map(OpenFile::size)
    }

    /// Reads until `batch` is full, an entry is [unread](Self::unread) or there is nothing more. After the first fault that
    /// keeps the tree from being added, chunks are no longer given out: the rest is read only to find what else is wrong.
    pub(super) fn read(&mut self, batch: &mut Batch) {
        while !self.done()
            && self.unread.is_empty()
            && self.names.len() < NAMES_AT_ONCE
            && !batch.is_full(self.file.as_ref().map_or((0, 0), OpenFile::waiting))
        {
            if self.is_lost() {
                batch.discard();
            }
            if let Some((name, kind)) = self.start.take() {
                self.begin(name, kind, batch);
            } else if self.file.is_some() {
                self.read_file(batch);
            } else {
                self.next_entry(batch);
            }
        }
        if let Some(file) = &mut self.file {
            file.settle(batch);
        }
        if self.is_lost() {
            batch.discard();
        }
    }

    /// Whether nothing will come of it.
    fn is_lost(&self) -> bool {
        !self.faults.is_empty() && !self.options.selection.keep_going
    }

    /// The path of `name` in the directory that is read now, as the user would write it.
    fn place(&self, name: &str) -> String {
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

    /// The names that lead from the top of the tree to `name` in the directory that is read now.
    fn path<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let below = self.frames.iter().skip(1).map(|frame| frame.name.as_str()).chain([name]);
        below.filter(|name| !name.is_empty()).collect()
    }

    fn fault(&mut self, name: &str, why: impl std::fmt::Display) {
        if self.options.selection.keep_going && !self.frames.is_empty() && dag::check_name(name.as_bytes()).is_ok() {
            return self.unread.push(Unread { name: name.to_owned(), why: why.to_string() });
        }
        let place = self.place(name);
        self.faults.add(&place, why);
    }

    fn next_entry(&mut self, batch: &mut Batch) {
        let Some(frame) = self.frames.last_mut() else { return };
        match frame.entries.next() {
            Some((name, kind)) => self.begin(name, kind, batch),
            None => self.leave(batch),
        }
    }

    /// Begins an entry of the directory that is read now, or what the user named.
    fn begin(&mut self, raw: CString, kind: FileType, batch: &mut Batch) {
        let named = self.frames.is_empty();
        let name = if named {
            // What its publication calls it.
            if Path::new(OsStr::from_bytes(raw.to_bytes())).file_name().is_some_and(|name| name.to_str().is_none()) {
                self.fault("", NOT_UTF8);
                // A directory is read all the same, for what else is wrong.
                if kind != FileType::Directory {
                    return;
                }
            }
            String::new()
        } else {
            raw.to_string_lossy().into_owned()
        };
        if !named
            && kind != FileType::Unknown
            && self.patterns.leave_out(&self.path(&name), kind == FileType::Directory)
        {
            self.left_out.excluded += 1;
            return;
        }
        let begun = match kind {
            FileType::RegularFile | FileType::Directory | FileType::Symlink if !named && raw.to_str().is_err() => {
                return self.faults.add(&self.place(&name), NOT_UTF8);
            }
            FileType::RegularFile => self.begin_file(&raw, name.clone()),
            FileType::Directory => self.enter(&raw, name.clone()),
            FileType::Symlink => self.link(&raw, name.clone(), batch),
            FileType::Fifo if named => {
                Err("it is a named pipe; add what comes out of it by way of standard input".into())
            }
            FileType::Socket if named => Err("it is a socket, which holds nothing".into()),
            FileType::CharacterDevice | FileType::BlockDevice if named => {
                Err("it is a device; add what it holds by way of standard input".into())
            }
            FileType::Fifo | FileType::Socket | FileType::CharacterDevice | FileType::BlockDevice => {
                self.left_out.special(kind);
                return;
            }
            FileType::Unknown => {
                match self.at(|directory| rustix::fs::statat(directory, &*raw, AtFlags::SYMLINK_NOFOLLOW)) {
                    Ok(stat) => match FileType::from_raw_mode(stat.st_mode) {
                        FileType::Unknown => Err("it is of a kind that cannot be added".into()),
                        known => return self.begin(raw, known, batch),
                    },
                    Err(_) if self.patterns.leave_out(&self.path(&name), true) => Ok(()),
                    Err(why) => Err(words(why)),
                }
            }
        };
        if let Err(why) = begun {
            self.fault(&name, why);
        }
    }

    /// Does something in the directory that is read now; for what the user named, in the current one.
    fn at<T>(&self, act: impl FnOnce(rustix::fd::BorrowedFd<'_>) -> rustix::io::Result<T>) -> rustix::io::Result<T> {
        match self.frames.last() {
            None => act(rustix::fs::CWD),
            // The directory that is read now is always open: only those above are closed.
            Some(frame) => frame.directory.as_ref().map_or(Err(Errno::BADF), |directory| act(directory.as_fd())),
        }
    }

    fn open_at(&self, name: &CString, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        // What the user named was looked at already, and may end in a slash that follows a link.
        let follow = if self.frames.is_empty() { OFlags::empty() } else { OFlags::NOFOLLOW };
        self.at(|directory| rustix::fs::openat(directory, &**name, flags | follow | OFlags::CLOEXEC, Mode::empty()))
    }

    fn begin_file(&mut self, raw: &CString, name: String) -> Result<(), String> {
        // Not blocking, should it have become a pipe since it was looked at.
        let file = self.open_at(raw, OFlags::RDONLY | OFlags::NONBLOCK).map_err(words)?;
        let stat = rustix::fs::fstat(&file).map_err(words)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(CHANGED.into());
        }
        self.left_out.files += 1;
        if self.options.selection.dry_run {
            self.left_out.bytes += u64::try_from(stat.st_size).unwrap_or(0);
            let place = self.place(&name);
            self.names.push(place);
            return Ok(());
        }
        self.file =
            Some(OpenFile::new(name, File::from(file), &stat, self.metadata(&stat, true), self.profile.clone()));
        Ok(())
    }

    fn read_file(&mut self, batch: &mut Batch) {
        let Some(mut open) = self.file.take() else { return };
        match open.step(&mut self.chunker, batch) {
            Step::More => self.file = Some(open),
            Step::Whole(link) => self.give(open.name, link, Kind::File),
            Step::Failed(why) => self.fault(&open.name, why),
        }
    }

    fn link(&mut self, raw: &CString, name: String, batch: &mut Batch) -> Result<(), String> {
        let target = self.at(|directory| rustix::fs::readlinkat(directory, &**raw, Vec::new())).map_err(words)?;
        self.left_out.links_out += u64::from(self.leads_out(target.as_bytes()));
        let metadata = if self.options.preserve {
            let stat = self.at(|directory| rustix::fs::statat(directory, &**raw, AtFlags::SYMLINK_NOFOLLOW));
            self.metadata(&stat.map_err(words)?, false)
        } else {
            Metadata::default()
        };
        let (chunk, link) =
            dag::symlink_with_profile(target.as_bytes(), metadata, &self.profile).map_err(|why| why.to_string())?;
        batch.push(chunk);
        self.give(name, link, Kind::Symlink);
        Ok(())
    }

    /// Whether a symbolic link of the directory that is read now leads out of the tree, as far as its words tell.
    fn leads_out(&self, target: &[u8]) -> bool {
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

    fn enter(&mut self, raw: &CString, name: String) -> Result<(), String> {
        // The data directory of another user's node, or a mount point, is left out even if it cannot be opened.
        let directory = self.open_at(raw, OFlags::RDONLY | OFlags::DIRECTORY);
        let stat = match &directory {
            Ok(directory) => rustix::fs::fstat(directory),
            Err(_) => self.at(|above| rustix::fs::statat(above, &**raw, AtFlags::SYMLINK_NOFOLLOW)),
        };
        let stat = stat.map_err(words)?;
        let identity = identity(&stat);
        if self.own_data == Some(identity) {
            self.left_out.own_data = true;
            return Ok(());
        }
        if self.frames.len() >= MAX_DEPTH || self.frames.iter().any(|frame| frame.identity == identity) {
            return Err("it contains itself, or is nested too deep; the file system may be damaged".into());
        }
        // A mount point stays as the empty directory that it is on this file system.
        let mounted = self.options.selection.one_file_system
            && self.frames.first().is_some_and(|top| top.identity.device != identity.device);
        self.left_out.mounts += u64::from(mounted);
        let directory = match directory {
            Err(_) if mounted => return Ok(()),
            directory => directory.map_err(words)?,
        };
        let entries = if mounted { Vec::new() } else { list(&directory).map_err(words)? };
        if entries.len() > dag::MAX_ENTRIES {
            return Err(format!("it has {} entries, and a directory has at most {}", entries.len(), dag::MAX_ENTRIES));
        }
        if entries.iter().any(|(name, _)| name.to_bytes() == PATTERN_FILE.as_bytes()) {
            let read = read_patterns(&directory).and_then(|text| self.patterns.enter(self.frames.len(), &text));
            // Without them the directory may hold what is never to leave this machine.
            read.map_err(|why| format!("{PATTERN_FILE} in it cannot be used: {why}"))?;
        }
        self.left_out.directories += 1;
        let builder = DirectoryBuilder::with_profile(self.metadata(&stat, true), self.profile.clone());
        if self.frames.len() >= OPEN_DIRECTORIES
            && let Some(above) = self.frames.last_mut()
        {
            above.directory = None;
        }
        let entries = entries.into_iter();
        self.frames.push(Frame { name, directory: Some(directory), identity, entries, builder });
        Ok(())
    }

    /// Ends the directory that is read now and goes back to the one above.
    fn leave(&mut self, batch: &mut Batch) {
        let Some(frame) = self.frames.pop() else { return };
        self.patterns.leave(self.frames.len());
        if let Err(why) = self.reopen(&frame) {
            // What is left of the one above cannot be read any more.
            let left = self.frames.last_mut().map(|above| std::mem::take(&mut above.entries));
            for (name, _) in left.into_iter().flatten() {
                self.fault(&name.to_string_lossy(), &why);
            }
            self.faults.add(&self.place(""), why);
        }
        match frame.builder.finish(&mut |chunk| batch.push(chunk)) {
            Ok(link) => self.give(frame.name, link, Kind::Directory),
            Err(why) => self.fault(&frame.name, why),
        }
    }

    /// Opens the directory above `frame` again if it was closed.
    fn reopen(&mut self, frame: &Frame) -> Result<(), String> {
        let (Some(above), Some(below)) = (self.frames.last_mut(), &frame.directory) else { return Ok(()) };
        if above.directory.is_none() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let directory = rustix::fs::openat(below, "..", flags, Mode::empty()).map_err(words)?;
            above.directory = Some(directory);
            let directory = above.directory.as_ref().map(rustix::fs::fstat);
            if !directory.is_some_and(|stat| stat.is_ok_and(|stat| identity(&stat) == above.identity)) {
                return Err(CHANGED.into());
            }
        }
        Ok(())
    }

    /// Puts what is finished into the directory that it stands in.
    fn give(&mut self, name: String, link: Link, kind: Kind) {
        let Some(frame) = self.frames.last_mut() else {
            self.root = Some((link, kind));
            return;
        };
        if let Err(why) = frame.builder.entry(name.clone(), link) {
            self.fault(&name, why);
        }
    }

    fn metadata(&self, stat: &Stat, mode: bool) -> Metadata {
        if !self.options.preserve {
            return Metadata::default();
        }
        // A symbolic link's own mode means nothing and differs between systems.
        let mode = mode.then_some(permissions(stat));
        Metadata { mode, mtime: Some(mtime(stat)) }
    }
}

const CHANGED: &str = "it changed while it was read";
const NOT_UTF8: &str = "its name is not UTF-8; rename it";

fn words(why: Errno) -> String {
    reason(&why.into())
}

/// The entries of a directory in the order of their names, `.` and `..` left out.
fn list(directory: &OwnedFd) -> rustix::io::Result<Vec<(CString, FileType)>> {
    let mut entries = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if !matches!(name.to_bytes(), b"." | b"..") {
            entries.push((name.to_owned(), entry.file_type()));
        }
        if entries.len() > dag::MAX_ENTRIES {
            break;
        }
    }
    entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}

/// The text of the file of patterns in a directory.
fn read_patterns(directory: &OwnedFd) -> Result<String, String> {
    // Not blocking, should it be a pipe.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, PATTERN_FILE, flags, Mode::empty()).map_err(words)?;
    let mut bytes = Vec::new();
    File::from(file).take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes).map_err(|why| reason(&why))?;
    if bytes.len() as u64 > MAX_PATTERN_BYTES {
        return Err("it is over 1 MiB long".into());
    }
    plain_text::decode(&bytes).ok_or_else(|| "it is no text in UTF-8 or UTF-16".into())
}

// The widths of these fields differ between systems.
#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
fn identity(stat: &Stat) -> Identity {
    Identity { device: stat.st_dev as u64, inode: stat.st_ino as u64 }
}

#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
fn mtime(stat: &Stat) -> (i64, u32) {
    (stat.st_mtime as i64, stat.st_mtime_nsec as u32)
}

/// What of a file tells whether it changed.
pub(super) fn stamp(stat: &Stat) -> Stamp {
    Stamp { identity: identity(stat), size: u64::try_from(stat.st_size).unwrap_or(0), mtime: mtime(stat) }
}

#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
fn permissions(stat: &Stat) -> u32 {
    stat.st_mode as u32 & 0o7777
}
