//! What a camera has noted in a picture (Exif, CIPA DC-008).

use std::io::Cursor;

pub use exif::DateTime as CameraTime;
use exif::{Exif, In, Tag, Value};
use image::metadata::Orientation;

/// The start of a file that has its Exif block. In a JPEG that comes first or second, and has 64 KiB at most.
pub const METADATA_BYTES: usize = 128 * 1024;

fn read(file: &[u8]) -> Option<Exif> {
    let start = &file[..file.len().min(METADATA_BYTES)];
    let read = exif::Reader::new().continue_on_error(true).read_from_container(&mut Cursor::new(start));
    // Editors often leave one broken field.
    read.or_else(|error| error.distill_partial_result(drop)).ok()
}

/// Returns when a photo was taken, by the camera's clock. Its fields may be out of range.
pub fn time_taken(file: &[u8]) -> Option<CameraTime> {
    let exif = read(file)?;
    let time = |tag| {
        let Value::Ascii(texts) = &exif.get_field(tag, In::PRIMARY)?.value else { return None };
        // A camera whose clock was never set writes zeros.
        CameraTime::from_ascii(texts.first()?).ok().filter(|time| time.year > 0)
    };
    [Tag::DateTimeOriginal, Tag::DateTimeDigitized, Tag::DateTime].into_iter().find_map(time)
}

pub(crate) fn orientation(file: &[u8]) -> Option<Orientation> {
    let value = read(file)?.get_field(Tag::Orientation, In::PRIMARY)?.value.get_uint(0)?;
    Orientation::from_exif(value.try_into().ok()?)
}
