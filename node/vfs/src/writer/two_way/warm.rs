//! Precomputes the whole-tree data that a machine's first two-way commit needs, so that no save waits for it.

use super::{TwoWayCommit, TwoWayName, TwoWayWishes};
use crate::{Result, writer::volume::Volume};

impl TwoWayName {
    /// Counts the uses of the current version's chunks and builds its directory tree, in the background.
    pub fn warm_up(&self) {
        let volume = self.0.clone();
        drop(self.0.writer.deps.tasks.task(async move {
            if let Err(error) = volume.warm_up().await {
                tracing::debug!(%error, "cannot prepare the next commit of a two-way name");
            }
        }));
    }
}

impl Volume {
    async fn warm_up(&self) -> Result<()> {
        let wishes = TwoWayWishes::default();
        let mut commit = TwoWayCommit::lock(self, &wishes).await?;
        if let Some(base) =
            commit.bases().into_iter().next().filter(|base| !self.writer.trees().has_counted_uses(&base.name))
        {
            // Release the lock during the full walk, which reads the root of every file, so that the folder keeps
            // receiving changes.
            drop(commit);
            self.writer.trees().count_uses(&base).await?;
            commit = TwoWayCommit::lock(self, &wishes).await?;
        }
        let Some(base) = commit.bases().into_iter().next() else { return Ok(()) };
        self.writer.trees().count_uses(&base).await?;
        let drawn = commit.draw().await?;
        // Cache the tree only if it equals the base, because only then are its directories known to be stored.
        if drawn.root() == base.root() {
            commit.publisher.two_way.drawn = drawn;
        }
        Ok(())
    }
}
