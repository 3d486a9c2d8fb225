//! Computes the permission bits that exported files are created with, and the defaults derived from the caller's umask.

use p2p_node_platform::{Dir, FileHandle as _};
use p2p_protocol::dag::FileMetadata;

/// The modes of new files and directories.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct ModePolicy {
    /// The caller's umask. `None` means this process's umask, which the OS applies.
    pub(super) umask: Option<u32>,
}

impl ModePolicy {
    /// Returns the mode to create a file with: never open to more users than the final mode, and never world-writable.
    pub(super) fn initial_file_mode(self, metadata: &FileMetadata) -> u32 {
        self.initial_mode(metadata.mode.unwrap_or(0o666) & 0o664 | 0o600)
    }

    /// Returns the mode to create a directory with.
    pub(super) fn initial_dir_mode(self, metadata: &FileMetadata) -> u32 {
        self.initial_mode(metadata.mode.unwrap_or(0o777) & 0o775 | 0o700)
    }

    fn initial_mode(self, mode: u32) -> u32 {
        mode & !(self.umask.unwrap_or(0) & 0o077)
    }

    /// Applies the caller's umask, or the usual one, to a recorded mode.
    pub(super) fn under_umask(self, mode: u32) -> u32 {
        mode & !self.umask.unwrap_or(0o022)
    }

    /// Returns the mode of a finished file that has none of its own, or `None` to keep the initial mode.
    pub(super) fn default_file_mode(self) -> Option<u32> {
        Some(0o666 & !self.umask?)
    }

    /// Returns the mode of a finished directory that has no stored mode, or `None` to keep the initial mode.
    pub(super) fn default_dir_mode(self) -> Option<u32> {
        Some(0o777 & !self.umask?)
    }
}

/// Makes a read-only directory writable by its owner. Returns the previous mode if it was changed.
pub(super) fn unlock(directory: &Dir) -> Option<u32> {
    let mode = directory.status().ok()?.mode;
    (mode & 0o700 != 0o700 && directory.set_mode(mode | 0o700).is_ok()).then_some(mode)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::export::wanted::WantedState;

    #[test]
    fn initial_mode_is_no_more_open_than_final_mode() {
        let (none, private) = (FileMetadata::default(), FileMetadata { mode: Some(0o4600), mtime: None });
        for (umask, metadata, first, last) in [
            (Some(0o022), none, 0o644, Some(0o644)),
            (Some(0o077), none, 0o600, Some(0o600)),
            (Some(0), none, 0o664, Some(0o666)),
            (None, none, 0o664, None),
            (Some(0o022), private, 0o600, Some(0o600)),
            (None, private, 0o600, Some(0o600)),
        ] {
            let modes = ModePolicy { umask };
            let found = (
                modes.initial_file_mode(&metadata),
                WantedState::new(metadata, None).metadata.mode.or(modes.default_file_mode()),
            );
            assert_eq!(found, (first, last), "{umask:?} {metadata:?}");
        }
        let modes = ModePolicy { umask: Some(0o027) };
        assert_eq!(modes.default_dir_mode(), Some(0o750));
    }
}
