//! Recognises lines of a pattern file that probably do not do what their author intended, and works out what they were
//! meant to exclude.

use std::path::Path;

use p2p_node_platform as platform;

use super::{
    MAX_ALTERNATIVES, PatternLine, PatternList, alternatives, below_place, check, guesses_from_elsewhere, trim_blanks,
};

/// Maximum number of characters of a line that a warning quotes.
const MAX_SHOWN: usize = 120;
/// Maximum number of warnings per file. More would only bury the first ones.
const MAX_SLIPS: usize = 20;
/// Maximum number of lines above a `!` pattern that are searched for one that defeats it.
const MAX_SEARCHED: usize = 100;
/// Maximum number of slips in one line that are corrected in turn, such as the quotes and then a backslash.
const MAX_CORRECTIONS: usize = 4;

/// A mistake in one line.
struct Slip {
    advice: String,
    /// The lines that its author probably meant. Empty if they are unknown.
    meant: Vec<String>,
}

impl Slip {
    fn new(advice: impl Into<String>, meant: impl IntoIterator<Item: Into<String>>) -> Self {
        Self { advice: advice.into(), meant: meant.into_iter().map(Into::into).collect() }
    }

    fn of_advice(advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), meant: Vec::new() }
    }

    /// Returns a slip whose advice is to write the line `meant` instead.
    fn rewrite(why: &str, meant: String) -> Self {
        Self::new(format!("{why}; write `{meant}`"), [meant])
    }
}

/// Returns a warning for each suspicious line of the pattern file in the directory `place`. Each warning starts with
/// the line number. Blocks.
pub(in crate::scanner) fn find_slips(text: &str, place: &Path) -> Vec<String> {
    let mut slips = Vec::new();
    let lines: Vec<_> = text.lines().collect();
    for (index, line) in lines.iter().enumerate() {
        let advice = slip_in(line, place).map(|slip| slip.advice).or_else(|| futile_negation(line, &lines[..index]));
        let Some(advice) = advice else { continue };
        if names_entry(line, place) {
            continue;
        }
        let shown: String = line.replace('\r', "\\r").chars().take(MAX_SHOWN).collect();
        slips.push(format!("line {}, `{shown}`: {advice}", index + 1));
        if slips.len() == MAX_SLIPS {
            break;
        }
    }
    slips
}

/// Returns the excluding patterns that the author of a mistyped `line` probably meant. A `!` line is never corrected,
/// because a wrong guess would include private files. Blocks.
pub(super) fn corrections_of(line: &str, place: &Path) -> Vec<String> {
    let Some(slip) = slip_in(line, place) else { return Vec::new() };
    if names_entry(line, place) {
        return Vec::new();
    }
    let mut corrections = Vec::new();
    let mut latest = slip.meant;
    for _ in 0..MAX_CORRECTIONS {
        let next = latest.iter().filter_map(|line| slip_in(line, place)).flat_map(|slip| slip.meant).collect();
        corrections.append(&mut latest);
        latest = next;
    }
    corrections.retain(|line| !line.starts_with('!') && PatternList::lines(line).next().is_some());
    corrections
}

/// Returns the file that `line` names, if it is Syncthing's `#include`.
pub(super) fn included_file(line: &str) -> Option<&str> {
    line.trim_matches(is_invisible).strip_prefix("#include ").map(str::trim).filter(|file| !file.contains(' '))
}

/// Returns whether an entry has exactly the unusual name in `line`, which is then no slip. Blocks.
fn names_entry(line: &str, place: &Path) -> bool {
    platform::link_status(&place.join(line.trim_start_matches(['!', '/']))).is_ok() && !line.contains("..")
}

fn is_invisible(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn slip_in(line: &str, place: &Path) -> Option<Slip> {
    // `Icon[\r]` and `Icon\r` name the file in which macOS keeps a folder's icon.
    if line.contains('\r') {
        let is_icon = line.replace(['[', ']', '\r'], "").ends_with("Icon");
        let advice = "a carriage return alone does not end a line; save the file with line feeds";
        return (!is_icon).then(|| Slip::new(advice, line.split('\r')));
    }
    if let Some(file) = included_file(line) {
        return Some(Slip::of_advice(format!("it is a comment here; copy the lines of {file} into this file")));
    }
    let bare = line.trim_matches(is_invisible);
    if bare.starts_with("#*") && bare.ends_with('#') {
        return Some(Slip::rewrite("it is a comment", format!("\\{bare}")));
    }
    if bare.is_empty() || bare.starts_with('#') || bare.starts_with("//") {
        return None;
    }
    let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
    let write = |why: &str, meant: &str| Some(Slip::rewrite(why, format!("{sign}{meant}")));
    let trimmed = pattern.trim_matches(is_invisible);
    if pattern.starts_with(is_invisible) {
        return write("the leading whitespace counts as part of the name", trimmed);
    }
    if trim_blanks(pattern).ends_with(|last| last != ' ' && is_invisible(last)) {
        return write("the trailing tab or invisible character counts as part of the name", trimmed);
    }
    // A trailing ` # comment` is stripped only from excluding lines, not from `!` lines.
    let pattern = trim_blanks(pattern.split_once(" # ").filter(|_| sign.is_empty()).map_or(pattern, |(own, _)| own));
    if let Some(meant) = before_comment(pattern) {
        return write("the comment counts as part of the name, and needs a line of its own", meant);
    }
    for (open, close) in [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('„', '“'), ('‘', '’')] {
        if let Some((inside, rest)) = pattern.strip_prefix(open).and_then(|rest| rest.rsplit_once(close)) {
            return write("the quotes count as part of the name", &[inside, rest].concat());
        }
    }
    if let Some(slip) = foreign_syntax(sign, pattern) {
        return Some(slip);
    }
    if is_outside(sign, pattern, place) {
        let advice = "that is not this folder's path; write the path relative to this file's folder, starting with `/`";
        return Some(Slip::new(advice, without_parents(pattern, place).map(|inside| format!("{sign}/{inside}"))));
    }
    if has_separating_backslash(pattern) {
        return write("a backslash separates folders only on Windows", &pattern.replace('\\', "/"));
    }
    if pattern.contains("//") || pattern.contains("/./") {
        return write("a path never contains `//` or `/./`", &pattern.replace("//", "/").replace("/./", "/"));
    }
    let with_star_for = |open: char, close: char| {
        let (before, rest) = pattern.split_once(open)?;
        Some(format!("{sign}{before}*{}", rest.rsplit_once(close)?.1))
    };
    if alternatives(pattern).is_none() {
        let advice = format!("its braces expand to over {MAX_ALTERNATIVES} names; split it into several lines");
        return Some(Slip::new(advice, with_star_for('{', '}')));
    }
    let advice = "a range in it ends before it starts; write it as in `[a-z]`";
    check(pattern).is_err().then(|| Slip::new(advice, with_star_for('[', ']')))
}

/// Returns the rest of a `pattern` that starts with `../`, without the name of the directory `place` if that follows.
fn without_parents(pattern: &str, place: &Path) -> Option<String> {
    let pattern = pattern.replace('\\', "/");
    let rest = pattern.strip_prefix("../")?.trim_start_matches("../");
    let inside = rest.split_once('/').filter(|(first, inside)| place.ends_with(first) && !inside.is_empty());
    Some(inside.map_or(rest, |(_, inside)| inside).to_owned())
}

/// Returns the part of `pattern` before a trailing comment, if it has one. `#` followed by a digit, as in `track #1`,
/// is not a comment.
fn before_comment(pattern: &str) -> Option<&str> {
    let starts_comment = |rest: &str| {
        let is_hash =
            rest.strip_prefix('#').is_some_and(|text| !text.starts_with(|first: char| first.is_ascii_digit()));
        is_hash || rest.starts_with("//")
    };
    let (at, _) = pattern.match_indices([' ', '\t']).find(|(at, _)| starts_comment(&pattern[at + 1..]))?;
    Some(pattern[..at].trim_end())
}

/// Recognises another program's syntax, such as rsync rules or regular expressions.
fn foreign_syntax(sign: &str, pattern: &str) -> Option<Slip> {
    if let Some(rest) = pattern.strip_prefix("- ") {
        return Some(Slip::rewrite("that is rsync syntax", format!("{sign}{rest}")));
    }
    if let Some(rest) = pattern.strip_prefix("+ ") {
        let advice = format!("that is rsync syntax; write `!{rest}`, below the line that it overrides");
        return Some(Slip::of_advice(advice));
    }
    let plain = pattern.replace("(?i)", "").replace("(?d)", "");
    if plain != pattern && (!sign.is_empty() || plain.starts_with('!')) {
        return Some(Slip::rewrite("`!` takes no prefix", format!("!{}", plain.trim_start_matches('!'))));
    }
    if let Some((_, rest)) = plain.strip_prefix("(?").and_then(|rest| rest.split_once(')')) {
        return Some(Slip::rewrite("the only prefixes are `(?i)` and `(?d)`", format!("{sign}(?i){rest}")));
    }
    if pattern.starts_with('^') || pattern.contains(r"\.") && (pattern.ends_with('$') || pattern.contains(".*")) {
        let meant = pattern.trim_start_matches('^').trim_end_matches('$').replace(".*", "*").replace(r"\.", ".");
        return Some(Slip::rewrite("it is not read as a regular expression", format!("{sign}{meant}")));
    }
    let parts = pattern.split([',', ';', '|', ' ']).filter(|part| !part.is_empty());
    let is_pattern = |part: &str| part.starts_with("*.") || part.ends_with('/');
    if !pattern.contains('{') && parts.clone().count() > 1 && parts.clone().all(is_pattern) {
        let advice = "it is read as one pattern; write each pattern on a line of its own";
        return Some(Slip::new(advice, parts.map(|part| format!("{sign}{part}"))));
    }
    None
}

/// Returns whether a pattern starts with a file system path that will not match as its author intended. Such a path is
/// `../` or an absolute path other than `place`, the directory that contains the pattern file. If the pattern has a
/// `sign` (it is negated), a leading `./` or the path of `place` counts too.
fn is_outside(sign: &str, pattern: &str, place: &Path) -> bool {
    let pattern = pattern.replace('\\', "/");
    if below_place(&pattern, place).is_some() {
        return !sign.is_empty();
    }
    pattern.starts_with("../") || guesses_from_elsewhere(&pattern, place).is_some()
}

/// Returns whether the pattern uses a backslash as a path separator: at its end, or before a character that needs no
/// escaping.
fn has_separating_backslash(pattern: &str) -> bool {
    let mut characters = pattern.chars();
    let mut before = None;
    while let Some(character) = characters.next() {
        if character == '\\' {
            let is_separator = match characters.next() {
                // `build\*.o` almost certainly means all `.o` files in `build`, rather than a name with a literal star.
                Some('*') => before.is_some_and(char::is_alphanumeric),
                Some(next) => next.is_alphanumeric() || matches!(next, '.' | '_'),
                None => true,
            };
            if is_separator {
                return true;
            }
        }
        before = Some(character);
    }
    false
}

/// Returns advice if `line` is a `!` pattern that has no effect, because the `earlier` lines exclude its whole parent
/// directory.
fn futile_negation(line: &str, earlier: &[&str]) -> Option<String> {
    let path = line.strip_prefix('!')?.trim_matches(['/', ' ']);
    let (directory, _) = path.split_once('/').filter(|(first, _)| !first.contains(['*', '?', '[', '{', '\\']))?;
    let patterns = earlier.iter().rev().take(MAX_SEARCHED).flat_map(|line| PatternList::lines(line));
    let last = patterns.map(|text| PatternLine::new(text, text)).find(|line| line.matches(directory, true))?;
    (!last.is_negated).then(|| {
        format!(
            "nothing can be included again from a folder that `{}` excludes; write `!/{directory}/` and \
             `/{directory}/*` above it",
            last.text
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_named_with_what_to_write() {
        let place = std::env::temp_dir().join("no such folder");
        for (line, advice) in [
            ("  private/", "`private/`"),
            ("private\t", "`private`"),
            ("private\u{a0}", "`private`"),
            ("! keep", "`!keep`"),
            ("\"tax papers\"/", "`tax papers/`"),
            (r"work\private", "`work/private`"),
            (r"work\*.key", "`work/*.key`"),
            ("private/ #mine", "`private/`"),
            ("private // mine", "`private`"),
            ("!keep # mine", "`!keep`"),
            ("#include more", "lines of more"),
            ("#*#", r"`\#*#`"),
            ("(?i)!keep", "`!keep`"),
            ("(?di)junk", "`(?i)junk`"),
            (r"^.*\.key$", "`*.key`"),
            ("*.key, *.pem", "line of its own"),
            ("- private", "`private`"),
            (r"C:\Users\ann\private", "relative to this file's folder"),
            ("~/elsewhere/private", "relative to this file's folder"),
            ("../private", "relative to this file's folder"),
            ("!build/keep", "`/build/*`"),
        ] {
            let slips = find_slips(&format!("build/\r\n\r\n{line}\r\n"), &place);
            let is_named = |slip: &String| slip.starts_with(&format!("line 3, `{line}`")) && slip.contains(advice);
            assert!(slips.len() == 1 && is_named(&slips[0]), "{line}: {slips:?}");
        }
    }

    #[test]
    fn a_mistyped_line_excludes_what_it_was_meant_to() {
        let place = std::env::temp_dir().join("Documents");
        let many = format!("*.{}", "{a,b}".repeat(9));
        for (text, excluded, included) in [
            ("  private/", "a/private", "a"),
            ("private\u{a0}", "private", "a"),
            ("\"tax papers\"/", "tax papers", "tax"),
            (r#" "work\private""#, "work/private", "private"),
            ("private // mine", "private", "mine"),
            ("#*#", "#notes#", "notes"),
            ("# mine\rprivate\r!keep", "private", "# mine"),
            ("(?di)junk", "JUNK", "a"),
            (r"^.*\.key$", "a.key", "a"),
            ("*.key, *.pem", "a.pem", "a"),
            ("- private", "private", "a"),
            ("../private", "private", "a/private"),
            ("../Documents/private", "private", "Documents"),
            ("scan[9-0].tif", "scan4.tif", "scan"),
            (&many, "x.aaaaaaaaa", "x"),
            ("keep\nother\n! keep", "keep", "a"),
            ("keep\n+ keep", "keep", "a"),
        ] {
            let list = PatternList::of_file(text, &place);
            let verdict = |path: &str| list.excludes(&Vec::from_iter(path.split('/')), true);
            assert_eq!(verdict(excluded), Some(true), "{text}");
            assert_eq!(verdict(included), None, "{text}");
        }
    }

    #[test]
    fn usual_lines_get_no_warning() {
        let text = "# include all\n  # note\n// note\n\t\n*.o  \na\\ \n\\#a\n\\!a\n\\*\ntrack #1\n\
                    b # it's mine, \"b\\c\"\n\
                    tax papers/\n*.{jpg,png}\n(?d)(?i)x\n./y\n#recycle\nd/*\n!d/keep\n~$*\n$RECYCLE.BIN\n.*\ntax \\[1]";
        assert_eq!(find_slips(text, &std::env::temp_dir().join("no such folder")), Vec::<String>::new());
    }
}
