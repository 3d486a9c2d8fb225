//! The tree of boxes that MP4, HEIF and Canon's CR3 files consist of (ISO/IEC 14496-12, 4.2).

use std::ops::Range;

use crate::excerpts::{FileExcerpts, Parsed, big_endian};

/// Boxes that are passed in search of one.
const MAX_SIBLINGS: usize = 64;

/// Where a box is. It never reaches beyond its parent.
pub(crate) struct MediaBox {
    pub(crate) kind: [u8; 4],
    pub(crate) start: u64,
    pub(crate) content: Range<u64>,
}

impl MediaBox {
    /// Reads the `header` of a box at `start`, in a parent that has `left` more bytes.
    pub(crate) fn parse(header: &[u8], start: u64, left: u64) -> Option<Self> {
        let kind = *header.get(4..)?.first_chunk()?;
        let stated = big_endian(&header[..4]);
        let header_bytes = if stated == 1 { 16 } else { 8 };
        let size = match stated {
            0 => left,
            1 => big_endian(header.get(8..16)?),
            size => size,
        };
        // A recording that was cut off announces more than it has.
        let size = size.min(left);
        if size < header_bytes {
            return None;
        }
        Some(Self { kind, start, content: start + header_bytes..start + size })
    }
}

/// Finds the first box of a `kind`: four letters, or `uuid` with the 16 bytes that such a box starts with.
pub(crate) fn find_box(file: &FileExcerpts, within: &Range<u64>, kind: &[u8]) -> Parsed<Option<MediaBox>> {
    let uuid = &kind[4..];
    let mut start = within.start;
    for _ in 0..MAX_SIBLINGS {
        let left = within.end.saturating_sub(start);
        let Some(mut found) = MediaBox::parse(file.get(start, left.min(16))?, start, left) else { break };
        if kind.starts_with(&found.kind) && file.get(found.content.start, uuid.len() as u64)? == uuid {
            found.content.start = found.content.end.min(found.content.start + uuid.len() as u64);
            return Ok(Some(found));
        }
        start = found.content.end;
    }
    Ok(None)
}

/// Returns a box around `content`, which has less than 4 GiB.
pub(crate) fn new_box(kind: &[u8; 4], content: &[u8]) -> Vec<u8> {
    [&(8 + content.len() as u32).to_be_bytes(), kind, content].concat()
}
