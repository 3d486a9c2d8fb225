//! What the trash keeps, and which versions must wait for it (law 15).

use p2p_protocol::catalogue::{Publication, WriterKind};
use serde::{Deserialize, Serialize};

use super::periods::is_timed;

/// How the names of editors' lock and temporary files begin and end.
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

/// Returns whether the trash leaves out a deleted entry, because programs make and delete such ones all day.
pub fn is_scratch(path: &[String], is_directory: bool) -> bool {
    let Some((name, above)) = path.split_last() else { return false };
    let is_temporary = SCRATCH_NAMES.iter().any(|(start, end)| name.starts_with(start) && name.ends_with(end));
    above.iter().any(|folder| folder == ".git") || is_temporary && !is_directory
}

/// Returns whether the trash keeps what `version` deletes. restic's `prune` and an add with `--keep` mean to free it.
pub(crate) fn deletes_into_trash(version: &Publication) -> bool {
    let has_count = version.terms().policy.keep.is_some_and(|keep| keep > 0);
    version.writer_kind() != Some(WriterKind::Restic) && (is_timed(version) || !has_count)
}

/// A version with content, as far as the trash cares.
#[derive(Clone, Copy, Debug)]
pub struct TrashSource {
    pub number: u64,
    pub is_own: bool,
    /// Whether the trash keeps what it has deleted of the versions before it.
    pub deletes_into_trash: bool,
}

/// How far this machine has come with the deleted files of a name. Times are seconds of its running time. Losing the
/// record only repeats work.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct TrashRecord {
    pub name: String,
    /// This machine's versions up to this number may go.
    pub examined: u64,
    /// When the period of the oldest batch began.
    pub oldest: Option<u64>,
    pub failure: Option<TrashFailure>,
}

/// Versions that stay whole, because their deleted files cannot be linked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrashFailure {
    pub first_try: u64,
    pub last_try: u64,
    /// The highest version that had been replaced at the first try.
    pub version: u64,
}

impl TrashRecord {
    /// Returns how many `versions`, newest first, reach back to this machine's oldest that may have files for the
    /// trash.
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

    /// Returns whether to link deleted files now. Versions that have stayed for a whole trash period after a failure
    /// have served as the trash themselves, and then count as examined.
    pub fn begin_try(&mut self, now: u64, retry_seconds: u64, trash_seconds: u64) -> bool {
        if self.failure.is_some_and(|failure| now.abs_diff(failure.last_try) < retry_seconds) {
            return false;
        }
        if let Some(served) = self.failure.take_if(|of| now.saturating_sub(of.first_try) > trash_seconds) {
            self.examined = self.examined.max(served.version);
        }
        true
    }

    /// Notes that a try has failed, when `version` is the highest that has been replaced.
    pub fn note_failure(&mut self, now: u64, version: u64) {
        let first = self.failure.unwrap_or(TrashFailure { first_try: now, last_try: now, version });
        self.failure = Some(TrashFailure { first_try: first.first_try.min(now), last_try: now, ..first });
    }

    /// Returns the time since which the oldest batch has been due, if it is.
    pub fn due_since(&self, now: u64, trash_seconds: u64) -> Option<u64> {
        let start = self.oldest?;
        match now.checked_sub(start) {
            // A start in the future, after the index was rebuilt, is only set back.
            None => Some(0),
            Some(age) if age > trash_seconds => Some(start + trash_seconds + 1),
            Some(_) => None,
        }
    }
}
