//! Merges a folder's earlier exclude patterns with those of a later command.

use std::collections::{HashMap, HashSet};

use gix_glob::{wildmatch, wildmatch::Mode};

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

/// Rewrites a folder's `patterns` so that they apply in the same way relative to its subfolder at `path`.
pub fn patterns_below(patterns: &[String], path: &[String]) -> Vec<String> {
    let rewrite = |line: &String| {
        let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
        if !pattern.trim_end_matches('/').contains('/') {
            return Some(line.clone());
        }
        let mut rest = pattern.trim_start_matches('/');
        for name in path {
            if rest.starts_with("**/") || rest == "**" {
                break;
            }
            let (first, others) = rest.split_once('/')?;
            if !wildmatch(first.into(), name.as_str().into(), Mode::empty()) {
                return None;
            }
            rest = others;
        }
        (!rest.is_empty()).then(|| format!("{sign}/{rest}"))
    };
    patterns.iter().filter_map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn anchored_patterns_move_into_a_subfolder() {
        let patterns = words("*.key out/ /top /a/b/ /a/b/c !*/b/d/ other/b/e **/f a/**/g");
        assert_eq!(patterns_below(&patterns, &words("a b")), words("*.key out/ /c !/d/ /**/f /**/g"));
    }

    #[test]
    fn held_patterns_keep_their_place_among_exceptions() {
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
