//! Suggests what a user may have meant by a mistyped name.

use crate::plain_text::composed;

/// Returns the edit distance between `typed` and `known`, if it is small enough for a suggestion. Case and Unicode form
/// are ignored. As in rustc, a third of the letters may be wrong.
pub fn typos(typed: &str, known: &str) -> Option<usize> {
    let typed = composed(typed).to_lowercase();
    let known = composed(known).to_lowercase();
    let length = typed.chars().count();
    let allowed = length / 3;
    // Comparing lengths first avoids the quadratic comparison for most pairs.
    if length.abs_diff(known.chars().count()) > allowed {
        return None;
    }
    Some(strsim::osa_distance(&typed, &known)).filter(|distance| *distance <= allowed)
}

/// Returns the name among `known` that is most like `typed`.
pub fn most_similar<T: AsRef<str>>(typed: &str, known: impl IntoIterator<Item = T>) -> Option<T> {
    let candidates = known.into_iter().filter_map(|name| Some((typos(typed, name.as_ref())?, name)));
    candidates.min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_miss_is_suggested() {
        let known = ["holiday", "holidays", "Documents", "Zürich", "b"];
        for (typed, meant) in [
            ("holidy", Some("holiday")),
            ("Documnets", Some("Documents")),
            ("documents", Some("Documents")),
            ("ZU\u{308}RICH", Some("Zürich")),
            ("Downloads", None),
            ("a", None),
        ] {
            assert_eq!(most_similar(typed, known), meant, "{typed}");
        }
    }
}
