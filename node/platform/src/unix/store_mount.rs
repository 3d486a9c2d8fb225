//! Detects FUSE mounts of the store (`proc_pid_mountinfo(5)`). No request is ever sent to the mount's process, because
//! it may be dead or belong to another user.

use std::{
    ffi::OsStr,
    io,
    os::fd::{AsFd as _, BorrowedFd},
    path::Path,
};

use rustix::fs::CWD;

use super::Dir;

/// The source name and the FUSE subtype of a mounted store.
pub const MOUNT_SUBTYPE: &str = "p2p-node";

/// Returns whether the absolute `path`, which need not exist, is in a mounted store or is its mount point.
pub fn is_in_store_mount(path: &Path) -> bool {
    path.ancestors().find_map(|above| is_store(CWD, above, false).ok()).unwrap_or(false)
}

impl Dir {
    /// Returns whether a store is mounted on an entry.
    pub fn has_store_mounted_on(&self, name: impl AsRef<OsStr>) -> bool {
        is_store(self.as_fd(), Path::new(&name), true).unwrap_or(false)
    }
}

#[cfg(target_os = "linux")]
fn is_store(directory: BorrowedFd, path: &Path, only_mount_point: bool) -> io::Result<bool> {
    use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};

    // If no field is requested, the kernel reports the device without asking the FUSE process.
    let status = |path: &Path| {
        let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
        statx(directory, path, flags, StatxFlags::empty())
    };
    let found = status(path)?;
    let device = (found.stx_dev_major, found.stx_dev_minor);
    if only_mount_point {
        // Linux before 5.8 does not mark mount points.
        let is_mount_point = match found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) {
            true => found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            false => status(Path::new("")).is_ok_and(|above| (above.stx_dev_major, above.stx_dev_minor) != device),
        };
        if !is_mount_point {
            return Ok(false);
        }
    }
    let device = format!("{}:{}", device.0, device.1);
    // `fuser` sets no subtype if root mounts.
    let kinds = [format!(" - fuse.{MOUNT_SUBTYPE} "), format!(" - fuse {MOUNT_SUBTYPE} ")];
    // Splitting at spaces is safe, because mountinfo escapes spaces in paths.
    let is_it = |line: &str| line.split(' ').nth(2) == Some(&device) && kinds.iter().any(|kind| line.contains(kind));
    Ok(String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).lines().any(is_it))
}

#[cfg(not(target_os = "linux"))]
fn is_store(_: BorrowedFd, _: &Path, _: bool) -> io::Result<bool> {
    Ok(false)
}
