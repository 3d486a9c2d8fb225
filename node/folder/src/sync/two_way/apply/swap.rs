//! Replaces and deletes a user's files by renaming, so that no file is ever overwritten or unlinked directly.
//!
//! The new file is staged in the private directory as `SLOT`, and the old file is moved there as `SLOT.old`. Which of
//! the two exist shows how far a swap has progressed, even after a crash. A program can always write to the old file
//! between the check and the rename, so it is examined afterwards, and again once no program has it open.

use std::{
    collections::HashSet,
    io::{self, ErrorKind},
};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::scanner::companion_endings;
use p2p_node_platform::{self as platform};
use p2p_protocol::two_way::StateKind;

use super::{
    former_access::FormerAccess,
    patterns::{allow_arriving_stashes, keep_patterns},
};
use crate::sync::two_way::{
    disk::{DirectoryCursor, displaced_name, entry::DiskEntry, remove_all, status_in},
    fetch::git_fetches::OwnFetches,
    folder::OpenFolder,
    inventory::{DirectoryKey, DisplacedFile, FileNote, FileSwap, InventoryChange, InventoryIntent},
    plan::directories::settle_move,
};

/// Performs the `swaps`, and returns the outcome of each. Their new files must already be durable.
pub(crate) fn swap_all(folder: &mut OpenFolder, swaps: &[FileSwap]) -> io::Result<Vec<io::Result<()>>> {
    keep_patterns(folder, swaps)?;
    allow_arriving_stashes(folder, swaps);
    folder.inventory.change(InventoryChange::Intent(Some(InventoryIntent::Swaps(swaps.to_vec()))));
    folder.flush(HashSet::new())?;
    let mut outcomes = Vec::new();
    let mut cursor = DirectoryCursor::default();
    for swap in swaps {
        match swap_one(folder, swap, &mut cursor) {
            Ok(placed) => {
                note_swap(folder, swap, placed);
                outcomes.push(Ok(()));
            }
            Err(why) => {
                settle_swap(folder, swap)?;
                outcomes.push(Err(why));
            }
        }
    }
    end_intent(folder, swaps.iter().map(|swap| swap.directory).collect())?;
    Ok(outcomes)
}

fn end_intent(folder: &mut OpenFolder, touched: HashSet<DirectoryKey>) -> io::Result<()> {
    folder.inventory.change(InventoryChange::Intent(None));
    folder.disk.private.sync()?;
    folder.flush(touched)
}

/// Performs one swap, and returns the note of the new file with the stamp that was read back from disk.
fn swap_one(folder: &OpenFolder, swap: &FileSwap, cursor: &mut DirectoryCursor) -> io::Result<Option<FileNote>> {
    let private = &folder.disk.private;
    let name = &swap.disk_name;
    let staged = swap.slot.to_string();
    let displaced = displaced_name(swap.slot);
    let before = status_in(private, &staged)?;
    let (directory, old) = folder.check_replaceable(swap.directory, name, cursor)?;
    let former = match folder.inventory.file(swap.directory, name).zip(swap.new.as_ref()) {
        Some((note, new)) if folder.disk.abilities.keeps_modes || !platform::HAS_MODES => {
            FormerAccess::of(&folder.disk, &directory, name, note, new)?
        }
        _ => None,
    };

    let is_single =
        swap.new.is_some() && swap.logs.is_empty() && old.as_ref().is_some_and(|old| old.companions().count() == 0);
    let may_exchange = is_single && folder.disk.can_move_into(&directory, &staged)?;
    if let Some(former) = former.as_ref().filter(|_| may_exchange) {
        former.apply(private, &staged)?;
    }
    let exchanged = may_exchange.then(|| private.exchange_with(&staged, &directory, name));
    let is_impossible = |why: &io::Error| platform::is_unsupported(why) || why.kind() == ErrorKind::CrossesDevices;
    if let Some(exchanged) = exchanged.filter(|done| !done.as_ref().is_err_and(is_impossible)) {
        exchanged?;
        private.move_new(&staged, private, &displaced)?;
    } else {
        // The old database is removed before its logs, and the new one is placed after its logs, so that no program
        // finds a database next to another database's log.
        for ending in old.iter().flat_map(|old| [""].into_iter().chain(old.companions())) {
            folder.disk.displace(&directory, name, swap.slot, ending)?;
        }
        for ending in swap.logs.iter().map(|log| log.ending()).chain(swap.new.as_ref().map(|_| "")) {
            folder.disk.place(&[&staged, ending].concat(), &directory, &[name, ending].concat(), former.as_ref())?;
        }
    }
    let Some((new, mut before)) = swap.new.clone().zip(before) else { return Ok(None) };
    // The inventory must have the narrowed mode, or the next scan would send it to the other machines.
    if former.is_some()
        && let Some(placed) = status_in(&directory, name)?
    {
        before.mode = placed.mode;
    }
    // Take a stamp only if the file is unchanged. Otherwise it would hide a write made between the rename and this
    // check.
    let placed = DiskEntry::inspect(&directory, name, &|_| false).ok().flatten();
    let placed = placed.filter(|placed| {
        placed.members.len() == 1 && swap.logs.is_empty() && placed.status().has_same_content(&before)
    });
    let stamp = placed.and_then(|placed| placed.settled_stamp(&folder.disk));
    let local_bits = if new.kind == StateKind::Link { 0 } else { folder.disk.local_bits(&directory, name) };
    Ok(Some(FileNote { stamp, disk_mode: folder.disk.mode(&before), date: Some(before.modified.0), local_bits, ..new }))
}

/// Records that `placed` now has the name, and that the old file, if there was one, is displaced.
fn note_swap(folder: &mut OpenFolder, swap: &FileSwap, placed: Option<FileNote>) {
    if let Some(old) = folder.inventory.file(swap.directory, &swap.disk_name) {
        if OwnFetches::of(old).is_some() {
            // The fetched objects that the new repository has taken over must be sent again.
            folder.findings.look_again(&folder.inventory.path(swap.directory), &swap.disk_name);
        }
        let displaced = DisplacedFile {
            heads: folder.inventory.upwards(swap.directory).flat_map(|note| note.heads.clone()).collect(),
            name: old.name(&swap.disk_name).to_owned(),
            note: FileNote { stamp: None, ..old.clone() },
            since: now_milliseconds(),
        };
        folder.inventory.change(InventoryChange::Displaced(swap.slot, Some(displaced.into())));
        folder.findings.has_displaced = true;
    }
    folder.inventory.change(InventoryChange::File(swap.directory, swap.disk_name.clone(), placed));
}

/// Determines how far a failed or interrupted swap got, and updates the inventory to match.
fn settle_swap(folder: &mut OpenFolder, swap: &FileSwap) -> io::Result<()> {
    let private = &folder.disk.private;
    let staged = swap.slot.to_string();
    let (place, displaced) = folder.disk.find_displaced(swap.slot);
    let exists = |name: &str| status_in(private, name).map(|status| status.is_some());
    let is_vacated = || status_in(place, &displaced).map(|status| status.is_some());
    let had_old = folder.inventory.file(swap.directory, &swap.disk_name).is_some();
    if let Some(new) = swap.new.as_ref().filter(|_| had_old && swap.logs.is_empty())
        && exists(&staged)?
        && !is_vacated()?
        && !DiskEntry::at(private, &staged)?.map_or(Ok(false), |of| of.has_work_of(private, &staged, new.digest))?
    {
        private.move_new(&staged, private, &displaced)?;
    }
    let is_placed = swap.new.is_some() && !exists(&staged)?;
    let is_vacated = is_vacated()?;
    if !is_placed
        && (is_vacated || !had_old)
        && let Ok(directory) = folder.open(swap.directory)
        && matches!(status_in(&directory, &swap.disk_name), Ok(None))
    {
        // The database is no longer at its path, so move its remaining logs to where the database is.
        for ending in companion_endings() {
            let log = [&swap.disk_name, ending].concat();
            let is_new = swap.logs.iter().any(|log| log.ending() == ending) && !exists(&[&staged, ending].concat())?;
            if is_new {
                let _absent = directory.move_new(&log, private, &[&staged, ending].concat());
            } else if is_vacated && folder.inventory.file(swap.directory, &log).is_none() {
                let _absent = folder.disk.displace(&directory, &swap.disk_name, swap.slot, ending);
            }
        }
    }
    if is_placed || is_vacated {
        note_swap(folder, swap, swap.new.clone().filter(|_| is_placed));
    }
    Ok(())
}

/// Recovers from a crash: records the outcome of the swaps or the move that it interrupted.
pub(crate) fn recover(folder: &mut OpenFolder) -> io::Result<()> {
    match folder.inventory.intent.clone() {
        Some(InventoryIntent::Swaps(swaps)) => swaps.iter().try_for_each(|swap| settle_swap(folder, swap))?,
        Some(InventoryIntent::Move(key, note)) => settle_move(folder, key, note),
        Some(InventoryIntent::Commit(..)) | None => return remove_staged(folder, &[]),
    }
    folder.disk.private.sync_tree()?;
    end_intent(folder, HashSet::new())?;
    remove_staged(folder, &[])
}

/// Removes the staged files that were not put in place, except for those of the `coming` swaps and those in
/// `busy_slots`.
pub(crate) fn remove_staged(folder: &OpenFolder, coming: &[FileSwap]) -> io::Result<()> {
    let slot = |name: &str| name.split('-').next()?.parse::<u64>().ok();
    let is_staged = |name: &str| {
        slot(name).is_some_and(|slot| !folder.busy_slots.contains(&slot) && coming.iter().all(|swap| swap.slot != slot))
    };
    let mut names = folder.disk.private.names()?.into_iter().filter(|name| name.to_str().is_some_and(is_staged));
    names.try_for_each(|name| remove_all(&folder.disk.private, &name))
}
