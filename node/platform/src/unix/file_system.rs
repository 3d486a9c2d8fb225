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

/// Returns the type, source and options of the mount that holds `path`, separated by spaces.
#[cfg(target_os = "linux")]
fn mount_of(path: &Path) -> Option<String> {
    let device = rustix::fs::stat(path).ok()?.st_dev;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    let mounts = String::from_utf8_lossy(&mounts);
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    Some(line.split_once(" - ")?.1.to_owned())
}

/// Returns whether the mount's options give every file the same mode. SMB without the Unix extensions lists that mode,
/// and WSL stores modes on a Windows drive only with `metadata`.
#[cfg(target_os = "linux")]
pub(super) fn has_fixed_modes(path: &Path) -> bool {
    let mount = mount_of(path).unwrap_or_default();
    let options = Vec::from_iter(mount.rsplit(' ').next().unwrap_or_default().split([',', ';']));
    let has = |start: &str| options.iter().any(|option| option.starts_with(start));
    has("file_mode=") && !has("cifsacl") && !has("modefromsid") || has("aname=drvfs") && !has("metadata")
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_fixed_modes(_path: &Path) -> bool {
    false
}

#[cfg(target_os = "linux")]
pub(super) fn name_of(path: &Path) -> Option<String> {
    use super::PositionedIo as _;

    let mount = mount_of(path)?;
    let mut fields = mount.split(' ');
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
