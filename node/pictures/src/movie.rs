//! Parses video headers to find the recording time and the bytes that hold the first frame.
//!
//! An MP4 or MOV file is a tree of boxes (ISO/IEC 14496-12). `mdat` holds the frames and `moov` their index, which a
//! camera can only write at the end.

use std::time::Duration;

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use crate::{
    CaptureFacts, ClipPiece, MediaFormat,
    boxes::{MediaBox, find_box},
    excerpts::{FileExcerpts, Parsed, after_each, big_endian},
    metadata::parse_time,
};

/// Number of bytes at the start of a video that are read to get its first frame. The first frame of 4K ProRes is 4 MiB,
/// and audio may precede it.
const OPENING_BYTES: u64 = 8 << 20;
/// The epochs of MP4 (1904) and Matroska (2001), in Unix seconds.
const MP4_EPOCH: i64 = -2_082_844_800;
const MATROSKA_EPOCH: i64 = 978_307_200;
/// The id and length of Matroska's `DateUTC` element (RFC 9559, 5.1.2.11), and the number of bytes at the start of a
/// file that are searched for it.
const MATROSKA_DATE: &[u8] = b"\x44\x61\x88";
const MATROSKA_HEADER_BYTES: u64 = 8192;

/// Returns the start of a box's content, which is empty if there is no such box.
fn read_box<'a>(file: &'a FileExcerpts, parent: &MediaBox, kind: &[u8]) -> Parsed<&'a [u8]> {
    match find_box(file, &parent.content, kind)? {
        Some(MediaBox { content, .. }) => file.get(content.start, content.end - content.start),
        None => Ok(&[]),
    }
}

pub(crate) fn mp4_facts(file: &FileExcerpts, zone: &TimeZone) -> Parsed<CaptureFacts> {
    let Some(index) = find_box(file, &(0..file.size), b"moov")? else { return Ok(CaptureFacts::default()) };
    let mut facts = header_facts(read_box(file, &index, b"mvhd")?, zone).unwrap_or_default();
    // Prefer the local time that an iPhone also records. It survives an export, which overwrites the time in the
    // header.
    for kind in [b"meta", b"udta"] {
        let notes = read_box(file, &index, kind)?;
        let Some(values) = after_each(notes, b"com.apple.quicktime.creationdate").next() else { continue };
        // In a `data` box, the type code for text is followed by a four-byte language code, and then the value.
        if let Some(time) = after_each(values, b"data\0\0\0\x01").find_map(|value| parse_time(value.get(4..)?)) {
            facts.taken = Some(time);
        }
    }
    Ok(facts)
}

fn header_facts(header: &[u8], zone: &TimeZone) -> Option<CaptureFacts> {
    let width = if *header.first()? == 1 { 8 } else { 4 };
    let field = |offset: usize, length: usize| header.get(offset..offset + length).map(big_endian);
    let created = field(4, width)?.cast_signed();
    let ticks_per_second = field(4 + 2 * width, 4)?;
    let ticks = field(8 + 2 * width, width)?;
    // Some phones count from 1970 instead of 1904.
    let seconds = if created < -MP4_EPOCH { created } else { created + MP4_EPOCH };
    // A fragmented file has a duration of 0 here, so its length is unknown.
    let milliseconds = if ticks == 0 { None } else { ticks.saturating_mul(1000).checked_div(ticks_per_second) };
    Some(CaptureFacts { taken: local_time(seconds, zone), length: milliseconds.map(Duration::from_millis) })
}

pub(crate) fn matroska_time(file: &FileExcerpts, zone: &TimeZone) -> Parsed<Option<DateTime>> {
    let date = after_each(file.get(0, MATROSKA_HEADER_BYTES)?, MATROSKA_DATE).find_map(<[u8]>::first_chunk);
    let Some(nanoseconds) = date.copied().map(i64::from_be_bytes).filter(|time| *time != 0) else { return Ok(None) };
    Ok(local_time(MATROSKA_EPOCH + nanoseconds / 1_000_000_000, zone))
}

pub(crate) fn local_time(seconds: i64, zone: &TimeZone) -> Option<DateTime> {
    // Programs write zero if the time is unknown.
    if seconds <= 0 {
        return None;
    }
    Some(zone.to_datetime(Timestamp::from_second(seconds).ok()?))
}

/// Returns the pieces that form a shortened video with the same first frame, or requests more of the file.
pub(crate) fn opening_clip(file: &FileExcerpts) -> Parsed<Vec<ClipPiece>> {
    let whole = 0..file.size;
    let frames = match MediaFormat::of(file)? {
        Some(MediaFormat::Mp4) => find_box(file, &whole, b"mdat")?,
        _ => None,
    };
    let Some(frames) = frames else { return Ok(vec![ClipPiece::Copied(0..file.size.min(OPENING_BYTES))]) };
    let cut = frames.content.start.saturating_add(OPENING_BYTES).min(file.size);
    let Some(index) = find_box(file, &whole, b"moov")?.filter(|index| index.content.end > cut) else {
        return Ok(vec![ClipPiece::Copied(0..cut)]);
    };
    // The index holds offsets from the start of the file, so the first frames must stay in place. `mdat` is truncated,
    // and the index is placed right after it.
    let cut = cut.min(index.start);
    let mut header = *b"sizemdat";
    header[..4].copy_from_slice(&((cut - frames.start) as u32).to_be_bytes());
    Ok(vec![
        ClipPiece::Copied(0..frames.start),
        ClipPiece::Written(header.to_vec()),
        ClipPiece::Copied(frames.start + 8..cut),
        ClipPiece::Copied(index.start..index.content.end),
    ])
}
