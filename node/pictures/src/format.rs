//! Recognises pictures and videos: by file name for listings, and by content for decoding.

use crate::{
    Converter,
    excerpts::{FileExcerpts, MissingExcerpt, big_endian},
    tiff_fields::is_tiff,
};

const BUILT_IN: &[&str] = &["jpg", "jpeg", "jpe", "jfif", "png", "gif", "webp", "bmp"];
const HEIF: &[&str] = &["heic", "heif", "hif", "avif"];
const TIFF: &[&str] = &["tif", "tiff"];
const RAW: &[&str] = &[
    "dng", "cr2", "cr3", "crw", "nef", "nrw", "arw", "sr2", "raf", "orf", "rw2", "rwl", "pef", "srw", "3fr", "erf",
    "dcr", "kdc", "mef",
];
const VIDEO: &[&str] = &["mp4", "m4v", "mov", "3gp", "webm", "mkv", "avi", "ogv", "mts", "m2ts"];
const HEIF_BRANDS: [&[u8]; 6] = [b"mif1", b"heic", b"heix", b"avif", b"avis", b"mif2"];

fn has_extension(name: &str, known: &[&str]) -> bool {
    // Skip files such as `._a.jpg`, in which macOS keeps the attributes of `a.jpg`.
    if name.starts_with("._") {
        return false;
    }
    name.rsplit_once('.').is_some_and(|(_, extension)| known.iter().any(|known| known.eq_ignore_ascii_case(extension)))
}

/// Returns whether a file's name is that of a picture.
pub fn is_picture(name: &str) -> bool {
    [BUILT_IN, HEIF, TIFF, RAW].into_iter().any(|known| has_extension(name, known))
}

/// Returns whether a file's name is that of a video.
pub fn is_video(name: &str) -> bool {
    has_extension(name, VIDEO)
}

impl Converter {
    /// Returns whether the thumbnail of a file with this name is expected to need this program.
    pub fn is_needed_for(self, name: &str) -> bool {
        match self {
            Self::Libheif => has_extension(name, HEIF),
            Self::Ffmpeg => has_extension(name, TIFF) || is_video(name),
        }
    }
}

/// A format that an external program decodes. None of these formats can make the program open other files, as a
/// playlist could.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MediaFormat {
    /// HEIC or AVIF.
    Heif,
    /// TIFF.
    Tiff,
    /// MP4, MOV or 3GP.
    Mp4,
    /// MKV or WebM.
    Matroska,
    /// AVI.
    Avi,
    /// Ogg.
    Ogg,
    /// An MPEG transport stream, as camcorders record it.
    TransportStream,
}

impl MediaFormat {
    /// Detects the format from the file's first bytes, or requests them if they are missing. A RAW file may be detected
    /// as TIFF or MP4.
    pub(crate) fn of(file: &FileExcerpts) -> Result<Option<Self>, MissingExcerpt> {
        let head = file.head()?;
        let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
        let has_packets = |first: usize, length: usize| (0..8).all(|packet| has(first + packet * length, b"G"));
        let format = if has(4, b"ftyp") {
            let mut brands = head.chunks(4).take(big_endian(&head[..4]) as usize / 4);
            // A burst or an animation is stored as a video track, which ffmpeg can read but libheif before 1.20 cannot.
            let is_still = !has(8, b"msf1") && !has(8, b"avis") && brands.any(|brand| HEIF_BRANDS.contains(&brand));
            if is_still { Self::Heif } else { Self::Mp4 }
        } else if image::guess_format(head).is_ok_and(|format| format.reading_enabled()) {
            return Ok(None);
        } else if [b"moov", b"mdat", b"wide", b"free", b"skip", b"pnot"].iter().any(|kind| has(4, *kind)) {
            Self::Mp4
        } else if is_tiff(head) {
            Self::Tiff
        } else if has(0, b"\x1a\x45\xdf\xa3") {
            Self::Matroska
        } else if has(0, b"RIFF") && has(8, b"AVI ") {
            Self::Avi
        } else if has(0, b"OggS") {
            Self::Ogg
        } else if has_packets(0, 188) || has_packets(4, 192) {
            Self::TransportStream
        } else {
            return Ok(None);
        };
        Ok(Some(format))
    }

    /// Returns the name of ffmpeg's demuxer for this format, or `None` if libheif decodes it.
    pub(crate) fn demuxer(self) -> Option<&'static str> {
        match self {
            Self::Heif => None,
            Self::Tiff => Some("tiff_pipe"),
            Self::Mp4 => Some("mov"),
            Self::Matroska => Some("matroska"),
            Self::Avi => Some("avi"),
            Self::Ogg => Some("ogg"),
            Self::TransportStream => Some("mpegts"),
        }
    }
}
