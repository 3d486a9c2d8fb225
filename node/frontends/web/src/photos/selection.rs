//! Narrows the list of all photos: by a search, and to one of several equal files.

use std::collections::HashMap;

use jiff::civil::Date;
use p2p_node_vfs::search::fold;

use super::PlacedPhoto;
use crate::browse::calendar::month_of;

/// Each word is compared with each photo. More find nothing that these do not.
const MAX_WORDS: usize = 16;

/// Keeps the photos that have each word of `search` in their path or their month. That reads `2019-07 July`, followed
/// by its name among the browser's twelve `month_names`, which commas separate.
pub(super) fn keep_matches(all: &mut Vec<PlacedPhoto<'_>>, search: &str, month_names: &str) {
    let search = fold(search).replace(['/', ','], " ");
    let words = Vec::from_iter(search.split_whitespace().take(MAX_WORDS));
    if words.is_empty() {
        return;
    }
    let month_text = |month: Date| {
        let local = month_names.split(',').nth(month.month() as usize - 1).unwrap_or_default();
        fold(&format!("{} {local:.40}", month.strftime("%Y-%m %B")))
    };
    let mut months = HashMap::new();
    let mut folders = HashMap::new();
    all.retain(|placed| {
        let month = month_of(placed.photo.time);
        let month = months.entry(month).or_insert_with(|| month.map(month_text).unwrap_or_default());
        let folder = folders.entry(std::ptr::from_ref(placed.album));
        let folder =
            folder.or_insert_with(|| fold(&format!("{}/{}", placed.source.name(), placed.album.path.join("/"))));
        let name = fold(&placed.photo.name);
        words.iter().all(|word| month.contains(word) || folder.contains(word) || name.contains(word))
    });
}

/// Keeps one of the photos with equal bytes, given the newest first: a Live Photo with its video, or else the earliest,
/// because copying gives a file a later time.
pub(super) fn keep_distinct(all: &mut Vec<PlacedPhoto<'_>>) {
    let mut chosen = HashMap::with_capacity(all.len());
    for (at, placed) in all.iter().enumerate() {
        let rank = (placed.photo.motion.is_some(), at);
        let best = chosen.entry(placed.photo.content).or_insert(rank);
        *best = rank.max(*best);
    }
    let mut is_chosen = vec![false; all.len()];
    for (_, at) in chosen.into_values() {
        is_chosen[at] = true;
    }
    let mut is_chosen = is_chosen.into_iter();
    all.retain(|_| is_chosen.next() == Some(true));
}
