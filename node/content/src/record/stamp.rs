//! The attributes by which a file is taken to be unchanged.

use std::time::Duration;

use p2p_node_platform::FileStatus;

/// Resolution of the coarsest file times: FAT's, plus a tick of the kernel's clock.
const TIME_RESOLUTION: Duration = Duration::from_millis(2010);
/// How far a file server's clock may be ahead. A later time was set on purpose, and a write would change it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(86_400);

/// A file's attributes. The device is left out, because its number can change with a reboot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileStamp {
    /// Hash of the size, the mode, and the times of modification and change. Never 0.
    pub(crate) attributes: u64,
    /// Kept apart, because some file systems assign new inodes at each mount.
    pub(crate) inode: u64,
}

impl FileStamp {
    /// Returns the stamp of a regular file.
    pub(crate) fn of(status: &FileStatus) -> Self {
        /// The type of a regular file, as Unix has it beside the mode.
        const REGULAR: u32 = 0o100_000;
        let FileStatus { size, mode, modified, changed, .. } = *status;
        let fields =
            [size, (REGULAR | mode).into(), modified.0 as u64, modified.1.into(), changed.0 as u64, changed.1.into()];
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(fields.map(u64::to_be_bytes).as_flattened()).as_bytes();
        Self { attributes: u64::from_be_bytes([a, b, c, d, e, f, g, h]).max(1), inode: status.id.inode }
    }

    /// Returns the stamp to record for a file that is read from the Unix time `now` on. Returns `None` if its times are
    /// so recent that another write could leave them as they are.
    pub(crate) fn settled(status: &FileStatus, now: Duration) -> Option<Self> {
        let recent = now.saturating_sub(TIME_RESOLUTION)..now + MAX_CLOCK_LEAD;
        let is_recent = |(seconds, nanos): (i64, u32)| recent.contains(&Duration::new(seconds.max(0) as u64, nanos));
        (!is_recent(status.modified) && !is_recent(status.changed)).then(|| Self::of(status))
    }

    pub(super) fn recorded(attributes: u64, inode: u64) -> Option<Self> {
        (attributes != 0).then_some(Self { attributes, inode })
    }
}
