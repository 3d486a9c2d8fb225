//! Postpones files that are still being written to a later sync round, up to a deadline.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, UNIX_EPOCH},
};

use p2p_node_content::ingest::is_database;
use p2p_node_platform::{self as platform, FileHandle as _, OpenFiles};
use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;
use tokio::time::Instant;

/// How long a continuously modified file is postponed before it is saved anyway. Because saving reads the whole file,
/// the wait grows by one second per `PATIENCE_BYTES_PER_SECOND` bytes. The size is sampled only once, since a file may
/// grow faster than that.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_BYTES_PER_SECOND: u64 = 16 << 20;
/// How long a file that appears half written is postponed. The wait is bounded because the file may instead be a log
/// that was truncated and stays open.
const UNFINISHED_PATIENCE: Duration = Duration::from_mins(10);
/// Maximum number of files that are postponed for their recent times. Further files are saved in their current state.
/// The number of unfinished files is bounded by the descriptors that programs may open.
const MAX_FILES: usize = 4096;

/// Evidence that a file is still being written and should not be saved yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BusySign {
    /// The file was modified a moment ago.
    Written,
    /// The file is being copied, or is open for writing and shorter than its saved version.
    Unfinished,
}

/// Returns whether a file that is shorter than its saved version is still being written. Databases are exempt: they are
/// always open, and separate logic reads them consistently. Blocks.
pub(super) fn is_unfinished(file: &File, name: &str, open_files: &OpenFiles) -> bool {
    let Ok(status) = file.status() else { return false };
    !is_database(file, &status) && platform::has_writer(file).unwrap_or_else(|| open_files.has_writer(name, status.id))
}

/// Returns whether a file with this modification time, in Unix seconds, may belong to a copy that still counts as in
/// progress. This spares a first sync from opening every file twice.
pub(super) fn may_be_copying(modified: i64) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now.abs_diff(modified.max(0).cast_unsigned()) < UNFINISHED_PATIENCE.as_secs()
}

/// Returns whether `name` is an editor's swap file. It stays open, and tells the user of another machine that the
/// document is being edited.
fn is_swap_file(name: &str) -> bool {
    name.starts_with('.') && [".swp", ".swo", ".kate-swp"].iter().any(|ending| name.ends_with(ending))
}

/// One opening of a file that is being copied.
#[derive(Debug)]
struct RunningCopy {
    /// `None` if the daemon may not inspect the program's descriptors.
    descriptor: Option<PathBuf>,
    waits_until: Instant,
}

/// The files that programs are copying into a folder. A file waits only once for each opening, because it may be a
/// program's redirected output, which stays open.
#[derive(Default, Debug)]
pub(crate) struct RunningCopies {
    copies: Mutex<HashMap<TreePath, RunningCopy>>,
    /// The files that have had a write event, and no close event since.
    unclosed: Mutex<HashSet<TreePath>>,
}

impl RunningCopies {
    /// Returns whether a changed file must wait for the program that is copying it. `saved_size` is `None` for a new
    /// file. Blocks.
    pub(super) fn holds_back(
        &self,
        file: &File,
        path: &[String],
        saved_size: Option<u64>,
        open_files: &OpenFiles,
    ) -> bool {
        // Ask for a lease first, because that is far cheaper than listing the descriptors of all processes.
        let has_writer = platform::has_writer(file);
        let (Some(name), Ok(status), None | Some(true)) = (path.last(), file.status(), has_writer) else {
            self.end(path);
            return false;
        };
        let descriptor = open_files.copier(name, status.id);
        // The program may belong to another user, or hide its descriptors, as OpenSSH's file server does.
        let is_hidden_copy = || {
            let is_open = has_writer.unwrap_or_else(|| lock(&self.unclosed).contains(path));
            let has_begun_anew =
                saved_size.is_none_or(|saved| status.size < saved) || lock(&self.copies).contains_key(path);
            is_open
                && has_begun_anew
                && !is_swap_file(name)
                && !open_files.has_writer(name, status.id)
                && !is_database(file, &status)
        };
        if descriptor.is_none() && !is_hidden_copy() {
            lock(&self.copies).remove(path);
            return false;
        }
        let copies = &mut *lock(&self.copies);
        // Entries remain if a file is renamed while it is open. Dropping them at worst makes a file wait again.
        if copies.len() >= MAX_FILES {
            copies.clear();
        }
        if copies.get(path).is_none_or(|known| known.descriptor.as_deref() != descriptor) {
            let waits_until = Instant::now() + UNFINISHED_PATIENCE;
            copies.insert(path.to_vec(), RunningCopy { descriptor: descriptor.map(PathBuf::from), waits_until });
        }
        Instant::now() < copies[path].waits_until
    }

    /// Notes a write event, on a system that also reports when a file is closed.
    pub(super) fn note_write(&self, path: &TreePath) {
        let unclosed = &mut *lock(&self.unclosed);
        if unclosed.len() >= MAX_FILES {
            unclosed.clear();
        }
        if !unclosed.contains(path) {
            unclosed.insert(path.clone());
        }
    }

    /// Notes that a file was closed or removed, so that it waits again at its next opening.
    pub(super) fn end(&self, path: &[String]) {
        lock(&self.copies).remove(path);
        lock(&self.unclosed).remove(path);
    }
}

#[derive(Clone, Copy, Debug)]
struct BusyFile {
    sign: BusySign,
    /// The deadline for each kind of `BusySign`. Neither is ever extended, or a file that alternates between the two
    /// would be postponed for ever.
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

/// The files that a sync round has postponed to the next round, with their deadlines.
#[derive(Clone, Default, Debug)]
pub(super) struct BusyFiles(HashMap<TreePath, BusyFile>);

impl BusyFiles {
    /// Postpones a file that is being written, unless its deadline has passed or too many files are postponed. Returns
    /// whether it was postponed. `before` holds the files that the previous round postponed.
    pub(super) fn postpone(&mut self, path: TreePath, size: u64, sign: BusySign, before: &Self) -> bool {
        let now = Instant::now();
        let mut file = BusyFile { sign, ..before.0.get(&path).copied().unwrap_or(BusyFile::NEW) };
        let read_time = Duration::from_secs(size / PATIENCE_BYTES_PER_SECOND);
        match sign {
            BusySign::Written => file.written_until.get_or_insert(now + PATIENCE + read_time),
            BusySign::Unfinished => file.unfinished_until.get_or_insert(now + UNFINISHED_PATIENCE),
        };
        let has_space = sign == BusySign::Unfinished || self.0.len() < MAX_FILES;
        !file.time_left().is_zero() && has_space && self.0.insert(path, file).is_none()
    }

    /// Postpones a file once: the next round must save it even if it is still busy.
    pub(super) fn postpone_once(&mut self, path: TreePath) {
        self.0.insert(path, BusyFile { written_until: Some(Instant::now()), ..BusyFile::NEW });
    }

    /// Carries over the expired deadline of a file that this round has deferred for another reason, so that its wait
    /// does not start again.
    pub(super) fn keep_due(&mut self, path: &TreePath, before: &Self) {
        if let Some(file) = before.0.get(path) {
            self.0.insert(path.clone(), *file);
        }
    }

    /// Returns how much longer a file may wait.
    pub(super) fn time_left(&self, path: &TreePath) -> Duration {
        self.0.get(path).map_or(Duration::ZERO, BusyFile::time_left)
    }

    /// Returns why a file is postponed, or `None` if it is not or its deadline has passed.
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
