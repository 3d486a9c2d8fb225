//! Syncs a file's modification time when the user sets it to an earlier date, as photo tools do. Any other change of
//! the time alone does not trigger a sync.
//!
//! Times only ever move backwards, so machines cannot undo each other's changes, even if one of them ignores times. The
//! stored time is read from the entry's root chunk.
//!
//! Because a later time is not synced, the disks may disagree, and a file that is sent again carries the time of its
//! sender's disk. A difference from the stored time therefore does not prove a correction. The inventory keeps the
//! earliest time with which each file has been synced, and only a time before that one is sent or applied.

use std::io;

use futures::{StreamExt as _, stream};
use p2p_node_platform::{FileHandle as _, FileTime};
use p2p_node_util::lock;
use p2p_protocol::dag::ChildLink;

use super::{
    compare::note_as_scanned,
    found::{FoundChanges, TouchedFile},
};
use crate::sync::two_way::{
    context::RoundContext,
    disk::ROUNDING_SECONDS,
    folder::{OpenFolder, ResentFile},
    inventory::{DirectoryKey, FileNote, InventoryChange},
};

/// A time counts as set back if it is more than this many seconds before the earliest synced time. The margin is needed
/// because times on FAT shift with the time zone.
const MIN_CORRECTION_SECONDS: i64 = 86_400;
const CONCURRENT_ROOTS: usize = 32;

/// Returns each of the `files` with its stored modification time, if it has one. Files whose root chunk is
/// unavailable are omitted.
async fn with_stored_dates<F>(
    round: &RoundContext<'_>,
    files: Vec<F>,
    root_of: fn(&F) -> ChildLink,
) -> Vec<(F, Option<FileTime>)> {
    let reads = stream::iter(files).map(|file| async move {
        let date = round.snapshot.reader.modified(root_of(&file)).await;
        lock(&round.worker.save_watch).step();
        Some((file, date.ok()?))
    });
    reads.buffer_unordered(CONCURRENT_ROOTS).filter_map(std::future::ready).collect().await
}

/// Adds the touched files whose times were set back to the changes, and records the new stamps of the other touched
/// files. A file that cannot be checked keeps its old stamp, so that the next scan tries again.
pub(crate) async fn find_corrected_dates(
    round: &RoundContext<'_>,
    mut found: FoundChanges,
) -> io::Result<FoundChanges> {
    if found.touched.is_empty() {
        return Ok(found);
    }
    let dated = with_stored_dates(round, std::mem::take(&mut found.touched), |file| file.root).await;
    let sorted = round.folder.with(move |folder| {
        for (TouchedFile { index, name, digest, .. }, stored) in dated {
            let scanned = &mut found.scan.directories[index];
            let (Some(key), Some(file)) = (scanned.key, scanned.files.get_mut(&name)) else { continue };
            let earliest = stored.map(|(stored, _)| note_date(folder, key, &name, stored));
            if earliest.is_some_and(|earliest| earliest.saturating_sub(file.modified) > MIN_CORRECTION_SECONDS) {
                file.is_backdated = true;
                found.changed.push((index, name));
            } else {
                note_as_scanned(folder, key, &name, file, digest);
            }
        }
        found.changed.sort_unstable();
        Ok(found)
    });
    sorted.await
}

/// Gives the `files` their stored dates, where another machine has set those back.
pub(crate) async fn apply_corrected_dates(round: &RoundContext<'_>, files: Vec<ResentFile>) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let dated = with_stored_dates(round, files, |file| file.root).await;
    let applied = round.folder.with(move |folder| {
        for (file, date) in dated {
            // Failing to set a time must not hold up the sync. It fails, for example, on a file that another user
            // owns.
            if let Some(Err(error)) = date.map(|date| set_earlier_date(folder, &file, date)) {
                tracing::debug!(%error, "cannot set the date of a file back");
            }
        }
        Ok(())
    });
    applied.await
}

/// Records that a file has been synced with `date`, and returns the earliest such date.
fn note_date(folder: &mut OpenFolder, key: DirectoryKey, name: &str, date: i64) -> i64 {
    let Some(old) = folder.inventory.file(key, name) else { return date };
    if let Some(earliest) = old.earliest_date.filter(|earliest| *earliest <= date) {
        return earliest;
    }
    let note = FileNote { earliest_date: Some(date), ..old.clone() };
    folder.inventory.change(InventoryChange::File(key, name.to_owned(), Some(note)));
    date
}

fn set_earlier_date(folder: &mut OpenFolder, resent: &ResentFile, date: FileTime) -> io::Result<()> {
    let ResentFile { directory, disk_name, has_new_mode, .. } = resent;
    let above = folder.open(*directory)?;
    let on_disk = above.open_file(disk_name)?.status()?.modified.0;
    let earliest = folder.inventory.file(*directory, disk_name).and_then(|note| note.earliest_date).unwrap_or(on_disk);
    note_date(folder, *directory, disk_name, earliest.min(date.0));
    if *has_new_mode || earliest.min(on_disk).saturating_sub(date.0) <= ROUNDING_SECONDS {
        return Ok(());
    }
    folder.check_unchanged(&above, disk_name, folder.inventory.file(*directory, disk_name))?;
    above.set_time_of(disk_name, date)
}
