//! Decides which deleted files the trash keeps, and which versions must be retained until those files are in the trash.

use p2p_protocol::catalogue::{Publication, WriterKind};
use serde::{Deserialize, Serialize};

use super::periods::is_timed;

/// The prefix and suffix of the names of editors' lock files and temporary files.
const SCRATCH_NAMES: [(&str, &str); 12] = [
    ("~$", ""),
    (".~lock.", "#"),
    (".#", ""),
    ("#", "#"),
    (".", ".swp"),
    (".", ".swo"),
    (".", ".swx"),
    (".", ".kate-swp"),
    (".goutputstream-", ""),
    ("", "___jb_tmp___"),
    ("", ".tmp"),
    ("", "~"),
];

/// Returns whether a deleted entry is excluded from the trash. Programs constantly create and delete temporary files
/// and files inside `.git`.
pub fn is_scratch(path: &[String], is_directory: bool) -> bool {
    let Some((name, above)) = path.split_last() else { return false };
    let is_temporary = SCRATCH_NAMES.iter().any(|(start, end)| name.starts_with(start) && name.ends_with(end));
    above.iter().any(|folder| folder == ".git") || is_temporary && !is_directory
}

/// Returns whether the trash keeps what `version` deletes. It does not for restic's `prune` or an add with `--keep`,
/// which are meant to free space.
pub(crate) fn deletes_into_trash(version: &Publication) -> bool {
    let has_count = version.terms().policy.keep.is_some_and(|keep| keep > 0);
    version.writer_kind() != Some(WriterKind::Restic) && (is_timed(version) || !has_count)
}

/// The facts about a version with content that the trash rules need.
#[derive(Clone, Copy, Debug)]
pub struct TrashSource {
    pub number: u64,
    pub is_own: bool,
    /// Whether the trash keeps the files that this version deleted.
    pub deletes_into_trash: bool,
}

/// This machine's progress in moving a name's deleted files to the trash. Times are in seconds of its running time.
/// Losing the record only causes work to be repeated.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TrashRecord {
    pub name: String,
    /// This machine's versions up to this number have been checked for deleted files, and may be pruned.
    pub examined: u64,
    /// When the trash period of the oldest batch began.
    pub oldest: Option<u64>,
    pub failure: Option<TrashFailure>,
}

/// A failure to link deleted files into the trash. The versions that contain those files are retained meanwhile.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrashFailure {
    pub first_try: u64,
    pub last_try: u64,
    /// The highest version that had been replaced at the first try.
    pub version: u64,
}

impl TrashRecord {
    /// Returns how many of `versions`, given newest first, must be retained to include this machine's oldest version
    /// that may still have files for the trash.
    pub fn versions_needed(&self, versions: &[TrashSource]) -> u64 {
        let mut needed = 0;
        let mut is_protected = false;
        for (count, version) in (1..).zip(versions) {
            if is_protected && version.is_own && version.number > self.examined {
                needed = count;
            }
            is_protected |= version.deletes_into_trash;
        }
        needed
    }

    /// Returns whether to try linking deleted files into the trash now. Versions that were retained for a whole trash
    /// period after a failure have served the trash's purpose, and are marked as examined.
    pub fn begin_try(&mut self, now: u64, retry_seconds: u64, trash_seconds: u64) -> bool {
        if self.failure.is_some_and(|failure| now.abs_diff(failure.last_try) < retry_seconds) {
            return false;
        }
        if let Some(served) = self.failure.take_if(|of| now.saturating_sub(of.first_try) > trash_seconds) {
            self.examined = self.examined.max(served.version);
        }
        true
    }

    /// Records a failed attempt. `version` is the highest version that has been replaced.
    pub fn note_failure(&mut self, now: u64, version: u64) {
        let first = self.failure.unwrap_or(TrashFailure { first_try: now, last_try: now, version });
        self.failure = Some(TrashFailure { first_try: first.first_try.min(now), last_try: now, ..first });
    }

    /// Returns the time at which the oldest batch expired, if it has.
    pub fn due_since(&self, now: u64, trash_seconds: u64) -> Option<u64> {
        let start = self.oldest?;
        match now.checked_sub(start) {
            // The start is in the future after the store's index was rebuilt. Report it as due, which only resets the
            // start.
            None => Some(0),
            Some(age) if age > trash_seconds => Some(start + trash_seconds + 1),
            Some(_) => None,
        }
    }
}
