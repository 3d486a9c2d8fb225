//! Runs one round of two-way sync: sends the local changes, and then receives the remote changes.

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

/// The user's answer to the question that the folder's status shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UserAnswer {
    /// The files that are missing from the disk are deleted on all machines.
    Delete,
    /// The files that are missing from the disk are fetched again.
    Undo,
    /// The folder continues to sync without waiting for the machines that are offline.
    GoOn,
    /// The entries that are excluded only by held patterns are sent. This covers those that the question with this
    /// cause is about.
    Send(HoldCause),
}

/// The parameters of a two-way sync round.
#[derive(Default, Debug)]
pub(super) struct TwoWayOrder {
    pub(super) changed: ChangedPaths,
    /// If set, the round examines only this batch, and leaves `changed` to a later round.
    pub(super) batch: Option<BacklogBatch>,
    /// The files that may have changed although their stamps have not.
    pub(super) closed: HashSet<TreePath>,
    /// Whether programs were still writing files when the round became due.
    pub(super) is_hurried: bool,
    /// Whether the round runs without a command waiting for it. A command's round saves each file in its current state.
    pub(super) is_background: bool,
    /// Whether the round only sends, and does not receive.
    pub(super) only_sends: bool,
    pub(super) wishes: TwoWayWishes,
    pub(super) answer: Option<UserAnswer>,
    /// Whether a record is created for a folder that has none. `has_consent` says whether that folder may then differ
    /// from the stored name.
    pub(super) may_begin: bool,
    pub(super) has_consent: bool,
    pub(super) progress: watch::Sender<JobProgress>,
    /// The long transfer of another round that this round overtakes. If set, this round handles only small changes.
    pub(super) overtakes: Option<Arc<LongTransfer>>,
}

impl TwoWayOrder {
    /// Returns the parameters of a round that no command waits for.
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
    /// Whether the record includes writes that the merged state lacks, in which case the round did nothing.
    pub(super) is_ahead: bool,
    /// Whether the record is ahead because the name was recreated with unrelated content.
    pub(super) is_unrelated: bool,
    /// Whether the round deferred files to the next round, which follows immediately.
    pub(super) has_more: bool,
    /// Whether this was a round for small files that left some for another such round.
    pub(super) has_left_small: bool,
    /// Whether the round applied writes from another machine.
    pub(super) has_received: bool,
    /// Whether some version could not be merged yet.
    pub(super) is_partial: bool,
}

pub(super) struct TwoWayRound<'a> {
    pub(super) worker: &'a mut TwoWayWorker,
    pub(super) folder: &'a SharedFolder,
    pub(super) order: &'a TwoWayOrder,
    pub(super) snapshot: TwoWaySnapshot,
    pub(super) pace: Arc<UploadPace>,
    /// The longest time that the round has spent on finding what to send or to receive.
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
        // A machine that cannot send, for example for lack of space, still receives.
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

    /// Returns whether the name contains none of the writes that the folder has seen, and the user has not consented to
    /// a merge. The name may then belong to other people, who should not see the folder's files.
    fn is_unrelated(&self) -> bool {
        let must_ask = !self.order.has_consent && self.snapshot.is_published;
        must_ask && self.snapshot.layout.state.seen.is_unrelated_to(&lock(&self.folder.0).record.seen)
    }

    /// Reconciles the record with the merged state, and resolves a commit that was left pending. Returns `false` while
    /// the record includes writes that the state lacks, because their files would look deleted.
    pub(super) async fn meet_state(&mut self) -> Result<bool> {
        if lock(&self.folder.0).record.intent.is_some() {
            self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        }
        let is_ahead = !self.snapshot.layout.state.seen.covers(&lock(&self.folder.0).record.seen);
        let mut gives_up = self.order.answer == Some(UserAnswer::GoOn);
        // A machine that has lost its data does not know that other machines exist until it connects to one.
        let may_be_lost = !self.snapshot.is_published && self.worker.deps.locate.connected().is_empty();
        // If the record may come from another network, the absence of its name in this network does not prove that its
        // versions are lost.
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
