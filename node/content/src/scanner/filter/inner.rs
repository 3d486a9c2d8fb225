//! Applies the exclusions and the encryption of synced folders to a folder that contains them.

use std::path::Path;

use p2p_node_util::lock;
use serde::{Deserialize, Serialize};

use super::{FolderFilter, PatternList};
use crate::scanner::{HoldCause, PatternMemory, SYNCTHING_FILE, memory::UNREADABLE_SYNCTHING, patterns::syncthing};

/// A folder that this machine syncs or has synced, at or below the folder that is being read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InnerFolder {
    /// Its path in the outer folder.
    pub path: Vec<String>,
    /// Its configured exclude patterns.
    pub patterns: Vec<String>,
    /// Its [held patterns](PatternMemory::holds_only), which no pattern file on the disk has.
    pub held: PatternMemory,
    /// Whether all of it is excluded, because it is encrypted and the outer folder is not.
    pub is_left_out: bool,
    /// Whether it is no longer synced.
    pub is_stopped: bool,
}

/// Patterns of an inner folder, which apply below the `directory` of the outer folder.
#[derive(Debug)]
pub(super) struct InnerPatterns {
    pub(super) directory: Vec<String>,
    pub(super) list: PatternList,
}

impl InnerFolder {
    /// Parses the folder's patterns. `top` is the outer folder. Blocks.
    fn lists(&self, top: &Path) -> Vec<InnerPatterns> {
        let own_top = top.join(self.path.join("/"));
        let at_top = |list| InnerPatterns { directory: self.path.clone(), list };
        let mut lists = vec![at_top(PatternList::given(&self.patterns, &own_top))];
        for (inside, held) in self.held.holds() {
            let list = match held.cause {
                HoldCause::Syncthing => PatternList::of_syncthing(&held.text, &own_top),
                _ => PatternList::of_file(&held.text, &own_top.join(inside.join("/"))),
            };
            lists.push(InnerPatterns { directory: [&self.path, inside].concat(), list });
        }
        if let Some(remembered) = self.held.syncthing() {
            lists.push(at_top(PatternList::of_syncthing(remembered, &own_top)));
            // The folder may not have been scanned since the file was last edited.
            if own_top.join(SYNCTHING_FILE).exists() {
                let text = syncthing::read_text(&own_top).unwrap_or_else(|_| UNREADABLE_SYNCTHING.to_owned());
                lists.extend((text != remembered).then(|| at_top(PatternList::of_syncthing(&text, &own_top))));
            }
        }
        lists
    }

    pub(super) fn warning(&self) -> String {
        let folder = if self.path.is_empty() { "this folder".to_owned() } else { self.path.join("/") };
        let is = if self.is_stopped { "was" } else { "is" };
        let mut warning = if self.is_left_out {
            format!(
                "{folder} is excluded, because it {is} synced with encryption; encrypt this folder too to include it"
            )
        } else {
            format!("{folder} {is} synced with exclude patterns, so they apply here too")
        };
        if self.is_stopped {
            warning += " (excluding the empty pattern '' ends that)";
        }
        warning
    }
}

impl FolderFilter {
    /// Sets the synced folders inside the folder at `top`. No pattern of the outer folder includes what they exclude.
    /// Blocks.
    pub fn set_inner(&self, folders: &[InnerFolder], top: &Path) {
        let lists = folders.iter().flat_map(|folder| folder.lists(top)).collect();
        let rules = &mut *lock(&self.0);
        rules.inner = folders.to_vec();
        rules.inner_patterns = lists;
    }
}
