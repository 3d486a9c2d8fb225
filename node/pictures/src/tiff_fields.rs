//! Parses the directories of tagged fields (IFDs) that TIFF, Exif and most RAW files consist of (TIFF 6.0, section 2).
//!
//! The existing TIFF and Exif libraries either need the whole file, or refuse camera manufacturers' headers and maker
//! notes.

use std::ops::Range;

use image::metadata::Orientation;

use crate::excerpts::{FileExcerpts, Parsed, big_endian};

pub(crate) const WIDTH: u16 = 256;
pub(crate) const HEIGHT: u16 = 257;
pub(crate) const BITS_PER_SAMPLE: u16 = 258;
pub(crate) const COMPRESSION: u16 = 259;
pub(crate) const PHOTOMETRIC: u16 = 262;
pub(crate) const STRIP_OFFSETS: u16 = 273;
pub(crate) const ORIENTATION: u16 = 274;
pub(crate) const STRIP_LENGTHS: u16 = 279;
pub(crate) const TILE_OFFSETS: u16 = 324;
pub(crate) const TILE_LENGTHS: u16 = 325;
pub(crate) const SUB_DIRECTORIES: u16 = 330;
pub(crate) const JPEG_OFFSET: u16 = 513;
pub(crate) const JPEG_LENGTH: u16 = 514;
pub(crate) const EXIF_DIRECTORY: u16 = 34_665;

/// Values of [`COMPRESSION`].
pub(crate) const UNCOMPRESSED: u64 = 1;
pub(crate) const OLD_JPEG: u64 = 6;
pub(crate) const JPEG: u64 = 7;

/// Size of a field, which consists of a tag, a type, a count, and the values or their offset.
pub(crate) const FIELD_BYTES: usize = 12;
/// Maximum number of fields read from one directory. Cameras write about a hundred.
const MAX_FIELDS: u64 = 1024;

pub(crate) fn is_tiff(file: &[u8]) -> bool {
    file.starts_with(b"II*\0") || file.starts_with(b"MM\0*")
}

/// The byte order and base offset for reading a TIFF structure within a file.
#[derive(Clone, Copy)]
pub(crate) struct TiffBlock<'a> {
    pub(crate) file: &'a FileExcerpts,
    /// The file position that offsets are relative to.
    pub(crate) base: u64,
    pub(crate) is_little_endian: bool,
}

impl<'a> TiffBlock<'a> {
    /// Reads the byte order that is stated at `base`.
    pub(crate) fn at(file: &'a FileExcerpts, base: u64) -> Parsed<Self> {
        Ok(Self { file, base, is_little_endian: file.get(base, 2)? == b"II" })
    }

    pub(crate) fn decode(self, bytes: &[u8]) -> u64 {
        if self.is_little_endian { big_endian(bytes.iter().rev()) } else { big_endian(bytes) }
    }

    /// Reads a number of `width` bytes at the file position `place`. Returns 0 beyond the end of the file.
    pub(crate) fn read(self, place: u64, width: u64) -> Parsed<u64> {
        Ok(self.decode(self.file.get(place, width)?))
    }

    /// Reads the directory at the file position `place`.
    pub(crate) fn directory(self, place: u64) -> Parsed<TiffDirectory<'a>> {
        // An offset of 0 means that there is no directory.
        let count = if place == self.base { 0 } else { self.read(place, 2)?.min(MAX_FIELDS) };
        let start = place + 2;
        Ok(TiffDirectory {
            block: self,
            start,
            fields: self.file.get(start, count * FIELD_BYTES as u64)?.as_chunks().0,
        })
    }
}

/// A directory of fields. A directory that is absent or lies beyond the end of the file is empty.
#[derive(Clone, Copy)]
pub(crate) struct TiffDirectory<'a> {
    pub(crate) block: TiffBlock<'a>,
    /// The file position of the first field.
    start: u64,
    fields: &'a [[u8; FIELD_BYTES]],
}

/// Where the values of a field are in the file.
pub(crate) struct TiffValues {
    pub(crate) place: Range<u64>,
    /// The size of each value in bytes. It is at most 4, so offset calculations cannot overflow.
    width: u64,
}

impl<'a> TiffDirectory<'a> {
    /// Reads the first directory, which the TIFF header at `base` points to.
    pub(crate) fn first(file: &'a FileExcerpts, base: u64) -> Parsed<Self> {
        let block = TiffBlock::at(file, base)?;
        block.directory(base + block.read(base + 4, 4)?)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.fields.is_empty()
    }

    pub(crate) fn next(self) -> Parsed<Self> {
        if self.is_empty() {
            return Ok(self);
        }
        let offset = self.block.read(self.start + self.fields.as_flattened().len() as u64, 4)?;
        self.block.directory(self.block.base + offset)
    }

    /// Returns the directory that a field points to, or that it holds as bytes.
    pub(crate) fn child(self, tag: u16) -> Parsed<Self> {
        match self.values(tag) {
            Some(TiffValues { place, width: 1 }) => self.block.directory(place.start),
            _ => self.block.directory(self.block.base + self.number(tag)?.unwrap_or(0)),
        }
    }

    /// Returns the largest value count among the fields whose tag satisfies `has_tag`, or `None` if the directory has
    /// too many fields to read.
    pub(crate) fn most_values(self, has_tag: impl Fn(u64) -> bool) -> Option<u64> {
        if self.fields.len() as u64 == MAX_FIELDS {
            return None;
        }
        let fields = self.fields.iter().filter(|field| has_tag(self.block.decode(&field[..2])));
        Some(fields.map(|field| self.block.decode(&field[4..8])).max().unwrap_or(0))
    }

    pub(crate) fn has(self, tag: u16) -> bool {
        self.values(tag).is_some()
    }

    /// Locates the values of the field `tag`, if they are bytes, text or integers.
    pub(crate) fn values(self, tag: u16) -> Option<TiffValues> {
        let index = self.fields.iter().position(|field| self.block.decode(&field[..2]) == u64::from(tag))?;
        let field = &self.fields[index];
        let width = match self.block.decode(&field[2..4]) {
            1 | 2 | 6 | 7 => 1,
            3 | 8 => 2,
            4 | 9 | 13 => 4,
            _ => return None,
        };
        let length = width * self.block.decode(&field[4..8]);
        let start = if length <= 4 {
            self.start + (index * FIELD_BYTES + 8) as u64
        } else {
            self.block.base + self.block.decode(&field[8..])
        };
        Some(TiffValues { place: start..start + length, width })
    }

    /// Returns the raw bytes of the first `limit` values of a field, truncated to the size of one excerpt.
    pub(crate) fn bytes(self, tag: u16, limit: u64) -> Parsed<&'a [u8]> {
        let Some(TiffValues { place, width }) = self.values(tag) else { return Ok(&[]) };
        self.block.file.get(place.start, (place.end - place.start).min(limit * width))
    }

    pub(crate) fn numbers(self, tag: u16, limit: u64) -> Parsed<Vec<u64>> {
        let Some(TiffValues { width, .. }) = self.values(tag) else { return Ok(Vec::new()) };
        Ok(self.bytes(tag, limit)?.chunks_exact(width as usize).map(|bytes| self.block.decode(bytes)).collect())
    }

    pub(crate) fn number(self, tag: u16) -> Parsed<Option<u64>> {
        Ok(self.numbers(tag, 1)?.pop())
    }

    /// Returns the file range whose offset and length are stored in the fields `offset_tag` and `length_tag`.
    pub(crate) fn range(self, offset_tag: u16, length_tag: u16) -> Parsed<Option<Range<u64>>> {
        let Some(offset) = self.number(offset_tag)? else { return Ok(None) };
        let Some(length) = self.number(length_tag)? else { return Ok(None) };
        let start = self.block.base + offset;
        Ok(Some(start..start + length))
    }

    pub(crate) fn orientation(self) -> Parsed<Option<Orientation>> {
        Ok(self.number(ORIENTATION)?.and_then(|value| Orientation::from_exif(value.try_into().ok()?)))
    }
}
