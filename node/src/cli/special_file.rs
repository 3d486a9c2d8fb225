//! Destinations that are written in place instead of being created: standard output, devices and pipes.

use std::{
    fs::{File, OpenOptions},
    io::{self, IsTerminal as _, Write},
    path::Path,
};

use p2p_node_api::client::ContentStream;
use p2p_node_daemon::error::Error;
use p2p_node_platform::console::{descriptor, is_device, sync_device, sync_stdout};
use p2p_node_util::io_reason::reason;

use super::{
    output::{CliFailure, raw_stdout},
    text,
};

/// An open device, pipe or file descriptor.
pub(super) struct SpecialOutput<'a> {
    /// The open destination, or `None` for standard output.
    file: Option<File>,
    /// The destination's path, or `None` for standard output.
    pub(super) path: Option<&'a Path>,
}

/// Opens `path` if it is a device, a pipe, a file descriptor, or `-` for standard output.
pub(super) fn open(path: &Path) -> Result<Option<SpecialOutput<'_>>, CliFailure> {
    let descriptor = descriptor(path);
    if path.as_os_str() == "-" || descriptor == Some(1) {
        return Ok(Some(SpecialOutput { file: None, path: None }));
    }
    if descriptor.is_none() && !is_device(path) {
        return Ok(None);
    }
    // Append to a file behind a descriptor, because the shell has already truncated it if the user asked for that.
    let opened = OpenOptions::new().write(true).append(descriptor.is_some() && path.is_file()).open(path);
    Ok(Some(SpecialOutput { file: Some(opened.map_err(|why| cannot_write(path, &why))?), path: Some(path) }))
}

impl SpecialOutput<'_> {
    pub(super) fn is_terminal(&self) -> bool {
        self.file.as_ref().map_or_else(|| io::stdout().is_terminal(), File::is_terminal)
    }

    /// Writes all of `content` and returns its length.
    pub(super) async fn write(&self, mut content: ContentStream) -> Result<u64, CliFailure> {
        let failed = |why| match self.path {
            Some(path) => cannot_write(path, &why).into(),
            None => CliFailure::stdout(why),
        };
        let mut writer: Box<dyn Write + Send + Sync> = match &self.file {
            Some(file) => Box::new(file),
            None => raw_stdout()?,
        };
        let mut size = 0;
        while let Some(bytes) = content.next().await? {
            size += bytes.len() as u64;
            writer.write_all(&bytes).map_err(failed)?;
        }
        self.file.as_ref().map_or_else(sync_stdout, sync_device).map_err(failed)?;
        Ok(size)
    }
}

fn cannot_write(path: &Path, why: &io::Error) -> Error {
    let message = format!("cannot write to {}: {}", text::path(path), reason(why));
    if why.kind() == io::ErrorKind::StorageFull { Error::refused(message) } else { Error::failed(message) }
}
