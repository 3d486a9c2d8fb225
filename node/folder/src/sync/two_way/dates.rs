//! Syncs a file's date when its user sets that back, as photo tools do. Any other new time is not a change.
//!
//! Dates only ever move backwards, so machines cannot undo each other's, even if one of them ignores dates. The record
//! has no times: the stored date is read from the entry's root.

use std::io;

use futures::{StreamExt as _, stream};
use p2p_node_platform::{FileHandle as _, FileTime};
use p2p_node_util::lock;
use p2p_protocol::dag::ChildLink;

use super::{OpenFolder, entry::EntryDigest, record::DirectoryKey, round::TwoWayRound, send::FoundChanges};

/// A date counts as set back if it is more than this before the stored one. FAT's times shift with the time zone.
const MIN_CORRECTION_SECONDS: i64 = 86_400;
/// FAT rounds times to this.
pub(super) const ROUNDING_SECONDS: i64 = 2;
const CONCURRENT_ROOTS: usize = 32;

/// A scanned file that has its recorded bytes under a new stamp.
pub(super) struct TouchedFile {
    /// The index of its directory in the scan.
    pub(super) index: usize,
    pub(super) name: String,
    pub(super) digest: EntryDigest,
    /// The root of its stored entry.
    pub(super) root: ChildLink,
}

/// A recorded file that another machine has sent again with the same bytes, and perhaps with an earlier date.
#[derive(Debug)]
pub(super) struct ResentFile {
    pub(super) directory: DirectoryKey,
    pub(super) disk_name: String,
    pub(super) root: ChildLink,
}

impl TwoWayRound<'_> {
    /// Returns each of the `files` with its stored date, if it has one. A file whose root is unavailable is left out.
    async fn with_stored_dates<F>(&self, files: Vec<F>, root_of: fn(&F) -> ChildLink) -> Vec<(F, Option<FileTime>)> {
        let reads = stream::iter(files).map(|file| async move {
            let date = self.snapshot.reader.modified(root_of(&file)).await;
            lock(&self.worker.save_watch).step();
            Some((file, date.ok()?))
        });
        reads.buffer_unordered(CONCURRENT_ROOTS).filter_map(std::future::ready).collect().await
    }

    /// Adds the touched files whose dates were set back to the changes, and records the new stamps of the others. One
    /// that cannot be checked keeps its old stamp, so that the next scan tries again.
    pub(super) async fn find_corrected_dates(&self, mut found: FoundChanges) -> io::Result<FoundChanges> {
        if found.touched.is_empty() {
            return Ok(found);
        }
        let dated = self.with_stored_dates(std::mem::take(&mut found.touched), |file| file.root).await;
        let sorted = self.folder.with(move |folder| {
            for (TouchedFile { index, name, digest, .. }, stored) in dated {
                let scanned = &mut found.scan.directories[index];
                let (Some(key), Some(file)) = (scanned.key, scanned.files.get_mut(&name)) else { continue };
                if stored.is_some_and(|(stored, _)| stored.saturating_sub(file.modified) > MIN_CORRECTION_SECONDS) {
                    file.is_backdated = true;
                    found.changed.push((index, name));
                } else {
                    folder.note_as_scanned(key, &name, file, digest);
                }
            }
            found.changed.sort_unstable();
            Ok(found)
        });
        sorted.await
    }

    /// Gives the `files` their stored dates, where those are earlier than the ones on the disk.
    pub(super) async fn apply_corrected_dates(&self, files: Vec<ResentFile>) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let dated = self.with_stored_dates(files, |file| file.root).await;
        let applied = self.folder.with(move |folder| {
            for (file, date) in dated {
                // A date is no reason to hold anything back, and a file of another user refuses it.
                if let Some(Err(error)) = date.map(|date| folder.set_earlier_date(&file, date)) {
                    tracing::debug!(%error, "cannot set the date of a file back");
                }
            }
            Ok(())
        });
        applied.await
    }
}

impl OpenFolder {
    fn set_earlier_date(&self, resent: &ResentFile, date: FileTime) -> io::Result<()> {
        let ResentFile { directory, disk_name, .. } = resent;
        let above = self.open(*directory)?;
        let file = above.open_file(disk_name)?;
        if file.status()?.modified.0.saturating_sub(date.0) <= ROUNDING_SECONDS {
            return Ok(());
        }
        self.check_unchanged(&above, disk_name, self.record.file(*directory, disk_name))?;
        above.set_time_of(disk_name, date)
    }
}
