//! The fifth phase of a round: arranges the directories, and lists the files to write and to remove.

pub(crate) mod choice;
pub(crate) mod directories;
pub(crate) mod modes;
pub(crate) mod wanted;

use std::{collections::HashMap, io};

use p2p_node_util::lock;

use self::wanted::WantedFile;
use super::{
    context::TwoWayRound,
    record::{MIN_REUSED_BYTES, RecordChange},
};
use crate::sync::intake::SMALL_BYTES;

impl TwoWayRound<'_> {
    /// Returns the total number of files and bytes in the state's `directories`. Each directory is decoded once, and
    /// then cached in `known`.
    pub(crate) async fn measure(&self, directories: &[usize], known: &mut HashMap<usize, (u64, u64)>) -> (u64, u64) {
        let mut files = 0;
        let mut bytes = 0_u64;
        for number in directories {
            let (count, size) = *known.entry(*number).or_insert_with(|| {
                let entries = self.snapshot.layout.directories[*number].parts.iter().flat_map(|part| part.files());
                entries.fold((0, 0), |(count, size), file| (count + 1, file.content.size.saturating_add(size)))
            });
            files += count;
            bytes = bytes.saturating_add(size);
            tokio::task::coop::consume_budget().await;
        }
        (files, bytes)
    }

    /// Arranges the directories, and returns the [steps for the files](OpenFolder::wanted_files).
    pub(crate) async fn plan_steps(&mut self, defers: bool) -> io::Result<(Vec<WantedFile>, Vec<usize>)> {
        let began = tokio::time::Instant::now();
        let layout = self.snapshot.layout.clone();
        let unread = self.worker.direction.unread.clone();
        let plan = self.folder.with(move |folder| {
            // Reset the findings: each pass finds all remaining obstacles again, and an earlier pass may have removed
            // some.
            folder.findings.skipped = unread;
            folder.findings.unwritten = 0;
            if !folder.record.seen.covers(&layout.state.seen) {
                folder.record.change(RecordChange::Seen(layout.state.seen.beyond(&folder.record.seen)));
            }
            let mut targets = folder.arrange(&layout)?;
            folder.remove_directories(&targets.surplus)?;
            targets.surplus.retain(|key| folder.record.directories.contains_key(key));
            Ok(folder.wanted_files(&layout, &targets, defers))
        });
        let wanted = plan.await;
        let resent = std::mem::take(&mut lock(&self.folder.0).findings.resent);
        self.apply_corrected_dates(resent).await?;
        self.search_time = self.search_time.max(began.elapsed());
        wanted
    }
}

/// The limits of one batch, in files and in bytes. Each batch costs four syncs to disk. After a crash, the batch's
/// files that have no partial file are fetched again.
pub(crate) const BATCH_FILES: usize = 4096;

pub(crate) const BATCH_BYTES: u64 = 128 << 20;

/// Returns how many of the first `steps` form the next batch. Removals get their own batches, because a new file may
/// need the name. Small, medium and large files are batched separately, so that larger files do not delay smaller ones.
pub(crate) fn batch_length(steps: &[WantedFile]) -> usize {
    let class = |step: &WantedFile| step.size().map(|size| (size < MIN_REUSED_BYTES, size < SMALL_BYTES));
    let mut bytes = 0_u64;
    let fits = |step: &&WantedFile| {
        bytes = bytes.saturating_add(step.size().unwrap_or(0));
        bytes <= BATCH_BYTES && class(step) == class(&steps[0])
    };
    steps.iter().take(BATCH_FILES).take_while(fits).count().max(1)
}
