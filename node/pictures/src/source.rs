//! Decides which bytes of a file its thumbnail is made from, and what decodes them.

use std::ops::Range;

use image::metadata::Orientation;

use crate::{
    MediaFormat, PictureError, ThumbnailSize,
    excerpts::{FileExcerpts, MissingExcerpt, Parsed},
    movie::opening_clip,
    raw::RawLayout,
    thumbnail::JPEG_START,
    tiff_fields::{COMPRESSION, JPEG, JPEG_OFFSET, OLD_JPEG, TiffDirectory},
};

/// Early writers of tiles listed them as strips, so their offsets do not tell.
const TILE_WIDTH: u16 = 322;
/// The `tiff` crate takes 32 bytes for each value of a field, before it can be given a limit. A profile has fewer.
const MAX_FIELD_VALUES: u64 = 1 << 20;

/// A part of a shortened file.
#[derive(Debug, PartialEq, Eq)]
pub enum ClipPiece {
    /// These bytes of the original, all within it.
    Copied(Range<u64>),
    /// A header or an index that fits the shortened file.
    Written(Vec<u8>),
}

impl ClipPiece {
    /// Returns its length.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Copied(range) => range.end - range.start,
            Self::Written(bytes) => bytes.len() as u64,
        }
    }
}

/// What a thumbnail is made from: a whole picture, the preview in a RAW file, or the opening of a video.
#[derive(Debug, PartialEq, Eq)]
pub struct ThumbnailSource {
    /// Joined, they are a file of their own.
    pub pieces: Vec<ClipPiece>,
    /// Set if that file needs a [`Conversion`](crate::Conversion).
    pub converted_from: Option<MediaFormat>,
    /// For [`ThumbnailPlan::turned`](crate::ThumbnailPlan::turned).
    pub turn: Option<Orientation>,
}

impl ThumbnailSource {
    /// Reads the headers, or asks for more of the file. The inner error says why it can have no thumbnail.
    pub fn of(file: &FileExcerpts, size: ThumbnailSize) -> Result<Result<Self, PictureError>, MissingExcerpt> {
        if file.size == 0 {
            return Ok(Err(PictureError::Empty));
        }
        if let Some(layout) = RawLayout::of(file)? {
            return layout.preview(file, size);
        }
        let converted_from = MediaFormat::of(file)?;
        let whole = vec![ClipPiece::Copied(0..file.size)];
        // Both programs turn all but TIFF. libheif may still copy an Exif orientation, which no longer applies.
        let turn = Some(Orientation::NoTransforms);
        Ok(match converted_from {
            None => Ok(Self { pieces: whole, converted_from, turn: None }),
            Some(MediaFormat::Tiff) => Self::of_tiff(file)?,
            Some(MediaFormat::Heif) => Ok(Self { pieces: whole, converted_from, turn }),
            Some(_) => Ok(Self { pieces: opening_clip(file)?, converted_from, turn }),
        })
    }

    /// ffmpeg knows the most kinds of TIFF, but reports success with a blank picture for tiles and for JPEG.
    fn of_tiff(file: &FileExcerpts) -> Parsed<Result<Self, PictureError>> {
        let first = TiffDirectory::first(file, 0)?;
        if first.is_empty() {
            return Ok(Err(PictureError::Damaged));
        }
        let mut start = 0;
        let mut converted_from = None;
        match first.number(COMPRESSION)? {
            // Scanners wrap one whole JPEG in this way. Its stated length may cover only its headers.
            Some(OLD_JPEG) => match first.number(JPEG_OFFSET)? {
                Some(offset) if file.get(offset, 3)? == JPEG_START => start = offset,
                _ => return Ok(Err(PictureError::UnusualTiff)),
            },
            Some(JPEG) => {}
            _ if first.has(TILE_WIDTH) => {}
            _ => converted_from = Some(MediaFormat::Tiff),
        }
        // It reads only fields of TIFF 6.0, and the colour profile.
        let most_values = first.most_values(|tag| matches!(tag, 0..=532 | 34_675));
        if converted_from.is_none() && most_values.is_none_or(|count| count > MAX_FIELD_VALUES) {
            return Ok(Err(PictureError::UnusualTiff));
        }
        Ok(Ok(Self { pieces: vec![ClipPiece::Copied(start..file.size)], converted_from, turn: first.orientation()? }))
    }
}
