//! Finds files in a git work tree that the folder excludes but git does not ignore. `git add .` would copy such a file
//! into the repository, which is synced as a whole.

use std::{collections::HashMap, fs::File, io::Read as _, path::Path};

use super::{DirectoryListing, MAX_PATTERN_BYTES, PatternList};

const GIT_PATTERNS: &str = ".gitignore";

/// git's ignore rules for one directory.
#[derive(Debug)]
pub(super) struct GitRules {
    ignored: PatternList,
    /// Whether the directory is the root of a work tree.
    is_top: bool,
}

impl GitRules {
    /// Reads the git rules of the directory at `place`, if it has any. Blocks.
    pub(super) fn read(place: &Path, listing: &DirectoryListing) -> Option<Self> {
        let is_top = listing.has(".git");
        if !is_top && !listing.has(GIT_PATTERNS) {
            return None;
        }
        let mut text = Vec::new();
        for file in
            [".git/info/exclude", GIT_PATTERNS].map(|file| place.join(file)).iter().filter(|file| file.is_file())
        {
            // Read errors are ignored, because they only cause an unnecessary warning.
            let _ = File::open(file).and_then(|file| file.take(MAX_PATTERN_BYTES).read_to_end(&mut text));
            text.push(b'\n');
        }
        Some(Self { ignored: PatternList::of_file(&String::from_utf8_lossy(&text), place), is_top })
    }
}

/// git's rules in the directories that a scan has listed.
#[derive(Default, Debug)]
pub(super) struct WorkTrees(HashMap<Vec<String>, GitRules>);

impl WorkTrees {
    pub(super) fn set(&mut self, path: &[String], rules: Option<GitRules>) {
        match rules {
            Some(rules) => self.0.insert(path.to_vec(), rules),
            None => self.0.remove(path),
        };
    }

    /// Returns the root of the work tree in which `git add` would pick up the entry. Returns `None` if git ignores the
    /// entry or it is outside any work tree.
    pub(super) fn taking<'a>(&self, directory: &'a [String], name: &str, is_directory: bool) -> Option<&'a [String]> {
        let path = Vec::from_iter(directory.iter().map(String::as_str).chain([name]));
        if self.0.is_empty() || path.contains(&".git") {
            return None;
        }
        for depth in (0..=directory.len()).rev() {
            let Some(rules) = self.0.get(&directory[..depth]) else { continue };
            let is_ignored =
                |end: usize| rules.ignored.excludes(&path[depth..end], is_directory || end < path.len()) == Some(true);
            if (depth + 1..=path.len()).any(is_ignored) {
                return None;
            }
            if rules.is_top {
                return Some(&directory[..depth]);
            }
        }
        None
    }
}
