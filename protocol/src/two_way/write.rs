//! Applies the changes of one commit to a two-way sync state. A change replaces only the entries whose dots its author
//! had seen, so concurrent writes survive.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use super::{
    DirectoryHead, DirectoryPlace, Dot, EntryContent, MinorMark, StateDirectory, StateFile, TwoWayState, WriteTime,
    WriterId, state::sort_files,
};

/// The author of a commit.
#[derive(Clone, Debug)]
pub struct StateWriter {
    /// The writer's id. The state to which the commit is applied must have seen all earlier commits with this id.
    pub id: WriterId,
    /// The label of the writer's machine.
    pub label: String,
    /// The time of the commit.
    pub time: WriteTime,
}

#[derive(Default, Debug)]
struct DirectoryInWrite {
    head: DirectoryHead,
    /// The directory's entries, unsorted and still including those that this commit removes.
    files: Vec<Arc<StateFile>>,
}

/// The changes of one commit.
#[derive(Debug)]
pub struct StateWrite {
    base: Arc<TwoWayState>,
    writer: StateWriter,
    next: Dot,
    edited: BTreeMap<Dot, DirectoryInWrite>,
    removed: HashSet<Dot>,
    /// The entries that minor changes replace. Unlike a removal, this does not affect other minor changes.
    amended: HashSet<Dot>,
}

impl StateWrite {
    /// Begins a commit whose dots are above all that `base` has seen.
    pub fn new(base: Arc<TwoWayState>, writer: StateWriter) -> Self {
        let next = Dot { count: base.seen.highest().max(1).saturating_add(1), writer: writer.id, index: 0 };
        Self { base, writer, next, edited: BTreeMap::new(), removed: HashSet::new(), amended: HashSet::new() }
    }

    /// Makes this commit's files lose every conflict, by giving the commit a new writer id and dots below all those
    /// that the base has seen. The commit must still be empty, and must not move any directory.
    pub fn yield_to_base(&mut self, random: u64) {
        /// Range of the random step between the writer ids of such commits. It makes collisions between concurrent
        /// commits unlikely, and leaves enough ids for a million commits in a row.
        const ID_STEP: u64 = 1 << 44;
        let lowest = self.base.seen.0.iter().find(|(_, (count, _))| *count == 1).map_or(WriterId::MAX, |(id, _)| *id);
        self.next = Dot { count: 1, writer: lowest.wrapping_sub(1 + random % ID_STEP), index: 0 };
    }

    /// Returns the state before the commit.
    pub fn base(&self) -> &Arc<TwoWayState> {
        &self.base
    }

    /// Allows writes to a directory that the commit's author still has, but that may have been deleted from the base.
    /// Call this for the directory's ancestors too. The directory reappears in the state only if something is added
    /// below it.
    pub fn revive(&mut self, head: &DirectoryHead) {
        if !self.base.directories.contains_key(&head.id) {
            let head = DirectoryHead { dots: Vec::new(), ..head.clone() };
            self.edited.entry(head.id).or_insert(DirectoryInWrite { head, files: Vec::new() });
        }
    }

    /// Adds an entry to `directory`, which must exist in the base or have been created or revived in this commit.
    pub fn add_file(&mut self, directory: Dot, name: &str, content: EntryContent) -> Arc<StateFile> {
        let dot = self.dot();
        let time = self.writer.time;
        self.add_entry(StateFile { dot, directory, name: name.to_owned(), time, serial: 1, content, minor: None })
    }

    fn add_entry(&mut self, file: StateFile) -> Arc<StateFile> {
        let file = Arc::new(file);
        self.edit(file.directory).files.push(file.clone());
        file
    }

    /// Makes a minor change to `file`, and returns its new entry. `content` may differ only in its mode, its time, or
    /// what a repository has fetched. Returns `None` if the base has replaced or deleted the file.
    pub fn amend(&mut self, file: &StateFile, content: EntryContent) -> Option<Arc<StateFile>> {
        let beneath = file.real_write();
        let mut old = self.base.named(file.directory, &file.name);
        old.retain(|old| old.real_write() == beneath && self.amended.insert(old.dot));
        let allowed = |old: &Arc<StateFile>| old.content.mode.unwrap_or(0) | old.minor.map_or(0, |mark| mark.cleared);
        let cleared = old.iter().map(allowed).reduce(|one, other| one | other)? & !content.mode.unwrap_or(u32::MAX);
        // The time and the serial number stay, because the name of a conflict copy is made from them.
        let dot = self.dot();
        Some(self.add_entry(StateFile { dot, content, minor: Some(MinorMark { beneath, cleared }), ..file.clone() }))
    }

    /// Clears permission bits of `file` as a minor change, and returns whether it had any of them.
    pub fn clear_mode_bits(&mut self, file: &StateFile, bits: u32) -> bool {
        let Some(mode) = file.content.mode.filter(|mode| mode & bits != 0) else { return false };
        self.amend(file, EntryContent { mode: Some(mode & !bits), ..file.content.clone() }).is_some()
    }

    /// Removes the entry with `dot` from `directory`, with any minor changes to it, or removes `dot` from the
    /// directory's own dots. Does nothing if the base no longer has that dot.
    pub fn remove(&mut self, directory: Dot, dot: Dot) {
        if self.base.directories.contains_key(&directory) {
            self.edit(directory);
            self.removed.insert(dot);
        }
    }

    /// Removes an entry, with any minor changes to its content.
    pub fn remove_file(&mut self, file: &StateFile) {
        file.dots().for_each(|dot| self.remove(file.directory, dot));
    }

    /// Deletes a directory by removing the dots that the author has `seen` for it. The directory remains if it still
    /// has contents or other dots.
    pub fn remove_directory(&mut self, seen: &DirectoryHead) {
        seen.dots.iter().for_each(|dot| self.remove(seen.id, *dot));
    }

    /// Creates a directory and returns its metadata.
    pub fn add_directory(&mut self, parent: Dot, name: &str, mode: Option<u32>) -> DirectoryHead {
        let id = self.dot();
        let place = DirectoryPlace { dot: id, parent, name: name.to_owned() };
        let head = DirectoryHead { id, place, dots: vec![id], mode: mode.map(|mode| (id, mode)) };
        self.edit(id).head = head.clone();
        head
    }

    /// Moves a directory. Its entries refer to it by id and stay unchanged, so concurrent edits inside the directory
    /// follow it to the new location.
    pub fn move_directory(&mut self, seen: &mut DirectoryHead, parent: Dot, name: &str) {
        self.revive(seen);
        self.remove_directory(seen);
        let dot = self.dot();
        seen.place = DirectoryPlace { dot, parent, name: name.to_owned() };
        seen.dots = vec![dot];
        let head = &mut self.edit(seen.id).head;
        head.place = seen.place.clone();
        head.dots.push(dot);
    }

    /// Sets the permission bits of a directory.
    pub fn set_mode(&mut self, seen: &mut DirectoryHead, mode: u32) {
        self.revive(seen);
        seen.mode = Some((self.dot(), mode));
        self.edit(seen.id).head.mode = seen.mode;
    }

    /// Returns the new state, or `None` if nothing has changed.
    pub fn finish(self) -> Option<TwoWayState> {
        let mut state = TwoWayState::clone(&self.base);
        let edited: HashSet<_> = self.edited.keys().copied().collect();
        for (id, mut directory) in self.edited {
            // If the parent is unknown, the directory is placed in the root. This can happen when a revived directory
            // was part of a move cycle: it was shown in the root, so its author never had its real parent.
            let parent = &mut directory.head.place.parent;
            if !edited.contains(parent) && !self.base.directories.contains_key(parent) {
                *parent = Dot::TOP;
            }
            directory.files.retain(|file| {
                !self.amended.contains(&file.dot) && !file.dots().any(|dot| self.removed.contains(&dot))
            });
            directory.head.dots.retain(|dot| !self.removed.contains(dot));
            sort_files(&mut directory.files);
            for named in directory.files.chunk_by_mut(|a, b| a.name == b.name).filter(|named| named.len() > 1) {
                let is_alike = |old: &&Arc<StateFile>| {
                    self.base.seen.has_seen(old.dot)
                        && self.base.seen.label(old.real_write().writer) == self.writer.label
                        && old.time.seconds / 60 == self.writer.time.seconds / 60
                };
                let serial = named.iter().filter(is_alike).map(|old| old.serial.saturating_add(1)).max().unwrap_or(1);
                let new = named.iter_mut().filter(|file| !self.base.seen.has_seen(file.real_write()));
                new.for_each(|file| Arc::make_mut(file).serial = serial);
            }
            state.directories.insert(id, StateDirectory::new(directory.head, &directory.files).into());
        }
        state.trim();
        let is_changed = self.next.index > 0 || state.directories != self.base.directories;
        state.seen.0.insert(self.next.writer, (self.next.count, self.writer.label));
        is_changed.then_some(state)
    }

    fn dot(&mut self) -> Dot {
        self.next.index += 1;
        self.next
    }

    fn edit(&mut self, id: Dot) -> &mut DirectoryInWrite {
        let known = || match self.base.directories.get(&id) {
            Some(known) => DirectoryInWrite { head: known.head.clone(), files: known.files() },
            None => DirectoryInWrite::default(),
        };
        self.edited.entry(id).or_insert_with(known)
    }
}
