//! Warns about lines of a pattern file that probably do not do what their author intended. The warnings do not affect
//! what the lines match.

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

/// Returns a warning for each suspicious line of the pattern file in the directory `place`. Each warning starts with
/// the line number. Blocks.
pub(in crate::scanner) fn find_slips(text: &str, place: &Path) -> Vec<String> {
    let mut slips = Vec::new();
    let lines: Vec<_> = text.lines().collect();
    for (index, line) in lines.iter().enumerate() {
        let Some(advice) = advice_on(line, place).or_else(|| futile_negation(line, &lines[..index])) else { continue };
        // Do not warn if a file with exactly this unusual name exists.
        if platform::link_status(&place.join(line.trim_start_matches(['!', '/']))).is_ok() && !line.contains("..") {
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

fn is_invisible(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn advice_on(line: &str, place: &Path) -> Option<String> {
    // `Icon[\r]` and `Icon\r` name the file in which macOS keeps a folder's icon.
    if line.contains('\r') {
        let is_icon = line.replace(['[', ']', '\r'], "").ends_with("Icon");
        return (!is_icon).then(|| "a carriage return alone does not end a line; save the file with line feeds".into());
    }
    let bare = line.trim_matches(is_invisible);
    if let Some(file) = bare.strip_prefix("#include ").map(str::trim).filter(|file| !file.contains(' ')) {
        return Some(format!("it is a comment here; copy the lines of {file} into this file"));
    }
    if bare.starts_with("#*") && bare.ends_with('#') {
        return Some(format!("it is a comment; write `\\{bare}`"));
    }
    if bare.is_empty() || bare.starts_with('#') || bare.starts_with("//") {
        return None;
    }
    let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
    let write = |why: &str, meant: &str| Some(format!("{why}; write `{sign}{meant}`"));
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
    if let Some(advice) = foreign_syntax(sign, pattern) {
        return Some(advice);
    }
    if is_outside(sign, pattern, place) {
        return Some(
            "that is not this folder's path; write the path relative to this file's folder, starting with `/`"
                .to_owned(),
        );
    }
    if has_separating_backslash(pattern) {
        return write("a backslash separates folders only on Windows", &pattern.replace('\\', "/"));
    }
    if pattern.contains("//") || pattern.contains("/./") {
        return write("a path never contains `//` or `/./`", &pattern.replace("//", "/").replace("/./", "/"));
    }
    if alternatives(pattern).is_none() {
        return Some(format!("its braces expand to over {MAX_ALTERNATIVES} names; split it into several lines"));
    }
    check(pattern).err().map(|_| "a range in it ends before it starts; write it as in `[a-z]`".to_owned())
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

/// Returns advice if the pattern uses another program's syntax, such as rsync rules or regular expressions.
fn foreign_syntax(sign: &str, pattern: &str) -> Option<String> {
    if let Some(rest) = pattern.strip_prefix("- ") {
        return Some(format!("that is rsync syntax; write `{rest}`"));
    }
    if let Some(rest) = pattern.strip_prefix("+ ") {
        return Some(format!("that is rsync syntax; write `!{rest}`, below the line that it overrides"));
    }
    let plain = pattern.replace("(?i)", "").replace("(?d)", "");
    if plain != pattern && (!sign.is_empty() || plain.starts_with('!')) {
        return Some(format!("`!` takes no prefix; write `!{}`", plain.trim_start_matches('!')));
    }
    if let Some((_, rest)) = plain.strip_prefix("(?").and_then(|rest| rest.split_once(')')) {
        return Some(format!("the only prefixes are `(?i)` and `(?d)`; write `(?i){rest}`"));
    }
    if pattern.starts_with('^') || pattern.contains(r"\.") && (pattern.ends_with('$') || pattern.contains(".*")) {
        let meant = pattern.trim_start_matches('^').trim_end_matches('$').replace(".*", "*").replace(r"\.", ".");
        return Some(format!("it is not read as a regular expression; write `{sign}{meant}`"));
    }
    let mut parts = pattern.split([',', ';', '|', ' ']).filter(|part| !part.is_empty());
    let is_pattern = |part: &str| part.starts_with("*.") || part.ends_with('/');
    if !pattern.contains('{') && parts.clone().count() > 1 && parts.all(is_pattern) {
        return Some("it is read as one pattern; write each pattern on a line of its own".to_owned());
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
    fn usual_lines_get_no_warning() {
        let text = "# include all\n  # note\n// note\n\t\n*.o  \na\\ \n\\#a\n\\!a\n\\*\ntrack #1\n\
                    b # it's mine, \"b\\c\"\n\
                    tax papers/\n*.{jpg,png}\n(?d)(?i)x\n./y\n#recycle\nd/*\n!d/keep\n~$*\n$RECYCLE.BIN\n.*\ntax \\[1]";
        assert_eq!(find_slips(text, &std::env::temp_dir().join("no such folder")), Vec::<String>::new());
    }
}
