//! Fuzzes `.p2pignore`, `.stignore` and `--exclude` patterns.

use p2p_node::content::scanner::{PatternList, fuzzing::match_patterns};

/// The input is a pattern file whose first line is the path to match.
pub fn patterns(input: &[u8]) {
    let Ok(text) = PatternList::decode(input) else { return };
    let (path, patterns) = text.split_once('\n').unwrap_or(("file", &text));
    let path = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()).map(str::to_owned));
    let top = tempfile::tempdir().expect("a temporary directory");
    match_patterns(patterns, top.path(), &path);
}
