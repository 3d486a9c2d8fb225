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
use p2p_node_fs::tree::TreePath;
use p2p_node_util::lock;
use p2p_protocol::two_way::{Dot, StateKind};
use tokio::time::{Instant, sleep};

use super::{
    OpenFolder, child_path,
    read::{EntryToRead, ReadEntry, ReadPlace},
    record::TwoWayRecord,
    round::{TwoWayOrder, TwoWayRound},
    scan::{DirectoryOnDisk, FolderScan},
    send::FoundChanges,
    wanted::WantedFile,
};
use crate::sync::{
    FolderSyncError, Result,
    worker::{AwaitedWork, RoundCause},
};

/// What one overtaking round carries in each direction: a few seconds of a slow line.
pub(super) const SMALL_BYTES: u64 = 4 << 20;
const SMALL_FILES: usize = 256;
/// A transfer that ends within this time is not worth a second look at the folder.
const PATIENCE: Duration = Duration::from_secs(2);
/// A transfer runs alone for this many times as long as a look takes, so that a first sync stays linear in its files.
const PAUSE_PER_SEARCH: u32 = 10;

/// What an overtaking round has taken on so far.
#[derive(Default)]
pub(super) struct SmallAllowance {
    files: usize,
    bytes: u64,
}

impl SmallAllowance {
    /// Returns whether one more entry fits. A repository never does, because its size is unknown.
    fn take(&mut self, kind: StateKind, size: u64) -> bool {
        let fits = kind != StateKind::Repository && self.files < SMALL_FILES && size < SMALL_BYTES - self.bytes;
        if fits {
            self.files += 1;
            self.bytes += size;
        }
        fits
    }
}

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

/// The files that a round is sending or receiving.
#[derive(Default, Debug)]
pub(super) struct LongTransfer {
    sending: HashMap<TreePath, ChangeBase>,
    /// A few small files that were found together with large ones, and need not wait for them.
    hurried: HashSet<TreePath>,
    receiving: HashSet<Dot>,
    slots: Range<u64>,
}

impl LongTransfer {
    pub(super) fn upload(record: &TwoWayRecord, scan: &FolderScan, changed: &[(usize, String)]) -> Self {
        let mut transfer = Self::default();
        let mut allowance = SmallAllowance::default();
        let mut are_few = true;
        for (index, name) in changed {
            let scanned = &scan.directories[*index];
            let file = &scanned.files[name];
            if file.size < SMALL_BYTES && are_few {
                are_few = allowance.take(file.kind, file.size);
                transfer.hurried.insert(child_path(&scanned.path, name));
            }
            transfer.sending.insert(child_path(&scanned.path, name), ChangeBase::of(record, scanned, name));
        }
        if !are_few || transfer.hurried.len() == changed.len() {
            transfer.hurried.clear();
        }
        transfer
    }

    pub(super) fn download(steps: &[WantedFile], slots: Range<u64>) -> Self {
        let receiving = steps.iter().filter_map(WantedFile::entry).map(|entry| entry.dot).collect();
        Self { receiving, slots, ..Self::default() }
    }

    /// Leaves the changes in `found` that may pass. Returns whether others are unread, which may be moved files.
    pub(super) fn leave_small_changes(&self, found: &mut FoundChanges) -> bool {
        let FoundChanges { scan, changed, changed_slots, .. } = found;
        let count = changed.len() + mem::take(changed_slots).len();
        let checkouts: HashSet<_> = changed
            .iter()
            .filter(|(_, name)| name == ".git")
            .map(|(index, _)| &scan.directories[*index].path[..])
            .collect();
        changed.sort_by_cached_key(|(index, name)| scan.directories[*index].files[name].size);
        let mut allowance = SmallAllowance::default();
        changed.retain(|(index, name)| {
            let scanned = &scan.directories[*index];
            let path = child_path(&scanned.path, name);
            let is_taken = self.sending.contains_key(&path) && !self.hurried.contains(&path);
            // A work tree goes with its repository.
            let is_checked_out = (0..path.len()).any(|end| checkouts.contains(&path[..end]));
            !is_taken && !is_checked_out && allowance.take(scanned.files[name].kind, scanned.files[name].size)
        });
        changed.sort();
        changed.len() < count || !self.sending.is_empty()
    }

    pub(super) fn lets_pass(&self, step: &WantedFile, allowance: &mut SmallAllowance) -> bool {
        step.entry().is_none_or(|entry| {
            !self.receiving.contains(&entry.dot) && allowance.take(entry.content.kind, entry.content.size)
        })
    }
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
            if self.transfer.sending.get(&path) != Some(&ChangeBase::of(&folder.record, scanned, name)) {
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
            () = sleep(PATIENCE.max(PAUSE_PER_SEARCH * self.search_time)), if may_be_passed => {}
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
                search_time = self.overtake(described.clone(), cause) => pause = Some(PAUSE_PER_SEARCH * search_time?),
                () = transfer.as_mut().then(|()| pending()) => {}
            }
        }
        Ok((transfer.take_output().expect("the loop ends with it"), pause.map(|_| described)))
    }

    /// Runs a small round, and returns its search time.
    fn overtake(&mut self, transfer: Arc<LongTransfer>, cause: RoundCause) -> BoxFuture<'_, Result<Duration>> {
        async move {
            let _upload_rests = self.pace.hold().await;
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
            match outcome {
                Ok(outcome) if outcome.receipt.is_some() => self.worker.schedule.count_version(Instant::now()),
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
