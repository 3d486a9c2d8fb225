//! Tells a pattern file that git or a restore may have written from one that its user has edited in place.
//!
//! Many of git's commands leave no trace in its log or its index, but each writes a new file. So do some editors, which
//! costs their users a question.

use std::path::Path;

use p2p_node_platform as platform;

use super::PATTERN_FILE;

/// Returns a number that the pattern file in `place` keeps until it is replaced, if the disk can tell. Blocks.
pub(super) fn pattern_file_identity(place: &Path) -> Option<u64> {
    // It may be a link to `.gitignore`.
    lasting_identity(&place.join(PATTERN_FILE))
}

/// Returns a number that what `path` leads to keeps when it is moved, if the disk can tell. Blocks.
pub fn lasting_identity(path: &Path) -> Option<u64> {
    let file = platform::canonicalize(path).ok()?;
    // ext4 reuses an inode at once, and NTFS a time of birth.
    let born = platform::birth_time(&file).filter(|time| !time.is_zero())?;
    Some(platform::link_status(&file).ok()?.id.inode.rotate_left(32) ^ born.as_nanos() as u64)
}

/// Returns a time for a pattern file that is stored without one, by which [`may_be_put_back`] knows it.
pub(crate) fn put_back_time() -> platform::FileTime {
    /// More than any disk rounds a time by.
    const AGE_SECONDS: i64 = 10;
    (std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() - AGE_SECONDS, 0)
}

/// Returns whether the new pattern file in `place` may be an earlier one. Blocks.
pub(super) fn may_be_put_back(place: &Path) -> bool {
    // `get`, rsync, restic and tar give a file its old time. An editor's is never older than the file.
    let file = place.join(PATTERN_FILE);
    let modified = file.metadata().and_then(|found| found.modified()).ok();
    let born = platform::birth_time(&file).map(|time| std::time::UNIX_EPOCH + time);
    modified < born || place.ancestors().any(|directory| directory.join(".git").exists())
}
