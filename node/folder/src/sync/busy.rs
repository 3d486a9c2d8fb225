//! Files that programs are writing wait for a later round, but not for ever.

use std::{collections::HashMap, fs::File, time::Duration};

use p2p_node_content::ingest::is_database;
use p2p_node_platform::{self as platform, FileHandle as _, OpenFiles};
use p2p_node_vfs::tree::TreePath;
use tokio::time::Instant;

/// How long a file that is never quiet waits for a version. It is read whole, so its size adds to that, by this many
/// bytes a second. The size is taken once, because a file may grow faster.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_BYTES_PER_SECOND: u64 = 16 << 20;
/// How long a file waits that seems to be half written. It may also be a log that was cut and stays open.
const UNFINISHED_PATIENCE: Duration = Duration::from_secs(600);
/// Files that can wait at once. Further ones are saved as they are.
const MAX_FILES: usize = 4096;
/// Size up to which a file is read whenever a program has had it open for writing. Larger ones go by their stamps.
pub(super) const MAX_DISTRUSTED_BYTES: u64 = 256 << 20;

/// Why a file may not be worth a version now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BusySign {
    /// It was written a moment ago.
    Written,
    /// It is open for writing, and shorter than its saved version.
    Unfinished,
}

/// Returns whether a file that is shorter than its saved version is still being written. A database is always open,
/// and is read whole by a rule of its own. Blocks.
pub(super) fn is_unfinished(file: &File, name: &str, open_files: &OpenFiles) -> bool {
    let Ok(status) = file.status() else { return false };
    !is_database(file, &status) && platform::has_writer(file).unwrap_or_else(|| open_files.has_writer(name, status.id))
}

#[derive(Clone, Copy, Debug)]
struct BusyFile {
    sign: BusySign,
    /// Until when it may wait with each sign. Neither is ever renewed, or a file with both in turn would wait for ever.
    written_until: Option<Instant>,
    unfinished_until: Option<Instant>,
}

impl BusyFile {
    const NEW: Self = Self { sign: BusySign::Written, written_until: None, unfinished_until: None };

    fn time_left(&self) -> Duration {
        let until = match self.sign {
            BusySign::Written => self.written_until,
            BusySign::Unfinished => self.unfinished_until,
        };
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// The files that a round has left for the next, and until when each may wait.
#[derive(Clone, Default, Debug)]
pub(super) struct BusyFiles(HashMap<TreePath, BusyFile>);

impl BusyFiles {
    /// Returns whether a file that is being written waits. `before` are those of the last round.
    pub(super) fn postpone(&mut self, path: TreePath, size: u64, sign: BusySign, before: &Self) -> bool {
        let now = Instant::now();
        let mut file = BusyFile { sign, ..before.0.get(&path).copied().unwrap_or(BusyFile::NEW) };
        let read_time = Duration::from_secs(size / PATIENCE_BYTES_PER_SECOND);
        match sign {
            BusySign::Written => file.written_until.get_or_insert(now + PATIENCE + read_time),
            BusySign::Unfinished => file.unfinished_until.get_or_insert(now + UNFINISHED_PATIENCE),
        };
        !file.time_left().is_zero() && self.0.len() < MAX_FILES && self.0.insert(path, file).is_none()
    }

    /// Adds a file that the next round must take as it is.
    pub(super) fn postpone_once(&mut self, path: TreePath) {
        self.0.insert(path, BusyFile { written_until: Some(Instant::now()), ..BusyFile::NEW });
    }

    /// Adds a file whose wait is over, and which the round has left all the same, so that it does not wait anew.
    pub(super) fn keep_due(&mut self, path: &TreePath, before: &Self) {
        if let Some(file) = before.0.get(path) {
            self.0.insert(path.clone(), *file);
        }
    }

    /// Returns how much longer a file may wait.
    pub(super) fn time_left(&self, path: &TreePath) -> Duration {
        self.0.get(path).map_or(Duration::ZERO, BusyFile::time_left)
    }

    /// Returns why a file waits, if it may wait any longer.
    pub(super) fn sign(&self, path: &TreePath) -> Option<BusySign> {
        self.0.get(path).filter(|file| !file.time_left().is_zero()).map(|file| file.sign)
    }

    pub(super) fn has(&self, path: &TreePath) -> bool {
        self.0.contains_key(path)
    }

    pub(super) fn paths(&self) -> impl ExactSizeIterator<Item = TreePath> {
        self.0.keys().cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_ends_however_the_signs_take_turns() {
        let mut busy = BusyFiles::default();
        let mut waits = |sign| {
            let before = std::mem::take(&mut busy);
            let path = vec!["dump".to_owned()];
            let waits = busy.postpone(path.clone(), 0, sign, &before);
            if !waits {
                busy.keep_due(&path, &before);
            }
            waits
        };
        assert!(waits(BusySign::Written) && waits(BusySign::Unfinished));
        tokio::time::advance(PATIENCE).await;
        assert!(waits(BusySign::Unfinished) && !waits(BusySign::Written));
        tokio::time::advance(UNFINISHED_PATIENCE).await;
        assert!(!waits(BusySign::Unfinished));
    }
}
