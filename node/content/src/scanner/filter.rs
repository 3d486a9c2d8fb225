//! Decides which entries of a folder are excluded: by the folder's configured ("given") patterns, by the pattern files
//! in its directories, by `--only`, or as operating system clutter.

mod inner;
mod reading;
mod stashed_files;
mod stashes;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    path::Path,
    sync::{Arc, Mutex},
};

use p2p_node_platform::FileStatus;
use p2p_node_util::{lock, plain_text::composed};

pub use self::{inner::InnerFolder, reading::PatternEdit};
use self::{inner::InnerPatterns, reading::ReadPatternFiles, stashes::StashSearch};
use super::{
    HoldCause, PATTERN_FILE, PatternList, database_of,
    editors::edited_files,
    groups::{VITAL_ENTRIES, is_stray_in_repository},
    is_two_way_directory,
    litter::{collects_other_files, is_litter},
    may_be_database,
    memory::ActiveMemory,
    patterns::LineRules,
};

/// A version of a directory's pattern file that is not on the disk.
#[derive(Debug)]
pub(super) struct OtherPatterns {
    list: PatternList,
    /// Set if these patterns are *held*: they no longer exist in the folder, but apply until this machine's user
    /// confirms dropping them.
    hold: Option<HoldCause>,
}

/// The exclude rules that one directory applies to everything below it. An entry is excluded if any version of the
/// directory's pattern file excludes it.
#[derive(Default, Debug)]
pub(super) struct DirectoryRules {
    pub(super) own: PatternList,
    pub(super) others: Vec<OtherPatterns>,
    /// The version of the pattern file that was saved after the directory was listed.
    pub(super) edited: Option<OtherPatterns>,
    pub(super) is_repository: bool,
}

#[derive(Default, Debug)]
struct FilterRules {
    given: PatternList,
    /// The configured patterns without those that are [held](HoldCause::Omitted), if any are.
    repeated: Option<PatternList>,
    /// The numbers of the configured patterns that have not matched anything so far.
    unmatched: BTreeSet<usize>,
    /// The synced folders inside this one.
    inner: Vec<InnerFolder>,
    inner_patterns: Vec<InnerPatterns>,
    /// The rules of each directory, keyed by depth and then by path, so that a deep entry needs lookups only at depths
    /// that have rules.
    directories: BTreeMap<usize, HashMap<Vec<String>, DirectoryRules>>,
    /// Whether the disk ignores case at and below a directory. Only a directory that differs from its parent is
    /// listed.
    case_changes: HashMap<Vec<String>, bool>,
    /// The `--only` paths, in composed Unicode form. If there are any, only they and the directories and pattern files
    /// above them are synced.
    only: Vec<Vec<String>>,
    /// Whether the folder is a two-way folder. It then excludes operating system clutter unless a pattern includes it,
    /// and syncs its pattern files unless a pattern names them explicitly.
    is_two_way: bool,
    /// Whether the folder is synced. It then excludes the directories in which other programs collect deleted files.
    is_synced: bool,
    /// The folder's remembered patterns. Set only in the filter that the folder's worker uses.
    memory: Option<ActiveMemory>,
    read: ReadPatternFiles,
    stashes: StashSearch,
}

/// An entry to check against the filter. Its parent directory must not be excluded.
#[derive(Clone, Copy)]
struct FilterQuery<'a> {
    directory: &'a [String],
    name: &'a str,
    is_directory: bool,
    /// Held patterns apply only if their `HoldCause` sorts at or before this one. With `None`, no held patterns apply.
    last_hold: Option<HoldCause>,
    /// Whether [`DirectoryRules::edited`] applies.
    obeys_edits: bool,
    /// Whether [`DirectoryRules::others`] apply.
    obeys_others: bool,
    /// The depth of the git repository that contains the entry, if that repository is read as a single unit.
    repository: Option<usize>,
    /// Collects the mistyped lines that were meant to exclude the entry.
    mistyped: Option<&'a RefCell<BTreeSet<String>>>,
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
            mistyped: None,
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
        !self.given.is_empty() || !self.directories.is_empty() || !self.inner.is_empty()
    }

    /// Returns the rules at and above `directory` with their depths, the nearest first.
    fn above<'a>(&'a self, directory: &'a [String]) -> impl Iterator<Item = (usize, &'a DirectoryRules)> {
        let levels = self.directories.range(..=directory.len()).rev();
        levels.filter_map(|(depth, level)| Some((*depth, level.get(&directory[..*depth])?)))
    }

    fn ignores_case(&self, directory: &[String]) -> bool {
        let mut nearest_first = (0..=directory.len()).rev().map(|depth| &directory[..depth]);
        !self.case_changes.is_empty() && nearest_first.find_map(|path| self.case_changes.get(path)) == Some(&true)
    }

    /// Returns whether the mistyped `line` applies as it was meant, which it does until the user confirms otherwise.
    fn corrects(&self, line: &str, query: FilterQuery<'_>) -> bool {
        let is_confirmed = self.memory.as_ref().is_some_and(|memory| memory.takes_literally(line));
        if is_confirmed || query.last_hold < Some(HoldCause::Mistyped) {
            return false;
        }
        if let Some(mistyped) = query.mistyped {
            mistyped.borrow_mut().insert(line.to_owned());
        }
        true
    }

    fn excludes(&self, query: FilterQuery<'_>) -> bool {
        let mut verdict = None;
        if self.has_patterns() {
            let is_excluded = |name: &str| self.verdict(FilterQuery { name, ..query }, None) == Some(true);
            // An editor's swap file is excluded along with the file being edited, because it contains that file's text.
            // The file itself need not exist yet.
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

    /// Returns whether a `!` pattern includes a file because of its suffix, as `!*.save` does and `!docs/*` does not.
    fn includes_ending(&self, query: FilterQuery<'_>) -> bool {
        let is_included = |name: &str| self.verdict(FilterQuery { name, ..query }, None) == Some(false);
        is_included(query.name) && !is_included(&format!("{}_", query.name))
    }

    /// Returns the cause of the hold if an entry is excluded only by held patterns, which apply until the user confirms
    /// dropping them.
    fn hold_on(&self, query: FilterQuery<'_>) -> Option<HoldCause> {
        use HoldCause::{Arrived, CheckedOut, Mistyped, Moved, Omitted, Syncthing, Vanished};
        let excludes = |last_hold| self.excludes(FilterQuery { last_hold, ..query });
        if !self.has_chosen(query) || excludes(None) {
            return None;
        }
        let causes = [Mistyped, Syncthing, Arrived, Vanished, CheckedOut, Omitted, Moved];
        causes.into_iter().find(|cause| excludes(Some(*cause)))
    }

    /// Matches an entry against the configured patterns, and then against the pattern files from the nearest upwards.
    /// Returns `Some(true)` if it is excluded and `Some(false)` if it is re-included. With `min_depth`, only the
    /// pattern files at that depth or deeper are used.
    fn verdict(&self, query: FilterQuery<'_>, min_depth: Option<usize>) -> Option<bool> {
        let path = query.path();
        // Outer patterns must not damage a git repository: `build` must not exclude a branch of that name, nor `*.idx`
        // a pack index.
        let is_vital =
            |inside: &[&str]| VITAL_ENTRIES.contains(&inside[0]) && !is_stray_in_repository(inside, query.is_directory);
        let repository = self
            .above(query.directory)
            .find(|(depth, rules)| rules.is_repository && is_vital(&path[*depth..]))
            .map(|(depth, _)| depth)
            .or(query.repository);
        let ignores_case = self.ignores_case(query.directory);
        let is_corrected = |line: &str| self.corrects(line, query);
        let ask = |list: &PatternList, depth: usize| {
            let counts = |line: &str| match repository {
                Some(end) if depth < end => names_directory(line, path[end - 1]),
                _ => true,
            };
            let rules = LineRules { counts: &counts, is_corrected: &is_corrected, ignores_case };
            list.verdict(&path[depth..], query.is_directory, rules)
        };
        if min_depth.is_none() {
            let is_left_out = |folder: &InnerFolder| folder.is_left_out && folder.path == path;
            let hides = |InnerPatterns { directory, list }: &InnerPatterns| {
                query.directory.starts_with(directory) && ask(list, directory.len()) == Some(true)
            };
            if self.inner.iter().any(is_left_out) || self.inner_patterns.iter().any(hides) {
                return Some(true);
            }
            let repeated = self.repeated.as_ref().filter(|_| query.last_hold < Some(HoldCause::Omitted));
            if let Some(verdict) = ask(repeated.unwrap_or(&self.given), 0) {
                return Some(verdict);
            }
        }
        // A two-way folder excludes a pattern file only if a pattern names it. Otherwise `.*` would keep the patterns
        // from reaching the other machines, which would then upload the excluded files.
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
                    // These patterns never were the directory's own pattern file, so their lack of a `!` does not
                    // cancel a `!` in that file.
                    (own, _) if matches!(other.hold, Some(HoldCause::Moved | HoldCause::Syncthing)) => own,
                    // A `!` overrides the pattern files of parent directories only if every version of this file has
                    // it.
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

/// Returns whether the pattern `line` has the repository `name`, or any name ending in `.git`, as a directory
/// component.
fn names_directory(line: &str, name: &str) -> bool {
    line.trim_end_matches('/').rsplit('/').skip(1).any(|part| part == name || part.ends_with(".git"))
}

fn composed_names(path: &[impl AsRef<str>]) -> Vec<String> {
    path.iter().map(|name| composed(name.as_ref()).into_owned()).collect()
}

/// The exclude filter of one folder, including the patterns that scans have found. Clones share the same state.
#[derive(Clone, Default, Debug)]
pub struct FolderFilter(Arc<Mutex<FilterRules>>);

impl FolderFilter {
    /// Sets the configured exclude patterns of the folder at `top`. Blocks.
    pub fn set_given(&self, patterns: &[String], top: &Path) {
        let given = PatternList::given(patterns, top);
        let rules = &mut *lock(&self.0);
        rules.unmatched = (0..patterns.len()).collect();
        rules.given = given;
        rules.stashes.top = top.to_owned();
    }

    /// Sets the configured patterns that the user's last command repeated, if it omitted any. An entry that only the
    /// omitted ones exclude is withheld. Blocks.
    pub fn set_repeated(&self, patterns: Option<&[String]>, top: &Path) {
        let repeated = patterns.map(|patterns| PatternList::given(patterns, top));
        lock(&self.0).repeated = repeated;
    }

    /// Marks the folder as synced, which excludes the trash directories of other programs.
    pub fn set_synced(&self) {
        lock(&self.0).is_synced = true;
    }

    /// Returns whether an entry is excluded only by patterns that are not in a pattern file on disk. Such patterns come
    /// from stored versions and conflict copies of a pattern file, from holds that await the user's confirmation, and
    /// from `.stignore`.
    pub fn excludes_by_other_patterns(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let rules = lock(&self.0);
        let query = FilterQuery::new(directory, name, is_directory);
        rules.excludes(query) && !rules.excludes(FilterQuery { obeys_others: false, ..query })
    }

    /// Marks the folder as a two-way folder. If `only` is not empty, only those paths are synced.
    pub fn set_two_way(&self, only: &[Vec<String>]) {
        let rules = &mut *lock(&self.0);
        rules.is_two_way = true;
        rules.only = only.iter().map(|path| composed_names(path)).collect();
    }

    pub(super) fn set_directory(&self, path: &[String], mut new: DirectoryRules) {
        let rules = &mut *lock(&self.0);
        // A repository whose `HEAD` is excluded gets no special protection. Otherwise an allow-list such as `*`, `!*/`
        // and `!*.jpg` would include the git history.
        new.is_repository = new.is_repository && !rules.excludes(FilterQuery::new(path, "HEAD", false));
        if new.is_repository || !new.own.is_empty() || !new.others.is_empty() {
            rules.directories.entry(path.len()).or_default().insert(path.to_vec(), new);
        } else if let Some(level) = rules.directories.get_mut(&path.len()) {
            level.remove(path);
        }
    }

    /// Records whether the disk ignores case in the directory at `path`.
    pub(super) fn set_case(&self, path: &[String], ignores_case: bool) {
        let rules = &mut *lock(&self.0);
        rules.case_changes.remove(path);
        if rules.ignores_case(path) != ignores_case {
            rules.case_changes.insert(path.to_vec(), ignores_case);
        }
    }

    /// Returns the `--only` paths, in composed Unicode form.
    pub fn only(&self) -> Vec<Vec<String>> {
        lock(&self.0).only.clone()
    }

    /// Returns `false` if there are no patterns that could exclude anything.
    pub fn has_patterns(&self) -> bool {
        lock(&self.0).has_patterns()
    }

    /// Returns the configured patterns that have not matched anything.
    pub fn unmatched(&self) -> Vec<String> {
        let rules = lock(&self.0);
        rules.unmatched.iter().map(|number| rules.given.text(*number).to_owned()).collect()
    }

    /// Returns whether an entry is excluded, judging by its name alone. `directory` must itself be included.
    pub fn excludes(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let rules = &mut *lock(&self.0);
        let query = FilterQuery::new(directory, name, is_directory);
        if !rules.unmatched.is_empty() {
            let ignores_case = rules.ignores_case(directory);
            rules.given.note_matches(&query.path(), is_directory, ignores_case, &mut rules.unmatched);
        }
        !rules.has_chosen(query) || rules.excludes(query)
    }

    /// Like [`excludes`](Self::excludes), but also excludes the logs of an excluded database, because SQLite would
    /// apply another machine's log to the local database. `status_of` returns the status of a sibling entry.
    pub fn leaves_out(
        &self,
        directory: &[String],
        name: &str,
        is_directory: bool,
        status_of: &dyn Fn(&str) -> Option<FileStatus>,
    ) -> bool {
        // A log whose database is gone still contains rows, so it stays excluded. This requires a name with an
        // extension: the pattern `work` should not exclude a lone `work-journal`.
        let was_database = |database: &str| database.contains('.') && self.has_pattern_for(directory, database);
        let is_excluded_database = |database: &str| {
            self.excludes(directory, database, false)
                && status_of(database).map_or_else(|| was_database(database), |found| may_be_database(&found))
        };
        self.excludes(directory, name, is_directory)
            || !is_directory && database_of(name).is_some_and(is_excluded_database)
    }

    /// Returns whether an excluded entry may still arrive from another machine. That is so if only a mistyped line was
    /// meant to exclude it, and that line withholds nothing on this disk: the user would otherwise never be asked.
    pub fn may_arrive(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let rules = lock(&self.0);
        let mistyped = RefCell::default();
        let query = FilterQuery { mistyped: Some(&mistyped), ..FilterQuery::new(directory, name, is_directory) };
        rules.hold_on(query) == Some(HoldCause::Mistyped)
            && !rules.memory.as_ref().is_some_and(|memory| memory.asks_about(&mistyped.borrow()))
    }

    /// Returns whether a pattern excludes the file `name` in an included directory.
    pub(super) fn has_pattern_for(&self, directory: &[String], name: &str) -> bool {
        lock(&self.0).verdict(FilterQuery::new(directory, name, false), None) == Some(true)
    }

    /// Returns whether patterns exclude a git repository's `HEAD`, and therefore the whole repository.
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

    /// Returns whether moving the directory `from` to `to` would expose an entry that a pattern from outside the
    /// directory now excludes. `inside` is the entry's path relative to the directory.
    pub fn would_expose(&self, from: &[String], to: &[String], inside: &[String], is_directory: bool) -> bool {
        let rules = lock(&self.0);
        let old = [from, inside].concat();
        let old = FilterQuery::at(&old, is_directory);
        rules.excludes(old)
            && rules.verdict(old, Some(from.len())) != Some(true)
            && !rules.excludes(FilterQuery::at(&[to, inside].concat(), is_directory))
    }

    /// Returns whether patterns prevent a scan from reaching `path`, whether it is a file or a directory.
    pub fn hides(&self, path: &[String]) -> bool {
        let rules = lock(&self.0);
        let is_excluded = |end: usize, is_directory| {
            let query = FilterQuery::at(&path[..end], is_directory);
            // A database log is read together with its database, even if a pattern matches the log.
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
        filter.set_directory(&[], file("*.log\r\n# a comment\r\n!keep.log\nbuild/\r\n!important.tmp\r\n"));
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
        // Columns: the root's pattern file; the current and the previous pattern file of `d`; an entry of `d`; whether
        // that entry is excluded, and whether it is withheld.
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
