//! Distinguishes a pattern file that the user edited in place from one that git or a restore tool may have replaced.
//!
//! Many git commands leave no trace in the reflog or the index, but all of them write a new file. Some editors also
//! write a new file, so their users get an unnecessary confirmation prompt.

use std::path::Path;

use p2p_node_platform as platform;

use super::PATTERN_FILE;

/// Returns an id of the pattern file in the directory `place` that changes when the file is replaced, or `None` if the
/// file system cannot provide one. Blocks.
pub(super) fn pattern_file_identity(place: &Path) -> Option<u64> {
    // Symbolic links are followed, because the pattern file may be a link to `.gitignore`.
    lasting_identity(&place.join(PATTERN_FILE))
}

/// Returns an id of the file at `path` that stays the same when the file is moved, or `None` if the file system cannot
/// provide one. Follows symbolic links. Blocks.
pub fn lasting_identity(path: &Path) -> Option<u64> {
    let file = platform::canonicalize(path).ok()?;
    // Inode number and creation time are combined, because ext4 reuses inode numbers immediately and NTFS reuses
    // creation times.
    let born = platform::birth_time(&file).filter(|time| !time.is_zero())?;
    Some(platform::link_status(&file).ok()?.id.inode.rotate_left(32) ^ born.as_nanos() as u64)
}

/// Returns the mtime to give a restored pattern file that has no stored mtime. It lies slightly in the past, so that
/// [`may_be_put_back`] recognises the file as restored.
pub(crate) fn put_back_time() -> platform::FileTime {
    /// Larger than the timestamp rounding of any file system.
    const AGE_SECONDS: i64 = 10;
    (std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() - AGE_SECONDS, 0)
}

/// Returns whether the new pattern file in the directory `place` may be an older version that git or a restore tool put
/// back. Blocks.
pub(super) fn may_be_put_back(place: &Path) -> bool {
    // `get`, rsync, restic and tar restore a file's old mtime, whereas a file saved by an editor never has an mtime
    // before its creation time.
    let file = place.join(PATTERN_FILE);
    let modified = file.metadata().and_then(|found| found.modified()).ok();
    let born = platform::birth_time(&file).map(|time| std::time::UNIX_EPOCH + time);
    modified < born || place.ancestors().any(|directory| directory.join(".git").exists())
}
