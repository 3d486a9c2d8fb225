//! The versioned file system, through which all frontends create and read versions (`docs/dev/file-system.md`).
//!
//! A frontend reads through a [`View`] or by [reference](read), and writes through a [`Transaction`]. Every version
//! goes through [`commit`], which checks the name's [`claim`], applies its [retention](past::retention) and asks the
//! peers to confirm the result. Writes that are acknowledged before publication wait in the [`journal`]. Edits of an
//! outdated head are reapplied by [`rebase`].
//!
//! [`past`] reads the history of a name from its versions. A [`two_way`] name has no claim and needs no rebase, because
//! its versions are merged. [`drive`] offers POSIX operations on all names. [`database`] keeps SQLite databases
//! together with their logs.

mod error;
mod features;
mod history;
mod names;
mod records;
#[cfg(test)]
mod tests;
pub mod trees;
mod writer;

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use p2p_node_cluster::{
    copies::{
        archive::ArchiveRecords, baseline::Baselines, fetch::FetchService, locate::LocateService,
        references::ReferenceTable, repair::RepairService, replicate::ReplicateService, transfer::TransferService,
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

pub use self::{
    error::FsError,
    features::{
        conflicts::nextcloud::original_name,
        erase::{
            BackupErasure, ContentSurvey, EntryMark, ErasePlan, EraseTarget, ErasedPaths, ErasureWait, LinkErasure,
            RequestedErasure, SaltedHash, UnfinishedErasure,
        },
        grants::review::{GrantState, ReviewedAnchor},
        read::whole_file::WholeFile,
        repair::{EntryGap, LostLeaf, VersionGaps},
        replica_count::{AilingName, NameHealth, ReplicaCount, ReplicaCountOutcome},
        repository::{BACKUP_MARK, MAX_LOCK_BYTES, REPOSITORY_CONFIG, REPOSITORY_FOLDERS, is_restic_id},
        sites::SiteShortfall,
        what_if::LossForecast,
    },
    features::{drive, keyless, search, upload},
    history::{
        ChangeCounts, DroppedVersion, FileChange, FileChangeKind, ForgetMode, Forgotten, NameUsage, Past, PathVersion,
        RemovedEntry, RemovedPath, SharedDrop,
        overwrite::ErasureProgress,
        remove::RemovalTarget,
        rewrites::{RewriteUndo, VersionMark, text::is_ordinary_text},
        rules::trash::is_scratch,
    },
    names::folder_base,
    names::{
        anchor::PathAnchor,
        claim::{Author, StandInNames, SyncedSource},
        database::{DatabaseLogs, database_of},
        fate::{FolderFate, FolderTrace},
        login::{LoginAccount, LoginMark, SpaceClaim},
        notices::FsNotice,
        reference::TypedReference,
        view::{FsEntry, OmittedEntries, StoredLeaves, StoredNode, View, ViewedEntry, WalkedEntry},
    },
    writer::two_way,
    writer::{
        commit::{CopyWait, Receipt, VersionRemark},
        copy_count::CopyCount,
        journal::{UnpublishedWrites, protect_unpublished},
        save_state::{GapKind, Proof, SaveCheck, SaveGap, SaveState},
        side_effects::is_side_effect,
        transaction::{
            AddSource, ChunkStaging, Durability, If, KeyChoice, StagedFile, Transaction, TreeParent, TreeRequest,
        },
    },
};
use self::{
    features::search::SearchService,
    trees::UseCache,
    writer::{journal::JournalTotals, volume::VolumeShared},
};
pub use p2p_node_cluster::{
    copies::{
        fetch::{ChunkSource, FetchError, FetchJob},
        replicate::ReplicationReport,
    },
    names::{
        catalogue::{CatalogueChange, ChangeKind, PublishError},
        catalogue_sync::Confirmation,
    },
};
pub use p2p_node_content::scanner::is_log_header;

type Result<T, E = FsError> = std::result::Result<T, E>;

/// The services and settings that the file system depends on.
#[derive(Debug)]
#[allow(missing_docs)] // The types document the fields.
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

/// Handle to the file system. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Fs {{ .. }}")]
pub struct Fs {
    deps: Arc<FsDeps>,
    shared: Arc<FsShared>,
    /// The device login that this handle [serves](Self::for_login), if any.
    login: Option<Arc<dyn LoginAccount>>,
}

#[derive(Default)]
struct FsShared {
    /// Per-name write state, keyed by the name in composed Unicode form.
    volumes: Mutex<HashMap<String, Arc<VolumeShared>>>,
    /// The names whose acknowledged writes are not on other machines yet.
    journals: Mutex<BTreeMap<String, JournalTotals>>,
    acknowledgements: writer::save_state::acknowledgements::Acknowledgements,
    /// The notices as they were last listed.
    last_notices: Mutex<Vec<FsNotice>>,
    uses: UseCache,
    anchors: features::grants::review::AnchorReviews,
    erasures: history::overwrite::Erasures,
    erasure_jobs: features::erase::ErasureJobs,
    arrivals: writer::database_arrivals::DatabaseArrivals,
    landmarks: writer::limited::LandmarkCache,
    recent_puts: writer::journal::RecentPuts,
    /// Whether the catalogue has been in sync with all connected peers at some point since the node started.
    has_caught_up: AtomicBool,
    search: SearchService,
    synced: OnceLock<Box<names::claim::SourceLookup>>,
}

impl Fs {
    /// Returns whether this machine treats two machines as a complete network.
    pub fn pair_policy(&self) -> PairPolicy {
        self.deps.pair_policy
    }

    /// Starts the file system, and resumes publishing the writes left by an earlier run.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn start(deps: FsDeps) -> Result<Self, StoreError> {
        let fs = Self { deps: Arc::new(deps), shared: Arc::default(), login: None };
        fs.load_erasures()?;
        fs.start_acknowledgements()?;
        fs.resume_volumes()?;
        drop(fs.deps.tasks.serve("needs of waiting writes", fs.clone().report_needed_chunks()));
        fs.past().start_retention();
        fs.past().start_erasures();
        if fs.shares_names() {
            fs.start_merger();
            fs.past().watch_drops();
        }
        Ok(fs)
    }
}

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [
        names::folder_base::FORMATS,
        writer::journal::record::FORMATS,
        names::notices::FORMATS,
        history::dropped::FORMATS,
        history::overwrite::FORMATS,
        history::retention::FORMATS,
        history::trash::FORMATS,
        writer::rebase::FORMATS,
        features::repository::FORMATS,
        history::rewrites::FORMATS,
        writer::save_state::acknowledgements::FORMATS,
        writer::two_way::added::FORMATS,
        names::view::dates::FORMATS,
    ]
    .concat()
}
