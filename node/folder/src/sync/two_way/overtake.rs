//! Small changes overtake large ones.
//!
//! A transfer only reads files or fills slots, so other rounds can run meanwhile. They take small changes that it does
//! not have. The round that was overtaken then looks at the folder again, and uses those of its files that still fit.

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

/// What a change on the disk replaces, and in which directory.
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
    /// The smallest of those, which need not wait for the others: a note among photos.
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
        // Of many equally small files, none deserves a round of its own.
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

    /// Leaves the changes in `found` that may pass, and returns whether another small round would find more.
    pub(super) fn leave_small_changes(&self, found: &mut FoundChanges) -> bool {
        let count = found.changed.len() + mem::take(&mut found.changed_slots).len();
        let is_free = |path: &TreePath, file: &ScannedFile| {
            let is_as_sent = |sent: &SentFile| sent.stamp == file.stamp && sent.stamp.is_some();
            self.hurried.contains(path) || !self.sending.get(path).is_some_and(is_as_sent)
        };
        let allowance = keep_smallest(&found.scan, &mut found.changed, is_free);
        // The files that are not read may be ones that have moved.
        found.has_more |= found.changed.len() < count || !self.sending.is_empty();
        allowance.is_used_up()
    }

    pub(super) fn lets_pass(&self, step: &WantedFile, allowance: &mut SmallAllowance) -> bool {
        step.entry().is_none_or(|entry| {
            let has_known_size = entry.content.kind != StateKind::Repository;
            has_known_size && !self.receiving.contains(&entry.dot) && allowance.take(entry.content.size)
        })
    }
}

/// Leaves the smallest of the `changed` files that are free, as far as they fit into the allowance that it returns.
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

/// The stored files of an upload that was overtaken.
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

    /// Gives the changes of a new scan their content, unless they now replace something that its author never saw.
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
    /// Waits for a `transfer`, and runs small rounds meanwhile. If there were any, it also returns what `describe` has
    /// said before them, and the caller must [`catch_up`](Self::catch_up).
    pub(super) async fn let_others_pass<T>(
        &mut self,
        mut transfer: BoxFuture<'static, T>,
        describe: impl FnOnce(&OpenFolder) -> LongTransfer,
    ) -> Result<(T, Option<Arc<LongTransfer>>)> {
        // A user's answer is about the folder as this round has found it.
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
            // The small round is never cancelled, and may need permits that the transfer holds.
            tokio::select! {
                biased;
                search_time = self.overtake(described.clone(), cause) => pause = Some(pause_after(search_time?)),
                () = transfer.as_mut().then(|()| pending()) => {}
            }
        }
        Ok((transfer.take_output().expect("the loop ends with it"), pause.map(|_| described)))
    }

    /// Runs a small round, and returns its search time.
    fn overtake(&mut self, transfer: Arc<LongTransfer>, cause: RoundCause) -> BoxFuture<'_, Result<Duration>> {
        async move {
            let _upload_rests = self.pace.hold().await;
            self.worker.direction.backlog.mark_incomplete();
            let mut order = match cause {
                RoundCause::Changes => self.worker.take_new_changes().into(),
                RoundCause::Version => TwoWayOrder::background(),
            };
            order.wishes.encrypts = self.order.wishes.encrypts;
            // A whole round sees to all that this one leaves out, and reports its failures.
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
            // Small saves must not hide that the transfer hangs.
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
                    // A directory that has moved is listed only by the round after the move.
                    let unlisted = mem::take(&mut lock(&self.folder.0).findings.revisit);
                    if !unlisted.is_empty() {
                        self.worker.inbox.report(unlisted.paths().cloned());
                    }
                }
                Ok(_) => {}
                // The record must be read again.
                Err(why @ FolderSyncError::Disk(_)) => return Err(why),
                Err(error) => tracing::debug!(%error, "small changes cannot pass a transfer"),
            }
            Ok(search_time)
        }
        .boxed()
    }

    /// Takes the newest state. Returns `false` if the record is ahead of it.
    pub(super) async fn catch_up(&mut self) -> Result<bool> {
        self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        self.meet_state().await
    }
}
