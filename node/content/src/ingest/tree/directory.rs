//! Implements the steps of a tree walk that enter and leave directories, including git repositories.
//!
//! At most [`Dir::MAX_OPEN_ANCESTORS`] directories and a few files are open at once. Deeper directories are closed, and
//! reopened through the `..` entry of their child.

use std::{collections::HashSet, io, thread::sleep, time::Duration, vec};

use p2p_node_platform::{Dir, FileHandle as _, FileId, FileKind, FileStatus};
use p2p_node_util::io_reason::{SkipCause, reason};
use p2p_protocol::{
    catalogue::ContentKind,
    dag::{ChildLink, DirectoryBuilder, EntryAttributes},
};

use super::{CHANGED, IngestBatch, TreeReader, UnreadableEntry, WalkEntry, WalkFinding, failure};
use crate::{
    ingest::{
        FileAdvice, FoundRepository, chunk_set::IngestMarker, open_file::KEEPS_CHANGING, read_failures::ReadFailures,
        repository, walk_stats::WalkStats,
    },
    scanner::{DirectoryListing, EntryScanner, ListedName, database_of},
};

/// Maximum directory depth, because each level holds its entries in memory. A deeper tree indicates a mount loop.
const MAX_DEPTH: usize = 16 * 1024;
/// Maximum number of attempts to read a repository that git keeps repacking, and the pause between them. A retry reads
/// only the new files.
const MAX_REPOSITORY_ATTEMPTS: usize = 16;
const REPOSITORY_PAUSE: Duration = Duration::from_millis(30);

/// A directory that is being read.
#[derive(Debug)]
pub(super) struct ReadFrame {
    pub(super) name: String,
    /// `None` while closed to save descriptors for deeper directories.
    pub(super) directory: Option<Dir>,
    identity: FileId,
    pub(super) owner: (u32, u32),
    entries: vec::IntoIter<ListedName>,
    /// The names in this directory that have an SQLite journal, log or index file beside them.
    pub(super) logged: HashSet<String>,
    /// Listed names that were read together with their database.
    pub(super) taken: HashSet<String>,
    pub(super) builder: DirectoryBuilder,
    own_attributes: EntryAttributes,
    /// The children of this directory's node in the attribute tree.
    pub(super) attributes: Vec<(String, ChildLink)>,
    /// For a git repository, the fingerprint of its pack files when it was entered.
    packing: Option<blake3::Hash>,
}

impl ReadFrame {
    pub(super) fn next_entry(&mut self) -> Option<WalkEntry> {
        let listed = self.entries.find(|of| !of.raw.to_str().is_some_and(|name| self.taken.contains(name)))?;
        Some(WalkEntry { listed, is_new: false })
    }
}

/// An attempt to read a git repository.
#[derive(Debug)]
pub(super) struct RepositoryRead {
    entry: WalkEntry,
    /// The number of components in the repository's path.
    pub(super) depth: usize,
    attempt: usize,
    /// Whether the walk may have missed part of the repository, so that it must be read again.
    pub(super) is_spoiled: bool,
    /// In a synced folder, the first path in the repository that could not be read, with the reason.
    pub(super) failure: Option<String>,
    /// The walk's statistics and failures before it entered the repository. They are restored if the attempt fails.
    before: (WalkStats, ReadFailures),
}

impl TreeReader {
    pub(super) fn enter(&mut self, entry: &WalkEntry, name: &str, batch: &mut IngestBatch) -> io::Result<()> {
        let is_top = self.frames.is_empty();
        if !is_top && !entry.is_new && self.adviser().is_some_and(|guide| guide.skips(&self.path(name))) {
            self.unreadable.push(UnreadableEntry::new(name).or_read(entry));
            return Ok(());
        }
        // An error from opening is not returned yet, because an excluded mount point is skipped even if it cannot be
        // opened.
        let directory = match self.directory()? {
            Some(parent) => parent.open_directory(&entry.listed.raw),
            None => Dir::open(entry.listed.raw.as_ref()),
        };
        let status = directory.as_ref().map_or_else(|_| self.status_of(&entry.listed.raw), Dir::status)?;
        if self.frames.len() >= MAX_DEPTH || self.frames.iter().any(|frame| frame.identity == status.id) {
            return Err(failure("it contains itself, or is nested too deeply; the file system may be damaged"));
        }
        // A mount point is added as an empty directory.
        let mounted = self.options.one_file_system
            && self.frames.first().is_some_and(|top| top.identity.device != status.id.device);
        self.stats.mounts += u64::from(mounted);
        let directory = match directory {
            Err(_) if mounted => return Ok(()),
            directory => directory?,
        };
        if let Some(guide) = &self.guide
            && let Err(why) = guide.enter(&self.path(name), directory.is_mount_point()?, entry.is_new)
        {
            if is_top {
                return Err(failure(&why));
            }
            self.unreadable.push(UnreadableEntry { why: Some(why), ..UnreadableEntry::new(name).or_read(entry) });
            return Ok(());
        }
        let mut listing = if mounted { DirectoryListing::default() } else { DirectoryListing::read(&directory)? };
        let mut packing = None;
        if !self.options.dry_run && listing.is_repository() {
            match self.advice_on_repository(name, &directory, &status) {
                FileAdvice::Read => {}
                _ if is_top => return Err(failure("it is a git repository, which is saved as a whole")),
                FileAdvice::Refuse(why) => return Err(failure(why)),
                FileAdvice::Keep | FileAdvice::Postpone => {
                    self.unreadable.push(UnreadableEntry::new(name));
                    return Ok(());
                }
            }
            packing = Some(repository::packing(&directory));
            // List the directory again: the first listing may predate a repack that finished before the fingerprint was
            // taken.
            listing = DirectoryListing::read(&directory)?;
        }
        let path: Vec<_> = self.path(name).into_iter().map(str::to_owned).collect();
        EntryScanner { path: &path, ..self.scanner(&directory) }.read_patterns(&listing, &self.place, Vec::new())?;
        let own_attributes = self.attributes_of(name, &status, Some(&directory))?;
        let metadata = self.metadata(name, &status);
        if packing.is_some() {
            self.enter_repository(entry, name, batch);
        }
        self.inside = path;

        self.stats.directories += 1;
        if (Dir::MAX_OPEN_ANCESTORS..).contains(&self.frames.len())
            && let Some(parent) = self.frames.last_mut()
        {
            parent.directory = None;
        }
        self.scan.iter_mut().for_each(|scan| scan.enter(name, status.id.inode));
        let names = listing.entries().iter().filter_map(|entry| entry.raw.to_str());
        let logged = names.filter_map(database_of);
        self.frames.push(ReadFrame {
            name: name.to_owned(),
            directory: Some(directory),
            identity: status.id,
            owner: status.owner,
            logged: logged.map(str::to_owned).collect(),
            entries: listing.into_reading_order().into_iter(),
            taken: HashSet::new(),
            builder: DirectoryBuilder::with_profile(metadata, self.profile.clone()),
            own_attributes,
            attributes: Vec::new(),
            packing,
        });
        Ok(())
    }

    fn advice_on_repository(&self, name: &str, directory: &Dir, status: &FileStatus) -> FileAdvice {
        let Some(guide) = self.adviser() else { return FileAdvice::Read };
        let saved_size = self.scan.as_ref().and_then(|scan| scan.last_reading(name, status)).map(|(size, _)| size);
        guide.advise_repository(&self.path(name), &FoundRepository { directory, inode: status.id.inode, saved_size })
    }

    fn enter_repository(&mut self, entry: &WalkEntry, name: &str, batch: &mut IngestBatch) {
        self.notify(name, WalkFinding::Repository);
        if self.repository.is_none() {
            batch.mark(IngestMarker::Begin);
            let (depth, before) = (self.frames.len(), (self.stats.clone(), self.failures.clone()));
            let attempt = std::mem::take(&mut self.failed_attempts) + 1;
            self.repository =
                Some(RepositoryRead { entry: entry.clone(), depth, attempt, is_spoiled: false, failure: None, before });
        }
    }

    /// Finishes the current directory and returns to its parent.
    pub(super) fn leave(&mut self, batch: &mut IngestBatch) {
        let Some(frame) = self.frames.pop() else { return };
        self.inside.pop();
        if let Err(why) = self.reopen(&frame).map_err(|why| reason(&why)) {
            // The parent's remaining entries can no longer be read.
            let left = self.frames.last_mut().map(|parent| std::mem::take(&mut parent.entries));
            for listed in left.into_iter().flatten() {
                self.record_failure(&listed.raw.to_string_lossy(), &why);
            }
            self.failures.add(&self.display_path(""), why, SkipCause::Other);
        }
        self.scan.iter_mut().for_each(|scan| scan.leave());
        if frame.packing.is_some() && !self.leave_repository(&frame, batch) {
            return;
        }
        let ReadFrame { name, builder, own_attributes, attributes, .. } = frame;
        match self
            .emit((&name, FileKind::Directory), batch, |batch| builder.finish(&mut |chunk| batch.push_node(chunk)))
        {
            Ok(link) => {
                let attributes = self.emit_attributes(&name, own_attributes, Some(attributes), batch);
                self.finish_entry(name, link, ContentKind::Directory, attributes);
            }
            Err(why) => self.record_failure(&name, why),
        }
    }

    /// Returns whether the data read from a repository is consistent. If not, schedules another attempt or records a
    /// failure.
    fn leave_repository(&mut self, frame: &ReadFrame, batch: &mut IngestBatch) -> bool {
        let is_repacked = frame.directory.as_ref().map(repository::packing) != frame.packing;
        let withholds = |above: &Dir| self.filter.withholds_repository(above, &self.inside, &frame.name);
        // An error causes a retry, which will report the error if it persists.
        let may_have_stash = self.directory().and_then(|above| above.map_or(Ok(false), withholds)).unwrap_or(true);
        self.repository.iter_mut().for_each(|outermost| outermost.is_spoiled |= is_repacked || may_have_stash);
        let Some(read) = self.repository.take_if(|outermost| outermost.depth == self.frames.len()) else { return true };
        let is_whole = !read.is_spoiled && read.failure.is_none();
        batch.mark(if is_whole { IngestMarker::Keep } else { IngestMarker::Drop });
        if is_whole {
            return true;
        }
        (self.stats, self.failures) = read.before;
        if read.is_spoiled && read.attempt < MAX_REPOSITORY_ATTEMPTS {
            sleep(REPOSITORY_PAUSE);
            (self.next, self.failed_attempts) = (Some(read.entry), read.attempt);
        } else {
            self.record_failure(&frame.name, read.failure.as_deref().unwrap_or(KEEPS_CHANGING));
        }
        false
    }

    /// Reopens the parent of `frame` if it was closed.
    fn reopen(&mut self, frame: &ReadFrame) -> io::Result<()> {
        let (Some(parent), Some(below)) = (self.frames.last_mut(), &frame.directory) else { return Ok(()) };
        if parent.directory.is_none()
            && parent.directory.insert(below.open_directory("..")?).status()?.id != parent.identity
        {
            return Err(failure(CHANGED));
        }
        Ok(())
    }
}
