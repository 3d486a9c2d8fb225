//! Pictures as cameras and programs save them.

use std::io::Cursor;

use exif::{Field, In, Tag, Value, experimental::Writer};
use image::{DynamicImage, ImageFormat, Rgb, RgbImage, RgbaImage};

use super::*;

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
fn each_format_is_scaled_down() {
    let grey = encode(&marked(2048, 16).to_luma8().into(), ImageFormat::Jpeg);
    let heic = [b"\0\0\0\x10ftypheic\0\0\0\0\xff\xd8\xff\xd9", &grey[..], b"more"].concat();
    let formats = [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::Gif, ImageFormat::WebP, ImageFormat::Bmp];
    for file in formats.map(|format| encode(&marked(2048, 16), format)).into_iter().chain([grey, heic]) {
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
        assert!(matches!(small(&file[..file.len() / 2]), Err(PictureError::Damaged(_))), "{format:?}");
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
    let taken = |text: &str| time_taken(&with_exif(Tag::DateTimeOriginal, Value::Ascii(vec![text.into()])));
    assert_eq!(taken("2026:05:03 09:00:01").expect("a time").to_string(), "2026-05-03 09:00:01");
    assert!(["0000:00:00 00:00:00", "    :  :     :  :  ", ""].into_iter().all(|text| taken(text).is_none()));
}
