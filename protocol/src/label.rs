//! Sanitised display names of machines. Each node chooses its own label, so a label does not prove a peer's identity.

use std::fmt;

/// Maximum length of a label, the same as for a Linux host name.
pub const MAX_LABEL_BYTES: usize = 64;

/// A display name of up to [`MAX_LABEL_BYTES`] of UTF-8, possibly empty. It has no control, bidirectional or invisible
/// characters and no surrounding whitespace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Label(String);

impl Label {
    /// Creates a label by sanitising and truncating `text`.
    pub fn new(text: &str) -> Self {
        let kept: String = classify_chars(text).filter_map(|(c, visible)| visible.then_some(c)).collect();
        let kept = kept.trim();
        let end = kept.floor_char_boundary(MAX_LABEL_BYTES);
        Self(kept[..end].trim_end_matches(is_joiner).trim_end().to_owned())
    }

    /// Returns the label's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the label is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for Label {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Yields each character of `text` and whether it is safe to display. A zero-width joiner or non-joiner is safe only
/// between two non-ASCII characters, where emoji, Persian and Indic scripts need it. Elsewhere it only makes different
/// texts look alike.
pub fn classify_chars(text: &str) -> impl Iterator<Item = (char, bool)> {
    let joins = |c: Option<char>| c.is_some_and(|c| !c.is_ascii() && !c.is_whitespace() && !is_unprintable(c));
    text.char_indices().map(move |(at, c)| {
        let joined = || joins(text[..at].chars().next_back()) && joins(text[at..].chars().nth(1));
        (c, !is_unprintable(c) || is_joiner(c) && joined())
    })
}

fn is_joiner(c: char) -> bool {
    matches!(c, '\u{200c}' | '\u{200d}')
}

/// Returns whether `c` is a control, bidirectional or invisible character.
fn is_unprintable(c: char) -> bool {
    let is_format =
        matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}');
    c.is_control() || is_format || c == '\u{feff}'
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn label_is_sanitised_and_truncated() {
        for (text, label) in [
            ("nas", "nas"),
            ("n\u{200d}as", "nas"),
            ("👩\u{200d}💻 Anna", "👩\u{200d}💻 Anna"),
            ("  Ann's laptop \n", "Ann's laptop"),
            ("a\u{1b}[31mb", "a[31mb"),
            ("gpj\u{202e}exe", "gpjexe"),
            ("\u{feff}\u{200b}", ""),
        ] {
            assert_eq!(Label::new(text).as_str(), label);
        }
        assert_eq!(Label::new(&"é".repeat(40)).as_str(), "é".repeat(32));
        assert_eq!(Label::new(&format!("{}é", "x".repeat(63))).as_str(), "x".repeat(63));
        assert!(Label::new(" \t ").is_empty());
    }

    proptest! {
        #[test]
        fn sanitising_is_bounded_and_idempotent(text in "\\PC{0,80}|.{0,80}") {
            let label = Label::new(&text);
            prop_assert!(label.as_str().len() <= MAX_LABEL_BYTES && classify_chars(label.as_str()).all(|(_, shown)| shown));
            prop_assert_eq!(Label::new(label.as_str()), label);
        }
    }
}
