//! Syncs a change of a file's modification time alone, as a minor change.
//!
//! A disk's time may differ from the stored one although nobody has changed it: two machines had equal copies, or the
//! disk rounds times. The inventory therefore has the time that each file had on this disk when it was last synced, and
//! only a change of that time is sent. The stored time is read from the entry's root chunk.

use std::io;

use futures::{StreamExt as _, stream};
use p2p_node_platform::FileTime;
use p2p_node_util::lock;
use p2p_protocol::dag::ChildLink;

use super::{
    compare::note_as_scanned,
    found::{FoundChanges, TouchedFile},
};
use crate::sync::two_way::{
    context::RoundContext,
    disk::{DiskAbilities, ROUNDING_SECONDS},
    folder::{OpenFolder, ResentFile},
    inventory::{FileNote, InventoryChange},
    listing::SentDate,
};

/// Time zones differ by multiples of a quarter of an hour, and by at most 26 hours.
const ZONE_STEP_SECONDS: u64 = 15 * 60;
const MAX_ZONE_SECONDS: u64 = 26 * 3600;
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

/// Returns whether two times, in Unix seconds, may be the same one on a disk with these `abilities`.
fn is_same_date(one: i64, other: i64, abilities: DiskAbilities) -> bool {
    let padded = one.abs_diff(other).saturating_add(ROUNDING_SECONDS);
    let is_zone_shift =
        padded <= MAX_ZONE_SECONDS + 2 * ROUNDING_SECONDS && padded % ZONE_STEP_SECONDS <= 2 * ROUNDING_SECONDS;
    one == other || abilities.has_fat_times && is_zone_shift
}

/// Adds the touched files that have new times to the changes, and decides with which time each touched file is sent. A
/// file that cannot be checked keeps its old stamp, so that the next scan tries again.
pub(crate) async fn find_new_dates(round: &RoundContext<'_>, mut found: FoundChanges) -> io::Result<FoundChanges> {
    if found.touched.is_empty() {
        return Ok(found);
    }
    let dated = with_stored_dates(round, std::mem::take(&mut found.touched), |file| file.root).await;
    let sorted = round.folder.with(move |folder| {
        for (TouchedFile { index, name, digest, .. }, stored) in dated {
            let scanned = &mut found.scan.directories[index];
            let (Some(key), Some(file)) = (scanned.key, scanned.files.get_mut(&name)) else { continue };
            let Some(digest) = digest else {
                file.sent_date = stored.map_or(SentDate::OnDisk, SentDate::Stored);
                continue;
            };
            let synced = folder.inventory.file(key, &name).and_then(|note| note.date);
            let mut known = synced.into_iter().chain(stored.map(|(seconds, _)| seconds));
            if known.any(|date| is_same_date(date, file.modified, folder.disk.abilities)) {
                note_as_scanned(folder, key, &name, file, digest);
            } else {
                file.sent_date = SentDate::Changed;
                found.changed.push((index, name));
            }
        }
        found.changed.sort_unstable();
        Ok(found)
    });
    sorted.await
}

/// Gives the `files` that another machine has sent again their stored times.
pub(crate) async fn apply_new_dates(round: &RoundContext<'_>, files: Vec<ResentFile>) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let dated = with_stored_dates(round, files, |file| file.root).await;
    let applied = round.folder.with(move |folder| {
        for (file, date) in dated {
            // Failing to set a time must not hold up the sync. It fails, for example, on a file that another user
            // owns.
            if let Some(Err(error)) = date.map(|date| set_date(folder, &file, date)) {
                tracing::debug!(%error, "cannot set the date of a file");
            }
        }
        Ok(())
    });
    applied.await
}

fn set_date(folder: &mut OpenFolder, resent: &ResentFile, date: FileTime) -> io::Result<()> {
    let ResentFile { directory, disk_name, .. } = resent;
    let above = folder.open(*directory)?;
    let on_disk = above.status_of(disk_name)?.modified.0;
    let note = folder.inventory.file(*directory, disk_name).ok_or(io::ErrorKind::NotFound)?.clone();
    // A time that the user has just changed here is the later change, and the next scan sends it.
    let is_unsent = note.date.is_some_and(|synced| !is_same_date(synced, on_disk, folder.disk.abilities));
    if is_unsent || on_disk == date.0 {
        return Ok(());
    }
    folder.check_unchanged(&above, disk_name, Some(&note))?;
    above.set_time_of(disk_name, date)?;
    let note = FileNote { date: Some(above.status_of(disk_name)?.modified.0), ..note };
    folder.inventory.change(InventoryChange::File(*directory, disk_name.clone(), Some(note)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::two_way::disk::probe;

    #[test]
    fn only_fat_ignores_a_shift_by_a_time_zone() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let usual = probe(&p2p_node_platform::Dir::open(directory.path())?)?;
        let fat = DiskAbilities { has_fat_times: true, ..usual };
        for (shift, is_same_on_fat) in [(1, true), (-3600, true), (20_701, true), (60, false), (2 * 86_400, false)] {
            assert_eq!(is_same_date(0, shift, fat), is_same_on_fat, "{shift}");
            assert!(!is_same_date(0, shift, usual), "{shift}");
        }
        Ok(())
    }
}
