//! Lets parsers work on the parts of a file that have been fetched so far. A parser that needs another part returns its
//! range, and is run again once that part has been fetched.

use std::{
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
};

/// The size of one fetched part. The first part always contains a JPEG's Exif block, which is the first or second
/// segment and at most 64 KiB long.
pub const EXCERPT_BYTES: u64 = 128 * 1024;
/// Maximum number of parts that a caller fetches before giving up. A photo needs one or two parts, a long video one
/// more for each track, and a RAW file up to three for each of its directories.
pub const MAX_EXCERPTS: usize = 32;

/// The bytes that a parser needs next: [`EXCERPT_BYTES`] at most, all within the file.
#[derive(Debug, PartialEq, Eq)]
pub struct MissingExcerpt(pub Range<u64>);

pub(crate) type Parsed<T> = Result<T, MissingExcerpt>;

/// The parts of a file that have been fetched.
#[derive(Debug)]
pub struct FileExcerpts {
    pub(crate) size: u64,
    /// Each part with its offset in the file. Parts may overlap.
    parts: Vec<(u64, Vec<u8>)>,
}

impl FileExcerpts {
    /// Creates an empty set of parts for a file of `size` bytes.
    pub fn new(size: u64) -> Self {
        Self { size, parts: Vec::new() }
    }

    /// Adds the part that starts at `offset`.
    pub fn insert(&mut self, offset: u64, bytes: Vec<u8>) {
        self.parts.push((offset, bytes));
    }

    /// Returns `length` bytes at `offset`, truncated to the end of the file and to the size of one part. Fails with the
    /// missing range if they have not been fetched.
    pub(crate) fn get(&self, offset: u64, length: u64) -> Parsed<&[u8]> {
        let available = self.size.saturating_sub(offset).min(EXCERPT_BYTES);
        let length = length.min(available) as usize;
        if length == 0 {
            return Ok(&[]);
        }
        let found = self.parts.iter().find_map(|(start, bytes)| {
            let skipped = usize::try_from(offset.checked_sub(*start)?).ok()?;
            bytes.get(skipped..)?.get(..length)
        });
        found.ok_or(MissingExcerpt(offset..offset + available))
    }

    pub(crate) fn head(&self) -> Parsed<&[u8]> {
        self.get(0, EXCERPT_BYTES)
    }

    pub(crate) fn tail(&self) -> Parsed<&[u8]> {
        self.get(self.size.saturating_sub(EXCERPT_BYTES), EXCERPT_BYTES)
    }

    /// Returns the first offset at which a fetched part has `marker`.
    pub(crate) fn find(&self, marker: &[u8]) -> Option<u64> {
        self.parts.iter().filter_map(|(start, bytes)| Some(start + memchr::memmem::find(bytes, marker)? as u64)).min()
    }

    /// Runs a third-party parser that expects a whole file. If it reads a part that has not been fetched, returns that
    /// range instead of its result.
    pub(crate) fn read_with<T>(&self, parse: impl FnOnce(&mut ExcerptReader) -> T) -> Parsed<T> {
        let mut reader = ExcerptReader { file: self, position: 0, missing: None };
        let parsed = parse(&mut reader);
        match reader.missing {
            Some(missing) => Err(missing),
            None => Ok(parsed),
        }
    }
}

pub(crate) struct ExcerptReader<'a> {
    file: &'a FileExcerpts,
    position: u64,
    missing: Option<MissingExcerpt>,
}

impl Read for ExcerptReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.file.get(self.position, buffer.len() as u64) {
            Ok(bytes) => {
                buffer[..bytes.len()].copy_from_slice(bytes);
                self.position += bytes.len() as u64;
                Ok(bytes.len())
            }
            Err(missing) => {
                self.missing = Some(missing);
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
    }
}

impl Seek for ExcerptReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(distance) => self.file.size.checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// Returns what follows each occurrence of `marker`.
pub(crate) fn after_each<'a>(bytes: &'a [u8], marker: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    memchr::memmem::find_iter(bytes, marker).map(move |at| &bytes[at + marker.len()..])
}

/// Decodes a big-endian number of up to eight bytes.
pub(crate) fn big_endian<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u64 {
    bytes.into_iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
