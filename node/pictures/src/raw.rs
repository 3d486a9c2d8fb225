//! Extracts the embedded preview and the capture time from a camera's RAW file. The sensor data is never decoded.

mod canon;
mod preview;
mod tiff_based;

use std::ops::Range;

use image::metadata::Orientation;
use jiff::civil::DateTime;

use self::preview::RawPreviews;
use crate::{
    PictureError, ThumbnailSize, ThumbnailSource,
    excerpts::{EXCERPT_BYTES, FileExcerpts, Parsed, big_endian},
    metadata::{best_time, jpeg_times, tiff_times},
    tiff_fields::{TiffDirectory, is_tiff},
};

/// The magic numbers that Olympus and Panasonic use in place of the standard TIFF header.
const MAKERS_HEADERS: [&[u8]; 4] = [b"IIRO", b"IIRS", b"MMOR", b"IIU\0"];
/// The position in a RAF file of the offset of its embedded JPEG, which is followed by the JPEG's length.
const RAF_JPEG_FIELDS: u64 = 84;

/// The container format of a RAW file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RawLayout {
    /// DNG, CR2, NEF, ARW, ORF, RW2, PEF and most others.
    Tiff,
    Cr3,
    Crw,
    Raf,
}

impl RawLayout {
    /// Detects the layout from the file's content. The file name is not used, because thumbnails are cached by content.
    pub(crate) fn of(file: &FileExcerpts) -> Parsed<Option<Self>> {
        let head = file.head()?;
        let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
        let layout = if has(4, b"ftypcrx ") {
            Self::Cr3
        } else if has(6, b"HEAPCCDR") {
            Self::Crw
        } else if has(0, b"FUJIFILMCCD-RAW") {
            Self::Raf
        } else if MAKERS_HEADERS.iter().any(|header| has(0, header)) || (is_tiff(head) && tiff_based::is_raw(file)?) {
            Self::Tiff
        } else {
            return Ok(None);
        };
        Ok(Some(layout))
    }

    pub(crate) fn preview(
        self,
        file: &FileExcerpts,
        size: ThumbnailSize,
    ) -> Parsed<Result<ThumbnailSource, PictureError>> {
        let mut previews = RawPreviews::new(file);
        match self {
            Self::Tiff => tiff_based::find_previews(file, &mut previews)?,
            Self::Cr3 => canon::find_cr3_previews(file, &mut previews)?,
            Self::Crw => canon::find_crw_previews(file, &mut previews)?,
            Self::Raf => previews.add_jpeg(Some(raf_jpeg(file)?))?,
        }
        let turn = self.orientation(file)?;
        Ok(previews.choose(size).map(|pieces| ThumbnailSource { pieces, converted_from: None, turn }))
    }

    /// Reads the orientation from the RAW file itself. Previews are stored unrotated, and most have no Exif data of
    /// their own.
    fn orientation(self, file: &FileExcerpts) -> Parsed<Option<Orientation>> {
        match self {
            Self::Tiff => TiffDirectory::first(file, 0)?.orientation(),
            Self::Cr3 => canon::cr3_directory(file, b"CMT1")?.orientation(),
            Self::Crw => canon::crw_orientation(file),
            Self::Raf => Ok(None),
        }
    }

    pub(crate) fn time_taken(self, file: &FileExcerpts) -> Parsed<Option<DateTime>> {
        let times = match self {
            Self::Tiff => {
                let first = TiffDirectory::first(file, 0)?;
                match first.values(tiff_based::PANASONIC_JPEG) {
                    Some(jpeg) if tiff_times(first)?[0].is_none() => {
                        jpeg_times(file.get(jpeg.place.start, EXCERPT_BYTES)?)
                    }
                    _ => tiff_times(first)?,
                }
            }
            Self::Cr3 => tiff_times(canon::cr3_directory(file, b"CMT2")?)?,
            Self::Crw => return canon::crw_time(file),
            Self::Raf => jpeg_times(file.get(raf_jpeg(file)?.start, EXCERPT_BYTES)?),
        };
        best_time(file, times)
    }
}

fn raf_jpeg(file: &FileExcerpts) -> Parsed<Range<u64>> {
    let start = big_endian(file.get(RAF_JPEG_FIELDS, 4)?);
    Ok(start..start + big_endian(file.get(RAF_JPEG_FIELDS + 4, 4)?))
}
