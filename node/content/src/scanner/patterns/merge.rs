//! Merges a folder's earlier exclude patterns with those of a later command.

use std::collections::{HashMap, HashSet};

/// Returns the `earlier` patterns merged with the `given` ones. Both lists keep their order, because the last matching
/// pattern wins.
pub fn merged_patterns(earlier: &[String], given: &[String]) -> Vec<String> {
    let places: HashMap<_, _> = earlier.iter().zip(0..).collect();
    // The new patterns that precede each earlier one, or the end, in reverse order.
    let mut before = vec![Vec::new(); earlier.len() + 1];
    let mut seen = HashSet::new();
    let mut place = earlier.len();
    for pattern in given.iter().rev() {
        match places.get(pattern) {
            Some(repeated) => place = *repeated,
            None => before[place].extend(seen.insert(pattern).then_some(pattern)),
        }
    }
    let groups = before.into_iter().enumerate().map(|(at, new)| new.into_iter().rev().chain(earlier.get(at)));
    groups.flatten().cloned().collect()
}

/// Returns the `given` patterns together with the `earlier` ones that they omit. An omitted `!` exception is not held,
/// because ending it excludes more.
pub fn with_held_patterns(earlier: &[String], given: &[String]) -> Vec<String> {
    let repeated: HashSet<_> = given.iter().collect();
    let is_ended = |pattern: &String| pattern.starts_with('!') && !given.is_empty() && !repeated.contains(pattern);
    let held = Vec::from_iter(earlier.iter().filter(|pattern| !pattern.is_empty() && !is_ended(pattern)).cloned());
    merged_patterns(&held, given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_patterns_keep_their_place_among_exceptions() {
        let words = |line: &str| Vec::from_iter(line.split_whitespace().map(str::to_owned));
        for (earlier, given, expected) in [
            ("* !*.txt secret.txt", "* !*.txt", "* !*.txt secret.txt"),
            ("* !*.txt", "", "* !*.txt"),
            ("*.log !keep.log *.tmp", "*.log", "*.log *.tmp"),
            ("a b", "c b d", "a c b d"),
        ] {
            assert_eq!(with_held_patterns(&words(earlier), &words(given)), words(expected), "{earlier} / {given}");
        }
    }
}
