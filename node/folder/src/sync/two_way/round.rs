//! Runs one round of two-way sync, as a sequence of phases.

use std::{collections::HashMap, mem};

use p2p_node_util::lock;
use p2p_node_vfs::Receipt;

use super::{
    apply::apply,
    commit::{CommittedChanges, commit},
    context::RoundContext,
    disk::child_path,
    fetch::partial::remove_partials,
    overtake::{self, DownloadEnd},
    plan::{
        ReceiveTurn, can_receive,
        choice::{choose_new_places, leave_old_places},
        measure, plan_steps,
        wanted::WantedFile,
    },
    scan::find_all_changes,
    select::select,
    send::resend::resend_lost,
};
use crate::sync::Result;

#[derive(Debug)]
pub(crate) enum TwoWayOutcome {
    /// The inventory includes writes that the merged state lacks, so the round did nothing.
    Ahead,
    /// Like `Ahead`, because the name was recreated with unrelated content.
    Unrelated,
    Finished(Box<FinishedRound>),
}

#[derive(Debug)]
pub(crate) struct FinishedRound {
    pub(crate) receipt: Option<Receipt>,
    /// Whether the round applied writes from another machine.
    pub(crate) has_received: bool,
    pub(crate) remainder: RoundRemainder,
}

/// What a round has left for later ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RoundRemainder {
    Nothing,
    /// Some version could not be merged yet.
    Versions,
    /// Files were deferred to the next round, which follows immediately.
    Files,
}

/// Runs a round.
///
/// The round first sends. It *scans* the folder for files that differ from the inventory, *selects* those to send now,
/// *sends* their chunks, and *commits* a version. It then receives. It *plans* the steps that make the disk match the
/// merged state, *fetches* their files in batches, and *applies* each batch to the disk and the inventory. Sending
/// comes first, so that the merged state has turned any concurrent local change into a conflict copy before it is
/// applied.
///
/// There are three exceptions. An inventory that is ahead of the state stops the round, because its files would look
/// deleted. A machine that cannot send, for example for lack of space, still receives. And small rounds may
/// [`overtake`] a long transfer.
pub(crate) async fn run(round: &mut RoundContext<'_>) -> Result<TwoWayOutcome> {
    let is_partial = round.snapshot.is_partial;
    if !round.meet_state().await? {
        return Ok(if round.is_unrelated() && !is_partial { TwoWayOutcome::Unrelated } else { TwoWayOutcome::Ahead });
    }
    let mut sent = send(round).await;
    round.end_sending(sent.is_err());
    if let Err(why) = &sent
        && round.worker.retries_with_fewer(why).await
    {
        sent = Ok(CommittedChanges { has_more: true, ..CommittedChanges::default() });
    }
    let mut has_received = false;
    let mut has_unfetched = false;
    if can_receive(round).await? {
        let seen = round.locked().inventory.seen.clone();
        let mut old_places = choose_new_places(round).await?;
        old_places.append(&mut round.worker.direction.left_places);
        has_unfetched = receive(round).await?;
        has_received = round.locked().inventory.seen != seen;
        leave_old_places(round, &old_places).await?;
    }
    let CommittedChanges { receipt, has_more, .. } = sent?;
    let remainder = match (has_more || has_unfetched, is_partial) {
        (true, _) => RoundRemainder::Files,
        (false, true) => RoundRemainder::Versions,
        (false, false) => RoundRemainder::Nothing,
    };
    Ok(TwoWayOutcome::Finished(FinishedRound { receipt, has_received, remainder }.into()))
}

async fn send(round: &mut RoundContext<'_>) -> Result<CommittedChanges> {
    let found = find_all_changes(round).await?;
    let selected = select(round, found).await?;
    // Lost chunks can make a commit fail, so they are normally resent first. A restart does not suggest a loss, so the
    // first background round saves first.
    let is_first = !mem::replace(&mut round.worker.direction.has_tried_to_save, true);
    let saves_first = is_first && round.order.kind.is_background();
    if !saves_first {
        resend_lost(round).await;
    }
    let stored = overtake::upload(round, selected).await?;
    let committed = commit(round, stored).await?;
    if saves_first {
        resend_lost(round).await;
    }
    if committed.has_looked {
        lock(&round.worker.intake).succeed(committed.has_more);
    }
    Ok(committed)
}

/// Applies remote changes until no more can be applied. A file that cannot be written does not hold up the others.
/// Returns `true` if it stopped early, with work left.
async fn receive(round: &mut RoundContext<'_>) -> Result<bool> {
    let mut turn = ReceiveTurn::begin();
    let mut defers = true;
    let mut deferred_sizes = HashMap::new();
    loop {
        let mut plan = plan_steps(round, defers).await?;
        let (deferred_files, deferred_bytes) = measure(round, &plan.deferred, &mut deferred_sizes).await;
        if plan.deferred.is_empty() && !round.snapshot.is_partial {
            plan = round.folder.with(move |folder| remove_partials(folder, &plan.files).map(|()| plan)).await?;
        }
        tracing::debug!(files = plan.files.len(), "planned what to receive");
        turn.note_plan(round.search_time);
        let bytes = plan.files.iter().filter_map(WantedFile::size).fold(deferred_bytes, u64::saturating_add);
        round.order.progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes.saturating_add(bytes)));
        let mut has_advanced = false;
        for (batch, left) in plan.batches() {
            let unwritten = left.len() as u64 + deferred_files;
            if has_advanced && turn.is_over() {
                round.locked().findings.unwritten += unwritten;
                return Ok(true);
            }
            round.worker.view.send_modify(|view| view.show_work(unwritten));
            show_arriving(round, left);
            match overtake::download(round, batch, &plan).await? {
                None => {}
                Some(DownloadEnd::Undisturbed(fetched)) => has_advanced |= apply(round, fetched).await?,
                Some(DownloadEnd::Overtaken(fetched)) => {
                    apply(round, fetched).await?;
                    round.locked().findings.unwritten += unwritten - batch.len() as u64;
                    return Ok(true);
                }
            }
        }
        if !has_advanced && plan.deferred.is_empty() {
            show_arriving(round, &[]);
            return Ok(false);
        }
        // If nothing could be written, stop deferring directories, so that unwritable files do not keep the others
        // waiting.
        defers &= has_advanced;
    }
}

fn show_arriving(round: &RoundContext<'_>, steps: &[WantedFile]) {
    let folder = round.locked();
    let files = steps.iter().filter(|step| step.file.is_some());
    let recorded = files.filter(|step| folder.inventory.directories.contains_key(&step.directory));
    let paths = recorded.map(|step| child_path(&folder.inventory.path(step.directory), &step.disk_name));
    lock(&round.worker.save_watch).set_arriving(paths);
}
