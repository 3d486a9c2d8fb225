//! Polls files that stay open, to detect writes that the system's watches do not report.

use std::{collections::HashMap, path::PathBuf};

use crate::{FileStatus, link_status};

/// Whether the watches miss writes to open files. FSEvents on macOS reports a write only when the file is closed, and a
/// database may stay open for weeks.
pub const WATCH_MISSES_OPEN_FILES: bool = cfg!(target_os = "macos");

/// Maximum number of polled files, since each costs one system call per poll. Changes to further files are found by
/// scans.
const MAX_FILES: usize = 1024;

/// A set of polled files, each with its status at the last poll. None is held open. Every method blocks.
#[derive(Default, Debug)]
pub struct PolledFiles(HashMap<PathBuf, FileStatus>);

impl PolledFiles {
    /// Starts polling a file, until the file is removed.
    pub fn add(&mut self, path: PathBuf) {
        // Keep the status of a file that is already polled. Refreshing it would hide the writes since the last poll.
        if self.0.len() < MAX_FILES
            && !self.0.contains_key(&path)
            && let Ok(status) = link_status(&path)
        {
            self.0.insert(path, status);
        }
    }

    /// Returns the files that were written since the last call. The watch reports those that were removed.
    pub fn poll(&mut self) -> Vec<PathBuf> {
        let mut written = Vec::new();
        self.0.retain(|path, before| {
            let Ok(now) = link_status(path) else { return false };
            if !before.has_same_content(&now) {
                written.push(path.clone());
            }
            *before = now;
            true
        });
        written
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write as _};

    use super::*;

    #[test]
    fn a_write_to_an_open_file_is_reported_once() -> io::Result<()> {
        let mut log = tempfile::NamedTempFile::new()?;
        let mut files = PolledFiles::default();
        files.add(log.path().to_owned());
        assert!(files.poll().is_empty());
        log.write_all(b"commit")?;
        files.add(log.path().to_owned());
        assert_eq!(files.poll(), [log.path()]);
        assert!(files.poll().is_empty());
        log.close()?;
        assert!(files.poll().is_empty() && files.0.is_empty());
        Ok(())
    }
}
