//! Defines what an add takes over from its name's previous version, and from the synced folders that it contains.

use std::{collections::HashSet, path::Path};

use p2p_node_util::wording::first_few;
use serde::{Deserialize, Serialize};

use crate::scanner::{InnerFolder, PatternList};

/// Maximum number of patterns that a note lists.
const MAX_LISTED: usize = 10;

/// The exclusions and modes that follow a folder from one version to the next.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct InheritedRules {
    /// The exclude patterns of the previous version. If this is `Some`, the new version stores its patterns too.
    pub patterns: Option<Vec<String>>,
    /// The notable modes of the previous version, sorted by path. Set only if the files are on a disk without modes.
    pub modes: Option<Vec<(Vec<String>, u32)>>,
    /// The synced folders at or below the path.
    pub inner: Vec<InnerFolder>,
}

impl InheritedRules {
    /// Returns the previous version's patterns that the `given` ones of the folder at `top` do not repeat. An empty
    /// pattern among those ends them all. Blocks.
    pub(super) fn held_patterns(&self, given: &[String], top: &Path) -> Vec<String> {
        let Some(earlier) = self.patterns.as_ref().filter(|_| !given.iter().any(String::is_empty)) else {
            return Vec::new();
        };
        let given: HashSet<_> = given.iter().map(|pattern| PatternList::without_top(pattern, top)).collect();
        earlier.iter().filter(|pattern| !given.contains(*pattern)).cloned().collect()
    }

    pub(super) fn mode_of(&self, path: &[&str]) -> Option<u32> {
        let modes = self.modes.as_ref()?;
        let found = modes.binary_search_by(|(own, _)| own.iter().map(String::as_str).cmp(path.iter().copied()));
        Some(modes[found.ok()?].1)
    }
}

/// Returns the note that tells the user about `held` patterns, if there are any.
pub(super) fn held_note(held: &[String]) -> Option<String> {
    let listed = first_few(held, MAX_LISTED);
    (!held.is_empty())
        .then(|| format!("the previous version's patterns still apply (--exclude '' ends them): {listed}"))
}
