//! The last phase of a round: swaps the fetched files into place, and records them.

pub(crate) mod cross_device;
pub(crate) mod former_access;
pub(crate) mod patterns;
pub(crate) mod swap;

use std::io;

use self::swap::{remove_staged, swap_all};
use super::{
    context::RoundContext,
    fetch::{FetchedBatch, StagedStep, fail},
};

/// Swaps the files of a batch into place, and returns whether any swap succeeded.
pub(crate) async fn apply(round: &mut RoundContext<'_>, batch: FetchedBatch) -> io::Result<bool> {
    let FetchedBatch { staged, has_failures, are_synced } = batch;
    let swaps: Vec<_> = staged.iter().map(StagedStep::swap).collect();
    let swapped = round.folder.with(move |folder| {
        // Delete the files of failed steps first. They may have filled the disk, and the inventory must still be
        // written.
        if has_failures {
            remove_staged(folder, &swaps)?;
        }
        if are_synced {
            folder.disk.private.sync()?
        } else {
            folder.disk.private.sync_tree()?
        }
        let outcomes = swap_all(folder, &swaps)?;
        if outcomes.iter().any(io::Result::is_err) {
            remove_staged(folder, &[])?;
        }
        Ok(outcomes)
    });
    let outcomes = swapped.await?;
    for (staged, outcome) in staged.iter().zip(&outcomes) {
        if let Err(why) = outcome {
            fail(round, &staged.step, why);
        }
    }
    Ok(outcomes.iter().any(io::Result::is_ok))
}
