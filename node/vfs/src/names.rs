//! The second floor: answers questions about names and their published versions. It publishes nothing.
//!
//! [`queries`], [`list`], [`renames`] and [`policy`] read the catalogue, and [`opening`] finds a version's key. A
//! [`view`] reads the files of a version. [`claim`] says who may write to a name, and [`login`] what a device may see.
//! [`copies`] checks where a version's chunks are, and [`notices`] stores what the floors above report to the user.

pub(crate) mod anchor;
pub(crate) mod claim;
pub(crate) mod conflicted_copy;
pub(crate) mod copies;
pub(crate) mod database;
pub(crate) mod fate;
pub(crate) mod file;
pub mod folder_base;
pub(crate) mod housekeeping;
pub(crate) mod list;
pub(crate) mod listed_chunks;
pub(crate) mod login;
pub(crate) mod notices;
pub(crate) mod opening;
pub(crate) mod policy;
pub(crate) mod queries;
pub(crate) mod recorded;
pub(crate) mod reference;
pub(crate) mod renames;
pub(crate) mod view;

use std::{
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use p2p_node_cluster::{
    copies::{
        baseline::Baselines, fetch::FetchService, locate::LocateService, references::ReferenceTable,
        repair::RepairService, replicate::ReplicateService,
    },
    names::{catalogue::CataloguePublisher, catalogue_sync::CatalogueSyncService},
};
use p2p_node_content::{export::ExportService, inspect::Inspect};
use p2p_node_store::Store;
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};

use self::{claim::SourceLookup, login::LoginAccount};
use crate::trees::Trees;

/// What this floor depends on. [`FsDeps`](crate::FsDeps) describes the fields.
pub(crate) struct NameDeps {
    pub(crate) store: Store,
    pub(crate) references: ReferenceTable,
    pub(crate) locate: LocateService,
    pub(crate) fetch: FetchService,
    pub(crate) replicate: ReplicateService,
    pub(crate) baselines: Baselines,
    pub(crate) repair: RepairService,
    pub(crate) catalogue: CataloguePublisher,
    pub(crate) catalogue_sync: CatalogueSyncService,
    pub(crate) inspect: Inspect,
    pub(crate) export: ExportService,
    pub(crate) trash_period: Duration,
    pub(crate) grace_period: Duration,
    pub(crate) blocking: BlockingPool,
    pub(crate) tasks: TaskGroup,
}

#[derive(Default)]
struct NameState {
    /// Whether the catalogue has been in sync with all connected peers at some point since the node started.
    has_caught_up: AtomicBool,
    synced: OnceLock<Box<SourceLookup>>,
}

/// Handle to the names and their published versions. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Names {{ .. }}")]
pub struct Names {
    trees: Trees,
    deps: Arc<NameDeps>,
    shared: Arc<NameState>,
    /// The device login that this handle [serves](crate::Fs::for_login), if any.
    login: Option<Arc<dyn LoginAccount>>,
}

impl Names {
    pub(crate) fn new(trees: Trees, deps: NameDeps) -> Self {
        Self { trees, deps: Arc::new(deps), shared: Arc::default(), login: None }
    }

    pub(crate) fn with_login(&self, login: Option<Arc<dyn LoginAccount>>) -> Self {
        Self { login, ..self.clone() }
    }

    /// Returns the floor that reads and edits trees.
    pub fn trees(&self) -> &Trees {
        &self.trees
    }
}
