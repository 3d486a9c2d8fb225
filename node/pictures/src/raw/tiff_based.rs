//! Finds the previews in TIFF-based RAW formats (TIFF/EP, DNG 1.7, and the manufacturers' maker notes).

use super::preview::RawPreviews;
use crate::{
    excerpts::{FileExcerpts, Parsed},
    tiff_fields::{
        COMPRESSION, EXIF_DIRECTORY, JPEG_LENGTH, JPEG_OFFSET, PHOTOMETRIC, SUB_DIRECTORIES, TiffBlock, TiffDirectory,
        WIDTH,
    },
};

/// Limits on the chained directories and subdirectories that are examined. Each may cost one excerpt, plus one for its
/// JPEG. CR2 has a chain of four, and a DNG's previews come before its masks.
const MAX_CHAINED: usize = 4;
const MAX_SUB_DIRECTORIES: u64 = 6;

pub(super) const PANASONIC_JPEG: u16 = 0x2e;
const MAKER_NOTE: u16 = 37_500;
const DNG_VERSION: u16 = 50_706;
const NIKON_PREVIEW_DIRECTORY: u16 = 0x11;
const OLYMPUS_THUMBNAIL: u16 = 0x100;
const OLYMPUS_SETTINGS: u16 = 0x2020;
const OLYMPUS_PREVIEW_OFFSET: u16 = 0x101;
const OLYMPUS_PREVIEW_LENGTH: u16 = 0x102;

/// The [`PHOTOMETRIC`] values that denote sensor data: a colour filter array, and "linear raw".
const SENSOR_COLOURS: [u64; 2] = [32_803, 34_892];
/// The [`COMPRESSION`] values that denote sensor data from Sony, Epson, Samsung, Nikon, Kodak and Pentax.
const SENSOR_COMPRESSIONS: [u64; 6] = [32_767, 32_769, 32_770, 34_713, 65_000, 65_535];

/// Returns whether a file with a TIFF header is a RAW file rather than an ordinary TIFF.
pub(super) fn is_raw(file: &FileExcerpts) -> Parsed<bool> {
    let first = TiffDirectory::first(file, 0)?;
    // In Sony's and Samsung's files, the first directory has no picture of its own, and only points to others.
    let only_points = !first.has(WIDTH) && (first.has(SUB_DIRECTORIES) || first.has(JPEG_OFFSET));
    if only_points || first.has(DNG_VERSION) || file.get(8, 3)? == b"CR\x02" {
        return Ok(true);
    }
    for directory in with_sub_directories(first)? {
        if SENSOR_COLOURS.contains(&directory.number(PHOTOMETRIC)?.unwrap_or(0))
            || SENSOR_COMPRESSIONS.contains(&directory.number(COMPRESSION)?.unwrap_or(0))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn with_sub_directories(first: TiffDirectory) -> Parsed<Vec<TiffDirectory>> {
    let mut directories = vec![first];
    for offset in first.numbers(SUB_DIRECTORIES, MAX_SUB_DIRECTORIES)? {
        directories.push(first.block.directory(offset)?);
    }
    Ok(directories)
}

pub(super) fn find_previews(file: &FileExcerpts, previews: &mut RawPreviews) -> Parsed<()> {
    let first = TiffDirectory::first(file, 0)?;
    let mut directories = with_sub_directories(first)?;
    let mut chained = first;
    for _ in 1..MAX_CHAINED {
        chained = chained.next()?;
        directories.push(chained);
    }
    for directory in directories {
        match directory.range(JPEG_OFFSET, JPEG_LENGTH)? {
            Some(jpeg) => previews.add_jpeg(Some(jpeg))?,
            None => previews.add_picture(directory)?,
        }
    }
    previews.add_jpeg(first.values(PANASONIC_JPEG).map(|jpeg| jpeg.place))?;
    if let Some(note) = first.child(EXIF_DIRECTORY)?.values(MAKER_NOTE) {
        find_in_maker_note(first.block, note.place.start, previews)?;
    }
    Ok(())
}

/// Finds the previews in the maker note at `start`. Olympus cameras, and some Nikon cameras, store their previews only
/// there.
fn find_in_maker_note(outer: TiffBlock, start: u64, previews: &mut RawPreviews) -> Parsed<()> {
    let label = outer.file.get(start, 10)?;
    if label.starts_with(b"Nikon\0\x02") {
        let directory = TiffDirectory::first(outer.file, start + 10)?.child(NIKON_PREVIEW_DIRECTORY)?;
        previews.add_jpeg(directory.range(JPEG_OFFSET, JPEG_LENGTH)?)?;
        return Ok(());
    }
    // Newer Olympus maker notes declare their own byte order after the label, and their offsets are relative to the
    // start of the note.
    let behind_label = |length: u64| {
        TiffBlock { base: start, ..TiffBlock::at(outer.file, start + length)? }.directory(start + length + 4)
    };
    let note = if label.starts_with(b"OM SYSTEM\0") {
        behind_label(12)?
    } else if label.starts_with(b"OLYMPUS\0") {
        behind_label(8)?
    } else if label.starts_with(b"OLYMP\0") {
        outer.directory(start + 8)?
    } else {
        return Ok(());
    };
    previews.add_jpeg(note.values(OLYMPUS_THUMBNAIL).map(|jpeg| jpeg.place))?;
    previews.add_jpeg(note.child(OLYMPUS_SETTINGS)?.range(OLYMPUS_PREVIEW_OFFSET, OLYMPUS_PREVIEW_LENGTH)?)?;
    Ok(())
}
