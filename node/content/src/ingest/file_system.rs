//! The system calls and file attributes that a tree walk needs.

use std::{ffi::CString, fs::File, io::Read as _, os::fd::OwnedFd};

use p2p_node_util::{io_reason::reason, plain_text};
use p2p_protocol::dag;
use rustix::{
    fs::{Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::{
    open_file::{FileStamp, InodeId},
    patterns::PATTERN_FILE,
};

/// Maximum size of a pattern file.
const MAX_PATTERN_BYTES: u64 = 1 << 20;

pub(super) fn errno_text(why: Errno) -> String {
    reason(&why.into())
}

/// Returns a directory's entries sorted by name, without `.` and `..`.
pub(super) fn list(directory: &OwnedFd) -> rustix::io::Result<Vec<(CString, FileType)>> {
    let mut entries = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if !matches!(name.to_bytes(), b"." | b"..") {
            entries.push((name.to_owned(), entry.file_type()));
        }
        if entries.len() > dag::MAX_ENTRIES {
            break;
        }
    }
    entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}

/// Returns whether a directory with this identity is on another device than its parent.
pub(super) fn is_mount_point(directory: &OwnedFd, own: InodeId) -> Result<bool, String> {
    let parent = rustix::fs::statat(directory, "..", rustix::fs::AtFlags::empty()).map_err(errno_text)?;
    Ok(identity(&parent).device != own.device)
}

/// Reads a directory's pattern file.
pub(super) fn read_patterns(directory: &OwnedFd) -> Result<String, String> {
    // `NONBLOCK` avoids a hang if the file is a pipe.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, PATTERN_FILE, flags, Mode::empty()).map_err(errno_text)?;
    let mut bytes = Vec::new();
    File::from(file).take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes).map_err(|why| reason(&why))?;
    if bytes.len() as u64 > MAX_PATTERN_BYTES {
        return Err("it is over 1 MiB long".into());
    }
    plain_text::decode(&bytes).ok_or_else(|| "it is not UTF-8 or UTF-16 text".into())
}

// The widths of these fields differ between systems.
#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
pub(super) fn identity(stat: &Stat) -> InodeId {
    InodeId { device: stat.st_dev as u64, inode: stat.st_ino as u64 }
}

#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
pub(super) fn mtime(stat: &Stat) -> (i64, u32) {
    (stat.st_mtime as i64, stat.st_mtime_nsec as u32)
}

/// Returns the attributes that reveal whether a file has changed.
pub(super) fn stamp(stat: &Stat) -> FileStamp {
    FileStamp { identity: identity(stat), size: u64::try_from(stat.st_size).unwrap_or(0), mtime: mtime(stat) }
}

#[allow(clippy::unnecessary_cast, clippy::cast_lossless, clippy::useless_conversion)]
pub(super) fn permissions(stat: &Stat) -> u32 {
    stat.st_mode as u32 & 0o7777
}
