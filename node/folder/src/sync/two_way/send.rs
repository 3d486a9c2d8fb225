//! The sending half of a two-way round: finds the local changes, stores their chunks, and commits them.

pub(crate) mod resend;

use std::{collections::HashSet, io, mem, time::Duration};

use p2p_node_content::scanner::TWO_WAY_DIRECTORY;
use p2p_node_util::{io_reason::reason, lock};
use p2p_node_vfs::FsError;
use p2p_protocol::two_way::StateKind;

use super::{
    backlog::SendBacklog,
    context::{MIN_READ_TIME, TwoWayRound},
    disk::repository::{self, StoredObjects},
    folder::OpenFolder,
    listing::FolderScan,
    overtake::transfer::{FinishedReads, LongTransfer},
    read::{EntryToRead, ReadPlace},
    round::TwoWayOutcome,
    scan::found::FoundChanges,
    select::first_contact::FirstContact,
};
use crate::sync::{FolderSyncError, Result, intake::SMALL_BYTES};

const MAX_READ_TIME: Duration = Duration::from_secs(600);

impl TwoWayRound<'_> {
    pub(crate) async fn send(&mut self, outcome: &mut TwoWayOutcome) -> Result<()> {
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
}
