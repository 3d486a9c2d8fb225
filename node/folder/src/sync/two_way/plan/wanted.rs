//! Compares the folder's inventory with the merged state, to find the files that must be written to or removed from the
//! disk.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
};

use p2p_node_content::scanner::{PATTERN_FILE, is_two_way_directory};
use p2p_node_platform::FileHandle as _;
use p2p_node_vfs::two_way::database_scraps;
use p2p_protocol::two_way::{Dot, ShownFile, StateFile, StateKind, StateLayout};

use super::{
    directories::DirectoryTargets,
    modes::{lost_groups, refused_modes, withheld_bits},
};
use crate::sync::two_way::{
    disk::{RESERVED, check_length, metadata::Inheritance},
    folder::{OpenFolder, ResentFile},
    inventory::{DirectoryKey, FileNote, InventoryChange, dots_of},
};

/// How many steps are planned at a time during a first sync. Each takes 400 bytes.
const PLANNED_FILES: usize = 32 * 1024;

/// One step of receiving: the file that should be at a name on disk.
#[derive(Clone, Debug)]
pub(crate) struct WantedFile {
    pub(crate) directory: DirectoryKey,
    pub(crate) disk_name: String,
    /// The file, with its name in the merged tree. `None` means that the file on disk is to be removed.
    pub(crate) file: Option<(String, ShownFile)>,
}

impl WantedFile {
    pub(crate) fn size(&self) -> Option<u64> {
        self.file.as_ref().map(|(_, file)| file.content().size)
    }

    pub(crate) fn entry(&self) -> Option<&StateFile> {
        self.file.as_ref().map(|(_, file)| file.entry())
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.file.iter().flat_map(|(_, file)| file.entries()).flat_map(|entry| entry.dots())
    }
}

/// Returns the steps that can be taken now: removals first, then small files. Changes that need no download are
/// applied here. If `defers` is set and files are only being added, planning may skip directories that have no
/// files on disk yet, and their indexes are returned too.
pub(crate) fn wanted_files(
    folder: &mut OpenFolder,
    layout: &StateLayout,
    targets: &DirectoryTargets,
    defers: bool,
) -> (Vec<WantedFile>, Vec<usize>) {
    let mut wanted = Vec::new();
    for key in &targets.surplus {
        // Remove the pattern file only if nothing else is left. Without it, the remaining ignored files would be
        // sent, and would recreate the directory.
        let mut steps = compare(folder, *key, BTreeMap::new());
        let is_last = || folder.open(*key).and_then(|directory| directory.entries(2)).is_ok_and(|left| left.len() < 2);
        steps.retain(|step| step.disk_name != PATTERN_FILE || is_last());
        wanted.extend(steps);
    }
    let mut directories = Vec::from_iter(&targets.shown);
    directories.sort_by_key(|(key, _)| (!folder.inventory.directory(**key).has_files(), **key));
    let mut deferred = Vec::new();
    // Directories are deferred only if files are only added, because a file's removal must be planned together with
    // its new location.
    let mut only_adds = wanted.is_empty();
    for (key, number) in directories {
        let shown = &layout.directories[*number];
        if folder.inventory.directory(*key).applied.as_ref().is_some_and(|applied| applied.has_same_files(shown)) {
            continue;
        }
        if defers && only_adds && wanted.len() >= PLANNED_FILES && !folder.inventory.directory(*key).has_files() {
            deferred.push(*number);
            continue;
        }
        let files = layout.files(*number);
        let conflicts = files.iter().filter(|(name, file)| **name != file.entry().name).count() as u64;
        let unwritten = folder.findings.unwritten;
        let steps = compare(folder, *key, files);
        only_adds &= steps.iter().all(|step| folder.inventory.file(*key, &step.disk_name).is_none());
        let is_done = steps.is_empty() && unwritten == folder.findings.unwritten;
        let refused_modes = refused_modes(folder, *key, shown.mode());
        let lost_groups = lost_groups(folder, *key);
        folder.inventory.directories.entry(*key).and_modify(|noted| {
            noted.refused_modes = refused_modes;
            noted.lost_groups = lost_groups;
            noted.applied = is_done.then(|| shown.clone());
            noted.conflicts = conflicts;
        });
        folder.inventory.unload(*key);
        wanted.extend(steps);
    }
    hold_back_twins(folder, &mut wanted, targets);
    hold_back_moved(folder, &mut wanted);
    wanted.sort_by_cached_key(|step| (step.size().map(|size| size >> 16), step.directory));
    (wanted, deferred)
}

/// Keeps a moved file under its old name until the new one is written, so that a lost connection cannot leave the
/// disk without the file. It is removed first only if its name or its disk space is needed.
fn hold_back_moved(folder: &OpenFolder, wanted: &mut Vec<WantedFile>) {
    let bytes = wanted.iter().filter_map(WantedFile::size).fold(0, u64::saturating_add);
    if wanted.iter().all(|step| step.file.is_some()) || folder.available_bytes().is_ok_and(|space| space / 2 < bytes) {
        return;
    }
    let place = |step: &WantedFile| (step.directory, folder.disk.abilities.names.key(&step.disk_name));
    let needed: HashSet<_> = wanted.iter().filter(|step| step.file.is_some()).map(place).collect();
    let coming: HashSet<_> = wanted.iter().flat_map(|step| &step.file).map(|(_, file)| file.content().id).collect();
    wanted.retain(|step| {
        let old = folder.inventory.file(step.directory, &step.disk_name);
        needed.contains(&place(step)) || old.is_none_or(|old| !coming.contains(&old.id))
    });
}

/// Ensures that each dot belongs to only one file on disk, or a replaced file would survive as a conflict copy. A
/// renamed file is therefore removed from its old name first.
fn hold_back_twins(folder: &mut OpenFolder, wanted: &mut Vec<WantedFile>, targets: &DirectoryTargets) {
    let inventory = &folder.inventory;
    let elsewhere =
        inventory.directories.iter().filter(|(key, _)| !wanted.is_empty() && !targets.shown.contains_key(key));
    let elsewhere = elsewhere
        .flat_map(|(key, _)| inventory.visible_files(*key))
        .filter(|(name, _)| *name != PATTERN_FILE)
        .map(|(_, note)| note);
    let leaving = wanted.iter().filter_map(|step| inventory.file(step.directory, &step.disk_name));
    let leaving: HashSet<_> = leaving.chain(elsewhere).flat_map(|note| &note.dots).map(|(_, dot)| *dot).collect();
    // A repository that has fetched shares a dot with the one that it replaces.
    let replaces = |step: &WantedFile, dot: Dot| {
        inventory.file(step.directory, &step.disk_name).is_some_and(|old| old.dots.iter().any(|(_, own)| *own == dot))
    };
    let must_wait = |step: &mut WantedFile| step.dots().any(|dot| leaving.contains(&dot) && !replaces(step, dot));
    let held: Vec<_> = wanted.extract_if(.., must_wait).collect();
    folder.findings.unwritten += held.len() as u64;
    // Two files that swap names would wait for each other for ever, so remove them first.
    let awaited: HashSet<_> = held.iter().flat_map(WantedFile::dots).collect();
    let is_awaited = |note: &FileNote| note.dots.iter().any(|(_, dot)| awaited.contains(dot));
    let trading =
        held.into_iter().filter(|step| inventory.file(step.directory, &step.disk_name).is_some_and(is_awaited));
    wanted.extend(trading.map(|step| WantedFile { file: None, ..step }));
}

/// Returns the steps that make a directory contain exactly these `files`.
fn compare(
    folder: &mut OpenFolder,
    directory: DirectoryKey,
    mut files: BTreeMap<String, ShownFile>,
) -> Vec<WantedFile> {
    let path = folder.inventory.path(directory);
    let status_of = |name: &str| folder.disk.open_path(&path, None).ok()?.status_of(name).ok();
    let scraps = database_scraps(&files);
    files.retain(|name, file| {
        let is_repository = file.content().kind == StateKind::Repository;
        let has_no_head =
            is_repository && folder.filter.excludes_repository(&crate::sync::two_way::disk::child_path(&path, name));
        let is_left_out = folder.filter.leaves_out(&path, name, is_repository, &status_of)
            && !folder.filter.may_arrive(&path, name, is_repository);
        !has_no_head && !scraps.contains(name) && !is_left_out
    });
    let noted = folder.inventory.files(directory);
    let mut names_of_dots = None;
    let mut steps = Vec::new();
    let mut updates = Vec::new();
    for (disk_name, note) in noted {
        match files.remove_entry(note.name(disk_name)) {
            // Leave a hidden file alone: the scan could not read it, so it may have changed.
            _ if note.is_hidden => {}
            None if scraps.contains(note.name(disk_name)) => {}
            Some((_, file))
                if note.dots == dots_of(&file) && (note.id, note.mode) == (file.content().id, file.content().mode) => {}
            Some((_, file)) if note.has_bytes_of(&file) => {
                let all = || noted.iter().flat_map(|(name, of)| of.dots.iter().map(move |dot| (*dot, name))).collect();
                let names: &HashMap<_, _> = names_of_dots.get_or_insert_with(all);
                match dots_of(&file).iter().all(|dot| names.get(dot).is_none_or(|other| *other == disk_name)) {
                    true => updates.push((disk_name.clone(), file)),
                    false => folder.findings.unwritten += 1,
                }
            }
            file => steps.push(WantedFile { directory, disk_name: disk_name.clone(), file }),
        }
    }
    for (disk_name, file) in updates {
        if let Err(why) = update_note(folder, directory, &disk_name, &file) {
            folder.note_unwritten(&path, &disk_name, &why);
        }
    }
    add_new(folder, directory, files, &mut steps);
    steps
}

/// Applies new dots and a new mode to a file whose content is unchanged. Its modification time is applied later,
/// once the new root chunk has been read.
fn update_note(folder: &mut OpenFolder, directory: DirectoryKey, disk_name: &str, shown: &ShownFile) -> io::Result<()> {
    let new = shown.content();
    let old = folder.inventory.file(directory, disk_name).ok_or(io::ErrorKind::NotFound)?;
    let mut note = FileNote { dots: dots_of(shown), id: new.id, mode: new.mode, ..old.clone() };
    // Check that the file is unchanged first. A local change or deletion that has not been scanned yet must not
    // replace dots that arrived after it.
    let above = folder.open(directory)?;
    folder.check_unchanged(&above, disk_name, Some(old))?;
    if new.mode != old.mode && new.kind != StateKind::Link {
        let file = above.open_file(disk_name)?;
        folder.disk.update_mode(&file, new.mode.map(|mode| mode & !withheld_bits(old)), &Inheritance::of(&above)?)?;
        note.disk_mode = folder.disk.mode(&file.status()?);
        note.local_bits = folder.disk.local_bits(&above, disk_name);
    }
    if note.dots != old.dots && note.kind == StateKind::File && folder.disk.abilities.keeps_times {
        folder.findings.resent.push(ResentFile { directory, disk_name: disk_name.to_owned(), root: new.node });
    }
    folder.inventory.change(InventoryChange::File(directory, disk_name.to_owned(), Some(note)));
    Ok(())
}

/// Adds steps for the `files` that the directory lacks. If the disk cannot store a name, the file gets a substitute
/// name.
fn add_new(
    folder: &mut OpenFolder,
    directory: DirectoryKey,
    files: BTreeMap<String, ShownFile>,
    steps: &mut Vec<WantedFile>,
) {
    if files.is_empty() {
        return;
    }
    let rules = folder.disk.abilities.names;
    let path = folder.inventory.path(directory);
    let noted = folder.inventory.directory(directory);
    // A directory that has exactly the name of a new file is about to be removed, so its name counts as free.
    let staying = noted.children.keys().filter(|name| !files.contains_key(*name));
    let mut taken: HashSet<_> =
        folder.inventory.files(directory).keys().chain(staying).map(|name| rules.key(name)).collect();
    steps.iter().filter(|step| step.file.is_none()).for_each(|step| _ = taken.remove(&rules.key(&step.disk_name)));
    let (plain, others): (Vec<_>, Vec<_>) = files.into_iter().partition(|(name, _)| rules.accepts(name));
    for (name, file) in plain.into_iter().chain(others) {
        let checked = match check_length(&folder.inventory.name, &path, &name) {
            _ if is_two_way_directory(&name) => Err(io::Error::other(RESERVED)),
            _ if file.content().kind == StateKind::Link && rules.lacks_links => {
                Err(io::Error::other("this disk does not support symbolic links; exclude it on this machine"))
            }
            checked => checked,
        };
        if let Err(why) = checked {
            folder.note_unwritten(&path, &name, &why);
            continue;
        }
        let disk_name = rules.stand_in(&name, |name| !taken.insert(rules.key(name)));
        steps.push(WantedFile { directory, disk_name, file: Some((name, file)) });
    }
}
