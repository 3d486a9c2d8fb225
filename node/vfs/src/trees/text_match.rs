//! Matches the words that a user searches for against the path of an entry.

use p2p_node_util::plain_text::without_accents;

/// Maps texts that differ only in case, accents or Unicode form to the same text.
pub fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // The round trip through upper case equates ß with ss, and ς with σ.
    let lower: String =
        without_accents(text).to_lowercase().to_uppercase().chars().flat_map(char::to_lowercase).collect();
    // Unicode does not count a stroke as an accent.
    lower.replace('ø', "o").replace('ł', "l").replace('đ', "d")
}

/// Returns whether each word of `text` is in an entry's `name` or in the path of its `folder`, with at least one in the
/// name. A matching folder is thus listed once, without all its contents. All three arguments must be [folded](fold).
pub fn is_match(folder: &str, name: &str, text: &str) -> bool {
    has_any_word(name, text) && text.split_whitespace().all(|word| name.contains(word) || folder.contains(word))
}

pub(crate) fn has_any_word(name: &str, text: &str) -> bool {
    text.split_whitespace().any(|word| name.contains(word))
}
