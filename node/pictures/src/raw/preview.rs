//! Validates the previews embedded in a RAW file, and extracts the one that best suits a thumbnail as a standalone JPEG
//! or TIFF.

use std::ops::Range;

use crate::{
    ClipPiece, PictureError, ThumbnailSize,
    excerpts::{FileExcerpts, Parsed, big_endian},
    thumbnail::{JPEG_START, TOLERATED_SCALE},
    tiff_fields::{
        BITS_PER_SAMPLE, COMPRESSION, FIELD_BYTES, HEIGHT, JPEG, OLD_JPEG, PHOTOMETRIC, STRIP_LENGTHS, STRIP_OFFSETS,
        TILE_LENGTHS, TILE_OFFSETS, TiffDirectory, UNCOMPRESSED, WIDTH,
    },
};

/// Maximum number of JPEG segments examined when searching for the picture's dimensions. Cameras write fewer than
/// twenty.
const MAX_SEGMENTS: usize = 64;
/// Maximum number of strips or tiles, enough for a preview with one strip for each row.
const MAX_CHUNKS: u64 = 8192;
/// The [`PHOTOMETRIC`] values of displayable pictures: grey, RGB and YCbCr. Other values denote sensor data, masks and
/// maps.
const VISIBLE_COLOURS: [u64; 3] = [1, 2, 6];
/// The tags that describe how pixels are stored, in ascending order (TIFF 6.0, appendix A).
const LAYOUT_TAGS: [u16; 16] = [256, 257, 258, 259, 262, 273, 277, 278, 279, 284, 322, 323, 324, 325, 347, 530];
const TIFF_HEADER_BYTES: u64 = 8;

struct RawPreview {
    width: u32,
    height: u32,
    pieces: Vec<ClipPiece>,
}

/// The previews that can be decoded.
pub(super) struct RawPreviews<'a> {
    file: &'a FileExcerpts,
    found: Vec<RawPreview>,
    /// The error to return if no preview is found.
    lack: PictureError,
}

impl<'a> RawPreviews<'a> {
    pub(super) fn new(file: &'a FileExcerpts) -> Self {
        Self { file, found: Vec::new(), lack: PictureError::NoPreview }
    }

    /// Returns the smallest preview that is sharp enough for `size`, which can save reading megabytes, or else the
    /// largest preview.
    pub(super) fn choose(mut self, size: ThumbnailSize) -> Result<Vec<ClipPiece>, PictureError> {
        self.found.sort_by_key(|preview| u64::from(preview.width) * u64::from(preview.height));
        let is_sharp = |preview: &RawPreview| size.fit(preview.width, preview.height) * TOLERATED_SCALE <= 1.0;
        match self.found.iter().position(is_sharp) {
            Some(index) => Ok(self.found.swap_remove(index).pieces),
            None => Ok(self.found.pop().ok_or(self.lack)?.pieces),
        }
    }

    /// Adds the byte range `jpeg` as a preview if the file has one and it is an ordinary JPEG. This excludes sensor
    /// data, which is often a lossless JPEG.
    pub(super) fn add_jpeg(&mut self, jpeg: Option<Range<u64>>) -> Parsed<()> {
        let Some(jpeg) = jpeg else { return Ok(()) };
        if jpeg.end > self.file.size {
            self.lack = PictureError::Damaged;
            return Ok(());
        }
        if jpeg.is_empty() || self.file.get(jpeg.start, 3)? != JPEG_START {
            return Ok(());
        }
        let mut place = jpeg.start + 2;
        for _ in 0..MAX_SEGMENTS {
            // A segment starts with a marker and a length. A frame header continues with the sample precision, the
            // height and the width (T.81, B.2.2).
            let Some(segment) = self.file.get(place, 9)?.first_chunk::<9>() else { break };
            match segment {
                [0xff, 0xc0..=0xc2, _, _, 8, ..] => {
                    let height = big_endian(&segment[5..7]) as u32;
                    let width = big_endian(&segment[7..]) as u32;
                    self.found.push(RawPreview { width, height, pieces: vec![ClipPiece::Copied(jpeg)] });
                    break;
                }
                [0xff, 0xff, ..] => place += 1,
                [0xff, 0xc4 | 0xdb..=0xfe, ..] => place += 2 + big_endian(&segment[2..4]),
                _ => break,
            }
        }
        Ok(())
    }

    /// Adds the strips or tiles of a directory as a preview if they form a displayable picture.
    pub(super) fn add_picture(&mut self, directory: TiffDirectory) -> Parsed<()> {
        // CR2 omits the photometric field for its JPEG, so that field is optional. Its small 16-bit picture is
        // rejected, because it is linear and would look black.
        if directory.number(PHOTOMETRIC)?.is_some_and(|colours| !VISIBLE_COLOURS.contains(&colours))
            || directory.number(BITS_PER_SAMPLE)?.is_some_and(|bits| bits != 8)
        {
            return Ok(());
        }
        let is_tiled = directory.has(TILE_OFFSETS);
        let offsets = directory.numbers(if is_tiled { TILE_OFFSETS } else { STRIP_OFFSETS }, MAX_CHUNKS)?;
        let lengths = directory.numbers(if is_tiled { TILE_LENGTHS } else { STRIP_LENGTHS }, MAX_CHUNKS)?;
        let Some(&start) = offsets.iter().min() else { return Ok(()) };
        let Some(end) = offsets.iter().zip(lengths).map(|(offset, length)| offset + length).max() else {
            return Ok(());
        };
        let is_whole_jpeg = offsets.len() == 1 && !directory.has(tiff::tags::Tag::JPEGTables.to_u16());
        match directory.number(COMPRESSION)?.unwrap_or(UNCOMPRESSED) {
            OLD_JPEG | JPEG if is_whole_jpeg => self.add_jpeg(Some(start..end))?,
            UNCOMPRESSED | JPEG if end > self.file.size => self.lack = PictureError::Damaged,
            UNCOMPRESSED | JPEG if directory.has(PHOTOMETRIC) => self.found.push(RawPreview {
                width: directory.number(WIDTH)?.unwrap_or(0) as u32,
                height: directory.number(HEIGHT)?.unwrap_or(0) as u32,
                pieces: as_tiff(directory, start..end)?,
            }),
            _ => {}
        }
        Ok(())
    }
}

/// Builds a standalone TIFF from a directory: a header, the `pixels`, the field values that do not fit inline, and the
/// fields. Samples are one byte each, so the original's byte order does not matter.
fn as_tiff(directory: TiffDirectory, pixels: Range<u64>) -> Parsed<Vec<ClipPiece>> {
    const LONG: u16 = 4;
    // The cast truncates only offsets beyond 4 GiB, which no caller reads.
    let encode = |number: u64| (number as u32).to_be_bytes();
    let trailer_start = TIFF_HEADER_BYTES + (pixels.end - pixels.start);
    let mut trailer = Vec::new();
    let mut fields: Vec<u8> = Vec::new();
    for tag in LAYOUT_TAGS {
        let mut values = directory.numbers(tag, MAX_CHUNKS)?;
        if tag == STRIP_OFFSETS || tag == TILE_OFFSETS {
            for offset in &mut values {
                *offset = offset.saturating_sub(pixels.start) + TIFF_HEADER_BYTES;
            }
        }
        let value = match values[..] {
            [] => continue,
            [only] => only,
            _ => {
                let offset = trailer_start + trailer.len() as u64;
                trailer.extend(values.iter().copied().flat_map(encode));
                offset
            }
        };
        fields.extend([tag, LONG].map(u16::to_be_bytes).as_flattened());
        fields.extend([values.len() as u64, value].map(encode).as_flattened());
    }
    let header = [*b"MM\0*", encode(trailer_start + trailer.len() as u64)].concat();
    trailer.extend(((fields.len() / FIELD_BYTES) as u16).to_be_bytes());
    trailer.extend(fields);
    trailer.extend(encode(0));
    Ok(vec![ClipPiece::Written(header), ClipPiece::Copied(pixels), ClipPiece::Written(trailer)])
}
