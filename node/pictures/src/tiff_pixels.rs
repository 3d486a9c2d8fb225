//! Decodes the first page of a TIFF one *chunk* (strip or tile) at a time (TIFF 6.0, and its Technical Note 2 for
//! JPEG).
//!
//! The `image` crate would need two copies of all pixels, which exceeds the memory limit for a page at 600 dpi. JPEG
//! and tiled LZW are decoded here until the `tiff` crate is fixed. Its version 0.11.3 lets each embedded JPEG determine
//! how much memory is allocated, and fails with "no lzw end code found" on LZW tiles at a page's white right margin (7
//! of 16 such tiles that ImageMagick wrote).

use std::io::Cursor;

use image::RgbImage;
use tiff::{
    ColorType,
    decoder::{ChunkType, Decoder, DecodingResult},
    tags::{SampleFormat, Tag},
};
use weezl::{BitOrder, LzwStatus};
use zune_jpeg::{
    JpegDecoder,
    zune_core::{bytestream::ZCursor, colorspace::ColorSpace, options::DecoderOptions},
};

use crate::{PictureError, thumbnail::MAX_PIXELS, tiff_fields::JPEG};

/// Maximum number of decoded pixels kept. A larger picture is subsampled by skipping rows and columns, which always
/// leaves enough to fill a screen.
const MAX_KEPT_PIXELS: u64 = 16 << 20;
/// Maximum size of the shared JPEG tables, which are parsed again for each chunk. A full set is 1 KiB.
const MAX_TABLE_BYTES: usize = 4096;
/// A JPEG chunk's width and height may be padded to a multiple of this block size.
const JPEG_BLOCK_SIDE: usize = 16;
/// Maximum number of strips or tiles, which bounds the decoding time. 120 megapixels in tiles of 32 × 32 stay below it.
const MAX_CHUNKS: u64 = 1 << 17;
const LZW: u64 = 5;

type Result<T> = std::result::Result<T, PictureError>;

/// The colour model of a pixel's samples.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TiffColours {
    Grey,
    Rgb,
    YCbCr,
    Cmyk,
}

impl TiffColours {
    /// Converts a pixel's samples to RGB. An extra sample is treated as opacity, and the pixel is blended onto white.
    fn to_rgb(self, samples: &[u8]) -> [u8; 3] {
        let times = |a: u8, b: u8| (u16::from(a) * u16::from(b) / 255) as u8;
        match (self, samples) {
            (Self::Grey, &[grey, alpha]) => [!times(!grey, alpha); 3],
            (Self::Rgb, &[red, green, blue]) => [red, green, blue],
            (Self::Rgb, &[red, green, blue, alpha]) => [red, green, blue].map(|value| !times(!value, alpha)),
            (Self::Cmyk, &[cyan, magenta, yellow, black, ..]) => [cyan, magenta, yellow].map(|ink| times(!ink, !black)),
            // ITU-T T.871, section 7.
            (Self::YCbCr, &[luma, blue, red]) => {
                let blue = f32::from(blue) - 128.0;
                let red = f32::from(red) - 128.0;
                [1.402 * red, -0.344 * blue - 0.714 * red, 1.772 * blue].map(|part| (f32::from(luma) + part) as u8)
            }
            _ => [samples[0]; 3],
        }
    }
}

/// A decoded strip or tile, with a byte for each sample.
struct TiffChunk {
    samples: Vec<u8>,
    row_bytes: usize,
}

/// The decoder that is used for the chunks of a page.
enum TiffCoding {
    /// JPEG. `tables` holds the tables that all chunks share, as a JPEG without picture data, or is empty.
    Jpeg {
        tables: Vec<u8>,
    },
    /// LZW. With `has_differences`, each sample is stored as the difference from the pixel to its left (TIFF 6.0,
    /// section 14).
    Lzw {
        has_differences: bool,
    },
    Library,
}

/// A page whose headers have been read.
pub(crate) struct TiffPage<'a> {
    file: &'a [u8],
    decoder: Decoder<Cursor<&'a [u8]>>,
    pub(crate) width: u32,
    pub(crate) height: u32,
    chunk_width: u32,
    chunk_height: u32,
    colours: TiffColours,
    bits: u8,
    /// The number of colour planes: 3 if red, green and blue are stored in separate chunks, and otherwise 1.
    planes: u32,
    /// The number of samples for each pixel in a chunk, from 1 to 5.
    samples: usize,
    coding: TiffCoding,
    /// The file offset of each chunk.
    offsets: Vec<u64>,
    lengths: Vec<u64>,
    /// Whether a sample of zero means white.
    is_negative: bool,
}

impl<'a> TiffPage<'a> {
    pub(crate) fn open(file: &'a [u8]) -> Result<Self> {
        let mut decoder = Decoder::new(Cursor::new(file))?;
        let stated = decoder.colortype()?;
        let colours = match stated {
            ColorType::Gray(1 | 2 | 4 | 8 | 16) => TiffColours::Grey,
            ColorType::Multiband { bit_depth: 8 | 16, num_samples: 2 } => TiffColours::Grey,
            ColorType::RGB(8 | 16) | ColorType::RGBA(8 | 16) => TiffColours::Rgb,
            ColorType::YCbCr(8) => TiffColours::YCbCr,
            ColorType::CMYK(8 | 16) | ColorType::CMYKA(8 | 16) => TiffColours::Cmyk,
            _ => return Err(PictureError::UnusualTiff),
        };
        let is_planar = stated.num_samples() > 1 && decoder.find_tag_unsigned(Tag::PlanarConfiguration)? == Some(2_u16);
        // Limit the stored samples per pixel, because the library also allocates memory for samples that it does not
        // return.
        let stored_samples = decoder.find_tag_unsigned(Tag::SamplesPerPixel)?.unwrap_or(1_u16);
        if stored_samples > stated.num_samples() + 1 || (is_planar && colours != TiffColours::Rgb) {
            return Err(PictureError::UnusualTiff);
        }
        let height = decoder.dimensions()?.1;
        let chunk = decoder.chunk_dimensions();
        let is_tiled = decoder.get_chunk_type() == ChunkType::Tile;
        let is_unsigned = decoder.image_chunk_buffer_layout(0)?.sample_format == SampleFormat::Uint;
        let coding = match decoder.find_tag_unsigned(Tag::Compression)? {
            Some(JPEG) => {
                TiffCoding::Jpeg { tables: decoder.find_tag_unsigned_vec(Tag::JPEGTables)?.unwrap_or_default() }
            }
            Some(LZW) if is_tiled && is_unsigned && stored_samples == stated.num_samples() => {
                TiffCoding::Lzw { has_differences: decoder.find_tag_unsigned(Tag::Predictor)? == Some(2_u16) }
            }
            _ => TiffCoding::Library,
        };
        let page = Self {
            file,
            width: decoder.dimensions()?.0,
            height,
            chunk_width: chunk.0,
            // Clamp a strip to the page's height, because a single strip may declare any number of rows.
            chunk_height: if is_tiled { chunk.1 } else { chunk.1.min(height) },
            colours,
            bits: stated.bit_depth(),
            planes: if is_planar { 3 } else { 1 },
            samples: if is_planar { 1 } else { stated.num_samples().into() },
            coding,
            offsets: decoder.get_tag_u64_vec(if is_tiled { Tag::TileOffsets } else { Tag::StripOffsets })?,
            lengths: decoder.get_tag_u64_vec(if is_tiled { Tag::TileByteCounts } else { Tag::StripByteCounts })?,
            is_negative: decoder.find_tag_unsigned(Tag::PhotometricInterpretation)? == Some(0_u16),
            decoder,
        };
        page.check_work()?;
        Ok(page)
    }

    /// Checks that the decoding work is bounded. The page's size alone does not bound it, because tiles may extend far
    /// beyond the page and chunks may overlap.
    fn check_work(&self) -> Result<()> {
        if self.chunk_pixels() == 0 {
            return Err(PictureError::Damaged);
        }
        let chunks = u64::from(self.chunks_across()) * u64::from(self.chunks_down());
        if chunks > MAX_CHUNKS || chunks.saturating_mul(self.chunk_pixels()) > 2 * MAX_PIXELS {
            return Err(PictureError::TooLarge);
        }
        let stored = self.lengths.iter().copied().fold(0, u64::saturating_add);
        let has_long_tables = matches!(&self.coding, TiffCoding::Jpeg { tables } if tables.len() > MAX_TABLE_BYTES);
        if stored > 2 * self.file.len() as u64 || has_long_tables {
            return Err(PictureError::Damaged);
        }
        Ok(())
    }

    fn chunk_pixels(&self) -> u64 {
        u64::from(self.chunk_width) * u64::from(self.chunk_height)
    }

    fn chunks_across(&self) -> u32 {
        self.width.div_ceil(self.chunk_width)
    }

    fn chunks_down(&self) -> u32 {
        self.height.div_ceil(self.chunk_height)
    }

    /// Returns the subsampling step: every `step`-th row and column is kept.
    fn step(&self) -> u32 {
        (u64::from(self.width) * u64::from(self.height) / MAX_KEPT_PIXELS).isqrt() as u32 + 1
    }

    /// Estimates the bytes that [`Self::decode`] takes.
    pub(crate) fn memory(&self) -> u64 {
        let kept = u64::from(self.width.div_ceil(self.step())) * u64::from(self.height.div_ceil(self.step()));
        // Samples that are not 8 bits wide are held in memory both before and after their conversion.
        let sample_bytes = if self.bits == 8 { 1 } else { 3 };
        3 * kept + self.chunk_pixels() * self.samples as u64 * sample_bytes
    }

    pub(crate) fn profile(&mut self) -> Option<Vec<u8>> {
        self.decoder.get_tag_u8_vec(Tag::IccProfile).ok()
    }

    pub(crate) fn decode(&mut self) -> Result<RgbImage> {
        let mut picture = RgbImage::new(self.width.div_ceil(self.step()), self.height.div_ceil(self.step()));
        for index in 0..self.planes * self.chunks_across() * self.chunks_down() {
            let chunk = match &self.coding {
                TiffCoding::Jpeg { tables } => self.decode_jpeg(tables, index)?,
                TiffCoding::Lzw { has_differences } => self.decode_lzw(*has_differences, index)?,
                TiffCoding::Library => self.decode_other(index)?,
            };
            self.paint(&mut picture, &chunk, index)?;
        }
        Ok(picture)
    }

    fn paint(&self, picture: &mut RgbImage, chunk: &TiffChunk, index: u32) -> Result<()> {
        let step = self.step();
        let left = index % self.chunks_across() * self.chunk_width;
        let top = index / self.chunks_across() % self.chunks_down() * self.chunk_height;
        let plane = (index / self.chunks_across() / self.chunks_down()) as usize;
        for y in top.div_ceil(step)..(top + self.chunk_height).min(self.height).div_ceil(step) {
            let row_start = (y * step - top) as usize * chunk.row_bytes;
            let row = chunk.samples.get(row_start..row_start + chunk.row_bytes).ok_or(PictureError::Damaged)?;
            for x in left.div_ceil(step)..(left + self.chunk_width).min(self.width).div_ceil(step) {
                let start = (x * step - left) as usize * self.samples;
                let samples = row.get(start..start + self.samples).ok_or(PictureError::Damaged)?;
                if self.planes == 1 {
                    picture[(x, y)].0 = self.colours.to_rgb(samples);
                } else {
                    picture[(x, y)][plane] = samples[0];
                }
            }
        }
        Ok(())
    }

    fn stored_chunk(&self, index: u32) -> Option<&[u8]> {
        let start = usize::try_from(*self.offsets.get(index as usize)?).ok()?;
        self.file.get(start..)?.get(..usize::try_from(*self.lengths.get(index as usize)?).ok()?)
    }

    fn decode_jpeg(&self, tables: &[u8], index: u32) -> Result<TiffChunk> {
        let own = self.stored_chunk(index).ok_or(PictureError::Damaged)?;
        // Join the tables and the chunk into one JPEG, dropping the tables' end marker and the chunk's start marker.
        let jpeg = match tables.strip_suffix(b"\xff\xd9") {
            Some(tables) => [tables, own.get(2..).unwrap_or_default()].concat(),
            None => own.to_vec(),
        };
        let options = DecoderOptions::default()
            .set_max_width((self.chunk_width as usize).next_multiple_of(JPEG_BLOCK_SIDE))
            .set_max_height((self.chunk_height as usize).next_multiple_of(JPEG_BLOCK_SIDE));
        let mut decoder = JpegDecoder::new_with_options(ZCursor::new(&jpeg[..]), options);
        decoder.decode_headers()?;
        // Only the TIFF's fields say what the samples mean, so the decoder must not convert them.
        let stored = decoder.input_colorspace().unwrap_or(ColorSpace::Unknown);
        // Reject a progressive JPEG, which TIFF does not allow, and which would take three times the estimated memory.
        if stored.num_components() != self.samples || decoder.buffers_all_coefficients() != Some(false) {
            return Err(PictureError::UnusualTiff);
        }
        decoder.set_options(options.jpeg_set_out_colorspace(stored).set_strict_mode(true));
        let samples = self.positive(decoder.decode()?);
        Ok(TiffChunk { samples, row_bytes: decoder.output_dimensions().unwrap_or_default().0 * self.samples })
    }

    fn decode_lzw(&self, has_differences: bool, index: u32) -> Result<TiffChunk> {
        let row_bytes = (self.chunk_width as usize * self.samples * usize::from(self.bits)).div_ceil(8);
        let stored = self.stored_chunk(index).ok_or(PictureError::Damaged)?;
        let mut bytes = expand_lzw(stored, row_bytes * self.chunk_height as usize)?;
        let sample_bytes = usize::from(self.bits.div_ceil(8));
        let decode = if self.file.starts_with(b"II") { u16::from_le_bytes } else { u16::from_be_bytes };
        let row_samples = row_bytes / sample_bytes;
        let count = bytes.len() / sample_bytes;
        let mut left = vec![0_u16; self.samples];
        // Convert in place: each sample's high byte is written to a position that has already been read.
        for at in 0..count {
            let mut sample =
                if sample_bytes == 2 { decode([bytes[2 * at], bytes[2 * at + 1]]) } else { u16::from(bytes[at]) << 8 };
            if has_differences && at % row_samples >= self.samples {
                sample = sample.wrapping_add(left[at % self.samples]);
            }
            left[at % self.samples] = sample;
            bytes[at] = (sample >> 8) as u8;
        }
        bytes.truncate(count);
        Ok(self.unpack(self.positive(bytes), self.chunk_width))
    }

    fn decode_other(&mut self, index: u32) -> Result<TiffChunk> {
        let bytes = match self.decoder.read_chunk(index)? {
            DecodingResult::U8(bytes) => bytes,
            DecodingResult::U16(samples) => samples.into_iter().map(|sample| (sample >> 8) as u8).collect(),
            _ => return Err(PictureError::UnusualTiff),
        };
        // The library omits the part of a chunk that lies beyond the page's edge.
        let left = index % self.chunks_across() * self.chunk_width;
        Ok(self.unpack(bytes, self.chunk_width.min(self.width - left)))
    }

    fn positive(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_negative {
            for byte in &mut bytes {
                *byte = !*byte;
            }
        }
        bytes
    }

    /// Expands samples of fewer than 8 bits to one byte each. In the input, each row of `width` pixels is padded to
    /// whole bytes.
    fn unpack(&self, bytes: Vec<u8>, width: u32) -> TiffChunk {
        let row_bytes = width as usize * self.samples;
        let bits = self.bits;
        if bits >= 8 {
            return TiffChunk { samples: bytes, row_bytes };
        }
        let white = (1 << bits) - 1;
        let split = |byte: u8| (0..8 / bits).rev().map(move |at| (byte >> (at * bits) & white) * (255 / white));
        TiffChunk {
            samples: bytes.into_iter().flat_map(split).collect(),
            row_bytes: row_bytes.next_multiple_of(usize::from(8 / bits)),
        }
    }
}

/// Decompresses LZW `codes` to `length` bytes, or fewer if the codes end early.
fn expand_lzw(mut codes: &[u8], length: usize) -> Result<Vec<u8>> {
    let mut decoder = weezl::decode::Decoder::with_tiff_size_switch(BitOrder::Msb, 8);
    let mut bytes = vec![0; length];
    let mut filled = 0;
    while filled < length {
        let step = decoder.decode_bytes(codes, &mut bytes[filled..]);
        codes = &codes[step.consumed_in..];
        filled += step.consumed_out;
        match step.status {
            Ok(LzwStatus::Ok) => {}
            Err(_) if filled < length => return Err(PictureError::Damaged),
            _ => break,
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}
