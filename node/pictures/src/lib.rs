//! Thumbnails and dates of photos and videos.
//!
//! A [`ThumbnailSource`] says which bytes of a file are needed. Like dates, it is read from [`FileExcerpts`], so no
//! video or RAW file is needed whole. A format that has no decoder here then goes through a [`Conversion`]. A
//! [`ThumbnailPlan`] reads only headers, so a caller knows what a picture costs before it is decoded.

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
