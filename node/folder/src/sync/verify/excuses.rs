//! Decides which differences between a folder and the store are expected immediately after a full scan.

use std::{collections::BTreeSet, path::Path};

use p2p_node_vfs::trees::TreePath;

use super::Difference;
use crate::sync::{FolderCondition, SyncDeps, SyncedFolder, changes::changed_path};

/// The reasons that a folder's status gives for differing from the store.
pub(super) enum Excuses {
    /// The folder is not being saved, or is compared with a version that did not come from it.
    Everything,
    Some {
        /// The entries that the scan has skipped.
        skipped: BTreeSet<TreePath>,
        /// Whether changes are waiting to be confirmed, merged or received.
        has_waiting: bool,
    },
}

impl Excuses {
    pub(super) fn of(deps: &SyncDeps, folder: &SyncedFolder) -> Self {
        let is_asking = match folder.condition {
            FolderCondition::InStep | FolderCondition::Saving => false,
            FolderCondition::DeletionsWait(_) | FolderCondition::Withholds(_) | FolderCondition::Unmerged(..) => true,
            FolderCondition::Apart(_)
            | FolderCondition::Ahead
            | FolderCondition::BegunAnew
            | FolderCondition::Paused
            | FolderCondition::Removed
            | FolderCondition::Failed(_) => return Self::Everything,
        };
        let is_merged =
            deps.fs.writer().two_way_versions(&folder.name).is_none_or(|versions| versions.heads().count() == 1);
        Self::Some {
            skipped: folder.skipped.iter().map(|entry| changed_path(&folder.path, Path::new(&entry.path))).collect(),
            has_waiting: is_asking || !is_merged || folder.pending > folder.skipped.len() as u64,
        }
    }

    pub(super) fn cover(&self, difference: &Difference) -> bool {
        let Self::Some { skipped, has_waiting } = self else { return true };
        // A change that is waiting has another size or time than the stored entry.
        *has_waiting && !difference.has_stored_stamp
            || (0..=difference.path.len()).any(|end| skipped.contains(&difference.path[..end]))
    }
}
