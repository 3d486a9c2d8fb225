//! Turns the journal of a name into versions.

use std::{collections::HashSet, time::Duration};

use p2p_node_content::inspect::ReadError;
use p2p_node_util::{
    lock,
    plain_text::composed,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan},
};
use p2p_protocol::catalogue::{Publication, SoleWriter, WriterKind};
use tokio::time::Instant;

use super::{JournalEntry, WriteStep, devices::batch_length, unsaved::WrittenFiles};
use crate::{
    Result,
    error::FsError,
    names::opening::EditableTree,
    trees::{CopyWait, TreeEdit, TreePath, composed_path},
    writer::{
        commit::EditSource,
        hooks::{DriveWrites, FinishedCommit},
        receipt::Receipt,
        two_way::continue_repositories,
        volume::{Publisher, Volume, VolumeState},
    },
};

/// Idle time after the last write before a version is published. The steps of one save are closer together than this.
const QUIET: Duration = Duration::from_secs(2);
/// Idle time before publishing a two-way name, whose saves should reach the other disks within three seconds.
const TWO_WAY_QUIET: Duration = Duration::from_secs(1);
/// Idle time before publishing after the [last step](WriteStep::Last) of a save, which other mounts should show within
/// two seconds.
const MOUNT_QUIET: Duration = Duration::from_millis(400);
/// Minimum interval between versions when [`MOUNT_QUIET`] applies. It limits their number, since each is kept for a
/// day.
const MOUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Age at which a write is published even if more keep arriving. This leaves 2 s of the promised 10 s for replication.
const MAX_AGE: Duration = Duration::from_secs(8);
/// Maximum number of writes per version, which bounds the number of directories in its draft.
const MAX_BATCH: usize = 4096;
/// Bounds of the exponential backoff after a failure. The minimum is also the delay while only placeholders are
/// pending.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_mins(1);

/// Returns how many copies the writes to a name wait for. restic assumes that a finished backup has all its copies.
fn journal_wait(version: &Publication) -> CopyWait {
    if version.writer_kind() == Some(WriterKind::Restic) { CopyWait::default() } else { CopyWait::BACKGROUND }
}

struct JournalPublisher {
    volume: Volume,
    /// The idle time before publishing. Chosen in the first round, when the catalogue is known.
    quiet: Option<Duration>,
}

impl Worker for JournalPublisher {
    async fn round(&mut self) -> RoundOutcome {
        let volume = &self.volume;
        let writer = &volume.writer;
        if self.quiet.is_none() {
            writer.deps.inspect.wait_for_catalogue().await;
        }
        let usual = || if writer.two_way_versions(&volume.name).is_some() { TWO_WAY_QUIET } else { QUIET };
        let Some(due) = volume.next_due(*self.quiet.get_or_insert_with(usual)).await else {
            return Ok(NextRound::Never);
        };
        if due > Instant::now() {
            return Ok(NextRound::Pending(due - Instant::now()));
        }
        match volume.clone().publish_due().await {
            Ok(0) => Ok(NextRound::Pending(MIN_PAUSE)),
            Ok(_) => Ok(NextRound::Pending(Duration::ZERO)),
            Err(error) => {
                if !writer.unpublished().stuck.contains_key(&volume.name) {
                    tracing::warn!("The latest changes to {} are only on this machine: {error}", volume.name);
                }
                writer.count_journal(&volume.name, &volume.state.lock().await.journal, Some(error.clone()));
                Err(Setback::new(SetbackKind::Reported, error))
            }
        }
    }
}

impl Volume {
    /// Publishes all writes acknowledged so far, and returns the last version made from the journal since the node
    /// started. It completes even if the caller is cancelled. After an error the writes stay in the journal.
    pub(crate) async fn publish(&self) -> Result<Option<Receipt>> {
        let volume = self.clone();
        let publishing = self.writer.deps.tasks.task(async move {
            let mut publisher = volume.publisher.lock().await;
            volume.publish_earlier_writes(&mut publisher).await?;
            Ok(publisher.last.as_ref().map(|(receipt, _)| receipt.clone()))
        });
        publishing.await.ok().flatten().ok_or_else(|| ReadError::Stopped(self.name.clone()))?
    }

    /// Publishes the oldest writes, except placeholders that are still waiting for content, and returns their number.
    pub(crate) async fn publish_due(self) -> Result<usize> {
        let mut publisher = self.publisher.lock().await;
        self.rebase_if_behind(&mut publisher).await;
        self.publish_batch(&mut publisher, true).await
    }

    /// Publishes all writes acknowledged so far, after rebasing earlier edits onto any newer head that this machine
    /// knows.
    pub(crate) async fn publish_earlier_writes(&self, publisher: &mut Publisher) -> Result<()> {
        self.rebase_if_behind(publisher).await;
        let last = self.state.lock().await.last;
        while self.state.lock().await.journal.front().is_some_and(|entry| entry.sequence <= last) {
            self.publish_batch(publisher, false).await?;
        }
        Ok(())
    }

    /// Publishes writes as they become due, until the journal is empty.
    pub(crate) fn start_publisher(&self) {
        let plan = WorkerPlan {
            first: NextRound::Pending(Duration::ZERO),
            retry: MIN_PAUSE..=MAX_PAUSE,
            ..self.writer.names().worker_plan("publisher", &self.name)
        };
        self.writer.deps.tasks.drive(plan, JournalPublisher { volume: self.clone(), quiet: None });
    }

    /// Returns when the oldest writes are due for publication. Returns `None` if the journal is empty; the next write
    /// then starts a new publisher task.
    async fn next_due(&self, quiet: Duration) -> Option<Instant> {
        let previous = self.publisher.lock().await.last.as_ref().map(|(_, at)| *at);
        let mut state = self.state.lock().await;
        let times = state.journal.iter().map(|entry| entry.at);
        let Some((first, last)) = times.clone().min().zip(times.max()) else {
            state.has_publisher_task = false;
            return None;
        };
        let settled = match state.journal.iter().all(|entry| entry.step == WriteStep::Last) {
            true => (last + MOUNT_QUIET).max(previous.map_or(last, |at| at + MOUNT_INTERVAL)),
            false => last + quiet,
        };
        Some(settled.min(first + MAX_AGE))
    }

    /// Publishes the oldest writes, and returns their number.
    async fn publish_batch(&self, publisher: &mut Publisher, spares_placeholders: bool) -> Result<usize> {
        let mut state = self.state.lock().await;
        let tree = match self.update(&mut state).await {
            Ok(tree) => Some(tree),
            Err(why) if why.is_unused_name() || matches!(why, FsError::NoKey(_)) => None,
            Err(why) => return Err(why),
        };
        let due = if spares_placeholders { self.hold_placeholders_back(&mut state).await? } else { usize::MAX };
        let mut batch = Vec::from_iter(state.journal.iter().take(due.min(MAX_BATCH)).cloned());
        let published = state.published;
        drop(state);
        batch.truncate(batch_length(&batch));

        let tree = if tree.is_none() && !batch.is_empty() { self.renamed_tree().await } else { tree };
        let mut version = None;
        while let Some(last) = batch.last() {
            let unpublished = batch.iter().filter(|entry| entry.sequence > published);
            let (fitting, others): (Vec<_>, Vec<_>) =
                unpublished.partition(|entry| tree.as_ref().is_some_and(|tree| entry.applies_to(tree, published)));
            // Save the inapplicable writes first, because the new version will mark them as published.
            self.save_entries_elsewhere(&others).await?;
            let Some(tree) = tree.as_ref().filter(|_| !fitting.is_empty()) else { break };
            let groups: Vec<_> = fitting.iter().map(|entry| entry.checked_edits()).collect();
            let device = self.writer.devices_of(&fitting);
            let writer = SoleWriter { kind: last.kind, sequence: last.sequence };
            let source = |replaced| EditSource::Journal { writer, device: device.as_deref(), replaced };
            let replaced = self.writer.replaced_by(tree, &fitting).await;
            let committed = match &replaced {
                Ok(replaced) => self.commit_writes(publisher, tree, &groups, source(Some(replaced))).await,
                Err(why) => Err(why.clone()),
            };
            match committed {
                Ok(mut receipt) => {
                    self.watch_rewrites(&fitting, device.clone(), &receipt);
                    if receipt.placed.iter().any(Result::is_err) {
                        let mut written = WrittenFiles::default();
                        for (entry, placed) in fitting.iter().zip(&receipt.placed) {
                            written.follow(entry, placed.is_ok());
                        }
                        self.writer.save_elsewhere(fitting[0], &written).await?;
                        if !written.leftovers.is_empty() {
                            // The leftovers are only duplicates now. Ignore a failure, or the batch would be saved
                            // again.
                            receipt = self
                                .commit_writes(publisher, tree, &written.leftovers, source(replaced.as_ref().ok()))
                                .await
                                .unwrap_or(receipt);
                        }
                    }
                    receipt.placed.clear();
                    version = Some(receipt);
                }
                // Bisect the batch, so that one write with lost content does not block the others.
                Err(why) if self.writer.trees().is_lost(&why) && batch.len() > 1 => {
                    batch.truncate(batch.len() / 2);
                    continue;
                }
                Err(why) if self.writer.trees().is_lost(&why) => self.save_entries_elsewhere(&fitting).await?,
                Err(why) => return Err(why),
            }
            break;
        }
        self.writer.deps.store.change_records(batch.iter().map(|entry| (entry.key(), None)).collect()).await?;
        let mut state = self.state.lock().await;
        state.journal.drain(..batch.len());
        continue_repositories(state.journal.make_contiguous(), std::mem::take(&mut publisher.repositories));
        if !batch.is_empty() {
            state.view = None;
            publisher.last = version.clone().map(|receipt| (receipt, Instant::now())).or(publisher.last.take());
            drop(self.writer.deps.tasks.task(self.clone().confirm_and_count(version)));
            if self.writer.deps.fetch.read_cache().is_some() {
                let paths = batch.iter().flat_map(|entry| entry.edits.iter()).flat_map(TreeEdit::paths);
                drop(
                    self.writer
                        .deps
                        .tasks
                        .task(self.clone().cache_directories(paths.map(|path| path.to_vec()).collect())),
                );
            }
        }
        Ok(batch.len())
    }

    /// Starts a check for mass rewrites in the version made from a drive's `writes`, unless they only add files.
    fn watch_rewrites(&self, writes: &[&JournalEntry], device: Option<String>, receipt: &Receipt) {
        let may_drop = |write: &&JournalEntry| {
            write.kind == WriterKind::Drive
                && (write.step == WriteStep::Placeholder
                    || write.expects.iter().any(|(_, old)| old.is_some())
                    || write.edits.iter().any(|edit| matches!(edit, TreeEdit::Remove { .. })))
        };
        let Receipt { before: Some(old), publication: new, .. } = receipt.clone() else { return };
        if writes.iter().any(may_drop) {
            let paths = writes.iter().flat_map(|write| &write.edits).flat_map(TreeEdit::paths);
            let writes = DriveWrites { device, paths: paths.map(|path| composed_path(path)).collect() };
            let writer = self.writer.clone();
            drop(self.writer.deps.tasks.task(async move {
                writer.after_commit(FinishedCommit { heads: &[old], version: &new, drive: Some(&writes) }).await;
            }));
        }
    }

    /// Returns the current tree under the new name, if this name was renamed.
    async fn renamed_tree(&self) -> Option<EditableTree> {
        let shared = self.writer.names().writable(&self.published_name());
        let current = self.writer.names().renamed_to(shared.timelines().first()?).await?;
        self.writer.names().open_version(current).ok()
    }

    async fn commit_writes(
        &self,
        publisher: &mut Publisher,
        tree: &EditableTree,
        groups: &[Vec<TreeEdit>],
        source: EditSource<'_>,
    ) -> Result<Receipt> {
        if composed(&tree.name) == self.name {
            Box::pin(self.commit_edits(publisher, tree, groups, journal_wait(&tree.head), source)).await
        } else {
            self.writer.forward_edits(tree, groups, source).await
        }
    }

    /// Caches the new parent directories of `paths`, so that they can be opened offline. A light machine does not
    /// otherwise keep them after sending them.
    async fn cache_directories(self, paths: HashSet<TreePath>) -> Result<()> {
        let view = self.writer.view(&self.name).await?;
        for path in paths {
            view.link(&path).await?;
        }
        Ok(())
    }

    /// Asks the peers to confirm a version made from the journal. Its writes count as unpublished until then.
    async fn confirm_and_count(self, version: Option<Receipt>) {
        if let Some(receipt) = version {
            let wait = journal_wait(&receipt.publication);
            self.writer.confirm(receipt, wait).await;
        }
        self.writer.count_journal(&self.name, &self.state.lock().await.journal, None);
    }

    /// Moves placeholders whose content may still arrive to the end of the journal, and returns the number of entries
    /// before them. Finder and Explorer upload an empty file first, which must not become a version.
    async fn hold_placeholders_back(&self, state: &mut VolumeState) -> Result<usize> {
        let uploads = lock(&self.uploads).clone();
        let mut changed_later = HashSet::<TreePath>::new();
        let (mut due, mut held) = (Vec::new(), Vec::new());
        for entry in state.journal.iter().rev() {
            let paths: Vec<_> = entry.edits.iter().flat_map(TreeEdit::paths).map(|path| composed_path(path)).collect();
            let waits = |path: &TreePath| {
                (entry.at.elapsed() < MAX_AGE || uploads.contains(path))
                    && !(1..=path.len()).any(|end| changed_later.contains(&path[..end]))
            };
            if entry.step == WriteStep::Placeholder && entry.sequence > state.published && paths.iter().all(waits) {
                held.push(entry.clone());
            } else {
                changed_later.extend(paths);
                due.push(entry.clone());
            }
        }
        let count = due.len();
        if held.last().zip(due.first()).is_some_and(|(first, last)| first.sequence < last.sequence) {
            // If a crash leaves both the old and the renumbered record, the same empty file is merely put twice.
            let old = held.iter().map(|entry| (entry.key(), None)).collect();
            for entry in held.iter_mut().rev() {
                state.last += 1;
                entry.sequence = state.last;
            }
            let store = &self.writer.deps.store;
            store.change_records(held.iter().map(|entry| (entry.key(), Some(entry.encode()))).collect()).await?;
            store.change_records(old).await?;
            state.journal = held.into_iter().chain(due).rev().collect();
        }
        Ok(count)
    }

    async fn save_entries_elsewhere(&self, entries: &[&JournalEntry]) -> Result<()> {
        for entries in entries.chunk_by(|a, b| a.wrapped_key == b.wrapped_key) {
            let mut written = WrittenFiles::default();
            for entry in entries {
                written.follow(entry, false);
            }
            self.writer.save_elsewhere(entries[0], &written).await?;
        }
        Ok(())
    }
}
