//! Reads the width and height of a picture from its headers.

use std::io::BufReader;

use image::metadata::Orientation;

use crate::{FileExcerpts, MediaFormat, MissingExcerpt, metadata::orientation};

/// The size of a picture in pixels, as it is displayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PictureDimensions {
    /// The width, after any rotation.
    pub width: usize,
    /// The height, after any rotation.
    pub height: usize,
}

impl PictureDimensions {
    /// Reads the dimensions, or asks for more of the file. Returns `None` for a damaged file or an unknown format.
    pub fn of(file: &FileExcerpts) -> Result<Option<Self>, MissingExcerpt> {
        let Ok(size) = file.read_with(|reader| imagesize::reader_size(BufReader::new(reader)))? else {
            return Ok(None);
        };
        // HEIF stores its rotation in the container, and `imagesize` has applied it already.
        let is_rotated = MediaFormat::of(file)? != Some(MediaFormat::Heif)
            && matches!(orientation(file.head()?), Orientation::Rotate90 | Orientation::Rotate270);
        if is_rotated {
            Ok(Some(Self { width: size.height, height: size.width }))
        } else {
            Ok(Some(Self { width: size.width, height: size.height }))
        }
    }
}
