//! Runs one round of two-way sync: sends the local changes, and then receives the remote changes.

use p2p_node_util::lock;
use p2p_node_vfs::Receipt;

use super::{backlog::SendBacklog, context::TwoWayRound};
use crate::sync::Result;

#[derive(Default, Debug)]
pub(crate) struct TwoWayOutcome {
    pub(crate) receipt: Option<Receipt>,
    /// Whether the record includes writes that the merged state lacks, in which case the round did nothing.
    pub(crate) is_ahead: bool,
    /// Whether the record is ahead because the name was recreated with unrelated content.
    pub(crate) is_unrelated: bool,
    /// Whether the round deferred files to the next round, which follows immediately.
    pub(crate) has_more: bool,
    /// Whether this was a round for small files that left some for another such round.
    pub(crate) has_left_small: bool,
    /// Whether the round applied writes from another machine.
    pub(crate) has_received: bool,
    /// Whether some version could not be merged yet.
    pub(crate) is_partial: bool,
}

impl<'a> TwoWayRound<'a> {
    pub(crate) async fn run(&mut self) -> Result<TwoWayOutcome> {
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
}
