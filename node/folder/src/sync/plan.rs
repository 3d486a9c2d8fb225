//! Guards against accidental mass deletion, in both one-way and two-way folders. If many files disappear from a folder,
//! they stay in the store until the user confirms. Does no I/O.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    hash::Hash,
};

use p2p_node_util::wording::first_few;
use p2p_node_vfs::{is_side_effect, trees::TreePath};
use serde::{Deserialize, Serialize};

/// The time window over which deletions are counted.
const WINDOW_MINUTES: u64 = 60;
/// Deletions count as unusual if they affect at least this many files and at least a fifth of the folder.
pub(super) const MIN_UNUSUAL: u64 = 20;

/// Returns whether `vanished` deletions, in a folder of `files` files, are so many that an accident is likely.
pub(super) fn is_unusual(vanished: u64, files: u64) -> bool {
    vanished >= MIN_UNUSUAL && vanished >= files / 5
}

/// Returns the git work trees whose deletions are not unusual when counted on their own, in a folder that had `files`
/// files. Each item of `losses` is a work tree whose repository has a new commit or checkout, with a number of files
/// that disappeared from it.
pub(super) fn ordinary_checkouts<T: Eq + Hash>(losses: impl Iterator<Item = (T, u64)>, files: u64) -> HashSet<T> {
    let mut totals = HashMap::<T, u64>::new();
    for (work_tree, count) in losses {
        *totals.entry(work_tree).or_default() += count;
    }
    totals.retain(|_, total| *total < files && !is_unusual(*total, files));
    totals.into_keys().collect()
}

/// The deleted files that the user is asked to confirm.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct VanishedFiles {
    /// The number of files.
    pub count: u64,
    /// The directories that contained the files, or the first few of them, as text for the user.
    pub places: String,
    /// In a one-way folder, the topmost entries that are kept until the user decides.
    pub paths: std::sync::Arc<[Vec<String>]>,
}

/// Why a scan did not find an entry that was there before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossCause {
    Unknown,
    /// The entry's content has appeared under another name.
    Moved,
    /// The entry was part of a repository or database that still exists, and keeping the entry would corrupt that.
    PartOfGroup,
    /// The entry was in one of the [`ordinary_checkouts`].
    CheckedOut,
    /// Another machine has also deleted or replaced the entry, so the store loses nothing.
    NoLongerStored,
    /// The entry's absence does not mean that it was deleted: it is excluded, its disk is not mounted, or another
    /// machine has moved its directory.
    Unseen,
}

/// What to do about files that were deleted or truncated to zero length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LossHandling {
    /// The files are deleted from the stored name.
    Commit,
    /// The files stay in the stored name until the user answers.
    Wait,
    /// The files are fetched from the store again.
    Undo,
}

/// The entries that a scan has not found.
#[derive(Debug)]
pub(super) struct LocalLosses<E> {
    pub(super) guarded: Vec<E>,
    harmless: Vec<E>,
    unseen: Vec<E>,
    /// The number of missing files that count towards the deletion guard's limit.
    pub(super) vanished: u64,
    /// For each top-level entry of the folder, the number of missing files below it and their longest common path.
    places: BTreeMap<String, (u64, TreePath)>,
}

impl<E> Default for LocalLosses<E> {
    fn default() -> Self {
        Self { guarded: Vec::new(), harmless: Vec::new(), unseen: Vec::new(), vanished: 0, places: BTreeMap::new() }
    }
}

/// The missing entries, partitioned by what happens to them.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct DeletionPlan<E> {
    pub(super) deleted: Vec<E>,
    pub(super) waiting: Vec<E>,
    /// The entries that stay in the stored name without a question to the user.
    pub(super) kept: Vec<E>,
}

/// The inputs to the deletion guard's decision, other than the missing entries.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct GuardFacts {
    /// The number of non-empty files that the folder still has.
    pub(super) left: u64,
    pub(super) deleted_lately: u64,
    /// Whether deletions already await confirmation. If so, every further deletion waits for the same confirmation.
    pub(super) is_asking: bool,
    pub(super) answer: Option<LossHandling>,
}

impl<E> LocalLosses<E> {
    /// Adds a missing entry that contained `files` files.
    pub(super) fn add(&mut self, entry: E, path: &[String], files: u64, cause: LossCause) {
        match cause {
            LossCause::Unseen => self.unseen.push(entry),
            LossCause::Moved | LossCause::PartOfGroup | LossCause::CheckedOut | LossCause::NoLongerStored => {
                self.harmless.push(entry);
            }
            // A by-product of a program, such as an editor's lock file, can be deleted without confirmation.
            LossCause::Unknown if files == 1 && is_side_effect(path) => self.harmless.push(entry),
            LossCause::Unknown => {
                self.guarded.push(entry);
                self.count(path, files);
            }
        }
    }

    /// Counts `files` missing files at `path` towards the deletion guard's limit.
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
        /// Maximum number of directories that are named. Those with the most deleted files come first.
        const MAX_NAMED: usize = 3;
        let mut all: Vec<_> = self.places.values().collect();
        all.sort_by_key(|(count, _)| Reverse(*count));
        let places = first_few(all.iter().map(|(_, path)| path.join("/")), MAX_NAMED);
        VanishedFiles { count: self.vanished, places, paths: [].into() }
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

/// The number of files that a folder has deleted in each recent minute of the node's running time. The methods take
/// that time in seconds.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct RecentDeletions(BTreeMap<u64, u64>);

/// Returns whether deletions in `minute` still count. The running time goes back if the store's index is rebuilt.
fn is_in_window(minute: u64, now: u64) -> bool {
    minute.abs_diff(now / 60) < WINDOW_MINUTES
}

impl RecentDeletions {
    pub(super) fn count(&self, now: u64) -> u64 {
        self.0.iter().filter(|(minute, _)| is_in_window(**minute, now)).map(|(_, files)| files).sum()
    }

    pub(super) fn add(&mut self, files: u64, now: u64) {
        if files > 0 {
            self.0.retain(|minute, _| is_in_window(*minute, now));
            *self.0.entry(now / 60).or_default() += files;
        }
    }

    /// Resets the count, because the user has seen and confirmed the deletions.
    pub(super) fn confirm(&mut self) {
        self.0.clear();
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

    #[test]
    fn deletions_count_for_an_hour_in_a_bounded_record() {
        let mut recent = RecentDeletions::default();
        (0..7200).for_each(|now| recent.add(1, now));
        assert_eq!((recent.0.len(), recent.count(7199), recent.count(9000), recent.count(10_800)), (60, 3600, 1740, 0));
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
