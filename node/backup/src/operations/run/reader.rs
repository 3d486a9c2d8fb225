//! Streams one stored file to `rustic_core`, and records read errors and size mismatches.
//!
//! On its own, `rustic_core` drops a file whose read fails, and keeps a file that ends early.

use std::{
    io::{self, Read},
    sync::{Arc, Mutex},
};

use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;
use p2p_node_util::lock;

use super::source::{PassContext, STATE_PATH};
use crate::{bridge::BridgedTask, operations::deps::FileBytes};

/// Files up to this size are prefetched, because `rustic_core` reads only one file per core at a time.
pub(super) const PREFETCH_FILE_BYTES: u64 = 256 << 10;
/// The number of bytes fetched in one step, while `rustic_core` processes the previous step's bytes.
const STEP_BYTES: usize = 2 << 20;

/// The result of one fetch step: the pieces read, and the rest of the stream unless it has ended.
type FetchedPieces = Result<(Vec<Bytes>, Option<FileBytes>), String>;

/// A reader for one file of a version. It fetches nothing until it is read or prefetched.
pub(super) struct VersionFile {
    context: Arc<PassContext>,
    path: String,
    /// The file's content, until the first fetch step takes it. The mutex only makes the reader `Sync`.
    unread: Mutex<Option<FileBytes>>,
    step: Option<BridgedTask<FetchedPieces>>,
    /// The fetched pieces that have not been read yet, in reverse order. None of them is empty.
    pieces: Vec<Bytes>,
    /// The number of bytes not fetched yet.
    left: u64,
}

async fn fetch_step(mut bytes: FileBytes) -> FetchedPieces {
    let mut pieces = Vec::new();
    let mut length = 0;
    while length < STEP_BYTES {
        let Some(piece) = bytes.try_next().await? else { return Ok((pieces, None)) };
        length += piece.len();
        pieces.push(piece);
    }
    Ok((pieces, Some(bytes)))
}

impl VersionFile {
    pub(super) fn new(context: Arc<PassContext>, path: String, size: u64, bytes: FileBytes) -> Self {
        Self { context, path, left: size, unread: Some(bytes).into(), step: None, pieces: Vec::new() }
    }

    pub(super) fn prefetch(&mut self) {
        if let Some(bytes) = lock(&self.unread).take() {
            if !self.path.starts_with(STATE_PATH) {
                let mut findings = lock(&self.context.findings);
                findings.read_files += 1;
                findings.read_bytes += self.left;
            }
            self.step = Some(self.context.bridge.spawn(fetch_step(bytes)));
        }
    }

    /// Waits for the next pieces. Returns `false` at the end of the file.
    fn advance(&mut self) -> Result<bool, String> {
        self.prefetch();
        let Some(step) = self.step.take() else { return Ok(false) };
        self.context.backend.check().map_err(|why| why.to_string())?;
        let (pieces, rest) = step.wait().map_err(|why| why.to_string())??;
        let length = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.left = remaining(self.left, length, rest.is_none())?;
        self.step = rest.map(|rest| self.context.bridge.spawn(fetch_step(rest)));
        self.pieces = pieces.into_iter().rev().filter(|piece| !piece.is_empty()).collect();
        self.context.progress.send_modify(|progress| progress.bytes += length);
        Ok(true)
    }

    /// Reads no further than the end of the next piece.
    fn read_piece(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(piece) = self.pieces.last_mut() {
                let length = piece.len().min(buffer.len());
                piece.copy_to_slice(&mut buffer[..length]);
                self.pieces.pop_if(|piece| piece.is_empty());
                return Ok(length);
            }
            match self.advance() {
                Ok(true) => {}
                Ok(false) => return Ok(0),
                Err(why) => {
                    lock(&self.context.findings).nodes -= 1;
                    self.context.note_lacking(&self.path, &why);
                    return Err(io::Error::other(why));
                }
            }
        }
    }
}

/// Returns the number of bytes left in a file after reading `length` more. Fails if the file is longer or shorter than
/// its recorded size.
fn remaining(left: u64, length: u64, is_last: bool) -> Result<u64, String> {
    let left = left.checked_sub(length).filter(|left| !is_last || *left == 0);
    left.ok_or_else(|| "its size differs from the size recorded in its folder".to_owned())
}

impl Read for VersionFile {
    /// Fills the whole buffer unless the file ends. After each short read, `rustic_core`'s chunker shrinks its buffer
    /// for the rest of the file, so it would soon read byte by byte.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        fill(buffer, |rest| self.read_piece(rest))
    }
}

/// Calls `read` until the buffer is full or the input has ended, and returns the length.
fn fill(buffer: &mut [u8], mut read: impl FnMut(&mut [u8]) -> io::Result<usize>) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match read(&mut buffer[filled..])? {
            0 => break,
            length => filled += length,
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_read_is_short() {
        let mut pieces = Read::chain(Read::chain(&b"abc"[..], &b"d"[..]), &b"efghij"[..]);
        let mut buffer = [0; 4];
        for expected in ["abcd", "efgh", "ij", ""] {
            let length = fill(&mut buffer, |rest| pieces.read(rest)).expect("it is in memory");
            assert_eq!(&buffer[..length], expected.as_bytes());
        }
    }

    #[test]
    fn file_that_ends_early_or_late_is_an_error() {
        assert_eq!([remaining(10, 4, false), remaining(6, 6, true)], [Ok(6), Ok(0)]);
        assert!(remaining(10, 4, true).is_err() && remaining(10, 11, false).is_err());
    }
}
