//! The fifth phase of a round: arranges the directories, and lists the files to write and to remove.

pub(crate) mod choice;
pub(crate) mod directories;
pub(crate) mod modes;
pub(crate) mod wanted;

use std::{
    collections::HashMap,
    io,
    time::{Duration, Instant},
};

use self::{
    directories::{arrange, remove_directories},
    wanted::{WantedFile, wanted_files},
};
use super::{
    context::RoundContext,
    inventory::{InventoryChange, MIN_REUSED_BYTES},
    order::OrderKind,
    scan::dates::apply_new_dates,
};
use crate::sync::{Result, intake::SMALL_BYTES};

/// The limits of one batch, in files and in bytes. Each batch costs four syncs to disk. After a crash, the batch's
/// files that have no partial file are fetched again.
const BATCH_FILES: usize = 4096;
const BATCH_BYTES: u64 = 128 << 20;
const MIN_TURN: Duration = Duration::from_secs(30);
const TURN_PER_PLAN: u32 = 20;

/// What must be written to the disk, or removed from it.
pub(crate) struct ReceivePlan {
    pub(crate) files: Vec<WantedFile>,
    /// The directories of the state that are left for the next plan, which bounds the memory of this one.
    pub(crate) deferred: Vec<usize>,
}

impl ReceivePlan {
    /// Returns each batch, with the steps that are left when it begins.
    pub(crate) fn batches(&self) -> impl Iterator<Item = (&[WantedFile], &[WantedFile])> {
        let mut rest = &self.files[..];
        std::iter::from_fn(move || {
            let left = rest;
            let batch = rest.split_off(..batch_length(left))?;
            Some((batch, left))
        })
    }
}

/// Limits how long a round receives, so that the folder's own changes and commands are handled.
pub(crate) struct ReceiveTurn {
    began: Instant,
    length: Option<Duration>,
}

impl ReceiveTurn {
    pub(crate) fn begin() -> Self {
        Self { began: Instant::now(), length: None }
    }

    /// Fixes the length once the first plan is made. Each turn plans all remaining files again, so a length in
    /// proportion to the planning keeps the time of a first sync linear in the number of files.
    pub(crate) fn note_plan(&mut self, search_time: Duration) {
        self.length.get_or_insert_with(|| MIN_TURN.max(TURN_PER_PLAN * self.began.elapsed().max(search_time)));
    }

    pub(crate) fn is_over(&self) -> bool {
        self.length.is_some_and(|length| self.began.elapsed() > length)
    }
}

/// Returns whether the round can receive. It cannot before the folder has joined, or while its inventory is ahead.
pub(crate) async fn can_receive(round: &mut RoundContext<'_>) -> Result<bool> {
    let is_wanted = round.order.kind != OrderKind::SendOnly;
    Ok(is_wanted && round.snapshot.is_published && round.locked().inventory.is_joined && round.meet_state().await?)
}

/// Returns the total number of files and bytes in the state's `directories`. Each directory is decoded once, and
/// then cached in `known`.
pub(crate) async fn measure(
    round: &RoundContext<'_>,
    directories: &[usize],
    known: &mut HashMap<usize, (u64, u64)>,
) -> (u64, u64) {
    let mut files = 0;
    let mut bytes = 0_u64;
    for number in directories {
        let (count, size) = *known.entry(*number).or_insert_with(|| {
            let entries = round.snapshot.layout.directories[*number].parts.iter().flat_map(|part| part.files());
            entries.fold((0, 0), |(count, size), file| (count + 1, file.content.size.saturating_add(size)))
        });
        files += count;
        bytes = bytes.saturating_add(size);
        tokio::task::coop::consume_budget().await;
    }
    (files, bytes)
}

/// Arranges the directories, and returns the [steps for the files](wanted_files).
pub(crate) async fn plan_steps(round: &mut RoundContext<'_>, defers: bool) -> io::Result<ReceivePlan> {
    let began = tokio::time::Instant::now();
    let layout = round.snapshot.layout.clone();
    let unread = round.worker.direction.unread.clone();
    let plan = round.folder.with(move |folder| {
        // Reset the findings: each pass finds all remaining obstacles again, and an earlier pass may have removed
        // some.
        folder.findings.skipped = unread;
        folder.findings.unwritten = 0;
        if !folder.inventory.seen.covers(&layout.state.seen) {
            folder.inventory.change(InventoryChange::Seen(layout.state.seen.beyond(&folder.inventory.seen)));
        }
        let mut targets = arrange(folder, &layout)?;
        remove_directories(folder, &targets.surplus)?;
        targets.surplus.retain(|key| folder.inventory.directories.contains_key(key));
        Ok(wanted_files(folder, &layout, &targets, defers))
    });
    let wanted = plan.await;
    let resent = std::mem::take(&mut round.locked().findings.resent);
    apply_new_dates(round, resent).await?;
    round.search_time = round.search_time.max(began.elapsed());
    wanted.map(|(files, deferred)| ReceivePlan { files, deferred })
}

/// Returns how many of the first `steps` form the next batch. Removals get their own batches, because a new file may
/// need the name. Small, medium and large files are batched separately, so that larger files do not delay smaller ones.
fn batch_length(steps: &[WantedFile]) -> usize {
    let class = |step: &WantedFile| step.size().map(|size| (size < MIN_REUSED_BYTES, size < SMALL_BYTES));
    let mut bytes = 0_u64;
    let fits = |step: &&WantedFile| {
        bytes = bytes.saturating_add(step.size().unwrap_or(0));
        bytes <= BATCH_BYTES && class(step) == class(&steps[0])
    };
    steps.iter().take(BATCH_FILES).take_while(fits).count().max(1)
}
