//! Decides what becomes of the entries that a folder has lost, in either direction. Files that vanish in numbers stay in
//! the store until the user confirms. Pure, but for the clock of the [`DeletionGuard`].

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    hash::Hash,
    time::Duration,
};

use p2p_node_vfs::{is_side_effect, tree::TreePath};
use tokio::time::Instant;

/// The period over which vanished files are added up.
const WINDOW: Duration = Duration::from_secs(3600);
/// Deletions are unusual from this many files on, if these are also a fifth of the folder.
pub(super) const MIN_UNUSUAL: u64 = 20;

/// Returns whether so many of a folder's files vanished that an accident is likely.
pub(super) fn is_unusual(vanished: u64, files: u64) -> bool {
    vanished >= MIN_UNUSUAL && vanished >= files / 5
}

/// Returns the work trees whose `losses` are ordinary by themselves, in a folder that had so many `files`. Each loss is
/// a number of files in a work tree whose repository has a new commit or checkout.
pub(super) fn ordinary_checkouts<T: Eq + Hash>(losses: impl Iterator<Item = (T, u64)>, files: u64) -> HashSet<T> {
    let mut totals = HashMap::<T, u64>::new();
    for (work_tree, count) in losses {
        *totals.entry(work_tree).or_default() += count;
    }
    totals.retain(|_, total| *total < files && !is_unusual(*total, files));
    totals.into_keys().collect()
}

/// The files that the deletion guard asks about.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct VanishedFiles {
    /// Their number.
    pub count: u64,
    /// The directories that they were in, or the first few of them, in words.
    pub places: String,
}

/// Why a scan has not found an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossCause {
    Unknown,
    /// Its bytes have turned up under another name.
    Moved,
    /// Its repository or database is still there, and would be damaged if it stayed.
    PartOfGroup,
    /// It was in one of the [`ordinary_checkouts`].
    CheckedOut,
    /// Another machine has deleted or replaced it too, so the store has nothing to lose.
    NoLongerStored,
    /// Its absence says nothing: it was left out, its disk is away, or another machine has moved its directory.
    Unseen,
}

/// What becomes of the files that have vanished or become empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossHandling {
    /// They go from the name.
    Commit,
    /// They stay in it until the user answers.
    Wait,
    /// They are fetched again.
    Undo,
}

/// The entries that a scan has not found.
#[derive(Debug)]
pub(super) struct LocalLosses<E> {
    pub(super) guarded: Vec<E>,
    harmless: Vec<E>,
    unseen: Vec<E>,
    /// The files that the guard counts.
    pub(super) vanished: u64,
    /// For each entry at the folder's top, the number of those below it and the longest path that they share.
    places: BTreeMap<String, (u64, TreePath)>,
}

impl<E> Default for LocalLosses<E> {
    fn default() -> Self {
        Self { guarded: Vec::new(), harmless: Vec::new(), unseen: Vec::new(), vanished: 0, places: BTreeMap::new() }
    }
}

/// Each lost entry is in one of these lists.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct DeletionPlan<E> {
    pub(super) deleted: Vec<E>,
    pub(super) waiting: Vec<E>,
    /// They stay in the name, and no question is asked.
    pub(super) kept: Vec<E>,
}

/// What the plan must know beyond the losses.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct GuardFacts {
    /// The files with content that the folder still has.
    pub(super) left: u64,
    pub(super) deleted_lately: u64,
    /// While the folder is asking, every further deletion joins its question.
    pub(super) is_asking: bool,
    pub(super) answer: Option<LossHandling>,
}

impl<E> LocalLosses<E> {
    /// Adds an entry that has so many `files`.
    pub(super) fn add(&mut self, entry: E, path: &[String], files: u64, cause: LossCause) {
        match cause {
            LossCause::Unseen => self.unseen.push(entry),
            LossCause::Moved | LossCause::PartOfGroup | LossCause::CheckedOut | LossCause::NoLongerStored => {
                self.harmless.push(entry);
            }
            // An editor's lock file.
            LossCause::Unknown if files == 1 && is_side_effect(path) => self.harmless.push(entry),
            LossCause::Unknown => {
                self.guarded.push(entry);
                self.count(path, files);
            }
        }
    }

    /// Counts so many `files` at `path` for the guard.
    pub(super) fn count(&mut self, path: &[String], files: u64) {
        if files == 0 {
            return;
        }
        self.vanished += files;
        let Some(top) = path.first() else { return };
        let (count, shared) = self.places.entry(top.clone()).or_insert_with(|| (0, path.to_vec()));
        *count += files;
        shared.truncate(shared.iter().zip(path).take_while(|(one, other)| one == other).count());
    }

    pub(super) fn describe(&self) -> VanishedFiles {
        /// Places that are named, those with the most files first.
        const MAX_NAMED: usize = 3;
        let mut all: Vec<_> = self.places.values().collect();
        all.sort_by_key(|(count, _)| Reverse(*count));
        let mut places = Vec::from_iter(all.iter().take(MAX_NAMED).map(|(_, path)| path.join("/"))).join(", ");
        if all.len() > MAX_NAMED {
            places += &format!(" and {} more", all.len() - MAX_NAMED);
        }
        VanishedFiles { count: self.vanished, places }
    }

    pub(super) fn handling(&self, facts: GuardFacts) -> LossHandling {
        let lately = self.vanished + facts.deleted_lately;
        let is_doubtful = facts.is_asking || facts.left == 0 || is_unusual(lately, lately + facts.left);
        match facts.answer {
            Some(answer) => answer,
            None if self.vanished > 0 && is_doubtful => LossHandling::Wait,
            None => LossHandling::Commit,
        }
    }

    pub(super) fn plan(self, handling: LossHandling) -> DeletionPlan<E> {
        let mut plan = DeletionPlan { deleted: self.harmless, waiting: Vec::new(), kept: self.unseen };
        match handling {
            LossHandling::Commit => plan.deleted.extend(self.guarded),
            LossHandling::Wait => plan.waiting = self.guarded,
            LossHandling::Undo => plan.kept.extend(self.guarded),
        }
        plan
    }
}

/// What the guard remembers between rounds.
#[derive(Default, Debug)]
pub(super) struct DeletionGuard {
    deleted: Vec<(Instant, u64)>,
    /// The files that the last round missed.
    pub(super) vanished: VanishedFiles,
}

impl DeletionGuard {
    pub(super) fn deleted_lately(&mut self) -> u64 {
        self.deleted.retain(|(at, _)| at.elapsed() < WINDOW);
        self.deleted.iter().map(|(_, files)| files).sum()
    }

    pub(super) fn count_deleted(&mut self, files: u64) {
        if files > 0 {
            self.deleted.push((Instant::now(), files));
        }
    }

    /// Begins to count anew, because the user has seen and confirmed the deletions.
    pub(super) fn confirm(&mut self) {
        self.deleted.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{LossCause::*, LossHandling::*, *};

    #[test]
    fn only_unexplained_losses_wait_and_only_if_they_are_many_or_all() {
        for (name, files, cause, left, expected) in [
            ("a", 19, Unknown, 1, Commit),
            ("a", 20, Unknown, 80, Wait),
            ("a", 20, Unknown, 85, Commit),
            ("a", 1, Unknown, 0, Wait),
            ("~$a.docx", 1, Unknown, 0, Commit),
            ("a", 500, Moved, 0, Commit),
            ("a", 500, PartOfGroup, 1, Commit),
        ] {
            let mut losses = LocalLosses::default();
            losses.add((), &[name.to_owned()], files, cause);
            assert_eq!(losses.handling(GuardFacts { left, ..GuardFacts::default() }), expected, "{files} {cause:?}");
        }
    }

    #[test]
    fn the_question_names_the_places_with_the_most_files() {
        for (paths, expected) in [
            ("a/b/1 a/b/c/2", "a/b"),
            ("a/b/1", "a/b/1"),
            ("a/1 z/x/1 z/y/1", "z, a/1"),
            ("1 2 3 4 5/a 5/b", "5, 1, 2 and 2 more"),
        ] {
            let mut losses = LocalLosses::default();
            for path in paths.split(' ') {
                losses.add((), &Vec::from_iter(path.split('/').map(str::to_owned)), 1, Unknown);
            }
            assert_eq!(losses.describe().places, expected);
        }
    }

    proptest! {
        #[test]
        fn no_answer_deletes_an_unseen_entry_or_keeps_half_a_group(
            causes in prop::collection::vec(prop::sample::select(vec![Unknown, Moved, PartOfGroup, Unseen]), 0..40),
            answer in prop::sample::select(vec![None, Some(Commit), Some(Undo)]),
            left in 0..50_u64,
            is_asking: bool,
        ) {
            let mut losses = LocalLosses::default();
            for cause in &causes {
                losses.add(*cause, &["a".to_owned()], 1, *cause);
            }
            let handling = losses.handling(GuardFacts { left, deleted_lately: 0, is_asking, answer });
            let DeletionPlan { deleted, waiting, kept } = losses.plan(handling);
            prop_assert_eq!(deleted.len() + waiting.len() + kept.len(), causes.len());
            prop_assert!(!deleted.contains(&Unseen) && !kept.contains(&PartOfGroup));
            prop_assert!(waiting.iter().all(|cause| *cause == Unknown));
            prop_assert!(!deleted.contains(&Unknown) || answer == Some(Commit) || answer.is_none() && !is_asking);
        }
    }
}
