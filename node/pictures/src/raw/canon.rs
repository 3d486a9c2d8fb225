//! Parses Canon's two RAW formats that are not based on TIFF: CR3, which consists of boxes, and CRW, which consists of
//! heaps (CIFF 1.0).

use std::ops::Range;

use image::metadata::Orientation;
use jiff::{civil::DateTime, tz::TimeZone};

use super::preview::RawPreviews;
use crate::{
    boxes::{MediaBox, find_box},
    excerpts::{FileExcerpts, Parsed},
    movie::local_time,
    tiff_fields::{TiffBlock, TiffDirectory},
};

const CR3_NOTES: &[u8] = b"uuid\x85\xc0\xb6\x87\x82\x0f\x11\xe0\x81\x11\xf4\xce\x46\x2b\x6a\x48";
/// The type of the box that holds a CR3's preview of 1620 × 1080 pixels.
const CR3_PREVIEW: &[u8] = b"uuid\xea\xf4\x2b\x5e\x1c\x98\x4b\x88\xb9\xfb\xb7\xdc\x40\x6e\x4d\x16";
/// Lengths of the headers that precede the JPEG in the preview box and in the thumbnail box.
const CR3_PREVIEW_HEADER_BYTES: u64 = 32;
const CR3_THUMBNAIL_HEADER_BYTES: u64 = 16;

const CRW_JPEGS: [u64; 2] = [0x2007, 0x2008];
const CRW_PROPERTIES: u64 = 0x300a;
const CRW_TIME: u64 = 0x180e;
const CRW_GEOMETRY: u64 = 0x1810;
/// A flag in a CRW record's type, set if the record stores its eight bytes of data inline.
const CRW_INLINE: u64 = 0x4000;
/// Size of a CRW record, which consists of a type, a length and an offset.
const CRW_RECORD_BYTES: usize = 10;

fn cr3_note(file: &FileExcerpts, kind: &[u8]) -> Parsed<Option<MediaBox>> {
    let Some(index) = find_box(file, &(0..file.size), b"moov")? else { return Ok(None) };
    let Some(notes) = find_box(file, &index.content, CR3_NOTES)? else { return Ok(None) };
    find_box(file, &notes.content, kind)
}

/// Returns the TIFF directory in the CR3 metadata box `kind`. `CMT1` holds the TIFF fields, and `CMT2` the Exif fields.
pub(super) fn cr3_directory<'a>(file: &'a FileExcerpts, kind: &[u8]) -> Parsed<TiffDirectory<'a>> {
    match cr3_note(file, kind)? {
        Some(note) => TiffDirectory::first(file, note.content.start),
        // Return an empty directory, by reading one at the end of the file.
        None => TiffDirectory::first(file, file.size),
    }
}

pub(super) fn find_cr3_previews(file: &FileExcerpts, previews: &mut RawPreviews) -> Parsed<()> {
    if let Some(MediaBox { content, .. }) = cr3_note(file, b"THMB")? {
        previews.add_jpeg(Some(content.start + CR3_THUMBNAIL_HEADER_BYTES..content.end))?;
    }
    if let Some(MediaBox { content, .. }) = find_box(file, &(0..file.size), CR3_PREVIEW)? {
        previews.add_jpeg(Some(content.start + CR3_PREVIEW_HEADER_BYTES..content.end))?;
    }
    Ok(())
}

/// Finds a nested CRW record by following the record types in `path` from heap to heap. Each heap ends with the offset
/// of its record table.
fn crw_record(block: TiffBlock, path: &[u64]) -> Parsed<Option<Range<u64>>> {
    let mut heap = block.read(2, 4)?..block.file.size;
    for kind in path {
        let table = heap.start + block.read(heap.end.saturating_sub(4), 4)?;
        let records = block.file.get(table + 2, block.read(table, 2)? * CRW_RECORD_BYTES as u64)?;
        let records = records.as_chunks::<CRW_RECORD_BYTES>().0;
        let Some(index) = records.iter().position(|record| block.decode(&record[..2]) & !CRW_INLINE == *kind) else {
            return Ok(None);
        };
        let record = &records[index];
        heap = if block.decode(&record[..2]) & CRW_INLINE == 0 {
            let start = heap.start + block.decode(&record[6..]);
            start..start + block.decode(&record[2..6])
        } else {
            let start = table + 4 + (index * CRW_RECORD_BYTES) as u64;
            start..start + 8
        };
    }
    Ok(Some(heap))
}

pub(super) fn find_crw_previews(file: &FileExcerpts, previews: &mut RawPreviews) -> Parsed<()> {
    for kind in CRW_JPEGS {
        previews.add_jpeg(crw_record(TiffBlock::at(file, 0)?, &[kind])?)?;
    }
    Ok(())
}

pub(super) fn crw_orientation(file: &FileExcerpts) -> Parsed<Option<Orientation>> {
    let block = TiffBlock::at(file, 0)?;
    let Some(geometry) = crw_record(block, &[CRW_PROPERTIES, CRW_GEOMETRY])? else { return Ok(None) };
    // The rotation follows the width, the height and the pixel aspect ratio.
    let degrees = block.read(geometry.start + 12, 4)? as i32;
    Ok(match degrees.rem_euclid(360) {
        90 => Some(Orientation::Rotate90),
        180 => Some(Orientation::Rotate180),
        270 => Some(Orientation::Rotate270),
        _ => None,
    })
}

pub(super) fn crw_time(file: &FileExcerpts) -> Parsed<Option<DateTime>> {
    let block = TiffBlock::at(file, 0)?;
    let Some(time) = crw_record(block, &[CRW_PROPERTIES, CRW_TIME])? else { return Ok(None) };
    // The seconds are those of the camera's clock, so no zone is applied.
    Ok(local_time(block.read(time.start, 4)?.cast_signed(), &TimeZone::UTC))
}
