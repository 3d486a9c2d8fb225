//! What of a tree could not be read: the first few in words for people, many for programs, and the number of all.

use std::fmt::{self, Display};

use crate::service::reason::{Skipped, SkippedList};

/// How many a message tells; the rest are counted.
const SHOWN: usize = 20;

/// Faults of one add.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// What was added, as the user wrote it.
    tree: String,
    some: SkippedList,
    count: usize,
    /// The rest of the tree could be added without them.
    pub rest: bool,
}

impl Faults {
    /// Notes that `path` could not be added, and why.
    pub(super) fn add(&mut self, path: &str, why: impl Display) {
        self.some.push(path.to_owned(), why.to_string());
        self.count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All of them, of `tree`.
    pub(super) fn of(self, tree: String, rest: bool) -> Self {
        Self { tree, rest, ..self }
    }

    pub(super) fn into_skipped(self) -> Vec<Skipped> {
        self.some.entries
    }
}

impl Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [Skipped { path, reason }] = self.some.entries.as_slice() {
            return write!(f, "{path}: {reason}; nothing was published");
        }
        let (count, tree) = (self.count, &self.tree);
        write!(f, "{count} things in {tree} could not be added, and nothing was published:")?;
        let shown = self.some.entries.iter().take(SHOWN);
        shown.clone().try_for_each(|Skipped { path, reason }| write!(f, "\n  {path}: {reason}"))?;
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
    fn twenty_are_told_and_the_rest_counted() {
        let mut faults = Faults::default();
        assert!(faults.is_empty());
        faults.add("tree/a", "permission denied");
        assert!(faults.to_string().starts_with("tree/a: permission denied; nothing"));
        (0..24).for_each(|number| faults.add(&format!("tree/{number}"), "it changed"));
        let message = faults.of("tree".to_owned(), true).to_string();
        assert!(message.starts_with("25 things in tree"));
        assert!(message.contains("tree/18: it changed") && !message.contains("tree/19:"));
        assert!(message.ends_with("and 5 more"));
    }
}
