//! Generates photos for tests, benchmarks and the manual: landscapes drawn from a seed, with a camera's EXIF block.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Serialize;
use serde_json::json;

use crate::{browser::Browser, process::text};

/// A picture to draw. The seed chooses the light, the kind of scene and its shapes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Landscape {
    seed: u32,
    width: u32,
    height: u32,
    grain: u8,
    sideways: bool,
}

impl Landscape {
    /// Describes a picture that has this size when it is upright.
    pub fn new(seed: u32, width: u32, height: u32) -> Self {
        Self { seed, width, height, grain: 0, sideways: false }
    }

    /// Adds sensor noise of up to `levels` out of 255, which makes the file as large and as slow to decode as a real
    /// photo.
    #[must_use]
    pub fn grain(self, levels: u8) -> Self {
        Self { grain: levels, ..self }
    }

    /// Stores the pixels rotated, as a camera does in portrait orientation. EXIF orientation 6 turns them upright.
    #[must_use]
    pub fn sideways(self) -> Self {
        Self { sideways: true, ..self }
    }

    /// Returns the picture as a JPEG without EXIF. The browser may show any page.
    ///
    /// # Panics
    /// If the browser cannot draw it.
    pub fn draw(self, browser: &Browser) -> Vec<u8> {
        let script = format!("{}\nreturn drawLandscape({});", include_str!("photos/landscape.js"), json!(self));
        let url = text(&browser.run(&script));
        BASE64_STANDARD.decode(url.strip_prefix("data:image/jpeg;base64,").expect("a JPEG")).expect("base64")
    }
}

const START_OF_IMAGE: &[u8] = b"\xff\xd8";
const APP1: &[u8] = b"\xff\xe1";
/// Big-endian, with the first directory at byte 8.
const TIFF_HEADER: &[u8] = b"MM\0\x2a\0\0\0\x08";

const TAG_ORIENTATION: u16 = 0x0112;
const TAG_EXIF_DIRECTORY: u16 = 0x8769;
const TAG_DATE_TIME_ORIGINAL: u16 = 0x9003;
const TYPE_ASCII: u16 = 2;
const TYPE_SHORT: u16 = 3;
const TYPE_LONG: u16 = 4;

/// Offsets from the TIFF header. A directory takes 6 bytes, and 12 for each field.
const EXIF_DIRECTORY_OFFSET: u32 = 8 + 6 + 2 * 12;
const DATE_OFFSET: u32 = EXIF_DIRECTORY_OFFSET + 6 + 12;
/// The length of an EXIF date, including its terminating NUL.
const DATE_BYTES: u32 = 20;

fn field(tag: u16, kind: u16, count: u32, value: u32) -> Vec<u8> {
    [&tag.to_be_bytes()[..], &kind.to_be_bytes(), &count.to_be_bytes(), &value.to_be_bytes()].concat()
}

fn directory(fields: &[Vec<u8>]) -> Vec<u8> {
    let no_next_directory = [0; 4];
    [&(fields.len() as u16).to_be_bytes()[..], &fields.concat(), &no_next_directory].concat()
}

/// Returns `jpeg` with an EXIF block that has no preview. Orientation 1 is upright, and `taken` is written like
/// `2026:05:03 09:00:00`.
///
/// # Panics
/// If `jpeg` is not a JPEG, or `taken` has the wrong length.
pub fn with_exif(jpeg: &[u8], orientation: u16, taken: &str) -> Vec<u8> {
    let segments = jpeg.strip_prefix(START_OF_IMAGE).expect("a JPEG");
    assert_eq!(taken.len() + 1, DATE_BYTES as usize, "{taken} is no EXIF date");
    let first = directory(&[
        // A SHORT value occupies the first two of the field's four value bytes.
        field(TAG_ORIENTATION, TYPE_SHORT, 1, u32::from(orientation) << 16),
        field(TAG_EXIF_DIRECTORY, TYPE_LONG, 1, EXIF_DIRECTORY_OFFSET),
    ]);
    let second = directory(&[field(TAG_DATE_TIME_ORIGINAL, TYPE_ASCII, DATE_BYTES, DATE_OFFSET)]);
    let block = [b"Exif\0\0", TIFF_HEADER, &first, &second, taken.as_bytes(), b"\0"].concat();
    // A segment's length counts its own two bytes.
    let length = block.len() as u16 + 2;
    [START_OF_IMAGE, APP1, &length.to_be_bytes(), &block, segments].concat()
}
