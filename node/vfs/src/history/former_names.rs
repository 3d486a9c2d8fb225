//! Deletes the history that a rename has left in the trash, when a user deletes from the renamed folder's history.

use std::collections::{BTreeMap, BTreeSet};

use p2p_protocol::{
    PeerId,
    catalogue::{Publication, Timeline},
};

use super::{History, rules::batches::BatchName, trash_tree::TrashBatch};
use crate::{Result, trees::CopyWait};

impl History {
    /// Returns the former timelines of `line` that have something from before the Unix time `milliseconds`, and no file
    /// deleted since that `line` lacks. A rename that could not move the trash leaves the only copy of those behind.
    pub(super) async fn former_names_to_forget(&self, line: &Timeline, milliseconds: u64) -> Result<Vec<Timeline>> {
        let mut chosen = Vec::new();
        for old in self.names().folder_of(line).await.former {
            let moved = self.trash_batches(line.current()).await?;
            let is_earlier = |batch: &TrashBatch| batch.name.removed_milliseconds < milliseconds;
            let is_moved = |batch: &TrashBatch| moved.iter().any(|copy| copy.name.deletion() == batch.name.deletion());
            let batches = self.trash_batches(old.current()).await?;
            let (snapshots, deletions) = self.deps.catalogue.snapshots_by_purpose(&old);
            let mut versions = old.versions().iter().chain(&snapshots).chain(&deletions);
            let has_earlier = versions.any(|version| {
                version.is_content() && version.time_milliseconds < milliseconds && version.root != line.current().root
            });
            if (has_earlier || batches.iter().any(is_earlier))
                && batches.iter().all(|batch| is_earlier(batch) || is_moved(batch))
            {
                chosen.push(old);
            }
        }
        Ok(chosen)
    }

    /// Drops what this machine keeps of the `former` timelines. As an archive, it releases only the versions from
    /// before the Unix time `milliseconds`, because a rename does not copy the versions that an archive holds.
    ///
    /// Returns the names under which versions stay for the trash period, each with the machines that keep them.
    pub(super) async fn drop_former_names(
        &self,
        former: &[Timeline],
        milliseconds: u64,
    ) -> Result<BTreeMap<String, BTreeSet<PeerId>>> {
        let mut staying = BTreeMap::<_, BTreeSet<_>>::new();
        for line in former {
            let Some(name) = &line.current().name else { continue };
            let volume = self.writer().volume(name);
            let _publisher = volume.publisher.lock().await;
            self.with_way_back(name, self.drop_timeline(name, line, milliseconds)).await?;
            let shared = self.deps.catalogue.writable(name);
            for left in shared.versions().filter(|left| left.is_content() && line.includes(left)) {
                staying.entry(name.clone()).or_default().insert(left.publisher);
            }
        }
        Ok(staying)
    }

    async fn drop_timeline(&self, name: &str, line: &Timeline, milliseconds: u64) -> Result<()> {
        let catalogue = &self.deps.catalogue;
        // The snapshots and the trash of a name are shared by its timelines, and are dropped from the lowest number on.
        let below = line.current().version;
        let needed = catalogue.writable(name).lowest_needed(self.names().local(), |other| other == line);
        let is_lowest = needed.is_none_or(|needed| needed >= below);
        let is_released = |old: &Publication| {
            let is_in_line = if old.is_ordinary() {
                line.includes(old)
            } else {
                is_lowest && old.is_snapshot() && old.shown_number() < below
            };
            let is_only_trash = old.is_trash_tree() && needed.is_none();
            (is_in_line || is_only_trash) && old.time_milliseconds < milliseconds
        };
        self.release_held(&line.current().subject(), &is_released).await?;
        catalogue.empty_trash_of(line).await?;
        if is_lowest {
            catalogue.forget_snapshots(name, below, below).await?;
            let is_over = |batch: &BatchName| batch.version < below;
            self.change_trash(line.current(), Vec::new(), &is_over, CopyWait::default()).await?;
        }
        Ok(())
    }
}
