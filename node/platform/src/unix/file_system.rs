//! Determines the type of a path's file system, for error messages (`proc_pid_mountinfo(5)`, statfs(2)).

use std::path::Path;

use crate::error::PlatformError;

/// Returns the error for a data directory on an unsuitable file system. `lacks` describes what the file system cannot
/// do.
pub(crate) fn unsuitable(data_dir: &Path, lacks: &str) -> PlatformError {
    let name = name_of(data_dir).map(|name| format!(" ({name})")).unwrap_or_default();
    PlatformError::failed(format!("The data directory {} is on a file system{name} that {lacks}", data_dir.display()))
        .hint("choose one on ext4, XFS, Btrfs, ZFS or APFS with --data-dir; synced folders can be on any disk")
}

#[cfg(target_os = "linux")]
pub(super) fn name_of(path: &Path) -> Option<String> {
    use super::PositionedIo as _;

    let device = rustix::fs::stat(path).ok()?.st_dev;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    let mounts = String::from_utf8_lossy(&mounts);
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    let mut fields = line.split_once(" - ")?.1.split(' ');
    let kind = fields.next()?;
    // The FUSE drivers for NTFS and exFAT do not report the file system type. The boot sector shows it, if this user
    // may read the device.
    let mut signature = [0; 5];
    if let ("fuse" | "fuseblk", Some(source)) = (kind, fields.next().filter(|source| source.starts_with('/'))) {
        let _unknown = super::open_file(source.as_ref()).and_then(|disk| disk.read_exact_at(&mut signature, 3));
    }
    let name = match (kind, &signature) {
        ("ntfs" | "ntfs3", _) | (_, b"NTFS ") => "NTFS",
        ("exfat", _) | (_, b"EXFAT") => "exFAT",
        ("vfat", _) => "FAT",
        ("fuseblk", _) => "NTFS or exFAT",
        _ => kind.trim_start_matches("fuse."),
    };
    Some(name.to_owned())
}

#[cfg(not(target_os = "linux"))]
pub(super) fn name_of(path: &Path) -> Option<String> {
    let name = rustix::fs::statfs(path).ok()?.f_fstypename;
    Some(name.iter().take_while(|letter| **letter != 0).map(|letter| char::from(*letter as u8)).collect())
}
