//! Applies the exclusions and the encryption of synced folders to a folder that contains them.

use std::path::Path;

use p2p_node_util::lock;
use serde::{Deserialize, Serialize};

use super::{FolderFilter, PatternList};

/// A folder that this machine syncs or has synced, at or below the folder that is being read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InnerFolder {
    /// Its path in the outer folder.
    pub path: Vec<String>,
    /// Its configured exclude patterns.
    pub patterns: Vec<String>,
    /// Whether all of it is excluded, because it is encrypted and the outer folder is not.
    pub is_left_out: bool,
    /// Whether it is no longer synced.
    pub is_stopped: bool,
}

impl InnerFolder {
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
        let with_list = |folder: &InnerFolder| {
            (folder.clone(), PatternList::given(&folder.patterns, &top.join(folder.path.join("/"))))
        };
        let inner = folders.iter().map(with_list).collect();
        lock(&self.0).inner = inner;
    }
}
