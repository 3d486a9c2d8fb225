//! Builds a node's services and wires up their dependencies.
//!
//! ```text
//! store ─┐
//!        ├─ transfer ─ locate ─ replicate ─ ingest        (add)
//! net ───┤                   └─ fetch ───── export        (get, cat, ls, stat)
//!        └─ catalogue + catalogue sync                    (publications)
//! ```

use p2p_node_content::walk::TreeWalker;
use std::{path::Path, sync::Arc, time::Duration};

use libp2p::identity::Keypair;
use p2p_node_cluster::{
    copies::{
        archive::ArchiveRecords,
        audit::{self, AuditService},
        baseline::Baselines,
        copy_check::CopyCheck,
        fetch::{FetchPurpose, FetchService},
        locate::LocateService,
        read_cache::ReadCache,
        references::ReferenceTable,
        repair::{RepairDeps, RepairService, drain},
        replicate::ReplicateService,
        scrub::ScrubService,
        transfer::TransferService,
    },
    maintenance::{absent_members, copy_settings, departed_versions, leaving::LeavingService, trash},
    names::{
        catalogue::Catalogue,
        catalogue_sync::{self, CatalogueSyncService},
    },
};
use p2p_node_content::{
    archive::{ArchiveDeps, ArchiveService},
    export::ExportService,
    far_site,
    import::ImportService,
    ingest,
    ingest::IngestService,
    inspect::Inspect,
    pin::PinService,
    scan_cache::SCANS,
};
use p2p_node_folder::sync::{BatchLimit, SyncDeps, SyncService};
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{
    blocking::BlockingPool,
    worker::{TaskGroup, WorkerHandle, Workers},
};
use p2p_node_vfs::{Fs, FsDeps, protect_unpublished};
use p2p_protocol::{Label, catalogue::CatalogueLimits, placement::PairPolicy, replication};

use super::Result;
use crate::settings::DEFAULT_REPLICAS;

/// Mixed into the repair service's seed, so that no two services draw the same random numbers.
const REPAIR_SEED_SALT: u64 = 0x6b65_6570;

/// Configuration of a node's services.
#[derive(Clone, Debug)]
pub struct ServiceConfig<'a> {
    /// The network's name.
    pub network_name: &'a str,
    /// This node's display name.
    pub label: Label,
    /// Default number of copies for an add.
    pub replicas: u8,
    /// Whether two copies count as enough in a network of two machines.
    pub pair_policy: PairPolicy,
    /// Settings of the repair loop.
    pub replication: replication::RepairConfig,
    /// Period within which every chunk is scrubbed. Zero disables scrubbing.
    pub scrub_period: Duration,
    /// How long this node keeps its versions of removed content.
    pub trash_period: Duration,
    /// Size limits of the catalogue.
    pub limits: CatalogueLimits,
    /// Keys of a private network, which decrypt content that members encrypted for each other.
    pub keyring: Option<Keyring>,
    /// Directory whose `tmp` holds data that does not fit in memory. `None` selects the system's temporary directory.
    pub data_dir: Option<&'a Path>,
    /// Maximum size of the read cache in the data directory, in bytes. Zero disables the cache.
    pub cache_bytes: u64,
    /// Seed of all randomness in the services. The same seed on the same network gives the same run.
    pub seed: u64,
}

impl<'a> ServiceConfig<'a> {
    /// Returns the default configuration: no label, no data directory and no scrubbing.
    pub fn new(network_name: &'a str, seed: u64) -> Self {
        Self {
            network_name,
            label: Label::default(),
            replicas: DEFAULT_REPLICAS,
            pair_policy: PairPolicy::default(),
            replication: replication::RepairConfig::default(),
            scrub_period: Duration::ZERO,
            trash_period: trash::DEFAULT_TRASH_PERIOD,
            limits: CatalogueLimits::default(),
            keyring: None,
            data_dir: None,
            cache_bytes: 0,
            seed,
        }
    }
}

/// A node's services, on top of any network handle and store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Services {
    /// The network's handle.
    pub network: Network,
    /// The local chunk store.
    pub store: Store,
    /// Transfers chunks to and from peers.
    pub transfer: TransferService,
    /// Tracks storing peers and finds the nearest.
    pub locate: LocateService,
    /// Places copies of new chunks.
    pub replicate: ReplicateService,
    /// Reads files and directories into DAGs.
    pub ingest: IngestService,
    /// Fetches chunks.
    pub fetch: FetchService,
    /// Stores and gossips publications.
    pub catalogue: Catalogue,
    /// Lets tests of the lower layers publish without the file system.
    #[cfg(feature = "simulated")]
    pub publisher: p2p_node_cluster::names::catalogue::CataloguePublisher,
    /// Reconciles the catalogue with peers and confirms publications.
    pub catalogue_sync: CatalogueSyncService,
    /// Compares the stored chunks with those of neighbouring peers.
    pub audit: AuditService,
    /// Repairs this node's assigned replicas.
    pub repair: RepairService,
    /// Lets this machine or others leave the network.
    pub leaving: LeavingService,
    /// The archive service. Present only if this machine is an archive.
    pub archive: Option<ArchiveService>,
    /// Checks on request whether the neighbours hold their copies.
    pub copy_check: CopyCheck,
    /// Keeps complete local copies for the user.
    pub pin: PinService,
    /// Re-verifies every local chunk.
    pub scrub: ScrubService,
    /// Resolves references and inspects DAGs.
    pub inspect: Inspect,
    /// Reads and changes names.
    pub fs: Fs,
    /// Syncs local folders with the store.
    pub sync: SyncService,
    /// Default number of copies for an add.
    pub replicas: u8,
    /// How long this node keeps its versions of removed content.
    pub trash_period: Duration,
    /// All background tasks.
    pub workers: Arc<Workers>,
    /// Task group for work above the services. It stops first.
    pub top_tasks: TaskGroup,
}

impl Services {
    /// Starts the services bottom-up, each with its own task group. With a light store, the node only reads and
    /// publishes.
    pub async fn build(network: Network, store: Store, keypair: Keypair, config: ServiceConfig<'_>) -> Result<Self> {
        let ServiceConfig {
            network_name,
            label,
            replicas,
            pair_policy,
            replication,
            scrub_period,
            trash_period,
            limits,
            keyring,
            data_dir,
            cache_bytes,
            seed,
        } = config;
        let storing = store.takes_copies();
        let workers = Arc::new(Workers::default());
        let blocking = BlockingPool::new(workers.group());
        let scratch = ingest::scratch(data_dir);
        let references = ReferenceTable::open_with(store.clone(), replication.grace)?;
        protect_unpublished(&store, &references)?;
        let is_private = keyring.as_ref().is_some_and(|keys| keys.current().is_private());
        if is_private {
            references.trust_members();
        }
        let tasks = workers.group();
        let transfer =
            TransferService::start(network.clone(), store.clone(), references.clone(), network_name, storing, &tasks)
                .await?;
        transfer.set_label(label);
        transfer.set_location(replication.location);
        let locate = LocateService::start(network.clone(), transfer.clone(), storing, &workers.group());
        let replicate = ReplicateService::new(
            store.clone(),
            references.clone(),
            locate.clone(),
            transfer.clone(),
            replication.grace,
            scratch.clone(),
            &workers.group(),
        );
        let mut cache = None;
        if let Some(data_dir) = data_dir {
            let opened = ReadCache::open(data_dir.join("cache"), cache_bytes, store.clone(), workers.group()).await;
            cache = Some(opened.map_err(StoreError::from)?);
        }
        replicate.start_outbox(cache.clone(), is_private && !replication.is_archive);
        let fetch =
            FetchService::new(network.clone(), store.clone(), locate.clone(), transfer.clone(), workers.group())
                .with_read_cache(cache);
        let import = ImportService::new(network.local(), scratch.clone(), blocking.clone());
        let ingest = IngestService::new(replicate.clone(), data_dir.map(Path::to_owned), blocking.clone())
            .with_scan_caches(scrub_period);
        let publisher = Catalogue::start(
            network.clone(),
            store.clone(),
            keypair.clone(),
            (network_name, keyring.clone()),
            limits,
            &workers,
        )
        .await?;
        let catalogue = Catalogue::clone(&publisher);
        let table = references.clone();
        let catalogue_sync = catalogue_sync::start(
            network.clone(),
            &catalogue,
            Box::new(move |peer| table.is_established(peer)),
            blocking.clone(),
            seed,
            &workers.group(),
        )
        .await?;
        let audit_deps = audit::AuditDeps {
            store: store.clone(),
            references: references.clone(),
            catalogue: catalogue.clone(),
            transfer: transfer.clone(),
            blocking: blocking.clone(),
        };
        let audit = AuditService::start(network.clone(), audit_deps, network_name, &workers.group()).await?;
        let archive_records = replication
            .is_archive
            .then(|| ArchiveRecords::new(store.clone(), catalogue.clone(), references.clone(), trash_period));
        let repair_deps = RepairDeps {
            archive: archive_records.clone(),
            store: store.clone(),
            references: references.clone(),
            locate: locate.clone(),
            transfer: transfer.clone(),
            fetch: fetch.for_purpose(FetchPurpose::Background),
            catalogue: catalogue.clone(),
            catalogue_sync: catalogue_sync.clone(),
            audit: audit.clone(),
            blocking: blocking.clone(),
        };
        if drain::was_draining(&store)? {
            tracing::info!(
                "This machine is being emptied by `p2p-node drain`. Run `p2p-node drain --cancel` to keep it in use."
            );
            locate.set_draining(true);
        }
        let leaving = LeavingService::new(repair_deps.clone(), keypair);
        let repair = RepairService::start(repair_deps, replication, storing, seed ^ REPAIR_SEED_SALT, &workers.group());
        let archive = archive_records.clone().map(|records| {
            let deps = ArchiveDeps { records, repair: repair.clone(), grace_period: replication.grace };
            ArchiveService::start(deps, &workers.group())
        });
        let scrub = ScrubService::start(repair.clone(), scrub_period, &workers.group());
        let inspect = Inspect {
            network: network.clone(),
            store: store.clone(),
            transfer: transfer.clone(),
            locate: locate.clone(),
            fetch: fetch.for_purpose(FetchPurpose::Read),
            catalogue: catalogue.clone(),
            catalogue_sync: catalogue_sync.clone(),
            replicas,
            keyring: keyring.clone(),
            archive: archive_records.clone(),
            scratch: scratch.clone(),
            blocking: blocking.clone(),
            walker: TreeWalker::new(workers.group()),
        };
        if storing && is_private {
            far_site::start(inspect.clone(), repair.clone(), &workers.group());
        }
        let pin = PinService::new(store.clone(), repair.clone(), fetch.clone(), inspect.clone(), blocking.clone());
        let export = ExportService::new(
            inspect.clone(),
            scratch.clone(),
            data_dir.map(|data| data.join(SCANS)),
            blocking.clone(),
        );
        let fs = Fs::start(FsDeps {
            network: network.clone(),
            store: store.clone(),
            locate: locate.clone(),
            transfer: transfer.clone(),
            fetch: fetch.clone(),
            replicate: replicate.clone(),
            baselines: Baselines::new(repair.clone()),
            repair: repair.clone(),
            catalogue: publisher.clone(),
            catalogue_sync: catalogue_sync.clone(),
            inspect: inspect.clone(),
            ingest: ingest.clone(),
            import,
            export,
            pin: pin.clone(),
            references,
            archive: archive_records,
            keyring,
            replicas,
            pair_policy,
            trash_period,
            grace_period: replication.grace,
            scratch,
            blocking,
            tasks: workers.group(),
        })?;
        let sync_deps = SyncDeps {
            stale_inventories: Default::default(),
            fs: fs.clone(),
            ingest: ingest.clone(),
            catalogue: catalogue.clone(),
            locate: locate.clone(),
            store: store.clone(),
            batch_limit: BatchLimit::default(),
            verify_period: scrub_period,
        };
        let sync = SyncService::start(sync_deps, workers.group()).await?;
        let top_tasks = workers.group();
        if catalogue.shares_names() {
            trash::start(repair.clone(), trash_period, &top_tasks);
            departed_versions::start(repair.clone(), trash_period, &top_tasks);
        }
        absent_members::start(repair.clone(), &network, &top_tasks);
        copy_settings::start(repair.clone(), trash_period, &top_tasks);
        let (task_catalogue, task_locate) = (catalogue.clone(), locate.clone());
        top_tasks.spawn("known publishers", |work| track_known_publishers(task_catalogue, task_locate, work));
        Ok(Self {
            network,
            store,
            transfer,
            locate,
            replicate,
            ingest,
            fetch,
            catalogue,
            #[cfg(feature = "simulated")]
            publisher,
            catalogue_sync,
            audit,
            copy_check: CopyCheck::new(repair.clone(), top_tasks.clone()),
            repair,
            leaving,
            archive,
            pin,
            scrub,
            inspect,
            fs,
            sync,
            replicas,
            trash_period,
            workers,
            top_tasks,
        })
    }

    /// Stops all background work top-down, within `grace`. The network and the store stay open.
    pub async fn stop(&self, grace: Duration) {
        self.workers.stop(grace).await;
    }
}

/// Marks each storing peer that this node meets as a known publisher in the catalogue.
async fn track_known_publishers(catalogue: Catalogue, locate: LocateService, work: WorkerHandle) {
    let mut changes = locate.changes();
    loop {
        catalogue.add_known_publishers(locate.last_seen().into_keys());
        work.idle();
        if changes.changed().await.is_err() {
            return;
        }
    }
}
