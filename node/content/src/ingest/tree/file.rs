//! Implements the steps of a tree walk that read files, databases and symbolic links.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    path::{Component, Path},
};

use p2p_node_platform::{self as platform, FileHandle as _, FileKind, FileStatus};
use p2p_node_util::io_reason::SkipCause;
use p2p_protocol::{
    catalogue::ContentKind,
    dag::{self, DagLink, EntryAttributes},
    two_way::DatabaseLog,
};

use super::{CHANGED, IngestBatch, ONLINE_ONLY, TreeReader, UnreadableEntry, WalkEntry, WalkFinding, failure};
use crate::{
    ingest::{
        FileAdvice, FoundFile,
        database::{self, DatabaseCapture, DatabaseFile},
        open_file::{FileReadStep, KEEPS_CHANGING, OpenFile},
    },
    scan_cache::{PathId, RecordedEntry},
    scanner::{check_git_file, companions, logs_beside, may_be_database},
};

impl TreeReader {
    pub(super) fn begin_file(&mut self, entry: &WalkEntry, name: &str, batch: &mut IngestBatch) -> io::Result<()> {
        let has_log = !self.options.dry_run && self.frames.last().is_some_and(|frame| frame.logged.contains(name));
        if has_log {
            self.begin_database(entry, name, true);
            return Ok(());
        }
        if self.frames.is_empty() && !self.options.dry_run && !logs_beside(&self.top).is_empty() {
            return self.begin_single_database(entry, name);
        }
        if let Some(unchanged) = self.unchanged(name, || self.status_of(&entry.listed.raw).ok()) {
            return self.reuse(&entry.listed.raw, name, unchanged, batch);
        }
        let file = self.open_file(&entry.listed.raw)?;
        let status = file.status()?;
        if status.kind != FileKind::File {
            return Err(failure(CHANGED));
        }
        if self.guide.is_some()
            && let Some(repository) = &self.repository
        {
            check_git_file(&self.path(name)[repository.depth..], &status)?;
        }
        if self.options.dry_run {
            self.stats.files += 1;
            self.stats.bytes += status.size;
            self.names.push(self.display_path(name));
        } else if !self.frames.is_empty() && database::is_database(&file, &status) {
            self.begin_database(entry, name, true);
        } else if self.is_admitted(entry, UnreadableEntry::new(name), &[(name, status)], Some(&file)) {
            let attributes = self.attributes_of(name, &status, Some(&file))?;
            self.start_reading(name, &status, attributes, (file, status));
        }
        Ok(())
    }

    /// Starts reading a database that is added without its folder, so that its log cannot be stored beside it.
    fn begin_single_database(&mut self, entry: &WalkEntry, name: &str) -> io::Result<()> {
        // The file's stamp does not cover its log.
        self.scan = None;
        let (copy, status) = database::copy_with_log(&self.top, &self.scratch)?;
        let attributes = self.attributes_of(name, &status, Some(&self.open_file(&entry.listed.raw)?))?;
        let copy_status = copy.status()?;
        self.start_reading(name, &status, attributes, (copy, copy_status));
        Ok(())
    }

    fn open_file(&self, raw: &OsStr) -> io::Result<File> {
        self.directory()?.map_or_else(|| platform::open_file(raw.as_ref()), |directory| directory.open_file(raw))
    }

    fn is_placeholder(&self, raw: &OsStr) -> bool {
        matches!(self.directory(), Ok(Some(directory)) if (self.has_placeholder)(directory, raw))
    }

    /// Takes an online-only cloud file from the previous version, because reading it would download it.
    pub(super) fn skip_placeholder(&mut self, name: &str) -> io::Result<()> {
        if self.repository.is_some() {
            return Err(failure(ONLINE_ONLY));
        }
        // For a database, the logs are taken from the previous version too, because the logs on disk would corrupt the
        // older database.
        let is_database = self.status_of(name.as_ref()).is_ok_and(|found| may_be_database(&found))
            && self.take_companions(name).iter().all(|other| other.kind == FileKind::File);
        self.stats.placeholders += 1;
        // Placeholders count as files, so that a synced folder whose files are all online-only does not look emptied.
        self.stats.files += u64::from(self.guide.is_some());
        self.unreadable.push(UnreadableEntry { is_database, ..UnreadableEntry::new(name) });
        Ok(())
    }

    /// Asks the guide whether to read `members`: a single file, or a database followed by its logs. If not, queues
    /// `previous` to be taken from the previous version, and returns `false`.
    fn is_admitted(
        &mut self,
        entry: &WalkEntry,
        previous: UnreadableEntry,
        members: &[(&str, FileStatus)],
        file: Option<&File>,
    ) -> bool {
        let (Some(guide), Some((name, own))) = (self.adviser(), members.first()) else { return true };
        let last_reading = |(name, status): &(&str, FileStatus)| self.scan.as_ref()?.last_reading(name, status);
        let readings: Vec<_> = members.iter().map(last_reading).collect();
        // With unchanged stamps, the file is only being read because a periodic re-read is due or its stamp is
        // distrusted. It must not be postponed, because no later walk would retry it.
        if readings.iter().all(|reading| reading.is_some_and(|(_, has_same_stamp)| has_same_stamp)) {
            return true;
        }
        let statuses = || members.iter().map(|(_, status)| status);
        let size = statuses().map(|status| status.size).sum();
        let modified = statuses().map(|status| status.modified).fold(own.modified, Ord::max);
        let saved_size = readings[0].map(|_| readings.iter().flatten().map(|(size, _)| size).sum());
        let found = FoundFile { status: FileStatus { size, modified, ..*own }, file, saved_size, is_new: entry.is_new };
        match guide.advise(&self.path(name), &found) {
            FileAdvice::Read => return true,
            FileAdvice::Postpone => self.unreadable.push(previous.or_read(entry)),
            FileAdvice::Keep => self.unreadable.push(previous),
            FileAdvice::Refuse(why) => {
                self.record_failure_of(UnreadableEntry { cause: SkipCause::NoSpace, ..previous }, why)
            }
        }
        self.stats.files += 1;
        false
    }

    /// Returns the recorded entry of a file if the file is unchanged and need not be read.
    fn unchanged(
        &self,
        name: &str,
        status: impl FnOnce() -> Option<FileStatus>,
    ) -> Option<(PathId, RecordedEntry, FileStatus)> {
        let found = self.scan.as_ref()?.unchanged(name, status)?;
        (!self.guide.as_ref().is_some_and(|guide| guide.distrusts(&self.path(name), &found.2))).then_some(found)
    }

    fn reuse(
        &mut self,
        raw: &OsStr,
        name: &str,
        (id, mut recorded, status): (PathId, RecordedEntry, FileStatus),
        batch: &mut IngestBatch,
    ) -> io::Result<()> {
        // Setting an extended attribute changes the stamp, so an unchanged file that had none does not need to be
        // opened.
        let may_have_extended = self.has_attributes() && recorded.attributes != Some(0);
        let may_have_acl = self.records_portable_modes() && recorded.attributes.is_some_and(|of| of != 0);
        let file = (may_have_extended || may_have_acl).then(|| self.open_file(raw)).transpose()?;
        let attributes = self.attributes_of(name, &status, file.as_ref())?;
        if may_have_extended {
            recorded.attributes = Some(u64::from(!attributes.extended.is_empty()));
        }
        let link = recorded.link;
        self.scan.as_mut().into_iter().zip([recorded]).for_each(|(scan, entry)| scan.reuse(id, entry, &status, batch));
        self.count_file(name, &status, false);
        self.finish_file(name.to_owned(), link, ContentKind::File, attributes, batch);
        Ok(())
    }

    fn count_file(&mut self, name: &str, status: &FileStatus, is_read: bool) {
        self.stats.files += 1;
        if status.links > 1 {
            self.notify(name, WalkFinding::HardLink { inode: status.id.inode, is_read });
        }
    }

    /// Starts reading a file from `content`, which may be a temporary copy. `status` is that of the original file.
    fn start_reading(
        &mut self,
        name: &str,
        status: &FileStatus,
        attributes: EntryAttributes,
        content: (File, FileStatus),
    ) {
        self.count_file(name, status, true);
        let mut has_extended = self.has_attributes().then_some(!attributes.extended.is_empty());
        // The next add must open this file too, if an ACL may have narrowed its mode.
        if self.records_portable_modes() && attributes.mode != dag::notable_mode(status.mode, false) {
            has_extended = Some(true);
        }
        self.scan.iter_mut().for_each(|scan| scan.begin_file(name, status, has_extended));
        let mut file =
            OpenFile::new(name.to_owned(), content.0, content.1, self.metadata(name, status), self.profile.clone());
        file.waits_for_writer = self.adviser().is_some();
        file.stored_leaves =
            self.scan.as_ref().and_then(|scan| scan.standard_leaves(name, status.size)).unwrap_or_default();
        self.file = Some((file, attributes));
    }

    pub(super) fn read_file(&mut self, batch: &mut IngestBatch) {
        let Some((mut open, attributes)) = self.file.take() else { return };
        let from = batch.position();
        let step = open.step(&mut self.chunker, batch);
        self.collect(batch, from, if let FileReadStep::Done(link) = step { Some(link) } else { None });
        match step {
            FileReadStep::More => self.file = Some((open, attributes)),
            FileReadStep::Done(link) => self.finish_file(open.name, link, ContentKind::File, attributes, batch),
            // Only a database that is read in place returns `Changed`. Its companion files have not been read yet, so
            // the snapshot can start over.
            FileReadStep::Changed => {
                self.stats.files -= 1;
                let entry = WalkEntry { is_new: true, ..WalkEntry::of_kind(open.name.as_ref(), FileKind::File) };
                self.begin_database(&entry, &open.name, false);
            }
            FileReadStep::Failed(why) => {
                let is_database = !open.rereads;
                self.database.retain(|_| !is_database);
                self.record_failure_of(UnreadableEntry { is_database, ..UnreadableEntry::new(&open.name) }, why);
            }
        }
    }

    fn finish_file(
        &mut self,
        name: String,
        link: DagLink,
        kind: ContentKind,
        own: EntryAttributes,
        batch: &mut IngestBatch,
    ) {
        let attributes = self.emit_attributes(&name, own, None, batch);
        self.finish_entry(name, link, kind, attributes);
    }

    /// Marks the companion files of the database `name` so that the walk does not read them separately. Returns their
    /// statuses.
    fn take_companions(&mut self, name: &str) -> Vec<FileStatus> {
        let others: Vec<_> = companions(name).filter_map(|name| self.status_of(name.as_ref()).ok()).collect();
        // If one of these names is not a regular file, the entries are read as usual.
        if others.iter().all(|other| other.kind == FileKind::File)
            && let Some(frame) = self.frames.last_mut()
        {
            frame.taken.extend(companions(name));
        }
        others
    }

    /// Starts reading a database and its companion files. Either all of them come from the disk, or all from the
    /// previous version.
    fn begin_database(&mut self, entry: &WalkEntry, name: &str, in_place: bool) {
        self.database.clear();
        let own = self.status_of(&entry.listed.raw).ok();
        self.take_companions(name);
        let previous = || UnreadableEntry { is_database: true, ..UnreadableEntry::new(name) };
        if DatabaseLog::ALL.iter().any(|log| self.is_placeholder([name, log.ending()].concat().as_ref())) {
            return self.record_failure_of(previous(), "its log or journal is online-only; download that file");
        }
        let logs = DatabaseLog::ALL.map(|log| [name, log.ending()].concat());
        let logs = logs.iter().filter_map(|log| Some((log.as_str(), self.status_of(log.as_ref()).ok()?)));
        let members: Vec<_> =
            own.map(|own| (name, own)).into_iter().chain(logs.filter(|(_, log)| log.size > 0)).collect();
        if own.is_some() && !self.is_admitted(entry, previous(), &members, None) {
            return;
        }
        let is_recorded = |name: &str, status: &FileStatus| self.unchanged(name, || Some(*status)).is_some();
        let captured = self.directory().and_then(|directory| {
            let directory = directory.ok_or_else(|| failure(CHANGED))?;
            DatabaseCapture { directory, name, in_place, scratch: &self.scratch, is_recorded: &is_recorded }.run()
        });
        match captured {
            Ok(Some(mut files)) => {
                files.retain(|file| {
                    file.name == name || self.frames.last().is_some_and(|of| of.taken.contains(&file.name))
                });
                // A real database keeps its logs even if they are excluded, because it would be corrupt without them.
                // An unrelated file such as `travel-journal` beside `travel` can still be excluded.
                let is_database = own.is_some_and(|own| own.size > 0 && may_be_database(&own));
                let count = files.len();
                files.retain(|file| !self.filter.excludes(&self.inside, &file.name, false) || is_database);
                self.stats.excluded += (count - files.len()) as u64;
                self.database = files.into();
            }
            Ok(None) => self.record_failure_of(previous(), KEEPS_CHANGING),
            Err(why) => self.record_error(previous(), &why),
        }
    }

    pub(super) fn begin_database_file(&mut self, file: DatabaseFile, batch: &mut IngestBatch) {
        let DatabaseFile { name, status, content, is_original } = file;
        let begun = match content {
            Some(content) => content.status().and_then(|copy| {
                // The original journal may have been deleted since it was copied, so a failure to open it is ignored.
                let attributes = self.attributes_of(&name, &status, self.open_file(name.as_ref()).ok().as_ref())?;
                self.start_reading(&name, &status, attributes, (content, if is_original { status } else { copy }));
                self.file.iter_mut().for_each(|(file, _)| file.rereads = !is_original);
                Ok(())
            }),
            None => match self.scan.as_ref().and_then(|scan| scan.recorded_file(&name)) {
                Some((id, recorded)) => self.reuse(name.as_ref(), &name, (id, recorded, status), batch),
                None => Err(failure(CHANGED)),
            },
        };
        if let Err(why) = begun {
            self.record_error(UnreadableEntry::new(&name), &why);
        }
    }

    pub(super) fn read_link(&mut self, raw: &OsStr, name: &str, batch: &mut IngestBatch) -> io::Result<()> {
        let target = match self.directory()? {
            Some(directory) => directory.read_link(raw)?,
            None => Path::new(raw).read_link()?.into_os_string().into_encoded_bytes(),
        };
        self.stats.external_links += u64::from(self.points_outside(&target));
        let status = self.options.preserve.then(|| self.status_of(raw)).transpose()?;
        let metadata = status.map(|status| self.metadata(name, &status)).unwrap_or_default();
        let attributes = status.map(|status| self.attributes_of(name, &status, None::<&File>)).transpose()?;
        let made = dag::symlink_with_profile(&target, metadata, &self.profile);
        let link = self.emit((name, FileKind::Symlink), batch, |batch| {
            let (chunk, link) = made.map_err(io::Error::other)?;
            batch.push(chunk);
            io::Result::Ok(link)
        })?;
        self.finish_file(name.to_owned(), link, ContentKind::Symlink, attributes.unwrap_or_default(), batch);
        Ok(())
    }

    /// Returns whether a link in the current directory points outside the tree, judging by its target text alone.
    fn points_outside(&self, target: &[u8]) -> bool {
        let target = platform::os_str(target);
        let target = Path::new(&target);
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
}
