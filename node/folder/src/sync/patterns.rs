//! Combines the patterns of a folder: the given ones, those of each directory, and the systems' litter. Pure.

use std::{collections::HashMap, sync::Arc};

use p2p_node_content::ingest::{PATTERN_FILE, PatternList, is_two_way_directory};
use p2p_node_fs::tree::TreePath;

/// What file managers write into a directory that is only looked at, and can make again.
const VIEW_CACHES: [&str; 4] = [".DS_Store", "._.DS_Store", "Thumbs.db", "ehthumbs.db"];
/// The rest of what describes one disk or desktop. `.Trash` is missing, because it is also a folder of mail.
const OTHER_LITTER: [&str; 9] = [
    "desktop.ini",
    "@eaDir",
    "#recycle",
    "$RECYCLE.BIN",
    "System Volume Information",
    ".Trashes",
    ".TemporaryItems",
    ".Spotlight-V100",
    ".fseventsd",
];

pub(super) fn is_view_cache(name: &str) -> bool {
    VIEW_CACHES.iter().any(|cache| cache.eq_ignore_ascii_case(name))
}

pub(super) fn is_litter(name: &str) -> bool {
    is_view_cache(name)
        || OTHER_LITTER.iter().any(|litter| litter.eq_ignore_ascii_case(name))
        || name.strip_prefix(".Trash-").is_some_and(|user| user.parse::<u32>().is_ok())
        || file_of_cloud_stub(name).is_some()
}

/// Returns the file that macOS up to 13 has moved to iCloud, if `name` is the stub that it leaves.
pub(super) fn file_of_cloud_stub(name: &str) -> Option<&str> {
    name.strip_prefix('.')?.strip_suffix(".icloud")
}

/// A version of a directory's pattern file that is not on the disk.
#[derive(Debug)]
pub(super) struct OtherPatterns {
    pub(super) list: PatternList,
    /// Whether another machine has replaced it, so that it holds only until this machine's user agrees.
    pub(super) is_replaced: bool,
}

/// The patterns of a folder as its walks have found them.
#[derive(Default, Debug)]
pub(super) struct KnownPatterns {
    pub(super) given: PatternList,
    /// Both by directory. An entry is left out if it is with any version of each file.
    pub(super) files: HashMap<TreePath, Arc<PatternList>>,
    pub(super) others: HashMap<TreePath, Vec<OtherPatterns>>,
    /// Such a folder leaves litter out unless a pattern takes it in, and syncs its pattern files unless one names them.
    pub(super) is_two_way: bool,
}

impl KnownPatterns {
    pub(super) fn is_empty(&self) -> bool {
        self.given.is_empty() && self.files.is_empty() && self.others.is_empty()
    }

    /// Returns whether a pattern from outside the directory `from` excludes something in it that would not be excluded
    /// at `to`. `inside` is that entry's path below the directory.
    pub(super) fn would_expose(&self, [from, to]: [&[String]; 2], inside: &[String], is_directory: bool) -> bool {
        let old = [from, inside].concat();
        self.exclude_entry(&old, is_directory)
            && self.verdict_of_files(&old, is_directory, from.len(), |_| true) != Some(true)
            && !self.exclude_entry(&[to, inside].concat(), is_directory)
    }

    /// Returns whether a walk that has come to the directory above `path` would leave it out.
    pub(super) fn exclude_entry(&self, path: &[String], is_directory: bool) -> bool {
        self.exclude_with(path, is_directory, |_| true)
    }

    /// Returns whether only replaced patterns leave an entry out.
    pub(super) fn withhold(&self, path: &[String], is_directory: bool) -> bool {
        !self.others.is_empty()
            && self.exclude_entry(path, is_directory)
            && !self.exclude_with(path, is_directory, |other| !other.is_replaced)
    }

    /// Returns whether a walk would leave out the entry at `path`, whatever its kind.
    pub(super) fn exclude(&self, path: &[String]) -> bool {
        let is_excluded = |end: usize, is_directory| {
            is_two_way_directory(&path[end - 1]) || self.exclude_entry(&path[..end], is_directory)
        };
        (1..=path.len()).any(|end| is_excluded(end, true) && (end < path.len() || is_excluded(end, false)))
    }

    fn exclude_with(&self, path: &[String], is_directory: bool, counts: fn(&OtherPatterns) -> bool) -> bool {
        self.given
            .verdict(path, is_directory)
            .or_else(|| self.verdict_of_files(path, is_directory, 0, counts))
            .unwrap_or_else(|| self.is_two_way && path.last().is_some_and(|name| is_litter(name)))
    }

    /// Asks the pattern files above `path`, from the nearest up to that at `min_depth`.
    fn verdict_of_files(
        &self,
        path: &[String],
        is_directory: bool,
        min_depth: usize,
        counts: fn(&OtherPatterns) -> bool,
    ) -> Option<bool> {
        // Otherwise `.*` would keep the patterns from the other machines, which would then send what they hide.
        let must_be_named = self.is_two_way && path.last().is_some_and(|name| name == PATTERN_FILE);
        for depth in (min_depth..path.len()).rev() {
            let (directory, inside) = path.split_at(depth);
            let ask = |list: &PatternList| {
                if must_be_named && !list.names_pattern_file() { None } else { list.verdict(inside, is_directory) }
            };
            let mut verdict = self.files.get(directory).and_then(|list| ask(list));
            for other in self.others.get(directory).into_iter().flatten().filter(|other| counts(other)) {
                verdict = match (verdict, ask(&other.list)) {
                    (Some(true), _) | (_, Some(true)) => Some(true),
                    // A `!` overrides the files above only if every version has it.
                    (Some(false), Some(false)) => Some(false),
                    _ => None,
                };
            }
            if verdict.is_some() {
                return verdict;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_version_of_a_pattern_file_only_ever_leaves_more_out() {
        let list = |text| PatternList::of_file(text, "/top".as_ref());
        // The top's file; that of `d` on the disk, and as it was; an entry of `d`; whether it is excluded and withheld.
        for (top, now, before, name, expected) in [
            ("", "", "a", "a", (true, true)),
            ("", "a", "", "a", (true, false)),
            ("a", "", "a", "a", (true, false)),
            ("a", "!a", "", "a", (true, true)),
            ("a", "", "!a", "a", (true, false)),
            ("a", "!a", "!a", "a", (false, false)),
            ("", "!a", "", "a", (false, false)),
            (".*", "*", "", ".p2pignore", (false, false)),
            ("", ".p2pignore", "", ".p2pignore", (true, false)),
            ("", "", "", "thumbs.db", (true, false)),
            ("", "", "", ".Trash-1000", (true, false)),
            ("", "", "", ".Trash", (false, false)),
            ("!desktop.ini", "", "", "desktop.ini", (false, false)),
        ] {
            let directory = vec!["d".to_owned()];
            let patterns = KnownPatterns {
                given: PatternList::default(),
                files: [(Vec::new(), list(top).into()), (directory.clone(), list(now).into())].into(),
                others: [(directory, vec![OtherPatterns { list: list(before), is_replaced: true }])].into(),
                is_two_way: true,
            };
            let path = ["d", name].map(str::to_owned);
            let found = (patterns.exclude_entry(&path, false), patterns.withhold(&path, false));
            assert_eq!(found, expected, "{name} with {top:?}, {now:?} and {before:?}");
        }
    }
}
