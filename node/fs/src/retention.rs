//! Laws 6 and 7: a name's policy travels with it, and what leaves the current version can be had back.
//!
//! Edits, drives and synced folders keep every version for a day, then daily and monthly snapshots. A whole add keeps
//! a count of versions. Periods run on this node's own clock, because a wrong date would end them at once.

use futures::TryStreamExt as _;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::worker::{Setback, WorstSetback};
use p2p_protocol::{
    Cid,
    catalogue::{DEFAULT_KEEP, NamePolicy, Publication, Timeline, WriterKind},
    manifest::ManifestForm,
};
use serde::{Deserialize, Serialize};

use crate::{
    CopyWait, Fs, FsNotice, Result, View,
    records::KeyedByName as _,
    tree::{EditableTree, TreePath},
};

const RETENTION: RecordTable<RetentionRecord> = RecordTable::json(RecordKind::Retention);
/// The last `--keep` of an earlier release, which is only read.
const EARLIER_KEEP: RecordTable<u64> = RecordTable::number(RecordKind::EarlierKeep);
pub(crate) const FORMATS: StoredFormats = &[&RETENTION, &EARLIER_KEEP];

const HOUR: u64 = 3600;
/// A day, from the end of the hour in which a version was replaced.
const YOUNG_SECONDS: u64 = 25 * HOUR;
/// Periods are checked this often per trash period, but at least hourly and at most once a second.
const CHECKS_PER_PERIOD: u64 = 24;

/// The rule by which a new version drops older ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetentionRule {
    /// Every version for a day, then snapshots.
    Timed,
    /// The name's count of versions, and those that the timed rule still protects.
    Counted,
    /// The user has just asked for this count (0: all), and for no snapshots.
    Exactly(u64),
    /// One version. A repository has its own history, and older versions would keep what `prune` removes.
    Repository,
}

impl RetentionRule {
    pub(crate) fn of(writer: Option<WriterKind>, is_edit: bool) -> Self {
        match writer {
            Some(WriterKind::Restic) => Self::Repository,
            Some(_) => Self::Timed,
            None if is_edit => Self::Timed,
            None => Self::Counted,
        }
    }
}

pub(crate) fn is_timed(version: &Publication) -> bool {
    RetentionRule::of(version.writer_kind(), version.terms().is_edit) == RetentionRule::Timed
}

/// The periods that run for one name. Losing the record only makes them start again.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct RetentionRecord {
    name: String,
    /// The start of each of the last 25 hours with a version, and the version that was current then.
    hours: Vec<(u64, u64)>,
    /// Since when another machine has lowered the count of versions, and the count before that.
    lowered: Option<(u64, u64)>,
    /// When snapshots were taken before deletions, and the last one's number in its series.
    deletions: Vec<(u64, u64)>,
    /// Since when other machines have asked to forget versions, each with the number of the first that stays.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    requests: Vec<(u64, u64)>,
}

impl RetentionRecord {
    /// Moves no period's start past `now`: the clock goes back if the index is rebuilt. Returns whether any was.
    fn rewind(&mut self, now: u64) -> bool {
        let starts =
            self.hours.iter_mut().chain(&mut self.lowered).chain(&mut self.deletions).chain(&mut self.requests);
        let mut was_ahead = false;
        for (start, _) in starts.filter(|(start, _)| *start > now) {
            *start = now;
            was_ahead = true;
        }
        was_ahead
    }

    /// Ends the periods that were over at `time`, and returns the last snapshot that is due.
    fn expire(&mut self, time: u64, trash_seconds: u64) -> Option<u64> {
        let age = |start: &u64| time.saturating_sub(*start);
        self.hours.retain(|(start, _)| age(start) < YOUNG_SECONDS);
        self.lowered = self.lowered.filter(|(start, _)| age(start) <= trash_seconds);
        self.deletions.extract_if(.., |(start, _)| age(start) > trash_seconds).map(|(_, number)| number).max()
    }

    /// Returns when the first period is over.
    fn first_end(&self, trash_seconds: u64) -> Option<u64> {
        let others = self.lowered.iter().chain(&self.deletions).chain(&self.requests);
        let ends = others.map(|(start, _)| start.saturating_add(trash_seconds).saturating_add(1));
        ends.chain(self.hours.iter().map(|(start, _)| start + YOUNG_SECONDS)).min()
    }

    /// Ends the requests whose period is over, and returns the number of the first version that stays.
    fn expire_requests(&mut self, now: u64, trash_seconds: u64) -> Option<u64> {
        let due = self.requests.extract_if(.., |(start, _)| now.saturating_sub(*start) > trash_seconds);
        due.map(|(_, below)| below).max()
    }

    /// Returns how many versions of `line` stay: those from the number `oldest` on, and at least `count`.
    fn keeps(&self, line: &Timeline, oldest: u64, count: u64) -> u64 {
        let young = line.versions().iter().filter(|old| old.is_content() && old.version >= oldest).count() as u64;
        young.max(count).max(self.lowered.map_or(0, |(_, before)| before))
    }
}

impl Fs {
    /// Returns the policy that the next version of `line` inherits.
    pub(crate) fn policy_of(&self, line: &Timeline) -> NamePolicy {
        line.policy().unwrap_or_else(|| {
            // An earlier release noted the count on the adding machine alone. Elsewhere the versions show it.
            let key = EARLIER_KEEP.key(line.current().name.as_deref().unwrap_or_default(), &[]);
            // A count that cannot be read may have been 0, which keeps all versions.
            let noted = EARLIER_KEEP.get(&self.deps.store, &key).unwrap_or(Some(0));
            let added = line.versions().iter().filter(|old| old.is_content() && old.writer_kind().is_none()).count();
            let shown = Some(added as u64).filter(|added| *added > DEFAULT_KEEP);
            NamePolicy { keep: noted.or(shown), preserve: false }
        })
    }

    /// Takes the snapshots that are due before a new version of `line` at the time `time`, and returns how many
    /// versions stay with it (0: all). The caller holds the name's lock.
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
        let own: Vec<_> = line.by(self.local()).rev().filter(|own| own.is_content()).collect();
        let timed: Vec<_> = own.iter().copied().filter(|own| rule == RetentionRule::Timed || is_timed(own)).collect();
        let saved = match self.retention_record(name) {
            // Any period may still run, so all versions stay. The write itself goes ahead.
            Err(StoreError::Unreadable(_)) => {
                return self.keep_versions(name, line, &timed, u64::MAX, time, wait).await;
            }
            read => read?,
        };
        let now = self.now();
        let mut record = saved.clone().unwrap_or_default();
        // Snapshots are dropped by the background task alone.
        let deletions = record.deletions.clone();
        record.rewind(now);
        record.expire(now, self.deps.trash_period.as_secs());
        record.deletions = deletions;

        let own_count = own.last().and_then(|last| last.lineage.terms).map_or(0, |terms| terms.policy.versions());
        if own_count > policy.versions() && record.lowered.is_none_or(|(_, before)| before < own_count) {
            record.lowered = Some((now, own_count));
        }
        let is_young = rule == RetentionRule::Timed || !timed.is_empty();
        if is_young && record.hours.last().is_none_or(|(start, _)| now - start >= HOUR) {
            // Without a record the age of the versions is unknown.
            record.hours.push((now, if saved.is_some() { line.versions()[0].version } else { 0 }));
        }
        let day_ago = record.hours.first().map_or(u64::MAX, |(_, current)| *current);
        let keep = if rule == RetentionRule::Timed {
            record.keeps(line, day_ago, policy.versions().max(DEFAULT_KEEP) - 1).saturating_add(1)
        } else {
            let oldest = timed.iter().map(|own| own.version).find(|version| *version >= day_ago);
            record.keeps(line, oldest.unwrap_or(u64::MAX), policy.versions() - 1).saturating_add(1)
        };
        debug_assert!(keep >= policy.versions(), "a new version drops more than the name's policy allows");
        if record != saved.unwrap_or_default() {
            self.save_retention(name, record).await?;
        }
        self.keep_versions(name, line, &timed, keep, time, wait).await
    }

    /// Does the rest of [`retain`](Self::retain), once `keep` versions are to stay. `timed` are those that get snapshots.
    async fn keep_versions(
        &self,
        name: &str,
        line: &Timeline,
        timed: &[&Publication],
        keep: u64,
        time: u64,
        wait: CopyWait,
    ) -> Result<u64> {
        // A name that keeps all versions needs snapshots only for the day when it has more than an entry can hold.
        let first = if keep == u64::MAX { timed.len().saturating_sub(1) } else { 0 };
        if self.has_snapshots().await {
            self.deps.catalogue.take_snapshots(name, &timed[first..], time).await?;
        }
        // The new version is one of them.
        let keep = self.keep_deleted(line, keep - 1, wait).await? + 1;
        Ok(if keep == u64::MAX { 0 } else { keep })
    }

    /// Starts all periods anew for a name that has got the history of another. The caller holds the name's lock.
    pub(crate) async fn begin_retention(&self, name: &str) -> Result<()> {
        let mut record = match self.retention_record(name) {
            // Nothing is thinned meanwhile.
            Err(StoreError::Unreadable(_)) => return Ok(()),
            read => read?.unwrap_or_default(),
        };
        record.hours = vec![(self.now(), 0)];
        let last = self.deps.catalogue.snapshot_before_deletion(name);
        record.deletions.extend(last.map(|snapshot| (self.now(), snapshot.version)));
        Ok(self.save_retention(name, record).await?)
    }

    /// Ends all periods of a name, whose user has chosen a count of versions. The caller holds the name's lock.
    pub(crate) async fn end_retention(&self, name: &str) -> Result<()> {
        self.deps.catalogue.drop_own_snapshots(name).await?;
        if RETENTION.get_readable(&self.deps.store, &RETENTION.key(name, &[]))?.is_some() {
            self.deps.store.remove_record(RETENTION.key(name, &[])).await?;
        }
        Ok(())
    }

    /// Keeps `tree` for the trash period, because a command is about to delete or replace these entries of it. The last
    /// such snapshot serves if it has them all. The caller holds the name's lock.
    pub(crate) async fn keep_before_deletion(&self, tree: &EditableTree, gone: &[(TreePath, Cid)]) -> Result<()> {
        if gone.is_empty() || self.deps.trash_period.is_zero() || !self.has_snapshots().await {
            return Ok(());
        }
        let mut snapshot = self.deps.catalogue.snapshot_before_deletion(&tree.name);
        if !self.has_all(snapshot.clone(), gone).await {
            snapshot = self.deps.catalogue.keep_before_deletion(&tree.name, &tree.head).await?;
        }
        self.begin_trash_period(&tree.name, snapshot).await
    }

    /// Keeps `version` under its own number for the trash period. The caller holds the name's lock.
    pub(crate) async fn keep_for_trash_period(&self, name: &str, version: &Publication) -> Result<()> {
        if self.deps.trash_period.is_zero() || !self.has_snapshots().await {
            return Ok(());
        }
        let snapshot = self.deps.catalogue.keep_before_deletion(name, version).await?;
        self.begin_trash_period(name, snapshot).await
    }

    async fn begin_trash_period(&self, name: &str, snapshot: Option<Publication>) -> Result<()> {
        let Some(snapshot) = snapshot else { return Ok(()) };
        let saved = match self.retention_record(name) {
            // The snapshot then stays until the period of a later one ends.
            Err(StoreError::Unreadable(_)) => return Ok(()),
            read => read?,
        };
        let mut record =
            saved.unwrap_or_else(|| RetentionRecord { hours: vec![(self.now(), 0)], ..RetentionRecord::default() });
        // The period starts again for a snapshot that serves once more. Ending it a little late bounds the list.
        let start = self.now().next_multiple_of(self.check_interval());
        record.deletions.retain(|(earlier, number)| *number != snapshot.version && *earlier != start);
        record.deletions.push((start, snapshot.version));
        Ok(self.save_retention(name, record).await?)
    }

    async fn has_all(&self, version: Option<Publication>, entries: &[(TreePath, Cid)]) -> bool {
        let Some(tree) = version.and_then(|version| self.open_version(version).ok()) else { return false };
        let view = View::of(self, tree);
        for (path, cid) in entries {
            if !view.link(path).await.is_ok_and(|link| link.is_some_and(|link| link.cid == *cid)) {
                return false;
            }
        }
        true
    }

    /// Thins the versions and snapshots of each name in which a period has ended.
    pub(crate) async fn thin_all(&self) -> Result<(), Setback> {
        let mut worst = WorstSetback::default();
        for (_, mut record) in RETENTION.readable_of(&self.deps.store, None)? {
            let due =
                if record.rewind(self.now()) { Some(0) } else { record.first_end(self.deps.trash_period.as_secs()) };
            if let Some(due) = due.filter(|due| *due <= self.now()) {
                worst.note(match self.informed_until(&record.name, due).await {
                    Ok(time) => self.thin(&record.name, time).await.map_err(|error| self.setback(error)),
                    Err(setback) => Err(setback),
                });
            }
        }
        worst.into_result()
    }

    /// Starts the trash period of each request to forget versions that this machine has, and of its trash trees.
    pub(crate) async fn start_periods(&self) -> Result<(), Setback> {
        let mut worst = WorstSetback::default();
        let catalogue = &self.deps.catalogue;
        let mut names = catalogue.list();
        while let Some(current) = names.try_next().await? {
            worst.note(self.watch_trash(&current).await.map_err(|error| self.setback(error)));
            let Some(name) = current.name.as_ref().filter(|_| catalogue.has_request_to_forget(&current)) else {
                continue;
            };
            let shared = catalogue.writable(name);
            let Some(line) = shared.timeline_of(&current) else { continue };
            let (below, periodic) = (catalogue.forgotten_below(line), catalogue.snapshots_by_purpose(line).0);
            let is_asked = |own: &Publication| own.publisher == self.local() && !own.removed && own.version < below;
            if line.versions().iter().chain(&periodic).any(is_asked) {
                let volume = self.volume(name);
                let _publisher = volume.publisher.lock().await;
                let unknown_ages = || RetentionRecord { hours: vec![(self.now(), 0)], ..RetentionRecord::default() };
                let mut record = match self.retention_record(name) {
                    // The other names go on, and this one is tried again.
                    Err(error) => {
                        worst.note(Err::<(), _>(self.setback(error.into())));
                        continue;
                    }
                    Ok(saved) => saved.unwrap_or_else(unknown_ages),
                };
                if record.requests.iter().all(|(_, known)| *known < below) {
                    let machine = self.machine_name(&self.local());
                    self.notice_board().give(FsNotice::Forgetting { name: name.clone(), machine }).await?;
                    record.requests.push((self.now(), below));
                    self.save_retention(name, record).await?;
                }
            }
        }
        worst.into_result()
    }

    /// Ends the periods of a name that were over at `time`.
    async fn thin(&self, name: &str, time: u64) -> Result<()> {
        let trash_seconds = self.deps.trash_period.as_secs();
        let volume = self.volume(name);
        let _publisher = volume.publisher.lock().await;
        let Some(mut record) = self.retention_record(name)? else { return Ok(()) };
        record.rewind(self.now());
        if let Some(last) = record.expire(time, trash_seconds) {
            self.deps.catalogue.drop_before_deletion(name, last).await?;
        }
        if let Some(asked) = record.expire_requests(time, trash_seconds) {
            // The name may have been removed and added anew since.
            for line in self.deps.catalogue.writable(name).active() {
                let below = asked.min(self.deps.catalogue.forgotten_below(line));
                // Snapshots from before deletions end with their own period.
                self.with_way_back(name, async { Ok(self.deps.catalogue.forget(line, below, 0).await?) }).await?;
            }
        }
        let shared = self.deps.catalogue.writable(name);
        if let Some(line) = shared.timeline_by(&self.local())
            && let Some(newest) = line.newest_by(&self.local()).filter(|newest| is_timed(newest))
            && self.has_snapshots().await
        {
            let older: Vec<_> = line.by(self.local()).rev().filter(|own| own.is_content() && *own != newest).collect();
            let count = newest.terms().policy.stronger(self.policy_of(line)).versions().max(DEFAULT_KEEP);
            let keep = record.keeps(line, record.hours.first().map_or(u64::MAX, |(_, current)| *current), count);
            if keep < u64::MAX {
                self.deps.catalogue.take_snapshots(name, &older, newest.time_milliseconds).await?;
                let needed = self.keep_deleted(line, keep, CopyWait::default()).await?;
                debug_assert!(needed >= count, "thinning drops more than the name's policy allows");
                self.deps.catalogue.thin(name, needed).await?;
                if needed > keep && record.hours.is_empty() {
                    // Without a period that ends, nothing would try again.
                    record.hours.push((self.now(), newest.version));
                }
            }
        }
        Ok(self.save_retention(name, record).await?)
    }

    /// Returns whether every machine's program knows snapshots, and a version that is signed with a higher floor.
    pub(crate) async fn has_snapshots(&self) -> bool {
        self.deps.rollout.form().await == ManifestForm::PrefixTree
    }

    /// Returns the seconds between two checks of the periods.
    pub(crate) fn check_interval(&self) -> u64 {
        let trash_seconds = self.deps.trash_period.as_secs();
        if trash_seconds == 0 { HOUR } else { (trash_seconds / CHECKS_PER_PERIOD).clamp(1, HOUR) }
    }

    pub(crate) fn now(&self) -> u64 {
        self.deps.references.local_time().0
    }

    fn retention_record(&self, name: &str) -> Result<Option<RetentionRecord>, StoreError> {
        RETENTION.get(&self.deps.store, &RETENTION.key(name, &[]))
    }

    async fn save_retention(&self, name: &str, record: RetentionRecord) -> Result<(), StoreError> {
        let record = RetentionRecord { name: name.to_owned(), ..record };
        let is_over = record.hours.is_empty()
            && record.lowered.is_none()
            && record.deletions.is_empty()
            && record.requests.is_empty();
        self.deps
            .store
            .change_records(vec![(RETENTION.key(name, &[]), (!is_over).then(|| RETENTION.encode(&record)))])
            .await
    }
}
