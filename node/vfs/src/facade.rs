//! Builds the five floors, and hands each its own dependencies.

use std::{path::PathBuf, sync::Arc, time::Duration};

use p2p_node_cluster::{
    copies::{
        archive::ArchiveRecords, attendance::Attendance, baseline::Baselines, fetch::FetchService,
        locate::LocateService, references::ReferenceTable, repair::RepairService, replicate::ReplicateService,
        transfer::TransferService,
    },
    names::{catalogue::CataloguePublisher, catalogue_sync::CatalogueSyncService},
};
use p2p_node_content::{
    export::ExportService, import::ImportService, ingest::IngestService, inspect::Inspect, pin::PinService,
};
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};
use p2p_protocol::placement::PairPolicy;

use crate::{
    features::{FeatureDeps, Features},
    history::{HistoryDeps, commits::HistoryHooks},
    names::{NameDeps, Names, login::LoginAccount, queries::has_retained_version},
    trees::{TreeDeps, Trees},
    writer::{Writer, WriterDeps},
};

/// The services and settings that the file system depends on.
#[derive(Debug)]
#[expect(missing_docs, reason = "the types document the fields")]
pub struct FsDeps {
    pub network: Network,
    pub store: Store,
    pub references: ReferenceTable,
    /// Set only if this node is an archive.
    pub archive: Option<ArchiveRecords>,
    pub locate: LocateService,
    pub transfer: TransferService,
    pub fetch: FetchService,
    pub replicate: ReplicateService,
    pub baselines: Baselines,
    pub repair: RepairService,
    pub catalogue: CataloguePublisher,
    pub catalogue_sync: CatalogueSyncService,
    pub inspect: Inspect,
    pub ingest: IngestService,
    pub import: ImportService,
    pub export: ExportService,
    pub pin: PinService,
    pub keyring: Option<Keyring>,
    /// The default number of copies for a new name.
    pub replicas: u8,
    pub pair_policy: PairPolicy,
    /// How long this node keeps what was removed.
    pub trash_period: Duration,
    /// How long a chunk stays after its last reference.
    pub grace_period: Duration,
    /// Directory for data that does not fit in memory.
    pub scratch: PathBuf,
    pub blocking: BlockingPool,
    pub tasks: TaskGroup,
}

impl FsDeps {
    fn for_trees(&self) -> TreeDeps {
        let catalogue = self.catalogue.clone();
        TreeDeps {
            store: self.store.clone(),
            fetch: self.fetch.clone(),
            replicate: self.replicate.clone(),
            keyring: self.keyring.clone(),
            scratch: self.scratch.clone(),
            blocking: self.blocking.clone(),
            attendance: Attendance::new(self.locate.clone(), (*self.catalogue).clone(), self.catalogue_sync.clone()),
            is_kept: Box::new(move |roots| has_retained_version(&catalogue, roots)),
        }
    }

    fn for_names(&self) -> NameDeps {
        NameDeps {
            store: self.store.clone(),
            references: self.references.clone(),
            locate: self.locate.clone(),
            fetch: self.fetch.clone(),
            replicate: self.replicate.clone(),
            baselines: self.baselines.clone(),
            repair: self.repair.clone(),
            catalogue: self.catalogue.clone(),
            catalogue_sync: self.catalogue_sync.clone(),
            inspect: self.inspect.clone(),
            export: self.export.clone(),
            trash_period: self.trash_period,
            grace_period: self.grace_period,
            blocking: self.blocking.clone(),
            tasks: self.tasks.clone(),
        }
    }

    fn for_writer(&self, hooks: HistoryHooks) -> WriterDeps {
        WriterDeps {
            network: self.network.clone(),
            store: self.store.clone(),
            references: self.references.clone(),
            locate: self.locate.clone(),
            transfer: self.transfer.clone(),
            fetch: self.fetch.clone(),
            replicate: self.replicate.clone(),
            baselines: self.baselines.clone(),
            repair: self.repair.clone(),
            catalogue: self.catalogue.clone(),
            catalogue_sync: self.catalogue_sync.clone(),
            inspect: self.inspect.clone(),
            ingest: self.ingest.clone(),
            import: self.import.clone(),
            export: self.export.clone(),
            keyring: self.keyring.clone(),
            replicas: self.replicas,
            trash_period: self.trash_period,
            grace_period: self.grace_period,
            scratch: self.scratch.clone(),
            blocking: self.blocking.clone(),
            tasks: self.tasks.clone(),
            hooks: Box::new(hooks),
        }
    }

    fn for_history(&self) -> HistoryDeps {
        HistoryDeps {
            store: self.store.clone(),
            archive: self.archive.clone(),
            locate: self.locate.clone(),
            fetch: self.fetch.clone(),
            replicate: self.replicate.clone(),
            catalogue: self.catalogue.clone(),
            inspect: self.inspect.clone(),
            pin: self.pin.clone(),
            trash_period: self.trash_period,
            grace_period: self.grace_period,
            scratch: self.scratch.clone(),
            tasks: self.tasks.clone(),
        }
    }

    fn for_features(&self) -> FeatureDeps {
        FeatureDeps {
            store: self.store.clone(),
            archive: self.archive.clone(),
            locate: self.locate.clone(),
            transfer: self.transfer.clone(),
            fetch: self.fetch.clone(),
            repair: self.repair.clone(),
            catalogue: self.catalogue.clone(),
            catalogue_sync: self.catalogue_sync.clone(),
            inspect: self.inspect.clone(),
            export: self.export.clone(),
            pin: self.pin.clone(),
            pair_policy: self.pair_policy,
            trash_period: self.trash_period,
            grace_period: self.grace_period,
            scratch: self.scratch.clone(),
            blocking: self.blocking.clone(),
            tasks: self.tasks.clone(),
        }
    }
}

/// Handle to the file system: its top floor, which leads to the others. Cheap to clone.
#[derive(Clone, Debug, derive_more::Deref)]
pub struct Fs(Features);

impl Fs {
    /// Starts the file system, and resumes publishing the writes left by an earlier run.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn start(deps: FsDeps) -> Result<Self, StoreError> {
        let hooks = HistoryHooks::new(deps.for_history());
        let names = Names::new(Trees::new(deps.for_trees()), deps.for_names());
        let writer = Writer::new(names, deps.for_writer(hooks.clone()));
        let fs = Self(Features::new(hooks.above(&writer), deps.for_features()));
        fs.history().load_overwrites()?;
        writer.start_acknowledgements()?;
        writer.resume_volumes()?;
        drop(deps.tasks.serve("needs of waiting writes", writer.clone().report_needed_chunks()));
        fs.history().start_retention();
        fs.erasing().start_erasures();
        if fs.names().shares_names() {
            writer.start_merger();
            fs.history().watch_drops();
        }
        Ok(fs)
    }

    /// Returns a handle that acts on behalf of a device's `login`.
    #[must_use]
    pub fn for_login(&self, login: Arc<dyn LoginAccount>) -> Self {
        Self(self.0.with_login(Some(login)))
    }
}
