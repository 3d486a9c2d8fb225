//! Thumbnails and dates of photos, from bytes in memory.
//!
//! A [`ThumbnailPlan`] reads only headers, so a caller knows what a picture costs before it is decoded.

mod metadata;
#[cfg(test)]
mod tests;
mod thumbnail;

pub use self::{
    metadata::{CameraTime, METADATA_BYTES, time_taken},
    thumbnail::{MAX_DECODED_BYTES, PictureError, ThumbnailPlan, ThumbnailSize},
};

const EXTENSIONS: [&str; 11] = ["jpg", "jpeg", "jpe", "jfif", "png", "gif", "webp", "bmp", "heic", "heif", "avif"];

/// Returns whether a file's name is that of a picture. The format itself is found from the content.
pub fn is_picture(name: &str) -> bool {
    // macOS keeps the attributes of `a.jpg` in `._a.jpg`.
    let extension = name.rsplit_once('.').filter(|_| !name.starts_with("._"));
    extension.is_some_and(|(_, extension)| EXTENSIONS.iter().any(|known| known.eq_ignore_ascii_case(extension)))
}
