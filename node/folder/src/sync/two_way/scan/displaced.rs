//! Monitors *displaced* files: files that were replaced by an incoming version and moved into `.p2p-sync`. They are
//! kept until no program can write to them any more, so that a late write is not lost.

use std::{io, time::Duration};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_platform::OpenFiles;
use p2p_protocol::two_way::StateKind;

use crate::sync::two_way::{
    disk::{
        DISPLACED_ENDING, child_path,
        entry::{COARSE_TICK, DiskEntry},
        remove_all,
    },
    folder::OpenFolder,
    inventory::{InventoryChange, TOP},
};

/// The minimum time for which a displaced file is kept, since a program may have been in the middle of opening it.
/// `BLIND_STAY` applies instead if the system cannot tell whether the file is open.
pub(crate) const MIN_STAY: Duration = Duration::from_secs(1);
const BLIND_STAY: Duration = Duration::from_secs(86_400);
/// The displaced files may take this many bytes, or as many as are free on their disk if that is more. Beyond that, the
/// oldest are deleted early.
const MIN_BUDGET_BYTES: u64 = 1 << 30;

/// The result of examining a displaced file.
enum DisplacedFate {
    Stays,
    Changed,
    Removed,
}

/// Returns the slots of the displaced files that have changed, and deletes those that can no longer change. To free
/// `needed_bytes`, the oldest are deleted early, unless they have changed or are known to be open.
pub(crate) fn examine_displaced(folder: &mut OpenFolder, needed_bytes: u64) -> Vec<u64> {
    // Slot numbers increase over time, so the oldest files come first.
    let sizes: Vec<_> = folder.inventory.displaced.iter().map(|(slot, file)| (*slot, file.note.size)).collect();
    let total_bytes = sizes.iter().map(|(_, size)| *size).fold(0, u64::saturating_add);
    let mut excess = needed_bytes;
    if total_bytes > MIN_BUDGET_BYTES {
        let budget = folder.available_bytes().unwrap_or(u64::MAX).max(MIN_BUDGET_BYTES);
        excess = excess.max(total_bytes.saturating_sub(budget));
    }
    let open_files = OpenFiles::default();
    let mut changed = Vec::new();
    for (slot, size) in sizes {
        let blind_stay = if excess > 0 { MIN_STAY } else { BLIND_STAY };
        match examine(folder, slot, blind_stay, &open_files) {
            Ok(DisplacedFate::Stays) => {}
            Ok(DisplacedFate::Changed) => changed.push(slot),
            Ok(DisplacedFate::Removed) => {
                folder.inventory.change(InventoryChange::Displaced(slot, None));
                excess = excess.saturating_sub(size);
            }
            Err(error) => tracing::debug!(%error, "cannot examine a file that was replaced"),
        }
    }
    changed
}

/// Returns whether a changed displaced file has not been written since it was replaced, judging by its modification
/// time. Its content then changed earlier without a change of its times, which may be bit rot.
pub(crate) fn has_changed_silently(folder: &OpenFolder, slot: u64) -> bool {
    let age = Duration::from_millis(now_milliseconds().abs_diff(folder.inventory.displaced[&slot].since));
    let (place, name) = folder.disk.find_displaced(slot);
    let entry = DiskEntry::at(place, &name).ok().flatten();
    entry.is_some_and(|entry| !entry.was_written_within(age + COARSE_TICK))
}

/// Prevents a changed displaced file from being sent if its path is now excluded. The file is moved back as
/// `NAME.~SLOT~`, the name of an editor's backup, which is excluded together with `NAME`.
fn withhold(folder: &OpenFolder, slot: u64, entry: &DiskEntry) -> io::Result<DisplacedFate> {
    let file = &folder.inventory.displaced[&slot];
    let key = file.heads.first().map_or(Some(TOP), |head| folder.inventory.by_id().get(&head.id).copied());
    let above = key.map(|key| folder.inventory.path(key)).unwrap_or_default();
    if !folder.filter.hides(&child_path(&above, &file.name)) {
        return Ok(DisplacedFate::Changed);
    }
    if entry.kind != StateKind::File || entry.companions().next().is_some() {
        return Ok(DisplacedFate::Stays);
    }
    let directory = folder.open(key.unwrap_or(TOP))?;
    let (place, name) = folder.disk.find_displaced(slot);
    place.move_new(&name, &directory, &format!("{}.~{slot}~", file.name))?;
    directory.sync()?;
    Ok(DisplacedFate::Removed)
}

fn examine(
    folder: &mut OpenFolder,
    slot: u64,
    blind_stay: Duration,
    open_files: &OpenFiles,
) -> io::Result<DisplacedFate> {
    let (place, name) = folder.disk.find_displaced(slot);
    let (Some(file), Some(entry)) = (folder.inventory.displaced.get_mut(&slot), DiskEntry::at(place, &name)?) else {
        return Ok(DisplacedFate::Removed);
    };
    let age = Duration::from_millis(now_milliseconds().abs_diff(file.since));
    let is_final = age >= MIN_STAY && !entry.has_writer(place, &name, open_files).unwrap_or(age < blind_stay);
    let stamp = entry.settled_stamp(&folder.disk);
    let must_read = is_final || stamp.is_none() || stamp != file.note.stamp;
    if must_read && !entry.has_work_of(place, &name, file.note.digest)? {
        return withhold(folder, slot, &entry);
    }
    file.note.stamp = stamp;
    if !is_final {
        return Ok(DisplacedFate::Stays);
    }
    // Rename the entry first, so that after a crash a half-deleted entry counts as a leftover and not as a changed
    // file.
    let leftover = name.trim_end_matches(DISPLACED_ENDING);
    place.rename_new(&name, leftover)?;
    remove_all(place, leftover.as_ref())?;
    entry.companions().try_for_each(|ending| place.remove_file([&name, ending].concat()))?;
    Ok(DisplacedFate::Removed)
}
