//! Reads the capture time and orientation from a picture's Exif (CIPA DC-008) and XMP metadata.

use std::{
    io::{BufRead, BufReader, Cursor, Seek},
    time::Duration,
};

use exif::{Exif, In, Tag, Value};
use image::metadata::Orientation;
use jiff::{civil::DateTime, tz::TimeZone};

use crate::{
    MediaFormat,
    excerpts::{EXCERPT_BYTES, FileExcerpts, MissingExcerpt, Parsed, after_each},
    movie,
    raw::RawLayout,
    tiff_fields::{EXIF_DIRECTORY, TiffDirectory},
};

/// The Exif tags that can hold a picture's time, in order of preference. The last tag is the time of the latest edit.
const TIME_TAGS: [Tag; 3] = [Tag::DateTimeOriginal, Tag::DateTimeDigitized, Tag::DateTime];
const XMP_TIMES: [&[u8]; 3] = [b":DateTimeOriginal", b"photoshop:DateCreated", b":CreateDate"];
/// Length of an Exif time, such as `2026:05:03 09:00:01`.
const TIME_BYTES: usize = 19;

/// A picture's Exif times, in the order of [`TIME_TAGS`].
pub(crate) type ExifTimes = [Option<DateTime>; 3];

/// The capture time and length in the metadata of a photo or video.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CaptureFacts {
    /// When the photo or video was taken, by the camera's clock.
    pub taken: Option<DateTime>,
    /// The length of an MP4 or MOV video.
    pub length: Option<Duration>,
}

impl CaptureFacts {
    /// Reads the facts, or requests more of the file. If a video stores its time in UTC, the time is converted to
    /// `zone`.
    pub fn of(file: &FileExcerpts, zone: &TimeZone) -> Result<Self, MissingExcerpt> {
        if let Some(layout) = RawLayout::of(file)? {
            return Ok(Self { taken: layout.time_taken(file)?, length: None });
        }
        let taken = match MediaFormat::of(file)? {
            Some(MediaFormat::Mp4) => return movie::mp4_facts(file, zone),
            Some(MediaFormat::Matroska) => movie::matroska_time(file, zone)?,
            Some(MediaFormat::Avi | MediaFormat::Ogg | MediaFormat::TransportStream) => None,
            Some(MediaFormat::Tiff) => best_time(file, tiff_times(TiffDirectory::first(file, 0)?)?)?,
            Some(MediaFormat::Heif) | None => best_time(file, exif_times(file)?)?,
        };
        Ok(Self { taken, length: None })
    }
}

pub(crate) fn best_time(file: &FileExcerpts, [original, digitized, edited]: ExifTimes) -> Parsed<Option<DateTime>> {
    let head = file.head()?;
    let mut time = original.or(digitized).or_else(|| xmp_time(head));
    // Other formats may have XMP at the end of the file, but a JPEG has all its metadata before its pixels.
    if time.is_none() && !head.starts_with(b"\xff\xd8") {
        time = xmp_time(file.tail()?);
    }
    Ok(time.or(edited))
}

fn read_exif(mut file: impl BufRead + Seek) -> Option<Exif> {
    let read = exif::Reader::new().continue_on_error(true).read_from_container(&mut file);
    // Accept a partial result, because editors often leave one broken field.
    read.or_else(|error| error.distill_partial_result(drop)).ok()
}

fn exif_times(file: &FileExcerpts) -> Parsed<ExifTimes> {
    let head = file.head()?;
    let exif = if MediaFormat::of(file)? == Some(MediaFormat::Heif) {
        heif_exif(file)?
    } else if let Some(exif) = read_exif(Cursor::new(head)) {
        Some(exif)
    } else if head.starts_with(b"\x89PNG") {
        // Search the end of the file for the Exif chunk, because walking through all PNG chunks would fetch all the
        // pixels.
        after_each(file.tail()?, b"eXIf").last().and_then(|block| read_exif(Cursor::new(block)))
    } else if head.starts_with(b"RIFF") {
        // In WebP, the chunk's name is followed by a four-byte length, which is skipped.
        after_each(file.tail()?, b"EXIF").take(4).find_map(|chunk| read_exif(Cursor::new(chunk.get(4..)?)))
    } else {
        None
    };
    Ok(times_in(exif))
}

pub(crate) fn jpeg_times(start: &[u8]) -> ExifTimes {
    times_in(read_exif(Cursor::new(start)))
}

fn times_in(exif: Option<Exif>) -> ExifTimes {
    TIME_TAGS.map(|tag| match &exif.as_ref()?.get_field(tag, In::PRIMARY)?.value {
        Value::Ascii(texts) => parse_time(texts.first()?),
        _ => None,
    })
}

/// Reads the Exif block of a HEIF file. Uses the first block in the fetched parts if there is one, and otherwise lets
/// the library find it. The library refuses blocks over 128 KiB, which Xiaomi's phones write, and picks the block of
/// the last picture in a file.
fn heif_exif(file: &FileExcerpts) -> Parsed<Option<Exif>> {
    const LABEL_BYTES: u64 = 6;
    let starts = [b"Exif\0\0II*\0", b"Exif\0\0MM\0*"].into_iter().filter_map(|start| file.find(start));
    match starts.min() {
        // The times are near the start of the block, so read only half an excerpt, which has usually been fetched
        // already.
        Some(start) => Ok(read_exif(Cursor::new(file.get(start + LABEL_BYTES, EXCERPT_BYTES / 2)?))),
        None => file.read_with(|reader| read_exif(BufReader::new(reader))),
    }
}

/// Reads the times from the Exif directory, or else from the first directory, where TIFF/EP and thus Android's DNG
/// files store them.
pub(crate) fn tiff_times(first: TiffDirectory) -> Parsed<ExifTimes> {
    let mut times = ExifTimes::default();
    for directory in [first.child(EXIF_DIRECTORY)?, first] {
        for (time, tag) in times.iter_mut().zip(TIME_TAGS) {
            if time.is_none() {
                *time = parse_time(directory.bytes(tag.number(), TIME_BYTES as u64)?);
            }
        }
    }
    Ok(times)
}

fn xmp_time(bytes: &[u8]) -> Option<DateTime> {
    let mut properties = XMP_TIMES.into_iter().flat_map(|name| after_each(bytes, name));
    properties.find_map(|rest| match rest {
        [b'>', value @ ..] | [b'=', b'"' | b'\'', value @ ..] => parse_time(value),
        _ => None,
    })
}

/// Parses the time at the start of `text`, accepting any separators. Returns `None` for the all-zero time of a clock
/// that was never set.
pub(crate) fn parse_time(text: &[u8]) -> Option<DateTime> {
    let text = str::from_utf8(text.get(..TIME_BYTES)?).ok()?;
    let year = text.get(..4)?.parse().ok().filter(|year| *year > 0)?;
    let field = |at: usize| text.get(at..at + 2)?.parse().ok();
    // XMP may omit the seconds and continue with the time zone, as in `09:00+02:00`.
    let has_seconds = text.get(16..17) == text.get(13..14);
    let seconds = if has_seconds { field(17)? } else { 0 };
    DateTime::new(year, field(5)?, field(8)?, field(11)?, field(14)?, seconds, 0).ok()
}

pub(crate) fn orientation(file: &[u8]) -> Orientation {
    let noted = || {
        let value = read_exif(Cursor::new(file))?.get_field(Tag::Orientation, In::PRIMARY)?.value.get_uint(0)?;
        Orientation::from_exif(value.try_into().ok()?)
    };
    noted().unwrap_or(Orientation::NoTransforms)
}
