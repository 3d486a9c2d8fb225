//! The third floor: creates versions.
//!
//! A frontend writes through a [`transaction`]. Every version goes through [`commit`], which calls the floor above
//! through two [`hooks`]. Writes that are acknowledged before publication wait in the [`journal`], and [`current`]
//! shows them to readers. Edits of an outdated head are reapplied by [`rebase`], except in a [`two_way`] name, whose
//! versions are merged. A [`volume`] holds the lock and the in-memory state of one name. [`limited`] restricts guests,
//! and [`save_state`] says whether another machine has the result.

pub(crate) mod claiming;
pub(crate) mod commit;
pub(crate) mod copy_count;
pub(crate) mod current;
pub(crate) mod database_arrivals;
pub(crate) mod database_edits;
pub(crate) mod hooks;
pub(crate) mod journal;
pub(crate) mod limited;
pub(crate) mod rebase;
pub(crate) mod receipt;
pub(crate) mod save_state;
pub(crate) mod side_effects;
pub(crate) mod transaction;
pub(crate) mod tree_request;
pub mod two_way;
pub(crate) mod unsettled;
pub(crate) mod volume;
pub(crate) mod withdraw;

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_cluster::{
    copies::{
        baseline::Baselines, fetch::FetchService, locate::LocateService, references::ReferenceTable,
        repair::RepairService, replicate::ReplicateService, transfer::TransferService,
    },
    names::{catalogue::CataloguePublisher, catalogue_sync::CatalogueSyncService},
};
use p2p_node_content::{export::ExportService, import::ImportService, ingest::IngestService, inspect::Inspect};
use p2p_node_net::{Keyring, Network};
use p2p_node_store::Store;
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};

use self::{
    database_arrivals::DatabaseArrivals,
    hooks::CommitHooks,
    journal::{JournalTotals, RecentPuts},
    limited::LandmarkCache,
    save_state::acknowledgements::Acknowledgements,
    volume::VolumeShared,
};
use crate::{
    names::{Names, login::LoginAccount},
    trees::Trees,
};

/// What this floor depends on. [`FsDeps`](crate::FsDeps) describes the fields.
pub(crate) struct WriterDeps {
    pub(crate) network: Network,
    pub(crate) store: Store,
    pub(crate) references: ReferenceTable,
    pub(crate) locate: LocateService,
    pub(crate) transfer: TransferService,
    pub(crate) fetch: FetchService,
    pub(crate) replicate: ReplicateService,
    pub(crate) baselines: Baselines,
    pub(crate) repair: RepairService,
    pub(crate) catalogue: CataloguePublisher,
    pub(crate) catalogue_sync: CatalogueSyncService,
    pub(crate) inspect: Inspect,
    pub(crate) ingest: IngestService,
    pub(crate) import: ImportService,
    pub(crate) export: ExportService,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) replicas: u8,
    pub(crate) trash_period: Duration,
    pub(crate) grace_period: Duration,
    pub(crate) scratch: PathBuf,
    pub(crate) blocking: BlockingPool,
    pub(crate) tasks: TaskGroup,
    pub(crate) hooks: Box<dyn CommitHooks>,
}

#[derive(Default)]
struct WriterState {
    /// Per-name write state, keyed by the name in composed Unicode form.
    volumes: Mutex<HashMap<String, Arc<VolumeShared>>>,
    /// The names whose acknowledged writes are not on other machines yet.
    journals: Mutex<BTreeMap<String, JournalTotals>>,
    acknowledgements: Acknowledgements,
    arrivals: DatabaseArrivals,
    landmarks: LandmarkCache,
    recent_puts: RecentPuts,
}

/// Handle for creating versions. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Writer {{ .. }}")]
pub struct Writer {
    names: Names,
    deps: Arc<WriterDeps>,
    shared: Arc<WriterState>,
}

impl Writer {
    pub(crate) fn new(names: Names, deps: WriterDeps) -> Self {
        Self { names, deps: Arc::new(deps), shared: Arc::default() }
    }

    pub(crate) fn with_login(&self, login: Option<Arc<dyn LoginAccount>>) -> Self {
        Self { names: self.names.with_login(login), ..self.clone() }
    }

    /// Returns the floor that reads and edits trees.
    pub fn trees(&self) -> &Trees {
        self.names.trees()
    }

    /// Returns the floor that answers questions about names and versions.
    pub fn names(&self) -> &Names {
        &self.names
    }
}
