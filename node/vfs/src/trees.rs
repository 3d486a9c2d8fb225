//! The lowest floor: reads, compares, edits and stores directory trees. It knows nothing of names or versions.
//!
//! A [`draft`] applies [edits](edit), and rewrites the directories above them. [`uses`] finds the chunks that are added
//! and removed, [`kept_uses`] persists how often each chunk is used, and [`store`] stores the new chunks and updates
//! the manifest. [`diff`](mod@diff) compares two trees. [`attributes`] applies the edits to the attribute tree.

mod attributes;
pub(crate) mod diff;
pub(crate) mod draft;
mod edit;
mod entry_changes;
mod file_bytes;
mod former_paths;
mod kept_uses;
mod losses;
mod modes;
mod nodes;
pub(crate) mod paths;
mod store;
pub(crate) mod text_match;
pub(crate) mod uses;

use std::{path::PathBuf, sync::Arc};

use p2p_node_cluster::copies::{attendance::Attendance, fetch::FetchService, replicate::ReplicateService};
use p2p_node_net::Keyring;
use p2p_node_store::Store;
use p2p_node_util::blocking::BlockingPool;

use self::kept_uses::UseCache;
pub use self::losses::{LossKind, LostEntry};
pub(crate) use self::{
    diff::{TreeComparer, diff, roots, take_moves, take_moves_by},
    draft::{DraftNodes, TreeDraft, apply_groups, fetch_node},
    entry_changes::entry_changes,
    former_paths::PathMoves,
    modes::recorded_modes,
    paths::check_new_path,
    store::{confirm_root, submit_all},
};
pub use self::{
    edit::{EntryChange, LocatedEntry, MovedEntry, Placed, TreeEdit, WhenTaken},
    nodes::{OpenTree, TreeOrigin},
    paths::{TreePath, composed_path, join_path, numbered_name},
    store::{CopyWait, StoredTree, TreeRoots},
};
pub use p2p_protocol::dag::PathChange;

/// What this floor depends on. [`FsDeps`](crate::FsDeps) describes the fields.
pub(crate) struct TreeDeps {
    pub(crate) store: Store,
    pub(crate) fetch: FetchService,
    pub(crate) replicate: ReplicateService,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) scratch: PathBuf,
    pub(crate) blocking: BlockingPool,
    pub(crate) attendance: Attendance,
    /// Returns whether the chunks of a tree are still kept. It may block.
    pub(crate) is_kept: Box<dyn Fn(TreeRoots) -> bool + Send + Sync>,
}

/// Handle to the stored trees. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Trees {{ .. }}")]
pub struct Trees {
    deps: Arc<TreeDeps>,
    uses: Arc<UseCache>,
}

impl Trees {
    pub(crate) fn new(deps: TreeDeps) -> Self {
        Self { deps: Arc::new(deps), uses: Arc::default() }
    }
}
