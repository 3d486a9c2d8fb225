//! Decides what happens to entries that the previous version has and a walk did not find, and what a user's
//! confirmation permits. Does no I/O.

use std::collections::BTreeSet;

use p2p_node_content::scanner::database_of;
use p2p_node_vfs::trees::{LossKind, LostEntry, TreePath};

use crate::sync::{
    SyncDecision,
    plan::{DeletionPlan, GuardFacts, LocalLosses, LossCause, VanishedFiles, ordinary_checkouts},
    record::SyncRecord,
};

/// What the user has allowed a round to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RoundRights {
    /// Whether the folder may replace a current version that did not come from it.
    pub(super) takes_over: bool,
    /// Whether everything that is missing from the folder is deleted from the store without asking.
    pub(super) deletes: bool,
    /// Whether mount points that have appeared or disappeared are accepted.
    pub(super) accepts_mounts: bool,
}

/// Returns what `decision` allows a round to do. A confirmation applies only to the question that the folder's status
/// currently shows.
pub(super) fn rights(decision: Option<SyncDecision>, record: &SyncRecord, is_disputed: bool) -> RoundRights {
    let (takes_over, deletes, accepts_mounts) = match decision {
        Some(SyncDecision::Replace) => (true, true, true),
        Some(SyncDecision::Confirm) if record.deletions_wait() => (false, true, false),
        Some(SyncDecision::Confirm) if is_disputed => (true, false, false),
        Some(SyncDecision::Confirm) => (false, true, true),
        Some(SyncDecision::Scan | SyncDecision::Undo) | None => (false, false, false),
    };
    RoundRights { takes_over, deletes, accepts_mounts: accepts_mounts || record.base.is_none() }
}

/// What a walk found on the disk.
#[derive(Clone, Default, Debug)]
pub(super) struct LocalChanges {
    /// The entries of the previous version that are missing from the folder.
    pub(super) lost: Vec<LostEntry>,
    /// The number of files in the folder, if the walk visited all of them.
    pub(super) files: Option<u64>,
    /// The git repositories that the walk read.
    pub(super) repositories: BTreeSet<TreePath>,
    /// The number of files that rounds have deleted in the last hour.
    pub(super) deleted_lately: u64,
    /// Whether the walk left changed files unread. A missing file may have been moved to one of those paths, so all
    /// deletions are deferred, without asking the user.
    pub(super) has_unread: bool,
}

/// The entries that are missing from the folder, but that the next version keeps from the previous one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct RetainedEntries {
    /// The entries that are kept until the user confirms their deletion.
    pub(super) waiting: Vec<LostEntry>,
    /// The entries that are kept because their disk is not mounted.
    pub(super) unmounted: Vec<LostEntry>,
    /// The files whose deletion awaits confirmation or, if there are none, the files that are deleted.
    pub(super) vanished: VanishedFiles,
    /// The number of files that existed an hour ago or were added since.
    pub(super) files: u64,
}

/// Decides which missing entries the next version keeps. Returns `None` if the folder may now be empty, which only a
/// full walk can determine.
pub(super) fn decide(record: &SyncRecord, changes: LocalChanges) -> Option<RetainedEntries> {
    let LocalChanges { lost, files: counted, repositories, deleted_lately, has_unread } = changes;
    let paths: BTreeSet<_> = lost.iter().map(|entry| entry.path.clone()).collect();
    let has_database = |path: &[String]| {
        let Some((name, above)) = path.split_last() else { return false };
        database_of(name).is_some_and(|name| !paths.contains(&[above, &[name.to_owned()]].concat()))
    };
    let in_work_trees = lost.iter().filter_map(|entry| Some((entry.checkout.clone()?, entry.files)));
    let checkouts = ordinary_checkouts(in_work_trees, record.one_way().files);
    let mut losses = LocalLosses::default();
    for entry in lost {
        let LostEntry { path, files, .. } = entry.clone();
        // Some systems remove the mount point together with the disk.
        let cause = if record.one_way().mounts.iter().any(|mount| mount.starts_with(&path)) {
            LossCause::Unseen
        } else if has_database(&path) || (0..path.len()).any(|end| repositories.contains(&path[..end])) {
            LossCause::PartOfGroup
        } else if !has_unread && entry.checkout.as_ref().is_some_and(|work_tree| checkouts.contains(work_tree)) {
            LossCause::CheckedOut
        } else {
            LossCause::Unknown
        };
        losses.add(entry, &path, files, cause);
    }
    let vanished = losses.describe();
    let gone = vanished.count + deleted_lately;
    let emptied = losses.guarded.iter().filter(|entry| entry.kind == LossKind::Emptied).map(|entry| entry.files).sum();
    let files = match counted {
        Some(counted) => counted.saturating_sub(emptied) + gone,
        None if !has_unread && vanished.count > 0 && gone >= record.one_way().files => return None,
        None => record.one_way().files,
    };
    let left = files.saturating_sub(gone);
    let is_asking = record.deletions_wait() || has_unread;
    let handling = losses.handling(GuardFacts { left, deleted_lately, is_asking, answer: None });
    let DeletionPlan { waiting, kept: unmounted, .. } = losses.plan(handling);
    Some(RetainedEntries { waiting, unmounted, vanished, files })
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec, dag::ChildLink};
    use proptest::prelude::*;

    use super::*;
    use crate::sync::plan::MIN_UNUSUAL;

    fn split(path: &str) -> TreePath {
        path.split('/').map(str::to_owned).collect()
    }

    fn lost(path: &str, kind: LossKind, files: u64) -> LostEntry {
        LostEntry {
            path: split(path),
            link: ChildLink { cid: Cid::of(Codec::Raw, b""), tsize: 0 },
            kind,
            files,
            checkout: None,
        }
    }

    fn record(files: u64, deletions_wait: bool) -> SyncRecord {
        let mut record = SyncRecord::default();
        record.one_way_mut().files = files;
        record.one_way_mut().mounts = [split("media/disk")].into();
        record.hold_deletions(deletions_wait);
        record
    }

    fn changes(lost: Vec<LostEntry>, files: Option<u64>) -> LocalChanges {
        LocalChanges { lost, files, repositories: [split("code/.git")].into(), ..LocalChanges::default() }
    }

    #[test]
    fn losses_wait_if_they_are_many_or_all() {
        use LossKind::{Emptied, Replaced, Vanished};
        for (entry, left, waits) in [
            (lost("a", Vanished, 19), 1, false),
            (lost("a", Vanished, 20), 80, true),
            (lost("a", Vanished, 20), 85, false),
            (lost("a", Vanished, 1), 0, true),
            (lost("a", Replaced, 200), 1, true),
            (lost("dump.sql", Emptied, 1), 1, true),
            (lost("dump.sql", Emptied, 1), 2, false),
            (lost("code/.git", Vanished, 500), 10, true),
            (lost("code/.git/objects/ab", Vanished, 500), 10, false),
        ] {
            let plan = decide(&record(0, false), changes(vec![entry.clone()], Some(left))).expect("all is counted");
            assert_eq!(!plan.waiting.is_empty(), waits, "{entry:?} with {left} left");
        }
        assert_eq!(decide(&record(3, false), changes(vec![lost("a", Vanished, 3)], None)), None);
    }

    #[test]
    fn a_database_waits_with_its_log_or_not_at_all() {
        let [database, log, other] = ["db", "db-wal", "other-wal"].map(|path| lost(path, LossKind::Vanished, 1));
        let plan = decide(&record(9, true), changes(vec![database.clone(), log.clone(), other], Some(6)));
        assert_eq!(plan.expect("all is counted").waiting, [database, log]);
    }

    #[test]
    fn a_confirmation_answers_one_question() {
        let mut record = record(9, true);
        record.base = Some(Vec::new());
        let confirm = |record: &SyncRecord| rights(Some(SyncDecision::Confirm), record, true);
        assert_eq!(confirm(&record), RoundRights { takes_over: false, deletes: true, accepts_mounts: false });
        record.hold_deletions(false);
        assert_eq!(confirm(&record), RoundRights { takes_over: true, deletes: false, accepts_mounts: false });
    }

    fn losses() -> impl Strategy<Value = Vec<LostEntry>> {
        let paths = vec!["a", "b/c", "media", "code/.git/refs/x", "code/src", "db-journal"];
        let kind = prop::sample::select(vec![LossKind::Vanished, LossKind::Replaced]);
        (prop::sample::subsequence(paths, 0..=6), prop::collection::vec((kind, 0..40_u64), 6)).prop_map(
            |(paths, rest)| paths.iter().zip(rest).map(|(path, (kind, files))| lost(path, kind, files)).collect(),
        )
    }

    proptest! {
        #[test]
        fn mounts_always_stay_and_groups_never(lost in losses(), left in 0..200_u64, was_waiting: bool) {
            let plan = decide(&record(0, was_waiting), changes(lost.clone(), Some(left))).expect("all is counted");
            let has = |entries: &[LostEntry], path| entries.iter().any(|entry| entry.path == split(path));
            prop_assert_eq!(has(&plan.unmounted, "media"), has(&lost, "media"));
            prop_assert!(["media", "code/.git/refs/x", "db-journal"].iter().all(|path| !has(&plan.waiting, path)));
            let waiting: u64 = plan.waiting.iter().map(|entry| entry.files).sum();
            prop_assert!(waiting == plan.vanished.count || waiting == 0 && !was_waiting && left > 0);
        }

        /// However the deletions of one hour are spread over rounds, only a few are committed without confirmation.
        #[test]
        fn slow_deletion_is_stopped_too(files in 1..2000_u64, steps in prop::collection::vec(1..30_u64, 1..60)) {
            let (record, mut deleted_lately) = (record(files, false), 0);
            for step in steps {
                let step = step.min(files - deleted_lately);
                let lost = vec![lost("a", LossKind::Vanished, step)];
                let decide = |files| decide(&record, LocalChanges { deleted_lately, ..changes(lost.clone(), files) });
                let plan = decide(None).or_else(|| decide(Some(files - deleted_lately - step))).expect("all is counted");
                if !plan.waiting.is_empty() {
                    break;
                }
                deleted_lately += step;
                prop_assert!(deleted_lately < files && deleted_lately < (files / 5).max(MIN_UNUSUAL));
            }
        }
    }
}
