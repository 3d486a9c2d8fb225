//! Creates, moves and removes the directories of a two-way folder so that they match the merged state.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use p2p_node_content::scanner::{is_two_way_directory, is_view_cache};
use p2p_node_platform::{self as platform, FileHandle as _, FileKind};
use p2p_protocol::two_way::{ShownDirectory, StateLayout, is_repository_name};

use super::choice::strayed_choices;
use crate::sync::two_way::{
    disk::{
        RESERVED, check_length, child_path,
        metadata::{Inheritance, chmod_clears_set_group_id},
        status_in,
    },
    folder::OpenFolder,
    inventory::{DirectoryKey, DirectoryNote, InventoryChange, InventoryIntent, TOP},
};

/// What each recorded directory should contain after the round. Directories that are not listed here are left alone.
#[derive(Default, Debug)]
pub(crate) struct DirectoryTargets {
    /// Maps each recorded directory to the index of the state's directory that it represents.
    pub(crate) shown: HashMap<DirectoryKey, usize>,
    /// The directories to remove, each listed after its parent.
    pub(crate) surplus: Vec<DirectoryKey>,
}

/// The result of placing one directory of the state on disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirectoryProgress {
    Placed(DirectoryKey),
    /// This machine excludes the directory.
    Unwanted,
    /// Another entry is in the directory's way.
    Blocked,
}

/// Arranges the directories from the top down, so that none is moved into itself.
pub(crate) fn arrange(folder: &mut OpenFolder, layout: &StateLayout) -> io::Result<DirectoryTargets> {
    let mut holders = HashMap::new();
    for (key, noted) in &folder.inventory.directories {
        if let Some(number) = layout.number_of(noted.note.id()) {
            let holder = holders.entry(number).or_insert(*key);
            if number != 0 && is_in_place(folder, *key, layout) {
                *holder = *key;
            }
        }
    }
    let mut targets = DirectoryTargets { shown: [(TOP, 0)].into(), surplus: Vec::new() };
    let mut progress = vec![DirectoryProgress::Placed(TOP)];
    let mut touched = HashSet::new();
    for (number, shown) in layout.directories.iter().enumerate().skip(1) {
        let DirectoryProgress::Placed(above) = progress[shown.parent] else {
            progress.push(progress[shown.parent]);
            continue;
        };
        let path = folder.inventory.path(above);
        if !wants(folder, layout, number, &path) {
            progress.push(DirectoryProgress::Unwanted);
            continue;
        }
        match place_directory(folder, layout, shown, above, holders.get(&number).copied(), &mut touched) {
            Ok(key) => {
                targets.shown.insert(key, number);
                progress.push(DirectoryProgress::Placed(key));
            }
            Err(why) => {
                folder.note_unwritten(&path, &shown.name, &why);
                progress.push(DirectoryProgress::Blocked);
            }
        }
    }
    folder.flush(touched)?;
    let strayed = strayed_choices(folder, layout);
    let is_visible = |key| !folder.inventory.directory(key).note.is_hidden && !strayed.contains(&key);
    let is_blocked = |key: &DirectoryKey| {
        let mut numbers =
            folder.inventory.directory(*key).note.heads.iter().filter_map(|head| layout.number_of(head.id));
        numbers.any(|number| progress[number] == DirectoryProgress::Blocked)
    };
    targets.surplus = folder.inventory.below(TOP, is_visible);
    targets.surplus.retain(|key| !targets.shown.contains_key(key) && !is_blocked(key));
    Ok(targets)
}

fn is_in_place(folder: &OpenFolder, key: DirectoryKey, layout: &StateLayout) -> bool {
    let note = &folder.inventory.directory(key).note;
    let above = layout.number_of(folder.inventory.directory(note.parent).note.id());
    let shown = layout.number_of(note.id()).map(|number| &layout.directories[number]);
    shown.is_some_and(|shown| shown.name == note.name && Some(shown.parent) == above)
}

/// Returns whether a directory of the state should exist on this disk. A directory without a dot of its own is
/// needed only if something inside it is.
fn wants(folder: &OpenFolder, layout: &StateLayout, number: usize, above: &[String]) -> bool {
    let is_left_out = |above: &[String], name: &str, is_directory: bool| {
        folder.filter.excludes(above, name, is_directory) && !folder.filter.may_arrive(above, name, is_directory)
    };
    let mut open = vec![(number, above.to_vec())];
    while let Some((number, above)) = open.pop() {
        let shown = &layout.directories[number];
        if is_left_out(&above, &shown.name, true) {
            continue;
        }
        let path = child_path(&above, &shown.name);
        let mut names = shown.parts.iter().flat_map(|part| part.names());
        if shown.heads().any(|head| !head.dots.is_empty()) || names.any(|name| !is_left_out(&path, &name, false)) {
            return true;
        }
        open.extend(shown.children.values().map(|child| (*child, path.clone())));
    }
    false
}

/// Puts the state's directory `shown` into `above` on disk, and returns its key in the inventory. Reuses `holder`, the
/// directory that already represents it, or else creates a new one.
fn place_directory(
    folder: &mut OpenFolder,
    layout: &StateLayout,
    shown: &ShownDirectory,
    above: DirectoryKey,
    holder: Option<DirectoryKey>,
    touched: &mut HashSet<DirectoryKey>,
) -> io::Result<DirectoryKey> {
    let note_of = |key: &DirectoryKey| &folder.inventory.directory(*key).note;
    let deleted = folder.inventory.directory(above).children.get(&shown.name);
    let deleted =
        deleted.filter(|key| layout.number_of(note_of(key).id()).is_none() && note_of(key).name == shown.name);
    let key = match holder.or(deleted.copied()) {
        Some(key) if note_of(&key).parent == above && note_of(&key).name == shown.name => key,
        // An excluded directory is not moved. Detach it from the state, and create a new directory instead.
        Some(key) if note_of(&key).is_hidden => {
            let note = DirectoryNote { heads: Vec::new(), ..note_of(&key).clone() };
            folder.inventory.forget_files(key);
            folder.inventory.change(InventoryChange::Directory(key, Some(note)));
            return place_directory(folder, layout, shown, above, None, touched);
        }
        holder => {
            let disk_name = clear_name(folder, layout, shown, above, touched)?;
            touched.insert(above);
            let names = [disk_name.clone(), shown.name.clone()];
            match holder.map(|key| move_directory(folder, key, above, names, touched).map(|()| key)) {
                // The directory cannot be renamed across devices. Its files are moved one by one instead, and the
                // old directory is removed afterwards.
                Some(Err(why)) if why.kind() == io::ErrorKind::CrossesDevices => {
                    make_directory(folder, above, disk_name, shown)?
                }
                Some(moved) => moved?,
                None => make_directory(folder, above, disk_name, shown)?,
            }
        }
    };
    let old = &folder.inventory.directory(key).note;
    if old.is_hidden {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    if !old.heads.iter().eq(shown.heads()) {
        let mut note = DirectoryNote { heads: shown.heads().cloned().collect(), ..old.clone() };
        // This fails if the user has deleted the directory. The inventory must then not learn of the move, because a
        // move that the deletion has not seen preserves the directory.
        let directory = folder.open(key)?;
        if old.heads.iter().filter_map(|head| head.mode).max().map(|(_, mode)| mode) != shown.mode() {
            let inheritance = Inheritance::of(&folder.open(above)?)?;
            folder.disk.update_mode(&directory, shown.mode(), &inheritance)?;
            note.disk_mode = folder.disk.mode(&directory.status()?);
        }
        folder.inventory.change(InventoryChange::Directory(key, Some(note)));
    }
    Ok(key)
}

/// Returns the name that `shown` gets on disk. If a directory that belongs elsewhere has that name, it is renamed
/// out of the way.
fn clear_name(
    folder: &mut OpenFolder,
    layout: &StateLayout,
    shown: &ShownDirectory,
    above: DirectoryKey,
    touched: &mut HashSet<DirectoryKey>,
) -> io::Result<String> {
    check_length(&folder.inventory.name, &folder.inventory.path(above), &shown.name)?;
    if is_two_way_directory(&shown.name) || is_repository_name(&shown.name) {
        return Err(io::Error::other(RESERVED));
    }
    let rules = folder.disk.abilities.names;
    let noted = folder.inventory.directory(above);
    let occupant = |name: &str| rules.find(&noted.children, name).map(|(_, key)| *key);
    let is_taken = |name: &str| {
        occupant(name).is_some_and(|key| is_in_place(folder, key, layout))
            || rules.find(folder.inventory.files(above), name).is_some_and(|(name, file)| file.name(name) != shown.name)
    };
    let disk_name = rules.stand_in(&shown.name, is_taken);
    if rules.find(folder.inventory.files(above), &disk_name).is_some() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    if let Some(key) = occupant(&disk_name) {
        let aside = rules.stand_in(&format!("{disk_name} (moved {key})"), |name| occupant(name).is_some());
        move_directory(folder, key, above, [aside.clone(), aside], touched)?;
    }
    Ok(disk_name)
}

fn make_directory(
    folder: &mut OpenFolder,
    parent: DirectoryKey,
    disk_name: String,
    shown: &ShownDirectory,
) -> io::Result<DirectoryKey> {
    let above = folder.open(parent)?;
    // The mode cannot be set afterwards if that would end the inheritance of the group.
    let keeps_first_mode = chmod_clears_set_group_id(&above.status()?);
    let created = match shown.mode() {
        Some(mode) if keeps_first_mode => {
            platform::without_umask(|| above.create_directory(&disk_name, mode & 0o777 | 0o700))
        }
        Some(_) => above.create_directory(&disk_name, 0o700),
        None => above.create_directory(&disk_name, 0o777),
    };
    let made = match created {
        Err(why) if why.kind() != io::ErrorKind::AlreadyExists => return Err(why),
        made => made,
    };
    let directory = folder.disk.enter(&above, &disk_name)?;
    let identity = folder.disk.identity(&directory);
    // The directory may already exist without being in the inventory, because scans do not record one that contains
    // only ignored files.
    match made {
        Ok(()) if keeps_first_mode => {}
        Ok(()) => folder.disk.adopt(&directory, shown.mode(), &Inheritance::of(&above)?)?,
        Err(why)
            if folder.inventory.has_identity(identity) || !above.names()?.iter().any(|name| *name == *disk_name) =>
        {
            return Err(why);
        }
        Err(_) => {}
    }
    let disk_mode = folder.disk.mode(&directory.status()?);
    let heads = shown.heads().cloned().collect();
    let note =
        DirectoryNote { parent, disk_name, name: shown.name.clone(), identity, disk_mode, heads, is_hidden: false };
    let key = folder.inventory.free_key();
    folder.inventory.change(InventoryChange::Directory(key, Some(note)));
    Ok(key)
}

fn move_directory(
    folder: &mut OpenFolder,
    key: DirectoryKey,
    parent: DirectoryKey,
    [disk_name, name]: [String; 2],
    touched: &mut HashSet<DirectoryKey>,
) -> io::Result<()> {
    let old = folder.inventory.directory(key).note.clone();
    let new = DirectoryNote { parent, disk_name, name, ..old.clone() };
    folder.open(key)?;
    check_exclusions(folder, &folder.inventory.path(key), &child_path(&folder.inventory.path(parent), &new.disk_name))?;
    let from = folder.open(old.parent)?;
    let to = folder.open(parent)?;
    folder.inventory.change(InventoryChange::Intent(Some(InventoryIntent::Move(key, new.clone()))));
    let moved = folder.flush(std::mem::take(touched)).and_then(|()| from.move_new(&old.disk_name, &to, &new.disk_name));
    folder.inventory.change(InventoryChange::Intent(None));
    moved?;
    touched.extend([old.parent, parent]);
    folder.inventory.change(InventoryChange::Directory(key, Some(new)));
    Ok(())
}

/// Fails if moving a directory from `from` to `to` would take excluded files out of the scope of their pattern, so
/// that they would be sent.
fn check_exclusions(folder: &OpenFolder, from: &[String], to: &[String]) -> io::Result<()> {
    let mut open = Vec::from_iter(folder.filter.has_patterns().then(|| from.to_vec()));
    while let Some(path) = open.pop() {
        let listed = folder.disk.open_path(&path, None).and_then(|directory| directory.entries(usize::MAX));
        for (name, kind) in listed.unwrap_or_default() {
            let entry = child_path(&path, &name.to_string_lossy());
            let is_directory = kind.is_none_or(|kind| kind == FileKind::Directory);
            if folder.filter.would_expose(from, to, &entry[from.len()..], is_directory) {
                let [from, entry] = [from, &entry].map(|path| path.join("/"));
                return Err(io::Error::other(format!(
                    "another machine has moved {from} there, where {entry} would no longer be excluded; exclude its new path too"
                )));
            }
            open.extend((is_directory && !folder.filter.hides(&entry)).then_some(entry));
        }
    }
    Ok(())
}

/// Recovers from a crash during a directory move: records the move if it took place on disk.
pub(crate) fn settle_move(folder: &mut OpenFolder, key: DirectoryKey, new: DirectoryNote) {
    let exists = |note: &DirectoryNote| {
        matches!(folder.open(note.parent).and_then(|above| status_in(&above, &note.disk_name)), Ok(Some(_)))
    };
    if exists(&new) && !exists(&folder.inventory.directory(key).note) {
        folder.inventory.change(InventoryChange::Directory(key, Some(new)));
    }
}

/// Removes the `surplus` directories that are empty. A directory that contains ignored files stays in the inventory,
/// so that scans do not mistake it for a new one.
pub(crate) fn remove_directories(folder: &mut OpenFolder, surplus: &[DirectoryKey]) -> io::Result<()> {
    let mut touched = HashSet::new();
    for key in surplus.iter().rev().copied() {
        let noted = folder.inventory.directory(key);
        let has_files = folder.inventory.files(key).iter().any(|(name, note)| !note.is_hidden || !is_view_cache(name));
        if !has_files && noted.children.is_empty() && remove_directory(folder, key).is_ok() {
            touched.insert(noted.note.parent);
            folder.inventory.change(InventoryChange::Directory(key, None));
        }
    }
    folder.flush(touched)
}

/// Removes a directory. Fails unless it is empty, apart from a file manager's cache files.
fn remove_directory(folder: &OpenFolder, key: DirectoryKey) -> io::Result<()> {
    let directory = folder.open(key)?;
    let path = folder.inventory.path(key);
    let names = directory.names()?;
    let is_spent = |name: &str| is_view_cache(name) && folder.filter.excludes(&path, name, false);
    if names.iter().all(|name| name.to_str().is_some_and(is_spent)) {
        names.iter().try_for_each(|name| directory.remove_file(name))?;
    }
    drop(directory);
    let note = &folder.inventory.directory(key).note;
    folder.open(note.parent)?.remove_directory(&note.disk_name)
}
