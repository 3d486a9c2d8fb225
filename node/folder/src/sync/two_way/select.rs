//! Removes from a two-way round the changed files that are [still being written](crate::sync::busy) or
//! [damaged](crate::sync::verify), or that the [intake](crate::sync::intake) defers to a later round.

pub(crate) mod first_contact;
pub(crate) mod twins;

use std::{collections::HashSet, mem};

use p2p_node_util::{io_reason::SkipCause, lock};
use p2p_node_vfs::tree::TreePath;
use p2p_protocol::two_way::StateKind;

use super::{
    context::TwoWayRound,
    disk::child_path,
    listing::{DirectoryOnDisk, FolderScan},
    scan::found::FoundChanges,
};
use crate::sync::{
    busy::{BusyFiles, BusySign},
    intake::{ChangedFile, FileIntake, IntakeVerdict, SMALL_BYTES},
    save_watch::WaitCause,
    space::NO_SPACE,
};

/// Identifies the small changed entries, which may be saved before the others.
pub(crate) struct SmallEntries {
    /// The work trees of changed git repositories. Their files must be saved together with the repository.
    checkouts: HashSet<TreePath>,
}

impl SmallEntries {
    pub(crate) fn among(scan: &FolderScan, changed: &[(usize, String)]) -> Self {
        let repositories = changed.iter().filter(|(_, name)| name == ".git");
        Self { checkouts: repositories.map(|(index, _)| scan.directories[*index].path.clone()).collect() }
    }

    /// Returns whether an entry counts as small. A repository never does, because its size is unknown.
    pub(crate) fn has(&self, scanned: &DirectoryOnDisk, name: &str) -> bool {
        let file = &scanned.files[name];
        let is_checked_out = (0..=scanned.path.len()).any(|end| self.checkouts.contains(&scanned.path[..end]));
        file.kind != StateKind::Repository && file.size < SMALL_BYTES && !is_checked_out
    }
}

impl TwoWayRound<'_> {
    /// Postpones the files that are being written to a later round, up to a deadline. Returns the files that the
    /// previous round postponed.
    pub(crate) fn postpone_busy(&mut self, found: &mut FoundChanges) -> BusyFiles {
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
    pub(crate) fn leave_unread(&mut self, found: &mut FoundChanges, were_busy: &BusyFiles) {
        self.judge(found, were_busy, |intake, file, _| match intake.space.verdict(&file) {
            IntakeVerdict::Read => IntakeVerdict::Later,
            verdict => verdict,
        });
        found.has_more |= !found.changed_slots.is_empty();
    }

    /// Keeps only those changed files in `found` that this round should read. `were_busy` holds the files that the
    /// previous round postponed.
    pub(crate) fn admit(&mut self, found: &mut FoundChanges, were_busy: &BusyFiles) {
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
