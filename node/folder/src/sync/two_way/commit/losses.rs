//! Finds the recorded entries that are missing from a scan, and classifies each for the deletion guard. Does no I/O.

use std::collections::{HashMap, HashSet};

use p2p_protocol::two_way::{DirectoryHead, Dot, StateKind, StateLayout};

use crate::sync::{
    plan::{LocalLosses, LossCause, ordinary_checkouts},
    two_way::{
        disk::{
            child_path,
            entry::EntryDigest,
            repository::{has_same_work, is_gutted},
        },
        inventory::{DirectoryKey, FileNote, Inventory},
        listing::{DirectoryOnDisk, FolderScan, ReadEntry},
    },
};

/// Identifies a recorded file by its directory and its name on disk.
pub(crate) type RecordedName = (DirectoryKey, String);

/// The recorded entries that a scan has not found.
#[derive(Default, Debug)]
pub(crate) struct FolderLosses {
    pub(crate) files: LocalLosses<RecordedName>,
    /// The missing directories, each listed after its parent. The flag is set if the absence does not count as a
    /// deletion.
    pub(crate) directories: Vec<(DirectoryKey, bool)>,
    /// The number of non-empty files that the folder still has.
    pub(crate) left: u64,
    /// The missing files whose content has appeared under another name, by digest.
    pub(crate) moved: HashMap<EntryDigest, Vec<RecordedName>>,
    /// The directories whose missing files result from an ordinary git commit or checkout, and so need no confirmation.
    pub(crate) checked_out: HashSet<DirectoryKey>,
}

pub(crate) fn is_emptied(note: Option<&FileNote>, read: &ReadEntry) -> bool {
    let Some(note) = note else { return false };
    match read.content.kind {
        StateKind::File => read.content.size == 0 && note.size > 0,
        StateKind::Repository => is_gutted(&read.digest) && note.digest.is_some_and(|old| !is_gutted(&old)),
        StateKind::Link => false,
    }
}

/// Returns the dots that keep a directory in the state.
pub(crate) fn live_dots<'a>(layout: &'a StateLayout, head: &DirectoryHead) -> &'a [Dot] {
    layout.state.directories.get(&head.id).map_or(&[], |now| &now.head.dots)
}

/// Returns whether a directory is a git work tree whose repository has a new commit, a new checkout or newly staged
/// changes.
fn has_new_work(inventory: &Inventory, scanned: &DirectoryOnDisk) -> bool {
    let read = scanned.files.get(".git").and_then(|file| file.read.as_deref());
    let noted = scanned.key.and_then(|key| inventory.file(key, ".git")?.digest);
    read.zip(noted).is_some_and(|(read, noted)| {
        read.content.kind == StateKind::Repository && !is_gutted(&read.digest) && !has_same_work(&noted, &read.digest)
    })
}

impl FolderLosses {
    /// Finds the entries that are missing from `scan`. They are attributed to a git checkout only if `is_complete` is
    /// set, which means that every changed file was read.
    pub(crate) fn of(inventory: &Inventory, scan: &FolderScan, layout: &StateLayout, is_complete: bool) -> Self {
        let mut losses = Self { left: inventory.file_count(), ..Self::default() };
        let mut emptied = Vec::new();
        let mut arrived = HashMap::<_, u64>::new();
        for scanned in &scan.directories {
            for (name, file) in &scanned.files {
                let note = scanned.key.and_then(|key| inventory.file(key, name));
                losses.left += u64::from(note.is_none());
                let Some(read) = &file.read else { continue };
                *arrived.entry(read.digest).or_default() += 1;
                if is_emptied(note, read) {
                    emptied.extend(scanned.key.map(|key| (key, name)));
                }
            }
        }
        let all_files = losses.left;
        let gone = losses.explain_gone(inventory, scan, layout, arrived);
        losses.left -= (gone.len() + emptied.len()) as u64;

        let work_trees = scan.directories.iter().filter(|scanned| is_complete && has_new_work(inventory, scanned));
        let work_trees: HashSet<_> = work_trees.filter_map(|scanned| scanned.key).collect();
        let work_tree_of = |key: DirectoryKey| {
            let mut upwards = [key].into_iter().chain(inventory.upwards(key).map(|note| note.parent));
            upwards.find(|above| work_trees.contains(above))
        };
        let unexplained = gone.iter().filter(|(_, cause)| *cause == LossCause::Unknown).map(|((key, _), _)| *key);
        let unexplained: Vec<_> = unexplained.chain(emptied.iter().map(|(key, _)| *key)).collect();
        let ordinary =
            ordinary_checkouts(unexplained.iter().filter_map(|key| Some((work_tree_of(*key)?, 1))), all_files);
        let affected = unexplained.into_iter().chain(losses.directories.iter().map(|(key, _)| *key));
        losses.checked_out =
            affected.filter(|key| work_tree_of(*key).is_some_and(|top| ordinary.contains(&top))).collect();

        for (key, name) in emptied {
            if !losses.checked_out.contains(&key) {
                losses.files.count(&child_path(&inventory.path(key), name), 1);
            }
        }
        for ((key, name), mut cause) in gone {
            if cause == LossCause::Unknown && losses.checked_out.contains(&key) {
                cause = LossCause::CheckedOut;
            }
            let path = child_path(&inventory.path(key), &name);
            losses.files.add((key, name), &path, 1, cause);
        }
        losses
    }

    /// Returns the recorded files that are missing, each with its cause, and adds the missing directories to `self`.
    /// `arrived` counts the files that were read, by digest.
    fn explain_gone(
        &mut self,
        inventory: &Inventory,
        scan: &FolderScan,
        layout: &StateLayout,
        mut arrived: HashMap<EntryDigest, u64>,
    ) -> Vec<(RecordedName, LossCause)> {
        // If another machine has concurrently moved a directory, the move wins: neither the directory nor its contents
        // are deleted.
        let is_moved = |head: &DirectoryHead| live_dots(layout, head).iter().any(|dot| !head.dots.contains(dot));
        let mut saved = HashSet::new();
        let mut files: Vec<_> = scan.gone_files(inventory).collect();
        let found = scan.keys();
        for top in scan.gone_directories(inventory) {
            for key in inventory.below(top, |key| !found.contains(&key)) {
                let note = &inventory.directory(key).note;
                if saved.contains(&note.parent) || note.heads.iter().any(is_moved) {
                    saved.insert(key);
                }
                self.directories.push((key, note.is_hidden || saved.contains(&key)));
                files.extend(inventory.files(key).keys().map(|name| (key, name)));
            }
        }
        let mut stored_dots = HashMap::<Dot, HashSet<Dot>>::new();
        let mut is_stored = |(directory, dot): &(Dot, Dot)| {
            let entries = || layout.state.directories.get(directory).map(|stored| stored.files()).unwrap_or_default();
            stored_dots
                .entry(*directory)
                .or_insert_with(|| entries().iter().map(|file| file.real_write()).collect())
                .contains(dot)
        };
        let mut gone = Vec::new();
        for (key, name) in files {
            let note = &inventory.files(key)[name];
            let cause = if note.is_hidden || saved.contains(&key) {
                LossCause::Unseen
            } else if let Some(digest) = note.digest
                && let Some(count @ 1..) = arrived.get_mut(&digest)
            {
                *count -= 1;
                self.moved.entry(digest).or_default().push((key, name.clone()));
                LossCause::Moved
            } else if note.dots.iter().any(&mut is_stored) {
                LossCause::Unknown
            } else {
                LossCause::NoLongerStored
            };
            gone.push(((key, name.clone()), cause));
        }
        gone
    }

    /// Holds back a changed repository and its work tree, by discarding what `scan` has read of them, if deletions
    /// there await confirmation. Sending half of a checkout would leave the other machines with a tree that git refuses
    /// to switch.
    pub(crate) fn hold_back_checkouts(&self, inventory: &Inventory, scan: &mut FolderScan) {
        let keys: HashSet<_> = self.files.guarded.iter().map(|(key, _)| *key).collect();
        let above = keys.iter().flat_map(|key| inventory.upwards(*key).map(|note| note.parent));
        let affected: HashSet<_> = above.chain(keys.iter().copied()).collect();
        let mut held = HashSet::new();
        for (index, scanned) in scan.directories.iter_mut().enumerate() {
            let is_checkout = scanned.files.get(".git").is_some_and(|repository| repository.read.is_some());
            if held.contains(&scanned.parent) || is_checkout && scanned.key.is_some_and(|key| affected.contains(&key)) {
                held.insert(index);
                scanned.files.values_mut().for_each(|file| file.read = None);
            }
        }
    }

    /// Returns the number of files that the deletion guard counts.
    pub(crate) fn count(&self) -> u64 {
        self.files.vanished
    }
}
