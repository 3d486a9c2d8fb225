//! Syncs small changes of a two-way folder while a long transfer is running, so that the transfer does not delay them.
//!
//! A transfer only reads files or fills staging slots, so other rounds can run at the same time. They handle the small
//! changes that are not part of the transfer. The round that was overtaken then examines the folder again, and uses
//! those of its transferred files that are still valid.

use std::{
    collections::{HashMap, HashSet},
    future::pending,
    io, mem,
    ops::Range,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, maybe_done},
};
use p2p_node_util::lock;
use p2p_node_vfs::tree::TreePath;
use p2p_protocol::two_way::{Dot, StateKind};
use tokio::time::{Instant, sleep};

use super::{
    OpenFolder,
    admission::SmallEntries,
    child_path,
    read::{EntryToRead, ReadEntry, ReadPlace},
    record::TwoWayRecord,
    round::{TwoWayOrder, TwoWayRound},
    scan::{DirectoryOnDisk, FolderScan, ScannedFile},
    send::FoundChanges,
    wanted::WantedFile,
};
use crate::sync::{
    FolderSyncError, Result,
    intake::{SMALL_FILES, SmallAllowance, head_start, pause_after},
    worker::{AwaitedWork, RoundCause},
};

/// The base of a local change: the dots that it replaces, and the identity of its directory.
#[derive(PartialEq, Eq, Debug)]
struct ChangeBase {
    identity: Option<u64>,
    dots: Option<Vec<(Dot, Dot)>>,
}

impl ChangeBase {
    fn of(record: &TwoWayRecord, scanned: &DirectoryOnDisk, name: &str) -> Self {
        let note = scanned.key.and_then(|key| record.file(key, name));
        Self { identity: scanned.identity, dots: note.map(|note| note.dots.clone()) }
    }
}

#[derive(Debug)]
struct SentFile {
    base: ChangeBase,
    stamp: Option<u64>,
}

/// The files that a round is sending or receiving.
#[derive(Default, Debug)]
pub(super) struct LongTransfer {
    sending: HashMap<TreePath, SentFile>,
    /// The smallest files in `sending`. They are sent by a separate round instead of waiting for the large files.
    hurried: HashSet<TreePath>,
    receiving: HashSet<Dot>,
    slots: Range<u64>,
}

impl LongTransfer {
    pub(super) fn upload(record: &TwoWayRecord, scan: &FolderScan, changed: &[(usize, String)]) -> Self {
        let mut transfer = Self::default();
        for (index, name) in changed {
            let scanned = &scan.directories[*index];
            let sent = SentFile { base: ChangeBase::of(record, scanned, name), stamp: scanned.files[name].stamp };
            transfer.sending.insert(child_path(&scanned.path, name), sent);
        }
        let mut smallest = changed.to_vec();
        keep_smallest(scan, &mut smallest, |_, _| true);
        // If all files are small, or very many are, a separate round for some of them gains nothing.
        if smallest.len() < changed.len().min(SMALL_FILES) {
            transfer
                .hurried
                .extend(smallest.iter().map(|(index, name)| child_path(&scan.directories[*index].path, name)));
        }
        transfer
    }

    pub(super) fn download(steps: &[WantedFile], slots: Range<u64>) -> Self {
        let receiving = steps.iter().filter_map(WantedFile::entry).map(|entry| entry.dot).collect();
        Self { receiving, slots, ..Self::default() }
    }

    /// Keeps only those changes in `found` that may overtake this transfer. Returns whether another small round would
    /// find more.
    pub(super) fn leave_small_changes(&self, found: &mut FoundChanges) -> bool {
        let count = found.changed.len() + mem::take(&mut found.changed_slots).len();
        let is_free = |path: &TreePath, file: &ScannedFile| {
            let is_as_sent = |sent: &SentFile| sent.stamp == file.stamp && sent.stamp.is_some();
            self.hurried.contains(path) || !self.sending.get(path).is_some_and(is_as_sent)
        };
        let allowance = keep_smallest(&found.scan, &mut found.changed, is_free);
        // Defer deletions: a file that seems deleted may have been moved to one of the paths that were not read.
        found.has_more |= found.changed.len() < count || !self.sending.is_empty();
        allowance.is_used_up
    }

    pub(super) fn lets_pass(&self, step: &WantedFile, allowance: &mut SmallAllowance) -> bool {
        step.entry().is_none_or(|entry| {
            let has_known_size = entry.content.kind != StateKind::Repository;
            has_known_size && !self.receiving.contains(&entry.dot) && allowance.take(entry.content.size)
        })
    }
}

/// Keeps only the smallest of the `changed` files for which `is_free` holds, as many as fit into one small round's
/// budget. Returns that budget.
fn keep_smallest(
    scan: &FolderScan,
    changed: &mut Vec<(usize, String)>,
    is_free: impl Fn(&TreePath, &ScannedFile) -> bool,
) -> SmallAllowance {
    let small = SmallEntries::among(scan, changed);
    changed.sort_by_cached_key(|(index, name)| scan.directories[*index].files[name].size);
    let mut allowance = SmallAllowance::default();
    changed.retain(|(index, name)| {
        let scanned = &scan.directories[*index];
        let file = &scanned.files[name];
        small.has(scanned, name) && is_free(&child_path(&scanned.path, name), file) && allowance.take(file.size)
    });
    changed.sort();
    allowance
}

/// The files that an upload has read and stored while other rounds overtook it.
pub(super) struct FinishedReads {
    transfer: Arc<LongTransfer>,
    reads: HashMap<TreePath, Box<ReadEntry>>,
}

impl FinishedReads {
    pub(super) fn new(
        transfer: Arc<LongTransfer>,
        scan: &FolderScan,
        done: Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>,
    ) -> Self {
        let mut reads = HashMap::new();
        for (job, read) in done {
            if let (ReadPlace::Scanned(index), Ok(read)) = (job.place, read) {
                reads.insert(child_path(&scan.directories[index].path, &job.name), read);
            }
        }
        Self { transfer, reads }
    }

    /// Attaches the uploaded content to the matching changes of a new scan. Skips a change whose base has changed,
    /// because it would now replace something that its author never saw.
    pub(super) fn carry_into(mut self, found: &mut FoundChanges, folder: &mut OpenFolder) {
        found.changed.retain(|(index, name)| {
            let scanned = &mut found.scan.directories[*index];
            let path = child_path(&scanned.path, name);
            if self.transfer.sending.get(&path).map(|sent| &sent.base)
                != Some(&ChangeBase::of(&folder.record, scanned, name))
            {
                return true;
            }
            let (Some(file), Some(read)) = (scanned.files.get_mut(name), self.reads.remove(&path)) else { return true };
            if file.stamp != read.stamp {
                folder.findings.revisit.extend([path]);
            }
            file.read = Some(read);
            false
        });
    }
}

impl TwoWayRound<'_> {
    /// Waits for a `transfer`, and runs rounds for small changes in the meantime. If any ran, also returns the
    /// description of the transfer that `describe` gave before them, and the caller must then call
    /// [`catch_up`](Self::catch_up).
    pub(super) async fn let_others_pass<T>(
        &mut self,
        mut transfer: BoxFuture<'static, T>,
        describe: impl FnOnce(&OpenFolder) -> LongTransfer,
    ) -> Result<(T, Option<Arc<LongTransfer>>)> {
        // No round may overtake one that carries a user's answer, because the answer applies to the folder as that
        // round found it.
        let is_plain = self.order.overtakes.is_none() && self.order.answer.is_none() && !self.order.only_sends;
        let may_be_passed = is_plain && self.snapshot.is_published && lock(&self.folder.0).record.is_joined;
        tokio::select! {
            biased;
            result = &mut transfer => return Ok((result, None)),
            () = sleep(head_start(self.search_time)), if may_be_passed => {}
        }
        let described = Arc::new(describe(&lock(&self.folder.0)));
        if !described.hurried.is_empty() {
            self.worker.inbox.report(described.hurried.iter().cloned());
        }
        let mut transfer = pin!(maybe_done(transfer));
        let mut pause = None;
        loop {
            let news = async {
                sleep(pause.unwrap_or_default()).await;
                self.worker.wait_for(AwaitedWork::NewChanges).await
            };
            let cause = tokio::select! {
                biased;
                () = &mut transfer => break,
                cause = news => cause,
            };
            // Keep polling the transfer: the small round is never cancelled, and may need semaphore permits that the
            // transfer holds.
            tokio::select! {
                biased;
                search_time = self.overtake(described.clone(), cause) => pause = Some(pause_after(search_time?)),
                () = transfer.as_mut().then(|()| pending()) => {}
            }
        }
        Ok((transfer.take_output().expect("the loop ends with it"), pause.map(|_| described)))
    }

    /// Runs a round for small changes, and returns the time that it spent searching for changes.
    fn overtake(&mut self, transfer: Arc<LongTransfer>, cause: RoundCause) -> BoxFuture<'_, Result<Duration>> {
        async move {
            let _upload_rests = self.pace.hold().await;
            self.worker.direction.backlog.mark_incomplete();
            let mut order = match cause {
                RoundCause::Changes => self.worker.take_new_changes().into(),
                RoundCause::Version => TwoWayOrder::background(),
            };
            order.wishes.encrypts = self.order.wishes.encrypts;
            // The next regular round handles everything that this round skips, and reports any failures.
            self.worker.revisit.merge(order.changed.clone());
            lock(&self.worker.inbox.pending).closed.extend(order.closed.iter().cloned());
            let Ok(snapshot) = self.worker.direction.name.snapshot(&order.wishes).await else {
                return Ok(Duration::ZERO);
            };
            lock(&self.folder.0).busy_slots = transfer.slots.clone();
            order.overtakes = Some(transfer);
            let unread = self.worker.direction.unread.clone();
            let skipped = lock(&self.folder.0).findings.skipped.clone();
            let last_step = lock(&self.worker.save_watch).last_step();
            let mut round = TwoWayRound::new(self.worker, self.folder, &order, snapshot);
            let outcome = round.run().await;
            let search_time = round.search_time;
            // Restore the time of the last progress, so that small saves do not hide a transfer that hangs.
            lock(&self.worker.save_watch).set_last_step(last_step);
            self.worker.direction.unread = unread;
            lock(&self.folder.0).findings.skipped = skipped;
            lock(&self.folder.0).busy_slots = 0..0;
            self.worker.report_busy();
            if outcome.as_ref().is_ok_and(|outcome| outcome.has_left_small) {
                lock(&self.worker.inbox.pending).paths.merge(order.changed);
                self.worker.inbox.report([]);
            }
            match outcome {
                Ok(outcome) if outcome.receipt.is_some() => {
                    self.worker.schedule.count_version(Instant::now());
                    // Request another round, because the contents of a moved directory are listed only in the round
                    // after the move.
                    let unlisted = mem::take(&mut lock(&self.folder.0).findings.revisit);
                    if !unlisted.is_empty() {
                        self.worker.inbox.report(unlisted.paths().cloned());
                    }
                }
                Ok(_) => {}
                // After a disk error the record must be reloaded, so the outer round fails too.
                Err(why @ FolderSyncError::Disk(_)) => return Err(why),
                Err(error) => tracing::debug!(%error, "small changes cannot pass a transfer"),
            }
            Ok(search_time)
        }
        .boxed()
    }

    /// Updates the round's snapshot to the newest merged state. Returns `false` if the folder's record is ahead of that
    /// state.
    pub(super) async fn catch_up(&mut self) -> Result<bool> {
        self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        self.meet_state().await
    }
}
