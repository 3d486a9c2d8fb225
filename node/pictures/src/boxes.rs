//! Parses and writes the nested boxes that MP4, HEIF and Canon CR3 files consist of (ISO/IEC 14496-12, 4.2).

use std::ops::Range;

use crate::excerpts::{FileExcerpts, Parsed, big_endian};

/// Maximum number of sibling boxes examined when searching for a box.
const MAX_SIBLINGS: usize = 64;

/// The type and position of a box. Its content never extends beyond its parent.
pub(crate) struct MediaBox {
    pub(crate) kind: [u8; 4],
    pub(crate) start: u64,
    pub(crate) content: Range<u64>,
}

impl MediaBox {
    /// Parses the `header` of a box at offset `start`. `left` is the number of bytes from there to the end of the
    /// parent.
    pub(crate) fn parse(header: &[u8], start: u64, left: u64) -> Option<Self> {
        let kind = *header.get(4..)?.first_chunk()?;
        let stated = big_endian(&header[..4]);
        let header_bytes = if stated == 1 { 16 } else { 8 };
        let size = match stated {
            0 => left,
            1 => big_endian(header.get(8..16)?),
            size => size,
        };
        // Clamp the size, because a truncated recording declares more bytes than it has.
        let size = size.min(left);
        if size < header_bytes {
            return None;
        }
        Some(Self { kind, start, content: start + header_bytes..start + size })
    }
}

/// Finds the first box of the given `kind` in the range `within`. `kind` is a four-letter type, or `uuid` followed by
/// the 16-byte UUID that the box's content starts with.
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

/// Wraps `content`, which must be smaller than 4 GiB, in a box.
pub(crate) fn new_box(kind: &[u8; 4], content: &[u8]) -> Vec<u8> {
    [&(8 + content.len() as u32).to_be_bytes(), kind, content].concat()
}
