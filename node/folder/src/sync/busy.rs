//! Files that programs are writing wait for a later round, but not for ever.

use std::{collections::HashMap, time::Duration};

use p2p_node_fs::tree::TreePath;
use tokio::time::Instant;

/// How long a file that is never quiet waits for a version. It is read whole, so its size adds to that, by this many
/// bytes a second. The size is taken once, because a file may grow faster.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_BYTES_PER_SECOND: u64 = 16 << 20;
/// Files that can wait at once. Further ones are saved as they are.
const MAX_FILES: usize = 4096;
/// Size up to which a file is read whenever a program has had it open for writing. Larger ones go by their stamps.
pub(super) const MAX_DISTRUSTED_BYTES: u64 = 256 << 20;

/// The files that a round has left for the next, and until when each may wait.
#[derive(Clone, Default, Debug)]
pub(super) struct BusyFiles(HashMap<TreePath, Instant>);

impl BusyFiles {
    /// Returns whether a file that is being written waits. `before` are those of the last round.
    pub(super) fn postpone(&mut self, path: TreePath, size: u64, before: &Self) -> bool {
        let now = Instant::now();
        let patience = PATIENCE + Duration::from_secs(size / PATIENCE_BYTES_PER_SECOND);
        let until = before.0.get(&path).copied().unwrap_or(now + patience);
        now < until && self.0.len() < MAX_FILES && self.0.insert(path, until).is_none()
    }

    /// Adds a file that the next round must take as it is.
    pub(super) fn postpone_once(&mut self, path: TreePath) {
        self.0.insert(path, Instant::now());
    }

    /// Returns how much longer a file may wait.
    pub(super) fn time_left(&self, path: &TreePath) -> Duration {
        self.0.get(path).map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    pub(super) fn paths(&self) -> impl ExactSizeIterator<Item = TreePath> {
        self.0.keys().cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
