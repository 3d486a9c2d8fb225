//! Finds Live Photos: a phone exports one as `IMG_1.HEIC` and a video of three seconds, `IMG_1.MOV`.
//!
//! Cameras reuse their numbers, so a name alone would hide an unrelated video behind a picture.

use std::collections::HashMap;

use super::FolderRow;

/// An iPhone lengthens the videos of photos that are taken in quick succession.
const MAX_SECONDS: u32 = 6;
/// The video's time may be that of another zone.
const MAX_SECONDS_APART: u64 = 24 * 3600;

fn stem(row: &FolderRow) -> &str {
    row.name.rsplit_once('.').map_or(&row.name, |(stem, _)| stem)
}

/// Takes the videos of Live Photos out of `listed`, and returns them by their pictures. All are indices of `rows`.
pub(crate) fn fold_live_photos(rows: &[FolderRow], listed: &mut Vec<usize>) -> HashMap<usize, usize> {
    let is_short = |row: &FolderRow| row.is_video() && row.facts.seconds.is_some_and(|length| length <= MAX_SECONDS);
    let short = listed.iter().copied().filter(|at| is_short(&rows[*at]));
    let mut unpaired: HashMap<_, _> = short.map(|at| (stem(&rows[at]), at)).collect();
    let mut videos = HashMap::new();
    let mut is_folded = vec![false; rows.len()];
    for &picture in listed.iter() {
        let row = &rows[picture];
        let Some(&video) = unpaired.get(stem(row)) else { continue };
        let times = row.facts.taken.zip(rows[video].facts.taken);
        if row.is_picture() && times.is_none_or(|(one, other)| one.abs_diff(other) <= MAX_SECONDS_APART) {
            unpaired.remove(stem(row));
            videos.insert(picture, video);
            is_folded[video] = true;
        }
    }
    listed.retain(|at| !is_folded[*at]);
    videos
}
