//! Parses and matches exclude patterns, following the rules of `.gitignore` (gitignore(5)).
//!
//! The last matching pattern wins, `!` re-includes, and a pattern file applies to its directory and everything below.
//! Patterns given as options override pattern files, and deeper files override shallower ones. Names and patterns are
//! compared in composed Unicode form. Where users commonly intend more than git's syntax expresses, a line has
//! additional [readings](PatternLine), and matches if any of them does. A line with one of the known [`slips`] also
//! matches what it was meant to, unless the caller rules that out.

mod case;
mod index;
pub(super) mod merge;
pub(super) mod slips;
pub(super) mod syncthing;
mod whole_paths;

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    fs::File,
    io::Read as _,
    path::Path,
    sync::OnceLock,
};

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

pub(super) use self::case::disk_ignores_case;
use self::{
    index::PatternIndex,
    whole_paths::{below_place, guesses_from_elsewhere},
};

/// Name of a directory's pattern file.
pub const PATTERN_FILE: &str = ".p2pignore";
/// Name of the private directory in which a two-way folder keeps its record. Walks never enter it.
pub const TWO_WAY_DIRECTORY: &str = ".p2p-sync";
/// Maximum size of a pattern file.
pub const MAX_PATTERN_BYTES: u64 = 1 << 20;
/// Maximum number of alternatives that the braces in one line may expand to. Beyond that, the braces are matched
/// literally.
const MAX_ALTERNATIVES: usize = 256;
/// Maximum number of `#include` lines of one pattern file whose files are read.
const MAX_INCLUDED: usize = 8;
/// Names of Synology's system folders. They are treated as patterns, although git would read them as comments.
const NO_COMMENTS: [&str; 2] = ["#recycle", "#snapshot"];

/// Returns whether `name` is a staged name, or would be the same as [`TWO_WAY_DIRECTORY`] on a file system that ignores
/// case or trailing dots and spaces.
pub fn is_two_way_directory(name: &str) -> bool {
    name.trim_end_matches(['.', ' ']).eq_ignore_ascii_case(TWO_WAY_DIRECTORY) || is_staged_name(name)
}

/// Returns whether `name` is a temporary name under which a two-way folder stages one of its private entries beside the
/// user's files.
pub fn is_staged_name(name: &str) -> bool {
    /// Digits of the slot number in a staged name. The number is a Unix time in microseconds, so names chosen by users
    /// do not match by accident.
    const SLOT_DIGITS: usize = 16;
    let slot = name.strip_prefix(TWO_WAY_DIRECTORY).and_then(|rest| rest.strip_prefix('-')?.get(..SLOT_DIGITS));
    slot.is_some_and(|slot| slot.bytes().all(|byte| byte.is_ascii_digit()))
}

#[derive(Clone, Debug)]
struct PatternLine {
    text: String,
    is_negated: bool,
    /// The interpretations of the line: the pattern as git reads it, and one for each alternative of `{a,b}`. On
    /// Windows, each is also read with backslashes as separators.
    readings: Vec<Pattern>,
    case: Case,
    /// Whether paths are converted to lower case before matching. Unlike `case`, this also covers non-ASCII letters.
    is_lower_case: bool,
    /// The excluding lines that this one was probably meant to be, if it is mistyped.
    corrections: Vec<PatternLine>,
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
            corrections: Vec::new(),
        }
    }

    /// Parses a line of the pattern file in the directory `place`. In addition to git's syntax, the line may have
    /// Syncthing's prefixes, start with the path of that directory, end in a comment, or contain literal brackets.
    fn of_file(text: &str, place: &Path) -> Self {
        let line = if is_comment(text) { Self::new(text, "") } else { Self::read(text, place, true) };
        line.corrected_to(&slips::corrections_of(text, place), place)
    }

    fn corrected_to(self, corrections: &[String], place: &Path) -> Self {
        Self { corrections: corrections.iter().map(|meant| Self::read(meant, place, true)).collect(), ..self }
    }

    /// Parses a configured pattern of the folder at `top`. Unlike a pattern file, it was written for this machine, so a
    /// path into another existing directory does not mean an entry of this folder.
    fn given(text: &str, top: &Path) -> Self {
        let pattern = PatternList::without_top(text, top);
        let is_elsewhere = Path::new(text).is_absolute() && Path::new(text).parent().is_some_and(Path::exists);
        let line = Self { text: text.to_owned(), ..Self::read(&pattern, top, !is_elsewhere) };
        line.corrected_to(&slips::corrections_of(&pattern, top), top)
    }

    fn read(text: &str, place: &Path, may_be_moved: bool) -> Self {
        let mut line = Self::new(text, text);
        // Negated lines get no extra interpretations, because a wrong guess could re-include private files.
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
        for guess in guesses_from_elsewhere(meant, place).filter(|_| may_be_moved).into_iter().flatten() {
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

    /// Splits the line's patterns at each slash between path components, and returns all the splits.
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
                // No split is needed after `**`, because the rest matches at any depth regardless of directory names.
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

fn is_comment(line: &str) -> bool {
    line.starts_with('#') && !NO_COMMENTS.contains(&line.trim_end_matches([' ', '/']))
}

fn is_match(pattern: &Pattern, path: &str, is_directory: bool, case: Case) -> bool {
    let name_at = path.rfind('/').map(|at| at + 1);
    let mode = wildmatch::Mode::NO_MATCH_SLASH_LITERAL;
    pattern.matches_repo_relative_path(path.into(), name_at, Some(is_directory), case, mode)
}

/// A pattern such as `private/tax`, split at a slash into a directory and the rest.
#[derive(Clone, Debug)]
struct PatternSplit {
    directory: Pattern,
    case: Case,
    /// The equivalent line for a pattern file inside a matching directory, such as `/tax`.
    rest: String,
}

/// How the lines of a [`PatternList`] apply to one entry.
#[derive(Clone, Copy)]
pub(super) struct LineRules<'a> {
    /// Returns whether the line with this text applies at all.
    pub(super) counts: &'a dyn Fn(&str) -> bool,
    /// Returns whether the mistyped line with this text applies as it was meant. It is called only if that would
    /// exclude the entry.
    pub(super) is_corrected: &'a dyn Fn(&str) -> bool,
    pub(super) ignores_case: bool,
}

impl LineRules<'_> {
    const ALL: Self = Self { counts: &|_| true, is_corrected: &|_| true, ignores_case: false };
}

/// The patterns of one file, or those given for a whole tree.
#[derive(Clone, Default, Debug)]
pub struct PatternList {
    lines: Vec<PatternLine>,
    line_index: PatternIndex,
    splits: Vec<PatternSplit>,
    split_index: PatternIndex,
    /// The same lines in lower case. They are parsed when the list is first used on a disk that ignores case.
    lower_case: OnceLock<Box<PatternList>>,
}

impl PatternList {
    fn new(lines: Vec<PatternLine>) -> Self {
        let mut list = Self::default();
        lines.into_iter().for_each(|line| list.push(line));
        list
    }

    fn push(&mut self, line: PatternLine) {
        for form in std::iter::once(&line).chain(&line.corrections) {
            let is_exact = form.case == Case::Sensitive && !form.is_lower_case;
            form.readings.iter().for_each(|reading| self.line_index.insert(reading, is_exact, self.lines.len()));
            for split in form.splits() {
                self.split_index.insert(&split.directory, is_exact, self.splits.len());
                self.splits.push(split);
            }
        }
        self.lines.push(line);
    }

    /// Returns the list and the text with which to match `path`.
    fn prepare(&self, path: &[impl AsRef<str>], ignores_case: bool) -> (&Self, String) {
        if !ignores_case {
            return (self, joined(path));
        }
        let in_lower_case = || Box::new(Self::new(self.lines.iter().map(PatternLine::in_lower_case).collect()));
        (self.lower_case.get_or_init(in_lower_case), case::lower_case(&joined(path)))
    }

    /// Rewrites the patterns that name paths through the directory `path` as the text of a pattern file inside that
    /// directory. Returns `None` if none of them excludes anything.
    pub(super) fn inside(&self, path: &[String], ignores_case: bool) -> Option<String> {
        if self.splits.is_empty() {
            return None;
        }
        let (list, path) = self.prepare(path, ignores_case);
        let candidates = list.split_index.candidates(&path).into_iter().map(|at| &list.splits[at]);
        let through = candidates.filter(|split| is_match(&split.directory, &path, true, split.case));
        let lines: Vec<_> = through.map(|split| &*split.rest).collect();
        lines.iter().any(|line| !line.starts_with('!')).then(|| lines.join("\n"))
    }

    /// Parses `text` as the pattern file of the directory `place`. Blocks.
    pub fn of_file(text: &str, place: &Path) -> Self {
        Self::with_included(text, place, &HashMap::new())
    }

    /// Like [`of_file`](Self::of_file), for a file that is in `directory` now. An `#include` line is only a comment,
    /// but was meant to apply the file that it names. Blocks.
    pub(super) fn of_file_in(text: &str, directory: &Dir, place: &Path) -> Self {
        let read = |file| Some((file, Self::read_file(directory, file).ok()?));
        Self::with_included(text, place, &Self::included_files(text).filter_map(read).collect())
    }

    /// Returns the files that the `#include` lines of `text` name.
    pub fn included_files(text: &str) -> impl Iterator<Item = &str> {
        text.lines().filter_map(slips::included_file).take(MAX_INCLUDED)
    }

    /// Like [`of_file`](Self::of_file), given the texts of the [`included`](Self::included_files) files. Blocks.
    pub fn with_included(text: &str, place: &Path, included: &HashMap<&str, String>) -> Self {
        let parse = |text: &str| {
            let line = PatternLine::of_file(text, place);
            let Some(included) = slips::included_file(text).and_then(|file| included.get(file)) else { return line };
            let excluding = Self::lines(included).filter(|line| !line.starts_with('!')).map(str::to_owned);
            line.corrected_to(&excluding.collect::<Vec<_>>(), place)
        };
        let is_used =
            |line: &PatternLine| !(line.text.is_empty() || is_comment(&line.text)) || !line.corrections.is_empty();
        Self::new(text.lines().map(parse).filter(is_used).collect())
    }

    /// Returns the lines of a pattern file that are neither empty nor comments. As in git, a lone CR ends no
    /// line, because it is part of macOS's name `Icon\r`.
    pub fn lines(text: &str) -> impl Iterator<Item = &str> {
        text.lines().filter(|line| !line.is_empty() && !is_comment(line))
    }

    /// Parses the configured patterns of the folder at `top`. A leading `#` does not start a comment, and a pattern may
    /// start with the folder's own path. Blocks.
    pub fn given(patterns: &[String], top: &Path) -> Self {
        Self::new(patterns.iter().map(|text| PatternLine::given(text, top)).collect())
    }

    /// Rewrites a configured pattern relative to the folder at `top`, so that it stays valid if the folder is moved.
    /// Blocks.
    pub fn without_top(given: &str, top: &Path) -> String {
        let (sign, pattern) = given.split_at(usize::from(given.starts_with('!')));
        match path_inside(&with_slashes(pattern), top) {
            Some(inside) => format!("{sign}/{inside}"),
            None => given.to_owned(),
        }
    }

    /// Validates the `given` patterns. Returns an error message for the first one that is invalid.
    pub fn check(given: &[String]) -> Result<(), String> {
        given.iter().try_for_each(|pattern| check(pattern))
    }

    /// Returns whether the list has no patterns.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns whether any line contains the literal name of the pattern file.
    pub(super) fn names_pattern_file(&self) -> bool {
        self.lines.iter().any(|line| line.text.contains(PATTERN_FILE))
    }

    /// Matches `path`, which is relative to the list's directory. Returns `Some(true)` if the entry is excluded,
    /// `Some(false)` if it is re-included, and `None` if no line matches.
    pub(super) fn verdict(&self, path: &[&str], is_directory: bool, rules: LineRules<'_>) -> Option<bool> {
        if self.lines.is_empty() {
            return None;
        }
        let (list, path) = self.prepare(path, rules.ignores_case);
        let candidates = list.line_index.candidates(&path).into_iter().map(|at| &list.lines[at]);
        candidates.rev().filter(|line| (rules.counts)(&line.text)).find_map(|line| {
            if line.matches(&path, is_directory) {
                return Some(!line.is_negated);
            }
            let was_meant = line.corrections.iter().any(|meant| meant.matches(&path, is_directory));
            (was_meant && (rules.is_corrected)(&line.text)).then_some(true)
        })
    }

    /// Returns `Some(true)` if the last line that matches `path` excludes it, and `Some(false)` if it re-includes it.
    pub fn excludes(&self, path: &[&str], is_directory: bool) -> Option<bool> {
        self.verdict(path, is_directory, LineRules::ALL)
    }

    /// Like [`excludes`](Self::excludes), as on a disk that ignores case.
    pub fn excludes_in_any_case(&self, path: &[&str], is_directory: bool) -> Option<bool> {
        self.verdict(path, is_directory, LineRules { ignores_case: true, ..LineRules::ALL })
    }

    /// Removes the numbers of the lines that match an entry, as written or as meant, from `unmatched`.
    pub(super) fn note_matches(
        &self,
        path: &[&str],
        is_directory: bool,
        ignores_case: bool,
        unmatched: &mut BTreeSet<usize>,
    ) {
        let (list, path) = self.prepare(path, ignores_case);
        for at in list.line_index.candidates(&path) {
            let mut forms = std::iter::once(&list.lines[at]).chain(&list.lines[at].corrections);
            if unmatched.contains(&at) && forms.any(|form| form.matches(&path, is_directory)) {
                unmatched.remove(&at);
            }
        }
    }

    pub(super) fn text(&self, number: usize) -> &str {
        &self.lines[number].text
    }

    /// Returns a warning for each line of `text` that probably does not do what its author intended in the directory
    /// `place`. Each warning starts with the line number. Blocks.
    pub fn warnings(text: &str, place: &Path) -> Vec<String> {
        slips::find_slips(text, place)
    }

    /// Returns the text of a directory's pattern file. Blocks.
    pub fn read_text(directory: &Dir) -> Result<String, String> {
        Self::read_file(directory, PATTERN_FILE)
    }

    fn read_file(directory: &Dir, name: &str) -> Result<String, String> {
        let mut bytes = Vec::new();
        let read = |file: File| file.take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes);
        directory.follow_to_file(name).and_then(read).map_err(|why| reason(&why))?;
        Self::decode(&bytes)
    }

    /// Returns the text of a pattern file with these bytes, or why it cannot be used.
    pub fn decode(bytes: &[u8]) -> Result<String, String> {
        if bytes.len() as u64 > MAX_PATTERN_BYTES {
            return Err("it is over 1 MiB long".into());
        }
        if bytes.starts_with(&[0xff, 0xfe]) && bytes.ends_with(b"\n") {
            return Err("it is UTF-16 text to which UTF-8 was appended; save all of it as UTF-8".into());
        }
        let text = plain_text::decode(bytes).ok_or("it is not UTF-8 or UTF-16 text; save it as UTF-8")?;
        if text.contains('\0') {
            return Err("it contains NUL, as when UTF-16 is appended to UTF-8; save all of it as UTF-8".into());
        }
        Ok(text)
    }
}

/// Converts Windows path separators to slashes. Windows users type `build\out`, which git would read as an escape.
fn with_slashes(pattern: &str) -> String {
    pattern.replace(std::path::MAIN_SEPARATOR, "/")
}

fn joined(path: &[impl AsRef<str>]) -> String {
    path.iter().map(|name| composed(name.as_ref())).collect::<Vec<_>>().join("/")
}

/// Strips trailing spaces from a line, unless they are escaped with a backslash.
fn trim_blanks(line: &str) -> &str {
    let trimmed = line.trim_end_matches(' ');
    let is_escaped = trimmed.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
    &line[..line.len().min(trimmed.len() + usize::from(is_escaped))]
}

/// Expands `{a,b}` braces as a shell would. Returns an empty list if there are none, and `None` if there are more than
/// `MAX_ALTERNATIVES` results.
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

/// Strips a leading `./`, the path of the folder `top`, or a suffix of that path from a pattern, and returns the rest.
/// If the folder has an entry named like the pattern's first component, the pattern is taken to mean that entry
/// instead.
fn path_inside<'a>(pattern: &'a str, top: &Path) -> Option<&'a str> {
    let mut relative = pattern;
    while let Some(rest) = relative.strip_prefix("./").or_else(|| relative.strip_prefix("../")) {
        relative = rest;
    }
    let has_entry = |name: &str| platform::link_status(&top.join(name)).is_ok();
    let canonical = relative.contains('/').then(|| top.canonicalize().ok()).flatten();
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

/// Returns an error message if a configured pattern contains a reversed character range.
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
            let verdict = |path: &str| list.excludes(&Vec::from_iter(path.split('/')), true);
            assert_eq!((verdict(excluded), verdict(included)), (Some(true), None), "{line}");
        }
    }

    #[test]
    fn many_double_stars_do_not_take_exponential_time() {
        let list = PatternList::of_file(&("**/".repeat(40) + "b"), Path::new("/"));
        assert_eq!(list.excludes(&["a"; 40], true), None);
        assert_eq!(list.excludes(&["a", "a", "b"], true), Some(true));
    }

    #[test]
    fn a_pattern_file_in_mixed_encodings_is_refused_with_the_cause() {
        let wide = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(PatternList::decode(&wide("\u{feff}Zürich\r\n")).as_deref(), Ok("Zürich\r\n"));
        for (bytes, cause) in [
            ([b"*.tmp\n", &wide("taxes\r\n")[..]].concat(), "NUL"),
            (wide("taxes\r\n"), "NUL"),
            ([&wide("\u{feff}*.tmp\r\n")[..], b"taxes\n"].concat(), "appended"),
            (b"Z\xfcrich\n".to_vec(), "not UTF-8"),
        ] {
            assert!(PatternList::decode(&bytes).is_err_and(|why| why.contains(cause)), "{bytes:?}");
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
            (&top, "private # mine", "a/private", "mine"),
            (&top, "$HOME/Documents/private", "private", "a/private"),
            (&top, "Icon[\r]", "Icon\r", "Icon"),
            (&top, "{A1B2}", "{A1B2}", "A1B2"),
            (&top, "*.{jpg,{png,gif}}", "a.gif", "a.txt"),
            (&top, "{a,b}", "{a,b}", "a,b"),
            (&top, "a\\{b,c}", "a{b,c}", "ab"),
        ] {
            let list = PatternList::given(&[pattern.to_owned()], top);
            let is_excluded = |path: &str| list.excludes(&Vec::from_iter(path.split('/')), true) == Some(true);
            assert_eq!((is_excluded(excluded), is_excluded(included)), (true, false), "{pattern}");
        }
        assert!(check("[z-a]").expect_err("the range is invalid").contains("[z-a]"));
        assert!(alternatives(&"{a,b}".repeat(40)).is_none());
    }
}
