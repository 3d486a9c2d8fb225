//! Lists the notices that still apply, with the current advice for each.

use p2p_node_util::{boxed, lock};

use super::Features;
use crate::{Result, history::rewrites::RewriteWatch, names::notices::FsNotice};

impl Features {
    /// Returns the notices that have not been dismissed. A conflict notice is omitted once its conflict is resolved.
    pub fn notices(&self) -> Vec<FsNotice> {
        let is_open = |notice: &FsNotice| match notice {
            FsNotice::Conflict { name } => {
                self.deps.catalogue.writable(name).active().any(|line| line.others().next().is_some())
            }
            FsNotice::Erasing { id, .. } => self.history().unfinished_erasures().iter().any(|open| open.id == *id),
            _ => true,
        };
        let mut open: Vec<_> = match self.names().saved_notices() {
            Ok(saved) => saved.into_iter().filter(is_open).collect(),
            // Fall back to the last list: the status must work on a failing disk, and a read error must not clear
            // alerts.
            Err(_) => return lock(&self.shared.last_notices).clone(),
        };
        for notice in &mut open {
            if let FsNotice::Rewritten { name, before, undo, .. } = notice {
                *undo = RewriteWatch { history: self.history(), name }.undo(before);
            }
        }
        lock(&self.shared.last_notices).clone_from(&open);
        open
    }

    /// Dismisses all notices, and returns them.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn dismiss_notices(&self) -> Result<Vec<FsNotice>> {
        let open = self.notices();
        self.names().delete_notices().await?;
        Ok(open)
    }
}
