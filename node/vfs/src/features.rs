//! The top floor: features that are built on the other four, each in a module of its own.
//!
//! [`read`] reads by reference, [`drive`] offers POSIX operations on all names, and [`upload`] stores what a browser
//! sends. [`grants`] binds share links and guests to a folder. [`erase`] removes a path from all history.
//! [`replica_count`], [`what_if`] and [`sites`] ask the machines which chunks they have.

pub(crate) mod conflicts;
pub mod drive;
pub(crate) mod erase;
pub(crate) mod grants;
pub mod keyless;
pub(crate) mod notices;
pub(crate) mod read;
pub(crate) mod repair;
pub(crate) mod replica_count;
pub(crate) mod repository;
pub mod search;
pub(crate) mod sites;
pub mod upload;
pub(crate) mod what_if;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_cluster::{
    copies::{
        archive::ArchiveRecords, fetch::FetchService, locate::LocateService, repair::RepairService,
        transfer::TransferService,
    },
    names::{catalogue::CataloguePublisher, catalogue_sync::CatalogueSyncService},
};
use p2p_node_content::{export::ExportService, inspect::Inspect, pin::PinService};
use p2p_node_store::Store;
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};
use p2p_protocol::placement::PairPolicy;

use self::{erase::ErasureJobs, grants::review::AnchorReviews, search::SearchService};
use crate::{
    history::History,
    names::{Names, login::LoginAccount, notices::FsNotice},
    trees::Trees,
    writer::Writer,
};

/// What this floor depends on. [`FsDeps`](crate::FsDeps) describes the fields.
pub(crate) struct FeatureDeps {
    pub(crate) store: Store,
    pub(crate) archive: Option<ArchiveRecords>,
    pub(crate) locate: LocateService,
    pub(crate) transfer: TransferService,
    pub(crate) fetch: FetchService,
    pub(crate) repair: RepairService,
    pub(crate) catalogue: CataloguePublisher,
    pub(crate) catalogue_sync: CatalogueSyncService,
    pub(crate) inspect: Inspect,
    pub(crate) export: ExportService,
    pub(crate) pin: PinService,
    pub(crate) pair_policy: PairPolicy,
    pub(crate) trash_period: Duration,
    pub(crate) grace_period: Duration,
    pub(crate) scratch: PathBuf,
    pub(crate) blocking: BlockingPool,
    pub(crate) tasks: TaskGroup,
}

#[derive(Default)]
struct FeatureState {
    /// The notices as they were last listed.
    last_notices: Mutex<Vec<FsNotice>>,
    anchors: AnchorReviews,
    erasure_jobs: ErasureJobs,
    search: SearchService,
}

/// Handle to the features. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Features {{ .. }}")]
pub struct Features {
    history: History,
    deps: Arc<FeatureDeps>,
    shared: Arc<FeatureState>,
}

impl Features {
    pub(crate) fn new(history: History, deps: FeatureDeps) -> Self {
        Self { history, deps: Arc::new(deps), shared: Arc::default() }
    }

    pub(crate) fn with_login(&self, login: Option<Arc<dyn LoginAccount>>) -> Self {
        Self { history: self.history.with_login(login), ..self.clone() }
    }

    /// Returns the floor that reads and edits trees.
    pub fn trees(&self) -> &Trees {
        self.history.trees()
    }

    /// Returns the floor that answers questions about names and versions.
    pub fn names(&self) -> &Names {
        self.history.names()
    }

    /// Returns the floor that creates versions.
    pub fn writer(&self) -> &Writer {
        self.history.writer()
    }

    /// Returns the floor that keeps and restores earlier versions.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns whether this machine treats two machines as a complete network.
    pub fn pair_policy(&self) -> PairPolicy {
        self.deps.pair_policy
    }
}
