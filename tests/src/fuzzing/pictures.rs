//! Parses a file as a photo or video: TIFF, camera RAW, HEIF and movie containers.

use jiff::tz::TimeZone;
use p2p_node_pictures::{
    CaptureFacts, ClipPiece, EXCERPT_BYTES, FileExcerpts, MAX_EXCERPTS, MissingExcerpt, PictureDimensions,
    ThumbnailPlan, ThumbnailSize, ThumbnailSource, keep_only_primary,
};

/// Supplies the parts that `parser` asks for, as the daemon does. A part outside the file panics.
fn parse<T>(file: &[u8], parser: impl Fn(&FileExcerpts) -> Result<T, MissingExcerpt>) -> Option<T> {
    let mut excerpts = FileExcerpts::new(file.len() as u64);
    for _ in 0..MAX_EXCERPTS {
        match parser(&excerpts) {
            Ok(parsed) => return Some(parsed),
            Err(MissingExcerpt(range)) => {
                assert!(range.end - range.start <= EXCERPT_BYTES);
                excerpts.insert(range.start, file[range.start as usize..range.end as usize].to_vec());
            }
        }
    }
    None
}

/// Checks that no parser panics or asks for bytes outside the file.
pub fn pictures(file: &[u8]) {
    parse(file, |excerpts| CaptureFacts::of(excerpts, &TimeZone::UTC));
    parse(file, PictureDimensions::of);
    keep_only_primary(&mut file.to_vec());

    let Some(Ok(source)) = parse(file, |excerpts| ThumbnailSource::of(excerpts, ThumbnailSize::Small)) else { return };
    let mut joined = Vec::new();
    for piece in &source.pieces {
        match piece {
            ClipPiece::Copied(range) => joined.extend_from_slice(&file[range.start as usize..range.end as usize]),
            ClipPiece::Written(bytes) => joined.extend_from_slice(bytes),
        }
    }
    // The pixels of other formats are decoded by other projects' code.
    let is_tiff = joined.starts_with(b"II") || joined.starts_with(b"MM");
    if is_tiff
        && source.converted_from.is_none()
        && let Ok(plan) = ThumbnailPlan::new(&joined, ThumbnailSize::Small)
    {
        let _either = plan.turned(source.turn).render(&joined);
    }
}
