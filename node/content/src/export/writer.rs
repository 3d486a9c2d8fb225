//! Writes content to a file, turning blocks of zeros into holes. Used by `get` and by two-way folders.

use std::{
    fs::File,
    io,
    sync::{Arc, Mutex},
};

use p2p_node_platform::PositionedIo as _;
use p2p_node_util::lock;

/// The smallest hole that common file systems support.
const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Whether all bytes are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(BLOCK_BYTES).all(|block| *block == ZEROS[..block.len()])
}

/// A file that is written in pieces, in any order. Every method blocks.
#[derive(Debug)]
pub struct ContentWriter {
    file: Arc<File>,
    /// The length of the file as an earlier attempt left it.
    pub(super) existing_len: u64,
    /// The current length of the file. The mutex is held while writing: the kernel serialises writes to a file by
    /// making other writers spin, whereas the mutex lets them sleep.
    len: Mutex<u64>,
}

impl ContentWriter {
    /// Creates a writer for a new, empty file.
    pub fn of_empty(file: Arc<File>) -> Self {
        Self { file, existing_len: 0, len: Mutex::new(0) }
    }

    /// Creates a writer for a file that may hold data from an earlier attempt.
    pub fn resume(file: Arc<File>) -> io::Result<Self> {
        let existing_len = file.metadata()?.len();
        Ok(Self { file, existing_len, len: Mutex::new(existing_len) })
    }

    /// Returns the file being written.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Writes `bytes` at `offset`, skipping blocks of zeros where the file already reads as zeros.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut len = lock(&self.len);
        let mut write = |from: usize, to: usize| {
            if from < to {
                self.file.write_all_at(&bytes[from..to], offset + from as u64)?;
                *len = len.max(offset + to as u64);
            }
            io::Result::Ok(())
        };
        let mut unwritten = 0;
        let mut at = 0;
        while at < bytes.len() {
            let position = offset + at as u64;
            let end = bytes.len().min(at + BLOCK_BYTES - (position % BLOCK_BYTES as u64) as usize);
            if is_zero(&bytes[at..end]) && (position >= self.existing_len || self.reads_as_zeros(position, end - at)) {
                write(unwritten, at)?;
                unwritten = end;
            }
            at = end;
        }
        write(unwritten, bytes.len())
    }

    /// Returns whether an earlier attempt has left `bytes` at `offset`.
    pub fn has_at(&self, bytes: &[u8], offset: u64) -> bool {
        if offset + bytes.len() as u64 > self.existing_len {
            return false;
        }
        let mut found = vec![0; bytes.len()];
        self.file.read_exact_at(&mut found, offset).is_ok() && found == bytes
    }

    fn reads_as_zeros(&self, position: u64, length: usize) -> bool {
        let found = &mut [0; BLOCK_BYTES][..length];
        self.file.read_exact_at(found, position).is_ok() && is_zero(found)
    }

    /// Sets the file's length to `size`. It may differ because of a trailing hole or an earlier attempt.
    pub fn finish(&self, size: u64) -> io::Result<&File> {
        if *lock(&self.len) != size {
            self.file.set_len(size)?;
        }
        Ok(&self.file)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sparse_write_overwrites_any_previous_content(
            runs in prop::collection::vec((0_u8..2, 0_usize..9000), 0..6),
            before in (0_u8..2, 0_usize..30_000),
            offset in 0_usize..5000,
        ) {
            let bytes: Vec<u8> = runs.into_iter().flat_map(|(byte, length)| vec![byte; length]).collect();
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(&file, vec![before.0; before.1])?;
            let writer = super::ContentWriter::resume(file.reopen()?.into())?;
            writer.write_at(&bytes, offset as u64)?;
            writer.finish((offset + bytes.len()) as u64)?;
            prop_assert!(std::fs::read(&file)?[offset..] == bytes);
        }
    }
}
