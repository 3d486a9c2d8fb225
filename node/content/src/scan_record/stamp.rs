//! The attributes by which a file is taken to be unchanged.

use std::time::Duration;

use rustix::fs::Stat;

/// Resolution of the coarsest file times: FAT's, plus a tick of the kernel's clock.
const TIME_RESOLUTION: Duration = Duration::from_millis(2010);
/// How far a file server's clock may be ahead. A later time was set on purpose, and a write would change it.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(86_400);

/// A file's attributes. The device is left out, because its number can change with a reboot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ScanStamp {
    /// Hash of the size, the mode, and the times of modification and change. Never 0.
    pub(crate) attributes: u64,
    /// Kept apart, because some file systems assign new inodes at each mount.
    pub(crate) inode: u64,
}

// The widths of the fields of `Stat` differ between systems.
#[allow(clippy::unnecessary_cast)]
impl ScanStamp {
    pub(crate) fn of(stat: &Stat) -> Self {
        let fields = [
            stat.st_size as u64,
            stat.st_mode as u64,
            stat.st_mtime as u64,
            stat.st_mtime_nsec as u64,
            stat.st_ctime as u64,
            stat.st_ctime_nsec as u64,
        ];
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(fields.map(u64::to_be_bytes).as_flattened()).as_bytes();
        Self { attributes: u64::from_be_bytes([a, b, c, d, e, f, g, h]).max(1), inode: stat.st_ino as u64 }
    }

    /// Returns the stamp to record for a file that is read from the Unix time `now` on. Returns `None` if its times are
    /// so recent that another write could leave them as they are.
    pub(crate) fn settled(stat: &Stat, now: Duration) -> Option<Self> {
        let recent = now.saturating_sub(TIME_RESOLUTION)..now + MAX_CLOCK_LEAD;
        let is_recent = |seconds: i64, nanos| recent.contains(&Duration::new(seconds.max(0) as u64, nanos));
        let may_change = is_recent(stat.st_mtime as i64, stat.st_mtime_nsec as u32)
            || is_recent(stat.st_ctime as i64, stat.st_ctime_nsec as u32);
        (!may_change).then(|| Self::of(stat))
    }
}
