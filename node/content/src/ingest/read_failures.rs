//! Collects the unreadable entries of a tree: a few for the message, a longer list for programs, and the total count.

use std::fmt::{self, Display};

use p2p_node_util::io_reason::{SkipCause, SkippedEntry, SkippedList};

/// Maximum number of failures listed in a message; the rest are only counted.
const MAX_SHOWN: usize = 20;

/// The entries that one add could not read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadFailures {
    /// The added path, as the user typed it.
    tree: String,
    skipped: SkippedList,
    count: usize,
    /// Whether the rest of the tree could be added without these entries.
    pub can_skip: bool,
}

impl ReadFailures {
    /// Notes that `path` could not be added, and why.
    pub(super) fn add(&mut self, path: &str, why: impl Display, cause: SkipCause) {
        self.skipped.push(path.to_owned(), why.to_string(), cause);
        self.count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Sets the tree's path and whether the failures can be skipped.
    pub(super) fn with_context(self, tree: String, can_skip: bool) -> Self {
        Self { tree, can_skip, ..self }
    }

    /// Returns why the first entry could not be read.
    pub fn first_reason(&self) -> String {
        self.skipped.entries.first().map(|entry| entry.reason.clone()).unwrap_or_default()
    }

    pub(super) fn into_skipped(self) -> Vec<SkippedEntry> {
        self.skipped.entries
    }
}

impl Display for ReadFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [SkippedEntry { path, reason, .. }] = self.skipped.entries.as_slice() {
            return write!(f, "{path}: {reason}; nothing was added");
        }
        let (count, tree) = (self.count, &self.tree);
        write!(f, "{count} items in {tree} could not be added, so nothing was added:")?;
        let shown = self.skipped.entries.iter().take(MAX_SHOWN);
        shown.clone().try_for_each(|SkippedEntry { path, reason, .. }| write!(f, "\n  {path}: {reason}"))?;
        match count - shown.len() {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_lists_twenty_failures_and_counts_the_rest() {
        let mut failures = ReadFailures::default();
        assert!(failures.is_empty());
        failures.add("tree/a", "permission denied", SkipCause::Other);
        assert!(failures.to_string().starts_with("tree/a: permission denied; nothing"));
        (0..24).for_each(|number| failures.add(&format!("tree/{number}"), "it changed", SkipCause::Other));
        let message = failures.with_context("tree".to_owned(), true).to_string();
        assert!(message.starts_with("25 items in tree"));
        assert!(message.contains("tree/18: it changed") && !message.contains("tree/19:"));
        assert!(message.ends_with("and 5 more"));
    }
}
