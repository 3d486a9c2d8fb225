//! Applies each name's retention policy, which is stored in its versions, so that replaced content stays restorable.
//!
//! Edits, drives and synced folders keep every version for a day, then daily and monthly snapshots. An add of a whole
//! tree keeps a fixed number of versions. This module carries out the decisions of [`periods`](super::rules::periods).
//!
//! A machine makes snapshots only of its own versions. The snapshots of a removed name are kept if the name is reused
//! before it expires from the trash.
//!
//! A snapshot does not record which of two unrelated timelines with the same name it belongs to. If one machine has
//! written both timelines, its snapshots appear in the history, the trash and the `du` output of both.

use futures::TryStreamExt as _;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::worker::{Setback, WorstSetback};
use p2p_protocol::{
    Cid,
    catalogue::{DEFAULT_KEEP, MAX_VERSIONS, NamePolicy, Publication, Timeline},
};

use super::{
    History,
    rules::periods::{ComingVersion, HOUR, RetentionRecord, is_timed},
    trash::CROWDED_VERSIONS,
};
use crate::{
    Result,
    names::{notices::FsNotice, opening::EditableTree},
    records::KeyedByName as _,
    trees::{CopyWait, TreePath},
    writer::hooks::RetentionRule,
};

const RETENTION: RecordTable<RetentionRecord> = RecordTable::json(RecordKind::Retention);
pub(crate) const FORMATS: StoredFormats = &[&RETENTION];

/// Number of expiry checks per trash period. The interval is clamped to between one second and one hour.
const CHECKS_PER_PERIOD: u64 = 24;

fn content_numbers(line: &Timeline) -> Vec<u64> {
    line.versions().iter().filter(|version| version.is_content()).map(|version| version.version).collect()
}

impl History {
    /// Takes the snapshots that are due before a new version of `line` dated `time`, and returns how many versions to
    /// keep, including the new one (0 means all). The caller holds the name's lock.
    pub(crate) async fn retain(
        &self,
        name: &str,
        line: Option<&Timeline>,
        rule: RetentionRule,
        policy: NamePolicy,
        time: u64,
        wait: CopyWait,
    ) -> Result<u64> {
        let line = match (rule, line) {
            (RetentionRule::Exactly(keep), _) => return Ok(keep),
            (RetentionRule::Repository, _) => return Ok(policy.keep.unwrap_or(1)),
            (_, None) => return Ok(policy.keep.unwrap_or(DEFAULT_KEEP)),
            (_, Some(line)) => line,
        };
        let own: Vec<_> = line.by(self.names().local()).rev().filter(|own| own.is_content()).collect();
        let timed: Vec<_> = own.iter().copied().filter(|own| rule == RetentionRule::Timed || is_timed(own)).collect();
        let saved = match self.retention_record(name) {
            // Without the record, any retention period may still be running, so keep all versions. The write goes
            // ahead.
            Err(StoreError::Unreadable(_)) => {
                return self.keep_versions(name, line, &timed, u64::MAX, time, wait).await;
            }
            read => read?,
        };
        let next = ComingVersion {
            rule,
            count: policy.versions(),
            own_count: own.last().and_then(|last| last.lineage.terms).map_or(0, |terms| terms.policy.versions()),
            highest: line.versions()[0].version,
            contents: content_numbers(line),
            timed: timed.iter().map(|own| own.version).collect(),
        };
        let (record, keep) =
            RetentionRecord::admit(saved.as_ref(), &next, self.names().now(), self.deps.trash_period.as_secs());
        debug_assert!(keep >= policy.versions(), "a new version drops more than the name's policy allows");
        if record != saved.unwrap_or_default() {
            self.save_retention(name, record).await?;
        }
        self.keep_versions(name, line, &timed, keep, time, wait).await
    }

    /// The second half of [`retain`](Self::retain), after the number of versions to `keep` is decided. `timed` are the
    /// versions that are eligible for snapshots.
    async fn keep_versions(
        &self,
        name: &str,
        line: &Timeline,
        timed: &[&Publication],
        keep: u64,
        time: u64,
        wait: CopyWait,
    ) -> Result<u64> {
        // A full catalogue entry loses its oldest version, even if that is one side of an unresolved conflict.
        if line.by(self.names().local()).count() >= MAX_VERSIONS
            && let Some(oldest) = line.by(self.names().local()).next_back()
            && line.heads().any(|head| head == oldest)
        {
            self.keep_for_trash_period(name, oldest).await?;
        }
        // A name that keeps all versions needs snapshots only in case it later outgrows its catalogue entry.
        let first = if keep == u64::MAX { timed.len().saturating_sub(1) } else { 0 };
        self.deps.catalogue.take_snapshots(name, &timed[first..], time).await?;
        // `keep` includes the new version, which is not in `line` yet.
        let keep = self.keep_deleted(line, keep - 1, wait).await? + 1;
        Ok(if keep == u64::MAX { 0 } else { keep })
    }

    /// Restarts all retention periods of a name that has received another name's history. The caller holds the name's
    /// lock.
    pub(crate) async fn begin_retention(&self, name: &str) -> Result<()> {
        let mut record = match self.retention_record(name) {
            // Nothing is pruned while the record is unreadable.
            Err(StoreError::Unreadable(_)) => return Ok(()),
            read => read?.unwrap_or_default(),
        };
        let last = self.deps.catalogue.snapshot_before_deletion(name);
        record.restart(self.names().now(), last.map(|snapshot| snapshot.version));
        Ok(self.save_retention(name, record).await?)
    }

    /// Drops this machine's snapshots and retention record of a name, because the user has chosen a fixed number of
    /// versions. The caller holds the name's lock.
    pub(crate) async fn end_retention(&self, name: &str) -> Result<()> {
        self.deps.catalogue.drop_own_snapshots(name).await?;
        if RETENTION.get_readable(&self.deps.store, &RETENTION.key(name, &[]))?.is_some() {
            self.deps.store.remove_record(RETENTION.key(name, &[])).await?;
        }
        Ok(())
    }

    /// Keeps a snapshot of `tree` for the trash period, because a command is about to delete or replace the entries in
    /// `gone`. The previous such snapshot is reused if it contains them all. The caller holds the name's lock.
    pub(crate) async fn keep_before_deletion(&self, tree: &EditableTree, gone: &[(TreePath, Cid)]) -> Result<()> {
        if gone.is_empty() || self.deps.trash_period.is_zero() {
            return Ok(());
        }
        let mut snapshot = self.deps.catalogue.snapshot_before_deletion(&tree.name);
        if !self.has_all(snapshot.as_ref(), gone).await {
            // Another snapshot would soon push the oldest out of its catalogue entry before its trash period is over.
            if snapshot.is_some_and(|newest| newest.version - newest.floor >= CROWDED_VERSIONS) {
                return self.keep_in_trash(tree, gone).await;
            }
            snapshot = self.deps.catalogue.keep_before_deletion(&tree.name, &tree.head).await?;
        }
        self.begin_trash_period(&tree.name, snapshot).await
    }

    /// Keeps `version` under its own number for the trash period. The caller holds the name's lock.
    pub(crate) async fn keep_for_trash_period(&self, name: &str, version: &Publication) -> Result<()> {
        if self.deps.trash_period.is_zero() {
            return Ok(());
        }
        let snapshot = self.deps.catalogue.keep_before_deletion(name, version).await?;
        self.begin_trash_period(name, snapshot).await
    }

    async fn begin_trash_period(&self, name: &str, snapshot: Option<Publication>) -> Result<()> {
        let Some(snapshot) = snapshot else { return Ok(()) };
        let saved = match self.retention_record(name) {
            // The snapshot is then kept until the trash period of a later snapshot ends.
            Err(StoreError::Unreadable(_)) => return Ok(()),
            read => read?,
        };
        let mut record = saved.unwrap_or_else(|| RetentionRecord::of_unknown_ages(self.names().now()));
        record.note_deletion(self.names().now(), self.check_interval(), snapshot.version);
        Ok(self.save_retention(name, record).await?)
    }

    /// Starts the trash period for pre-deletion snapshots that have none running, as after a change of network.
    async fn watch_deletions(&self, name: &str) -> Result<()> {
        let unwatched = || {
            let snapshot = self.deps.catalogue.snapshot_before_deletion(name)?;
            let record = self.retention_record(name).ok()?.unwrap_or_default();
            (!record.covers_deletion(snapshot.version)).then_some(snapshot)
        };
        if unwatched().is_none() {
            return Ok(());
        }
        let volume = self.writer().volume(name);
        let _publisher = volume.publisher.lock().await;
        self.begin_trash_period(name, unwatched()).await
    }

    async fn has_all(&self, version: Option<&Publication>, entries: &[(TreePath, Cid)]) -> bool {
        let Some(view) = version.and_then(|version| self.names().view_of(version).ok()) else { return false };
        for (path, cid) in entries {
            if !view.link(path).await.is_ok_and(|link| link.is_some_and(|link| link.cid == *cid)) {
                return false;
            }
        }
        true
    }

    /// Prunes the versions and snapshots of each name in which a retention period has ended.
    pub(crate) async fn prune_all(&self) -> Result<(), Setback> {
        let mut worst = WorstSetback::default();
        for (_, mut record) in RETENTION.readable_of(&self.deps.store, None)? {
            let due = if record.rewind(self.names().now()) {
                Some(0)
            } else {
                record.first_end(self.deps.trash_period.as_secs())
            };
            if let Some(due) = due.filter(|due| *due <= self.names().now()) {
                worst.note(match self.names().informed_until(&record.name, due).await {
                    Ok(time) => self.prune(&record.name, time).await.map_err(|error| self.names().setback(error)),
                    Err(setback) => Err(setback),
                });
            }
        }
        worst.into_result()
    }

    /// Starts the trash period for each request to forget versions that this machine published, and for this machine's
    /// trash trees.
    pub(crate) async fn start_periods(&self) -> Result<(), Setback> {
        let mut worst = WorstSetback::default();
        let catalogue = &self.deps.catalogue;
        let mut names = catalogue.list();
        while let Some(current) = names.try_next().await? {
            worst.note(self.watch_trash(&current).await.map_err(|error| self.names().setback(error)));
            let Some(name) = &current.name else { continue };
            worst.note(self.watch_deletions(name).await.map_err(|error| self.names().setback(error)));
            if !catalogue.has_request_to_forget(&current) {
                continue;
            }
            let shared = catalogue.writable(name);
            let Some(line) = shared.timeline_of(&current) else { continue };
            let below = catalogue.forgotten_below(line);
            let (periodic, _) = catalogue.snapshots_by_purpose(line);
            let is_asked =
                |own: &Publication| own.publisher == self.names().local() && !own.removed && own.version < below;
            if line.versions().iter().chain(&periodic).any(is_asked) {
                let volume = self.writer().volume(name);
                let _publisher = volume.publisher.lock().await;
                let mut record = match self.retention_record(name) {
                    // Continue with the other names. This one is retried in the next round.
                    Err(error) => {
                        worst.note(Err::<(), _>(self.names().setback(error.into())));
                        continue;
                    }
                    Ok(saved) => saved.unwrap_or_else(|| RetentionRecord::of_unknown_ages(self.names().now())),
                };
                if record.note_request(self.names().now(), below) {
                    let machine = self.names().machine_name(&self.names().local());
                    self.names().give_notice(FsNotice::Forgetting { name: name.clone(), machine }).await?;
                    self.save_retention(name, record).await?;
                }
            }
        }
        worst.into_result()
    }

    /// Prunes the versions and snapshots of `name` whose retention periods had ended by `time`.
    async fn prune(&self, name: &str, time: u64) -> Result<()> {
        let trash_seconds = self.deps.trash_period.as_secs();
        let volume = self.writer().volume(name);
        let _publisher = volume.publisher.lock().await;
        let Some(mut record) = self.retention_record(name)? else { return Ok(()) };
        record.rewind(self.names().now());
        if let Some(last) = record.expire(time, trash_seconds) {
            self.deps.catalogue.drop_before_deletion(name, last).await?;
        }
        if let Some(asked) = record.expire_requests(time, trash_seconds) {
            // The name may have been removed and added anew since.
            for line in self.deps.catalogue.writable(name).active() {
                let below = asked.min(self.deps.catalogue.forgotten_below(line));
                // Pass 0 to keep pre-deletion snapshots, which expire after their own trash period.
                self.with_way_back(name, async { Ok(self.deps.catalogue.forget(line, below, 0).await?) }).await?;
                self.ask_for_overwrite().await;
            }
        }
        let shared = self.deps.catalogue.writable(name);
        if let Some(line) = shared.timeline_by(&self.names().local())
            && let Some(newest) = line.newest_by(&self.names().local()).filter(|newest| is_timed(newest))
        {
            let older: Vec<_> =
                line.by(self.names().local()).rev().filter(|own| own.is_content() && *own != newest).collect();
            let count = newest.terms().policy.stronger(self.names().policy_of(line)).versions().max(DEFAULT_KEEP);
            let keep = record.keeps(&content_numbers(line), count);
            if keep < u64::MAX {
                self.deps.catalogue.take_snapshots(name, &older, newest.time_milliseconds).await?;
                let needed = self.keep_deleted(line, keep, CopyWait::default()).await?;
                debug_assert!(needed >= count, "thinning drops more than the name's policy allows");
                self.deps.catalogue.prune(name, needed).await?;
                if needed > keep {
                    record.retry_later(self.names().now(), newest.version);
                }
            }
        }
        Ok(self.save_retention(name, record).await?)
    }

    /// Returns the interval between expiry checks, in seconds.
    pub(crate) fn check_interval(&self) -> u64 {
        let trash_seconds = self.deps.trash_period.as_secs();
        if trash_seconds == 0 { HOUR } else { (trash_seconds / CHECKS_PER_PERIOD).clamp(1, HOUR) }
    }

    fn retention_record(&self, name: &str) -> Result<Option<RetentionRecord>, StoreError> {
        RETENTION.get(&self.deps.store, &RETENTION.key(name, &[]))
    }

    async fn save_retention(&self, name: &str, mut record: RetentionRecord) -> Result<(), StoreError> {
        name.clone_into(&mut record.name);
        let is_over = record.first_end(0).is_none();
        self.deps
            .store
            .change_records(vec![(RETENTION.key(name, &[]), (!is_over).then(|| RETENTION.encode(&record)))])
            .await
    }
}
