//! Syncs small changes of a two-way folder while a long transfer is running, so that the transfer does not delay them.
//!
//! A transfer only reads files or fills staging slots, so other rounds can run at the same time. They handle the small
//! changes that are not part of the transfer. The round that was overtaken then examines the folder again, and uses
//! those of its transferred files that are still valid.

mod small_round;
pub(crate) mod transfer;

use std::{
    collections::{HashMap, HashSet},
    future::pending,
    pin::pin,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, maybe_done},
};
use p2p_node_vfs::FsError;
use tokio::time::sleep;

use self::transfer::{FinishedReads, LongTransfer};
use super::{
    context::RoundContext,
    fetch::{FetchedBatch, PartialFiles, StagedStep, begin_download, dots_at},
    folder::OpenFolder,
    order::OrderKind,
    plan::{ReceivePlan, plan_steps, wanted::WantedFile},
    scan::find_all_changes,
    select::{SelectedChanges, leave_unread, postpone_busy},
    send::{StoredChanges, begin_upload},
};
use crate::sync::{
    Result,
    intake::{head_start, pause_after},
    worker::AwaitedWork,
};

/// Stores the `selected` files, and lets small rounds pass meanwhile. If any did, the folder is scanned again.
pub(crate) async fn upload(round: &mut RoundContext<'_>, selected: SelectedChanges) -> Result<StoredChanges> {
    let (upload, reading) = begin_upload(round, selected).await;
    let describe = |folder: &OpenFolder| LongTransfer::upload(&folder.inventory, &upload.found.scan, &upload.files);
    let (read, overtaken) = match upload.found.changed_slots.is_empty() {
        true => let_others_pass(round, reading, describe).await?,
        false => (reading.await, None),
    };
    let read = read?;
    upload.plan_next_rounds(round, read.0.len());
    let Some(transfer) = overtaken else { return Ok(upload.finish(round, read)) };

    let finished = FinishedReads::new(transfer, &upload.found.scan, read.0);
    drop(upload);
    round.worker.direction.backlog.mark_incomplete();
    let key = round.snapshot.reader.key();
    if !round.catch_up().await? || round.snapshot.reader.key() != key {
        return Err(FsError::Changed(round.worker.record.name.clone()).into());
    }
    let mut found = find_all_changes(round).await?;
    finished.carry_into(&mut found, &mut round.locked());
    // Postpone busy files only after the finished reads are carried over, or a file that changes continuously would
    // lose every read.
    let were_busy = postpone_busy(round, &mut found);
    leave_unread(round, &mut found, &were_busy);
    Ok(StoredChanges { found, displaced: Vec::new(), sent: None })
}

/// The result of a download that small rounds could pass.
pub(crate) enum DownloadEnd {
    Undisturbed(FetchedBatch),
    /// Other rounds have changed the inventory, so the steps after this batch must be planned again.
    Overtaken(FetchedBatch),
}

/// Downloads a `batch` of the `plan`, and lets small rounds pass meanwhile. Returns `None` if no step is possible.
pub(crate) async fn download(
    round: &mut RoundContext<'_>,
    batch: &[WantedFile],
    plan: &ReceivePlan,
) -> Result<Option<DownloadEnd>> {
    let Some((download, fetching)) = begin_download(round, batch, PartialFiles::Kept).await? else { return Ok(None) };
    let describe = |_: &OpenFolder| LongTransfer::download(&plan.files, download.slots.clone());
    let (fetched, overtaken) = let_others_pass(round, fetching, describe).await?;
    if overtaken.is_none() {
        return Ok(Some(DownloadEnd::Undisturbed(download.finish(round, fetched))));
    }
    let mut staged = Vec::new();
    for outcome in fetched {
        match outcome {
            Ok(step) => staged.push(step),
            // The step's directory may no longer be in the inventory, so leave reporting the failure to the next round.
            Err((step, why)) => round.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, why))),
        }
    }
    Ok(Some(DownloadEnd::Overtaken(download.with_staged(still_wanted(round, staged).await?))))
}

/// Returns the `staged` files that are still wanted after other rounds have run, with their updated locations.
async fn still_wanted(round: &mut RoundContext<'_>, staged: Vec<StagedStep>) -> Result<Vec<StagedStep>> {
    if !round.catch_up().await? || !round.snapshot.is_published {
        return Ok(Vec::new());
    }
    let mut staged: HashMap<_, _> = staged.into_iter().filter_map(|old| Some((old.step.entry()?.dot, old))).collect();
    let place = |step: &WantedFile| Some((step.directory, step.entry()?.directory, step.disk_name.clone()));
    let mut wanted = Vec::new();
    let mut unfetched = HashSet::new();
    for step in plan_steps(round, false).await?.files {
        match step.entry().and_then(|entry| staged.remove(&entry.dot)) {
            Some(old) => wanted.push(StagedStep { step, ..old }),
            None => unfetched.extend(place(&step)),
        }
    }
    // If a file was edited again during the download, still write the downloaded version, with its own dots.
    // Otherwise a file that changes continuously would never arrive.
    let folder = &*round.locked();
    wanted.extend(staged.into_values().filter(|old| {
        place(&old.step).is_some_and(|place| unfetched.contains(&place)) && dots_at(folder, &old.step) == old.replaces
    }));
    Ok(wanted)
}

/// Waits for a `transfer`, and runs rounds for small changes in the meantime. If any ran, also returns the
/// description of the transfer that `describe` gave before them, and the caller must then call
/// [`catch_up`](RoundContext::catch_up).
async fn let_others_pass<T>(
    round: &mut RoundContext<'_>,
    mut transfer: BoxFuture<'static, T>,
    describe: impl FnOnce(&OpenFolder) -> LongTransfer,
) -> Result<(T, Option<LongTransfer>)> {
    // No round may overtake one that carries a user's answer, because the answer applies to the folder as that
    // round found it.
    let is_plain = round.order.answer.is_none() && round.order.kind != OrderKind::SendOnly;
    let may_be_passed = is_plain && round.snapshot.is_published && round.locked().inventory.is_joined;
    tokio::select! {
        biased;
        result = &mut transfer => return Ok((result, None)),
        () = sleep(head_start(round.search_time)), if may_be_passed => {}
    }
    let described = describe(&round.locked());
    if !described.hurried.is_empty() {
        round.worker.inbox.report(described.hurried.iter().cloned());
    }
    let mut transfer = pin!(maybe_done(transfer));
    let mut pause = None;
    loop {
        let news = async {
            sleep(pause.unwrap_or_default()).await;
            round.worker.wait_for(AwaitedWork::NewChanges).await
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
            search_time = small_round::overtake(round, &described, cause) => pause = Some(pause_after(search_time?)),
            () = transfer.as_mut().then(|()| pending()) => {}
        }
    }
    Ok((transfer.take_output().expect("the loop ends with it"), pause.map(|_| described)))
}
