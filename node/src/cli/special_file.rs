//! Destinations that are written in place instead of being created: standard output, devices and pipes.

use std::{
    fs::{File, OpenOptions},
    io::{self, IsTerminal as _, Write as _},
    os::unix::fs::FileTypeExt as _,
    path::Path,
};

use p2p_node_api::client::ContentStream;
use p2p_node_content::export::sync_file;
use p2p_node_local::error::Error;
use p2p_node_util::io_reason::reason;

use super::{
    output::{CliFailure, raw_stdout},
    text,
};

/// The longest chain of symbolic links that Linux follows.
const MAX_LINKS: usize = 40;

/// An open device, pipe or file descriptor.
pub(super) struct SpecialOutput<'a> {
    file: File,
    /// `None`: standard output.
    pub(super) path: Option<&'a Path>,
}

/// Opens `path` if it is a device, a pipe, a file descriptor, or `-` for standard output.
pub(super) fn open(path: &Path) -> Result<Option<SpecialOutput<'_>>, CliFailure> {
    let descriptor = descriptor(path);
    if path.as_os_str() == "-" || descriptor == Some(1) {
        return Ok(Some(SpecialOutput { file: raw_stdout()?, path: None }));
    }
    if descriptor.is_none() && !path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return Ok(None);
    }
    // The shell has already truncated a redirected file if the user asked for that.
    let opened = OpenOptions::new().write(true).append(path.is_file()).open(path);
    Ok(Some(SpecialOutput { file: opened.map_err(|why| cannot_write(path, &why))?, path: Some(path) }))
}

/// Returns the file descriptor that a path such as `/dev/stdout` or `/dev/fd/3` names. In the daemon, that path would
/// be another file.
pub(super) fn descriptor(path: &Path) -> Option<u32> {
    let table = Path::new("/dev/fd").canonicalize().ok()?;
    let follow = |link: &std::path::PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let mut chain = std::iter::successors(std::path::absolute(path).ok(), follow).take(MAX_LINKS);
    let entry =
        chain.find(|path| path.parent().is_some_and(|parent| parent.canonicalize().is_ok_and(|is| is == table)))?;
    entry.file_name()?.to_str()?.parse().ok()
}

impl SpecialOutput<'_> {
    pub(super) fn is_terminal(&self) -> bool {
        self.file.is_terminal()
    }

    /// Writes all of `content` and returns its length.
    pub(super) async fn write(&self, mut content: ContentStream) -> Result<u64, CliFailure> {
        let failed = |why| match self.path {
            Some(path) => cannot_write(path, &why).into(),
            None => CliFailure::stdout(why),
        };
        let mut size = 0;
        while let Some(bytes) = content.next().await? {
            size += bytes.len() as u64;
            (&self.file).write_all(&bytes).map_err(failed)?;
        }
        if self.file.metadata().is_ok_and(|found| found.file_type().is_block_device()) {
            sync_file(&self.file).map_err(failed)?;
        }
        Ok(size)
    }
}

fn cannot_write(path: &Path, why: &io::Error) -> Error {
    let message = format!("cannot write to {}: {}", text::path(path), reason(why));
    if why.kind() == io::ErrorKind::StorageFull { Error::refused(message) } else { Error::failed(message) }
}
