//! Overwrites removed chunks, so that their bytes do not stay readable on the disk.
//!
//! Compaction leaves segments with few dead bytes in place (`reclaim.rs`). In those, the scrub (`scrub.rs`)
//! overwrites the payload of each chunk record that the index does not point to. Removed bytes are therefore gone after
//! the next full pass, or after the pass that follows an early deletion. Dead payloads are read in every pass and
//! written once.
//!
//! This is safe because the index drops a location only after the deletion or the compacted copy is synced, so a replay
//! always finds that later record. Like compaction, overwriting trusts the index. Headers stay, so that the log remains
//! readable. The filler is a pattern rather than zeros, to tell overwritten records from damaged ones, whose chunks are
//! fetched again.
//!
//! The guarantee covers chunk payloads in segment files, and the values that may name files. It excludes other values,
//! quarantined copies, old blocks on copy-on-write file systems or flash, and the freed blocks of deleted segments.
//!
//! No command reports how many freed bytes are still waiting to be overwritten. Because overwriting trusts the index,
//! the scrub overwrites the local copy of a chunk if the index loses its entry while the daemon runs.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::Arc,
};

use super::disk::{Disk, DiskFile, WRITE_BYTES};

/// Filler that is repeated from the first byte of an overwritten payload.
const PATTERN: [u8; 8] = *b"p2pgone\n";

/// Returns whether the payload is completely overwritten with the pattern.
pub(super) fn is_overwritten(payload: &[u8]) -> bool {
    payload.chunks(PATTERN.len()).all(|part| PATTERN.starts_with(part))
}

/// Overwrites payloads in one segment. After an error it logs once and leaves the rest to the next pass.
pub(super) struct Overwriter<'a> {
    disk: &'a dyn Disk,
    path: &'a Path,
    /// The segment, opened for writing on first use.
    file: Option<Arc<dyn DiskFile>>,
    failed: bool,
}

impl<'a> Overwriter<'a> {
    /// Creates an overwriter for the segment file at `path`.
    pub(super) fn new(disk: &'a dyn Disk, path: &'a Path) -> Self {
        Self { disk, path, file: None, failed: false }
    }

    /// Overwrites a payload of `length` bytes (at most 2 MiB) at `offset`, and returns the bytes written. Durable after
    /// [`Self::finish`].
    pub(super) fn overwrite(&mut self, offset: u64, length: usize) -> u64 {
        if self.failed {
            return 0;
        }
        let write = || {
            let file = match &self.file {
                Some(file) => Arc::clone(file),
                None => self.disk.open(self.path, true)?,
            };
            let bytes: Vec<u8> = PATTERN.iter().copied().cycle().take(length).collect();
            let mut slices: Vec<_> = bytes.chunks(WRITE_BYTES).map(IoSlice::new).collect();
            file.write_at(&mut slices, offset)?;
            Ok::<_, io::Error>(file)
        };
        match write() {
            Ok(file) => {
                self.file = Some(file);
                length as u64
            }
            Err(error) => {
                self.fail(&error);
                0
            }
        }
    }

    /// Syncs the overwritten payloads.
    pub(super) fn finish(mut self) {
        if let Some(Err(error)) = self.file.take().map(|file| file.sync()) {
            self.fail(&error);
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.failed = true;
        tracing::warn!(segment = %self.path.display(), %error, "cannot overwrite removed data; the next disk check tries again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fully_overwritten_payload_counts_as_overwritten() {
        let whole: Vec<u8> = PATTERN.iter().copied().cycle().take(30).collect();
        for length in 0..30 {
            assert!(is_overwritten(&whole[..length]), "{length}");
        }
        for at in 0..30 {
            let mut torn = whole.clone();
            torn[at] ^= 1;
            assert!(!is_overwritten(&torn), "{at}");
        }
        assert!(!is_overwritten(&[0; 30]));
    }
}
