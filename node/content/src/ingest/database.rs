//! Takes a consistent snapshot of an SQLite database and its journal or write-ahead log while programs are writing to
//! them.
//!
//! If the database file does not change while its journal and log are copied, the files together are in a state that a
//! power cut could have left. Writers that never pause for that long are blocked with SQLite's own locks, as its backup
//! command does (sqlite.org/lockingv3.html and walformat.html). The database file itself, which is the large one, is
//! read in place if it has not been modified recently.
//!
//! An encrypted database is recognised only if it has a log file. A database that is added without its folder gets
//! its log applied.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _},
    ops::Range,
    path::Path,
    thread::sleep,
    time::{Duration, Instant, UNIX_EPOCH},
};

use p2p_node_platform::{self as platform, Dir, FileHandle as _, FileKind, FileStatus, OpenFiles, PositionedIo as _};
use p2p_protocol::two_way::DatabaseLog;

use crate::{
    database_log::LoggedPages,
    scan_cache::FileStamp,
    scanner::{DATABASE_INDEX, companions, may_be_database},
};

/// The first bytes of a database that is not encrypted.
pub const MAGIC: &[u8] = b"SQLite format 3\0";
/// Length of the header that is compared to detect writes. It includes a database's change counter, or the number in a
/// log that changes when the log restarts.
const HEADER_BYTES: usize = 32;
/// SQLite's lock ranges in the database file: a writer locks `PENDING` to keep new readers out, and readers share
/// `SHARED`.
const PENDING: Range<u32> = 0x4000_0000..0x4000_0001;
const SHARED: Range<u32> = 0x4000_0002..0x4000_0200;
/// The byte in the WAL index (`-shm`) file that a checkpoint locks before it writes to the database.
const CHECKPOINT: Range<u32> = 123..124;

/// A pause that is longer than the clock tick of any kernel, so that a write after it is certain to change the file's
/// mtime.
const TICK: Duration = Duration::from_millis(25);
/// Number of snapshot attempts without locks, which do not disturb other programs, followed by the number of attempts
/// with locks.
const UNLOCKED_ATTEMPTS: usize = 6;
const LOCKED_ATTEMPTS: usize = 3;
const MAX_LOCK_WAIT: Duration = Duration::from_secs(1);
const LOCK_POLL: Duration = Duration::from_micros(200);
/// The longest time for which a snapshot blocks a writer. Most SQLite language bindings give up after five seconds.
const MAX_WRITER_WAIT: Duration = Duration::from_secs(3);
/// A program that has held its write lock for this long without a journal or a write is assumed to hold the lock
/// permanently, rather than to be committing.
const ABANDONED_LOCK: Duration = Duration::from_secs(60);
/// Bytes copied between two checks that the original file is unchanged.
const COPY_STEP_BYTES: u64 = 16 << 20;

/// Returns whether a file is an SQLite database that is not encrypted.
pub fn is_database(file: &File, status: &FileStatus) -> bool {
    status.size > 0 && may_be_database(status) && header(file).starts_with(MAGIC)
}

/// Returns whether the file `name` is a database that a program has open. Open file handles are checked as well as
/// locks, because a database with a rollback journal is not locked between transactions. Blocks.
pub fn is_open_database(file: &File, name: &str, status: &FileStatus) -> bool {
    let has_writer = || platform::has_writer(file).unwrap_or_else(|| OpenFiles::default().has_writer(name, status.id));
    is_database(file, status) && (platform::is_locked(file, &(PENDING.start..SHARED.end)) || has_writer())
}

/// Returns a consistent snapshot of a database and its non-empty logs. Temporary copies are created in `scratch`.
/// Blocks.
pub fn capture_database(directory: &Dir, name: &str, scratch: &Path) -> io::Result<Vec<DatabaseFile>> {
    let files = DatabaseCapture { directory, name, in_place: true, scratch, is_recorded: &|_, _| false }.run()?;
    let mut files = files.ok_or_else(|| io::Error::other(super::open_file::KEEPS_CHANGING))?;
    files.retain(|file| file.name == name || file.status.size > 0 && !file.name.ends_with(DATABASE_INDEX));
    Ok(files)
}

/// Returns a copy of the database at `path` to which its log is applied, with the status of the original. Blocks.
pub(super) fn copy_with_log(path: &Path, scratch: &Path) -> io::Result<(File, FileStatus)> {
    let name = path.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidFilename)?;
    let directory = &Dir::open(path.parent().unwrap_or(path))?;
    let files = DatabaseCapture { directory, name, in_place: false, scratch, is_recorded: &|_, _| false }.run()?;
    let mut files = files.unwrap_or_default().into_iter();
    let Some(DatabaseFile { content: Some(mut copy), status, .. }) = files.next() else {
        return Err(io::Error::other(super::open_file::KEEPS_CHANGING));
    };
    for file in files {
        if let Some(kind) = DatabaseLog::ALL.into_iter().find(|kind| kind.beside(name) == file.name)
            && let Some(log) = &file.content
            && let Some(logged) = LoggedPages::read(kind, log, status.size)?
        {
            logged.write_into(log, &copy)?;
            break;
        }
    }
    // A positioned write moves the cursor on Windows.
    copy.rewind()?;
    Ok((copy, status))
}

/// One file of a database.
#[derive(Debug)]
pub struct DatabaseFile {
    /// The file's name in its directory.
    pub name: String,
    /// The status of the original file, taken before it was copied.
    pub status: FileStatus,
    /// The file to read the content from, or `None` if the scan cache already has this content.
    pub content: Option<File>,
    /// Whether `content` is the original file rather than a copy. If so, it must not change until it has been read.
    pub is_original: bool,
}

/// The parameters for taking a snapshot of one database. Every method blocks.
pub(super) struct DatabaseCapture<'a> {
    pub(super) directory: &'a Dir,
    pub(super) name: &'a str,
    /// Whether a database that has not been modified recently may be read in place instead of being copied.
    pub(super) in_place: bool,
    /// The directory for temporary copies. If it is not writable, the system's temporary directory is used.
    pub(super) scratch: &'a Path,
    /// Returns whether the scan cache has a file with the given name and status.
    pub(super) is_recorded: &'a dyn Fn(&str, &FileStatus) -> bool,
}

impl DatabaseCapture<'_> {
    /// Returns the database, followed by its companion files. Returns `None` if no attempt produced a consistent
    /// snapshot.
    pub(super) fn run(&self) -> io::Result<Option<Vec<DatabaseFile>>> {
        for attempt in 0..UNLOCKED_ATTEMPTS + LOCKED_ATTEMPTS {
            let locks = if attempt < UNLOCKED_ATTEMPTS { Vec::new() } else { self.lock()? };
            // Only a single lock blocks writers, and so needs a deadline. With two locks the database is in WAL mode,
            // and writers can keep appending to the log.
            let deadline = (locks.len() == 1).then(|| Instant::now() + MAX_WRITER_WAIT);
            if let Some(files) = self.attempt(deadline)? {
                return Ok(Some(files));
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                break;
            }
        }
        Ok(None)
    }

    /// Takes as many of an SQLite reader's locks as possible. The locks are released when the returned files are
    /// closed.
    fn lock(&self) -> io::Result<Vec<File>> {
        let deadline = Instant::now() + MAX_LOCK_WAIT;
        let wait = |lock: &dyn Fn() -> bool| loop {
            if lock() {
                break true;
            } else if Instant::now() >= deadline {
                break false;
            }
            sleep(LOCK_POLL);
        };
        let database = self.directory.open_file(self.name)?;
        let share = || {
            let has_lock =
                platform::lock_for_reading(&database, &PENDING) && platform::lock_for_reading(&database, &SHARED);
            platform::unlock_range(&database, &PENDING);
            has_lock
        };
        if !wait(&share) {
            return Ok(Vec::new());
        }
        let index = self.directory.open_file(format!("{}{DATABASE_INDEX}", self.name)).ok();
        let index = index.filter(|index| wait(&|| platform::lock_for_reading(index, &CHECKPOINT)));
        Ok([database].into_iter().chain(index).collect())
    }

    fn attempt(&self, deadline: Option<Instant>) -> io::Result<Option<Vec<DatabaseFile>>> {
        let database = self.directory.open_file(self.name)?;
        let (status, now) = (database.status()?, UNIX_EPOCH.elapsed().unwrap_or_default());
        let is_at_rest = FileStamp::settled(&status, now).is_some();
        if !is_at_rest {
            sleep(TICK);
        }
        let before = header(&database);
        let is_same = || self.directory.status_of(self.name).is_ok_and(|now| status.has_same_content(&now));
        let is_committing = platform::is_write_locked(&database, &SHARED);

        let is_original = is_at_rest && self.in_place;
        let mut content = None;
        if !is_original && !(self.is_recorded)(self.name, &status) {
            let goes_on = || is_same() && deadline.is_none_or(|deadline| Instant::now() < deadline);
            let Some(copy) = self.copy(&database, status.size, goes_on)? else { return Ok(None) };
            content = Some(copy);
        }
        let mut files = vec![DatabaseFile { name: self.name.to_owned(), status, content, is_original }];
        for name in companions(self.name) {
            // The WAL index is skipped: SQLite rebuilds it, and Windows does not let other programs read its locked
            // bytes.
            if name.ends_with(DATABASE_INDEX) && may_be_database(&status) {
                continue;
            }
            let file = match self.directory.open_file(&name) {
                Err(why) if why.kind() == io::ErrorKind::NotFound || platform::is_other_kind(&why) => continue,
                file => file?,
            };
            let (before, status) = (header(&file), file.status()?);
            if status.kind != FileKind::File {
                continue;
            }
            let is_recorded = (self.is_recorded)(&name, &status);
            let content = if is_recorded { None } else { self.copy(&file, status.size, || true)? };
            // A log only grows until it restarts, so the copy is valid unless the header changed or the file shrank.
            if !name.ends_with(DATABASE_INDEX) && (header(&file) != before || file.status()?.size < status.size) {
                return Ok(None);
            }
            files.push(DatabaseFile { name, status, content, is_original: false });
        }
        // A snapshot taken during a commit is valid only with a log, without which the half-written commit could not be
        // rolled back.
        let has_log = files[1..].iter().any(|file| !file.name.ends_with(DATABASE_INDEX));
        let is_recent = FileStamp::settled(&status, now.saturating_sub(ABANDONED_LOCK)).is_none();
        if !is_same() || header(&database) != before || is_committing && !has_log && is_recent {
            return Ok(None);
        }
        if is_original && !(self.is_recorded)(self.name, &status) {
            files[0].content = Some(database);
        }
        Ok(Some(files))
    }

    /// Copies the first `size` bytes of `file` to an anonymous file. Returns `None` as soon as `goes_on` returns
    /// `false`.
    fn copy(&self, file: &File, size: u64, goes_on: impl Fn() -> bool) -> io::Result<Option<File>> {
        let in_scratch = std::fs::create_dir(self.scratch).or_else(|_| self.scratch.metadata().map(drop));
        let mut copy =
            in_scratch.and_then(|()| tempfile::tempfile_in(self.scratch)).or_else(|_| tempfile::tempfile())?;
        for offset in (0..size).step_by(COPY_STEP_BYTES as usize) {
            if !goes_on() {
                return Ok(None);
            }
            let copied = io::copy(&mut file.take(COPY_STEP_BYTES.min(size - offset)), &mut copy);
            copied.map_err(|why| io::Error::other(format!("it is a database in use, and cannot be copied: {why}")))?;
        }
        copy.rewind()?;
        Ok(Some(copy))
    }
}

/// Returns the start of a file, or zeros if it is shorter.
fn header(file: &File) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(&mut bytes, 0).map_or([0; HEADER_BYTES], |()| bytes)
}
