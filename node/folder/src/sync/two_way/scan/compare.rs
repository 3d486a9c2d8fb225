//! Finds the scanned files that differ from the folder's inventory.

use std::{cell::LazyCell, collections::HashSet};

use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::{StateKind, StateLayout};

use super::found::{FoundChanges, TouchedFile};
use crate::sync::{
    open_writers::OpenWriters,
    two_way::{
        disk::{
            child_path,
            entry::{DiskEntry, EntryDigest},
            repository,
        },
        folder::OpenFolder,
        inventory::{DirectoryKey, FileNote, InventoryChange},
        listing::{DirectoryOnDisk, ScannedFile},
    },
};

/// Finds the files whose content, mode or time may differ from the inventory. The `closed` files may have been written
/// through a memory map, which does not change their stamps.
pub(crate) fn find_changed_files(
    folder: &mut OpenFolder,
    FoundChanges { scan, changed, touched, .. }: &mut FoundChanges,
    closed: &HashSet<TreePath>,
    writers: &OpenWriters,
    layout: &StateLayout,
) {
    for (index, scanned) in scan.directories.iter().enumerate().filter(|(_, scanned)| !scanned.files.is_empty()) {
        renew_unstored(folder, scanned, layout);
        for (name, file) in &scanned.files {
            let path = || child_path(&scanned.path, name);
            let is_distrusted = !closed.is_empty() && closed.contains(&path()) && writers.may_reread(path(), file.size);
            let note = scanned.key.and_then(|key| folder.inventory.file(key, name));
            let as_touched = |digest| {
                let note = note.filter(|note| note.kind == StateKind::File && !note.is_hidden)?;
                let stored = folder.disk.abilities.keeps_times.then(|| note.stored_entry(name, layout))??;
                Some(TouchedFile { index, name: name.clone(), digest, root: stored.content.node })
            };
            let (Some(key), Some(note), Some(digest)) =
                (scanned.key, note, digest_if_unchanged(folder, scanned, name, is_distrusted))
            else {
                let has_only_new_mode = |note: &FileNote| {
                    !note.has_mode(file.mode) && (note.size, note.date) == (file.size, Some(file.modified))
                };
                if note.is_some_and(has_only_new_mode) {
                    touched.extend(as_touched(None));
                }
                folder.findings.has_changed_link |= file.has_other_names && !scan.is_whole;
                changed.push((index, name.clone()));
                continue;
            };
            // An unchanged stamp proves that the time is unchanged too, whatever an earlier release has noted.
            let has_stamp = file.stamp.is_some() && note.stamp == file.stamp;
            let has_new_date = !has_stamp && note.date.is_some_and(|date| date != file.modified);
            if !has_stamp && has_new_acl_or_group(folder, scanned, name, note) {
                if !has_new_date {
                    touched.extend(as_touched(None));
                }
                changed.push((index, name.clone()));
            } else if let Some(file) = has_new_date.then(|| as_touched(Some(digest))).flatten() {
                touched.push(file);
            } else if (note.stamp, note.disk_mode, note.date) != (file.stamp, file.mode, Some(file.modified))
                || note.is_hidden
            {
                note_as_scanned(folder, key, name, file, digest);
            }
        }
    }
}

/// Returns whether a file's ACL or group has changed so that its synced mode admits too many users.
fn has_new_acl_or_group(folder: &OpenFolder, scanned: &DirectoryOnDisk, name: &str, note: &FileNote) -> bool {
    let is_narrowed = |above| note.narrowed_mode(folder.disk.local_bits(&above, name)) != note.mode;
    note.kind == StateKind::File && folder.disk.open_path(&scanned.path, scanned.identity).is_ok_and(is_narrowed)
}

/// Updates a file's size, stamp, mode, time and digest in the inventory, and keeps its dots.
pub(crate) fn note_as_scanned(
    folder: &mut OpenFolder,
    key: DirectoryKey,
    name: &str,
    file: &ScannedFile,
    digest: EntryDigest,
) {
    let Some(old) = folder.inventory.file(key, name).cloned() else { return };
    let note = FileNote {
        size: file.size,
        stamp: file.stamp,
        disk_mode: file.mode,
        date: Some(file.modified),
        digest: Some(digest),
        is_hidden: false,
        ..old
    };
    folder.inventory.change(InventoryChange::File(key, name.to_owned(), Some(note)));
}

/// Returns the digest of a scanned file if its content and mode match the inventory.
pub(crate) fn digest_if_unchanged(
    folder: &OpenFolder,
    scanned: &DirectoryOnDisk,
    name: &str,
    is_distrusted: bool,
) -> Option<EntryDigest> {
    let file = &scanned.files[name];
    let note = folder.inventory.file(scanned.key?, name)?;
    let noted = note.digest?;
    if note.kind != file.kind || note.size != file.size || !note.has_mode(file.mode) {
        return None;
    }
    if file.stamp.is_some() && note.stamp == file.stamp && !is_distrusted {
        return Some(noted);
    }
    let directory = folder.disk.open_path(&scanned.path, scanned.identity).ok()?;
    let entry = DiskEntry::at(&directory, name).ok()??;
    lock(&folder.save_watch).step();
    // Upgrade a digest in the format of release 0.2. The new digest is computed before the check, so that it cannot
    // include a change made after the check.
    let is_outdated = entry.kind == StateKind::Repository && !repository::is_marked(&noted);
    let digest = if is_outdated { entry.digest(&directory, name).ok()? } else { noted };
    entry.has_digest(&directory, name, Some(noted)).ok()?.then_some(digest)
}

/// Marks files as new if they were deleted from the store while this machine excluded them. The deletion may only
/// have been meant to free space, and this disk may have the last copy.
fn renew_unstored(folder: &mut OpenFolder, scanned: &DirectoryOnDisk, layout: &StateLayout) {
    let Some(key) = scanned.key else { return };
    let noted = folder.inventory.directory(key);
    let stored =
        LazyCell::new(|| layout.number_of(noted.note.id()).map(|number| layout.files(number)).unwrap_or_default());
    let mut changes = Vec::new();
    // Skip notes without a digest. They describe the version that the folder came from, and such files follow the
    // changes in the store.
    for (name, note) in folder.inventory.files(key).iter().filter(|(_, note)| note.is_hidden && note.digest.is_some()) {
        if scanned.files.contains_key(name) && !stored.contains_key(note.name(name)) {
            changes.push(InventoryChange::File(key, name.clone(), Some(note.as_new())));
        }
    }
    for change in changes {
        folder.inventory.change(change);
    }
}
