//! Creates, moves and removes the directories of a two-way folder so that they match the merged state.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use p2p_node_content::scanner::{is_two_way_directory, is_view_cache};
use p2p_node_platform::{self as platform, FileHandle as _, FileKind};
use p2p_protocol::two_way::{ShownDirectory, StateLayout, is_repository_name};

use crate::sync::two_way::{
    disk::{
        RESERVED, child_path,
        metadata::{Inheritance, chmod_clears_set_group_id},
        status_in,
    },
    folder::OpenFolder,
    record::{DirectoryKey, DirectoryNote, RecordChange, RecordIntent, TOP},
    scan::walk::check_length,
};

/// Up to this many directories or files are fsynced individually. For more, syncing the whole file system is cheaper,
/// although it also waits for other programs' writes.
pub(crate) const MAX_SINGLE_SYNCS: usize = 16;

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

impl OpenFolder {
    /// Arranges the directories from the top down, so that none is moved into itself.
    pub(crate) fn arrange(&mut self, layout: &StateLayout) -> io::Result<DirectoryTargets> {
        let mut holders = HashMap::new();
        for (key, noted) in &self.record.directories {
            if let Some(number) = layout.number_of(noted.note.id()) {
                let holder = holders.entry(number).or_insert(*key);
                if number != 0 && self.is_in_place(*key, layout) {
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
            let path = self.record.path(above);
            if !self.wants(layout, number, &path) {
                progress.push(DirectoryProgress::Unwanted);
                continue;
            }
            match self.place(layout, shown, above, holders.get(&number).copied(), &mut touched) {
                Ok(key) => {
                    targets.shown.insert(key, number);
                    progress.push(DirectoryProgress::Placed(key));
                }
                Err(why) => {
                    self.note_unwritten(&path, &shown.name, &why);
                    progress.push(DirectoryProgress::Blocked);
                }
            }
        }
        self.flush(touched)?;
        let strayed = self.strayed_choices(layout);
        let is_visible = |key| !self.record.directory(key).note.is_hidden && !strayed.contains(&key);
        let is_blocked = |key: &DirectoryKey| {
            let mut numbers =
                self.record.directory(*key).note.heads.iter().filter_map(|head| layout.number_of(head.id));
            numbers.any(|number| progress[number] == DirectoryProgress::Blocked)
        };
        targets.surplus = self.record.below(TOP, is_visible);
        targets.surplus.retain(|key| !targets.shown.contains_key(key) && !is_blocked(key));
        Ok(targets)
    }

    fn is_in_place(&self, key: DirectoryKey, layout: &StateLayout) -> bool {
        let note = &self.record.directory(key).note;
        let above = layout.number_of(self.record.directory(note.parent).note.id());
        let shown = layout.number_of(note.id()).map(|number| &layout.directories[number]);
        shown.is_some_and(|shown| shown.name == note.name && Some(shown.parent) == above)
    }

    /// Returns whether a directory of the state should exist on this disk. A directory without a dot of its own is
    /// needed only if something inside it is.
    fn wants(&self, layout: &StateLayout, number: usize, above: &[String]) -> bool {
        let mut open = vec![(number, above.to_vec())];
        while let Some((number, above)) = open.pop() {
            let shown = &layout.directories[number];
            if self.filter.excludes(&above, &shown.name, true) {
                continue;
            }
            let path = child_path(&above, &shown.name);
            let mut names = shown.parts.iter().flat_map(|part| part.names());
            if shown.heads().any(|head| !head.dots.is_empty())
                || names.any(|name| !self.filter.excludes(&path, &name, false))
            {
                return true;
            }
            open.extend(shown.children.values().map(|child| (*child, path.clone())));
        }
        false
    }

    /// Puts the state's directory `shown` into `above` on disk, and returns its key in the record. Reuses `holder`, the
    /// directory that already represents it, or else creates a new one.
    fn place(
        &mut self,
        layout: &StateLayout,
        shown: &ShownDirectory,
        above: DirectoryKey,
        holder: Option<DirectoryKey>,
        touched: &mut HashSet<DirectoryKey>,
    ) -> io::Result<DirectoryKey> {
        let note_of = |key: &DirectoryKey| &self.record.directory(*key).note;
        let deleted = self.record.directory(above).children.get(&shown.name);
        let deleted =
            deleted.filter(|key| layout.number_of(note_of(key).id()).is_none() && note_of(key).name == shown.name);
        let key = match holder.or(deleted.copied()) {
            Some(key) if note_of(&key).parent == above && note_of(&key).name == shown.name => key,
            // An excluded directory is not moved. Detach it from the state, and create a new directory instead.
            Some(key) if note_of(&key).is_hidden => {
                let note = DirectoryNote { heads: Vec::new(), ..note_of(&key).clone() };
                self.record.forget_files(key);
                self.record.change(RecordChange::Directory(key, Some(note)));
                return self.place(layout, shown, above, None, touched);
            }
            holder => {
                let disk_name = self.clear_name(layout, shown, above, touched)?;
                touched.insert(above);
                let names = [disk_name.clone(), shown.name.clone()];
                match holder.map(|key| self.move_directory(key, above, names, touched).map(|()| key)) {
                    // The directory cannot be renamed across devices. Its files are moved one by one instead, and the
                    // old directory is removed afterwards.
                    Some(Err(why)) if why.kind() == io::ErrorKind::CrossesDevices => {
                        self.make_directory(above, disk_name, shown)?
                    }
                    Some(moved) => moved?,
                    None => self.make_directory(above, disk_name, shown)?,
                }
            }
        };
        let old = &self.record.directory(key).note;
        if old.is_hidden {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if !old.heads.iter().eq(shown.heads()) {
            let mut note = DirectoryNote { heads: shown.heads().cloned().collect(), ..old.clone() };
            // This fails if the user has deleted the directory. The record must then not learn of the move, because a
            // move that the deletion has not seen preserves the directory.
            let directory = self.open(key)?;
            if old.heads.iter().filter_map(|head| head.mode).max().map(|(_, mode)| mode) != shown.mode() {
                let inheritance = Inheritance::of(&self.open(above)?)?;
                self.disk.set_mode(&directory, shown.mode(), &inheritance)?;
                note.disk_mode = self.disk.mode(&directory.status()?);
            }
            self.record.change(RecordChange::Directory(key, Some(note)));
        }
        Ok(key)
    }

    /// Returns the name that `shown` gets on disk. If a directory that belongs elsewhere has that name, it is renamed
    /// out of the way.
    fn clear_name(
        &mut self,
        layout: &StateLayout,
        shown: &ShownDirectory,
        above: DirectoryKey,
        touched: &mut HashSet<DirectoryKey>,
    ) -> io::Result<String> {
        check_length(&self.record.name, &self.record.path(above), &shown.name)?;
        if is_two_way_directory(&shown.name) || is_repository_name(&shown.name) {
            return Err(io::Error::other(RESERVED));
        }
        let rules = self.disk.abilities.names;
        let noted = self.record.directory(above);
        let occupant = |name: &str| rules.find(&noted.children, name).map(|(_, key)| *key);
        let is_taken = |name: &str| {
            occupant(name).is_some_and(|key| self.is_in_place(key, layout))
                || rules.find(self.record.files(above), name).is_some_and(|(name, file)| file.name(name) != shown.name)
        };
        let disk_name = rules.stand_in(&shown.name, is_taken);
        if rules.find(self.record.files(above), &disk_name).is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if let Some(key) = occupant(&disk_name) {
            let aside = rules.stand_in(&format!("{disk_name} (moved {key})"), |name| occupant(name).is_some());
            self.move_directory(key, above, [aside.clone(), aside], touched)?;
        }
        Ok(disk_name)
    }

    fn make_directory(
        &mut self,
        parent: DirectoryKey,
        disk_name: String,
        shown: &ShownDirectory,
    ) -> io::Result<DirectoryKey> {
        let above = self.open(parent)?;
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
        let directory = self.disk.enter(&above, &disk_name)?;
        let identity = self.disk.identity(&directory);
        // The directory may already exist without being in the record, because scans do not record one that contains
        // only ignored files.
        match made {
            Ok(()) if keeps_first_mode => {}
            Ok(()) => self.disk.adopt(&directory, shown.mode(), &Inheritance::of(&above)?)?,
            Err(why)
                if self.record.has_identity(identity) || !above.names()?.iter().any(|name| *name == *disk_name) =>
            {
                return Err(why);
            }
            Err(_) => {}
        }
        let disk_mode = self.disk.mode(&directory.status()?);
        let heads = shown.heads().cloned().collect();
        let note =
            DirectoryNote { parent, disk_name, name: shown.name.clone(), identity, disk_mode, heads, is_hidden: false };
        let key = self.record.free_key();
        self.record.change(RecordChange::Directory(key, Some(note)));
        Ok(key)
    }

    fn move_directory(
        &mut self,
        key: DirectoryKey,
        parent: DirectoryKey,
        [disk_name, name]: [String; 2],
        touched: &mut HashSet<DirectoryKey>,
    ) -> io::Result<()> {
        let old = self.record.directory(key).note.clone();
        let new = DirectoryNote { parent, disk_name, name, ..old.clone() };
        self.open(key)?;
        self.check_exclusions(&self.record.path(key), &child_path(&self.record.path(parent), &new.disk_name))?;
        let from = self.open(old.parent)?;
        let to = self.open(parent)?;
        self.record.change(RecordChange::Intent(Some(RecordIntent::Move(key, new.clone()))));
        let moved =
            self.flush(std::mem::take(touched)).and_then(|()| from.move_new(&old.disk_name, &to, &new.disk_name));
        self.record.change(RecordChange::Intent(None));
        moved?;
        touched.extend([old.parent, parent]);
        self.record.change(RecordChange::Directory(key, Some(new)));
        Ok(())
    }

    /// Fails if moving a directory from `from` to `to` would take excluded files out of the scope of their pattern, so
    /// that they would be sent.
    fn check_exclusions(&self, from: &[String], to: &[String]) -> io::Result<()> {
        let mut open = Vec::from_iter(self.filter.has_patterns().then(|| from.to_vec()));
        while let Some(path) = open.pop() {
            let listed = self.disk.open_path(&path, None).and_then(|directory| directory.entries(usize::MAX));
            for (name, kind) in listed.unwrap_or_default() {
                let entry = child_path(&path, &name.to_string_lossy());
                let is_directory = kind.is_none_or(|kind| kind == FileKind::Directory);
                if self.filter.would_expose(from, to, &entry[from.len()..], is_directory) {
                    let [from, entry] = [from, &entry].map(|path| path.join("/"));
                    return Err(io::Error::other(format!(
                        "another machine has moved {from} there, where {entry} would no longer be excluded; exclude its new path too"
                    )));
                }
                open.extend((is_directory && !self.filter.hides(&entry)).then_some(entry));
            }
        }
        Ok(())
    }

    /// Recovers from a crash during a directory move: records the move if it took place on disk.
    pub(crate) fn settle_move(&mut self, key: DirectoryKey, new: DirectoryNote) {
        let exists = |note: &DirectoryNote| {
            matches!(self.open(note.parent).and_then(|above| status_in(&above, &note.disk_name)), Ok(Some(_)))
        };
        if exists(&new) && !exists(&self.record.directory(key).note) {
            self.record.change(RecordChange::Directory(key, Some(new)));
        }
    }

    /// Removes the `surplus` directories that are empty. A directory that contains ignored files stays in the record,
    /// so that scans do not mistake it for a new one.
    pub(crate) fn remove_directories(&mut self, surplus: &[DirectoryKey]) -> io::Result<()> {
        let mut touched = HashSet::new();
        for key in surplus.iter().rev().copied() {
            let noted = self.record.directory(key);
            let has_files = self.record.files(key).iter().any(|(name, note)| !note.is_hidden || !is_view_cache(name));
            if !has_files && noted.children.is_empty() && self.remove_directory(key).is_ok() {
                touched.insert(noted.note.parent);
                self.record.change(RecordChange::Directory(key, None));
            }
        }
        self.flush(touched)
    }

    /// Removes a directory. Fails unless it is empty, apart from a file manager's cache files.
    fn remove_directory(&self, key: DirectoryKey) -> io::Result<()> {
        let directory = self.open(key)?;
        let path = self.record.path(key);
        let names = directory.names()?;
        let is_spent = |name: &str| is_view_cache(name) && self.filter.excludes(&path, name, false);
        if names.iter().all(|name| name.to_str().is_some_and(is_spent)) {
            names.iter().try_for_each(|name| directory.remove_file(name))?;
        }
        drop(directory);
        let note = &self.record.directory(key).note;
        self.open(note.parent)?.remove_directory(&note.disk_name)
    }
}
