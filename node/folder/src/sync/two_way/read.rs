//! Finds the scanned files that differ from the folder's record, and reads them into chunks.

use std::{
    cell::LazyCell,
    collections::{HashMap, HashSet, VecDeque},
    fs::File,
    io,
    path::PathBuf,
    sync::Arc,
    time::Instant,
};

use p2p_node_content::{
    ingest::{FedFile, FileFeed, capture_database, is_database},
    scanner::{check_git_file, may_be_database},
};
use p2p_node_platform::{Dir, FileKind};
use p2p_node_util::lock;
use p2p_node_vfs::tree::TreePath;
use p2p_protocol::{
    Chunk,
    dag::{ChildLink, DagLink, DagProfile, DirectoryEditor, FileAnnotation, FileMetadata, symlink_with_profile},
    two_way::{ContentId, DatabaseLog, EntryContent, StateKind, StateLayout, group_id},
};
use tokio::sync::watch;

use super::{
    FolderDisk, OpenFolder, checkpoint, child_path,
    dates::TouchedFile,
    disk::DirectoryCursor,
    entry::{DiskEntry, EntryDigest, locate_member},
    record::{DirectoryKey, FileNote, RecordChange},
    repository::{self, StoredObjects},
    scan::{DirectoryOnDisk, FolderScan, ScannedFile},
    send::FoundChanges,
    swap::displaced_name,
};
use crate::sync::{changes::ChangeInbox, open_writers::OpenWriters, view::WorkerView};

/// The result of reading an entry from disk.
#[derive(Clone, Debug)]
pub(super) struct ReadEntry {
    /// The entry's content, with the mode that it has on disk.
    pub(super) content: EntryContent,
    /// The id that other frontends derive from the entry's root, which depends on the chunk boundaries actually used.
    /// The id in `content` uses the standard boundaries, on which all releases agree.
    pub(super) id_as_cut: ContentId,
    pub(super) digest: EntryDigest,
    pub(super) stamp: Option<u64>,
    /// Whether the entry's chunks were stored, as opposed to only hashed.
    pub(super) is_stored: bool,
}

/// Where an entry is read from.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadPlace {
    /// The directory with this index in the scan.
    Scanned(usize),
    /// This slot of the private directory.
    Displaced(u64),
}

#[derive(Debug)]
pub(super) struct EntryToRead {
    pub(super) place: ReadPlace,
    pub(super) name: String,
    /// For a repository, the git objects that are already stored.
    pub(super) objects: StoredObjects,
    /// Whether to look for database logs next to the file. Skipping the lookup is safe for two reasons. A log that the
    /// scan missed raises its own file system event. And if the file turns out to be a database, `capture_database`
    /// looks for its logs regardless of this flag.
    may_have_companions: bool,
}

impl EntryToRead {
    pub(super) fn scanned(scan: &FolderScan, (index, name): &(usize, String)) -> Self {
        let may_have_companions = scan.directories[*index].files[name].has_companions;
        Self {
            place: ReadPlace::Scanned(*index),
            name: name.clone(),
            objects: StoredObjects::new(),
            may_have_companions,
        }
    }

    pub(super) fn displaced(slot: u64) -> Self {
        Self {
            place: ReadPlace::Displaced(slot),
            name: displaced_name(slot),
            objects: StoredObjects::new(),
            may_have_companions: true,
        }
    }
}

impl OpenFolder {
    /// Finds the files whose content, mode or time may differ from the record. The `closed` files may have been written
    /// through a memory map, which does not change their stamps.
    pub(super) fn find_changed_files(
        &mut self,
        FoundChanges { scan, changed, touched, .. }: &mut FoundChanges,
        closed: &HashSet<TreePath>,
        writers: &OpenWriters,
        layout: &StateLayout,
    ) {
        for (index, scanned) in scan.directories.iter().enumerate().filter(|(_, scanned)| !scanned.files.is_empty()) {
            self.renew_unstored(scanned, layout);
            for (name, file) in &scanned.files {
                let path = || child_path(&scanned.path, name);
                let is_distrusted =
                    !closed.is_empty() && closed.contains(&path()) && writers.may_reread(path(), file.size);
                let (Some(key), Some(digest)) = (scanned.key, self.digest_if_unchanged(scanned, name, is_distrusted))
                else {
                    self.findings.has_changed_link |= file.has_other_names && !scan.is_whole;
                    changed.push((index, name.clone()));
                    continue;
                };
                let note = &self.record.files(key)[name];
                let has_date = self.disk.abilities.keeps_times && file.kind == StateKind::File && !note.is_hidden;
                if note.stamp != file.stamp
                    && has_date
                    && let Some(stored) = note.stored_entry(name, layout)
                {
                    touched.push(TouchedFile { index, name: name.clone(), digest, root: stored.content.node });
                } else if note.stamp != file.stamp || note.disk_mode != file.mode || note.is_hidden {
                    self.note_as_scanned(key, name, file, digest);
                }
            }
        }
    }

    /// Updates a file's size, stamp, mode and digest in the record, and keeps its dots.
    pub(super) fn note_as_scanned(&mut self, key: DirectoryKey, name: &str, file: &ScannedFile, digest: EntryDigest) {
        let Some(old) = self.record.file(key, name).cloned() else { return };
        let note = FileNote {
            size: file.size,
            stamp: file.stamp,
            disk_mode: file.mode,
            digest: Some(digest),
            is_hidden: false,
            ..old
        };
        self.record.change(RecordChange::File(key, name.to_owned(), Some(note)));
    }

    /// Returns the digest of a scanned file if its content and mode match the record.
    pub(super) fn digest_if_unchanged(
        &self,
        scanned: &DirectoryOnDisk,
        name: &str,
        is_distrusted: bool,
    ) -> Option<EntryDigest> {
        let file = &scanned.files[name];
        let note = self.record.file(scanned.key?, name)?;
        let noted = note.digest?;
        if note.kind != file.kind || note.size != file.size || !note.has_mode(file.mode) {
            return None;
        }
        if file.stamp.is_some() && note.stamp == file.stamp && !is_distrusted {
            return Some(noted);
        }
        let directory = self.disk.open_path(&scanned.path, scanned.identity).ok()?;
        let entry = DiskEntry::at(&directory, name).ok()??;
        lock(&self.save_watch).step();
        // Upgrade a digest in the format of release 0.2. The new digest is computed before the check, so that it cannot
        // include a change made after the check.
        let is_outdated = entry.kind == StateKind::Repository && !repository::is_marked(&noted);
        let digest = if is_outdated { entry.digest(&directory, name).ok()? } else { noted };
        entry.has_digest(&directory, name, Some(noted)).ok()?.then_some(digest)
    }

    /// Marks files as new if they were deleted from the store while this machine excluded them. The deletion may only
    /// have been meant to free space, and this disk may have the last copy.
    fn renew_unstored(&mut self, scanned: &DirectoryOnDisk, layout: &StateLayout) {
        let Some(key) = scanned.key else { return };
        let noted = self.record.directory(key);
        let stored =
            LazyCell::new(|| layout.number_of(noted.note.id()).map(|number| layout.files(number)).unwrap_or_default());
        let mut changes = Vec::new();
        // Skip notes without a digest. They describe the version that the folder came from, and such files follow the
        // changes in the store.
        for (name, note) in self.record.files(key).iter().filter(|(_, note)| note.is_hidden && note.digest.is_some()) {
            if scanned.files.contains_key(name) && !stored.contains_key(note.name(name)) {
                changes.push(RecordChange::File(key, name.clone(), Some(note.as_new())));
            }
        }
        for change in changes {
            self.record.change(change);
        }
    }
}

/// Feeds the files of a list of entries to the ingest service, one entry at a time.
pub(super) struct EntryFeed {
    pub(super) disk: Arc<FolderDisk>,
    pub(super) inbox: Arc<ChangeInbox>,
    /// The path and identity of each scanned directory.
    pub(super) directories: Vec<(TreePath, Option<u64>)>,
    pub(super) cursor: DirectoryCursor,
    pub(super) profile: DagProfile,
    pub(super) scratch: PathBuf,
    pub(super) is_stored: bool,
    /// The time after which no further entry is started.
    pub(super) deadline: Option<Instant>,
    /// The worker's status, which shows how many entries are left.
    pub(super) view: watch::Sender<WorkerView>,
    pub(super) waiting: VecDeque<EntryToRead>,
    pub(super) open: Option<(EntryToRead, EntryInReading)>,
    /// The finished entries. A `NotFound` error means that the entry changed or disappeared while it was read.
    pub(super) done: Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>,
}

pub(super) struct EntryInReading {
    directory: Arc<Dir>,
    entry: DiskEntry,
    stamp: Option<u64>,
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
        let metadata = FileMetadata { mode: self.disk.mode(status), mtime: Some(status.modified) };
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
        if may_be_database(entry.status()) && is_database(&directory.open_file(&job.name)?, entry.status()) {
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
        Ok(EntryInReading { directory, entry, stamp, captured, checkpointed, must_stay, members: Vec::new() })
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
            content: EntryContent { kind: entry.kind, id, size, mode: self.disk.mode(entry.status()), node, logs },
            digest,
            id_as_cut: group_id(files().map(|(path, read)| (path, read.id_as_cut))),
            stamp: reading.stamp,
            is_stored: self.is_stored,
        })
    }

    /// Builds the directory nodes of a repository, innermost first, and returns the link to its root.
    fn link_repository(&self, reading: &EntryInReading, made: &mut Vec<Chunk>) -> io::Result<ChildLink> {
        let mut open = HashMap::<&str, DirectoryEditor>::new();
        let mut close = |directory: Option<DirectoryEditor>, status| {
            let mut directory = directory.unwrap_or_default();
            directory.metadata.mode = self.disk.mode(status);
            directory.finish(&self.profile, &mut |chunk| made.push(chunk)).map_err(io::Error::other)
        };
        for ((path, status), read) in reading.entry.members.iter().zip(&reading.members).skip(1).rev() {
            let link = read.map_or_else(|| close(open.remove(&**path), status), |read| Ok(read.node))?;
            let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
            open.entry(above).or_default().set(name, Some(link)).map_err(io::Error::other)?;
        }
        close(open.remove(""), reading.entry.status())
    }
}
