//! Decodes a picture and encodes a small, upright JPEG of it. The thumbnail keeps the original's colour profile, but no
//! other metadata.

use std::io::Cursor;

use image::{
    DynamicImage, ExtendedColorType, ImageDecoder, ImageEncoder as _, ImageError, ImageReader, Limits, Rgb, RgbImage,
    codecs::jpeg::JpegEncoder, metadata::Orientation,
};
use zune_jpeg::{
    JpegDecoder, JpegScale, SampleRatios,
    zune_core::{bytestream::ZCursor, colorspace::ColorSpace, options::DecoderOptions},
};

use crate::{PictureError, metadata::orientation, tiff_fields::is_tiff, tiff_pixels::TiffPage};

/// Maximum number of pixels in a picture, enough for phones with 108-megapixel cameras.
pub(crate) const MAX_PIXELS: u64 = 120_000_000;
/// Maximum width or height, the same as JPEG's limit. It bounds the extra rows that decoders buffer, which the memory
/// estimates ignore.
const MAX_SIDE_PIXELS: u32 = 65_535;
/// The most memory that the decoding of one picture may take.
pub const MAX_DECODED_BYTES: u32 = 128 << 20;
/// Maximum size of a colour profile that is copied to the thumbnail. The profiles of phones and screens are under 4
/// KiB.
const MAX_PROFILE_BYTES: usize = 8 * 1024;
/// A thumbnail may be as small as this fraction of the requested size. This can save decoding three quarters of the
/// pixels, and the resizing step.
pub(crate) const TOLERATED_SCALE: f64 = 0.75;
pub(crate) const JPEG_START: [u8; 3] = [0xff, 0xd8, 0xff];
const QUALITY: u8 = 80;

type Result<T> = std::result::Result<T, PictureError>;

/// The size of a thumbnail, by its use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThumbnailSize {
    /// For a square tile in a grid, which shows the middle of the picture.
    Small,
    /// For viewing at full screen.
    Large,
}

impl ThumbnailSize {
    /// Returns the maximum lengths in pixels of the short side and the long side.
    pub(crate) fn max_sides(self) -> (f64, f64) {
        match self {
            Self::Small => (384.0, 1024.0),
            Self::Large => (2048.0, 2048.0),
        }
    }

    /// Returns the greatest scale at which a picture fits.
    pub(crate) fn fit(self, width: u32, height: u32) -> f64 {
        let (max_short_side, max_long_side) = self.max_sides();
        let by_short_side = max_short_side / f64::from(width.min(height));
        by_short_side.min(max_long_side / f64::from(width.max(height)))
    }

    /// Returns the scale for a thumbnail. It is at most 1, so that pictures are never enlarged.
    fn scale(self, width: u32, height: u32) -> f64 {
        self.fit(width, height).min(1.0)
    }
}

/// The parameters and the memory estimate for generating one thumbnail.
#[derive(Clone, Copy, Debug)]
pub struct ThumbnailPlan {
    size: ThumbnailSize,
    /// The reduced scale at which a JPEG is decoded, if any.
    jpeg_scale: Option<JpegScale>,
    turn: Orientation,
    /// The estimated memory needed for decoding, in bytes. At most [`MAX_DECODED_BYTES`].
    pub memory: u32,
}

impl ThumbnailPlan {
    /// Plans a thumbnail from the headers of `file`.
    ///
    /// # Errors
    /// Fails if the headers show that no thumbnail can be generated.
    pub fn new(file: &[u8], size: ThumbnailSize) -> Result<Self> {
        if file.starts_with(&JPEG_START) {
            return Self::of_jpeg(file, size);
        }
        if is_tiff(file) {
            let page = TiffPage::open(file)?;
            let memory = check_limits((page.width, page.height), page.memory())?;
            // The orientation is supplied by `ThumbnailSource`, because the Exif library would copy the whole file to
            // find it.
            return Ok(Self { size, jpeg_scale: None, turn: Orientation::NoTransforms, memory });
        }
        let decoder = other_decoder(file)?;
        // Only PNG is decoded without a second copy of its pixels.
        let copies = if file.starts_with(b"\x89PNG") { 1 } else { 2 };
        let memory = check_limits(decoder.dimensions(), decoder.total_bytes().saturating_mul(copies))?;
        Ok(Self { size, jpeg_scale: None, turn: orientation(file), memory })
    }

    fn of_jpeg(file: &[u8], size: ThumbnailSize) -> Result<Self> {
        let mut decoder = jpeg_decoder(file, None);
        decoder.decode_headers()?;
        let info = decoder.info().ok_or(PictureError::UnknownFormat)?;
        let (width, height) = (info.width.into(), info.height.into());
        let least = size.scale(width, height) * TOLERATED_SCALE;
        let scales = [(8, JpegScale::Eighth), (4, JpegScale::Quarter), (2, JpegScale::Half)];
        let scale = scales.into_iter().find(|(divisor, _)| 1.0 / f64::from(*divisor) >= least);
        let pixels = u64::from(width) * u64::from(height);
        let decoded_pixels = pixels / u64::from(scale.map_or(1_u32, |(divisor, _)| divisor * divisor));
        // Each decoded pixel is held both in planes and as RGB. Each buffered DCT coefficient takes two more bytes.
        let coefficient_bytes = match (decoder.buffers_all_coefficients(), info.components, info.sample_ratio) {
            (Some(false), ..) => 0,
            // With this subsampling, each of the two chroma components has a quarter of the pixels.
            (_, 3, SampleRatios::HV) => 3,
            (_, components, _) => 2 * u64::from(components),
        };
        let memory = check_limits((width, height), 7 * decoded_pixels + coefficient_bytes * pixels)?;
        Ok(Self { size, jpeg_scale: scale.map(|(_, scale)| scale), turn: orientation(file), memory })
    }

    /// Overrides the orientation that the file declares, if `turn` is given.
    #[must_use]
    pub fn turned(self, turn: Option<Orientation>) -> Self {
        Self { turn: turn.unwrap_or(self.turn), ..self }
    }

    /// Makes the thumbnail of the file that was planned.
    ///
    /// # Errors
    /// Fails if the file is damaged.
    pub fn render(self, file: &[u8]) -> Result<Vec<u8>> {
        let (mut picture, profile) = self.decode(file)?;
        let scale = self.size.scale(picture.width(), picture.height());
        if scale < 1.0 {
            let scaled = |side: u32| (f64::from(side) * scale).round().max(1.0) as u32;
            picture = picture.thumbnail_exact(scaled(picture.width()), scaled(picture.height()));
        }
        picture.apply_orientation(self.turn);
        let picture = on_white(picture);
        let mut jpeg = Vec::new();
        let mut encoder = JpegEncoder::new_with_quality(&mut jpeg, QUALITY);
        // A profile names its colour space at byte 16 (ICC.1, 7.2.6).
        let fits = |profile: &Vec<u8>| profile.len() <= MAX_PROFILE_BYTES && profile.get(16..20) == Some(b"RGB ");
        if let Some(profile) = profile.filter(fits) {
            encoder.set_icc_profile(profile).map_err(ImageError::Unsupported)?;
        }
        encoder.encode(&picture, picture.width(), picture.height(), ExtendedColorType::Rgb8)?;
        Ok(jpeg)
    }

    /// Returns the pixels and their colour profile.
    fn decode(self, file: &[u8]) -> Result<(DynamicImage, Option<Vec<u8>>)> {
        if is_tiff(file) {
            let mut page = TiffPage::open(file)?;
            return Ok((page.decode()?.into(), page.profile()));
        }
        if !file.starts_with(&JPEG_START) {
            let mut decoder = other_decoder(file)?;
            let profile = decoder.icc_profile().unwrap_or_default();
            return Ok((DynamicImage::from_decoder(decoder)?, profile));
        }
        let mut decoder = jpeg_decoder(file, self.jpeg_scale);
        // Parse the headers leniently, because cameras write odd but harmless ones. Decode the data strictly, because
        // damaged data would otherwise appear as grey.
        decoder.decode_headers()?;
        decoder.set_options(decoder.options().set_strict_mode(true));
        let pixels = decoder.decode()?;
        let (width, height) = decoder.output_dimensions().unwrap_or_default();
        let picture = RgbImage::from_raw(width as u32, height as u32, pixels).ok_or(PictureError::UnknownFormat)?;
        Ok((picture.into(), decoder.icc_profile()))
    }
}

fn check_limits((width, height): (u32, u32), memory: u64) -> Result<u32> {
    match u64::from(width) * u64::from(height) {
        0 => Err(PictureError::Damaged),
        _ if width.max(height) > MAX_SIDE_PIXELS => Err(PictureError::TooLarge),
        1..=MAX_PIXELS if memory <= MAX_DECODED_BYTES.into() => Ok(memory as u32),
        _ => Err(PictureError::TooLarge),
    }
}

fn jpeg_decoder(jpeg: &[u8], scale: Option<JpegScale>) -> JpegDecoder<ZCursor<&[u8]>> {
    // Raise the dimension limits, because the defaults would refuse panoramas.
    let options = DecoderOptions::default().set_max_width(u16::MAX.into()).set_max_height(u16::MAX.into());
    let options = options.jpeg_set_out_colorspace(ColorSpace::RGB).jpeg_set_scale(scale);
    JpegDecoder::new_with_options(ZCursor::new(jpeg), options)
}

fn other_decoder(file: &[u8]) -> Result<impl ImageDecoder> {
    let mut limits = Limits::default();
    limits.max_alloc = Some(MAX_DECODED_BYTES.into());
    let mut reader = ImageReader::with_format(Cursor::new(file), image::guess_format(file)?);
    reader.limits(limits);
    Ok(reader.into_decoder()?)
}

/// Blends a picture onto a white background. JPEG has no transparency, and transparent pixels would usually appear
/// black.
fn on_white(picture: DynamicImage) -> RgbImage {
    if !picture.color().has_alpha() {
        return picture.into_rgb8();
    }
    let picture = picture.into_rgba8();
    RgbImage::from_fn(picture.width(), picture.height(), |x, y| {
        let [colour @ .., alpha] = picture[(x, y)].0.map(u16::from);
        Rgb(colour.map(|value| (255 - (255 - value) * alpha / 255) as u8))
    })
}
