//! Exclude patterns with the rules of `.gitignore` (gitignore(5)).
//!
//! The last matching pattern wins, `!` re-includes, and a pattern file applies to its directory and everything below.
//! Command-line patterns override files, and deeper files override shallower ones. Names and patterns are compared in
//! composed Unicode form.

use std::{fs, path::Path};

use ignore::{
    Match,
    gitignore::{Gitignore, GitignoreBuilder},
};
use p2p_node_util::plain_text::composed;

/// Name of a directory's pattern file.
pub const PATTERN_FILE: &str = ".p2pignore";

/// The patterns that apply to the current directory.
#[derive(Debug)]
pub(super) struct ExcludePatterns {
    global: Option<Gitignore>,
    /// Directory depth and patterns of each active pattern file, outermost first.
    from_files: Vec<(usize, Gitignore)>,
}

impl ExcludePatterns {
    /// Compiles patterns that apply to the whole tree.
    ///
    /// # Errors
    /// A pattern is invalid.
    pub(super) fn new(global: &[String]) -> Result<Self, String> {
        let global = if global.is_empty() { None } else { Some(compile(global.iter().map(String::as_str))?) };
        Ok(Self { global, from_files: Vec::new() })
    }

    /// Adds the pattern file of the directory at `depth`.
    ///
    /// # Errors
    /// A pattern is invalid.
    pub(super) fn enter(&mut self, depth: usize, text: &str) -> Result<(), String> {
        self.from_files.push((depth, compile(text.lines())?));
        Ok(())
    }

    /// Removes the patterns of the directory at `depth`.
    pub(super) fn leave(&mut self, depth: usize) {
        self.from_files.pop_if(|(of, _)| *of == depth);
    }

    /// Returns whether the entry at `path`, relative to the root of the tree, is excluded.
    pub(super) fn is_excluded(&self, path: &[&str], is_directory: bool) -> bool {
        if self.global.is_none() && self.from_files.is_empty() {
            return false;
        }
        let path: Vec<_> = path.iter().map(|name| composed(name)).collect();
        let verdict = |patterns: &Gitignore, depth: usize| match patterns
            .matched(path[depth.min(path.len())..].join("/"), is_directory)
        {
            Match::None => None,
            Match::Ignore(_) => Some(true),
            Match::Whitelist(_) => Some(false),
        };
        let global = self.global.as_ref().and_then(|patterns| verdict(patterns, 0));
        let from_files = || self.from_files.iter().rev().find_map(|(depth, patterns)| verdict(patterns, *depth));
        global.or_else(from_files).unwrap_or(false)
    }
}

/// Returns whether a walk of the folder at `root` would not find `path`: a pattern excludes it or a directory above it,
/// or it is not on the disk. Blocks.
pub fn is_left_out(root: &Path, exclude: &[String], path: &[String]) -> bool {
    let Ok(mut patterns) = ExcludePatterns::new(exclude) else { return false };
    let (mut at, path) = (root.to_owned(), Vec::from_iter(path.iter().map(String::as_str)));
    for (depth, name) in path.iter().enumerate() {
        let Ok(directory) = fs::File::open(&at) else { return false };
        if let Ok(text) = super::file_system::read_patterns(&directory.into()) {
            let _invalid = patterns.enter(depth, &text);
        }
        at.push(name);
        match fs::symlink_metadata(&at) {
            Ok(found) if patterns.is_excluded(&path[..=depth], found.is_dir()) => return true,
            Ok(found) if found.is_dir() => {}
            Ok(_) => return depth + 1 < path.len(),
            Err(why) => return why.kind() == std::io::ErrorKind::NotFound,
        }
    }
    false
}

fn compile<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Gitignore, String> {
    let mut builder = GitignoreBuilder::new("");
    for line in lines {
        builder.add_line(None, &composed(line)).map_err(|why| format!("the pattern {line:?} is invalid: {why}"))?;
    }
    builder.build().map_err(|why| why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_the_rules_of_gitignore() {
        let mut patterns = ExcludePatterns::new(&["*.tmp".to_owned(), "/cache/".to_owned()]).expect("they are right");
        patterns.enter(0, "*.log\r\n# a comment\r\n!keep.log\r\nbuild/\r\n!important.tmp\r\n").expect("right");
        patterns.enter(1, "!loud.log\nZu\u{308}rich\n/here\n").expect("right");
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
        assert!(ExcludePatterns::new(&["[z-a]".to_owned()]).expect_err("the range is invalid").contains("[z-a]"));
    }
}
