//! Tests on TIFF files like those that scanners write, and a TIFF builder that the RAW tests also use.

use weezl::{BitOrder, encode::Encoder};

use super::*;

pub(super) enum DraftValue {
    Number(u32),
    Numbers(Vec<u32>),
    Bytes(Vec<u8>),
}
use DraftValue::{Bytes, Number, Numbers};

pub(super) type DraftFields = Vec<(u16, DraftValue)>;

/// A TIFF file under construction. It starts with a header, and the directory that is written last becomes the file's
/// first directory.
pub(super) struct TiffDraft(pub(super) Vec<u8>);

impl TiffDraft {
    pub(super) fn new(header: &[u8]) -> Self {
        let mut start = header.to_vec();
        start.resize(header.len().max(8), 0);
        Self(start)
    }

    fn encode(&self, number: u32, width: usize) -> Vec<u8> {
        if self.0[0] == b'M' {
            number.to_be_bytes()[4 - width..].to_vec()
        } else {
            number.to_le_bytes()[..width].to_vec()
        }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> u32 {
        self.0.extend(bytes);
        (self.0.len() - bytes.len()) as u32
    }

    pub(super) fn directory(&mut self, mut fields: DraftFields, next: u32) -> u32 {
        fields.sort_by_key(|field| field.0);
        let mut table = self.encode(fields.len() as u32, 2);
        for (tag, value) in fields {
            let is_bytes = matches!(value, Bytes(_));
            let bytes = match value {
                Number(number) => self.encode(number, 4),
                Numbers(numbers) => numbers.iter().flat_map(|number| self.encode(*number, 4)).collect(),
                Bytes(bytes) => bytes,
            };
            table.extend(self.encode(tag.into(), 2));
            table.extend(self.encode(if is_bytes { 7 } else { 4 }, 2));
            table.extend(self.encode(bytes.len() as u32 / if is_bytes { 1 } else { 4 }, 4));
            if bytes.len() == 4 {
                table.extend(bytes);
            } else {
                let offset = self.append(&bytes);
                table.extend(self.encode(offset, 4));
            }
        }
        table.extend(self.encode(next, 4));
        self.append(&table)
    }

    /// Writes `fields` as the file's first directory, adding an orientation that rotates the picture clockwise.
    pub(super) fn finish(mut self, mut fields: DraftFields, next: u32) -> Vec<u8> {
        fields.push((274, Number(6)));
        let first = self.directory(fields, next);
        let offset = self.encode(first, 4);
        self.0[4..8].copy_from_slice(&offset);
        self.0
    }

    /// Adds a marked picture of 48 × 32 pixels, stored in strips or in tiles that extend beyond its edge.
    pub(super) fn picture(&mut self, kind: &DraftKind) -> DraftFields {
        let mut padded = DynamicImage::new_rgb8(64, 32);
        image::imageops::replace(&mut padded, &marked(48, 32), 0, 0);
        let width = if kind.is_tiled { 32 } else { 48 };
        let mut offsets = Vec::new();
        let mut lengths = Vec::new();
        for top in [0, 16] {
            for left in (0..48).step_by(width as usize) {
                let chunk = (kind.store)(padded.crop_imm(left, top, width, 16));
                offsets.push(self.append(&chunk));
                lengths.push(chunk.len() as u32);
            }
        }
        let mut fields = vec![(256, Number(48)), (257, Number(32))];
        fields.extend(kind.fields.iter().map(|(tag, value)| (*tag, Number(*value))));
        if kind.is_tiled {
            fields.extend([(322, Number(32)), (323, Number(16)), (324, Numbers(offsets)), (325, Numbers(lengths))]);
        } else {
            fields.extend([(278, Number(16)), (273, Numbers(offsets)), (279, Numbers(lengths))]);
        }
        fields
    }
}

/// A way to store pixels.
pub(super) struct DraftKind {
    is_tiled: bool,
    /// The fields for bits per sample, compression, colour model, samples per pixel and predictor.
    fields: &'static [(u16, u32)],
    store: fn(DynamicImage) -> Vec<u8>,
}

pub(super) const PLAIN_STRIPS: DraftKind =
    DraftKind { is_tiled: false, fields: &[(258, 8), (259, 1), (262, 2), (277, 3)], store: DynamicImage::into_bytes };
pub(super) const JPEG_TILES: DraftKind = DraftKind {
    is_tiled: true,
    fields: &[(258, 8), (259, 7), (262, 6), (277, 3)],
    store: |chunk| encode(&chunk, ImageFormat::Jpeg),
};

fn lzw(bytes: &[u8]) -> Vec<u8> {
    Encoder::with_tiff_size_switch(BitOrder::Msb, 8).encode(bytes).expect("it is in memory")
}

fn black_bits(chunk: DynamicImage) -> Vec<u8> {
    lzw(&chunk.into_luma8().chunks(8).map(|pixels| !pixels[0]).collect::<Vec<_>>())
}

fn wide_differences(chunk: DynamicImage) -> Vec<u8> {
    let grey = chunk.into_luma16();
    let mut bytes = Vec::new();
    for (x, y, pixel) in grey.enumerate_pixels() {
        let left = if x == 0 { 0 } else { grey[(x - 1, y)][0] };
        bytes.extend(pixel[0].wrapping_sub(left).to_le_bytes());
    }
    lzw(&bytes)
}

fn scan(kind: &DraftKind) -> Vec<u8> {
    let mut draft = TiffDraft::new(b"II*\0");
    let fields = draft.picture(kind);
    draft.finish(fields, 0)
}

/// Returns the offset of a JPEG's start-of-scan marker, which follows its tables.
fn scan_start(jpeg: &[u8]) -> usize {
    memchr::memmem::find(jpeg, b"\xff\xda").expect("a scan")
}

fn with_shared_tables() -> Vec<u8> {
    let store = |chunk| {
        let jpeg = encode(&chunk, ImageFormat::Jpeg);
        [&jpeg[..2], &jpeg[scan_start(&jpeg)..]].concat()
    };
    let mut draft = TiffDraft::new(b"MM\0*");
    let mut fields = draft.picture(&DraftKind { store, ..JPEG_TILES });
    let model = encode(&marked(32, 16), ImageFormat::Jpeg);
    fields.push((347, Bytes([&model[..scan_start(&model)], b"\xff\xd9"].concat())));
    draft.finish(fields, 0)
}

pub(super) fn scans() -> Vec<(&'static str, Vec<u8>)> {
    let mut old = TiffDraft::new(b"II*\0");
    let jpeg = old.append(&encode(&marked(48, 32), ImageFormat::Jpeg));
    let tiled = |fields, store| scan(&DraftKind { is_tiled: true, fields, store });
    vec![
        ("plain tiles", scan(&DraftKind { is_tiled: true, ..PLAIN_STRIPS })),
        ("JPEG tiles", scan(&JPEG_TILES)),
        ("JPEG strips", scan(&DraftKind { is_tiled: false, ..JPEG_TILES })),
        ("shared tables", with_shared_tables()),
        ("old JPEG", old.finish(vec![(256, Number(48)), (259, Number(6)), (513, Number(jpeg))], 0)),
        ("one bit", tiled(&[(258, 1), (259, 5), (262, 0)], black_bits)),
        ("16 bits", tiled(&[(258, 16), (259, 5), (262, 1), (317, 2)], wide_differences)),
    ]
}

#[test]
fn tiles_and_jpeg_are_not_shown_blank() {
    for (name, file) in scans() {
        assert_turned_right(name, &file);
    }
}

#[test]
fn other_kinds_go_to_ffmpeg_or_say_why_not() {
    let palette = DraftKind { is_tiled: true, fields: &[(258, 8), (262, 3)], ..PLAIN_STRIPS };
    let larger = DraftKind { store: |_| encode(&marked(64, 64), ImageFormat::Jpeg), ..JPEG_TILES };
    let outcomes = [
        (scan(&PLAIN_STRIPS), PictureError::NotInstalled(Converter::Ffmpeg)),
        (scan(&palette), PictureError::UnusualTiff),
        (scan(&larger), PictureError::Damaged),
        (scan(&JPEG_TILES)[..100].to_vec(), PictureError::Damaged),
        (Vec::new(), PictureError::Empty),
    ];
    for (file, why) in outcomes {
        assert_eq!(shown(&file, ThumbnailSize::Small), Err(why));
    }
}
