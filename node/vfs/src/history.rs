//! The fourth floor: keeps, compares and restores earlier versions (`docs/dev/history.md`).
//!
//! [`retention`] prunes versions at each of the writer's [`commits`], [`expiry`] runs when retention periods end, and
//! [`rules`] holds the pure decisions of both. The [`trash`] keeps the [`deletions`] and the [`handovers`] of pruned
//! versions. [`changes`] compares two versions, [`removed`] finds deleted paths, and [`restore`] restores them.
//! [`remove`] and [`rename`] act on a whole name with its history. [`forget`] drops versions, [`dropped`] keeps those
//! restorable for a while, and [`overwrite`] has their freed chunks overwritten.

mod changes;
pub(crate) mod commits;
mod deletions;
mod destinations;
pub(crate) mod dropped;
pub(crate) mod erased_paths;
pub(crate) mod erasure_requests;
mod expiry;
mod forget;
mod former_names;
mod handovers;
pub(crate) mod moves;
pub(crate) mod overwrite;
mod path_history;
pub(crate) mod remove;
mod removed;
pub(crate) mod rename;
mod restore;
pub(crate) mod retention;
pub(crate) mod rewrites;
pub(crate) mod rules;
pub(crate) mod trash;
mod trash_tree;
pub(crate) mod usage;

use std::{path::PathBuf, sync::Arc, time::Duration};

use p2p_node_cluster::{
    copies::{archive::ArchiveRecords, fetch::FetchService, locate::LocateService, replicate::ReplicateService},
    names::catalogue::CataloguePublisher,
};
use p2p_node_content::{inspect::Inspect, pin::PinService};
use p2p_node_store::Store;
use p2p_node_util::worker::TaskGroup;
use tokio::sync::Notify;

use self::overwrite::Overwrites;
pub use self::{
    changes::{ChangeCounts, FileChange, FileChangeKind},
    destinations::RemovedEntry,
    dropped::{DroppedVersion, SharedDrop},
    forget::{ForgetMode, Forgotten},
    path_history::PathVersion,
    removed::RemovedPath,
    usage::NameUsage,
};
pub(crate) use self::{rules::trash::is_scratch, usage::short_id};
use crate::{
    names::{Names, login::LoginAccount},
    trees::Trees,
    writer::Writer,
};

/// Maximum number of versions read concurrently, to hide the latency of a slow link.
pub(crate) const CONCURRENT_VERSIONS: usize = 16;

/// What this floor depends on. [`FsDeps`](crate::FsDeps) describes the fields.
pub(crate) struct HistoryDeps {
    pub(crate) store: Store,
    pub(crate) archive: Option<ArchiveRecords>,
    pub(crate) locate: LocateService,
    pub(crate) fetch: FetchService,
    pub(crate) replicate: ReplicateService,
    pub(crate) catalogue: CataloguePublisher,
    pub(crate) inspect: Inspect,
    pub(crate) pin: PinService,
    pub(crate) trash_period: Duration,
    pub(crate) grace_period: Duration,
    pub(crate) scratch: PathBuf,
    pub(crate) tasks: TaskGroup,
}

#[derive(Default)]
pub(crate) struct HistoryState {
    overwrites: Overwrites,
    /// Notified when something that an open erasure waits for may have changed.
    erasure_news: Notify,
}

/// Handle to the earlier versions of all names. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("History {{ .. }}")]
pub struct History {
    writer: Writer,
    deps: Arc<HistoryDeps>,
    shared: Arc<HistoryState>,
}

impl History {
    pub(crate) fn with_login(&self, login: Option<Arc<dyn LoginAccount>>) -> Self {
        Self { writer: self.writer.with_login(login), ..self.clone() }
    }

    /// Returns the floor that reads and edits trees.
    pub fn trees(&self) -> &Trees {
        self.writer.trees()
    }

    /// Returns the floor that answers questions about names and versions.
    pub fn names(&self) -> &Names {
        self.writer.names()
    }

    /// Returns the floor that creates versions.
    pub fn writer(&self) -> &Writer {
        &self.writer
    }
}
