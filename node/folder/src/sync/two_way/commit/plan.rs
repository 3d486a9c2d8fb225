//! Turns a scan into a commit and the matching changes to the folder's inventory. Does no I/O.
//!
//! A local change replaces only the dots that the inventory lists for its path, because the merged state may contain
//! newer writes that have not reached the disk.

#[cfg(test)]
mod tests;

use std::{collections::HashSet, mem};

use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::{Dot, EntryContent, ShownFile, StateKind, StateLayout, StateWrite};

use super::losses::{FolderLosses, is_emptied, live_dots};
use crate::sync::{
    plan::{DeletionPlan, LossHandling},
    two_way::{
        disk::{
            child_path,
            repository::{changed_id, has_only_fetched},
        },
        inventory::{
            DirectoryKey, DirectoryNote, DisplacedFile, FileNote, Inventory, InventoryChange, RepositoryBase, TOP,
            dots_of, dots_of_entries,
        },
        listing::{DirectoryOnDisk, FolderScan, ReadEntry, SentDate},
    },
};

pub(crate) struct CommitPlan<'a> {
    inventory: &'a Inventory,
    layout: &'a StateLayout,
    losses: FolderLosses,
    handling: LossHandling,
    /// Whether the disk stores the modes and times of files.
    pub(crate) keeps_metadata: bool,
    pub(crate) write: StateWrite,
    /// The changes to apply to the inventory once the commit has succeeded.
    pub(crate) changes: Vec<InventoryChange>,
    /// The paths that must be read again.
    pub(crate) revisit: Vec<TreePath>,
}

/// Returns whether a scanned directory has moved from its location in the inventory.
pub(crate) fn has_moved(inventory: &Inventory, scan: &FolderScan, scanned: &DirectoryOnDisk) -> bool {
    scanned.key.filter(|key| *key != TOP).map(|key| &inventory.directory(key).note).is_some_and(|note| {
        Some(note.parent) != scan.directories[scanned.parent].key || note.disk_name != scanned.disk_name()
    })
}

impl<'a> CommitPlan<'a> {
    pub(crate) fn new(
        inventory: &'a Inventory,
        layout: &'a StateLayout,
        write: StateWrite,
        losses: FolderLosses,
        handling: LossHandling,
    ) -> Self {
        Self {
            inventory,
            layout,
            losses,
            handling,
            keeps_metadata: true,
            write,
            changes: Vec::new(),
            revisit: Vec::new(),
        }
    }

    fn handling_in(&self, directory: DirectoryKey) -> LossHandling {
        if self.losses.checked_out.contains(&directory) { LossHandling::Commit } else { self.handling }
    }

    /// Returns the recorded file that a new one was renamed from, with its old name. Of several files with the same
    /// bytes, one with the same name is preferred.
    fn origin_of(&self, disk_name: &str, read: &ReadEntry) -> Option<(&'a str, &'a FileNote)> {
        /// Maximum number of identical files that are searched, so that moving many of them takes linear time.
        const MAX_SEARCHED: usize = 64;
        let moved = self.losses.moved.get(&read.digest)?;
        let (key, name) = moved.iter().take(MAX_SEARCHED).find(|(_, name)| name == disk_name).or(moved.first())?;
        let (name, note) = self.inventory.files(*key).get_key_value(name)?;
        Some((name, note))
    }

    /// Adds the new, changed and moved entries of `scan` to the plan.
    pub(crate) fn add_found(&mut self, scan: &FolderScan) {
        // A directory that contains only excluded entries does not count as new, or a deleted directory would reappear.
        let counts = |of: &DirectoryOnDisk| of.key.is_some() || of.is_empty || !of.files.is_empty();
        let mut counting: Vec<_> = scan.directories.iter().map(counts).collect();
        for (index, scanned) in scan.directories.iter().enumerate().rev() {
            counting[scanned.parent] |= counting[index];
        }
        for scanned in scan.directories.iter().filter(|scanned| has_moved(self.inventory, scan, scanned)) {
            self.rescue(scanned);
        }
        let mut known: HashSet<_> = self.inventory.by_id().into_keys().collect();
        let mut free_keys = self.inventory.free_key()..;
        let mut places = vec![(TOP, Dot::TOP); scan.directories.len()];
        for (index, scanned) in scan.directories.iter().enumerate().filter(|(index, _)| counting[*index]) {
            if index > 0 {
                let note = self.place(scanned, places[scanned.parent], &mut known);
                let key = scanned.key.or_else(|| free_keys.next()).unwrap_or_default();
                places[index] = (key, note.id());
                if scanned.key.is_none_or(|key| self.inventory.directory(key).note != note) {
                    self.changes.push(InventoryChange::Directory(key, Some(note)));
                }
            }
            self.add_files(scanned, places[index]);
        }
    }

    /// Marks the files of a locally moved directory as new if another machine has concurrently deleted the directory,
    /// so that they are sent again.
    fn rescue(&mut self, scanned: &DirectoryOnDisk) {
        let (inventory, layout) = (self.inventory, self.layout);
        let is_deleted =
            |key| inventory.directory(key).note.heads.iter().all(|head| live_dots(layout, head).is_empty());
        for key in
            scanned.key.filter(|key| is_deleted(*key)).into_iter().flat_map(|top| inventory.below(top, is_deleted))
        {
            let now = layout
                .number_of(inventory.directory(key).note.id())
                .map(|number| layout.files(number))
                .unwrap_or_default();
            let dropped = inventory.files(key).iter().filter(|(name, note)| !now.contains_key(note.name(name)));
            self.changes.extend(dropped.map(|(name, _)| InventoryChange::File(key, name.clone(), None)));
            self.revisit.push(scanned.path.clone());
        }
    }

    /// Moves, creates or adopts the directory in the state that corresponds to `scanned`, and returns its new note.
    /// `known` has the ids of the directories that are already on this disk.
    fn place(
        &mut self,
        scanned: &DirectoryOnDisk,
        (parent, above): (DirectoryKey, Dot),
        known: &mut HashSet<Dot>,
    ) -> DirectoryNote {
        let old = scanned.key.map(|key| self.inventory.directory(key).note.clone()).unwrap_or_default();
        let disk_name = scanned.disk_name().to_owned();
        let name = if old.disk_name == disk_name { old.name.clone() } else { composed(&disk_name).into_owned() };
        let mut heads = old.heads;
        for head in &mut heads {
            self.write.revive(head);
            if old.parent != parent || old.name != name {
                self.write.move_directory(head, above, &name);
            }
            if let Some(mode) = scanned.portable_mode
                && old.disk_mode.is_some_and(|old| Some(old) != scanned.mode)
            {
                self.write.set_mode(head, mode);
            }
        }
        if heads.is_empty() {
            let there =
                self.layout.number_of(above).and_then(|above| self.layout.directories[above].children.get(&name));
            heads = match there.map(|number| &self.layout.directories[*number]) {
                Some(there) if there.heads().all(|head| known.insert(head.id)) => there.heads().cloned().collect(),
                _ => vec![self.write.add_directory(above, &name, scanned.portable_mode)],
            };
        }
        DirectoryNote {
            parent,
            disk_name,
            name,
            identity: scanned.identity,
            disk_mode: scanned.mode,
            heads,
            is_hidden: false,
        }
    }

    fn add_files(&mut self, scanned: &DirectoryOnDisk, (key, id): (DirectoryKey, Dot)) {
        let read: Vec<_> =
            scanned.files.iter().filter_map(|(name, file)| Some((name, file.read.as_deref()?))).collect();
        if read.is_empty() {
            return;
        }
        let noted = self.inventory.directories.get(&key);
        let there = self.layout.number_of(id).map(|number| self.layout.files(number)).unwrap_or_default();
        let mut shown: HashSet<_> =
            noted.iter().flat_map(|_| self.inventory.files(key).values()).flat_map(|note| note.dots.clone()).collect();
        // The state's directory may merge several directories, some of which are at another location on this disk.
        let is_here = |of: Dot| noted.is_none_or(|noted| of == id || noted.note.heads.iter().any(|head| head.id == of));
        for (disk_name, read) in read {
            let old = self.inventory.file(key, disk_name);
            let name = old.map_or_else(|| composed(disk_name), |old| old.name(disk_name).into());
            let origin = if old.is_none() { self.origin_of(disk_name, read) } else { None };
            let mut note = note_of(read, old.or(origin.map(|(_, note)| note)));
            note.stands_for = (*name != **disk_name).then(|| name.to_string());
            let has_bytes = |old: &&FileNote| old.kind == note.kind && (old.digest == note.digest || old.id == note.id);
            let has_fetched = |old: &&FileNote| {
                note.kind == StateKind::Repository && old.digest.is_some_and(|old| has_only_fetched(&old, &read.digest))
            };
            let beneath = old.filter(|old| has_bytes(old) || has_fetched(old));
            // A dot may belong to only one file on a disk, or deleting either file would delete both.
            let equal = there.get(&*name).filter(|there| note.has_bytes_of(there)).map(dots_of);
            let equal = equal.filter(|dots| dots.iter().all(|dot| is_here(dot.0) && shown.insert(*dot)));
            let file = &scanned.files[disk_name];
            let has_metadata = |old: &&FileNote| {
                old.has_mode(note.disk_mode)
                    && old.narrowed_mode(note.local_bits) == old.mode
                    && file.sent_date != SentDate::Changed
            };
            note.date = Some(file.modified);
            let stored = match there.get(&*name) {
                Some(there) if equal.is_some() => there.content(),
                _ => &read.content,
            };
            note.base = beneath.map_or_else(|| RepositoryBase::of(stored, read.digest.into()), |old| old.base.clone());

            if let Some(old) = old.filter(has_bytes).filter(has_metadata) {
                note = FileNote { dots: old.dots.clone(), mode: old.mode, ..note };
            } else if is_emptied(old, read) && self.handling_in(key) == LossHandling::Wait {
                continue;
            } else if is_emptied(old, read) && self.handling_in(key) == LossHandling::Undo {
                // Leave the note without dots, so that the stored file replaces the emptied one.
            } else if let Some(dots) = equal {
                self.remove(old);
                note.dots = dots;
            } else if !self.keeps_metadata
                && let Some(stored) = origin.and_then(|(name, note)| note.stored_entry(name, self.layout))
            {
                // Reuse the stored root, which has the mode and the exact time that this disk cannot store. Without a
                // stamp, the next scan checks whether the user has also changed the time.
                let date = origin.and_then(|(_, note)| note.date);
                note = FileNote { id: stored.content.id, stamp: None, date, ..note };
                note.dots = self.write_file(id, &name, &stored.content, &note);
            } else if let Some(old) = beneath
                && read.is_stored
            {
                note = self.amend(disk_name, old, note, read, there.get(&*name));
            } else if read.is_stored {
                // Another machine may have removed permissions that this disk has not lost yet. The file gets the
                // narrower mode when the round applies the state.
                let cleared = old.map_or(0, |old| self.cleared_bits(disk_name, old));
                let sent = FileNote { mode: note.mode.map(|mode| mode & !cleared), ..note.clone() };
                self.remove(old);
                note.dots = self.write_file(id, &name, &read.content, &sent);
            } else {
                self.revisit.push(child_path(&scanned.path, disk_name));
                continue;
            }
            self.changes.push(InventoryChange::File(key, disk_name.clone(), Some(note)));
        }
    }

    /// Sends a new mode, a new time or a git fetch as a minor change, and returns the file's `note` with the right
    /// dots. `there` is the file that the state shows under its name.
    fn amend(
        &mut self,
        disk_name: &str,
        old: &FileNote,
        note: FileNote,
        read: &ReadEntry,
        there: Option<&ShownFile>,
    ) -> FileNote {
        let stored = Vec::from_iter(old.stored_entries(disk_name, self.layout));
        let content = EntryContent { id: note.id, mode: note.mode, ..read.content.clone() };
        if stored.iter().all(|entry| entry.minor.is_none() || entry.content.mode == old.mode) {
            let amended = Vec::from_iter(stored.iter().filter_map(|entry| self.write.amend(entry, content.clone())));
            if !amended.is_empty() {
                return FileNote { dots: dots_of_entries(&amended), ..note };
            }
        }
        // Another machine has replaced or deleted the file, or changed its mode. With its old dots, the file follows
        // that change.
        let cleared = old.mode.zip(note.mode).map_or(0, |(before, after)| before & !after);
        for entry in there.into_iter().flat_map(ShownFile::entries) {
            self.write.clear_mode_bits(entry, cleared);
        }
        FileNote { dots: old.dots.clone(), id: old.id, mode: old.mode, ..note }
    }

    /// Returns the permission bits that other machines have removed from the file that `old` describes.
    fn cleared_bits(&self, disk_name: &str, old: &FileNote) -> u32 {
        let cleared =
            old.stored_entries(disk_name, self.layout).filter_map(|entry| Some(old.mode? & !entry.content.mode?));
        cleared.fold(0, |all, bits| all | bits)
    }

    fn write_file(&mut self, directory: Dot, name: &str, content: &EntryContent, note: &FileNote) -> Vec<(Dot, Dot)> {
        let content = EntryContent { id: note.id, mode: note.mode, ..content.clone() };
        vec![(directory, self.write.add_file(directory, name, content).dot)]
    }

    fn remove(&mut self, note: Option<&FileNote>) {
        note.iter().flat_map(|note| &note.dots).for_each(|(directory, dot)| self.write.remove(*directory, *dot));
    }

    /// Adds to the plan a write that a program made to a file after that file had been replaced and moved aside.
    pub(crate) fn add_displaced(&mut self, slot: u64, read: &ReadEntry) {
        let old = &self.inventory.displaced[&slot];
        old.heads.iter().for_each(|head| self.write.revive(head));
        self.remove(Some(&old.note));
        let mut note = note_of(read, Some(&old.note));
        note.dots =
            self.write_file(old.heads.first().map_or(Dot::TOP, |head| head.id), &old.name, &read.content, &note);
        self.changes.push(InventoryChange::Displaced(slot, Some(DisplacedFile { note, ..old.clone() }.into())));
    }

    /// Adds the missing entries to the plan. Call it after [`add_found`](Self::add_found).
    pub(crate) fn add_losses(&mut self) {
        let inventory = self.inventory;
        let DeletionPlan { deleted, kept, .. } = mem::take(&mut self.losses.files).plan(self.handling);
        for (key, name) in &deleted {
            self.remove(inventory.file(*key, name));
        }
        // Removing a file from the inventory makes the folder fetch it again if the state still has it.
        self.changes.extend(deleted.into_iter().chain(kept).map(|(key, name)| InventoryChange::File(key, name, None)));
        let place = |change: &InventoryChange| match change {
            InventoryChange::Directory(_, Some(note)) => Some((note.parent, note.disk_name.clone())),
            _ => None,
        };
        let taken: HashSet<_> = self.changes.iter().filter_map(place).collect();
        for (key, is_excused) in mem::take(&mut self.losses.directories) {
            let note = &inventory.directory(key).note;
            let commits = self.handling_in(key) == LossHandling::Commit;
            if self.handling_in(key) != LossHandling::Wait {
                note.heads.iter().filter(|_| commits && !is_excused).for_each(|head| self.write.remove_directory(head));
                self.changes.push(InventoryChange::Directory(key, None));
            } else if taken.contains(&(note.parent, note.disk_name.clone())) {
                // Another directory has taken the name, so keep this one under an impossible name while its deletion
                // awaits confirmation.
                let note = DirectoryNote { disk_name: format!("\0{key}"), ..note.clone() };
                self.changes.push(InventoryChange::Directory(key, Some(note)));
            }
        }
    }
}

/// Returns the inventory's note, without dots, for a file that was `read`. The stored mode is kept if the mode on disk
/// has not changed.
fn note_of(read: &ReadEntry, old: Option<&FileNote>) -> FileNote {
    let EntryContent { kind, id, .. } = read.content;
    let disk_mode = read.disk_mode;
    let local_bits = read.local_bits();
    let unchanged = old.filter(|old| old.kind == kind && old.disk_mode == disk_mode);
    let mode = unchanged.and_then(|old| old.narrowed_mode(local_bits)).or(read.content.mode);
    let id = match old {
        Some(old) if kind == StateKind::Repository && old.digest.is_some_and(|noted| noted != read.digest) => {
            changed_id(&old.id, id, &read.digest)
        }
        _ => id,
    };
    FileNote {
        id,
        mode,
        disk_mode,
        local_bits,
        digest: Some(read.digest),
        stamp: read.stamp,
        ..FileNote::new(&read.content)
    }
}
