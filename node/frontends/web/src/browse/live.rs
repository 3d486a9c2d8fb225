//! Pairs the two files of each Live Photo, which a phone exports as a picture (`IMG_1.HEIC`) and a three-second video
//! (`IMG_1.MOV`).
//!
//! Cameras reuse file numbers, so matching by name alone could hide an unrelated video behind a picture. The video's
//! length and time must match too.

use std::collections::HashMap;

use super::FolderRow;

/// Maximum length of a Live Photo's video. It exceeds the usual three seconds, because an iPhone lengthens the videos
/// of photos taken in quick succession.
const MAX_SECONDS: u32 = 6;
/// Maximum difference between the times of the picture and the video. It is a whole day, because the video's time may
/// be in another time zone.
const MAX_SECONDS_APART: u64 = 24 * 3600;

fn stem(row: &FolderRow) -> &str {
    row.name.rsplit_once('.').map_or(&row.name, |(stem, _)| stem)
}

/// Removes the videos of Live Photos from `listed`, and returns a map from each picture to its video. All values are
/// indices into `rows`.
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
