//! Reads a segment despite bad sectors, so that a single bad sector does not prevent a node from starting.
//!
//! An unreadable page reads as zeros. The records in it then fail their checksums, and are fetched again like any other
//! damaged data.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    sync::{Arc, Mutex},
};

use p2p_node_platform::is_media_error;
use p2p_node_util::lock;

use super::disk::DiskFile;

/// The unit in which the system reports a bad sector.
const PAGE_BYTES: u64 = 4096;
/// Maximum bad pages skipped per segment. More suggest a loose cable or a lost mount, where the data still exists and
/// must not be written off. Startup therefore fails if a segment that it must read exceeds this limit.
const MAX_BAD_PAGES: usize = 64;

/// A file whose bad pages read as zeros.
#[derive(Debug)]
pub(super) struct SalvagedFile {
    file: Arc<dyn DiskFile>,
    bad_pages: Mutex<BTreeSet<u64>>,
}

impl SalvagedFile {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, bad_pages: Mutex::default() }
    }

    fn read_by_pages(&self, mut bytes: &mut [u8], mut offset: u64) -> io::Result<()> {
        // Nothing under this lock panics.
        let mut bad_pages = lock(&self.bad_pages);
        while !bytes.is_empty() {
            let (page, rest) = bytes.split_at_mut(bytes.len().min((PAGE_BYTES - offset % PAGE_BYTES) as usize));
            match self.file.read_at(page, offset) {
                Err(error) if is_media_error(&error) && bad_pages.len() < MAX_BAD_PAGES => {
                    bad_pages.insert(offset / PAGE_BYTES);
                    page.fill(0);
                }
                other => other?,
            }
            (bytes, offset) = (rest, offset + page.len() as u64);
        }
        Ok(())
    }
}

impl DiskFile for SalvagedFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        match self.file.read_at(bytes, offset) {
            Err(error) if is_media_error(&error) => self.read_by_pages(bytes, offset),
            other => other,
        }
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.file.write_at(slices, offset)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.file.set_length(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
