//! Sparse writes: blocks of zeros become holes.

use std::{fs::File, io};

use p2p_node_platform::PositionedIo as _;

/// The smallest hole of common file systems.
const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Whether all bytes are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(BLOCK_BYTES).all(|block| *block == ZEROS[..block.len()])
}

/// Writes `bytes` at `offset`, skipping zero blocks that already read as zeros. The first `existing_len` bytes of the
/// file are from an earlier attempt. Returns whether the last byte was written; if not, the file may still be too
/// short. Blocks.
pub(super) fn write(file: &File, bytes: &[u8], offset: u64, existing_len: u64) -> io::Result<bool> {
    let reads_as_zeros = |position: u64, length: usize| {
        let found = &mut [0; BLOCK_BYTES][..length];
        file.read_exact_at(found, position).is_ok() && is_zero(found)
    };
    let (mut unwritten, mut at) = (0, 0);
    while at < bytes.len() {
        let position = offset + at as u64;
        let end = bytes.len().min(at + BLOCK_BYTES - (position % BLOCK_BYTES as u64) as usize);
        if is_zero(&bytes[at..end]) && (position >= existing_len || reads_as_zeros(position, end - at)) {
            file.write_all_at(&bytes[unwritten..at], offset + unwritten as u64)?;
            unwritten = end;
        }
        at = end;
    }
    file.write_all_at(&bytes[unwritten..], offset + unwritten as u64)?;
    Ok(unwritten < bytes.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sparse_write_overwrites_any_previous_content(
            runs in prop::collection::vec((0_u8..2, 0_usize..9000), 0..6),
            before in (0_u8..2, 0_usize..30_000),
            offset in 0_usize..5000,
        ) {
            let bytes: Vec<u8> = runs.into_iter().flat_map(|(byte, length)| vec![byte; length]).collect();
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(&file, vec![before.0; before.1])?;
            super::write(file.as_file(), &bytes, offset as u64, before.1 as u64)?;
            file.as_file().set_len((offset + bytes.len()) as u64)?;
            prop_assert!(std::fs::read(&file)?[offset..] == bytes);
        }
    }
}
