//! Cuts files into blobs with the repository's chunker (restic's references, "Backups and Deduplication").
//!
//! The cuts must be those that earlier snapshots have, or an edited file would share no blob with its predecessor.

use bytes::{Bytes, BytesMut};
use rustic_cdc::{Rabin64, RollingHash64 as _};
use rustic_core::repofile::{Chunker, ConfigFile};

use super::backend::one_line;
use crate::error::{BackupError, Result};

/// The rolling hash covers 2^6 bytes.
const WINDOW_BITS: u32 = 6;

/// Cuts one file after another. It is reused, because building its tables takes longer than hashing a small file.
pub(crate) struct BlobCutter {
    rabin: Rabin64,
    /// A blob ends where these bits of the hash are zero.
    mask: u64,
    min_bytes: usize,
    max_bytes: usize,
    pending: BytesMut,
    /// The length of the start of `pending` that is known to have no cut, or 0 before the hash is started.
    scanned: usize,
}

impl BlobCutter {
    pub(crate) fn new(config: &ConfigFile) -> Result<Self> {
        let polynomial = config.poly().map_err(|why| BackupError::Internal(one_line(&why)))?;
        let average = config.chunk_size().max(1);
        let (min_bytes, max_bytes) = match config.chunker() {
            Chunker::Rabin => (config.chunk_min_size().max(1), config.chunk_max_size()),
            Chunker::FixedSize => (average, average),
        };
        let rabin = Rabin64::new_with_polynom(WINDOW_BITS, &polynomial);
        Ok(Self { rabin, mask: average as u64 - 1, min_bytes, max_bytes, pending: BytesMut::new(), scanned: 0 })
    }

    /// Returns whether a file of `length` bytes is always a single blob.
    pub(crate) fn is_one_blob(&self, length: usize) -> bool {
        (1..=self.min_bytes).contains(&length)
    }

    /// Appends to the current file, and returns the blobs that are complete.
    pub(crate) fn push(&mut self, piece: &[u8]) -> Vec<Bytes> {
        self.pending.extend_from_slice(piece);
        std::iter::from_fn(|| self.find_cut().map(|length| self.pending.split_to(length).freeze())).collect()
    }

    /// Ends the current file, and returns its last blob.
    pub(crate) fn finish(&mut self) -> Option<Bytes> {
        self.scanned = 0;
        Some(std::mem::take(&mut self.pending).freeze()).filter(|rest| !rest.is_empty())
    }

    fn find_cut(&mut self) -> Option<usize> {
        let Self { rabin, mask, min_bytes, max_bytes, pending, scanned } = self;
        if *scanned == 0 {
            let window = pending.get(min_bytes.saturating_sub(1 << WINDOW_BITS)..*min_bytes)?;
            rabin.reset_and_prefill_window(&mut window.iter().copied());
            *scanned = *min_bytes;
        }
        let mut length = *scanned;
        let mut bytes = pending[length..].iter();
        while length < *max_bytes && rabin.hash & *mask != 0 {
            let Some(byte) = bytes.next() else {
                *scanned = length;
                return None;
            };
            rabin.slide(*byte);
            length += 1;
        }
        *scanned = 0;
        Some(length)
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn cuts_depend_on_the_content_alone() {
        let mut cutter = BlobCutter::new(&ConfigFile::new(2, Default::default(), 0x003D_A335_8B4D_C173)).unwrap();
        let mut lengths = |file: &[u8], piece_bytes| {
            let mut blobs = Vec::from_iter(file.chunks(piece_bytes).flat_map(|piece| cutter.push(piece)));
            blobs.extend(cutter.finish());
            assert!(blobs.concat() == file);
            Vec::from_iter(blobs.iter().map(Bytes::len))
        };
        let mut file = vec![0; 12 << 20];
        assert_eq!(lengths(&file, 1 << 20), [512 << 10; 24]);
        assert_eq!(lengths(&[], 1), [0; 0]);
        StdRng::seed_from_u64(1).fill_bytes(&mut file);
        let whole = lengths(&file, file.len());
        assert!(whole.len() > 4, "{whole:?}");
        assert_eq!(lengths(&file, 4099), whole);
        assert_eq!(lengths(&file[100..], 1 << 20)[2..], whole[2..]);
    }
}
