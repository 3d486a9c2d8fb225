//! Makes incidental changes (*side effects*) lose against real edits. A new mode or time, a git fetch, a new empty file
//! or an SQLite checkpoint must neither win a conflict with an edit nor undo a deletion.
//!
//! A new mode or time and a fetch are sent as minor changes, which the merge itself makes yield. The merge cannot
//! distinguish the other side effects from edits, so the writer sends one only after it has heard from the other
//! machines, and only if the entry that it changed is still current. An offline machine defers minor changes too, so
//! that they do not fill its outbox.

use p2p_protocol::two_way::StateKind;

use super::{compare::note_as_scanned, found::FoundChanges};
use crate::sync::{
    Result,
    two_way::{
        context::RoundContext,
        disk::{
            checkpoint,
            entry::{DiskEntry, EntryDigest},
            repository::{has_only_fetched, has_same_work},
        },
        folder::OpenFolder,
        inventory::FileNote,
        listing::{DirectoryOnDisk, SentDate},
    },
};

/// How significantly a changed entry differs from the inventory.
enum ChangeWeight {
    /// Nothing is lost if the entry is replaced. The entry now has this digest.
    SideEffect(EntryDigest),
    /// A repository change of the kind that `git gc` or a fetch of tags makes, but also `git tag`. It may lose a
    /// conflict, but its content must be kept.
    Upkeep,
    Edit,
}

/// Removes side effects from the changes if they lose against a remote change, or must wait for a connection.
pub(crate) async fn settle_side_effects(round: &RoundContext<'_>, mut found: FoundChanges) -> Result<FoundChanges> {
    let is_suspect = |(index, name): &(usize, String)| {
        let folder = &*round.locked();
        let scanned = &found.scan.directories[*index];
        note_of_suspect(folder, scanned, name).is_some() || is_new_and_empty(folder, scanned, name)
    };
    if !found.changed.iter().any(is_suspect) {
        return Ok(found);
    }
    let has_heard = round.worker.direction.name.hear_all().await
        || round.worker.deps.locate.reachable() > 0
        || round.worker.deps.fs.trees().attendance().is_all_connected();
    let layout = round.worker.direction.name.snapshot(&round.order.wishes).await?.layout;
    let settled = round.folder.with(move |folder| {
        found.changed.retain(|(index, name)| {
            let scanned = &found.scan.directories[*index];
            if is_new_and_empty(folder, scanned, name) {
                found.yields |= scanned.stored_namesakes(name, &layout).iter().any(|file| file.content.size > 0);
                if !has_heard {
                    folder.findings.look_again(&scanned.path, name);
                    found.waiting += 1;
                }
                return has_heard;
            }
            let (Some(key), Some(note)) = (scanned.key, note_of_suspect(folder, scanned, name)) else { return true };
            let stands = note.stored_entry(name, &layout).is_some();
            if stands && has_heard {
                return true;
            }
            // A deferred file is not read, or each attempt would read everything that a `chmod -R` has touched.
            let must_read = !stands || note.kind == StateKind::Repository || had_log(note);
            match must_read.then(|| weigh(folder, scanned, name, note)) {
                Some(ChangeWeight::Edit) => true,
                Some(ChangeWeight::Upkeep) if !stands => {
                    found.yields = true;
                    true
                }
                // The commit applies a narrower mode to the other machine's file.
                Some(ChangeWeight::SideEffect(digest)) if !stands && note.digest == Some(digest) => true,
                Some(ChangeWeight::SideEffect(digest)) if !stands => {
                    // Record the file as unchanged, so that the other machine's change replaces it.
                    note_as_scanned(folder, key, name, &scanned.files[name], digest);
                    false
                }
                _ => {
                    folder.findings.look_again(&scanned.path, name);
                    found.waiting += 1;
                    false
                }
            }
        });
        Ok(found)
    });
    Ok(settled.await?)
}

fn had_log(note: &FileNote) -> bool {
    note.digest.as_ref().is_some_and(checkpoint::is_marked)
}

/// Returns whether a file is new and empty. Some programs create such files merely by being opened, for example for
/// a daily note.
fn is_new_and_empty(folder: &OpenFolder, scanned: &DirectoryOnDisk, name: &str) -> bool {
    let file = &scanned.files[name];
    let is_empty = file.kind == StateKind::File && file.size == 0 && !file.has_companions;
    is_empty && folder.inventory.is_joined && scanned.key.and_then(|key| folder.inventory.file(key, name)).is_none()
}

/// Returns the recorded note of a changed entry if the change may be a side effect, judging by the scan alone.
fn note_of_suspect<'a>(folder: &'a OpenFolder, scanned: &DirectoryOnDisk, name: &str) -> Option<&'a FileNote> {
    let file = &scanned.files[name];
    let note = folder.inventory.file(scanned.key?, name)?;
    let is_alike = note.kind == file.kind && note.size == file.size && note.digest.is_some();
    let has_new_metadata = file.sent_date == SentDate::Changed || !note.has_mode(file.mode);
    (had_log(note) || is_alike && (file.kind == StateKind::Repository || has_new_metadata)).then_some(note)
}

/// Reads a changed entry, and classifies the change. If in doubt, it counts as an edit.
fn weigh(folder: &OpenFolder, scanned: &DirectoryOnDisk, name: &str, note: &FileNote) -> ChangeWeight {
    let read = || {
        let directory = folder.disk.open_path(&scanned.path, scanned.identity).ok()?;
        DiskEntry::at(&directory, name).ok()??.digest(&directory, name).ok()
    };
    let (Some(old), Some(new)) = (note.digest, read()) else { return ChangeWeight::Edit };
    match note.kind {
        _ if old == new => ChangeWeight::SideEffect(new),
        StateKind::File if checkpoint::has_same_pages(&old, &new) => ChangeWeight::SideEffect(new),
        StateKind::Repository if has_only_fetched(&old, &new) => ChangeWeight::SideEffect(new),
        StateKind::Repository if has_same_work(&old, &new) => ChangeWeight::Upkeep,
        _ => ChangeWeight::Edit,
    }
}
