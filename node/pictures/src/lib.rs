//! Generates thumbnails and reads the capture dates of photos and videos.
//!
//! A [`ThumbnailSource`] determines which bytes of a file are needed. Like the dates, it is parsed from
//! [`FileExcerpts`], so a video or RAW file never has to be read whole. A format without a built-in decoder then goes
//! through a [`Conversion`]. A [`ThumbnailPlan`] reads only headers, so a caller knows how much memory a picture needs
//! before decoding it.

mod boxes;
mod convert;
mod dimensions;
mod excerpts;
mod format;
mod heif;
mod metadata;
mod movie;
mod raw;
mod refusal;
#[cfg(target_os = "linux")]
mod sandbox;
mod source;
#[cfg(test)]
mod tests;
mod thumbnail;
mod tiff_fields;
mod tiff_pixels;

#[doc(hidden)]
pub use self::heif::keep_only_primary;
pub use self::{
    convert::{BACKGROUND_NICENESS, Conversion, Converter, ThumbnailUrgency},
    dimensions::PictureDimensions,
    excerpts::{EXCERPT_BYTES, FileExcerpts, MAX_EXCERPTS, MissingExcerpt},
    format::{MediaFormat, is_picture, is_video},
    metadata::CaptureFacts,
    refusal::{ConverterFailure, PictureError},
    source::{ClipPiece, ThumbnailSource},
    thumbnail::{MAX_DECODED_BYTES, ThumbnailPlan, ThumbnailSize},
};
