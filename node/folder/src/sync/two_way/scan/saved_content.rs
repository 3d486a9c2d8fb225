//! Finds the changed files whose saved content must stand for now, because they are half written, or
//! [damaged](crate::sync::verify).

use std::collections::HashSet;

use p2p_node_platform::OpenFiles;
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::{EntryContent, StateKind, StateLayout};

use super::found::FoundChanges;
use crate::sync::{
    busy::{RunningCopies, is_unfinished, may_be_copying},
    renames::{FileInFolder, RenameTracker, ReportedRenames},
    two_way::{
        disk::child_path,
        folder::OpenFolder,
        inventory::{FileNote, TOP},
        listing::{DirectoryOnDisk, ReadEntry},
    },
    verify::Difference,
};

pub(crate) fn saved_size(folder: &OpenFolder, scanned: &DirectoryOnDisk, name: &str) -> Option<u64> {
    Some(folder.inventory.file(scanned.key?, name)?.size)
}

/// Returns those of the changed files that are being copied, or are open for writing and shorter than their saved
/// versions.
pub(crate) fn unfinished_files(
    folder: &OpenFolder,
    found: &FoundChanges,
    renames: &RenameTracker,
    copies: &RunningCopies,
) -> HashSet<(usize, String)> {
    let open_files = OpenFiles::default();
    let is_half_written = |(index, name): &&(usize, String)| {
        let scanned = &found.scan.directories[*index];
        let file = &scanned.files[name];
        let path = child_path(&scanned.path, name);
        let renamed = renames.recall(FileInFolder { top: &folder.watcher.root, path: &path, inode: file.inode });
        let saved_size = renamed.map(|tracked| tracked.saved_size).or_else(|| saved_size(folder, scanned, name));
        let has_shrunk = saved_size.is_some_and(|saved| file.size < saved);
        if file.kind != StateKind::File || !has_shrunk && !may_be_copying(file.modified) {
            return false;
        }
        let opened = folder.disk.open_path(&scanned.path, scanned.identity).and_then(|above| above.open_file(name));
        opened.is_ok_and(|file| {
            copies.holds_back(&file, &path, saved_size, &open_files)
                || has_shrunk && is_unfinished(&file, name, &open_files)
        })
    };
    found.changed.iter().filter(is_half_written).cloned().collect()
}

/// Assigns to each deferred file that was [renamed](crate::sync::renames) its saved content, as if that content had
/// just been read. Returns the paths of those files.
pub(crate) fn follow_renames(
    folder: &OpenFolder,
    found: &mut FoundChanges,
    renames: &RenameTracker,
    layout: &StateLayout,
) -> HashSet<TreePath> {
    let mut renamed = HashSet::new();
    for (index, name) in &found.left_unread {
        let scanned = &mut found.scan.directories[*index];
        let saved_size = saved_size(folder, scanned, name);
        let Some(file) = scanned.files.get_mut(name).filter(|file| file.kind == StateKind::File) else { continue };
        let path = child_path(&scanned.path, name);
        let on_disk = FileInFolder { top: &folder.watcher.root, path: &path, inode: file.inode };
        let tracked = renames.recall(on_disk);
        if let Some(size) = tracked.as_ref().map(|tracked| tracked.saved_size).or(saved_size) {
            renames.note_waiting(on_disk, size);
        }
        if saved_size.is_none()
            && let Some(tracked) = tracked
        {
            // Compare the size, because another machine's file may have been written at one of the old paths.
            let mut notes = tracked.paths.iter().filter_map(|path| note_at(folder, path));
            let noted = notes.find(|(_, note)| note.size == tracked.saved_size);
            file.read = noted.and_then(|(name, note)| as_saved(name, note, layout)).map(Box::new);
            renamed.insert(path);
        }
    }
    renamed
}

/// Assigns to each changed file that is reported as damaged its saved content, so that only its new name or mode is
/// sent.
pub(crate) fn keep_saved_content(
    folder: &OpenFolder,
    found: &mut FoundChanges,
    reported: &[Difference],
    layout: &StateLayout,
) {
    if reported.is_empty() {
        return;
    }
    let saved_content = |scanned: &DirectoryOnDisk, name: &String| {
        // A database's log has transactions that must be saved.
        if scanned.files[name].has_companions {
            return None;
        }
        let path = child_path(&scanned.path, name);
        let mut alike = reported.iter().filter(|known| known.may_be_about(&path, scanned.files[name].inode)).peekable();
        alike.peek()?;
        let status = folder.disk.open_path(&scanned.path, scanned.identity).ok()?.status_of(name).ok()?;
        let known = alike.find(|known| known.is_about(&folder.watcher.root, &path, &status))?;
        let (saved_name, note) = note_at(folder, &known.path)?;
        as_saved(saved_name, note, layout)
    };
    found.changed.retain(|(index, name)| {
        let scanned = &mut found.scan.directories[*index];
        let Some(mut saved) = saved_content(scanned, name) else { return true };
        let Some(file) = scanned.files.get_mut(name) else { return true };
        saved.content.mode = file.mode.map(|mode| mode & !saved.local_bits());
        saved.disk_mode = file.mode;
        saved.stamp = file.stamp;
        file.read = Some(saved.into());
        false
    });
}

/// Passes the `reported` renames of files that are in the inventory to the rename tracker.
pub(crate) fn track_renames(folder: &OpenFolder, reported: ReportedRenames, renames: &RenameTracker) {
    reported.track(&folder.watcher.root, renames, |from| Some(note_at(folder, from)?.1.size));
}

fn note_at<'a>(folder: &'a OpenFolder, path: &'a [String]) -> Option<(&'a str, &'a FileNote)> {
    let (name, above) = path.split_last()?;
    let key = above.iter().try_fold(TOP, |key, name| folder.inventory.directory(key).children.get(name).copied())?;
    Some((name, folder.inventory.file(key, name)?))
}

/// Returns the content of a recorded file, unless another machine has replaced it.
fn as_saved(disk_name: &str, note: &FileNote, layout: &StateLayout) -> Option<ReadEntry> {
    let content = note.stored_entry(disk_name, layout)?.content.clone();
    Some(ReadEntry {
        id_as_cut: content.id,
        content: EntryContent { mode: note.disk_mode.map(|mode| mode & !note.local_bits), ..content },
        disk_mode: note.disk_mode,
        digest: note.digest?,
        // Without a stamp, the next scan notices that the file on disk has different content.
        stamp: None,
        is_stored: true,
    })
}
