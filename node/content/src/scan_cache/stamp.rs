//! Computes a file's *stamp*: a fingerprint of its size, mode, times and inode, which detects changes without reading
//! the file.

use std::time::Duration;

use p2p_node_platform::FileStatus;

/// The coarsest resolution of file times: FAT's two seconds, plus one tick of the kernel's clock.
const TIME_RESOLUTION: Duration = Duration::from_millis(2010);
/// How far a file server's clock is assumed to be ahead at most. A file time further in the future was set
/// deliberately, so any write would change it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(86_400);

/// A fingerprint of a file's metadata, used to detect changes. The device number is omitted, because it can change with
/// a reboot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileStamp {
    /// Hash of the size, mode, mtime and ctime. Never 0.
    pub(crate) attributes: u64,
    /// The inode number. It is not part of the hash, because some file systems assign new inode numbers at each mount.
    pub(crate) inode: u64,
}

impl FileStamp {
    /// Returns the stamp of a regular file.
    pub(crate) fn of(status: &FileStatus) -> Self {
        /// The file type bits of a regular file in a Unix mode (`S_IFREG`).
        const REGULAR: u32 = 0o100_000;
        let FileStatus { size, mode, modified, changed, .. } = *status;
        let fields =
            [size, (REGULAR | mode).into(), modified.0 as u64, modified.1.into(), changed.0 as u64, changed.1.into()];
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(fields.map(u64::to_be_bytes).as_flattened()).as_bytes();
        Self { attributes: u64::from_be_bytes([a, b, c, d, e, f, g, h]).max(1), inode: status.id.inode }
    }

    /// Returns the stamp to record for a file whose read starts at the Unix time `now`. Returns `None` if the file's
    /// times are so recent that another write might not change them.
    pub(crate) fn settled(status: &FileStatus, now: Duration) -> Option<Self> {
        let recent = now.saturating_sub(TIME_RESOLUTION)..now + MAX_CLOCK_LEAD;
        let is_recent = |(seconds, nanos): (i64, u32)| recent.contains(&Duration::new(seconds.max(0) as u64, nanos));
        (!is_recent(status.modified) && !is_recent(status.changed)).then(|| Self::of(status))
    }

    pub(super) fn recorded(attributes: u64, inode: u64) -> Option<Self> {
        (attributes != 0).then_some(Self { attributes, inode })
    }
}
