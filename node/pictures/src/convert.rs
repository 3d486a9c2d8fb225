//! Converts a picture or video to a JPEG or PNG by running libheif's or ffmpeg's command-line tool.
//!
//! The tool runs in a private directory that contains only the input file, under a fixed name. The directory is deleted
//! afterwards.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use p2p_node_platform::{create_new_private_directory, disk_space, is_writable, process::helper_command};
use p2p_node_util::boxed;
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt as _,
    process::{ChildStderr, Command},
    task::spawn_blocking,
    time::timeout,
};

use crate::{
    ConverterFailure, MediaFormat, PictureError, ThumbnailSize, heif::keep_only_primary, thumbnail::MAX_PIXELS,
};

/// The nice value of background work, which gives it about a tenth of a busy processor.
pub const BACKGROUND_NICENESS: u8 = 10;
/// Maximum size of the converter's output. A 50-megapixel JPEG is about half this size.
pub(crate) const MAX_OUTPUT_BYTES: u64 = 32 << 20;
/// How much of the converter's error output is kept. Its first lines contain the cause.
const MAX_COMPLAINT_BYTES: u64 = 4096;
/// The preferred location for temporary files. Linux keeps it in memory, so no plaintext of an encrypted file reaches a
/// disk. If the daemon is killed, the converter's input stays here until the machine reboots. An input in the fallback
/// directory, which is `tmp` in the data directory, stays until the daemon restarts.
const MEMORY_DIRECTORY: &str = "/dev/shm";
/// The directories in which Homebrew and MacPorts install programs. They are not in the `PATH` of a service.
const MACOS_DIRECTORIES: [&str; 3] = ["/opt/homebrew/bin", "/usr/local/bin", "/opt/local/bin"];
const WORK: &str = "work";
const INPUT: &str = "input";
const JPEG_OUTPUT: &str = "output.jpg";
/// The name of the first output if the input has several pictures, in which case libheif numbers its outputs.
const FIRST_JPEG_OUTPUT: &str = "output-1.jpg";
const PNG_OUTPUT: &str = "output.png";

/// An external program that decodes formats that have no built-in decoder.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Converter {
    /// For HEIC and AVIF.
    Libheif,
    /// For videos and most kinds of TIFF.
    Ffmpeg,
}

impl Converter {
    /// Returns the converters that are not currently installed.
    pub fn missing() -> Vec<Self> {
        [Self::Libheif, Self::Ffmpeg].into_iter().filter(|converter| converter.find().is_none()).collect()
    }

    /// Returns the name of the project that provides the converter.
    pub fn name(self) -> &'static str {
        match self {
            Self::Libheif => "libheif",
            Self::Ffmpeg => "ffmpeg",
        }
    }

    fn find(self) -> Option<PathBuf> {
        let names: &[&str] = match self {
            // `heif-convert` was renamed to `heif-dec` in libheif 1.18.
            Self::Libheif => &["heif-dec", "heif-convert"],
            Self::Ffmpeg => &["ffmpeg"],
        };
        let path = env::var_os("PATH").unwrap_or_default();
        let mut directories: Vec<_> = env::split_paths(&path).filter(|directory| directory.is_absolute()).collect();
        if cfg!(target_os = "macos") {
            directories.extend(MACOS_DIRECTORIES.map(PathBuf::from));
        }
        let candidates = directories.iter().flat_map(|directory| names.iter().map(|name| directory.join(name)));
        candidates.map(|path| path.with_extension(env::consts::EXE_EXTENSION)).find(|path| path.is_file())
    }
}

/// Whether a user is waiting for a thumbnail, which determines its priority and time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThumbnailUrgency {
    /// A page has requested the thumbnail.
    Awaited,
    /// The thumbnail is generated in advance, at a low priority.
    Background,
}

impl ThumbnailUrgency {
    fn time_limit(self) -> Duration {
        match self {
            Self::Awaited => Duration::from_secs(60),
            Self::Background => Duration::from_secs(300),
        }
    }
}

/// One run of a [`Converter`].
#[derive(Debug)]
pub struct Conversion {
    format: MediaFormat,
    converter: Converter,
    program: PathBuf,
    scratch: PathBuf,
}

impl Conversion {
    /// Finds the converter for `format`. Temporary files are created below `scratch`, unless the system has a
    /// memory-backed directory.
    ///
    /// # Errors
    /// Fails if the converter is not installed.
    pub fn new(format: MediaFormat, scratch: PathBuf) -> Result<Self, PictureError> {
        let converter = if format.demuxer().is_some() { Converter::Ffmpeg } else { Converter::Libheif };
        let program = converter.find().ok_or(PictureError::NotInstalled(converter))?;
        Ok(Self { format, converter, program, scratch })
    }

    /// Converts `file` to a picture that is large enough for a thumbnail of `size`. Dropping the future kills the
    /// converter.
    ///
    /// # Errors
    /// Fails if the converter fails or exceeds a limit.
    #[boxed]
    pub async fn run(
        self,
        file: Vec<u8>,
        size: ThumbnailSize,
        urgency: ThumbnailUrgency,
    ) -> Result<Vec<u8>, PictureError> {
        let outcome = self.convert(file, size, urgency).await;
        outcome.map_err(|why| PictureError::NotConverted(self.converter, why))
    }

    async fn convert(
        &self,
        mut file: Vec<u8>,
        size: ThumbnailSize,
        urgency: ThumbnailUrgency,
    ) -> Result<Vec<u8>, ConverterFailure> {
        let format = self.format;
        let scratch = self.scratch.clone();
        let staging = spawn_blocking(move || {
            if format == MediaFormat::Heif {
                keep_only_primary(&mut file);
            }
            stage(&scratch, &file)
        });
        let directory = staging.await.map_err(io::Error::from)??;
        let work = directory.path().join(WORK);
        let mut command = self.command(size);
        command.current_dir(&work).stdin(Stdio::null()).stderr(Stdio::piped());
        #[cfg(target_os = "linux")]
        crate::sandbox::confine(&mut command, &self.program, &work, urgency)?;
        let mut child = command.spawn()?;
        let printed = child.stderr.take();
        let ending = async { tokio::join!(child.wait(), read_complaint(printed)) };
        let Ok((status, complaint)) = timeout(urgency.time_limit(), ending).await else {
            child.kill().await?;
            return Err(ConverterFailure::TooSlow);
        };
        let complaint = complaint?;
        match status?.code() {
            Some(0) if format == MediaFormat::Tiff && has_lost_strips(&complaint) => Err(ConverterFailure::Unreadable),
            Some(0) => spawn_blocking(move || take_output(directory)).await.map_err(io::Error::from)?,
            Some(_) => Err(ConverterFailure::from_complaint(&complaint)),
            None => Err(ConverterFailure::Stopped),
        }
    }

    fn command(&self, size: ThumbnailSize) -> Command {
        let mut command = helper_command(&self.program);
        let Some(demuxer) = self.format.demuxer() else {
            command.args(["-q", "85", INPUT, JPEG_OUTPUT]);
            return command;
        };
        command.args(["-nostdin", "-filter_threads", "1", "-threads", "1", "-max_pixels", &MAX_PIXELS.to_string()]);
        command.args(["-loglevel", "error"]);
        if self.format == MediaFormat::Tiff {
            // Disable rotation, because only some ffmpeg versions apply a TIFF's orientation.
            command.arg("-noautorotate");
        }
        // Specify the format. If ffmpeg guessed it, a playlist could make it open other files.
        command.args(["-protocol_whitelist", "file", "-f", demuxer, "-i", INPUT]);
        // `sar` is the pixel aspect ratio, which is needed because camcorders record non-square pixels.
        let (short, long) = size.max_sides();
        let scale = format!("min(1,min({short}/min(iw*sar,ih),{long}/max(iw*sar,ih)))");
        command.arg("-vf").arg(format!("scale='max(1,round(iw*sar*{scale}))':'max(1,round(ih*{scale}))'"));
        command.args(["-frames:v", "1", "-threads", "1", "-pix_fmt", "rgba", "-compression_level", "1", PNG_OUTPUT]);
        command
    }
}

/// Returns whether ffmpeg's error output shows that it could not decompress some strips of a TIFF. It leaves these
/// strips black and still reports success. `-err_detect explode` does not help, because ffmpeg then refuses every TIFF
/// with a field that it does not know.
fn has_lost_strips(complaint: &[u8]) -> bool {
    let complaint = String::from_utf8_lossy(complaint);
    ["Decoded only", "Uncompressing failed"].iter().any(|part| complaint.contains(part))
}

async fn read_complaint(printed: Option<ChildStderr>) -> io::Result<Vec<u8>> {
    let mut complaint = Vec::new();
    if let Some(mut printed) = printed {
        (&mut printed).take(MAX_COMPLAINT_BYTES).read_to_end(&mut complaint).await?;
        // Discard the remaining output, because a full pipe would block the converter.
        tokio::io::copy(&mut printed, &mut tokio::io::sink()).await?;
    }
    Ok(complaint)
}

fn stage(scratch: &Path, file: &[u8]) -> io::Result<TempDir> {
    let memory = Path::new(MEMORY_DIRECTORY);
    let has_space = disk_space(memory).is_ok_and(|space| space.free_bytes >= file.len() as u64 + MAX_OUTPUT_BYTES);
    let parent = if cfg!(target_os = "linux") && has_space && is_writable(memory) { memory } else { scratch };
    let directory = TempDir::with_prefix_in("p2p-thumbnail-", parent)?;
    // Use a private subdirectory, because other users can read the temporary directory itself.
    let work = directory.path().join(WORK);
    create_new_private_directory(&work)?;
    fs::write(work.join(INPUT), file)?;
    Ok(directory)
}

fn take_output(directory: TempDir) -> Result<Vec<u8>, ConverterFailure> {
    for name in [PNG_OUTPUT, JPEG_OUTPUT, FIRST_JPEG_OUTPUT] {
        let path = directory.path().join(WORK).join(name);
        if path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() <= MAX_OUTPUT_BYTES) {
            return Ok(fs::read(path)?);
        }
    }
    Err(ConverterFailure::NoPicture)
}
