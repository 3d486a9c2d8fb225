//! Reads the inventory format of release 0.2: a log of frames of changes. Each frame is either applied in full or ignored.

use std::io::{self, BufReader, Read as _};

use p2p_node_platform::{Dir, FileHandle as _};

use super::{
    InventoryChange,
    file::{FILE, damaged},
};

pub(crate) const MAGIC: &[u8; 16] = b"p2p-node sync 1\n";
/// The size of a frame header, which consists of the frame's length and a prefix of its hash.
const HEADER_BYTES: usize = 16;

pub(crate) fn header(changes: &[u8]) -> Vec<u8> {
    [&(changes.len() as u64).to_le_bytes(), &blake3::hash(changes).as_bytes()[..8]].concat()
}

/// Returns whether the inventory has this format. Blocks.
pub(crate) fn is_in(private: &Dir) -> io::Result<bool> {
    let mut start = Vec::new();
    private.open_file(FILE)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start == MAGIC)
}

/// Calls `apply` for each change. Fails if any frame other than the last is damaged. Blocks.
pub(crate) fn read(private: &Dir, mut apply: impl FnMut(InventoryChange)) -> io::Result<()> {
    let file = private.open_file(FILE)?;
    let size = file.status()?.size;
    let mut file = BufReader::new(file);
    file.seek_relative(MAGIC.len() as i64)?;
    let mut end = MAGIC.len() as u64;
    // An empty frame marks the end of the initial frames, which were written together. A log without it is damaged.
    let mut has_base = false;
    while end + HEADER_BYTES as u64 <= size {
        let mut start = [0; HEADER_BYTES];
        file.read_exact(&mut start)?;
        let mut changes = Vec::new();
        (&mut file).take(start.first_chunk().copied().map_or(0, u64::from_le_bytes)).read_to_end(&mut changes)?;
        end += (HEADER_BYTES + changes.len()) as u64;
        if header(&changes) != start {
            // A power cut can leave zeros in place of the last frame.
            if end < size && !changes.is_empty() {
                return Err(damaged());
            }
            break;
        }
        has_base |= changes.is_empty();
        let mut rest = &changes[..];
        while !rest.is_empty() {
            let (change, after) = postcard::take_from_bytes(rest).map_err(|_| damaged())?;
            apply(change);
            rest = after;
        }
    }
    if has_base { Ok(()) } else { Err(damaged()) }
}
