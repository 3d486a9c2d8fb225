//! Exclude patterns with the rules of `.gitignore` (gitignore(5)).
//!
//! The last matching pattern wins, `!` re-includes, and a pattern file applies to its directory and everything below.
//! Given patterns override files, and deeper files override shallower ones. Names and patterns are compared in composed
//! Unicode form. Where people mean more than git reads, a line has further [readings](PatternLine).

pub(super) mod slips;
pub(super) mod syncthing;
mod whole_paths;

use std::{borrow::Cow, collections::BTreeSet, fs::File, io::Read as _, path::Path};

use gix_glob::{
    Pattern,
    pattern::{Case, Mode},
    wildmatch,
};
use p2p_node_platform::{self as platform, Dir};
use p2p_node_util::{
    io_reason::reason,
    plain_text::{self, composed},
};

use self::whole_paths::{below_place, guesses_from_elsewhere};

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
    name.trim_end_matches(['.', ' ']).eq_ignore_ascii_case(TWO_WAY_DIRECTORY) || is_staged_name(name)
}

/// Returns whether a two-way folder has put an entry of its private directory under this name, beside the user's files.
pub fn is_staged_name(name: &str) -> bool {
    /// The number of a slot is a Unix time in microseconds, so no name that a person chooses looks like one.
    const SLOT_DIGITS: usize = 16;
    let slot = name.strip_prefix(TWO_WAY_DIRECTORY).and_then(|rest| rest.strip_prefix('-')?.get(..SLOT_DIGITS));
    slot.is_some_and(|slot| slot.bytes().all(|byte| byte.is_ascii_digit()))
}

#[derive(Clone, Debug)]
struct PatternLine {
    text: String,
    is_negated: bool,
    /// The pattern as git reads it, and one for each alternative of `{a,b}`. On Windows, each also as a path.
    readings: Vec<Pattern>,
    case: Case,
    /// Whether paths are compared in lower case, which unlike `case` goes beyond A to Z.
    is_lower_case: bool,
}

impl PatternLine {
    fn new(text: &str, pattern: &str) -> Self {
        let pattern = composed(trim_blanks(pattern));
        let readings = std::iter::once(pattern.to_string()).chain(alternatives(&pattern).unwrap_or_default());
        let readings = readings.flat_map(|reading| BTreeSet::from([with_slashes(&reading), reading]));
        let readings = readings.filter_map(|reading| Pattern::from_bytes(reading.as_bytes())).collect();
        Self {
            text: text.to_owned(),
            is_negated: pattern.starts_with('!'),
            readings,
            case: Case::Sensitive,
            is_lower_case: false,
        }
    }

    /// Reads a line of the pattern file in the directory `place`. Beyond git's rules, it may have Syncthing's prefixes,
    /// start with the path of that directory, end in a comment, or have brackets that are part of a name.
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
        for guess in guesses_from_elsewhere(meant, place).into_iter().flatten() {
            line.readings.extend(Self::new(text, &guess).readings);
        }
        let anchored = below_place(&with_slashes(meant), place).map(|inside| format!("/{inside}"));
        let meant = anchored.as_deref().unwrap_or(meant);
        if meant != text && !meant.starts_with('!') {
            line.readings.extend(Self::new(text, meant).readings);
        }
        if meant.contains('[') && !meant.starts_with('!') {
            line.readings.extend(Self::new(text, &meant.replace('[', "[[]")).readings);
        }
        line
    }

    fn matches(&self, path: &str, is_directory: bool) -> bool {
        let path = if self.is_lower_case { Cow::Owned(path.to_lowercase()) } else { Cow::Borrowed(path) };
        self.readings.iter().any(|reading| is_match(reading, &path, is_directory, self.case))
    }

    /// Returns a split for each slash between the names of its paths.
    fn splits(&self) -> Vec<PatternSplit> {
        let start = match self.case {
            _ if self.is_negated => "!",
            Case::Fold => "(?i)",
            Case::Sensitive => "",
        };
        let mut splits = Vec::new();
        for reading in &self.readings {
            let text = reading.text.to_string();
            let end = if reading.mode.contains(Mode::MUST_BE_DIR) { "/" } else { "" };
            for (above, rest) in text.match_indices('/').map(|(at, _)| text.split_at(at)) {
                // What follows `**` matches at any depth, whatever the directories are called.
                if !above.ends_with("**")
                    && let Some(directory) = Pattern::from_bytes(format!("/{above}").as_bytes())
                {
                    splits.push(PatternSplit { directory, case: self.case, rest: format!("{start}{rest}{end}") });
                }
            }
        }
        splits
    }
}

fn is_match(pattern: &Pattern, path: &str, is_directory: bool, case: Case) -> bool {
    let name_at = path.rfind('/').map(|at| at + 1);
    let mode = wildmatch::Mode::NO_MATCH_SLASH_LITERAL;
    pattern.matches_repo_relative_path(path.into(), name_at, Some(is_directory), case, mode)
}

/// A pattern such as `private/tax`, cut at a slash.
#[derive(Clone, Debug)]
struct PatternSplit {
    directory: Pattern,
    case: Case,
    /// The line that does the same in the pattern file of such a directory: `/tax`.
    rest: String,
}

/// The patterns of one file, or those given for a whole tree.
#[derive(Clone, Default, Debug)]
pub struct PatternList {
    lines: Vec<PatternLine>,
    splits: Vec<PatternSplit>,
}

impl PatternList {
    fn new(lines: Vec<PatternLine>) -> Self {
        Self { splits: lines.iter().flat_map(PatternLine::splits).collect(), lines }
    }

    /// Returns a pattern file for the directory at `path` that excludes what this list does by naming that path.
    pub(super) fn inside(&self, path: &[String]) -> Option<String> {
        if self.splits.is_empty() {
            return None;
        }
        let path = joined(path);
        let through = self.splits.iter().filter(|split| is_match(&split.directory, &path, true, split.case));
        let lines: Vec<_> = through.map(|split| &*split.rest).collect();
        lines.iter().any(|line| !line.starts_with('!')).then(|| lines.join("\n"))
    }

    /// Reads the text of the pattern file in the directory `place`.
    pub fn of_file(text: &str, place: &Path) -> Self {
        Self::new(Self::lines(text).map(|line| PatternLine::of_file(line, place)).collect())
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
        Self::new(patterns.iter().map(|text| PatternLine::new(text, &Self::without_top(text, top))).collect())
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
        self.lines.is_empty()
    }

    /// Returns whether a line spells out the name of the pattern file.
    pub(super) fn names_pattern_file(&self) -> bool {
        self.lines.iter().any(|line| line.text.contains(PATTERN_FILE))
    }

    /// Returns whether those lines for which `counts` holds exclude an entry or take it back in. `path` is relative to
    /// the list's directory.
    pub(super) fn verdict(&self, path: &[&str], is_directory: bool, counts: &dyn Fn(&str) -> bool) -> Option<bool> {
        if self.lines.is_empty() {
            return None;
        }
        let path = joined(path);
        let last = self.lines.iter().rev().find(|line| counts(&line.text) && line.matches(&path, is_directory))?;
        Some(!last.is_negated)
    }

    /// Drops the lines that match an entry.
    pub(super) fn drop_matching(&mut self, path: &[&str], is_directory: bool) {
        if !self.lines.is_empty() {
            let path = joined(path);
            self.lines.retain(|line| !line.matches(&path, is_directory));
        }
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.lines.iter().map(|line| line.text.clone()).collect()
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

/// Returns what a shell would make of braces with commas, if there are any. Returns `None` for too many.
fn alternatives(pattern: &str) -> Option<Vec<String>> {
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
            return None;
        }
    }
    Some(done)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_a_file_do_what_people_mean() {
        let place = std::env::temp_dir().join("Documents");
        let absolute = format!("{}/private", place.display());
        for (line, excluded, included) in [
            ("./private", "private", "a/private"),
            ("~/Documents/private/", "private", "a/private"),
            (&absolute, "private", "a/private"),
            ("~/Dokumente/private/*", "private/a", "a"),
            ("/mnt/old/Documents/tax/private", "tax/private", "private"),
            (r"C:\Users\ann\Documents\private", "private", "a/private"),
            ("/home/src", "home/src", "src"),
            ("/home/ann/Dokumente/private", "private", "a/private"),
            ("/target/Documents/private", "target/Documents/private", "private"),
            ("private   # mine", "a/private", "mine"),
            ("track #1", "track #1", "track"),
            ("tax [2025-01]/", "a/tax [2025-01]", "tax"),
            ("photos [private]", "photos [private]", "photos"),
            ("a # b", "a # b", "b"),
            ("(?d)(?i)private", "a/PRIVATE", "a"),
            ("(?d)private", "private", "PRIVATE"),
            ("p*\n!./private", "private", "a"),
        ] {
            let list = PatternList::of_file(line, &place);
            let verdict = |path: &str| list.verdict(&Vec::from_iter(path.split('/')), true, &|_| true);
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
            let list = PatternList::given(&[pattern.to_owned()], top);
            let is_excluded =
                |path: &str| list.verdict(&Vec::from_iter(path.split('/')), true, &|_| true) == Some(true);
            assert_eq!((is_excluded(excluded), is_excluded(included)), (true, false), "{pattern}");
        }
        assert!(check("[z-a]").expect_err("the range is invalid").contains("[z-a]"));
        assert!(alternatives(&"{a,b}".repeat(40)).is_none());
    }
}
