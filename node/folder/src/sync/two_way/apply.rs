//! The last phase of a round: swaps the fetched files into place, and records them.

pub(crate) mod cross_device;
pub(crate) mod former_access;
pub(crate) mod patterns;
pub(crate) mod swap;

use std::io;

use p2p_node_util::{io_reason::reason, lock};

use super::{context::TwoWayRound, fetch::StagedStep, plan::wanted::WantedFile};

impl TwoWayRound<'_> {
    /// Swaps the `staged` files of a batch of `count` steps into place, and returns whether any swap succeeded.
    pub(crate) async fn put_in_place(
        &mut self,
        staged: &[StagedStep],
        count: usize,
        are_synced: bool,
    ) -> io::Result<bool> {
        let swaps: Vec<_> = staged.iter().map(StagedStep::swap).collect();
        let swapped = self.folder.with(move |folder| {
            // Delete the files of failed steps first. They may have filled the disk, and the record must still be
            // written.
            if swaps.len() < count {
                folder.remove_staged(&swaps)?;
            }
            if are_synced {
                folder.disk.private.sync()?
            } else {
                folder.disk.private.sync_tree()?
            }
            let outcomes = folder.swap_all(&swaps)?;
            if outcomes.iter().any(io::Result::is_err) {
                folder.remove_staged(&[])?;
            }
            Ok(outcomes)
        });
        let outcomes = swapped.await?;
        for (staged, outcome) in staged.iter().zip(&outcomes) {
            if let Err(why) = outcome {
                self.fail(&staged.step, why);
            }
        }
        Ok(outcomes.iter().any(io::Result::is_ok))
    }

    pub(crate) fn fail(&mut self, step: &WantedFile, why: &io::Error) {
        lock(&self.folder.0).note_failed(step, why);
        if !matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) {
            self.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, reason(why))));
        }
    }
}
