//! Finds out whether a disk ignores the case of names, and converts patterns for matching on such a disk.

use gix_glob::Pattern;
use p2p_node_platform::Dir;

use super::PatternLine;

/// Converts each character by itself. `str::to_lowercase` writes a sigma differently at the end of a word, so a pattern
/// and a longer name could disagree.
pub(super) fn lower_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    text.chars().flat_map(char::to_lowercase).map(|letter| if letter == 'ς' { 'σ' } else { letter }).collect()
}

impl PatternLine {
    /// Returns the line that matches the [`lower_case`] form of every path that this one matches in some case.
    pub(super) fn in_lower_case(&self) -> Self {
        let convert = |reading: &Pattern| {
            let text = lower_case(&reading.text.to_string()).replace("[:upper:]", "[:lower:]");
            Pattern { first_wildcard_pos: text.find(['*', '?', '[', '\\']), text: text.into(), mode: reading.mode }
        };
        Self {
            text: self.text.clone(),
            readings: self.readings.iter().map(convert).collect(),
            corrections: self.corrections.iter().map(Self::in_lower_case).collect(),
            is_lower_case: false,
            ..*self
        }
    }
}

/// Returns whether `directory` finds one of its `names` in another case, or `None` if no name can show that.
/// `is_listed` returns whether an entry has exactly the given name. Blocks.
///
/// The file system's type cannot tell: APFS and ZFS come in both kinds, and ext4 and NTFS decide for each directory.
pub(in crate::scanner) fn disk_ignores_case<'a>(
    directory: &Dir,
    mut names: impl Iterator<Item = &'a str>,
    is_listed: impl Fn(&str) -> bool,
) -> Option<bool> {
    names.find_map(|name| {
        let other = in_other_case(name)?;
        if is_listed(&other) {
            return Some(false);
        }
        if directory.status_of(&other).is_ok() {
            return Some(true);
        }
        // An entry that has been deleted since it was listed shows nothing.
        directory.status_of(name).is_ok().then_some(false)
    })
}

/// Changes the case of the first letter of `name` that has exactly one other form.
fn in_other_case(name: &str) -> Option<String> {
    name.char_indices().find_map(|(at, letter)| {
        let own = letter.to_string();
        let other = if letter.is_uppercase() { own.to_lowercase() } else { own.to_uppercase() };
        let is_pair = other != own && (other.to_lowercase() == own || other.to_uppercase() == own);
        is_pair.then(|| [&name[..at], &other, &name[at + own.len()..]].concat())
    })
}

#[cfg(test)]
mod tests {
    use crate::scanner::PatternList;

    #[test]
    fn patterns_match_names_in_any_case() {
        for (text, path, expected) in [
            ("private", "a/Private", Some(true)),
            ("/Work/*.KEY", "work/a.key", Some(true)),
            ("ärzte/", "ÄRZTE", Some(true)),
            ("ΟΔΟΣ*", "οδοσα", Some(true)),
            ("İ*.txt", "İzmir.TXT", Some(true)),
            ("[A-C]*", "beta", Some(true)),
            ("[[:upper:]]*", "Beta", Some(true)),
            ("\\!Important", "!important", Some(true)),
            ("'Tax Papers'", "tax papers", Some(true)),
            ("*\n!*.jpg", "IMG.JPG", Some(false)),
            ("private", "privat", None),
        ] {
            let list = PatternList::of_file(text, "/top".as_ref());
            assert_eq!(list.excludes_in_any_case(&Vec::from_iter(path.split('/')), true), expected, "{text}");
        }
    }
}
