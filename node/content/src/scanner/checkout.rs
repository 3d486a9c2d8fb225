//! Tells a pattern file that git has written from one that its user has edited.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::PATTERN_FILE;

/// How long after a file git may write its log. It takes that long for the other files of a large work tree.
const CHECKOUT_TIME: Duration = Duration::from_secs(30);
/// The end of the log that is read, which has its last line.
const LOG_TAIL_BYTES: u64 = 4096;

/// Returns whether a checkout, a restore, a stash, a reset or a pull may have written the pattern file in `place`. Blocks.
pub(super) fn is_checked_out(place: &Path) -> bool {
    let Some(repository) = place.ancestors().find_map(repository_of) else { return false };
    let Ok(file) = fs::metadata(place.join(PATTERN_FILE)) else { return false };
    let Ok(written) = file.modified() else { return false };
    // git locks its index before it writes any file, and writes the log last.
    let is_running = fs::metadata(repository.join("index.lock")).and_then(|lock| lock.modified());
    is_running.is_ok_and(|since| written.duration_since(since).is_ok_and(|gap| gap < CHECKOUT_TIME))
        || is_in_index(&repository, written, file.len())
        || last_move(&repository)
            .is_ok_and(|(at, is_commit)| !is_commit && at.duration_since(written).is_ok_and(|gap| gap < CHECKOUT_TIME))
}

/// Returns whether git's index has an entry with this time and size, as it has for each file that git has written. So
/// has an edit that was staged before any scan, which costs a needless question.
fn is_in_index(repository: &Path, written: SystemTime, size: u64) -> bool {
    let Ok(index) = fs::read(repository.join("index")) else { return false };
    let time = written.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let [seconds, nanoseconds, size] = [time.as_secs() as u32, time.subsec_nanos(), size as u32].map(u32::to_be_bytes);
    // gitformat-index(5): seconds, nanoseconds, five other numbers and the size. Some builds keep no nanoseconds.
    index.windows(32).any(|entry| {
        entry[..4] == seconds && entry[28..] == size && (entry[4..8] == nanoseconds || entry[4..8] == [0; 4])
    })
}

/// In a submodule or a further work tree, `.git` is a file that names the repository.
fn repository_of(directory: &Path) -> Option<PathBuf> {
    let entry = directory.join(".git");
    if !fs::metadata(&entry).ok()?.is_file() {
        return Some(entry);
    }
    Some(directory.join(fs::read_to_string(entry).ok()?.strip_prefix("gitdir: ")?.trim_end()))
}

/// Returns when `HEAD` was last set, and whether that was by a commit, which writes no files.
fn last_move(repository: &Path) -> io::Result<(SystemTime, bool)> {
    let mut log = File::open(repository.join("logs/HEAD"))?;
    let status = log.metadata()?;
    log.seek(SeekFrom::Start(status.len().saturating_sub(LOG_TAIL_BYTES)))?;
    let mut tail = Vec::new();
    log.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
    let is_commit = String::from_utf8_lossy(&tail).lines().next_back().is_some_and(|line| line.contains("\tcommit"));
    Ok((status.modified()?, is_commit))
}
