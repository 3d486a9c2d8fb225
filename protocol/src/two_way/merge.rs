//! Merges two states of a two-way synced folder, without using a clock or a common ancestor.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use super::{DirectoryHead, Dot, MinorMark, StateDirectory, StateFile, StateWrite, TwoWayState, state::sort_files};

impl TwoWayState {
    /// Returns the merge of two states. An entry is kept if both states have it, or if the state that lacks it has
    /// never seen its dot. A minor change is dropped if the other state has removed the write beneath it. If both have
    /// an entry but under different encryption keys, it is taken from `self`.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        merged.seen.join(&other.seen);
        for id in self.directories.keys().chain(other.directories.keys()).collect::<BTreeSet<_>>() {
            if self.directories.get(id) != other.directories.get(id) {
                merged.directories.insert(*id, self.merge_directory(other, *id).into());
            }
        }
        merged.trim();
        merged
    }

    /// Returns whether an entry of another state is new to this one, and does not yield to it.
    fn admits(&self, file: &StateFile) -> bool {
        !self.seen.has_seen(file.dot) && !self.overrules(file)
    }

    /// Returns whether `file` is a minor change to content that this state has replaced or deleted.
    fn overrules(&self, file: &StateFile) -> bool {
        let Some(MinorMark { beneath, .. }) = file.minor else { return false };
        self.seen.has_seen(beneath)
            && self.named(file.directory, &file.name).iter().all(|own| own.real_write() != beneath)
    }

    fn merge_directory(&self, other: &Self, id: Dot) -> StateDirectory {
        let absent = StateDirectory::default();
        let [ours, theirs] = [self, other].map(|state| state.directories.get(&id).map_or(&absent, |found| found));

        let kept = ours.files().into_iter().filter(|file| theirs.has(file) || other.admits(file));
        let new = theirs.files().into_iter().filter(|file| self.admits(file));
        let mut files: Vec<_> = kept.chain(new).collect();
        sort_files(&mut files);

        let kept = ours.head.dots.iter().filter(|dot| theirs.head.dots.contains(dot) || !other.seen.has_seen(**dot));
        let new = theirs.head.dots.iter().filter(|dot| !self.seen.has_seen(**dot));
        let mut dots: Vec<_> = kept.chain(new).copied().collect();
        dots.sort_unstable();

        let place = std::cmp::max(&ours.head.place, &theirs.head.place).clone();
        StateDirectory::new(DirectoryHead { id, place, dots, mode: ours.head.mode.max(theirs.head.mode) }, &files)
    }

    fn files_unseen_by<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Arc<StateFile>> {
        let changed = self.directories.iter().filter(|(id, directory)| other.directories.get(id) != Some(directory));
        changed.flat_map(|(_, directory)| directory.files()).filter(|file| !other.seen.has_seen(file.dot))
    }

    /// Returns the directories that this state moved while `other` concurrently deleted them, along with their
    /// subdirectories.
    fn moved_while_deleted(&self, other: &Self) -> Vec<&StateDirectory> {
        let is_deleted = |id: &Dot| other.directories.get(id).is_none_or(|theirs| theirs.head.dots.is_empty());
        let is_moved = |head: &DirectoryHead| {
            other.seen.has_seen(head.id) && head.dots.iter().any(|dot| !other.seen.has_seen(*dot))
        };
        let mut found = Vec::new();
        let mut children = BTreeMap::<_, Vec<_>>::new();
        for (_, directory) in self.directories.iter().filter(|(id, _)| **id != Dot::TOP && is_deleted(id)) {
            match is_moved(&directory.head) {
                true => found.push(&**directory),
                false => children.entry(directory.head.place.parent).or_default().push(&**directory),
            }
        }
        let mut next = 0;
        while let Some(directory) = found.get(next) {
            found.extend(children.remove(&directory.head.id).unwrap_or_default());
            next += 1;
        }
        found
    }
}

impl StateWrite {
    /// Clears the permission bits that `changer` cleared from a file, if the merge dropped that change because `winner`
    /// concurrently edited or renamed the file. Returns whether any entry was changed.
    pub fn carry_modes(&mut self, changer: &TwoWayState, winner: &TwoWayState) -> bool {
        let mut by_name = HashMap::<_, u32>::new();
        let mut by_content = HashMap::<_, u32>::new();
        for file in changer.files_unseen_by(winner).filter(|file| winner.overrules(file)) {
            let cleared = file.minor.map_or(0, |mark| mark.cleared);
            *by_name.entry((file.directory, file.name.clone())).or_default() |= cleared;
            *by_content.entry(file.content.id).or_default() |= cleared;
        }
        if by_name.is_empty() {
            return false;
        }
        let mut has_changed = false;
        for file in winner.files_unseen_by(changer) {
            let cleared = by_name.get(&(file.directory, file.name.clone())).or(by_content.get(&file.content.id));
            has_changed |= cleared.is_some_and(|cleared| self.clear_mode_bits(&file, *cleared));
        }
        has_changed
    }

    /// Re-adds the files that the merge dropped because `mover` moved their directory while `deleter` concurrently
    /// deleted it. Returns the new entries.
    ///
    /// The move wins over the deletion, so that a folder moved out of `Downloads`, for example, survives a clean-up of
    /// `Downloads` on another machine.
    pub fn rescue(&mut self, mover: &TwoWayState, deleter: &TwoWayState) -> Vec<Arc<StateFile>> {
        let mut rescued = Vec::new();
        for directory in mover.moved_while_deleted(deleter) {
            let merged = self.base().directories.get(&directory.head.id).cloned().unwrap_or_default();
            self.revive(&directory.head);
            for file in directory.files().iter().filter(|file| merged.named(&file.name).is_empty()) {
                rescued.push(self.add_file(file.directory, &file.name, file.content.clone()));
            }
        }
        rescued
    }
}
