//! Reads parts of a stored file into memory.

use std::ops::Range;

use futures::TryStreamExt as _;
use p2p_node_pictures::{EXCERPT_BYTES, FileExcerpts, MAX_EXCERPTS, MissingExcerpt};
use p2p_node_vfs::{Fs, FsEntry};

use super::files::HttpResult;

/// Appends a range within a file to `bytes`.
pub async fn read_into(bytes: &mut Vec<u8>, fs: &Fs, file: &FsEntry, range: Range<u64>) -> HttpResult<()> {
    let mut pieces = fs.names().open(file, range.start, range.end - range.start).await?;
    while let Some(piece) = pieces.try_next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(())
}

/// Calls `parse` repeatedly, each time reading the further byte range that it asks for. Returns `None` if it needs too
/// many ranges. The bytes at the start of the file may not have been verified against their hash.
pub async fn parse_headers<T>(
    fs: &Fs,
    file: &FsEntry,
    parse: impl Fn(&FileExcerpts) -> Result<T, MissingExcerpt>,
) -> HttpResult<Option<T>> {
    let mut excerpts = FileExcerpts::new(file.content.size);
    if let Some(start) = fs.names().peek(file, EXCERPT_BYTES as usize).await {
        excerpts.insert(0, start.into());
    }
    for _ in 0..MAX_EXCERPTS {
        let range = match parse(&excerpts) {
            Ok(parsed) => return Ok(Some(parsed)),
            Err(MissingExcerpt(range)) => range,
        };
        let mut bytes = Vec::new();
        read_into(&mut bytes, fs, file, range.clone()).await?;
        excerpts.insert(range.start, bytes);
    }
    Ok(None)
}
