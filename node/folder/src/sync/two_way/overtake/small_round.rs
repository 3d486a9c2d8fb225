//! Runs a round for small changes beside another round's long transfer. It has the same phases, but selects only what
//! may pass that transfer, and is never overtaken itself.

use std::{mem, time::Duration};

use p2p_node_util::{boxed, lock};
use tokio::time::Instant;

use super::transfer::LongTransfer;
use crate::sync::{
    FolderSyncError, Result,
    intake::SmallAllowance,
    two_way::{
        apply::apply,
        commit::commit,
        context::RoundContext,
        fetch::{PartialFiles, begin_download},
        order::TwoWayOrder,
        plan::{
            ReceiveTurn, can_receive,
            choice::{choose_new_places, leave_old_places},
            plan_steps,
        },
        scan::find_changes,
        select::{SelectedChanges, judge, postpone_busy, twins::recognise_stored},
        send::begin_upload,
    },
    worker::RoundCause,
};

#[derive(Default)]
struct SmallOutcome {
    has_version: bool,
    /// Whether small changes are left for another such round.
    has_left: bool,
}

/// Suspends `round` for a small round, and returns the time that this spent searching for changes.
#[boxed]
pub(super) async fn overtake(
    round: &mut RoundContext<'_>,
    transfer: &LongTransfer,
    cause: RoundCause,
) -> Result<Duration> {
    let _upload_rests = round.pace.hold().await;
    round.worker.direction.backlog.mark_incomplete();
    let mut order: TwoWayOrder = match cause {
        RoundCause::Changes => round.worker.take_new_changes().into(),
        RoundCause::Version => TwoWayOrder::background(),
    };
    order.wishes.encrypts = round.order.wishes.encrypts;
    // The next regular round handles everything that this round skips, and reports any failures.
    round.worker.revisit.merge(order.changed.clone());
    lock(&round.worker.inbox.pending).closed.extend(order.closed.iter().cloned());
    let Ok(snapshot) = round.worker.direction.name.snapshot(&order.wishes).await else {
        return Ok(Duration::ZERO);
    };
    round.locked().busy_slots = transfer.slots.clone();
    let unread = round.worker.direction.unread.clone();
    let skipped = round.locked().findings.skipped.clone();
    let last_step = lock(&round.worker.save_watch).last_step();
    let mut small = RoundContext::new(round.worker, round.folder, &order, snapshot);
    let outcome = run(&mut small, transfer).await;
    let search_time = small.search_time;
    // Restore the time of the last progress, so that small saves do not hide a transfer that hangs.
    lock(&round.worker.save_watch).set_last_step(last_step);
    round.worker.direction.unread = unread;
    round.locked().findings.skipped = skipped;
    round.locked().busy_slots = 0..0;
    round.worker.report_busy();
    if outcome.as_ref().is_ok_and(|outcome| outcome.has_left) {
        lock(&round.worker.inbox.pending).paths.merge(order.changed);
        round.worker.inbox.report([]);
    }
    match outcome {
        Ok(outcome) if outcome.has_version => {
            round.worker.schedule.count_version(Instant::now());
            // Request another round, because the contents of a moved directory are listed only in the round
            // after the move.
            let unlisted = mem::take(&mut round.locked().findings.revisit);
            if !unlisted.is_empty() {
                round.worker.inbox.report(unlisted.paths().cloned());
            }
        }
        Ok(_) => {}
        // After a disk error the inventory must be reloaded, so the outer round fails too.
        Err(why @ FolderSyncError::Disk(_)) => return Err(why),
        Err(error) => tracing::debug!(%error, "small changes cannot pass a transfer"),
    }
    Ok(search_time)
}

async fn run(round: &mut RoundContext<'_>, transfer: &LongTransfer) -> Result<SmallOutcome> {
    if !round.meet_state().await? {
        return Ok(SmallOutcome::default());
    }
    let sent = send(round, transfer).await;
    round.end_sending(sent.is_err());
    let mut has_left = false;
    if can_receive(round).await? {
        let old_places = choose_new_places(round).await?;
        has_left = receive(round, transfer).await?;
        leave_old_places(round, &old_places).await?;
    }
    sent.map(|sent| SmallOutcome { has_left: sent.has_left || has_left, ..sent })
}

async fn send(round: &mut RoundContext<'_>, transfer: &LongTransfer) -> Result<SmallOutcome> {
    let mut found = find_changes(round).await?;
    let were_busy = postpone_busy(round, &mut found);
    judge(round, &mut found, &were_busy, |intake, file, _| intake.space.verdict(&file));
    let has_left = transfer.leave_small_changes(&mut found);
    // A partial scan must not clear the pending question about deletions.
    found.has_more |= round.worker.record.deletions_wait();
    recognise_stored(round, &mut found.scan, &mut found.changed).await?;
    let selected = SelectedChanges::confirm(round, found).await?;
    let (upload, reading) = begin_upload(round, selected).await;
    let stored = upload.finish(round, reading.await?);
    Ok(SmallOutcome { has_version: commit(round, stored).await?.receipt.is_some(), has_left })
}

/// Applies small remote changes until no more can be applied. Returns whether some are left for another round.
async fn receive(round: &mut RoundContext<'_>, transfer: &LongTransfer) -> Result<bool> {
    let mut turn = ReceiveTurn::begin();
    let mut allowance = SmallAllowance::default();
    let mut has_placed = false;
    loop {
        let mut plan = plan_steps(round, false).await?;
        plan.files.retain(|step| transfer.lets_pass(step, &mut allowance));
        turn.note_plan(round.search_time);
        let mut has_advanced = false;
        for (batch, left) in plan.batches() {
            if has_advanced && turn.is_over() {
                round.locked().findings.unwritten += left.len() as u64;
                return Ok(true);
            }
            round.worker.view.send_modify(|view| view.show_work(left.len() as u64));
            if let Some((download, fetching)) = begin_download(round, batch, PartialFiles::Unused).await? {
                let fetched = download.finish(round, fetching.await);
                has_advanced |= apply(round, fetched).await?;
            }
        }
        if !has_advanced {
            return Ok(has_placed && allowance.is_used_up);
        }
        has_placed = true;
    }
}
