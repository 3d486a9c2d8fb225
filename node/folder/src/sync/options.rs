//! Defines the options of a synced folder, and merges options from commands and from earlier records. Does no I/O.

use std::{cmp::Reverse, collections::HashSet, path::Path};

use p2p_node_content::scanner::merged_patterns;
use p2p_node_util::wording::first_few;
use p2p_node_vfs::trees::TreePath;
use serde::{Deserialize, Serialize};

/// Maximum number of patterns that a message lists. `--exclude-from` may have supplied thousands.
pub(super) const MAX_LISTED: usize = 10;

/// Options for how a folder is read and stored. The struct is [remembered](super::known) as a whole, so a new field
/// survives stopping or moving the folder without further code.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncOptions {
    /// Exclude patterns in `.gitignore` syntax.
    pub exclude: Vec<String>,
    /// The patterns in `exclude` that a later command did not repeat. They apply until the user confirms their end.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<String>,
    /// When the user passed the empty pattern in `exclude`, in Unix milliseconds. It ended the exclusions of the inner
    /// folders that were stopped by then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forgot_at: Option<u64>,
    /// Whether modes, times and attributes are stored. This is the default for a new folder, unless `no_preserve` is
    /// set.
    pub preserve: bool,
    /// Whether modes, times and attributes are omitted, even if the name's earlier versions have them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_preserve: bool,
    /// Whether to encrypt the name, even if its earlier versions are unencrypted.
    pub encrypt: bool,
    /// The number of copies. `None` means the name's existing number, or the node's default.
    pub replicas: Option<u8>,
    /// The paths to which a two-way folder is restricted on this machine. Empty means that all paths are synced.
    pub only: Vec<TreePath>,
}

impl SyncOptions {
    /// Returns the current patterns that would be dropped if the `given` ones replaced them. An empty pattern ends them
    /// deliberately, so none is returned then.
    pub(super) fn patterns_ended_by(&self, given: &Self) -> Vec<String> {
        if given.exclude.is_empty() || given.forgets_patterns() {
            return Vec::new();
        }
        let given: HashSet<_> = given.exclude.iter().collect();
        self.exclude.iter().filter(|old| !old.is_empty() && !given.contains(old)).cloned().collect()
    }

    /// Returns whether the user has passed `--exclude ''`, which ends all patterns that were not given with it.
    pub(super) fn forgets_patterns(&self) -> bool {
        self.exclude.iter().any(String::is_empty)
    }

    /// Returns the patterns without the omitted ones, if there are any of those.
    pub(super) fn repeated_patterns(&self) -> Option<Vec<String>> {
        let omitted: HashSet<_> = self.omitted.iter().collect();
        (!omitted.is_empty()).then(|| self.exclude.iter().filter(|own| !omitted.contains(own)).cloned().collect())
    }

    /// Returns the current patterns merged with the `given` ones.
    pub(super) fn patterns_with(&self, given: &[String]) -> Vec<String> {
        merged_patterns(&self.exclude, given)
    }

    /// Returns the current patterns merged with the `given` ones, omitting new `!` exceptions, which would include more
    /// files.
    pub(super) fn patterns_narrowed_by(&self, given: &[String]) -> Vec<String> {
        let current: HashSet<_> = self.exclude.iter().collect();
        let narrows = |new: &&String| !new.is_empty() && (!new.starts_with('!') || current.contains(new));
        let narrowing = Vec::from_iter(given.iter().filter(narrows).cloned());
        // If there are no earlier patterns, a `!` can only be an exception to the given patterns, so it is kept.
        if self.exclude.is_empty() && !narrowing.is_empty() { given.to_vec() } else { self.patterns_with(&narrowing) }
    }

    /// Adopts the options that are set in `given`, and keeps the others. A command that only requests a scan must not
    /// remove an exclusion.
    pub(super) fn update(&mut self, given: Self) {
        if !given.exclude.is_empty() {
            self.exclude = given.exclude;
            self.omitted = given.omitted;
            self.forgot_at = given.forgot_at;
        }
        if !given.only.is_empty() {
            self.only = if given.only.iter().any(Vec::is_empty) { Vec::new() } else { given.only };
        }
        if given.preserve || given.no_preserve {
            (self.preserve, self.no_preserve) = (given.preserve, !given.preserve);
        }
        self.encrypt |= given.encrypt;
        self.replicas = given.replicas.or(self.replicas);
    }

    /// Adopts those options of a refused command that keep data private: exclusions and encryption.
    pub(super) fn narrow(&mut self, given: &Self) {
        self.exclude = self.patterns_narrowed_by(&given.exclude);
        self.encrypt |= given.encrypt;
    }

    /// Combines the options of several records that match the folder at `top`, the closest match first.
    ///
    /// A path is excluded if any of them excludes it, and encryption and the highest number of copies win. Every other
    /// option comes from the closest match.
    pub(super) fn combine(matches: &[Self], top: &Path) -> Self {
        let closest = matches.first().cloned().unwrap_or_default();
        Self {
            exclude: union(matches.iter().map(|options| &options.exclude[..]).collect(), top),
            encrypt: matches.iter().any(|options| options.encrypt),
            replicas: matches.iter().filter_map(|options| options.replicas).max(),
            preserve: !closest.no_preserve,
            ..closest
        }
    }

    /// Describes the options in effect, for the user. `copies` is the number of copies that the folder's name requires.
    pub(super) fn describe(&self, is_two_way: bool, copies: Option<u8>) -> String {
        let mut parts = vec![if is_two_way { "two-way" } else { "one-way" }.to_owned()];
        parts.extend(copies.map(|copies| format!("{copies} {}", if copies == 1 { "copy" } else { "copies" })));
        let encrypted = "encrypted, but readable by every machine of this network";
        parts.push(if self.encrypt { encrypted } else { "not encrypted" }.to_owned());
        if self.no_preserve && !is_two_way {
            parts.push("without times and modes".to_owned());
        }
        let patterns: Vec<_> = self.exclude.iter().filter(|pattern| !pattern.is_empty()).cloned().collect();
        if !patterns.is_empty() {
            parts.push(format!("excludes {}", first_few(patterns, MAX_LISTED)));
        }
        if !self.only.is_empty() {
            let only = Vec::from_iter(self.only.iter().map(|path| path.join("/"))).join(", ");
            parts.push(if is_two_way { format!("only {only}") } else { format!("all subfolders, not only {only}") });
        }
        format!("options in effect: {}", parts.join("; "))
    }
}

/// Returns one list of patterns that excludes every path that any of the `lists` excludes.
///
/// The last matching pattern decides, so the `!` exceptions of only one list can be kept.
fn union(mut lists: Vec<&[String]>, top: &Path) -> Vec<String> {
    let is_exception = |pattern: &String| pattern.starts_with('!');
    lists.sort_by_key(|list| Reverse((list.iter().any(is_exception), list.len())));
    let mut all = lists.first().map(|first| first.to_vec()).unwrap_or_default();
    for list in lists {
        let both_forms = with_relative_forms(&all, top);
        let listed: HashSet<_> = list.iter().collect();
        let has_all =
            |patterns: &[String]| patterns.iter().filter(|own| is_exception(own) || listed.contains(own)).eq(list);
        if has_all(&all) || has_all(&both_forms) {
            continue;
        }
        all.retain(|earlier| is_exception(earlier) || !listed.contains(earlier));
        all.extend(list.iter().filter(|pattern| !is_exception(pattern)).cloned());
    }
    all
}

/// Adapts the `patterns` of a folder that was at `top` for use at another path.
///
/// A pattern that may begin with the folder's own path is repeated without that prefix. Both forms are kept, because
/// only the old directory could show which was meant, and it may be gone.
pub(super) fn with_relative_forms(patterns: &[String], top: &Path) -> Vec<String> {
    let known: HashSet<_> = patterns.iter().collect();
    let mut all = Vec::new();
    for pattern in patterns {
        all.push(pattern.clone());
        let relative = pattern.trim_start_matches("./").trim_start_matches("../");
        let mut ends = relative.rmatch_indices(std::path::is_separator).map(|(at, _)| relative.split_at(at));
        let own = ends.find(|(start, rest)| !start.is_empty() && rest.len() > 1 && top.ends_with(start));
        all.extend(own.map(|(_, rest)| rest.to_owned()).filter(|rest| !known.contains(rest)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_union_excludes_whatever_one_list_does() {
        let split = |list: &str| Vec::from_iter(list.split_whitespace().map(str::to_owned));
        for (one, other, expected) in [
            ("a", "b", "a b"),
            ("", "* !a", "* !a"),
            ("*.key !pub.key", "*.key !pub.key diary", "*.key !pub.key diary"),
            ("*.key", "*.key !pub.key", "!pub.key *.key"),
            ("* !a", "b", "* !a b"),
            ("* !a", "* !b", "!a *"),
            ("/top/docs/a* !/ab", "/a* !/ab", "/top/docs/a* !/ab"),
        ] {
            let found = union(vec![&split(one), &split(other)], "/top/docs".as_ref());
            assert_eq!(found, split(expected), "{one:?} and {other:?}");
        }
    }
}
