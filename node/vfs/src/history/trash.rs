//! Links deleted files and [handovers](super::handovers) into a [trash tree](super::trash_tree) before the versions
//! that contain them are pruned.
//!
//! When the first such version is due for pruning, its publisher examines all its later versions too. A name that keeps
//! every version for a day therefore updates its trash tree once a day, and a name that keeps ten versions updates it
//! at every tenth add.

use std::time::Duration;

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::{
    boxed,
    worker::{Setback, WorstSetback},
};
use p2p_protocol::{
    Cid,
    catalogue::{MAX_VERSIONS, Publication, SharedName, Timeline},
    dag::attribute_path,
};

use super::{
    History, is_scratch,
    rules::{
        batches::{BatchKind, BatchName, TrashEntry},
        trash::{TrashFailure, TrashRecord, TrashSource, deletes_into_trash},
    },
};
use crate::{
    Result,
    names::{opening::EditableTree, view::View},
    records::KeyedByName as _,
    trees::{CopyWait, TreePath},
    writer::hooks::RetentionRule,
};

const DELETED: RecordTable<TrashRecord> = RecordTable::json(RecordKind::Deleted);
pub(crate) const FORMATS: StoredFormats = &[&DELETED];

/// Number of versions at which deleted files are linked even if no pruning is due. A catalogue entry loses its oldest
/// version at [`MAX_VERSIONS`] regardless of policy, and the margin allows for a second attempt.
pub(super) const CROWDED_VERSIONS: u64 = MAX_VERSIONS as u64 * 3 / 4;
/// Maximum delay before retrying after a failure. Without a delay, every write would wait for an offline machine.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);

/// Returns the versions with content, newest first.
fn contents(line: &Timeline) -> impl DoubleEndedIterator<Item = &Publication> {
    line.versions().iter().filter(|version| version.is_content())
}

impl History {
    /// Moves deleted files to the trash in preparation for pruning `line` to `keep` versions. Returns how many versions
    /// must be kept, which exceeds `keep` if the files cannot be linked now. The caller holds the name's lock.
    #[boxed]
    pub(crate) async fn keep_deleted(&self, line: &Timeline, keep: u64, wait: CopyWait) -> Result<u64> {
        let trash_seconds = self.deps.trash_period.as_secs();
        let safe = keep.min(CROWDED_VERSIONS);
        if trash_seconds == 0 || line.versions().len() as u64 <= safe {
            return Ok(keep);
        }
        let mut record = self.trash_record(line.current())?;
        let sources = Vec::from_iter(contents(line).map(|version| TrashSource {
            number: version.version,
            is_own: version.publisher == self.names().local(),
            deletes_into_trash: deletes_into_trash(version),
        }));
        if record.versions_needed(&sources) <= safe {
            return Ok(keep);
        }
        let now = self.names().now();
        let retry_delay = self.check_interval().min(MAX_RETRY_DELAY.as_secs());
        if record.begin_try(now, retry_delay, trash_seconds) {
            if let Err(error) = self.link_deleted(line, &mut record, 0, wait).await {
                if record.failure.is_none() {
                    tracing::info!(%error, "cannot move deleted files to the trash, so their versions are kept");
                }
                record.note_failure(now, line.heads().map(|head| head.version - 1).min().unwrap_or(0));
            }
            self.save_trash_record(&record).await?;
        }
        Ok(keep.max(record.versions_needed(&sources)))
    }

    /// Links into the trash the files of this machine's unexamined versions that were deleted or handed over at or
    /// after the Unix time `from_milliseconds`.
    #[boxed]
    async fn link_deleted(
        &self,
        line: &Timeline,
        record: &mut TrashRecord,
        from_milliseconds: u64,
        wait: CopyWait,
    ) -> Result<()> {
        let versions: Vec<_> = contents(line).cloned().collect();
        let mut examined = record.examined;
        let mut entries = Vec::new();
        let mut handovers = Vec::new();
        for (at, old) in versions.iter().enumerate().rev() {
            if old.publisher != self.names().local() || old.version <= examined {
                continue;
            }
            // `old` is a head. Pruning never goes past a head, so the later versions can wait too.
            let Some(next) = versions[..at].iter().rfind(|next| next.continues(old)) else { break };
            if deletes_into_trash(next) && next.time_milliseconds >= from_milliseconds {
                entries.extend(self.entries_for_trash(&versions[at..], next).await?);
                handovers.extend(self.handovers(line, old, next).await?);
            }
            examined = old.version;
        }
        entries.extend(self.kept_handovers(line, handovers).await);
        if !entries.is_empty() {
            record.oldest = self.change_trash(line.current(), entries, &|_| false, wait).await?;
        }
        record.examined = examined;
        record.failure = None;
        Ok(())
    }

    /// Returns the entries that `next` deleted from `versions[0]`. The rest of `versions` are its predecessors, newest
    /// first.
    async fn entries_for_trash(&self, versions: &[Publication], next: &Publication) -> Result<Vec<TrashEntry>> {
        let last = self.names().open_version(versions[0].clone())?;
        let nodes = self.trees().nodes(&last);
        let last_attributes = View::of_attributes(self.names(), last);
        let removed_milliseconds = next.time_milliseconds;
        let since = self.names().now();
        let mut entries = Vec::new();
        for deletion in self.deletions(&versions[0], next).await? {
            let path = deletion.path;
            let is_directory = nodes.is_directory(deletion.link.cid).await?;
            if is_scratch(&path, is_directory) {
                continue;
            }
            let mut source = &versions[0];
            if is_directory {
                source = self.before_emptying(versions, &path, removed_milliseconds).await;
            }
            let mut link = deletion.link;
            let mut attribute_view = last_attributes.clone();
            if *source != versions[0] {
                link = self.names().link_in(source, &path).await?.unwrap_or(link);
                attribute_view = View::of_attributes(self.names(), self.names().open_version(source.clone())?);
            } else if deletion.files == 0 {
                continue;
            }
            let attributes = match attribute_view {
                Some(view) if !source.lineage.has_state => view.link(&attribute_path(&path)).await?,
                _ => None,
            };
            let batch = BatchName {
                version: source.version,
                removed_milliseconds,
                since,
                depth: path.len(),
                kind: BatchKind::Deleted,
                ancestry: source.ancestry(),
            };
            entries.push(TrashEntry { batch, path, link, attributes, wrapped_key: source.wrapped_key });
        }
        Ok(entries)
    }

    /// Links into the trash the entries of `tree` that a command is about to replace or delete. The caller holds the
    /// name's lock.
    #[boxed]
    pub(super) async fn keep_in_trash(&self, tree: &EditableTree, gone: &[(TreePath, Cid)]) -> Result<()> {
        let view = View::of(self.names(), tree.clone());
        let mut entries = Vec::new();
        for (path, _) in gone {
            entries.extend(self.replaced_entries(&view, path, now_milliseconds(), BatchKind::CrowdedOut).await?);
        }
        self.add_to_trash(&tree.head, entries).await
    }

    /// Links into the trash the files deleted at or after the Unix time `milliseconds`, because a user is about to drop
    /// the versions from before then. The caller holds the name's lock.
    pub(super) async fn keep_deleted_since(&self, line: &Timeline, milliseconds: u64) -> Result<()> {
        if self.deps.trash_period.is_zero() || contents(line).all(|of| of.time_milliseconds < milliseconds) {
            return Ok(());
        }
        let mut record = self.trash_record(line.current())?;
        self.link_deleted(line, &mut record, milliseconds, CopyWait::default()).await?;
        Ok(self.save_trash_record(&record).await?)
    }

    /// After a rename, links the deleted files of the timeline of `old` into the trash of the new name, whose version
    /// is `renamed`. The caller holds the lock of the new name.
    #[boxed]
    pub(crate) async fn carry_trash(&self, old: &Publication, renamed: &Publication) -> Result<()> {
        let mut entries = Vec::new();
        for tree in self.trash_trees_of(old) {
            entries.extend(self.batches_as_entries(&tree).await?);
        }
        for TrashEntry { batch, .. } in &mut entries {
            // The renamed history is one line that ends in `renamed`, and its publishers and numbers are new.
            let version = batch.version.min(renamed.version - 1);
            batch.ancestry = Publication { version, ..renamed.clone() }.ancestry();
        }
        self.add_to_trash(renamed, entries).await
    }

    /// Links `entries` into the trash of the name of `current`. The caller holds the name's lock.
    pub(crate) async fn add_to_trash(&self, current: &Publication, entries: Vec<TrashEntry>) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut record = self.trash_record(current)?;
        record.oldest = self.change_trash(current, entries, &|_| false, CopyWait::default()).await?;
        Ok(self.save_trash_record(&record).await?)
    }

    /// Ensures that this machine's trash trees of a name will expire, even if their local record was lost.
    pub(crate) async fn watch_trash(&self, current: &Publication) -> Result<()> {
        let name = current.name.as_deref().unwrap_or_default();
        if self.deps.catalogue.trash_trees(name).iter().all(|tree| tree.publisher != self.names().local()) {
            return Ok(());
        }
        let volume = self.writer().volume(name);
        let _publisher = volume.publisher.lock().await;
        let record = self.trash_record(current)?;
        if record.oldest.is_none() {
            self.expire_batches(current, record, self.names().now()).await?;
        }
        Ok(())
    }

    /// Removes the files whose trash period is over from this machine's trash trees.
    #[boxed]
    pub(crate) async fn expire_deleted(&self) -> Result<(), Setback> {
        let mut worst = WorstSetback::default();
        for (_, record) in DELETED.readable_of(&self.deps.store, None)? {
            worst.note(self.expire_if_due(&record).await);
            if let Some(failure) = record.failure
                && self.names().now().abs_diff(failure.last_try) > self.deps.trash_period.as_secs()
                && self.last_add(&self.names().writable(&record.name)).is_some()
            {
                let due = failure.last_try.saturating_add(self.deps.trash_period.as_secs());
                worst.note(match self.names().informed_until(&record.name, due).await {
                    Ok(_) => self.prune_after(&record.name, failure).await.map_err(|error| self.names().setback(error)),
                    Err(setback) => Err(setback),
                });
            }
        }
        worst.into_result()
    }

    /// Returns this machine's newest version and its timeline, if it is retained by count. Versions under the timed
    /// rule are pruned when a period ends instead.
    fn last_add<'a>(&self, shared: &'a SharedName) -> Option<(&'a Timeline, &'a Publication)> {
        let line = shared.timeline_by(&self.names().local())?;
        let newest = line.newest_by(&self.names().local())?;
        let rule = RetentionRule::of(newest.writer_kind(), newest.terms().is_edit);
        (rule == RetentionRule::Counted).then_some((line, newest))
    }

    /// Prunes the extra versions that an add retained because of `failure`. Otherwise they would stay until the next
    /// add, which may never come.
    #[boxed]
    async fn prune_after(&self, name: &str, failure: TrashFailure) -> Result<()> {
        let volume = self.writer().volume(name);
        let _publisher = volume.publisher.lock().await;
        let shared = self.names().writable(name);
        let Some((line, newest)) = self.last_add(&shared) else { return Ok(()) };
        let policy = newest.terms().policy.stronger(self.names().policy_of(line));
        // The count includes a new version, but none is published here, so one more version stays than after an add.
        let keep = self
            .retain(name, Some(line), RetentionRule::Counted, policy, newest.time_milliseconds, CopyWait::default())
            .await?;
        if keep > 0 {
            self.deps.catalogue.prune(name, keep).await?;
        }
        // The failure is still recorded if no version was left to examine.
        let record = self.trash_record(newest)?;
        if record.failure == Some(failure) {
            self.save_trash_record(&TrashRecord { failure: None, ..record }).await?;
        }
        Ok(())
    }

    async fn expire_if_due(&self, seen: &TrashRecord) -> Result<(), Setback> {
        let name = &seen.name;
        if seen.oldest.is_none() && self.deps.catalogue.current_with_name(name).iter().all(|newest| newest.removed) {
            self.deps.store.remove_record(DELETED.key(name, &[])).await?;
        }
        let Some(due) = seen.due_since(self.names().now(), self.deps.trash_period.as_secs()) else { return Ok(()) };
        let time = self.names().informed_until(name, due).await?;
        self.expire_deleted_of(name, time).await.map_err(|error| self.names().setback(error))
    }

    async fn expire_deleted_of(&self, name: &str, time: u64) -> Result<()> {
        let volume = self.writer().volume(name);
        let _publisher = volume.publisher.lock().await;
        let shared = self.names().writable(name);
        match shared.timeline_by(&self.names().local()).or(shared.timelines().first()).map(Timeline::current) {
            Some(current) => self.expire_batches(current, self.trash_record(current)?, time).await,
            None => Ok(()),
        }
    }

    async fn expire_batches(&self, current: &Publication, mut record: TrashRecord, time: u64) -> Result<()> {
        let ended_before = time.saturating_sub(self.deps.trash_period.as_secs());
        let is_over = move |batch: &BatchName| batch.since < ended_before;
        record.oldest = self.change_trash(current, Vec::new(), &is_over, CopyWait::default()).await?;
        Ok(self.save_trash_record(&record).await?)
    }

    fn trash_record(&self, version: &Publication) -> Result<TrashRecord, StoreError> {
        let name = version.name.clone().unwrap_or_default();
        let saved = DELETED.readable_of(&self.deps.store, Some(&name))?.pop();
        Ok(saved.map_or_else(|| TrashRecord { name, ..TrashRecord::default() }, |(_, record)| record))
    }

    async fn save_trash_record(&self, record: &TrashRecord) -> Result<(), StoreError> {
        self.deps.store.put_record(DELETED.key(&record.name, &[]), DELETED.encode(record)).await
    }
}
