//! The receiving half of a two-way round: updates the disk to match the merged state, in batches. A file that cannot be
//! written does not hold up the others.

use std::{
    collections::{HashMap, HashSet},
    io,
    time::{Duration, Instant},
};

use p2p_node_platform as platform;
use p2p_node_util::lock;
use p2p_protocol::two_way::StateKind;

use super::{
    context::TwoWayRound,
    fetch::StagedStep,
    overtake::transfer::LongTransfer,
    plan::{batch_length, directories::MAX_SINGLE_SYNCS, wanted::WantedFile},
};
use crate::sync::{Result, intake::SmallAllowance};

/// After this time, receiving yields so that the folder's own changes and commands are handled.
const TURN: Duration = Duration::from_secs(30);
/// Receiving runs for at least this multiple of the time spent on scanning and planning. Each turn plans all remaining
/// files again, so this keeps the time of a first sync linear in the number of files.
const TURN_PER_PLAN: u32 = 20;

enum BatchEnd {
    /// No step of the batch has succeeded.
    Stuck,
    Advanced,
    /// Other rounds have changed the record, so the remaining steps must be planned again.
    Overtaken,
}

impl TwoWayRound<'_> {
    /// Applies remote changes to the disk until no more can be applied. Returns `true` if it stopped early, with work
    /// left.
    pub(crate) async fn receive(&mut self) -> Result<bool> {
        let began = Instant::now();
        let mut turn = None;
        let mut allowance = SmallAllowance::default();
        let mut has_placed = false;
        let mut defers = self.order.overtakes.is_none();
        let mut deferred_sizes = HashMap::new();
        loop {
            let (mut wanted, deferred) = self.plan_steps(defers).await?;
            let (deferred_files, deferred_bytes) = self.measure(&deferred, &mut deferred_sizes).await;
            if let Some(transfer) = &self.order.overtakes {
                wanted.retain(|step| transfer.lets_pass(step, &mut allowance));
            } else if deferred.is_empty() && !self.snapshot.is_partial {
                wanted = self.folder.with(move |folder| folder.remove_partials(&wanted).map(|()| wanted)).await?;
            }
            tracing::debug!(files = wanted.len(), "planned what to receive");
            let turn = *turn.get_or_insert_with(|| TURN.max(TURN_PER_PLAN * began.elapsed().max(self.search_time)));
            let bytes = wanted.iter().filter_map(WantedFile::size).fold(deferred_bytes, u64::saturating_add);
            self.order
                .progress
                .send_modify(|progress| progress.total_bytes = Some(progress.bytes.saturating_add(bytes)));
            let mut left = &wanted[..];
            let mut has_advanced = false;
            while !left.is_empty() {
                self.worker.view.send_modify(|view| view.show_work(left.len() as u64 + deferred_files));
                self.show_arriving(left);
                let length = batch_length(left);
                let end = self.take_batch(&left[..length], &wanted).await?;
                left = &left[length..];
                has_advanced |= matches!(end, BatchEnd::Advanced);
                if matches!(end, BatchEnd::Overtaken) || has_advanced && !left.is_empty() && began.elapsed() > turn {
                    lock(&self.folder.0).findings.unwritten += left.len() as u64 + deferred_files;
                    return Ok(true);
                }
            }
            if !has_advanced && deferred.is_empty() {
                self.show_arriving(&[]);
                return Ok(has_placed && allowance.is_used_up);
            }
            has_placed |= has_advanced;
            // If nothing could be written, stop deferring directories, so that unwritable files do not keep the others
            // waiting.
            defers &= has_advanced;
        }
    }

    fn show_arriving(&self, steps: &[WantedFile]) {
        if self.order.overtakes.is_some() {
            return;
        }
        let folder = lock(&self.folder.0);
        let files = steps.iter().filter(|step| step.file.is_some());
        let recorded = files.filter(|step| folder.record.directories.contains_key(&step.directory));
        let paths = recorded.map(|step| super::disk::child_path(&folder.record.path(step.directory), &step.disk_name));
        lock(&self.worker.save_watch).set_arriving(paths);
    }

    async fn take_batch(&mut self, batch: &[WantedFile], all: &[WantedFile]) -> Result<BatchEnd> {
        let mut untried = Vec::new();
        for step in batch {
            match step.entry().and_then(|entry| self.worker.direction.failed.get(&entry.dot)) {
                Some(why) => lock(&self.folder.0).note_failed(step, &io::Error::other(why.as_str())),
                None => untried.push(step.clone()),
            }
        }
        // Look for local sources only now: a moved file whose old path had to be freed is in the private directory by
        // this point, and its content is found there.
        let checked = self.folder.with(|folder| {
            let (batch, inheritances) = folder.possible(untried)?;
            Ok((folder.sources(&batch), batch, inheritances))
        });
        let (sources, batch, inheritances) = checked.await?;
        if batch.is_empty() {
            return Ok(BatchEnd::Stuck);
        }
        let has_repository =
            batch.iter().filter_map(WantedFile::entry).any(|entry| entry.content.kind == StateKind::Repository);
        let syncs = platform::SYNCS_TREES && batch.len() <= MAX_SINGLE_SYNCS && !has_repository;
        let count = batch.len();
        let first_slot = lock(&self.folder.0).free_slot();
        let slots = first_slot..first_slot + count as u64;
        let steps = slots.clone().zip(batch).map(|(slot, step)| {
            let replaces = lock(&self.folder.0).dots_at(&step);
            StagedStep { step, slot, replaces, filled: None }
        });
        let fetching = self.fetch_all(steps.collect(), syncs, &sources, &inheritances);
        let (fetched, overtaken) = self.let_others_pass(fetching, |_| LongTransfer::download(all, slots)).await?;

        let mut staged = Vec::new();
        for outcome in fetched {
            match outcome {
                Ok(step) => staged.push(step),
                // The step's directory may no longer be in the record, so leave reporting the failure to the next
                // round.
                Err((step, why)) if overtaken.is_some() => {
                    self.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, why)))
                }
                Err((step, why)) => self.fail(&step, &io::Error::other(why)),
            }
        }
        if overtaken.is_some() {
            staged = self.still_wanted(staged).await?;
        }
        // Sorting by slot groups the files by directory again.
        staged.sort_by_key(|staged| staged.slot);
        let has_advanced = self.put_in_place(&staged, count, syncs).await?;
        Ok(match overtaken {
            Some(_) => BatchEnd::Overtaken,
            None if has_advanced => BatchEnd::Advanced,
            None => BatchEnd::Stuck,
        })
    }

    /// Returns the `staged` files that are still wanted after other rounds have run, with their updated locations.
    async fn still_wanted(&mut self, staged: Vec<StagedStep>) -> Result<Vec<StagedStep>> {
        if !self.catch_up().await? || !self.snapshot.is_published {
            return Ok(Vec::new());
        }
        let mut staged: HashMap<_, _> =
            staged.into_iter().filter_map(|old| Some((old.step.entry()?.dot, old))).collect();
        let place = |step: &WantedFile| Some((step.directory, step.entry()?.directory, step.disk_name.clone()));
        let mut wanted = Vec::new();
        let mut unfetched = HashSet::new();
        for step in self.plan_steps(false).await?.0 {
            match step.entry().and_then(|entry| staged.remove(&entry.dot)) {
                Some(old) => wanted.push(StagedStep { step, ..old }),
                None => unfetched.extend(place(&step)),
            }
        }
        // If a file was edited again during the download, still write the downloaded version, with its own dots.
        // Otherwise a file that changes continuously would never arrive.
        let folder = lock(&self.folder.0);
        wanted.extend(staged.into_values().filter(|old| {
            place(&old.step).is_some_and(|place| unfetched.contains(&place))
                && folder.dots_at(&old.step) == old.replaces
        }));
        Ok(wanted)
    }
}
