//! Defines what an add takes over from its name's previous version, and from the synced folders that it contains.

use std::{collections::HashSet, path::Path};

use p2p_node_util::wording::first_few;
use serde::{Deserialize, Serialize};

use crate::scanner::{InnerFolder, PatternList, with_held_patterns};

/// Maximum number of patterns that a note lists.
const MAX_LISTED: usize = 10;

/// The exclusions and modes that follow a folder from one version to the next.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct InheritedRules {
    /// The exclude patterns of the previous version. If this is `Some`, the new version stores its patterns too.
    pub patterns: Option<Vec<String>>,
    /// The patterns of the version that the folder is added into, relative to the folder. They are not stored again.
    pub outer: Vec<String>,
    /// The notable modes of the previous version, sorted by path. Set only if the files are on a disk without modes.
    pub modes: Option<Vec<(Vec<String>, u32)>>,
    /// The synced folders at or below the path.
    pub inner: Vec<InnerFolder>,
}

/// Which of the previous version's rules an add needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NeededRules {
    /// True for a folder, unless the command ends the earlier patterns.
    pub patterns: bool,
    /// True if the files are on a disk without modes.
    pub modes: bool,
}

impl InheritedRules {
    /// Adds to the `given` patterns of the folder at `top` those of the previous version that they do not repeat, and
    /// returns the added ones. An empty pattern among the given ones ends them all. Blocks.
    pub(super) fn hold_patterns(&self, given: &mut Vec<String>, top: &Path) -> Vec<String> {
        let earlier = self.patterns.as_ref().unwrap_or(&self.outer);
        if earlier.is_empty() || given.iter().any(String::is_empty) {
            return Vec::new();
        }
        let relative = Vec::from_iter(given.iter().map(|pattern| PatternList::without_top(pattern, top)));
        let all = with_held_patterns(earlier, &relative);
        let repeated: HashSet<_> = relative.iter().collect();
        let held = Vec::from_iter(all.iter().filter(|pattern| !repeated.contains(pattern)).cloned());
        if !held.is_empty() {
            *given = all;
        }
        held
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
    (!held.is_empty()).then(|| {
        format!("the previous version's patterns still apply, until you exclude the empty pattern '': {listed}")
    })
}
