//! One round of a two-way folder: sends what has changed on the disk, and then receives.

use std::{collections::HashSet, sync::Arc, time::Duration};

use p2p_node_cluster::copies::replicate::UploadPace;
use p2p_node_content::scanner::HoldCause;
use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::{
    CopyWait, Receipt,
    tree::TreePath,
    two_way::{TwoWaySnapshot, TwoWayWishes},
};
use tokio::sync::watch;

use super::{
    SharedFolder, TwoWayWorker,
    backlog::{BacklogBatch, SendBacklog},
    overtake::LongTransfer,
    record::{RecordChange, RecordIntent},
};
use crate::sync::{Result, changes::ChangedPaths, worker::DueChanges};

/// The open question that a command answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UserAnswer {
    /// The vanished files go on all machines.
    Delete,
    /// They are fetched again.
    Undo,
    /// The folder goes on without the machines that are away.
    GoOn,
    /// What only held patterns leave out is sent: those that are asked about with this cause.
    Send(HoldCause),
}

/// What a round is to do.
#[derive(Default, Debug)]
pub(super) struct TwoWayOrder {
    pub(super) changed: ChangedPaths,
    /// If set, it looks only at this, and leaves `changed` to a later round.
    pub(super) batch: Option<BacklogBatch>,
    /// The files that may have changed although their stamps have not.
    pub(super) closed: HashSet<TreePath>,
    /// Whether programs were still writing when the round was due.
    pub(super) is_hurried: bool,
    /// Whether no command waits for it. A command takes each file as it is.
    pub(super) is_background: bool,
    /// Whether it ends after its first half.
    pub(super) only_sends: bool,
    pub(super) wishes: TwoWayWishes,
    pub(super) answer: Option<UserAnswer>,
    /// Whether a folder without a record gets one, and whether it may then differ from the name.
    pub(super) may_begin: bool,
    pub(super) has_consent: bool,
    pub(super) progress: watch::Sender<JobProgress>,
    /// The transfer of another round that it passes, with small changes only.
    pub(super) overtakes: Option<Arc<LongTransfer>>,
}

impl TwoWayOrder {
    /// Returns the order of a round that no command waits for.
    pub(super) fn background() -> Self {
        let wishes = TwoWayWishes { wait: CopyWait::BACKGROUND, ..TwoWayWishes::default() };
        Self { wishes, is_background: true, ..Self::default() }
    }
}

impl From<DueChanges> for TwoWayOrder {
    fn from(due: DueChanges) -> Self {
        Self { changed: due.paths, closed: due.closed, is_hurried: due.is_hurried, ..Self::background() }
    }
}

#[derive(Default, Debug)]
pub(super) struct TwoWayOutcome {
    pub(super) receipt: Option<Receipt>,
    /// Whether the record has seen more than the state, so that nothing was done.
    pub(super) is_ahead: bool,
    /// Whether that is because the name was begun anew.
    pub(super) is_unrelated: bool,
    /// Whether it has left files to the next round, which follows at once.
    pub(super) has_more: bool,
    /// Whether it is a small round that has left files to another.
    pub(super) has_left_small: bool,
    /// Whether it has applied another machine's writes.
    pub(super) has_received: bool,
    /// Whether a version could not be merged yet.
    pub(super) is_partial: bool,
}

pub(super) struct TwoWayRound<'a> {
    pub(super) worker: &'a mut TwoWayWorker,
    pub(super) folder: &'a SharedFolder,
    pub(super) order: &'a TwoWayOrder,
    pub(super) snapshot: TwoWaySnapshot,
    pub(super) pace: Arc<UploadPace>,
    /// The longest that it has taken to find what to send or to receive.
    pub(super) search_time: Duration,
}

impl<'a> TwoWayRound<'a> {
    pub(super) fn new(
        worker: &'a mut TwoWayWorker,
        folder: &'a SharedFolder,
        order: &'a TwoWayOrder,
        snapshot: TwoWaySnapshot,
    ) -> Self {
        Self { worker, folder, order, snapshot, pace: Arc::default(), search_time: Duration::ZERO }
    }

    pub(super) async fn run(&mut self) -> Result<TwoWayOutcome> {
        let mut outcome = TwoWayOutcome { is_partial: self.snapshot.is_partial, ..TwoWayOutcome::default() };
        if !self.meet_state().await? {
            return Ok(TwoWayOutcome {
                is_ahead: true,
                is_unrelated: self.is_unrelated() && !outcome.is_partial,
                ..outcome
            });
        }
        let mut sent = self.send(&mut outcome).await;
        if sent.is_err() {
            self.worker.direction.backlog = SendBacklog::default();
        }
        if let Err(why) = &sent
            && self.order.overtakes.is_none()
            && self.worker.retries_with_fewer(why).await
        {
            outcome.has_more = true;
            sent = Ok(());
        }
        self.worker.direction.unread = lock(&self.folder.0).findings.skipped.clone();
        // A machine that cannot send, for lack of space say, still receives.
        let receives = !self.order.only_sends && self.snapshot.is_published && lock(&self.folder.0).record.is_joined;
        if receives && self.meet_state().await? {
            let seen = lock(&self.folder.0).record.seen.clone();
            let old_places = self.choose_new_places().await?;
            let has_more = self.receive().await?;
            outcome.has_received = lock(&self.folder.0).record.seen != seen;
            outcome.has_more |= has_more;
            outcome.has_left_small |= has_more;
            self.leave_old_places(&old_places).await?;
        }
        sent.map(|()| outcome)
    }

    /// Returns whether the name has none of the writes that the folder has seen. Its files may then be meant for
    /// other eyes.
    fn is_unrelated(&self) -> bool {
        let must_ask = !self.order.has_consent && self.snapshot.is_published;
        must_ask && self.snapshot.layout.state.seen.is_unrelated_to(&lock(&self.folder.0).record.seen)
    }

    /// Settles the last commit. Returns `false` while the record has seen writes that the state lacks: their files
    /// would look deleted.
    pub(super) async fn meet_state(&mut self) -> Result<bool> {
        if lock(&self.folder.0).record.intent.is_some() {
            self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        }
        let is_ahead = !self.snapshot.layout.state.seen.covers(&lock(&self.folder.0).record.seen);
        let mut gives_up = self.order.answer == Some(UserAnswer::GoOn);
        // A machine that has lost its data does not know that there are others until it meets one.
        let may_be_lost = !self.snapshot.is_published && self.worker.deps.locate.connected().is_empty();
        // That no machine here has a stranger's name does not show that its versions are lost.
        let may_be_foreign = !self.snapshot.is_published && self.worker.record.is_stranger;
        if is_ahead && self.snapshot.is_complete && !may_be_lost && !may_be_foreign {
            let has_heard_all = self.worker.direction.name.hear_all().await;
            self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
            gives_up |= has_heard_all && self.snapshot.is_complete && !self.is_unrelated();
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
}
