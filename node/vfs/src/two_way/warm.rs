//! Does ahead of time what a machine's first commit needs of the whole tree, so that no save waits for it.

use super::{TwoWayCommit, TwoWayName, TwoWayWishes};
use crate::{Result, volume::Volume};

impl TwoWayName {
    /// Counts the uses of the current version's chunks and draws its tree, in the background.
    pub fn warm_up(&self) {
        let volume = self.0.clone();
        drop(self.0.fs.deps.tasks.task(async move {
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
        if let Some(base) = commit.bases().into_iter().next().filter(|base| !self.fs.shared.uses.has(&base.name)) {
            // A whole walk reads the root of every file. The folder goes on receiving meanwhile.
            drop(commit);
            self.fs.count_uses(&base).await?;
            commit = TwoWayCommit::lock(self, &wishes).await?;
        }
        let Some(base) = commit.bases().into_iter().next() else { return Ok(()) };
        self.fs.count_uses(&base).await?;
        let drawn = commit.draw().await?;
        // Only then are its directories stored.
        if drawn.root() == base.root() {
            commit.publisher.two_way.drawn = drawn;
        }
        Ok(())
    }
}
