//! Errors that explain why a file has no thumbnail. Each message completes the sentence "there is no thumbnail,
//! because".
//!
//! A decoder's own message is never included, because it is too technical, and visitors of a share link see these
//! errors too.

use std::io;

use image::ImageError;
use tiff::TiffError;
use zune_jpeg::errors::DecodeErrors;

use crate::Converter;

/// Why a picture has no thumbnail.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PictureError {
    /// The picture has too many pixels, or decoding it would take too much memory.
    #[error("it has too many pixels")]
    TooLarge,
    /// No decoder recognises the format.
    #[error("its format cannot be shown")]
    UnknownFormat,
    /// The TIFF uses a compression or colour model that is not supported.
    #[error("it is a kind of TIFF that cannot be shown")]
    UnusualTiff,
    /// The RAW file has only sensor data, or a preview in HEVC or JPEG XL.
    #[error("this RAW file has no preview that can be shown")]
    NoPreview,
    /// The file is empty.
    #[error("the file is empty")]
    Empty,
    /// The file is not valid in its format.
    #[error("it is damaged or incomplete")]
    Damaged,
    /// The format needs this converter, which is not installed.
    #[error("{} is not installed", .0.name())]
    NotInstalled(Converter),
    /// The converter failed, or could not be started.
    #[error("{name} {1}", name = .0.name())]
    NotConverted(Converter, ConverterFailure),
}

/// How a [`Converter`] failed. Each message completes a sentence that starts with the converter's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConverterFailure {
    /// A plugin is missing, or the program is too old.
    #[error("has no decoder installed for this kind of file")]
    NoDecoder,
    /// The file contains no picture, such as a video with only sound.
    #[error("found no picture in it")]
    NoPicture,
    /// The converter exited with an error that matches no other variant.
    #[error("could not read it: it is damaged, incomplete or of an unusual kind")]
    Unreadable,
    /// The converter reached the time limit.
    #[error("took too long to read it")]
    TooSlow,
    /// The converter was killed by a signal, or ran out of memory.
    #[error("crashed, or exceeded the memory or time limit for a thumbnail")]
    Stopped,
    /// The converter could not be started, or its temporary files could not be written.
    #[error("could not be run ({0})")]
    NotRun(String),
}

/// Lower-case substrings of libheif's and ffmpeg's error messages, with the failures that they indicate. The first
/// match is used.
const COMPLAINTS: [(&str, ConverterFailure); 10] = [
    ("unsupported codec", ConverterFailure::NoDecoder),
    ("no decoding plugin", ConverterFailure::NoDecoder),
    ("has not been built in", ConverterFailure::NoDecoder),
    ("not found for input stream", ConverterFailure::NoDecoder),
    ("no decoder found", ConverterFailure::NoDecoder),
    ("unknown compression method", ConverterFailure::NoDecoder),
    ("memory allocation error", ConverterFailure::Stopped),
    ("cannot allocate memory", ConverterFailure::Stopped),
    ("max pixel count", ConverterFailure::Stopped),
    ("does not contain any stream", ConverterFailure::NoPicture),
];

impl ConverterFailure {
    /// Classifies a failure by the converter's error output. Both converters use one exit code for all failures.
    pub(crate) fn from_complaint(printed: &[u8]) -> Self {
        let printed = String::from_utf8_lossy(printed).to_lowercase();
        let known = COMPLAINTS.into_iter().find(|(part, _)| printed.contains(*part));
        known.map_or(Self::Unreadable, |(_, failure)| failure)
    }
}

impl From<io::Error> for ConverterFailure {
    fn from(error: io::Error) -> Self {
        Self::NotRun(error.to_string())
    }
}

impl From<DecodeErrors> for PictureError {
    fn from(error: DecodeErrors) -> Self {
        match error {
            DecodeErrors::Unsupported(_) => Self::UnknownFormat,
            _ => Self::Damaged,
        }
    }
}

impl From<ImageError> for PictureError {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::Limits(_) => Self::TooLarge,
            ImageError::Unsupported(_) => Self::UnknownFormat,
            _ => Self::Damaged,
        }
    }
}

impl From<TiffError> for PictureError {
    fn from(error: TiffError) -> Self {
        match error {
            TiffError::LimitsExceeded => Self::TooLarge,
            TiffError::UnsupportedError(_) => Self::UnusualTiff,
            _ => Self::Damaged,
        }
    }
}
