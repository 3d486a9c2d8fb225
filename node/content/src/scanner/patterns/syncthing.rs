//! Parses Syncthing's `.stignore` into a [`PatternList`].
//!
//! In Syncthing the first matching line wins, so the lines are reversed. Each line also matches everything below the
//! paths that it matches, and only a leading `/` anchors it to the folder's root.

use std::{
    collections::{BTreeSet, HashSet},
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use p2p_node_util::io_reason::reason;

use super::{MAX_PATTERN_BYTES, PatternLine, PatternList};
use crate::scanner::search::{SearchStep, search};

/// Name of Syncthing's pattern file, which applies only in the root of a folder.
pub const SYNCTHING_FILE: &str = ".stignore";
/// Patterns for Syncthing's own files, which it never syncs. They may contain the content of ignored files.
const OWN_FILES: &str = "/.stversions\n.syncthing.*.tmp\n~syncthing~*.tmp";
/// Whether Syncthing ignores case on this operating system, even for lines without `(?i)`.
const FOLDS_CASE: bool = cfg!(any(windows, target_os = "macos"));

/// Returns the patterns of the `.stignore` in `top`, with each `#include` replaced by the patterns of the included
/// file. Blocks.
pub(in crate::scanner) fn read_text(top: &Path) -> Result<String, String> {
    let mut text = String::new();
    append(top, Path::new(SYNCTHING_FILE), &mut HashSet::new(), &mut text)?;
    Ok(text)
}

fn append(top: &Path, file: &Path, included: &mut HashSet<PathBuf>, text: &mut String) -> Result<(), String> {
    let failed = |why: String| format!("{}: {why}", file.display());
    let path = top.join(file).canonicalize().map_err(|why| failed(reason(&why)))?;
    // Reading a pipe would block forever.
    if !fs::metadata(&path).is_ok_and(|status| status.is_file()) {
        return Err(failed("it is not a file".to_owned()));
    }
    if !included.insert(path.clone()) {
        return Ok(());
    }
    let mut bytes = Vec::new();
    let read = File::open(&path).and_then(|opened| opened.take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes));
    read.map_err(|why| failed(reason(&why)))?;
    for line in PatternList::decode(&bytes).map_err(failed)?.split(['\r', '\n']).map(str::trim) {
        if let Some(other) = line.strip_prefix("#include") {
            let beside = file.with_file_name(other.trim().trim_start_matches('/'));
            append(top, &beside, included, text)?;
        } else if !line.is_empty() && !line.starts_with("//") {
            text.extend([line, "\n"]);
        }
        if text.len() as u64 > MAX_PATTERN_BYTES {
            return Err(failed("with its included files, it is over 1 MiB long".to_owned()));
        }
    }
    Ok(())
}

impl PatternLine {
    fn of_syncthing(text: &str) -> Self {
        let mut pattern = text;
        let mut sign = "";
        let mut folds_case = FOLDS_CASE;
        loop {
            if let Some(rest) = pattern.strip_prefix('!').filter(|_| sign.is_empty()) {
                sign = "!";
                pattern = rest;
            } else if let Some((prefix @ ("(?i)" | "(?d)"), rest)) = pattern.split_at_checked(4) {
                folds_case |= prefix == "(?i)";
                pattern = rest;
            } else {
                break;
            }
        }
        let pattern = if folds_case { pattern.to_lowercase() } else { pattern.to_owned() };
        let start = if pattern.starts_with('/') { "" } else { "**/" };
        let parts: Vec<_> = pattern.split('/').map(across_slashes).collect();
        let pattern = format!("{sign}{start}{}", parts.join("/"));
        let mut line = Self::new(text, &pattern);
        line.readings.extend(Self::new(text, &format!("{}/**", pattern.trim_end_matches('/'))).readings);
        line.is_lower_case = folds_case;
        line
    }
}

/// Rewrites a `**` inside a path component so that it matches across slashes. git would treat it as a single `*`.
fn across_slashes(part: &str) -> String {
    if part == "**" { part.to_owned() } else { part.replace("**", "{*,*/**/*}") }
}

impl PatternList {
    /// Parses the result of [`read_text`] for the folder at `top`. Blocks.
    pub(in crate::scanner) fn of_syncthing(text: &str, top: &Path) -> Self {
        let own_files = if text.is_empty() { "" } else { OWN_FILES };
        let mut list = Self::new(own_files.lines().chain(text.lines()).rev().map(PatternLine::of_syncthing).collect());
        // In Syncthing, `!` can re-include a file inside an ignored directory. A scan does not enter excluded
        // directories, so those directories must be re-included too.
        if list.lines.iter().skip_while(|line| line.is_negated).any(|line| line.is_negated) {
            let holders = list.holders_of_included(top);
            holders.iter().for_each(|path| list.push(PatternLine::new("", &format!("!/{}/", escaped(path)))));
        }
        list
    }

    /// Returns the excluded directories that contain a re-included entry.
    fn holders_of_included(&self, top: &Path) -> BTreeSet<String> {
        let verdict = |path: &[String], is_directory| {
            self.excludes(&Vec::from_iter(path.iter().map(String::as_str)), is_directory)
        };
        let mut holders = BTreeSet::new();
        search(top, &[], |path, is_directory| {
            if verdict(path, is_directory) == Some(false) {
                let above = (1..path.len()).map(|end| &path[..end]);
                holders.extend(above.filter(|above| verdict(above, true) == Some(true)).map(|above| above.join("/")));
            }
            SearchStep::Enter
        });
        holders
    }
}

/// Returns the pattern that matches just this path.
fn escaped(path: &str) -> String {
    let escape = |character: char| match character {
        '*' | '?' | '[' | '{' | '}' => format!("[{character}]"),
        '\\' => r"\\".to_owned(),
        _ => character.to_string(),
    };
    path.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_mean_what_they_mean_to_syncthing() {
        let top = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().expect("a folder")).and_then(|()| fs::write(path, text)).expect("written");
        };
        write(SYNCTHING_FILE, "// mine\n!keep.log\n  *.log \r\n#include lists/more\n!late\nold*");
        write("lists/more", "(?d)(?i)Ärzte\n/top\nwork/notes\ncache/\nfi**lm\nlate\n#include ../.stignore");
        write("old1/sub/keep.log", "");
        write("old2/other", "");
        let list = PatternList::of_syncthing(&read_text(top.path()).expect("it is read"), top.path());
        let is_out = |path: &str| {
            let names: Vec<_> = path.split('/').collect();
            (1..=names.len()).any(|end| list.excludes(&names[..end], end < names.len()) == Some(true))
        };
        for path in ["a/b.log", "a/äRZTE/x", "top", "a/work/notes", "cache/x", "film", "fi/x/lm", "late", "old1/x"] {
            assert!(is_out(path), "{path}");
        }
        for path in ["keep.log", "a/top", "notes", "cache", "mine", "old1/sub/keep.log"] {
            assert!(!is_out(path), "{path}");
        }
        assert_eq!(list.excludes(&["old2"], true), Some(true));

        write("lists/more", "#include lost");
        assert!(read_text(top.path()).expect_err("a file is missing").contains("lost"));
    }
}
