//! Exclude patterns with the rules of `.gitignore` (gitignore(5)).
//!
//! The last matching pattern wins, `!` re-includes, and a pattern file applies to its directory and everything below.
//! Given patterns override files, and deeper files override shallower ones. Names and patterns are compared in composed
//! Unicode form. Where people mean more than git reads, a line has further [readings](PatternLine).

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use gix_glob::{Pattern, pattern::Case, wildmatch};
use p2p_node_platform::{self as platform, Dir, FileKind};
use p2p_node_util::{
    io_reason::reason,
    plain_text::{self, composed},
};

/// Name of a directory's pattern file.
pub const PATTERN_FILE: &str = ".p2pignore";
/// Name of the directory in which a two-way folder has its record. No walk enters it.
pub const TWO_WAY_DIRECTORY: &str = ".p2p-sync";
/// Maximum size of a pattern file.
pub const MAX_PATTERN_BYTES: u64 = 1 << 20;
/// Alternatives that the braces of one line may stand for. With more they are plain characters.
const MAX_ALTERNATIVES: usize = 256;
/// Synology's folders, whose names git would take for comments.
const NO_COMMENTS: [&str; 2] = ["#recycle", "#snapshot"];

/// Returns whether some disk takes `name` for [`TWO_WAY_DIRECTORY`].
pub fn is_two_way_directory(name: &str) -> bool {
    name.trim_end_matches(['.', ' ']).eq_ignore_ascii_case(TWO_WAY_DIRECTORY)
}

#[derive(Debug)]
struct PatternLine {
    text: String,
    is_negated: bool,
    /// The pattern as git reads it, and one for each alternative of `{a,b}`. On Windows, each also as a path.
    readings: Vec<Pattern>,
    case: Case,
}

impl PatternLine {
    fn new(text: &str, pattern: &str) -> Self {
        let pattern = composed(trim_blanks(pattern));
        let readings = std::iter::once(pattern.to_string()).chain(alternatives(&pattern));
        let readings = readings.flat_map(|reading| BTreeSet::from([with_slashes(&reading), reading]));
        let readings = readings.filter_map(|reading| Pattern::from_bytes(reading.as_bytes())).collect();
        Self { text: text.to_owned(), is_negated: pattern.starts_with('!'), readings, case: Case::Sensitive }
    }

    /// Reads a line of the pattern file in the directory `place`. Beyond git's rules, it may have Syncthing's prefixes,
    /// start with the path of that directory, or end in a comment.
    fn of_file(text: &str, place: &Path) -> Self {
        let mut line = Self::new(text, text);
        // A guess must not take private files back in.
        if line.is_negated {
            return line;
        }
        let mut meant = text.split_once(" # ").map_or(text, |(pattern, _)| pattern);
        while let Some((prefix @ ("(?i)" | "(?d)"), rest)) = meant.split_at_checked(4) {
            if prefix == "(?i)" {
                line.case = Case::Fold;
            }
            meant = rest;
        }
        let anchored = below_place(&with_slashes(meant), place).map(|inside| format!("/{inside}"));
        let meant = anchored.as_deref().unwrap_or(meant);
        if meant != text && !meant.starts_with('!') {
            line.readings.extend(Self::new(text, meant).readings);
        }
        line
    }

    fn matches(&self, path: &str, is_directory: bool) -> bool {
        let (name_at, mode) = (path.rfind('/').map(|at| at + 1), wildmatch::Mode::NO_MATCH_SLASH_LITERAL);
        let matches =
            |of: &Pattern| of.matches_repo_relative_path(path.into(), name_at, Some(is_directory), self.case, mode);
        self.readings.iter().any(matches)
    }
}

/// The patterns of one file, or those given for a whole tree.
#[derive(Default, Debug)]
pub struct PatternList(Vec<PatternLine>);

impl PatternList {
    /// Reads the text of the pattern file in the directory `place`.
    pub fn of_file(text: &str, place: &Path) -> Self {
        Self(Self::lines(text).map(|line| PatternLine::of_file(line, place)).collect())
    }

    /// Returns the lines of a pattern file that are patterns. Any line end counts.
    pub fn lines(text: &str) -> impl Iterator<Item = &str> {
        let is_comment =
            |line: &str| line.starts_with('#') && !NO_COMMENTS.contains(&line.trim_end_matches([' ', '/']));
        text.split(['\r', '\n']).filter(move |line| !line.is_empty() && !is_comment(line))
    }

    /// Reads the patterns that are given for the folder at `top`. None is a comment, and each may start with the
    /// folder's own path. Blocks.
    pub fn given(patterns: &[String], top: &Path) -> Self {
        Self(patterns.iter().map(|text| PatternLine::new(text, &Self::without_top(text, top))).collect())
    }

    /// Returns a given pattern in a form that holds wherever the folder at `top` is moved. Blocks.
    pub fn without_top(given: &str, top: &Path) -> String {
        let (sign, pattern) = given.split_at(usize::from(given.starts_with('!')));
        match path_inside(&with_slashes(pattern), top) {
            Some(inside) => format!("{sign}/{inside}"),
            None => given.to_owned(),
        }
    }

    /// Returns why one of the `given` patterns cannot be what its author meant.
    pub fn check(given: &[String]) -> Result<(), String> {
        given.iter().try_for_each(|pattern| check(pattern))
    }

    /// Returns whether it has no pattern.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a line spells out the name of the pattern file.
    pub fn names_pattern_file(&self) -> bool {
        self.0.iter().any(|line| line.text.contains(PATTERN_FILE))
    }

    /// Returns whether the list excludes an entry or takes it back in. `path` is relative to the list's directory.
    pub fn verdict(&self, path: &[impl AsRef<str>], is_directory: bool) -> Option<bool> {
        if self.0.is_empty() {
            return None;
        }
        let path = joined(path);
        self.0.iter().rev().find(|line| line.matches(&path, is_directory)).map(|line| !line.is_negated)
    }

    /// Reads the pattern file of the `directory` at `place`. Blocks.
    pub fn read(directory: &Dir, place: &Path) -> Result<Self, String> {
        Ok(Self::of_file(&Self::read_text(directory)?, place))
    }

    /// Returns the text of a directory's pattern file. Blocks.
    pub fn read_text(directory: &Dir) -> Result<String, String> {
        let mut bytes = Vec::new();
        let read = |file: File| file.take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes);
        directory.follow_to_file(PATTERN_FILE).and_then(read).map_err(|why| reason(&why))?;
        Self::decode(&bytes)
    }

    /// Returns the text of a pattern file with these bytes, or why it cannot be used.
    pub fn decode(bytes: &[u8]) -> Result<String, String> {
        if bytes.len() as u64 > MAX_PATTERN_BYTES {
            return Err("it is over 1 MiB long".into());
        }
        Ok(plain_text::decode(bytes).ok_or("it is not UTF-8 or UTF-16 text")?.to_string())
    }
}

/// Returns the rest of a line that starts with `./`, or with the path of `place`. `~` is any directory above, because a
/// daemon may have another home than the line's author.
fn below_place<'a>(line: &'a str, place: &Path) -> Option<&'a str> {
    let is_place = |start: &str| match start.strip_prefix("~/") {
        Some(end) => place.ends_with(end),
        None if start == "~" => std::env::home_dir().is_some_and(|home| home == place),
        None => start == "." || Path::new(start).is_absolute() && Path::new(start) == place,
    };
    let (at, _) = line.trim_end_matches('/').rmatch_indices('/').find(|(at, _)| is_place(&line[..*at]))?;
    Some(&line[at + 1..])
}

/// People on Windows type `build\out`, where git would read an escape.
fn with_slashes(pattern: &str) -> String {
    pattern.replace(std::path::MAIN_SEPARATOR, "/")
}

fn joined(path: &[impl AsRef<str>]) -> String {
    path.iter().map(|name| composed(name.as_ref())).collect::<Vec<_>>().join("/")
}

/// Drops the spaces at the end of a line, unless a backslash protects them.
fn trim_blanks(line: &str) -> &str {
    let trimmed = line.trim_end_matches(' ');
    let is_escaped = trimmed.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
    &line[..line.len().min(trimmed.len() + usize::from(is_escaped))]
}

/// Returns what a shell would make of braces with commas, or nothing if there are none.
fn alternatives(pattern: &str) -> Vec<String> {
    /// Splits at the first innermost braces with a comma.
    fn split(pattern: &str) -> Option<(&str, &str, &str)> {
        let mut open = None;
        let mut characters = pattern.char_indices();
        while let Some((at, character)) = characters.next() {
            match (character, open) {
                ('\\', _) => _ = characters.next(),
                ('{', _) => open = Some(at),
                ('}', Some(start)) if pattern[start..at].contains(',') => {
                    return Some((&pattern[..start], &pattern[start + 1..at], &pattern[at + 1..]));
                }
                ('}', _) => open = None,
                _ => {}
            }
        }
        None
    }
    let (mut unsplit, mut done) = (Vec::from_iter(split(pattern).map(|_| pattern.to_owned())), Vec::new());
    while let Some(pattern) = unsplit.pop() {
        match split(&pattern) {
            Some((before, list, after)) => {
                unsplit.extend(list.split(',').take(MAX_ALTERNATIVES + 1).map(|one| format!("{before}{one}{after}")));
            }
            None => done.push(pattern),
        }
        if unsplit.len() + done.len() > MAX_ALTERNATIVES {
            return Vec::new();
        }
    }
    done
}

/// Returns the rest of a pattern that starts with `./`, or with the path of the folder `top` or an end of that path. An
/// entry that the folder has under the pattern's first name comes first.
fn path_inside<'a>(pattern: &'a str, top: &Path) -> Option<&'a str> {
    let mut relative = pattern;
    while let Some(rest) = relative.strip_prefix("./").or_else(|| relative.strip_prefix("../")) {
        relative = rest;
    }
    let has_entry = |name: &str| platform::link_status(&top.join(name)).is_ok();
    let canonical = top.canonicalize().ok();
    let mut ends = relative.match_indices('/').map(|(at, _)| (&relative[..at], &relative[at + 1..])).rev();
    let own = ends.find(|(start, rest)| {
        let is_top = |top: &Path| top.ends_with(start);
        let leads_there = || Path::new(start).is_absolute() && Path::new(start).canonicalize().ok() == canonical;
        !start.is_empty()
            && !rest.is_empty()
            && (is_top(top) || canonical.as_deref().is_some_and(is_top) || leads_there())
    });
    let has_drive = matches!(Path::new(pattern).components().next(), Some(std::path::Component::Prefix(_)));
    let own = own.filter(|_| {
        has_drive
            || !has_entry(relative.split_inclusive('/').find(|name| *name != "/").unwrap_or_default())
            || pattern.starts_with('/') && !top.join(&pattern[1..]).exists()
    });
    own.map(|(_, rest)| rest).or_else(|| pattern.strip_prefix("./"))
}

/// Returns why a given pattern cannot be what its author meant.
fn check(pattern: &str) -> Result<(), String> {
    let in_brackets = pattern.split('[').skip(1).filter_map(|rest| Some(rest.split_once(']')?.0.as_bytes()));
    let is_reversed = |range: &[u8]| range[1] == b'-' && range[0] > range[2] && range.iter().all(|b| b.is_ascii());
    if in_brackets.flat_map(|class| class.windows(3)).any(is_reversed) {
        return Err(format!("the pattern {pattern:?} is invalid: a range in it ends before it starts"));
    }
    Ok(())
}

/// The patterns that apply to the current directory of a walk.
#[derive(Debug)]
pub(super) struct ExcludePatterns {
    top: PathBuf,
    given: PatternList,
    /// Indexes of the given lines that have matched nothing so far.
    unmatched: Vec<usize>,
    /// Directory depth and patterns of each active pattern file, outermost first.
    from_files: Vec<(usize, Arc<PatternList>)>,
}

impl ExcludePatterns {
    /// Starts with the patterns that are given for the folder at `top`. Fails if one is invalid.
    pub(super) fn new(given: &[String], top: &Path) -> Result<Self, String> {
        PatternList::check(given)?;
        Ok(Self {
            top: top.to_owned(),
            given: PatternList::given(given, top),
            unmatched: (0..given.len()).collect(),
            from_files: Vec::new(),
        })
    }

    /// Returns where a directory of the walk is on the disk.
    pub(super) fn place_of(&self, path: &[&str]) -> PathBuf {
        self.top.join(path.join("/"))
    }

    /// Adds the pattern file of the directory at `depth`.
    pub(super) fn enter(&mut self, depth: usize, patterns: Arc<PatternList>) {
        self.from_files.push((depth, patterns));
    }

    /// Removes the patterns of the directory at `depth`.
    pub(super) fn leave(&mut self, depth: usize) {
        self.from_files.pop_if(|(of, _)| *of == depth);
    }

    /// Returns whether the entry at `path`, relative to the root of the tree, is excluded.
    pub(super) fn is_excluded(&mut self, path: &[&str], is_directory: bool) -> bool {
        if is_directory && path.last() == Some(&TWO_WAY_DIRECTORY) {
            return true;
        }
        if !self.unmatched.is_empty() {
            let path = joined(path);
            self.unmatched.retain(|at| !self.given.0[*at].matches(&path, is_directory));
        }
        let mut files = self.from_files.iter().rev();
        let from_files = || files.find_map(|(depth, list)| list.verdict(&path[path.len().min(*depth)..], is_directory));
        self.given.verdict(path, is_directory).or_else(from_files).unwrap_or(false)
    }

    /// Returns the given patterns that have matched nothing.
    pub(super) fn unmatched(&self) -> Vec<String> {
        self.unmatched.iter().map(|at| self.given.0[*at].text.clone()).collect()
    }
}

/// Returns whether a walk of the folder at `root` would not find `path`: a pattern excludes it or a directory above it,
/// or it is not on the disk. Blocks.
pub fn is_left_out(root: &Path, exclude: &[String], path: &[String]) -> bool {
    let Ok(mut patterns) = ExcludePatterns::new(exclude, root) else { return false };
    let (mut at, path) = (root.to_owned(), Vec::from_iter(path.iter().map(String::as_str)));
    for (depth, name) in path.iter().enumerate() {
        let Ok(directory) = Dir::open(&at) else { return false };
        if let Ok(list) = PatternList::read(&directory, &at) {
            patterns.enter(depth, list.into());
        }
        at.push(name);
        match directory.status_of(name).map(|found| found.kind == FileKind::Directory) {
            Ok(is_directory) if patterns.is_excluded(&path[..=depth], is_directory) => return true,
            Ok(true) => {}
            Ok(false) => return depth + 1 < path.len(),
            Err(why) => return why.kind() == io::ErrorKind::NotFound,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(patterns: &[&str], top: &Path) -> Result<ExcludePatterns, String> {
        ExcludePatterns::new(&Vec::from_iter(patterns.iter().map(|pattern| pattern.to_string())), top)
    }

    #[test]
    fn patterns_have_the_rules_of_gitignore() {
        let mut patterns = given(&["*.tmp", "/cache/", "never"], Path::new("/top")).expect("they are right");
        patterns.enter(
            0,
            PatternList::of_file("*.log\r\n# a comment\r!keep.log\nbuild/\r\n!important.tmp\r\n", Path::new("/top"))
                .into(),
        );
        patterns.enter(
            1,
            PatternList::of_file("!loud.log\nZu\u{308}rich\n/here\n#recycle\n#note", Path::new("/top/a")).into(),
        );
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
            let names: Vec<&str> = path.split('/').collect();
            assert_eq!(patterns.is_excluded(&names, is_directory), expected, "{path}");
        }
        patterns.leave(1);
        assert!(patterns.is_excluded(&["a", "loud.log"], false));
        patterns.leave(1);
        patterns.leave(0);
        assert!(!patterns.is_excluded(&["a.log"], false));
        assert_eq!(patterns.unmatched(), ["never"]);
        assert!(given(&["[z-a]"], Path::new("/top")).expect_err("the range is invalid").contains("[z-a]"));
    }

    #[test]
    fn lines_of_a_file_do_what_people_mean() {
        let place = std::env::temp_dir().join("Documents");
        let absolute = format!("{}/private", place.display());
        for (line, excluded, included) in [
            ("./private", "private", "a/private"),
            ("~/Documents/private/", "private", "a/private"),
            (&absolute, "private", "a/private"),
            ("private   # mine", "a/private", "mine"),
            ("track #1", "track #1", "track"),
            ("a # b", "a # b", "b"),
            ("(?d)(?i)private", "a/PRIVATE", "a"),
            ("(?d)private", "private", "PRIVATE"),
            ("p*\n!./private", "private", "a"),
        ] {
            let list = PatternList::of_file(line, &place);
            let verdict = |path: &str| list.verdict(&Vec::from_iter(path.split('/')), true);
            assert_eq!((verdict(excluded), verdict(included)), (Some(true), None), "{line}");
        }
    }

    #[test]
    fn given_patterns_do_what_people_mean() {
        let home = tempfile::tempdir().expect("a directory");
        let (top, own) = (home.path().join("Documents"), home.path().join("src"));
        [&top, &own.join("src")].into_iter().for_each(|path| std::fs::create_dir_all(path).expect("it is made"));
        let absolute = format!("{}/private", top.display());
        for (top, pattern, excluded, included) in [
            (&top, absolute.as_str(), "private", "a/private"),
            (&top, "Documents/private", "private", "a/private"),
            (&top, "./Documents/private", "private", "a/private"),
            (&top, "../Documents/*/b", "a/b", "b"),
            (&top, "./private", "private", "a/private"),
            (&top, "Documents/", "a/Documents", "a"),
            (&own, "src/made", "src/made", "made"),
            (&top, &["build", "out"].join(std::path::MAIN_SEPARATOR_STR), "build/out", "build"),
            (&top, "#notes#", "#notes#", "notes"),
            (&top, "{A1B2}", "{A1B2}", "A1B2"),
            (&top, "*.{jpg,{png,gif}}", "a.gif", "a.txt"),
            (&top, "{a,b}", "{a,b}", "a,b"),
            (&top, "a\\{b,c}", "a{b,c}", "ab"),
        ] {
            let mut patterns = given(&[pattern], top).expect("it is right");
            let mut is_excluded = |path: &str| patterns.is_excluded(&Vec::from_iter(path.split('/')), true);
            assert_eq!((is_excluded(excluded), is_excluded(included)), (true, false), "{pattern}");
        }
        assert!(alternatives(&"{a,b}".repeat(40)).is_empty());
    }
}
