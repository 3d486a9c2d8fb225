//! Decides what is left out of a folder: by given patterns, by those of its directories, by `--only`, or as litter.

mod reading;
mod stashed_files;
mod stashes;

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::{Arc, Mutex},
};

use p2p_node_platform::FileStatus;
use p2p_node_util::{lock, plain_text::composed};

pub use self::reading::PatternEdit;
use self::{reading::ReadPatternFiles, stashes::StashSearch};
use super::{
    HoldCause, PATTERN_FILE, PatternList, database_of,
    editors::edited_files,
    groups::{VITAL_ENTRIES, is_stray_in_repository},
    is_two_way_directory,
    litter::{collects_other_files, is_litter},
    may_be_database,
    memory::ActiveMemory,
};

/// A version of a directory's pattern file that is not on the disk.
#[derive(Debug)]
pub(super) struct OtherPatterns {
    list: PatternList,
    /// Set if it holds only until this machine's user agrees.
    hold: Option<HoldCause>,
}

/// What one directory means for all below it. An entry is left out if it is with any version of the pattern file.
#[derive(Default, Debug)]
pub(super) struct DirectoryRules {
    pub(super) own: PatternList,
    pub(super) others: Vec<OtherPatterns>,
    /// The version that was saved since the directory was listed.
    pub(super) edited: Option<OtherPatterns>,
    pub(super) is_repository: bool,
}

#[derive(Default, Debug)]
struct FilterRules {
    given: PatternList,
    /// The given lines that have matched nothing so far.
    unmatched: PatternList,
    /// By depth and then by path, so that a deep entry costs a lookup only where there are rules.
    directories: BTreeMap<usize, HashMap<Vec<String>, DirectoryRules>>,
    /// Unless there are none, only these are synced, and the directories and pattern files above them. In composed form.
    only: Vec<Vec<String>>,
    /// Such a folder leaves litter out unless a pattern takes it in, and syncs its pattern files unless one names them.
    is_two_way: bool,
    /// Such a folder leaves out the directories in which other programs collect deleted files.
    is_synced: bool,
    /// Only the filter of a folder's worker has one.
    memory: Option<ActiveMemory>,
    read: ReadPatternFiles,
    stashes: StashSearch,
}

/// An entry of a directory that is not left out.
#[derive(Clone, Copy)]
struct FilterQuery<'a> {
    directory: &'a [String],
    name: &'a str,
    is_directory: bool,
    /// The held patterns count up to this cause.
    last_hold: Option<HoldCause>,
    /// Whether [`DirectoryRules::edited`] counts.
    obeys_edits: bool,
    /// Whether [`DirectoryRules::others`] count.
    obeys_others: bool,
    /// The depth of the repository that it is in, if that is read as one entry.
    repository: Option<usize>,
}

impl<'a> FilterQuery<'a> {
    fn new(directory: &'a [String], name: &'a str, is_directory: bool) -> Self {
        Self {
            directory,
            name,
            is_directory,
            last_hold: Some(HoldCause::Moved),
            obeys_edits: true,
            obeys_others: true,
            repository: None,
        }
    }

    fn at(path: &'a [String], is_directory: bool) -> Self {
        let (name, directory) = path.split_last().expect("the top is never filtered");
        Self::new(directory, name, is_directory)
    }

    fn path(&self) -> Vec<&'a str> {
        self.directory.iter().map(String::as_str).chain([self.name]).collect()
    }
}

impl FilterRules {
    fn has_patterns(&self) -> bool {
        !self.given.is_empty() || !self.directories.is_empty()
    }

    /// Returns the rules at and above `directory` with their depths, the nearest first.
    fn above<'a>(&'a self, directory: &'a [String]) -> impl Iterator<Item = (usize, &'a DirectoryRules)> {
        let levels = self.directories.range(..=directory.len()).rev();
        levels.filter_map(|(depth, level)| Some((*depth, level.get(&directory[..*depth])?)))
    }

    fn excludes(&self, query: FilterQuery<'_>) -> bool {
        let mut verdict = None;
        if self.has_patterns() {
            let is_excluded = |name: &str| self.verdict(FilterQuery { name, ..query }, None) == Some(true);
            // An editor's swap file has the text of its file, which need not have been saved yet.
            if !query.is_directory && edited_files(query.name).any(is_excluded) && !self.includes_ending(query) {
                return true;
            }
            verdict = self.verdict(query, None);
        }
        verdict.unwrap_or_else(|| {
            self.is_two_way && is_litter(query.name)
                || self.is_synced && collects_other_files(query.directory, query.name)
        })
    }

    /// Returns whether a `!` takes a file in for the end of its name, as `!*.save` does and `!docs/*` does not.
    fn includes_ending(&self, query: FilterQuery<'_>) -> bool {
        let is_included = |name: &str| self.verdict(FilterQuery { name, ..query }, None) == Some(false);
        is_included(query.name) && !is_included(&format!("{}_", query.name))
    }

    /// Returns why an entry is left out, if that is only until the user agrees.
    fn hold_on(&self, query: FilterQuery<'_>) -> Option<HoldCause> {
        use HoldCause::{Arrived, CheckedOut, Moved, Syncthing, Vanished};
        let excludes = |last_hold| self.excludes(FilterQuery { last_hold, ..query });
        if !self.has_chosen(query) || excludes(None) {
            return None;
        }
        [Syncthing, Arrived, Vanished, CheckedOut, Moved].into_iter().find(|cause| excludes(Some(*cause)))
    }

    /// Asks the given patterns, and then the files from the nearest on. With `min_depth`, only the files up to there.
    fn verdict(&self, query: FilterQuery<'_>, min_depth: Option<usize>) -> Option<bool> {
        let path = query.path();
        // `build` must not take a branch of that name out of a repository, nor `*.idx` the index of a pack.
        let is_vital =
            |inside: &[&str]| VITAL_ENTRIES.contains(&inside[0]) && !is_stray_in_repository(inside, query.is_directory);
        let repository = self
            .above(query.directory)
            .find(|(depth, rules)| rules.is_repository && is_vital(&path[*depth..]))
            .map(|(depth, _)| depth)
            .or(query.repository);
        let ask = |list: &PatternList, depth: usize| {
            let counts = |line: &str| match repository {
                Some(end) if depth < end => names_directory(line, path[end - 1]),
                _ => true,
            };
            list.verdict(&path[depth..], query.is_directory, &counts)
        };
        if min_depth.is_none()
            && let Some(verdict) = ask(&self.given, 0)
        {
            return Some(verdict);
        }
        // Otherwise `.*` would keep the patterns from the other machines, which would then send what they hide.
        let must_be_named = self.is_two_way && query.name == PATTERN_FILE;
        for (depth, rules) in self.above(query.directory).take_while(|(depth, _)| Some(*depth) >= min_depth) {
            let ask =
                |list: &PatternList| if must_be_named && !list.names_pattern_file() { None } else { ask(list, depth) };
            let mut verdict = ask(&rules.own);
            let others = if query.obeys_others { &rules.others[..] } else { &[] };
            let others = others.iter().chain(rules.edited.iter().filter(|_| query.obeys_edits));
            for other in others.filter(|other| other.hold <= query.last_hold) {
                verdict = match (verdict, ask(&other.list)) {
                    (Some(true), _) | (_, Some(true)) => Some(true),
                    // These were never the directory's own file, so they lack its `!` for no reason.
                    (own, _) if matches!(other.hold, Some(HoldCause::Moved | HoldCause::Syncthing)) => own,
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

    fn has_chosen(&self, query: FilterQuery<'_>) -> bool {
        if self.only.is_empty() {
            return true;
        }
        let path = composed_names(&query.path());
        let is_above = |only: &[String]| match query.name {
            PATTERN_FILE => only.starts_with(&path[..query.directory.len()]),
            _ => query.is_directory && only.starts_with(&path),
        };
        self.only.iter().any(|only| path.starts_with(only) || is_above(only))
    }
}

/// Returns whether a pattern has the repository `name` as a part of its path.
fn names_directory(line: &str, name: &str) -> bool {
    line.trim_end_matches('/').rsplit('/').skip(1).any(|part| part == name || part.ends_with(".git"))
}

fn composed_names(path: &[impl AsRef<str>]) -> Vec<String> {
    path.iter().map(|name| composed(name.as_ref()).into_owned()).collect()
}

/// The filter of one folder, with the patterns that its scans have found. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct FolderFilter(Arc<Mutex<FilterRules>>);

impl FolderFilter {
    /// Sets the patterns that are given for the folder at `top`. Blocks.
    pub fn set_given(&self, patterns: &[String], top: &Path) {
        let given = PatternList::given(patterns, top);
        let rules = &mut *lock(&self.0);
        rules.unmatched = given.clone();
        rules.given = given;
        rules.stashes.top = top.to_owned();
    }

    /// Makes it the filter of a synced folder.
    pub fn set_synced(&self) {
        lock(&self.0).is_synced = true;
    }

    /// Returns whether an entry is left out only by patterns that are not in a pattern file on the disk: those of its
    /// stored versions and conflict copies, those that are held, and those of `.stignore`.
    pub fn excludes_by_other_patterns(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let rules = lock(&self.0);
        let query = FilterQuery::new(directory, name, is_directory);
        rules.excludes(query) && !rules.excludes(FilterQuery { obeys_others: false, ..query })
    }

    /// Makes it the filter of a two-way folder, of which `only` these paths are synced, unless there are none.
    pub fn set_two_way(&self, only: &[Vec<String>]) {
        let rules = &mut *lock(&self.0);
        rules.is_two_way = true;
        rules.only = only.iter().map(|path| composed_names(path)).collect();
    }

    pub(super) fn set_directory(&self, path: &[String], mut new: DirectoryRules) {
        let rules = &mut *lock(&self.0);
        // Patterns that admit only some kinds of file, as `*`, `!*/` and `!*.jpg` do, must admit no history.
        new.is_repository = new.is_repository && !rules.excludes(FilterQuery::new(path, "HEAD", false));
        if new.is_repository || !new.own.is_empty() || !new.others.is_empty() {
            rules.directories.entry(path.len()).or_default().insert(path.to_vec(), new);
        } else if let Some(level) = rules.directories.get_mut(&path.len()) {
            level.remove(path);
        }
    }

    /// Returns the chosen paths, in composed form.
    pub fn only(&self) -> Vec<Vec<String>> {
        lock(&self.0).only.clone()
    }

    /// Returns `false` if no pattern can leave anything out.
    pub fn has_patterns(&self) -> bool {
        lock(&self.0).has_patterns()
    }

    /// Returns the given patterns that have matched nothing.
    pub fn unmatched(&self) -> Vec<String> {
        lock(&self.0).unmatched.texts()
    }

    /// Returns whether the name alone leaves an entry of an included directory out.
    pub fn excludes(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let rules = &mut *lock(&self.0);
        let query = FilterQuery::new(directory, name, is_directory);
        if !rules.unmatched.is_empty() {
            rules.unmatched.drop_matching(&query.path(), is_directory);
        }
        !rules.has_chosen(query) || rules.excludes(query)
    }

    /// As [`excludes`](Self::excludes), with the logs of an excluded database: SQLite would apply another machine's to
    /// it. `status_of` looks at an entry beside this one.
    pub fn leaves_out(
        &self,
        directory: &[String],
        name: &str,
        is_directory: bool,
        status_of: &dyn Fn(&str) -> Option<FileStatus>,
    ) -> bool {
        // A log that is left behind still has rows. But the pattern `work` says nothing about a lone `work-journal`.
        let was_database = |database: &str| database.contains('.') && self.has_pattern_for(directory, database);
        let is_excluded_database = |database: &str| {
            self.excludes(directory, database, false)
                && status_of(database).map_or_else(|| was_database(database), |found| may_be_database(&found))
        };
        self.excludes(directory, name, is_directory)
            || !is_directory && database_of(name).is_some_and(is_excluded_database)
    }

    /// Returns whether a pattern leaves out the file `name` of an included directory.
    pub(super) fn has_pattern_for(&self, directory: &[String], name: &str) -> bool {
        lock(&self.0).verdict(FilterQuery::new(directory, name, false), None) == Some(true)
    }

    /// Returns whether patterns leave out a repository's `HEAD`, and so all of it.
    pub fn excludes_repository(&self, path: &[String]) -> bool {
        lock(&self.0).excludes(FilterQuery::new(path, "HEAD", false))
    }

    /// Returns whether a pattern excludes the entry at `path` from the repository at `path[..depth]`. For one of git's
    /// own entries, the pattern must name the repository.
    pub fn excludes_member(&self, path: &[String], depth: usize, is_directory: bool) -> bool {
        let mut query = FilterQuery::at(path, is_directory);
        if !is_stray_in_repository(&query.path()[depth..], is_directory) {
            query.repository = Some(depth);
        }
        lock(&self.0).verdict(query, None) == Some(true)
    }

    /// Returns whether `--only` includes an entry.
    pub fn has_chosen(&self, path: &[String], is_directory: bool) -> bool {
        path.is_empty() || lock(&self.0).has_chosen(FilterQuery::at(path, is_directory))
    }

    /// Returns whether a pattern from outside the directory `from` excludes something in it that would not be excluded
    /// at `to`. `inside` is that entry's path below the directory.
    pub fn would_expose(&self, from: &[String], to: &[String], inside: &[String], is_directory: bool) -> bool {
        let rules = lock(&self.0);
        let old = [from, inside].concat();
        let old = FilterQuery::at(&old, is_directory);
        rules.excludes(old)
            && rules.verdict(old, Some(from.len())) != Some(true)
            && !rules.excludes(FilterQuery::at(&[to, inside].concat(), is_directory))
    }

    /// Returns whether patterns keep a scan from the entry at `path`, whatever its kind.
    pub fn hides(&self, path: &[String]) -> bool {
        let rules = lock(&self.0);
        let is_excluded = |end: usize, is_directory| {
            let query = FilterQuery::at(&path[..end], is_directory);
            // A log is read with its database, whatever the patterns say of the log.
            let database = FilterQuery { name: database_of(query.name).unwrap_or(query.name), ..query };
            is_two_way_directory(query.name) || rules.excludes(query) && (is_directory || rules.excludes(database))
        };
        (1..=path.len()).any(|end| is_excluded(end, true) && (end < path.len() || is_excluded(end, false)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(path: &str) -> Vec<String> {
        path.split_terminator('/').map(str::to_owned).collect()
    }

    fn file(text: &str) -> DirectoryRules {
        DirectoryRules { own: PatternList::of_file(text, "/top".as_ref()), ..DirectoryRules::default() }
    }

    fn excludes(filter: &FolderFilter, path: &str, is_directory: bool) -> bool {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        filter.excludes(&split(directory), name, is_directory)
    }

    #[test]
    fn patterns_have_the_rules_of_gitignore() {
        let filter = FolderFilter::default();
        filter.set_given(&["*.tmp", "/cache/", "never"].map(str::to_owned), "/top".as_ref());
        filter.set_directory(&[], file("*.log\r\n# a comment\r!keep.log\nbuild/\r\n!important.tmp\r\n"));
        filter.set_directory(&split("a"), file("!loud.log\nZu\u{308}rich\n/here\n#recycle\n#note"));
        for (path, is_directory, expected) in [
            ("a.tmp", false, true),
            ("deep/er/a.tmp", false, true),
            ("important.tmp", false, true), // The command line takes precedence.
            ("cache", true, true),
            ("cache", false, false),
            ("a/cache", true, false),
            ("a.log", false, true),
            ("keep.log", false, false),
            ("a/build", true, true),
            ("a/loud.log", false, false),
            ("a/Zürich", false, true),
            ("a/here", false, true),
            ("a/b/here", false, false),
            ("a/#recycle", true, true),
            ("a/#note", false, false),
            ("other", false, false),
        ] {
            assert_eq!(excludes(&filter, path, is_directory), expected, "{path}");
        }
        filter.set_directory(&split("a"), file(""));
        assert!(excludes(&filter, "a/loud.log", false));
        assert_eq!(filter.unmatched(), ["never"]);
    }

    #[test]
    fn only_a_pattern_that_names_a_repository_makes_gaps_in_its_history() {
        for (patterns, inside, expected) in [
            ("build", "refs/heads/build", false),
            ("*.idx", "objects/pack/a.idx", false),
            ("**/bare/objects", "objects", true),
            ("modules/", "modules/lib/HEAD", false),
            ("*.key", "stray.key", true),
            ("*.key", "modules/lib/stray.key", true),
            ("*.idx", "modules/art/hooks/objects/pack/a.idx", false),
            ("*\n!*/\n!*.jpg", "objects/ab/cd", true),
        ] {
            let filter = FolderFilter::default();
            filter.set_directory(&[], file(patterns));
            filter.set_directory(&split("bare"), DirectoryRules { is_repository: true, ..file("") });
            assert_eq!(excludes(&filter, &format!("bare/{inside}"), false), expected, "{patterns}");
        }
    }

    #[test]
    fn any_pattern_holds_back_what_a_user_has_put_into_a_repository() {
        for (pattern, inside, expected) in [
            ("*.key", "deploy.key", true),
            ("*.key", "ssh/deploy.key", true),
            (".env", "hooks/.env", true),
            ("TOKEN", "TOKEN", true),
            ("id_*", "hooks/id_rsa", true),
            ("pre-*", "hooks/pre-commit", false),
            ("ORIG*", "ORIG_HEAD", false),
            (".env", "modules/lib/hooks/.env", true),
            ("id_rsa", "worktrees/next/id_rsa", true),
            ("*.key", "objects/a.key", true),
            ("*.key", "modules/art/lib/refs/heads/new.key", false),
            ("*.key\n!deploy.key", "deploy.key", false),
            ("*.key", "refs/heads/new.key", false),
            ("*.sample", "hooks/update.sample", false),
            ("*.log", "gc.log", false),
            ("tmp", "lfs/tmp", false),
            ("*.swp", ".COMMIT_EDITMSG.swp", false),
            ("*~", "info/exclude~", false),
            (".DS_Store", ".DS_Store", false),
        ] {
            let filter = FolderFilter::default();
            filter.set_directory(&[], file(pattern));
            assert_eq!(filter.excludes_member(&split(&format!("app/.git/{inside}")), 2, false), expected, "{inside}");
        }
    }

    #[test]
    fn another_version_of_a_pattern_file_only_ever_leaves_more_out() {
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
            let filter = FolderFilter::default();
            filter.set_two_way(&[]);
            filter.set_directory(&[], file(top));
            let others = vec![OtherPatterns { list: file(before).own, hold: Some(HoldCause::Arrived) }];
            filter.set_directory(&split("d"), DirectoryRules { others, ..file(now) });
            let path = format!("d/{name}");
            let is_withheld = lock(&filter.0).hold_on(FilterQuery::at(&split(&path), false)).is_some();
            let found = (excludes(&filter, &path, false), is_withheld);
            assert_eq!(found, expected, "{name} with {top:?}, {now:?} and {before:?}");
        }
    }
}
