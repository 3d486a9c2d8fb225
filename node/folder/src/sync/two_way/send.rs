//! The sending half of a two-way round: finds the local changes, stores their chunks, and commits them.

use std::{
    collections::HashSet,
    io, mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_content::{
    ingest::{SentCopies, scratch},
    scanner::TWO_WAY_DIRECTORY,
};
use p2p_node_util::{io_reason::reason, lock};
use p2p_node_vfs::{FsError, Receipt, folder_base};
use p2p_protocol::{
    chunker::ChunkerKind,
    dag::DagProfile,
    two_way::{StateKind, StateLayout},
};
use tokio::time::Instant;

use super::{
    FirstContact, OpenFolder, WithheldEntries,
    backlog::SendBacklog,
    child_path,
    dates::TouchedFile,
    disk::DirectoryCursor,
    losses::FolderLosses,
    overtake::{FinishedReads, LongTransfer},
    plan::{CommitPlan, has_moved},
    read::{EntryFeed, EntryToRead, ReadEntry, ReadPlace},
    record::{RecordChange, RecordIntent},
    repository::{self, StoredObjects},
    round::{TwoWayOutcome, TwoWayRound, UserAnswer},
    scan::{FolderScan, ScanScope},
};
use crate::sync::{
    FolderSyncError, Result,
    intake::SMALL_BYTES,
    plan::{GuardFacts, LossHandling},
};

/// How long a round reads files before it commits a version. The time doubles with each version of a long first sync.
/// Every committed part survives a restart.
pub(super) const MIN_READ_TIME: Duration = Duration::from_secs(30);
const MAX_READ_TIME: Duration = Duration::from_secs(600);

/// The local changes that a round has found.
#[derive(Default)]
pub(super) struct FoundChanges {
    pub(super) scan: FolderScan,
    /// The entries to read, each with the index of its directory.
    pub(super) changed: Vec<(usize, String)>,
    /// The files whose content matches the record but whose stamps have changed. They stay here until their times have
    /// been checked.
    pub(super) touched: Vec<TouchedFile>,
    /// The slots of the displaced files that have changed and must be read.
    pub(super) changed_slots: Vec<u64>,
    /// The number of deferred changes, such as side effects that are waiting for a connection.
    pub(super) waiting: u64,
    /// Whether these changes must lose any conflict with concurrent changes.
    pub(super) yields: bool,
    /// The changed files that appear to be half written.
    pub(super) unfinished: HashSet<(usize, String)>,
    /// The changed files that are not read in this round, because they are busy or the intake has deferred or refused
    /// them.
    pub(super) left_unread: Vec<(usize, String)>,
    displaced: Vec<(u64, ReadEntry)>,
    /// Whether some changed files have not been read yet. A file that seems deleted may have been moved to one of them.
    pub(super) has_more: bool,
    /// Whether an unread file may conflict with a stored file, in which case the folder's first sync is not complete
    /// yet.
    pub(super) must_yield_later: bool,
    /// Set if all chunks of the files that were read have just been sent.
    sent: Option<SentCopies>,
}

/// The entries that one `read` call has processed, and the copies made if all their chunks were sent.
pub(super) type ReadResults = (Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>, Option<SentCopies>);

impl TwoWayRound<'_> {
    pub(super) async fn send(&mut self, outcome: &mut TwoWayOutcome) -> Result<()> {
        let has_base = self.recall_base().await;
        let mut found = self.find_changes().await?;
        let were_busy = self.postpone_busy(&mut found);
        if let Some(transfer) = &self.order.overtakes {
            self.admit(&mut found, &were_busy);
            outcome.has_left_small = transfer.leave_small_changes(&mut found);
            // A partial scan must not clear the pending question about deletions.
            found.has_more |= self.worker.record.deletions_wait;
        }
        self.recognise_stored(&mut found.scan, &mut found.changed).await?;
        if lock(&self.folder.0).record.is_new() && !has_base && !self.order.has_consent {
            let counts = FirstContact::of(&found.scan, &self.snapshot.layout);
            if counts.needs_consent() {
                return Err(FolderSyncError::Differs {
                    path: self.worker.record.path(),
                    name: self.worker.record.name.clone(),
                    counts,
                });
            }
        }
        if self.order.overtakes.is_none() {
            self.admit(&mut found, &were_busy);
        }
        self.folder.with(|folder| folder.flush(HashSet::new())).await?;
        self.worker.save().await?;

        // Lost chunks can make a commit fail, so they are normally resent first. A restart does not suggest a loss, so
        // the first background round saves first.
        let is_first = !mem::replace(&mut self.worker.direction.has_tried_to_save, true);
        let saves_first = is_first && self.order.is_background;
        if !saves_first {
            self.resend_lost().await;
        }
        if let Some(finished) = self.store(&mut found).await? {
            self.worker.direction.backlog.mark_incomplete();
            // Other rounds have changed the record since the scan, so refresh the state and scan again.
            let key = self.snapshot.reader.key();
            if !self.catch_up().await? || self.snapshot.reader.key() != key {
                return Err(FsError::Changed(self.worker.record.name.clone()).into());
            }
            found = self.find_changes().await?;
            finished.carry_into(&mut found, &mut lock(&self.folder.0));
            // Postpone busy files only after the finished reads are carried over, or a file that changes continuously
            // would lose every read.
            let were_busy = self.postpone_busy(&mut found);
            self.leave_unread(&mut found, &were_busy);
        }
        let has_looked = !found.scan.directories.is_empty();
        let waiting = found.waiting;
        tracing::debug!(waiting, "stored the files");
        outcome.has_more = found.has_more;
        outcome.receipt = self.commit(found).await?;
        tracing::debug!(is_news = outcome.receipt.is_some(), "committed");
        if saves_first {
            self.resend_lost().await;
        }
        let folder = &mut *lock(&self.folder.0);
        folder.findings.unsent = waiting + self.worker.busy.paths().len() as u64;
        folder.must_scan &= outcome.has_more;
        if has_looked && self.order.overtakes.is_none() {
            lock(&self.worker.intake).succeed(outcome.has_more);
        }
        if outcome.has_more {
            lock(&self.worker.inbox.pending).closed.extend(self.order.closed.iter().cloned());
        }
        Ok(())
    }

    /// Scans the folder, and finds the entries that must be read.
    async fn find_changes(&mut self) -> Result<FoundChanges> {
        self.update_patterns().await?;
        let began = Instant::now();
        let mut found = FoundChanges { scan: self.scan().await?, ..FoundChanges::default() };
        if let Some(batch) = &self.order.batch {
            found.waiting = batch.later_files;
            found.has_more = batch.later_files > 0;
            found.must_yield_later = found.has_more;
        }
        if found.scan.is_whole {
            self.worker.direction.withheld = WithheldEntries::of(&found.scan.withheld);
            self.worker.direction.placeholders =
                found.scan.directories.iter().map(|scanned| scanned.placeholders).sum();
        }
        self.worker.check_for_damage().await;
        let differences = lock(&self.worker.view.borrow().differences).clone();
        let closed = self.order.closed.clone();
        let layout = self.snapshot.layout.clone();
        let is_background = self.order.is_background;
        let is_batch = self.order.batch.is_some();
        let renames = lock(&self.worker.intake).renames.clone();
        let reported = mem::take(&mut *lock(&self.worker.inbox.renames));
        let inbox = self.worker.inbox.clone();
        let compared = self.folder.with(move |folder| {
            folder.track_renames(reported, &renames);
            folder.find_changed_files(&mut found, &closed, &inbox.writers, &layout);
            folder.keep_saved_content(&mut found, &differences, &layout);
            if is_background {
                found.unfinished = folder.unfinished_files(&found, &renames, &inbox.copies);
            }
            found.changed_slots = folder.examine_displaced(0);
            found.yields |= found.changed_slots.iter().any(|slot| folder.has_changed_silently(*slot));
            let gone = found.scan.gone_files(&folder.record).count();
            // Defer deletions in a batch round: without watches, only an ordinary round can tell where a missing entry
            // has moved.
            found.has_more |= is_batch && (gone > 0 || !found.scan.gone_directories(&folder.record).is_empty());
            folder.findings.unsent = (found.changed.len() + found.changed_slots.len() + gone) as u64;
            Ok(found)
        });
        let found = self.find_corrected_dates(compared.await?).await?;
        self.search_time = self.search_time.max(began.elapsed());
        let found = self.settle_side_effects(found).await?;
        // A regular scan covers everything that earlier rounds left unsaved, so it replaces the list of unsaved paths.
        if self.order.overtakes.is_none() && !found.scan.directories.is_empty() {
            let paths =
                found.changed.iter().map(|(index, name)| child_path(&found.scan.directories[*index].path, name));
            lock(&self.worker.save_watch).set_unsaved(paths);
        }
        tracing::debug!(directories = found.scan.directories.len(), changed = found.changed.len(), "scanned");
        Ok(found)
    }

    /// Initialises a new record from the version that the folder came from, and returns whether there is such a
    /// version.
    async fn recall_base(&self) -> bool {
        if !lock(&self.folder.0).record.is_new() {
            return false;
        }
        let Some(id) = folder_base::identify_async(&self.worker.record.path()).await else { return false };
        let base = self.worker.direction.name.base_of(&id, &self.snapshot).await;
        base.inspect(|base| lock(&self.folder.0).record.begin_at(base, &self.snapshot.layout)).is_some()
    }

    async fn scan(&self) -> Result<FolderScan> {
        let mut scope = ScanScope::whole(self.snapshot.layout.clone());
        scope.distrusted.extend(self.order.closed.iter().cloned());
        let changed = self.order.changed.clone();
        let batch = self.order.batch.as_ref().map(|batch| batch.paths.clone());
        let inbox = self.worker.inbox.clone();
        let scanned = self.folder.with(move |folder| {
            if let Some(batch) = batch {
                scope.changed = batch;
            } else if !folder.must_scan {
                scope.changed = changed;
            }
            if scope.changed.is_empty() {
                return Ok(FolderScan::default());
            }
            scope.is_quick = !scope.changed.is_everything();
            let mut scan = folder.scan(&scope)?;
            scope.is_quick = false;
            if scan.is_whole && folder.end_idle_patterns(&scan) {
                scan = folder.scan(&scope)?;
            }
            // A missing entry may have moved to a directory that was not listed, or was listed before the move. If so,
            // scan again.
            let meanwhile = lock(&inbox.pending).paths.clone();
            let misses =
                scan.gone_files(&folder.record).next().is_some() || !scan.gone_directories(&folder.record).is_empty();
            if misses && !(meanwhile.is_empty() && scan.unlisted.is_empty()) {
                scope.changed.merge(meanwhile);
                scan = folder.scan(&scope)?;
            }
            folder.findings.revisit.extend(scan.unlisted.clone());
            Ok(scan)
        });
        Ok(scanned.await?)
    }

    /// Stores the changed files, small ones first, and adds the results to `found`. If other rounds have overtaken the
    /// upload, returns the results instead.
    async fn store(&mut self, found: &mut FoundChanges) -> Result<Option<FinishedReads>> {
        let mut changed = mem::take(&mut found.changed);
        let size = |(index, name): &(usize, String)| found.scan.directories[*index].files[name].size;
        changed.sort_by_cached_key(|file| size(file) / SMALL_BYTES);
        let batch = self.order.batch.as_ref();
        let bytes = changed.iter().map(size).sum::<u64>() + batch.map_or(0, |batch| batch.later_bytes);
        self.order.progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes + bytes));
        let mut jobs: Vec<_> = found.changed_slots.iter().copied().map(EntryToRead::displaced).collect();
        let limit = match batch {
            Some(batch) => batch.paths.paths().count(),
            None => self.worker.deps.batch_limit.among(changed.len()),
        };
        let taken = changed.len().min(limit);
        let job_count = jobs.len() + taken;
        let mut unsent = (jobs.len() + changed.len()) as u64;
        for file in &changed[..taken] {
            let mut job = EntryToRead::scanned(&found.scan, file);
            job.objects = self.stored_objects(&found.scan, file.0, &file.1).await.unwrap_or_default();
            jobs.push(job);
        }
        if unsent > 0 {
            self.worker.view.send_modify(|view| view.show_work(unsent + batch.map_or(0, |batch| batch.later_files)));
        }
        let reuses_objects = jobs.iter().any(|job| !job.objects.is_empty());
        let reading = self.read(&found.scan, jobs, true, self.cuts());
        let describe = |folder: &OpenFolder| LongTransfer::upload(&folder.record, &found.scan, &changed);
        let (read, overtaken) = match found.changed_slots.is_empty() {
            true => self.let_others_pass(reading, describe).await?,
            false => (reading.await, None),
        };
        let (done, sent) = read?;
        let is_cut_short = (done.len() as u64) < unsent;
        if self.order.overtakes.is_none() {
            let read_time = &mut self.worker.direction.read_time;
            let goes_on = is_cut_short || batch.is_some_and(|batch| batch.later_files > 0);
            *read_time = if goes_on { (2 * *read_time).min(MAX_READ_TIME) } else { MIN_READ_TIME };
            if done.len() < job_count {
                // The link is slow, so discard the backlog: a new scan then costs comparatively little, and keeps small
                // files first.
                self.worker.direction.backlog = SendBacklog::default();
            } else if self.order.batch.is_none() && taken > 0 {
                let record = &lock(&self.folder.0).record;
                self.worker.direction.backlog = SendBacklog::new(record, &found.scan, changed.split_off(taken), limit);
            }
        }
        if let Some(transfer) = overtaken {
            return Ok(Some(FinishedReads::new(transfer, &found.scan, done)));
        }
        found.sent = sent.filter(|_| !reuses_objects);
        found.has_more |= is_cut_short;
        found.must_yield_later |= is_cut_short;
        let findings = &mut lock(&self.folder.0).findings;
        for (EntryToRead { place, name, .. }, read) in done {
            unsent -= u64::from(read.is_ok());
            match (place, read) {
                (ReadPlace::Displaced(slot), Ok(read)) => found.displaced.push((slot, *read)),
                (ReadPlace::Displaced(_), Err(why)) => {
                    findings.skip(&[TWO_WAY_DIRECTORY.to_owned()], &name, reason(&why))
                }
                (ReadPlace::Scanned(index), read) => {
                    let scanned = &mut found.scan.directories[index];
                    match read {
                        Ok(read) => drop(scanned.files.entry(name).and_modify(|file| file.read = Some(read))),
                        Err(why) if why.kind() == io::ErrorKind::NotFound => findings.look_again(&scanned.path, &name),
                        Err(why) => findings.skip(&scanned.path, &name, reason(&why)),
                    }
                }
            }
        }
        found.waiting += unsent;
        Ok(None)
    }

    /// Returns the objects of a repository that the state already has, and that need not be read again.
    async fn stored_objects(&self, scan: &FolderScan, index: usize, name: &str) -> Option<StoredObjects> {
        let scanned = Some(&scan.directories[index]).filter(|of| of.files[name].kind == StateKind::Repository)?;
        let id = lock(&self.folder.0).record.directory(scanned.key?).note.id();
        let stored = self.snapshot.layout.state.directories.get(&id)?.named(name).into_iter().next()?;
        let members = self.snapshot.reader.list(stored.content.node).await.ok()?;
        Some(repository::stored_objects(&self.snapshot.reader, &members).await)
    }

    pub(super) fn cuts(&self) -> ChunkerKind {
        ChunkerKind::for_versions(self.snapshot.reader.key().is_some())
    }

    pub(super) fn read(
        &self,
        scan: &FolderScan,
        jobs: Vec<EntryToRead>,
        is_stored: bool,
        cuts: ChunkerKind,
    ) -> BoxFuture<'static, Result<ReadResults>> {
        if jobs.is_empty() {
            return std::future::ready(Ok((Vec::new(), None))).boxed();
        }
        let ingest = self.worker.deps.ingest.clone();
        let profile = match self.snapshot.reader.key() {
            Some(key) => DagProfile::STANDARD.with_key(key),
            None => DagProfile::STANDARD,
        };
        let feed = Arc::new(Mutex::new(EntryFeed {
            disk: lock(&self.folder.0).disk.clone(),
            directories: scan.directories.iter().map(|scanned| (scanned.path.clone(), scanned.identity)).collect(),
            inbox: self.worker.inbox.clone(),
            cursor: DirectoryCursor::default(),
            profile: profile.clone(),
            scratch: scratch(ingest.data_dir()),
            is_stored,
            deadline: is_stored.then(|| std::time::Instant::now() + self.worker.direction.read_time),
            view: self.worker.view.clone(),
            waiting: jobs.into(),
            open: None,
            done: Vec::new(),
        }));
        let replication = is_stored.then(|| self.order.wishes.wait.replication(self.snapshot.replicas));
        let name = self.worker.record.name.clone();
        let pace = self.pace.clone();
        let progress = self.order.progress.clone();
        async move {
            let sent = ingest.stage_files(feed.clone(), &name, (profile, cuts), replication, pace, &progress).await?;
            Ok((mem::take(&mut lock(&feed).done), sent))
        }
        .boxed()
    }

    fn guard(&mut self, losses: &FolderLosses, found: &FoundChanges) -> LossHandling {
        let worker = &mut *self.worker;
        if found.has_more || found.scan.directories.is_empty() {
            return LossHandling::Wait;
        }
        worker.vanished = losses.files.describe();
        let handling = losses.files.handling(GuardFacts {
            left: losses.left,
            deleted_lately: worker.record.deleted.count(worker.deps.fs.running_seconds()),
            is_asking: worker.record.deletions_wait,
            answer: match self.order.answer {
                Some(UserAnswer::Undo) => Some(LossHandling::Undo),
                Some(UserAnswer::Delete) => Some(LossHandling::Commit),
                _ => None,
            },
        });
        worker.record.deletions_wait = handling == LossHandling::Wait;
        worker.record.may_be_partial &= worker.record.deletions_wait;
        handling
    }

    /// Commits the changes: writes an intent to the record, publishes the version, and then marks the intent as
    /// committed.
    async fn commit(&mut self, mut found: FoundChanges) -> Result<Option<Receipt>> {
        let name = self.worker.direction.name.clone();
        let mut commit = name.begin(&self.order.wishes).await?;
        let now = commit.snapshot();
        if now.reader.key() != self.snapshot.reader.key()
            || !now.layout.state.seen.covers(&self.snapshot.layout.state.seen)
        {
            return Err(FsError::Changed(self.worker.record.name.clone()).into());
        }
        let layout = now.layout.clone();
        let renames = lock(&self.worker.intake).renames.clone();
        let is_complete = !found.has_more && !self.worker.record.may_be_partial;
        let counted = self.folder.with(move |folder| {
            let renamed = folder.follow_renames(&mut found, &renames, &layout);
            Ok((FolderLosses::of(&folder.record, &found.scan, &layout, is_complete), found, renamed))
        });
        let (mut losses, mut found, renamed) = counted.await?;
        if losses.count() > 0 {
            self.worker.direction.backlog.mark_incomplete();
        }
        let handling = self.guard(&losses, &found);
        if handling == LossHandling::Wait && !found.has_more && losses.count() > 0 {
            let record = &lock(&self.folder.0).record;
            losses.hold_back_checkouts(record, &mut found.scan);
            // Compute the losses again: the deletion of a file that has moved into a held-back work tree must wait
            // until its new name is sent.
            losses = FolderLosses::of(record, &found.scan, &now.layout, is_complete);
        }
        let deleted = if handling == LossHandling::Commit { losses.count() } else { 0 };
        commit.sent = found.sent;
        let mut saved = found.scan.read_paths();
        saved.retain(|path| !renamed.contains(path));
        let mut write = commit.write();
        let planned = self.folder.with(move |folder| {
            let (record, scan) = (&folder.record, &found.scan);
            // In a folder's first sync, an outdated local file must become the conflict copy.
            let yields = found.yields || !record.is_joined;
            if yields && !scan.directories.iter().any(|scanned| has_moved(record, scan, scanned)) {
                write.yield_to_base(rand::random());
            }
            let mut plan = CommitPlan::new(record, &now.layout, write, losses, handling);
            plan.keeps_metadata = folder.disk.abilities.keeps_modes && folder.disk.abilities.keeps_times;
            plan.add_found(scan);
            found.displaced.iter().for_each(|(slot, read)| plan.add_displaced(*slot, read));
            plan.add_losses();
            plan.changes.extend((!record.is_joined && !found.must_yield_later).then_some(RecordChange::Joined));
            folder.findings.revisit.extend(plan.revisit.clone());
            Ok((plan.write, plan.changes, plan.revisit))
        });
        let (write, changes, revisit) = planned.await?;
        self.worker.direction.must_store = revisit.into_iter().collect();
        let prepared = commit.prepare(write);
        let layout = prepared.layout.clone();
        let has_changes = !changes.is_empty();
        if has_changes {
            self.intend(&layout, changes).await?;
        }
        let receipt = prepared.commit().await?;
        lock(&self.worker.save_watch).note_saved(&saved);
        if has_changes {
            let noted = self.folder.with(|folder| {
                folder.record.change(RecordChange::Committed);
                Ok(())
            });
            noted.await?;
        }
        match self.order.answer {
            Some(UserAnswer::Delete) => self.worker.record.deleted.confirm(),
            _ => self.worker.record.deleted.add(deleted, self.worker.deps.fs.running_seconds()),
        }
        self.snapshot.layout = layout;
        self.snapshot.is_published = true;
        Ok(receipt)
    }

    async fn intend(&self, layout: &StateLayout, changes: Vec<RecordChange>) -> io::Result<()> {
        let seen = layout.state.seen.beyond(&lock(&self.folder.0).record.seen);
        let noted = self.folder.with(move |folder| {
            folder.record.change(RecordChange::Intent(Some(RecordIntent::Commit(seen, changes))));
            folder.flush(HashSet::new())
        });
        noted.await
    }
}
