//! Thumbnails and dates of photos and videos.
//!
//! A [`ThumbnailPlan`] reads only headers, so a caller knows what a picture costs before it is decoded. A format that
//! has no decoder here goes through a [`Conversion`] first. Dates and the start of a video are read from
//! [`FileExcerpts`], so that no large file is needed whole.

mod convert;
mod excerpts;
mod format;
mod metadata;
mod movie;
#[cfg(target_os = "linux")]
mod sandbox;
#[cfg(test)]
mod tests;
mod thumbnail;

pub use self::{
    convert::{BACKGROUND_NICENESS, Conversion, Converter, ThumbnailUrgency},
    excerpts::{EXCERPT_BYTES, FileExcerpts, MissingExcerpt},
    format::{MediaFormat, is_picture, is_video},
    metadata::CaptureFacts,
    movie::{ClipPiece, opening_clip},
    thumbnail::{MAX_DECODED_BYTES, PictureError, ThumbnailPlan, ThumbnailSize},
};
