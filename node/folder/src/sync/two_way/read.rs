//! Finds the scanned files that differ from the folder's inventory, and reads them into chunks.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io, mem,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Instant,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_content::{
    ingest::{FedFile, FileFeed, SentCopies, capture_database, is_database, scratch},
    scanner::{check_git_file, may_be_database},
};
use p2p_node_platform::{Dir, FileKind, FileTime};
use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::{
    Chunk,
    chunker::ChunkerKind,
    dag::{ChildLink, DagLink, DagProfile, DirectoryEditor, FileAnnotation, FileMetadata, symlink_with_profile},
    two_way::{ContentId, DatabaseLog, EntryContent, StateKind, group_id},
};
use tokio::sync::watch;

use super::{
    context::RoundContext,
    disk::{
        DirectoryCursor, FolderDisk, checkpoint, child_path, displaced_name,
        entry::{DiskEntry, EntryDigest, locate_member},
        repository::{self, StoredObjects},
    },
    listing::{FolderScan, ReadEntry, SentDate},
};
use crate::sync::{Result, changes::ChangeInbox, view::WorkerView};

const OWNER: u32 = 0o700;

/// Where an entry is read from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadPlace {
    /// The directory with this index in the scan.
    Scanned(usize),
    /// This slot of the private directory.
    Displaced(u64),
}

#[derive(Debug)]
pub(crate) struct EntryToRead {
    pub(crate) place: ReadPlace,
    pub(crate) name: String,
    /// For a repository, the git objects that are already stored.
    pub(crate) objects: StoredObjects,
    /// Whether to look for database logs next to the file. Skipping the lookup is safe for two reasons. A log that the
    /// scan missed raises its own file system event. And if the file turns out to be a database, `capture_database`
    /// looks for its logs regardless of this flag.
    may_have_companions: bool,
    /// The time to store instead of the one on disk.
    stored_date: Option<FileTime>,
}

impl EntryToRead {
    fn new(place: ReadPlace, name: String, may_have_companions: bool) -> Self {
        Self { place, name, objects: StoredObjects::new(), may_have_companions, stored_date: None }
    }

    pub(crate) fn scanned(scan: &FolderScan, (index, name): &(usize, String)) -> Self {
        let file = &scan.directories[*index].files[name];
        let stored_date = match file.sent_date {
            SentDate::Stored(date) => Some(date),
            SentDate::OnDisk | SentDate::Changed => None,
        };
        Self { stored_date, ..Self::new(ReadPlace::Scanned(*index), name.clone(), file.has_companions) }
    }

    pub(crate) fn displaced(slot: u64) -> Self {
        Self::new(ReadPlace::Displaced(slot), displaced_name(slot), true)
    }
}

/// Feeds the files of a list of entries to the ingest service, one entry at a time.
pub(crate) struct EntryFeed {
    pub(crate) disk: Arc<FolderDisk>,
    pub(crate) inbox: Arc<ChangeInbox>,
    /// The path and identity of each scanned directory.
    pub(crate) directories: Vec<(TreePath, Option<u64>)>,
    pub(crate) cursor: DirectoryCursor,
    pub(crate) profile: DagProfile,
    pub(crate) scratch: PathBuf,
    pub(crate) is_stored: bool,
    /// The time after which no further entry is started.
    pub(crate) deadline: Option<Instant>,
    /// The worker's status, which shows how many entries are left.
    pub(crate) view: watch::Sender<WorkerView>,
    pub(crate) waiting: VecDeque<EntryToRead>,
    pub(crate) open: Option<(EntryToRead, EntryInReading)>,
    /// The finished entries. A `NotFound` error means that the entry changed or disappeared while it was read.
    pub(crate) done: Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>,
}

pub(crate) struct EntryInReading {
    directory: Arc<Dir>,
    entry: DiskEntry,
    stamp: Option<u64>,
    /// The entry's [portable mode](FolderDisk::portable_mode), once its own file or directory has been opened.
    mode: Option<u32>,
    /// Consistent copies of a database's files, keyed by suffix.
    captured: HashMap<String, File>,
    /// The hash that the captured database would have after a checkpoint.
    checkpointed: Option<EntryDigest>,
    /// Whether the entry must be unchanged at the end of the read, because its files must be consistent with each other
    /// and are read in place.
    must_stay: bool,
    /// The result for each member that has been read so far, or `None` for a directory.
    members: Vec<Option<ReadMember>>,
}

#[derive(Clone, Copy)]
struct ReadMember {
    node: ChildLink,
    size: u64,
    id: ContentId,
    id_as_cut: ContentId,
    digest: EntryDigest,
}

impl ReadMember {
    fn new(root: DagLink, plain: DagLink, digest: EntryDigest) -> Self {
        Self {
            node: ChildLink { cid: root.cid, tsize: root.tsize },
            size: plain.size,
            id: plain.cid.hash.digest,
            id_as_cut: plain.cid.hash.digest,
            digest,
        }
    }
}

impl FileFeed for EntryFeed {
    fn step(&mut self, made: &mut Vec<Chunk>) -> Option<(String, File)> {
        let (job, reading) = match self.open.take() {
            Some((job, reading)) => (job, Ok(reading)),
            None => {
                let mut job = self.waiting.pop_front()?;
                let reading = self.begin(&mut job);
                (job, reading)
            }
        };
        self.view.send_modify(|view| view.show_work(self.waiting.len() as u64 + 1));
        let read = match reading {
            Ok(mut reading) => match self.next_member(&job, &mut reading, made) {
                Ok(Some(file)) => return Some((self.open.insert((job, reading)).0.name.clone(), file)),
                Ok(None) => self.finish(&job, &reading, made).map(Box::new),
                Err(why) => Err(why),
            },
            Err(why) => Err(why),
        };
        self.done.push((job, read));
        None
    }

    fn take(&mut self, read: Result<FedFile, String>, made: &mut Vec<Chunk>) {
        let Some((job, mut reading)) = self.open.take() else { return };
        let FedFile { link: plain, standard_root, digest, inline } = match read {
            Ok(read) => read,
            Err(why) => return self.done.push((job, Err(io::Error::other(why)))),
        };
        let status = &reading.entry.members[reading.members.len()].1;
        let mut metadata = FileMetadata { mode: self.disk.mode(status), mtime: Some(status.modified) };
        if reading.members.is_empty() {
            metadata.mtime = job.stored_date.or(metadata.mtime);
        }
        // A database's logs have its rows, so they are as private as the database.
        if reading.entry.kind == StateKind::File {
            metadata.mode = metadata.mode.zip(reading.mode).map(|(own, of_entry)| own & (of_entry | OWNER));
        }
        let wrapped = match inline {
            Some(bytes) => metadata.inline(bytes, &self.profile),
            None => FileAnnotation { metadata, ..FileAnnotation::default() }.wrap(plain, &self.profile),
        };
        let (chunk, root) = wrapped.expect("it has no attributes, and few bytes");
        made.push(chunk);
        reading
            .members
            .push(Some(ReadMember { id: standard_root.hash.digest, ..ReadMember::new(root, plain, digest) }));
        self.open = Some((job, reading));
    }

    fn is_done(&self) -> bool {
        let is_late = self.deadline.is_some_and(|deadline| deadline < Instant::now()) && !self.done.is_empty();
        self.open.is_none() && (self.waiting.is_empty() || is_late)
    }
}

impl EntryFeed {
    fn begin(&mut self, job: &mut EntryToRead) -> io::Result<EntryInReading> {
        let directory = match job.place {
            ReadPlace::Scanned(index) => {
                self.cursor.open(&self.disk, &self.directories[index].0, self.directories[index].1)?
            }
            ReadPlace::Displaced(slot) => {
                let (place, name) = self.disk.find_displaced(slot);
                job.name = name;
                place.open_directory(".")?.into()
            }
        };
        let mut entry =
            DiskEntry::inspect(&directory, &job.name, &|_| job.may_have_companions)?.ok_or(io::ErrorKind::NotFound)?;
        if entry.kind == StateKind::Repository
            && let ReadPlace::Scanned(index) = job.place
        {
            if self.inbox.filter.withholds_repository(&directory, &self.directories[index].0, &job.name)? {
                return Err(io::ErrorKind::NotFound.into());
            }
            // Skip objects that are already stored. They are not read again, so damage to them cannot spread.
            for (path, status) in entry.members.iter().filter(|(path, _)| !job.objects.contains_key(path)) {
                check_git_file(&Vec::from_iter(path.split('/')), status)
                    .map_err(|why| io::Error::other(format!("{path}: {why}")))?;
            }
        }
        let mut stamp = entry.settled_stamp(&self.disk);
        let mut must_stay = entry.kind == StateKind::Repository;
        let mut captured = HashMap::new();
        let mut mode = None;
        if entry.kind == StateKind::Repository {
            mode = self.disk.portable_mode(&directory.open_directory(&job.name)?, entry.status());
        }
        if may_be_database(entry.status())
            && let database = directory.open_file(&job.name)?
            && is_database(&database, entry.status())
        {
            mode = self.disk.portable_mode(&database, entry.status());
            entry.members.clear();
            for file in capture_database(&directory, &job.name, &self.scratch)? {
                let ending = file.name[job.name.len()..].to_owned();
                must_stay |= file.is_original;
                captured.extend(file.content.map(|content| (ending.clone(), content)));
                entry.members.push((ending, file.status));
            }
            stamp = stamp.filter(|stamp| *stamp == entry.stamp(&self.disk));
        }
        let checkpointed = match (captured.get(""), captured.get(DatabaseLog::WriteAhead.ending())) {
            (Some(database), Some(log)) if entry.has_only_log() => checkpoint::hash_checkpointed(database, log)?,
            _ => None,
        };
        Ok(EntryInReading { directory, entry, stamp, mode, captured, checkpointed, must_stay, members: Vec::new() })
    }

    /// Opens the next member that must be read. Directories, symbolic links and already stored objects that precede it
    /// are handled on the way.
    fn next_member(
        &self,
        job: &EntryToRead,
        reading: &mut EntryInReading,
        made: &mut Vec<Chunk>,
    ) -> io::Result<Option<File>> {
        while let Some((path, status)) = reading.entry.members.get(reading.members.len()) {
            if status.kind == FileKind::Directory {
                reading.members.push(None);
                continue;
            }
            if let Some(stored) = job.objects.get(path).filter(|stored| stored.size >= status.size) {
                reading.members.push(Some(ReadMember {
                    node: stored.node,
                    size: 0,
                    id: stored.id,
                    id_as_cut: stored.id,
                    digest: [0; 32],
                }));
                continue;
            }
            let (directory, name) = locate_member(reading.entry.kind, &reading.directory, &job.name, path)?;
            if status.kind == FileKind::File {
                let captured = reading.captured.remove(path);
                let is_plain = captured.is_none() && path.is_empty();
                let file = captured.map_or_else(|| directory.open_file(name), Ok)?;
                if is_plain {
                    reading.mode = self.disk.portable_mode(&file, status);
                }
                if is_plain && let ReadPlace::Scanned(index) = job.place {
                    self.inbox.writers.note(&file, || child_path(&self.directories[index].0, &job.name));
                }
                repository::check_finished(path, &file, status.size)?;
                return Ok(Some(file));
            }
            let target = directory.read_link(name)?;
            let (chunk, link) =
                symlink_with_profile(&target, FileMetadata::default(), &self.profile).map_err(io::Error::other)?;
            made.push(chunk);
            reading
                .members
                .push(Some(ReadMember { size: 0, ..ReadMember::new(link, link, blake3::hash(&target).into()) }));
        }
        Ok(None)
    }

    fn finish(&self, job: &EntryToRead, reading: &EntryInReading, made: &mut Vec<Chunk>) -> io::Result<ReadEntry> {
        let entry = &reading.entry;
        let files =
            || entry.members.iter().zip(&reading.members).filter_map(|((path, _), read)| Some((&**path, (*read)?)));
        // A repository is hashed from disk again. The check below ensures that it has not changed, so the digest
        // matches the stored bytes.
        let digest = match entry.kind {
            StateKind::Repository => entry.digest(&reading.directory, &job.name)?,
            StateKind::File | StateKind::Link => {
                checkpoint::marked(group_id(files().map(|(path, read)| (path, read.digest))), reading.checkpointed)
            }
        };
        let is_same = |now: DiskEntry| match entry.kind {
            StateKind::Repository => now.stamp(&self.disk) == entry.stamp(&self.disk),
            _ => now.status().has_same_content(entry.status()),
        };
        if reading.must_stay && !DiskEntry::at(&reading.directory, &job.name)?.is_some_and(is_same) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let log = |log: DatabaseLog| Some((log, files().find(|(ending, _)| *ending == log.ending())?.1.node));
        let (node, size, logs) = match reading.members[0] {
            Some(own) => (own.node, own.size, DatabaseLog::ALL.into_iter().filter_map(log).collect()),
            None => (self.link_repository(reading, made)?, 0, Vec::new()),
        };
        let id = group_id(files().map(|(path, read)| (path, read.id)));
        Ok(ReadEntry {
            content: EntryContent { kind: entry.kind, id, size, mode: reading.mode, node, logs },
            disk_mode: self.disk.mode(entry.status()),
            digest,
            id_as_cut: group_id(files().map(|(path, read)| (path, read.id_as_cut))),
            stamp: reading.stamp,
            is_stored: self.is_stored,
        })
    }

    /// Builds the directory nodes of a repository, innermost first, and returns the link to its root.
    fn link_repository(&self, reading: &EntryInReading, made: &mut Vec<Chunk>) -> io::Result<ChildLink> {
        let mut open = HashMap::<&str, DirectoryEditor>::new();
        let mut close = |directory: Option<DirectoryEditor>, mode| {
            let mut directory = directory.unwrap_or_default();
            directory.metadata.mode = mode;
            directory.finish(&self.profile, &mut |chunk| made.push(chunk)).map_err(io::Error::other)
        };
        for ((path, status), read) in reading.entry.members.iter().zip(&reading.members).skip(1).rev() {
            let link =
                read.map_or_else(|| close(open.remove(&**path), self.disk.mode(status)), |read| Ok(read.node))?;
            let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
            open.entry(above).or_default().set(name, Some(link)).map_err(io::Error::other)?;
        }
        close(open.remove(""), reading.mode)
    }
}

pub(crate) fn chunker(round: &RoundContext<'_>) -> ChunkerKind {
    ChunkerKind::for_versions(round.snapshot.reader.key().is_some())
}

pub(crate) fn read_entries(
    round: &RoundContext<'_>,
    scan: &FolderScan,
    jobs: Vec<EntryToRead>,
    is_stored: bool,
    cuts: ChunkerKind,
) -> BoxFuture<'static, Result<ReadResults>> {
    if jobs.is_empty() {
        return std::future::ready(Ok((Vec::new(), None))).boxed();
    }
    let ingest = round.worker.deps.ingest.clone();
    let profile = match round.snapshot.reader.key() {
        Some(key) => DagProfile::STANDARD.with_key(key),
        None => DagProfile::STANDARD,
    };
    let feed = Arc::new(Mutex::new(EntryFeed {
        disk: round.locked().disk.clone(),
        directories: scan.directories.iter().map(|scanned| (scanned.path.clone(), scanned.identity)).collect(),
        inbox: round.worker.inbox.clone(),
        cursor: DirectoryCursor::default(),
        profile: profile.clone(),
        scratch: scratch(ingest.data_dir()),
        is_stored,
        deadline: is_stored.then(|| std::time::Instant::now() + round.worker.direction.read_time),
        view: round.worker.view.clone(),
        waiting: jobs.into(),
        open: None,
        done: Vec::new(),
    }));
    let replication = is_stored.then(|| round.order.wishes.wait.replication(round.snapshot.replicas));
    let name = round.worker.record.name.clone();
    let pace = round.pace.clone();
    let progress = round.order.progress.clone();
    async move {
        let sent = ingest.stage_files(feed.clone(), &name, (profile, cuts), replication, pace, &progress).await?;
        Ok((mem::take(&mut lock(&feed).done), sent))
    }
    .boxed()
}

/// The entries that one `read` call has processed, and the copies made if all their chunks were sent.
pub(crate) type ReadResults = (Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>, Option<SentCopies>);
