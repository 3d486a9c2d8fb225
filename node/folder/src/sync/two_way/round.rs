//! One round of a two-way folder: sends what has changed on the disk, and then receives.

use std::{
    collections::{BTreeMap, HashSet},
    io, mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_cluster::copies::replicate::ReplicationOptions;
use p2p_node_content::ingest::{SentCopies, TWO_WAY_DIRECTORY, scratch};
use p2p_node_fs::{
    FsError, Receipt, folder_base,
    tree::TreePath,
    two_way::{TwoWaySnapshot, TwoWayWishes},
};
use p2p_node_util::{io_reason::reason, lock, progress::JobProgress};
use p2p_protocol::{
    dag::DagProfile,
    two_way::{StateKind, StateLayout},
};
use tokio::{sync::watch, time::Instant};

use super::{
    FirstContact, SharedFolder, TwoWayWorker, child_path,
    first_contact::stored_twins,
    plan::{CommitPlan, FolderLosses, LossHandling, has_moved},
    read::{EntryFeed, EntryToRead, ReadEntry, ReadPlace},
    receive::FolderReceiver,
    record::{RecordChange, RecordIntent},
    repository::{self, StoredObjects},
    scan::FolderScan,
    swap::displaced_name,
};
use crate::sync::{
    FolderSyncError, Result,
    changes::ChangedPaths,
    guide::{PATIENCE, PATIENCE_BYTES_PER_SECOND},
    plan::is_unusual,
    round::DELETION_WINDOW,
};

/// How long files are read for one version. It doubles during a long first sync, each part of which outlasts a restart.
pub(super) const MIN_READ_TIME: Duration = Duration::from_secs(20);
const MAX_READ_TIME: Duration = Duration::from_secs(600);

/// The open question that a command answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UserAnswer {
    /// The vanished files go on all machines.
    Delete,
    /// They are fetched again.
    Undo,
    /// The folder goes on without the machines that are away.
    GoOn,
    /// What only replaced patterns leave out is sent.
    Send,
}

/// What a round is to do.
#[derive(Default, Debug)]
pub(super) struct TwoWayOrder {
    pub(super) changed: ChangedPaths,
    /// The files that may have changed although their stamps have not.
    pub(super) closed: HashSet<TreePath>,
    /// Whether programs were still writing when the round was due.
    pub(super) is_hurried: bool,
    /// Whether it ends after its first half.
    pub(super) only_sends: bool,
    pub(super) wishes: TwoWayWishes,
    pub(super) answer: Option<UserAnswer>,
    /// Whether a folder without a record gets one, and whether it may then differ from the name.
    pub(super) may_begin: bool,
    pub(super) has_consent: bool,
    pub(super) progress: watch::Sender<JobProgress>,
}

#[derive(Default, Debug)]
pub(super) struct TwoWayOutcome {
    pub(super) receipt: Option<Receipt>,
    /// Whether the record has seen more than the state, so that nothing was done.
    pub(super) is_ahead: bool,
    /// Whether the time ran out, so that the next round follows at once.
    pub(super) has_more: bool,
    /// Whether a version could not be merged yet.
    pub(super) is_partial: bool,
}

/// What was read of the disk.
#[derive(Default)]
pub(super) struct FoundChanges {
    pub(super) scan: FolderScan,
    /// The entries to read, each with the index of its directory.
    pub(super) changed: Vec<(usize, String)>,
    /// The number of side effects that wait for a connection.
    pub(super) waiting: u64,
    /// Whether they must lose their conflicts.
    pub(super) yields: bool,
    displaced: Vec<(u64, ReadEntry)>,
    /// Whether some files are not read yet. A vanished one may be among them.
    has_more: bool,
    /// Set if all chunks of the files that were read have just been sent.
    sent: Option<SentCopies>,
}

pub(super) struct TwoWayRound<'a> {
    pub(super) worker: &'a mut TwoWayWorker,
    pub(super) folder: &'a SharedFolder,
    pub(super) order: &'a TwoWayOrder,
    pub(super) snapshot: TwoWaySnapshot,
}

impl TwoWayRound<'_> {
    pub(super) async fn run(mut self) -> Result<TwoWayOutcome> {
        let mut outcome = TwoWayOutcome { is_partial: self.snapshot.is_partial, ..TwoWayOutcome::default() };
        if !self.meet_state().await? {
            return Ok(TwoWayOutcome { is_ahead: true, ..outcome });
        }
        let sent = self.send(&mut outcome).await;
        self.worker.unread = lock(&self.folder.0).findings.skipped.clone();
        // A machine that cannot send, for lack of space say, still receives.
        let receives = !self.order.only_sends && self.snapshot.is_published && lock(&self.folder.0).record.is_joined;
        if receives && self.meet_state().await? {
            let old_places = self.choose_new_places().await?;
            let view = self.worker.view.clone();
            let mut receiver = FolderReceiver {
                folder: self.folder,
                layout: self.snapshot.layout.clone(),
                reader: self.snapshot.reader.clone(),
                progress: &self.order.progress,
                failed: &mut self.worker.failed,
                report: &move |left| view.send_modify(|view| view.show_work(left)),
            };
            outcome.has_more |= receiver.run().await?;
            self.leave_old_places(&old_places).await?;
        }
        sent.map(|()| outcome)
    }

    /// Settles the last commit. Returns `false` while the record has seen writes that the state lacks: their files
    /// would look deleted.
    async fn meet_state(&mut self) -> Result<bool> {
        if lock(&self.folder.0).record.intent.is_some() {
            self.snapshot = self.worker.name.snapshot(&self.order.wishes).await?;
        }
        let is_ahead = !self.snapshot.layout.state.seen.covers(&lock(&self.folder.0).record.seen);
        let mut gives_up = self.order.answer == Some(UserAnswer::GoOn);
        // A machine that has lost its data does not know that there are others until it meets one.
        let may_be_lost = !self.snapshot.is_published && self.worker.deps.locate.connected().is_empty();
        if is_ahead && self.snapshot.is_complete && !may_be_lost {
            let has_heard_all = self.worker.name.hear_all().await;
            self.snapshot = self.worker.name.snapshot(&self.order.wishes).await?;
            gives_up |= has_heard_all && self.snapshot.is_complete;
        }
        let TwoWaySnapshot { layout, is_published, .. } = self.snapshot.clone();
        let met = self.folder.with(move |folder| {
            let (record, seen) = (&mut folder.record, &layout.state.seen);
            if let Some(RecordIntent::Commit(needed, _)) = &record.intent {
                let has_happened = seen.covers(needed) && (is_published || record.is_joined);
                record.change(if has_happened { RecordChange::Committed } else { RecordChange::Intent(None) });
            }
            if gives_up && !seen.covers(&record.seen) {
                record.forget_unknown(seen);
                folder.must_scan = true;
            }
            Ok(seen.covers(&record.seen))
        });
        Ok(met.await?)
    }

    async fn send(&mut self, outcome: &mut TwoWayOutcome) -> Result<()> {
        let has_base = self.recall_base().await;
        self.update_patterns().await;
        let mut found = FoundChanges { scan: self.scan().await?, ..FoundChanges::default() };
        if found.scan.is_whole {
            self.worker.withheld = found.scan.withheld_entries();
        }
        let closed = self.order.closed.clone();
        let layout = self.snapshot.layout.clone();
        let compared = self.folder.with(move |folder| {
            found.changed = folder.changed_files(&found.scan, &closed, &layout);
            Ok((found, folder.examine_displaced(0)))
        });
        let (found, displaced) = compared.await?;
        let mut found = self.settle_side_effects(found).await?;
        let mut changed = mem::take(&mut found.changed);
        let waiting = found.waiting;
        {
            let folder = &mut *lock(&self.folder.0);
            folder.findings.unsent =
                (changed.len() + displaced.len() + found.scan.gone_files(&folder.record).count()) as u64;
        }
        tracing::debug!(directories = found.scan.directories.len(), changed = changed.len(), "scanned");
        self.postpone_busy(&found.scan, &mut changed);
        self.recognise_stored(&mut found.scan, &mut changed).await?;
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
        self.folder.with(|folder| folder.flush(HashSet::new())).await?;
        self.worker.save().await?;

        self.resend_lost(&found.scan).await;
        let unsent = self.store(&mut found, changed, displaced).await?;
        tracing::debug!(unsent, "stored the files");
        outcome.has_more = found.has_more;
        outcome.receipt = self.commit(found).await?;
        tracing::debug!(is_news = outcome.receipt.is_some(), "committed");
        let folder = &mut *lock(&self.folder.0);
        folder.findings.unsent = unsent + waiting + self.worker.postponed.len() as u64;
        folder.must_scan &= outcome.has_more;
        Ok(())
    }

    /// Begins a new record at the version that the folder came from, and returns whether there is one.
    async fn recall_base(&self) -> bool {
        if !lock(&self.folder.0).record.is_new() {
            return false;
        }
        let Some(id) = folder_base::identify_async(&self.worker.record.path()).await else { return false };
        let base = self.worker.name.base_of(&id, &self.snapshot).await;
        base.inspect(|base| lock(&self.folder.0).record.begin_at(base, &self.snapshot.layout)).is_some()
    }

    async fn scan(&self) -> Result<FolderScan> {
        let mut changed = self.order.changed.clone();
        let scanned = self.folder.with(move |folder| {
            if folder.must_scan {
                changed = ChangedPaths::everything();
            }
            if changed.is_empty() {
                return Ok(FolderScan::default());
            }
            let mut scan = folder.scan(&changed, !changed.is_everything())?;
            if scan.is_whole && folder.end_idle_patterns(&scan) {
                scan = folder.scan(&changed, false)?;
            }
            // What is missing may have moved to a part that was not listed, or was listed before the move.
            let meanwhile = lock(&folder.filter.inbox.pending).paths.clone();
            let misses =
                scan.gone_files(&folder.record).next().is_some() || !scan.gone_directories(&folder.record).is_empty();
            if misses && !(meanwhile.is_empty() && scan.unlisted.is_empty()) {
                changed.merge(meanwhile);
                scan = folder.scan(&changed, false)?;
            }
            folder.findings.revisit.extend(scan.unlisted.clone());
            Ok(scan)
        });
        Ok(scanned.await?)
    }

    /// Leaves the files that are being written for a later round, for a while.
    fn postpone_busy(&mut self, scan: &FolderScan, changed: &mut Vec<(usize, String)>) {
        if scan.directories.is_empty() {
            return;
        }
        let before = mem::take(&mut self.worker.postponed);
        let now = Instant::now();
        changed.retain(|(index, name)| {
            let scanned = &scan.directories[*index];
            let file = &scanned.files[name];
            if !file.is_busy || !self.order.is_hurried {
                return true;
            }
            let path = child_path(&scanned.path, name);
            let patience = PATIENCE + Duration::from_secs(file.size / PATIENCE_BYTES_PER_SECOND);
            let until = before.get(&path).copied().unwrap_or(now + patience);
            self.worker.postponed.extend((now < until).then_some((path, until)));
            now >= until
        });
    }

    /// Hashes the new files that may equal stored ones. Those that do are not sent.
    async fn recognise_stored(&self, scan: &mut FolderScan, changed: &mut Vec<(usize, String)>) -> Result<()> {
        let twins = stored_twins(&lock(&self.folder.0).record, scan, &self.snapshot.layout, changed);
        let job = |(index, name): &(usize, String)| EntryToRead {
            place: ReadPlace::Scanned(*index),
            name: name.clone(),
            objects: BTreeMap::new(),
        };
        let unproven: Vec<_> = twins
            .keys()
            .filter(|(index, name)| !self.worker.must_store.contains(&child_path(&scan.directories[*index].path, name)))
            .map(job)
            .collect();
        for (job, read) in self.read(scan, unproven, false).await?.0 {
            if let (ReadPlace::Scanned(index), Ok(read)) = (job.place, read)
                && twins[&(index, job.name.clone())].contains(&read.content.id)
            {
                scan.directories[index].files.entry(job.name).and_modify(|file| file.read = Some(read.into()));
            }
        }
        changed.retain(|(index, name)| scan.directories[*index].files[name].read.is_none());
        Ok(())
    }

    /// Stores the `changed` and `displaced` files, small ones first, and returns how many are left for later.
    async fn store(
        &mut self,
        found: &mut FoundChanges,
        mut changed: Vec<(usize, String)>,
        displaced: Vec<u64>,
    ) -> Result<u64> {
        let size = |(index, name): &(usize, String)| found.scan.directories[*index].files[name].size;
        changed.sort_by_cached_key(|file| size(file) >> 24);
        let bytes: u64 = changed.iter().map(size).sum();
        self.order.progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes + bytes));
        let job = |slot| EntryToRead {
            place: ReadPlace::Displaced(slot),
            name: displaced_name(slot),
            objects: BTreeMap::new(),
        };
        let mut jobs: Vec<_> = displaced.into_iter().map(job).collect();
        for (index, name) in changed {
            let objects = self.stored_objects(&found.scan, index, &name).await.unwrap_or_default();
            jobs.push(EntryToRead { place: ReadPlace::Scanned(index), name, objects });
        }
        let mut unsent = jobs.len() as u64;
        if unsent > 0 {
            self.worker.view.send_modify(|view| view.show_work(unsent));
        }
        let reuses_objects = jobs.iter().any(|job| !job.objects.is_empty());
        let (done, sent) = self.read(&found.scan, jobs, true).await?;
        found.sent = sent.filter(|_| !reuses_objects);
        found.has_more = (done.len() as u64) < unsent;
        self.worker.read_time =
            if found.has_more { (2 * self.worker.read_time).min(MAX_READ_TIME) } else { MIN_READ_TIME };
        let findings = &mut lock(&self.folder.0).findings;
        for (EntryToRead { place, name, .. }, read) in done {
            unsent -= u64::from(read.is_ok());
            match (place, read) {
                (ReadPlace::Displaced(slot), Ok(read)) => found.displaced.push((slot, read)),
                (ReadPlace::Displaced(_), Err(why)) => {
                    findings.skip(&[TWO_WAY_DIRECTORY.to_owned()], &name, reason(&why))
                }
                (ReadPlace::Scanned(index), read) => {
                    let scanned = &mut found.scan.directories[index];
                    match read {
                        Ok(read) => drop(scanned.files.entry(name).and_modify(|file| file.read = Some(read.into()))),
                        Err(why) if why.kind() == io::ErrorKind::NotFound => findings.look_again(&scanned.path, &name),
                        Err(why) => findings.skip(&scanned.path, &name, reason(&why)),
                    }
                }
            }
        }
        Ok(unsent)
    }

    /// Returns the objects that the state has of a repository, which need not be read again.
    async fn stored_objects(&self, scan: &FolderScan, index: usize, name: &str) -> Option<StoredObjects> {
        let scanned = Some(&scan.directories[index]).filter(|of| of.files[name].kind == StateKind::Repository)?;
        let id = lock(&self.folder.0).record.directory(scanned.key?).note.id();
        let stored = self.snapshot.layout.state.directories.get(&id)?.named(name).first()?;
        let members = self.snapshot.reader.list(stored.content.node).await.ok()?;
        Some(repository::stored_objects(&self.snapshot.reader, &members).await)
    }

    pub(super) async fn read(
        &self,
        scan: &FolderScan,
        jobs: Vec<EntryToRead>,
        is_stored: bool,
    ) -> Result<(Vec<(EntryToRead, io::Result<ReadEntry>)>, Option<SentCopies>)> {
        if jobs.is_empty() {
            return Ok((Vec::new(), None));
        }
        let ingest = &self.worker.deps.ingest;
        let profile = self.snapshot.reader.key().into_iter().fold(DagProfile::STANDARD, DagProfile::with_key);
        let feed = Arc::new(Mutex::new(EntryFeed {
            disk: lock(&self.folder.0).disk.clone(),
            directories: scan.directories.iter().map(|scanned| (scanned.path.clone(), scanned.identity)).collect(),
            profile: profile.clone(),
            scratch: scratch(ingest.data_dir()),
            is_stored,
            deadline: is_stored.then(|| std::time::Instant::now() + self.worker.read_time),
            view: self.worker.view.clone(),
            waiting: jobs.into(),
            open: None,
            done: Vec::new(),
        }));
        let replication =
            is_stored.then_some(ReplicationOptions { wanted: self.snapshot.replicas, wait: None, local: false });
        let name = &self.worker.record.name;
        let sent = ingest.stage_files(feed.clone(), name, profile, replication, &self.order.progress).await?;
        Ok((mem::take(&mut lock(&feed).done), sent))
    }

    /// Applies the deletion guard, with the limits of a one-way folder.
    fn guard(&mut self, losses: &FolderLosses, found: &FoundChanges) -> LossHandling {
        let worker = &mut *self.worker;
        if found.has_more || found.scan.directories.is_empty() {
            return LossHandling::Wait;
        }
        worker.deleted.retain(|(at, _)| at.elapsed() < DELETION_WINDOW);
        worker.vanished = losses.count();
        let lately = worker.vanished + worker.deleted.iter().map(|(_, files)| files).sum::<u64>();
        let is_suspect = worker.record.deletions_wait || losses.left == 0 || is_unusual(lately, losses.left + lately);
        let handling = match self.order.answer {
            Some(UserAnswer::Undo) => LossHandling::Undo,
            Some(UserAnswer::Delete) => LossHandling::Commit,
            _ if worker.vanished > 0 && is_suspect => LossHandling::Wait,
            _ => LossHandling::Commit,
        };
        worker.record.deletions_wait = handling == LossHandling::Wait;
        handling
    }

    /// Notes the commit in the record, makes it, and notes that.
    async fn commit(&mut self, mut found: FoundChanges) -> Result<Option<Receipt>> {
        let name = self.worker.name.clone();
        let mut commit = name.begin(&self.order.wishes).await?;
        let now = commit.snapshot();
        if now.reader.key() != self.snapshot.reader.key()
            || !now.layout.state.seen.covers(&self.snapshot.layout.state.seen)
        {
            return Err(FsError::Changed(self.worker.record.name.clone()).into());
        }
        let mut losses = FolderLosses::of(&lock(&self.folder.0).record, &found.scan, &now.layout);
        let handling = self.guard(&losses, &found);
        if handling == LossHandling::Wait && !found.has_more && losses.count() > 0 {
            let record = &lock(&self.folder.0).record;
            losses.hold_back_checkouts(record, &mut found.scan);
            // A file that has moved there must wait for its new name.
            losses = FolderLosses::of(record, &found.scan, &now.layout);
        }
        let deleted = if handling == LossHandling::Commit { losses.count() } else { 0 };
        commit.sent = found.sent;
        let mut write = commit.write();
        let planned = self.folder.with(move |folder| {
            let (record, scan) = (&folder.record, &found.scan);
            // At a first contact, an outdated file must become the conflict copy.
            let yields = found.yields || !record.is_joined;
            if yields && !scan.directories.iter().any(|scanned| has_moved(record, scan, scanned)) {
                write.yield_to_base(rand::random());
            }
            let mut plan = CommitPlan::new(record, &now.layout, write, handling);
            plan.add_found(scan);
            found.displaced.iter().for_each(|(slot, read)| plan.add_displaced(*slot, read));
            plan.add_losses(losses);
            plan.changes.extend((!record.is_joined && !found.has_more).then_some(RecordChange::Joined));
            folder.findings.revisit.extend(plan.revisit.clone());
            Ok((plan.write, plan.changes, plan.revisit))
        });
        let (write, changes, revisit) = planned.await?;
        self.worker.must_store = revisit.into_iter().collect();
        let prepared = commit.prepare(write);
        let layout = prepared.layout.clone();
        let has_changes = !changes.is_empty();
        if has_changes {
            self.intend(&layout, changes).await?;
        }
        let receipt = prepared.commit().await?;
        if has_changes {
            lock(&self.folder.0).record.change(RecordChange::Committed);
        }
        match self.order.answer {
            Some(UserAnswer::Delete) => self.worker.deleted.clear(),
            _ => self.worker.deleted.extend((deleted > 0).then(|| (Instant::now(), deleted))),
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
