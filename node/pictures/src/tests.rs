//! Tests thumbnails and dates on synthetic pictures that imitate what cameras and programs save.

mod damage;
mod heif;
mod raw;
mod tiff;

use std::io::Cursor;

use exif::{Field, In, Tag, Value, experimental::Writer};
use image::{DynamicImage, ImageFormat, Rgb, RgbImage, RgbaImage};
use jiff::tz;

use super::*;
use crate::{boxes::new_box, movie::opening_clip};

/// Returns a black picture whose upper left quarter is white.
fn marked(width: u32, height: u32) -> DynamicImage {
    RgbImage::from_fn(width, height, |x, y| Rgb([if x < width / 2 && y < height / 2 { 255 } else { 0 }; 3])).into()
}

fn encode(picture: &DynamicImage, format: ImageFormat) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    picture.write_to(&mut file, format).expect("it is in memory");
    file.into_inner()
}

fn with_exif(tag: Tag, value: Value) -> Vec<u8> {
    let field = Field { tag, ifd_num: In::PRIMARY, value };
    let mut writer = Writer::new();
    writer.push_field(&field);
    let mut block = Cursor::new(Vec::new());
    writer.write(&mut block, false).expect("it is in memory");
    let length = (block.get_ref().len() as u16 + 8).to_be_bytes();
    let jpeg = encode(&marked(64, 32), ImageFormat::Jpeg);
    [&b"\xff\xd8\xff\xe1"[..], &length, b"Exif\0\0", block.get_ref(), &jpeg[2..]].concat()
}

fn small(file: &[u8]) -> Result<RgbImage, PictureError> {
    let jpeg = ThumbnailPlan::new(file, ThumbnailSize::Small)?.render(file)?;
    Ok(image::load_from_memory(&jpeg).expect("a JPEG").into_rgb8())
}

#[test]
fn all_eight_orientations_come_out_upright() {
    let white = [(4, 4), (60, 4), (60, 28), (4, 28), (4, 4), (28, 4), (28, 60), (4, 60)];
    for (orientation, white) in (1..).zip(white) {
        let shown = small(&with_exif(Tag::Orientation, Value::Short(vec![orientation]))).expect("it is whole");
        assert_eq!(shown.dimensions(), if orientation < 5 { (64, 32) } else { (32, 64) });
        assert!(shown[white][0] > 200, "{orientation}");
    }
}

#[test]
fn dimensions_are_those_of_the_displayed_picture() {
    let dimensions = |file: &[u8]| parse(file, PictureDimensions::of).map(|size| (size.width, size.height));
    for format in [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::Gif, ImageFormat::WebP, ImageFormat::Bmp] {
        assert_eq!(dimensions(&encode(&marked(64, 32), format)), Some((64, 32)), "{format:?}");
    }
    for (orientation, expected) in [(3, (64, 32)), (6, (32, 64)), (8, (32, 64))] {
        assert_eq!(dimensions(&with_exif(Tag::Orientation, Value::Short(vec![orientation]))), Some(expected));
    }
    for damaged in [&b""[..], b"text", b"\xff\xd8\xff\xe1\xff\xff and no more bytes"] {
        assert_eq!(dimensions(damaged), None);
    }
}

#[test]
fn each_format_is_scaled_down() {
    let grey = encode(&marked(2048, 16).to_luma8().into(), ImageFormat::Jpeg);
    let formats = [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::Gif, ImageFormat::WebP, ImageFormat::Bmp];
    for file in formats.map(|format| encode(&marked(2048, 16), format)).into_iter().chain([grey]) {
        let shown = small(&file).expect("it is whole");
        assert_eq!((shown.dimensions(), shown[(9, 1)][1] > 200, shown[(999, 6)][1] < 50), ((1024, 8), true, true));
    }
    let transparent = small(&encode(&RgbaImage::new(1, 1).into(), ImageFormat::Png)).expect("it is whole");
    assert_eq!(transparent[(0, 0)], Rgb([255; 3]));
}

#[test]
fn damaged_huge_and_unknown_pictures_are_refused() {
    for format in [ImageFormat::Jpeg, ImageFormat::Png] {
        let file = encode(&marked(640, 640), format);
        assert!(small(&file[..file.len() / 2]) == Err(PictureError::Damaged), "{format:?}");
    }
    let mut huge = encode(&marked(8, 8), ImageFormat::Jpeg);
    let frame = huge.windows(2).position(|marker| marker == b"\xff\xc0").expect("a frame");
    huge[frame + 5..frame + 9].fill(0x30);
    assert_eq!(small(&huge), Err(PictureError::TooLarge));
    let mut huge = encode(&marked(8, 8), ImageFormat::Gif);
    huge[6..10].fill(0x20);
    assert_eq!(small(&huge), Err(PictureError::TooLarge));
    for (width, height) in [(65_536, 1), (1, 65_536)] {
        assert_eq!(small(&encode(&marked(width, height), ImageFormat::Png)), Err(PictureError::TooLarge));
    }
    for file in [&b""[..], b"text", b"\0\0\0\x10ftypheic\0\0\0\0"] {
        assert_eq!(small(file), Err(PictureError::UnknownFormat));
    }
}

#[test]
fn unset_clock_gives_no_time() {
    let taken = |text: &str| time_taken(&dated(text));
    assert_eq!(taken("2026:05:03 09:00:01").expect("a time"), "2026-05-03T09:00:01");
    assert!(["0000:00:00 00:00:00", "    :  :     :  :  ", ""].into_iter().all(|text| taken(text).is_none()));
}

fn dated(time: &str) -> Vec<u8> {
    with_exif(Tag::DateTimeOriginal, Value::Ascii(vec![time.into()]))
}

/// Runs a parser on `file`, allowing it to request up to three parts.
fn parse<T>(file: &[u8], parser: impl Fn(&FileExcerpts) -> Result<T, MissingExcerpt>) -> T {
    parse_within(3, file, parser)
}

fn parse_within<T>(parts: usize, file: &[u8], parser: impl Fn(&FileExcerpts) -> Result<T, MissingExcerpt>) -> T {
    let mut excerpts = FileExcerpts::new(file.len() as u64);
    for _ in 0..parts {
        match parser(&excerpts) {
            Ok(parsed) => return parsed,
            Err(MissingExcerpt(range)) => {
                excerpts.insert(range.start, file[range.start as usize..range.end as usize].to_vec())
            }
        }
    }
    parser(&excerpts).expect("no further part is needed")
}

/// Generates and decodes a thumbnail by the same steps as the daemon, for a file that needs no external converter.
fn shown(file: &[u8], size: ThumbnailSize) -> Result<RgbImage, PictureError> {
    let source = parse_within(MAX_EXCERPTS, file, |file| ThumbnailSource::of(file, size))?;
    if source.converted_from.is_some() {
        return Err(PictureError::NotInstalled(Converter::Ffmpeg));
    }
    let mut bytes = Vec::new();
    for piece in source.pieces {
        match piece {
            ClipPiece::Copied(range) => bytes.extend_from_slice(&file[range.start as usize..range.end as usize]),
            ClipPiece::Written(written) => bytes.extend(written),
        }
    }
    let jpeg = ThumbnailPlan::new(&bytes, size)?.turned(source.turn).render(&bytes)?;
    Ok(image::load_from_memory(&jpeg).expect("a JPEG").into_rgb8())
}

/// Checks that a file's thumbnail is a [`marked`] picture of 48 × 32 pixels, rotated clockwise.
fn assert_turned_right(name: &str, file: &[u8]) {
    let picture = shown(file, ThumbnailSize::Small).unwrap_or_else(|why| panic!("{name}: {why}"));
    assert_eq!(picture.dimensions(), (32, 48), "{name}");
    assert!(picture[(28, 4)].0.iter().all(|value| *value > 220), "{name}");
    for dark in [(4, 4), (4, 44), (28, 44)] {
        assert!(picture[dark].0.iter().all(|value| *value < 30), "{name}");
    }
}

#[test]
fn complaint_of_a_program_becomes_a_reason() {
    let complaints = [
        ("Could not decode image: 0: Unsupported feature: Unsupported codec", ConverterFailure::NoDecoder),
        ("Output file #0 does not contain any stream", ConverterFailure::NoPicture),
        ("Memory allocation error: Security limit exceeded", ConverterFailure::Stopped),
        ("moov atom not found", ConverterFailure::Unreadable),
    ];
    for (printed, failure) in complaints {
        assert_eq!(ConverterFailure::from_complaint(printed.as_bytes()), failure);
    }
}

#[test]
fn zone_is_not_taken_for_seconds() {
    assert_eq!(time_taken(b"GIF89a xmp:CreateDate='2026-05-03T09:00+05:00'").expect("a time"), "2026-05-03T09:00:00");
}

/// Returns the capture time as read on a machine that is two hours ahead of UTC.
fn time_taken(file: &[u8]) -> Option<String> {
    let facts = parse(file, |file| CaptureFacts::of(file, &tz::offset(2).to_time_zone()));
    Some(facts.taken?.to_string())
}

/// 2019-07-14 12:00 UTC, in seconds since 1904.
const NOON: u32 = 3_645_950_400;

fn movie(frame_bytes: usize, created: u32, notes: &[u8]) -> Vec<u8> {
    let header = [0, created, created, 600, 1800].map(u32::to_be_bytes);
    let index = [new_box(b"mvhd", header.as_flattened()), new_box(b"meta", notes)].concat();
    [new_box(b"ftyp", b"qt  "), new_box(b"mdat", &vec![0; frame_bytes]), new_box(b"moov", &index)].concat()
}

#[test]
fn time_is_found_behind_the_pixels() {
    let jpeg = dated("2026:05:03 09:00:01");
    let block = &jpeg[12..4 + usize::from(u16::from_be_bytes([jpeg[4], jpeg[5]]))];
    let pixels = vec![0; 1 << 20];
    let png = [b"\x89PNG\r\n\x1a\n\0\x10\0\0IDAT", &pixels[..], b"sum.", &new_box(b"eXIf", block)].concat();
    let webp = [b"RIFFsizeWEBPVP8 \0\0\x10\0", &pixels[..], b"EXIFsize", block].concat();
    let xmp = [b"GIF89a", &pixels[..], b"<x xmp:CreateDate='2026-05-03T09:00:01+05:00'/>"].concat();
    let directory = b"\0\x01\x01\x32\0\x02\0\0\0\x14\0\x10\0\x1a\0\0\0\0";
    let tiff = [b"MM\0*\0\x10\0\x08", &pixels[..], directory, b"2026:05:03 09:00:01\0"].concat();
    let heic = [&new_box(b"ftyp", b"heic"), &pixels[..130_000], b"Exif\0\0", block, &pixels].concat();
    for file in [png, webp, xmp, tiff, heic] {
        assert_eq!(time_taken(&file).as_deref(), Some("2026-05-03T09:00:01"), "{:?}", &file[..4]);
    }
}

#[test]
fn video_has_the_local_time_of_its_phone_or_else_of_this_machine() {
    assert_eq!(time_taken(&movie(1 << 20, NOON, b"")).expect("a time"), "2019-07-14T14:00:00");
    let notes = [&b"com.apple.quicktime.creationdate data\0\0\0\x01\0\0\0\0"[..], b"2018-01-02T03:04:05+0800"].concat();
    assert_eq!(time_taken(&movie(1 << 20, NOON, &notes)).expect("a time"), "2018-01-02T03:04:05");
    assert_eq!(time_taken(&movie(10, 0, b"")), None);
}

#[test]
fn clip_of_a_long_video_is_short() {
    let pieces = parse(&movie(40 << 20, NOON, b""), opening_clip);
    assert_eq!(pieces.iter().map(ClipPiece::bytes).sum::<u64>(), movie(8 << 20, NOON, b"").len() as u64);
}

#[test]
fn video_that_is_cut_off_or_damaged_anywhere_is_read_within_its_bounds() {
    let whole = movie(10, NOON, b"notes");
    for at in 0..whole.len() {
        let damaged = |byte| [&whole[..at], &[byte], &whole[at + 1..]].concat();
        for file in [whole[..at].to_vec(), damaged(0), damaged(1), damaged(255)] {
            time_taken(&file);
            assert!(parse(&file, opening_clip).iter().map(ClipPiece::bytes).sum::<u64>() <= file.len() as u64);
        }
    }
}
