//! Filters the list of all photos by search words, and removes duplicates.

use std::collections::HashMap;

use jiff::civil::Date;
use p2p_node_vfs::search::fold;

use super::PlacedPhoto;
use crate::browse::calendar::month_of;

/// Maximum number of search words, since each is compared with every photo. Further words would not narrow a search
/// usefully.
const MAX_WORDS: usize = 16;

/// Keeps the photos whose path or month contains every word of `search`. A month is matched as text such as `2019-07
/// July`, followed by its localised name. `month_names` is the browser's comma-separated list of the twelve localised
/// names.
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

/// Keeps one photo from each group with identical bytes. `all` must be sorted newest first. Prefers a Live Photo that
/// has its video, and otherwise the earliest photo, because copying gives a file a later time.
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
