//! Finds and damages content in a daemon's segment files.

use std::{
    fs::{self, File},
    io::ErrorKind,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use super::{Daemon, TIMEOUT, wait_until};

/// Bytes of a random file that identify a position in it.
const NEEDLE_BYTES: usize = 64;

/// Returns the segment and offset that contain `needle`, if any.
#[track_caller]
pub fn find(node: &Daemon, needle: &[u8]) -> Option<(PathBuf, u64)> {
    fs::read_dir(node.data_dir().join("segments")).expect("read dir").find_map(|entry| {
        let path = entry.expect("dir entry").path();
        let bytes = match fs::read(&path) {
            // Compaction removed the segment after it was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            read => read.expect("read"),
        };
        let offset = bytes.windows(needle.len()).position(|window| window == needle)?;
        Some((path, offset as u64))
    })
}

/// Returns whether `node` stores the bytes at `position` of `file`.
#[track_caller]
pub fn is_held(node: &Daemon, file: &Path, position: u64) -> bool {
    find(node, &fs::read(file).expect("read")[position as usize..][..NEEDLE_BYTES]).is_some()
}

/// Flips one bit in a node's stored copy of `file` near each of the file's `positions`. The daemon may be running.
#[track_caller]
pub fn corrupt(node: &Daemon, file: &Path, positions: &[u64]) {
    let bytes = fs::read(file).expect("read");
    for position in positions {
        let needle = &bytes[*position as usize..][..NEEDLE_BYTES];
        // Earlier damage starts a compaction, which may move these bytes and remove their segment.
        let (segment, offset) = wait_until("a segment has these bytes", TIMEOUT, || {
            let (path, offset) = find(node, needle).ok_or(ErrorKind::NotFound)?;
            File::options().write(true).open(path).map(|segment| (segment, offset))
        });
        segment.write_all_at(&[needle[20] ^ 0x10], offset + 20).expect("write");
    }
}
