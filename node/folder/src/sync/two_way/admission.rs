//! Removes from a two-way round the changed files that are [still being written](crate::sync::busy) or
//! [damaged](crate::sync::verify), or that the [intake](crate::sync::intake) defers to a later round.

use std::{collections::HashSet, mem};

use p2p_node_platform::OpenFiles;
use p2p_node_util::{io_reason::SkipCause, lock};
use p2p_node_vfs::tree::TreePath;
use p2p_protocol::two_way::{EntryContent, StateKind, StateLayout};

use super::{
    OpenFolder, child_path,
    read::ReadEntry,
    record::{FileNote, TOP},
    round::TwoWayRound,
    scan::{DirectoryOnDisk, FolderScan},
    send::FoundChanges,
};
use crate::sync::{
    busy::{BusyFiles, BusySign, RunningCopies, is_unfinished, may_be_copying},
    intake::{ChangedFile, FileIntake, IntakeVerdict, SMALL_BYTES},
    renames::{FileInFolder, RenameTracker, ReportedRenames},
    save_watch::WaitCause,
    space::NO_SPACE,
    verify::Difference,
};

/// Identifies the small changed entries, which may be saved before the others.
pub(super) struct SmallEntries {
    /// The work trees of changed git repositories. Their files must be saved together with the repository.
    checkouts: HashSet<TreePath>,
}

impl SmallEntries {
    pub(super) fn among(scan: &FolderScan, changed: &[(usize, String)]) -> Self {
        let repositories = changed.iter().filter(|(_, name)| name == ".git");
        Self { checkouts: repositories.map(|(index, _)| scan.directories[*index].path.clone()).collect() }
    }

    /// Returns whether an entry counts as small. A repository never does, because its size is unknown.
    pub(super) fn has(&self, scanned: &DirectoryOnDisk, name: &str) -> bool {
        let file = &scanned.files[name];
        let is_checked_out = (0..=scanned.path.len()).any(|end| self.checkouts.contains(&scanned.path[..end]));
        file.kind != StateKind::Repository && file.size < SMALL_BYTES && !is_checked_out
    }
}

impl OpenFolder {
    fn saved_size(&self, scanned: &DirectoryOnDisk, name: &str) -> Option<u64> {
        Some(self.record.file(scanned.key?, name)?.size)
    }

    /// Returns those of the changed files that are being copied, or are open for writing and shorter than their saved
    /// versions.
    pub(super) fn unfinished_files(
        &self,
        found: &FoundChanges,
        renames: &RenameTracker,
        copies: &RunningCopies,
    ) -> HashSet<(usize, String)> {
        let open_files = OpenFiles::default();
        let is_half_written = |(index, name): &&(usize, String)| {
            let scanned = &found.scan.directories[*index];
            let file = &scanned.files[name];
            let path = child_path(&scanned.path, name);
            let renamed = renames.recall(FileInFolder { top: &self.watcher.root, path: &path, inode: file.inode });
            let saved_size = renamed.map(|tracked| tracked.saved_size).or_else(|| self.saved_size(scanned, name));
            let has_shrunk = saved_size.is_some_and(|saved| file.size < saved);
            if file.kind != StateKind::File || !has_shrunk && !may_be_copying(file.modified) {
                return false;
            }
            let opened = self.disk.open_path(&scanned.path, scanned.identity).and_then(|above| above.open_file(name));
            opened.is_ok_and(|file| {
                copies.holds_back(&file, &path, &open_files) || has_shrunk && is_unfinished(&file, name, &open_files)
            })
        };
        found.changed.iter().filter(is_half_written).cloned().collect()
    }

    /// Assigns to each deferred file that was [renamed](crate::sync::renames) its saved content, as if that content had
    /// just been read. Returns the paths of those files.
    pub(super) fn follow_renames(
        &self,
        found: &mut FoundChanges,
        renames: &RenameTracker,
        layout: &StateLayout,
    ) -> HashSet<TreePath> {
        let mut renamed = HashSet::new();
        for (index, name) in &found.left_unread {
            let scanned = &mut found.scan.directories[*index];
            let saved_size = self.saved_size(scanned, name);
            let Some(file) = scanned.files.get_mut(name).filter(|file| file.kind == StateKind::File) else { continue };
            let path = child_path(&scanned.path, name);
            let on_disk = FileInFolder { top: &self.watcher.root, path: &path, inode: file.inode };
            let tracked = renames.recall(on_disk);
            if let Some(size) = tracked.as_ref().map(|tracked| tracked.saved_size).or(saved_size) {
                renames.note_waiting(on_disk, size);
            }
            if saved_size.is_none()
                && let Some(tracked) = tracked
            {
                // Compare the size, because another machine's file may have been written at one of the old paths.
                let mut notes = tracked.paths.iter().filter_map(|path| self.note_at(path));
                let noted = notes.find(|(_, note)| note.size == tracked.saved_size);
                file.read = noted.and_then(|(name, note)| as_saved(name, note, layout)).map(Box::new);
                renamed.insert(path);
            }
        }
        renamed
    }

    /// Assigns to each changed file that is reported as damaged its saved content, so that only its new name or mode is
    /// sent.
    pub(super) fn keep_saved_content(&self, found: &mut FoundChanges, reported: &[Difference], layout: &StateLayout) {
        if reported.is_empty() {
            return;
        }
        let saved_content = |scanned: &DirectoryOnDisk, name: &String| {
            // A database's log has transactions that must be saved.
            if scanned.files[name].has_companions {
                return None;
            }
            let path = child_path(&scanned.path, name);
            let mut alike =
                reported.iter().filter(|known| known.may_be_about(&path, scanned.files[name].inode)).peekable();
            alike.peek()?;
            let status = self.disk.open_path(&scanned.path, scanned.identity).ok()?.status_of(name).ok()?;
            let known = alike.find(|known| known.is_about(&self.watcher.root, &path, &status))?;
            let (saved_name, note) = self.note_at(&known.path)?;
            as_saved(saved_name, note, layout)
        };
        found.changed.retain(|(index, name)| {
            let scanned = &mut found.scan.directories[*index];
            let Some(mut saved) = saved_content(scanned, name) else { return true };
            let Some(file) = scanned.files.get_mut(name) else { return true };
            saved.content.mode = file.mode;
            saved.stamp = file.stamp;
            file.read = Some(saved.into());
            false
        });
    }

    /// Passes the `reported` renames of files that are in the record to the rename tracker.
    pub(super) fn track_renames(&self, reported: ReportedRenames, renames: &RenameTracker) {
        reported.track(&self.watcher.root, renames, |from| Some(self.note_at(from)?.1.size));
    }

    fn note_at<'a>(&'a self, path: &'a [String]) -> Option<(&'a str, &'a FileNote)> {
        let (name, above) = path.split_last()?;
        let key = above.iter().try_fold(TOP, |key, name| self.record.directory(key).children.get(name).copied())?;
        Some((name, self.record.file(key, name)?))
    }
}

/// Returns the content of a recorded file, unless another machine has replaced it.
fn as_saved(disk_name: &str, note: &FileNote, layout: &StateLayout) -> Option<ReadEntry> {
    let content = note.stored_entry(disk_name, layout)?.content.clone();
    Some(ReadEntry {
        id_as_cut: content.id,
        content: EntryContent { mode: note.disk_mode, ..content },
        digest: note.digest?,
        // Without a stamp, the next scan notices that the file on disk has different content.
        stamp: None,
        is_stored: true,
    })
}

impl TwoWayRound<'_> {
    /// Postpones the files that are being written to a later round, up to a deadline. Returns the files that the
    /// previous round postponed.
    pub(super) fn postpone_busy(&mut self, found: &mut FoundChanges) -> BusyFiles {
        if found.scan.directories.is_empty() {
            return BusyFiles::default();
        }
        let before = mem::take(&mut self.worker.busy);
        found.changed.retain(|changed| {
            let scanned = &found.scan.directories[changed.0];
            let file = &scanned.files[&changed.1];
            let sign = if found.unfinished.contains(changed) {
                BusySign::Unfinished
            } else if file.is_busy && self.order.is_hurried {
                BusySign::Written
            } else {
                return true;
            };
            let waits = self.worker.busy.postpone(child_path(&scanned.path, &changed.1), file.size, sign, &before);
            if waits {
                found.left_unread.push(changed.clone());
            }
            !waits
        });
        lock(&self.worker.save_watch).note_busy(&self.worker.busy);
        before
    }

    /// Defers to the next round the files that changed while small rounds were overtaking this one.
    pub(super) fn leave_unread(&mut self, found: &mut FoundChanges, were_busy: &BusyFiles) {
        self.judge(found, were_busy, |intake, file, _| match intake.space.verdict(&file) {
            IntakeVerdict::Read => IntakeVerdict::Later,
            verdict => verdict,
        });
        found.has_more |= !found.changed_slots.is_empty();
    }

    /// Keeps only those changed files in `found` that this round should read. `were_busy` holds the files that the
    /// previous round postponed.
    pub(super) fn admit(&mut self, found: &mut FoundChanges, were_busy: &BusyFiles) {
        if self.order.overtakes.is_some() {
            return self.judge(found, were_busy, |intake, file, _| intake.space.verdict(&file));
        }
        if found.scan.directories.is_empty() {
            return;
        }
        let directories = &found.scan.directories;
        let small = SmallEntries::among(&found.scan, &found.changed);
        // Do not split the round if the user has answered a question: the answer applies to the whole folder as this
        // round found it.
        let splits = !lock(&self.worker.intake).takes_large
            && self.order.answer.is_none()
            && found.changed.iter().any(|(index, name)| directories[*index].files[name].size >= SMALL_BYTES)
            && found.changed.iter().any(|(index, name)| small.has(&directories[*index], name));
        lock(&self.worker.intake).space.begin_round();
        self.judge(found, were_busy, |intake, file, (scanned, name)| {
            intake.admit(file, splits && !small.has(scanned, name))
        });
    }

    /// Removes from `found` every changed file for which `verdict_of` does not return `Read`.
    fn judge(
        &mut self,
        found: &mut FoundChanges,
        were_busy: &BusyFiles,
        verdict_of: impl Fn(&mut FileIntake, ChangedFile, (&DirectoryOnDisk, &str)) -> IntakeVerdict,
    ) {
        let folder = &mut *lock(&self.folder.0);
        let intake = &mut *lock(&self.worker.intake);
        found.changed.retain(|(index, name)| {
            let scanned = &found.scan.directories[*index];
            let path = child_path(&scanned.path, name);
            let on_disk = &scanned.files[name];
            let saved_size = folder.saved_size(scanned, name);
            let file = ChangedFile::new(&path, on_disk.size, saved_size, on_disk.stamp.unwrap_or(0));
            match verdict_of(intake, file, (scanned, name)) {
                IntakeVerdict::Read => return true,
                IntakeVerdict::Later => {
                    self.worker.busy.keep_due(&path, were_busy);
                    found.has_more = true;
                    found.must_yield_later |=
                        !folder.record.is_joined && !scanned.stored_namesakes(name, &self.snapshot.layout).is_empty();
                }
                IntakeVerdict::NoRoom => {
                    folder.findings.skip_for(SkipCause::NoSpace, &scanned.path, name, NO_SPACE);
                    lock(&self.worker.save_watch).note_unsaved(path, WaitCause::NoRoom);
                }
            }
            found.waiting += 1;
            found.left_unread.push((*index, name.clone()));
            false
        });
    }
}
