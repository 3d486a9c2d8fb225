//! Finds the patterns that can match a path, so that the time per entry does not grow with the length of a list.

use std::collections::HashMap;

use gix_glob::Pattern;

/// The characters with a special meaning. `]` is included because a character class may contain a slash.
const SPECIAL: [char; 5] = ['*', '?', '[', ']', '\\'];

/// The numbers of a list's patterns, grouped by the literal text that every matching path must have.
#[derive(Clone, Default, Debug)]
pub(super) struct PatternIndex {
    /// Patterns without wildcards that match one path.
    by_path: HashMap<String, Vec<usize>>,
    /// Patterns that begin with the literal path of a directory, such as `scans/2025/*.tif`.
    by_directory: HashMap<String, Vec<usize>>,
    /// Patterns that end in a literal name.
    by_name: HashMap<String, Vec<usize>>,
    others: Vec<usize>,
}

impl PatternIndex {
    /// Adds the pattern with this `number`. `is_exact` means that it is matched with regard to case.
    pub(super) fn insert(&mut self, pattern: &Pattern, is_exact: bool, number: usize) {
        let text = pattern.text.to_string();
        let literal = text.split(SPECIAL).next().unwrap_or_default();
        let name = text.rsplit('/').next().unwrap_or_default();
        let group = match literal.rsplit_once('/') {
            _ if !is_exact => &mut self.others,
            Some(_) if literal == text => self.by_path.entry(text).or_default(),
            Some((directory, _)) => self.by_directory.entry(directory.to_owned()).or_default(),
            None if !name.contains(SPECIAL) => self.by_name.entry(name.to_owned()).or_default(),
            None => &mut self.others,
        };
        group.push(number);
    }

    /// Returns the numbers of the patterns that may match `path`, in ascending order.
    pub(super) fn candidates(&self, path: &str) -> Vec<usize> {
        let name = path.rsplit('/').next().unwrap_or_default();
        let above = path.match_indices('/').filter_map(|(at, _)| self.by_directory.get(&path[..at]));
        let groups = above.chain(self.by_path.get(path)).chain(self.by_name.get(name)).chain([&self.others]);
        let mut numbers = Vec::from_iter(groups.flatten().copied());
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::scanner::patterns::{PatternLine, PatternList};

    proptest! {
        #[test]
        fn the_index_finds_every_matching_line(
            lines in prop::collection::vec(r"!?/?(a|b|/|\*|\*\*|\?|\[a/\]|\\a|\{a,b\}){1,5}", 1..6),
            path in prop::collection::vec("[ab]{1,2}", 1..4),
            is_directory: bool,
        ) {
            let list = PatternList::of_file(&lines.join("\n"), "/top".as_ref());
            let matches = |line: &PatternLine| line.matches(&path.join("/"), is_directory);
            let last = list.lines.iter().rfind(|line| matches(line) || line.corrections.iter().any(matches));
            let found = list.excludes(&Vec::from_iter(path.iter().map(String::as_str)), is_directory);
            prop_assert_eq!(found, last.map(|line| !line.is_negated));
        }
    }
}
