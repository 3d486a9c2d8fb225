//! Collects the patterns of `--exclude` and `--exclude-from`, and warns about those that probably do not work.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use p2p_node_content::scanner::{MAX_PATTERN_BYTES, PatternList};
use p2p_node_daemon::error::{Error, Result};
use p2p_node_platform::shell;
use p2p_node_util::io_reason::reason;

use crate::cli::{output, text};

/// Returns the patterns in `files`, followed by those `given` on the command line. They apply to the folders at `tops`.
pub(in crate::cli) fn exclude_patterns(given: &[String], files: &[PathBuf], tops: &[PathBuf]) -> Result<Vec<String>> {
    let mut exclude = Vec::new();
    for file in files {
        let cannot = |why: String| Error::usage(format!("The patterns in {} cannot be used: {why}", text::path(file)));
        let mut bytes = Vec::new();
        // The path may be a device that never ends.
        let read = File::open(file).and_then(|file| file.take(MAX_PATTERN_BYTES + 1).read_to_end(&mut bytes));
        read.map_err(|why| cannot(reason(&why)))?;
        let lines = PatternList::decode(&bytes).map_err(cannot)?;
        for warning in warnings(&lines, tops) {
            output::warn(&format!("{}, {warning}", text::path(file)));
        }
        exclude.extend(PatternList::lines(&lines).map(with_home));
    }
    for pattern in given.iter().filter(|pattern| !pattern.starts_with('#')) {
        for warning in warnings(pattern, tops) {
            output::warn(&format!("--exclude {}", warning.trim_start_matches("line 1, ")));
        }
    }
    // The last match wins, so the command line overrides the files, as in git.
    exclude.extend(given.iter().map(|pattern| with_home(pattern)));
    if exclude.iter().map(|pattern| pattern.len() as u64 + 1).sum::<u64>() > MAX_PATTERN_BYTES + 1 {
        return Err(Error::usage("The exclude patterns exceed 1 MiB").hint("move some of them to .p2pignore files"));
    }
    Ok(exclude)
}

/// Returns the warnings about `lines` that hold for each of the folders at `tops`.
fn warnings(lines: &str, tops: &[PathBuf]) -> Vec<String> {
    let for_top = |top: &Path| PatternList::warnings(lines, &std::path::absolute(top).unwrap_or_default());
    let common = tops.iter().map(|top| for_top(top)).reduce(|mut common, other| {
        common.retain(|warning| other.contains(warning));
        common
    });
    common.unwrap_or_default()
}

/// Expands `~/`, which a shell leaves alone inside quotes and after `=`.
fn with_home(pattern: &str) -> String {
    shell::in_home(pattern).unwrap_or_else(|| pattern.to_owned())
}

/// Warns about each pattern `given` on the command line that is `unmatched`. Patterns from files are not checked,
/// because a file may list many that do not apply.
pub(in crate::cli) fn warn_unmatched(given: &[String], unmatched: impl Fn(&String) -> bool) {
    for pattern in given.iter().filter(|pattern| !pattern.is_empty() && unmatched(&with_home(pattern))) {
        output::warn(&format!("--exclude {pattern} matches nothing."));
    }
}
