//! The second phase of a round: selects the changes to send now. It omits the files that are
//! [still being written](crate::sync::busy), that the store already has, or that the [intake](crate::sync::intake)
//! defers to a later round.

pub(crate) mod first_contact;
pub(crate) mod twins;

use std::{collections::HashSet, mem};

use p2p_node_util::{io_reason::SkipCause, lock};
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::StateKind;

use self::{first_contact::FirstContact, twins::recognise_stored};
use super::{
    context::RoundContext,
    disk::child_path,
    listing::{DirectoryOnDisk, FolderScan},
    order::OrderKind,
    scan::{found::FoundChanges, saved_content::saved_size},
};
use crate::sync::{
    FolderSyncError, Result,
    busy::{BusyFiles, BusySign},
    intake::{ChangedFile, FileIntake, IntakeVerdict, SMALL_BYTES},
    save_watch::WaitCause,
    space::NO_SPACE,
};

/// Changes whose `changed` files are all to be read now.
pub(crate) struct SelectedChanges(pub(crate) FoundChanges);

impl SelectedChanges {
    /// Ends the selection, and makes durable what the scan has learnt, because the upload may take days.
    pub(crate) async fn confirm(round: &mut RoundContext<'_>, found: FoundChanges) -> Result<Self> {
        round.folder.with(|folder| folder.flush(HashSet::new())).await?;
        round.worker.save().await?;
        Ok(Self(found))
    }
}

/// Selects the changes of a regular round. Fails if this is a first sync that needs the user's consent.
pub(crate) async fn select(round: &mut RoundContext<'_>, mut found: FoundChanges) -> Result<SelectedChanges> {
    let were_busy = postpone_busy(round, &mut found);
    recognise_stored(round, &mut found.scan, &mut found.changed).await?;
    if round.locked().inventory.is_new() && !found.has_base && !round.order.has_consent {
        let counts = FirstContact::of(&found.scan, &round.snapshot.layout);
        if counts.needs_consent() {
            let record = &round.worker.record;
            return Err(FolderSyncError::Differs { path: record.path(), name: record.name.clone(), counts });
        }
    }
    admit(round, &mut found, &were_busy);
    SelectedChanges::confirm(round, found).await
}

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

/// Postpones the files that are being written to a later round, up to a deadline. Returns the files that the
/// previous round postponed.
pub(crate) fn postpone_busy(round: &mut RoundContext<'_>, found: &mut FoundChanges) -> BusyFiles {
    if found.scan.directories.is_empty() {
        return BusyFiles::default();
    }
    let before = mem::take(&mut round.worker.busy);
    found.changed.retain(|changed| {
        let scanned = &found.scan.directories[changed.0];
        let file = &scanned.files[&changed.1];
        let sign = if found.unfinished.contains(changed) {
            BusySign::Unfinished
        } else if file.is_busy && round.order.kind == OrderKind::Hurried {
            BusySign::Written
        } else {
            return true;
        };
        let waits = round.worker.busy.postpone(child_path(&scanned.path, &changed.1), file.size, sign, &before);
        if waits {
            found.left_unread.push(changed.clone());
        }
        !waits
    });
    lock(&round.worker.save_watch).note_busy(&round.worker.busy);
    before
}

/// Defers to the next round the files that changed while small rounds were overtaking this one.
pub(crate) fn leave_unread(round: &mut RoundContext<'_>, found: &mut FoundChanges, were_busy: &BusyFiles) {
    judge(round, found, were_busy, |intake, file, _| match intake.space.verdict(&file) {
        IntakeVerdict::Read => IntakeVerdict::Later,
        verdict => verdict,
    });
    found.has_more |= !found.changed_slots.is_empty();
}

/// Keeps only those changed files in `found` that this round should read. `were_busy` holds the files that the
/// previous round postponed.
fn admit(round: &mut RoundContext<'_>, found: &mut FoundChanges, were_busy: &BusyFiles) {
    if found.scan.directories.is_empty() {
        return;
    }
    let directories = &found.scan.directories;
    let small = SmallEntries::among(&found.scan, &found.changed);
    // Do not split the round if the user has answered a question: the answer applies to the whole folder as this
    // round found it.
    let splits = !lock(&round.worker.intake).takes_large
        && round.order.answer.is_none()
        && found.changed.iter().any(|(index, name)| directories[*index].files[name].size >= SMALL_BYTES)
        && found.changed.iter().any(|(index, name)| small.has(&directories[*index], name));
    lock(&round.worker.intake).space.begin_round();
    judge(round, found, were_busy, |intake, file, (scanned, name)| {
        intake.admit(file, splits && !small.has(scanned, name))
    });
}

/// Removes from `found` every changed file for which `verdict_of` does not return `Read`.
pub(crate) fn judge(
    round: &mut RoundContext<'_>,
    found: &mut FoundChanges,
    were_busy: &BusyFiles,
    verdict_of: impl Fn(&mut FileIntake, ChangedFile, (&DirectoryOnDisk, &str)) -> IntakeVerdict,
) {
    let folder = &mut *round.locked();
    let intake = &mut *lock(&round.worker.intake);
    found.changed.retain(|(index, name)| {
        let scanned = &found.scan.directories[*index];
        let path = child_path(&scanned.path, name);
        let on_disk = &scanned.files[name];
        let saved_size = saved_size(folder, scanned, name);
        let file = ChangedFile::new(&path, on_disk.size, saved_size, on_disk.stamp.unwrap_or(0));
        match verdict_of(intake, file, (scanned, name)) {
            IntakeVerdict::Read => return true,
            IntakeVerdict::Later => {
                round.worker.busy.keep_due(&path, were_busy);
                found.has_more = true;
                found.must_yield_later |=
                    !folder.inventory.is_joined && !scanned.stored_namesakes(name, &round.snapshot.layout).is_empty();
            }
            IntakeVerdict::NoRoom => {
                folder.findings.skip_for(SkipCause::NoSpace, &scanned.path, name, NO_SPACE);
                lock(&round.worker.save_watch).note_unsaved(path, WaitCause::NoRoom);
            }
        }
        found.waiting += 1;
        found.left_unread.push((*index, name.clone()));
        false
    });
}
