//! Remembers a synced folder's exclude patterns, so that excluded files are never uploaded because a pattern
//! disappeared by accident. Performs no I/O.
//!
//! A directory is remembered if it has a pattern file, or if patterns from above name a path through it. When the file
//! disappears, or the directory is found under another path, the old patterns are *held*: they keep applying as an
//! additional version of the directory's pattern file. A hold ends when the user confirms, or when a full scan shows
//! that it excludes nothing.
//!
//! What a mistyped line was meant to exclude is held in the same way, for as long as that line exists.
//!
//! A pattern is remembered only after a scan has seen it. A directory that is copied and then deleted is not recognised
//! as renamed.

mod stashes;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use self::stashes::RememberedStash;
pub(super) use self::stashes::StashedEntry;

/// Maximum number of directories that stay remembered although scans no longer find them. A directory may return when
/// its disk is reconnected or it is restored from the trash.
const MAX_MISSING: usize = 1024;
/// The pattern used in place of an unreadable `.stignore`. It excludes everything, because it is unknown what the file
/// was meant to exclude.
pub(super) const UNREADABLE_SYNCTHING: &str = "*";

/// Why patterns that the folder does not have are *held*, which means that they apply until the user confirms. An entry
/// that several holds exclude is attributed to the first cause in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldCause {
    /// A line has a slip, and these are the patterns that it was probably meant to be.
    Mistyped,
    /// The patterns come from the `.stignore` file that the folder had when it was first synced.
    Syncthing,
    /// Another machine has replaced the pattern file.
    Arrived,
    /// The pattern file has disappeared from the disk, or is being rewritten.
    Vanished,
    /// The pattern file was replaced inside a git work tree, or by a file with an old mtime.
    CheckedOut,
    /// A command gave the folder new `--exclude` patterns and did not repeat these. They stay in the folder's options.
    Omitted,
    /// A directory on the path that the patterns name was renamed or moved.
    Moved,
    /// `git stash` has copied excluded files into a repository.
    Stashed,
}

impl HoldCause {
    /// Returns whether one confirmation from the user covers both causes. Slips, `.stignore`, omitted patterns and
    /// stashes each have their own prompt.
    pub fn is_asked_with(self, other: Self) -> bool {
        let separate = [Self::Mistyped, Self::Syncthing, Self::Omitted, Self::Stashed];
        separate.into_iter().all(|own| (self == own) == (other == own))
    }
}

/// The paths that are excluded only by held patterns, each with the cause of the hold.
pub type WithheldPaths = BTreeMap<Vec<String>, HoldCause>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct HeldPatterns {
    pub(super) text: String,
    pub(super) cause: HoldCause,
    /// Whether the user is being asked about this hold, because the last full scan found an entry that it may exclude.
    /// A confirmation releases only holds with this flag.
    is_asked: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct RememberedDirectory {
    path: Vec<String>,
    /// The text of the directory's pattern file.
    #[serde(skip_serializing_if = "Option::is_none")]
    own: Option<String>,
    /// An id of the pattern file that changes when the file is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<u64>,
    /// See [`ListedDirectory::inherited`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    inherited: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    held: Vec<HeldPatterns>,
    /// Set if the last full scan did not find the directory. Directories that went missing in later scans have higher
    /// numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    missed: Option<u64>,
}

impl RememberedDirectory {
    fn hold(&mut self, text: String, cause: HoldCause) {
        if !text.is_empty() && self.held.iter().all(|old| old.text != text || old.cause != cause) {
            self.held.push(HeldPatterns { text, cause, is_asked: false });
        }
    }
}

/// The state of a folder's exclude patterns that is persisted across restarts (`SPEC.md`, "Remembered patterns").
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct PatternMemory {
    /// The remembered directories, keyed by an id that a directory keeps when it is moved.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    directories: BTreeMap<u64, RememberedDirectory>,
    /// The last text of `.stignore`, with its included files expanded. Set while the folder obeys `.stignore`.
    #[serde(skip_serializing_if = "Option::is_none")]
    syncthing: Option<String>,
    /// The git stashes that have been examined, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stashes: Vec<RememberedStash>,
    /// The lines that look mistyped, but that the user has confirmed as they are written.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    literal: BTreeSet<String>,
    /// The mistyped lines about which the user is being asked, because they withheld an entry in the last full scan.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    asked_slips: BTreeSet<String>,
}

impl PatternMemory {
    /// Initialises the memory of a new folder, which obeys a `.stignore` if its first scan finds one.
    pub fn begin_folder(&mut self) {
        self.syncthing.get_or_insert_default();
    }

    /// Keeps applying the patterns in `text` to a directory until the user confirms. Returns the id under which the
    /// directory is remembered. If its `identity` is unknown, a scan finds it by its `path`.
    pub fn hold(&mut self, identity: Option<u64>, path: &[String], text: String, cause: HoldCause) -> u64 {
        let unused = || identity.or_else(|| (0..).find(|unused| !self.directories.contains_key(unused)));
        let number = self.find(identity, path).or_else(unused).unwrap_or_default();
        let new = || RememberedDirectory { path: path.to_vec(), ..RememberedDirectory::default() };
        self.directories.entry(number).or_insert_with(new).hold(text, cause);
        number
    }

    fn find(&self, identity: Option<u64>, path: &[String]) -> Option<u64> {
        let is_there = |directory: &RememberedDirectory| directory.missed.is_none() && directory.path == path;
        let by_path = || self.directories.iter().find(|(_, directory)| is_there(directory)).map(|(number, _)| *number);
        identity.filter(|identity| self.directories.contains_key(identity)).or_else(by_path)
    }

    /// Merges `other` into this memory. Used for a folder that matches several saved records.
    #[must_use]
    pub fn joined(mut self, other: Self) -> Self {
        for (identity, directory) in other.directories {
            let known = if directory.missed.is_none() { self.find(Some(identity), &directory.path) } else { None };
            let own = self.directories.entry(known.unwrap_or(identity)).or_insert_with(|| directory.clone());
            for held in directory.held {
                own.hold(held.text, held.cause);
            }
            own.own = own.own.take().or(directory.own);
        }
        self.syncthing = self.syncthing.or(other.syncthing);
        let stashes = Vec::from_iter(other.stashes.into_iter().filter(|stash| !self.stashes.contains(stash)));
        self.stashes.extend(stashes);
        self.literal.extend(other.literal);
        self
    }

    /// Returns the part of the memory that excludes files although the folder's pattern files do not: the held patterns
    /// and `.stignore`.
    #[must_use]
    pub fn holds_only(mut self) -> Self {
        self.directories.retain(|_, directory| directory.missed.is_none() && !directory.held.is_empty());
        Self { stashes: Vec::new(), literal: BTreeSet::new(), asked_slips: BTreeSet::new(), ..self }
    }

    /// Returns the held patterns, each with the path of its directory.
    pub(super) fn holds(&self) -> impl Iterator<Item = (&[String], &HeldPatterns)> {
        self.directories.values().flat_map(|directory| directory.held.iter().map(|held| (&directory.path[..], held)))
    }

    pub(super) fn syncthing(&self) -> Option<&str> {
        self.syncthing.as_deref()
    }

    /// Returns whether there is nothing to remember.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty()
            && self.syncthing.is_none()
            && self.stashes.is_empty()
            && self.literal.is_empty()
            && self.asked_slips.is_empty()
    }
}

/// The patterns that a scan found for one directory.
#[derive(Default)]
pub(super) struct ListedDirectory<'a> {
    pub(super) identity: u64,
    pub(super) path: &'a [String],
    pub(super) own: Option<String>,
    pub(super) file: Option<u64>,
    /// For each pattern list above this directory that names paths through it, the text of an equivalent pattern file
    /// inside this directory.
    pub(super) inherited: Vec<String>,
    /// The text of `.stignore`, if this is the root of a folder that obeys that file.
    pub(super) syncthing: Option<String>,
}

/// A [`PatternMemory`] together with the runtime state of a folder that is being synced.
#[derive(Default, Debug)]
pub(super) struct ActiveMemory {
    memory: PatternMemory,
    /// The ids of the directories that are not missing, by path. The path is needed because copying or remounting a
    /// folder changes the ids.
    by_path: HashMap<Vec<String>, u64>,
    /// The ids of the directories that were listed since the last full scan began.
    listed: HashSet<u64>,
    /// The ids of the held stashes that were found since the last full scan began.
    found_stashes: HashSet<String>,
    pub(super) withheld: WithheldPaths,
    /// The mistyped lines that have withheld an entry since the last full scan began.
    found_slips: BTreeSet<String>,
    has_changed: bool,
    /// Whether the folder has been scanned before, so that a pattern file missing from the memory must be new.
    has_scanned: bool,
    /// Whether a full scan is needed to find out what the held patterns exclude.
    pub(super) is_unsettled: bool,
}

impl ActiveMemory {
    pub(super) fn new(memory: PatternMemory) -> Self {
        let present = memory.directories.iter().filter(|(_, directory)| directory.missed.is_none());
        let by_path = present.map(|(identity, directory)| (directory.path.clone(), *identity)).collect();
        Self { has_scanned: !memory.directories.is_empty(), memory, by_path, ..Self::default() }
    }

    pub(super) fn take_changed(&mut self) -> Option<PatternMemory> {
        std::mem::take(&mut self.has_changed).then(|| self.memory.clone())
    }

    /// See [`PatternMemory::hold`].
    pub(super) fn hold(&mut self, identity: Option<u64>, path: &[String], text: String, cause: HoldCause) {
        let number = self.memory.hold(identity, path, text, cause);
        self.by_path.entry(self.memory.directories[&number].path.clone()).or_insert(number);
        self.has_changed = true;
        self.is_unsettled = true;
    }

    /// Returns whether the user has confirmed that the `line`, which looks mistyped, means only what it says.
    pub(super) fn takes_literally(&self, line: &str) -> bool {
        self.memory.literal.contains(line)
    }

    /// Returns whether the user is being asked about one of these mistyped lines.
    pub(super) fn asks_about(&self, slips: &BTreeSet<String>) -> bool {
        !self.memory.asked_slips.is_disjoint(slips)
    }

    /// Records an entry that only held patterns exclude. `slips` are the mistyped lines that were meant to exclude it.
    pub(super) fn withhold(&mut self, path: Vec<String>, cause: HoldCause, slips: BTreeSet<String>) {
        self.withheld.insert(path, cause);
        if cause == HoldCause::Mistyped {
            self.is_unsettled |= !slips.is_subset(&self.memory.asked_slips);
            self.found_slips.extend(slips);
        }
    }

    pub(super) fn has_directories(&self) -> bool {
        !self.memory.directories.is_empty()
    }

    pub(super) fn has_patterns_or_stashes(&self) -> bool {
        !self.memory.is_empty()
    }

    pub(super) fn syncthing(&self) -> Option<&str> {
        self.memory.syncthing()
    }

    /// Records a scanned directory, and returns the patterns that are held for it.
    ///
    /// If the text of its pattern file has changed, `change_cause` returns the reason to hold the old text, or `None`
    /// for a deliberate edit. Its argument says whether the file may have been replaced rather than edited in place.
    pub(super) fn note(
        &mut self,
        listed: ListedDirectory<'_>,
        change_cause: impl Fn(bool) -> Option<HoldCause>,
    ) -> Vec<HeldPatterns> {
        let ListedDirectory { identity, path, own, file, inherited, syncthing } = listed;
        let directories = &self.memory.directories;
        let known = directories.get(&identity);
        // A different directory that used to have this path keeps its own record, because the scan may still find it at
        // its new location.
        let old = known.or_else(|| directories.get(self.by_path.get(path)?)).cloned().unwrap_or_default();
        let mut new = RememberedDirectory { path: path.to_vec(), own, file, inherited, held: old.held, missed: None };
        match old.own {
            Some(text) if new.own.is_none() => new.hold(text, HoldCause::Vanished),
            Some(text) if new.own.as_ref() != Some(&text) => {
                if let Some(cause) = change_cause(file.is_none() || file != old.file) {
                    new.hold(text, cause);
                }
            }
            None if self.has_scanned && new.own.as_ref().is_some_and(|text| text.contains('!')) => {
                // Holding an empty version of the file keeps a new `!` from overriding the pattern files of parent
                // directories.
                if let Some(cause) = change_cause(true) {
                    new.hold("\n".to_owned(), cause);
                }
            }
            _ => {}
        }
        if old.path != path {
            for text in old.inherited {
                if !new.inherited.contains(&text) {
                    new.hold(text, HoldCause::Moved);
                }
            }
        }
        let is_same = |new: &RememberedDirectory| known.is_some_and(|known| known == new);
        let mut has_changed = false;
        if path.is_empty()
            && let Some(before) = self.memory.syncthing.clone()
        {
            // Only the user's confirmation drops `.stignore` patterns. A changed text may come from another machine, so
            // it applies in addition to the old text.
            let now = syncthing.or_else(|| Some(before.clone()).filter(|text| !text.is_empty()));
            if now.as_ref() != Some(&before) {
                if before != UNREADABLE_SYNCTHING {
                    new.hold(before, HoldCause::Syncthing);
                }
                self.memory.syncthing = now;
                has_changed = true;
            }
        }
        let is_blank = new.own.is_none() && new.inherited.is_empty() && new.held.is_empty();
        has_changed |= if is_blank { known.is_some() } else { !is_same(&new) };
        let mut held = new.held.clone();
        if self.by_path.get(&old.path) == Some(&identity) {
            self.by_path.remove(&old.path);
        }
        if is_blank {
            self.memory.directories.remove(&identity);
        } else {
            self.by_path.insert(path.to_vec(), identity);
            self.listed.insert(identity);
            self.memory.directories.insert(identity, new);
        }
        if has_changed {
            self.has_changed = true;
            self.is_unsettled = self.is_unsettled || self.has_holds();
        }
        if let Some(text) = self.memory.syncthing.clone().filter(|_| path.is_empty()) {
            held.push(HeldPatterns { text, cause: HoldCause::Syncthing, is_asked: true });
        }
        held
    }

    fn has_holds(&self) -> bool {
        let holds = |directory: &RememberedDirectory| directory.missed.is_none() && !directory.held.is_empty();
        self.memory.syncthing.is_some()
            || !self.memory.asked_slips.is_empty()
            || self.memory.directories.values().any(holds)
    }

    pub(super) fn begin_whole_scan(&mut self) {
        self.listed.clear();
        self.found_stashes.clear();
        self.found_slips.clear();
        self.withheld.clear();
    }

    /// Drops the held patterns that exclude nothing, and returns whether there were any. Holds above the `unlisted`
    /// paths are kept, because the scan could not enter those paths to see what they exclude.
    pub(super) fn end_whole_scan(&mut self, unlisted: &[Vec<String>]) -> bool {
        let before = self.memory.clone();
        let turn = before.directories.values().filter_map(|of| of.missed).max().map_or(0, |last| last + 1);
        let mut has_ended = false;
        for (identity, RememberedDirectory { path, held, missed, .. }) in &mut self.memory.directories {
            if !self.listed.contains(identity) {
                missed.get_or_insert(turn);
            }
            let count = held.len();
            held.retain_mut(|hold| {
                let below = self.withheld.range(path.clone()..).take_while(|(entry, _)| entry.starts_with(path));
                let mut causes = below.map(|(_, cause)| *cause);
                hold.is_asked = missed.is_none() && causes.any(|cause| cause.is_asked_with(hold.cause));
                hold.is_asked || missed.is_some() || unlisted.iter().any(|entry| entry.starts_with(path))
            });
            has_ended |= held.len() < count;
        }
        let directories = &mut self.memory.directories;
        let mut missing: Vec<_> = directories.iter().filter_map(|(id, of)| Some((of.missed?, *id))).collect();
        missing.sort_unstable();
        for (_, identity) in missing.iter().rev().skip(MAX_MISSING) {
            directories.remove(identity);
        }
        self.ask_about_found_stashes();
        self.memory.asked_slips = self.found_slips.clone();
        self.by_path.retain(|_, identity| self.listed.contains(identity));
        self.has_changed |= self.memory != before;
        self.is_unsettled = false;
        self.has_scanned = true;
        has_ended
    }

    /// Drops the held patterns that the user was asked to confirm for `cause`.
    pub(super) fn release(&mut self, cause: HoldCause) {
        for directory in self.memory.directories.values_mut() {
            directory.held.retain(|hold| !hold.is_asked || !hold.cause.is_asked_with(cause));
        }
        match cause {
            HoldCause::Mistyped => self.memory.literal.append(&mut self.memory.asked_slips),
            HoldCause::Syncthing => self.memory.syncthing = None,
            HoldCause::Stashed => self.release_stashes(),
            _ => {}
        }
        self.has_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a directory with the `inherited` patterns, and returns the patterns that are held for it.
    fn list(memory: &mut ActiveMemory, identity: u64, name: &str, inherited: &[&str]) -> Vec<String> {
        let path = [name.to_owned()];
        let inherited = inherited.iter().map(|&text| text.to_owned()).collect();
        let listed = ListedDirectory { identity, path: &path, inherited, ..ListedDirectory::default() };
        memory.note(listed, |_| None).into_iter().map(|hold| hold.text).collect()
    }

    #[test]
    fn a_move_is_held_although_a_scan_misses_it_and_another_directory_takes_its_name() {
        let mut memory = ActiveMemory::default();
        list(&mut memory, 1, "private", &["/tax"]);
        memory.begin_whole_scan();
        assert!(list(&mut memory, 2, "private", &["/tax"]).is_empty());
        memory.end_whole_scan(&[]);
        let mut memory = ActiveMemory::new(memory.take_changed().expect("it has changed"));
        assert_eq!(list(&mut memory, 1, "mine", &[]), ["/tax"]);
        assert!(list(&mut memory, 2, "private", &[]).is_empty(), "the pattern was removed on purpose");
    }

    #[test]
    fn an_answer_ends_only_the_holds_that_were_asked_about() {
        let mut memory = ActiveMemory::default();
        for (identity, name) in [(1, "a"), (2, "b")] {
            list(&mut memory, identity, name, &["/tax"]);
        }
        list(&mut memory, 1, "c", &[]);
        memory.withheld.insert(vec!["c".into(), "tax".into()], HoldCause::Moved);
        memory.end_whole_scan(&[]);
        list(&mut memory, 2, "d", &[]);
        memory.release(HoldCause::Syncthing);
        assert_eq!(list(&mut memory, 1, "c", &[]), ["/tax"]);
        memory.release(HoldCause::Moved);
        assert!(list(&mut memory, 1, "c", &[]).is_empty());
        assert_eq!(list(&mut memory, 2, "d", &[]), ["/tax"]);
    }
}
