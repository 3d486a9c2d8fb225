//! Why a file has no thumbnail, in words that follow "there is no thumbnail, because".
//!
//! What a decoder itself says is left out: it names parts of a format, and a guest with a link reads these too.

use std::io;

use image::ImageError;
use tiff::TiffError;
use zune_jpeg::errors::DecodeErrors;

use crate::Converter;

/// Why a picture has no thumbnail.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PictureError {
    /// It has too many pixels, or its decoding would take too much memory.
    #[error("it has too many pixels")]
    TooLarge,
    /// No decoder knows it.
    #[error("its format cannot be shown")]
    UnknownFormat,
    /// Its compression or its colours have no decoder.
    #[error("it is a kind of TIFF that cannot be shown")]
    UnusualTiff,
    /// It has only the sensor's data, or a preview in HEVC or JPEG XL.
    #[error("this RAW file has no preview that can be shown")]
    NoPreview,
    /// It has no bytes.
    #[error("the file is empty")]
    Empty,
    /// It breaks the rules of its format.
    #[error("it is damaged or incomplete")]
    Damaged,
    /// Its format needs this program.
    #[error("{} is not installed", .0.name())]
    NotInstalled(Converter),
    /// The program ran, or should have.
    #[error("{name} {1}", name = .0.name())]
    NotConverted(Converter, ConverterFailure),
}

/// How a [`Converter`] failed, in words that follow its name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConverterFailure {
    /// A plugin is missing, or the program is too old.
    #[error("has no decoder installed for this kind of file")]
    NoDecoder,
    /// Such as a video that has only sound.
    #[error("found no picture in it")]
    NoPicture,
    /// It ended with an error that is none of the others.
    #[error("could not read it: it is damaged, incomplete or of an unusual kind")]
    Unreadable,
    /// It reached the time limit.
    #[error("took too long to read it")]
    TooSlow,
    /// A signal ended it, or it got no more memory.
    #[error("crashed, or exceeded the memory or time limit for a thumbnail")]
    Stopped,
    /// The system refused to start it, or to store its files.
    #[error("could not be run ({0})")]
    NotRun(String),
}

/// Parts of the messages of libheif and ffmpeg, in lower case. The first that matches counts.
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
    /// Both programs have one exit code for all failures, so only what they print tells them apart.
    pub(crate) fn from_complaint(printed: &[u8]) -> Self {
        let printed = String::from_utf8_lossy(printed).to_lowercase();
        for (part, failure) in COMPLAINTS {
            if printed.contains(part) {
                return failure;
            }
        }
        Self::Unreadable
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
