//! Starts a node's services bottom-up, and stops them top-down.
//!
//! [`Services`] holds everything above the network handle and the store, so a simulated network with an in-memory store
//! runs the same code as a daemon. [`LocalNode`] adds the data directory, the identity and the swarm.

mod change_log;
mod lock_out;
mod membership;
mod network_file;
mod network_move;
pub(crate) mod new_identity;
mod open_writes;
mod origins;
mod role;
mod rotation;
mod services;
mod site;
mod upgrade;
mod watcher;

use std::{
    num::NonZeroU64,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt as _;
use libp2p::{Multiaddr, PeerId, identity::Keypair, multiaddr::Protocol};
use p2p_node_backup::{BackupDeps, BackupService, FriendLinks};
use p2p_node_cluster::{
    copies::{archive, locate::LocateService, read_cache::ReadCache},
    maintenance::{duplicate_identity, duplicate_identity::DuplicateDetector, key_rotation, peer_cache},
    names::{
        catalogue::{Catalogue, CatalogueStartError},
        catalogue_sync,
    },
    peers::{clock_check, clock_check::WrongClock, member_list},
};
use p2p_node_folder::sync::SyncService;
use p2p_node_net as net;
use p2p_node_net::{Keyring, Listen, NetDriver, NetError, Network, TransportKind, address, pair::PairHost};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{
    boxed,
    worker::{TaskGroup, WorkerHandle},
};
use p2p_node_vfs::Fs;
use p2p_protocol::{
    Label,
    admission::{Admission, InvalidRotation, JoinCode},
    catalogue::{CatalogueLimits, MAX_ENTRIES, PRIVATE_ENTRIES},
    fresh::MEMBER_TTL,
    replication,
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::site::OwnPlace;
use self::{
    change_log::ChangeLog,
    membership::{ResolvedNetwork, resolve_network},
};
pub use self::{
    membership::{enter_network, is_excluded},
    network_move::{MoveOptions, move_into},
    new_identity::{IdentityChange, renew_identity},
    open_writes::OpenWrites,
    rotation::RotationOutcome,
    services::{ServiceConfig, Services},
};
use crate::{
    backups::NodeBackups,
    devices::{DeviceAccount, seen::SeenPruning},
    friends::NodeFriends,
    health::{self, Monitor, UnsavedChanges},
    https::HttpsCertificate,
    identity::{self, IdentityError, logins::DeviceLogins, network::SavedNetwork, web::ReplacedAccess},
    report::LoginLine,
    settings::{DEFAULT_PORT, MachineRole, Settings},
    shares::{self, Shares},
};

/// The port that was chosen when the default port was in use.
const PORT: RecordTable<u16> = RecordTable::new(
    RecordKind::Port,
    |port| Bytes::from(port.to_string()),
    |_, value| std::str::from_utf8(value).ok()?.parse().ok(),
);
pub(crate) const FORMATS: StoredFormats = &[&PORT];

/// Shutdown timeouts for background work and then for the store's last writes. A whole stop may take 10 s.
const WORKERS_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(4);

/// An error from starting or stopping a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The data directory does not exist and cannot be created.
    #[error("cannot create the data directory {}: {why}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// Opening the store panicked: a bug.
    #[error("opening the store failed")]
    Opening,
    /// The data directory has content and belongs to a different network than the requested one.
    #[error("{} has content from {kept}, so it cannot join {wanted}", path.display())]
    OtherNetwork {
        /// The directory.
        path: PathBuf,
        /// Description of the current network: its name, and details that distinguish it from others of that name.
        kept: String,
        /// Description of the requested network.
        wanted: String,
    },
    /// The data directory has been in a network, but its network file no longer identifies which one.
    #[error(
        "This machine cannot identify its network, because {} {why}. Its files are untouched",
        path.join(identity::network::FILE).display()
    )]
    UnknownNetwork {
        /// The directory.
        path: PathBuf,
        /// What is wrong with the network's file.
        why: String,
    },
    /// Content is to be migrated out of an unknown network, but this encrypted name can be read only with that
    /// network's key.
    #[error(
        "{0} is encrypted, and could never be read again if this machine left its network without that network's key"
    )]
    SealedName(String),
    /// Part of the content to migrate to another network is missing on this machine.
    #[error(
        "This machine is missing parts of the content, so the other network could not read them: {} (incomplete \
         versions: {versions})",
        examples.join(", ")
    )]
    Incomplete {
        /// How many versions lack chunks.
        versions: u64,
        /// References to the first few incomplete versions.
        examples: Vec<String>,
    },
    /// The content could not be prepared for another network.
    #[error("This machine stays in its network, because its content cannot be migrated: {0}")]
    NotMoved(Box<p2p_node_content::migrate::MigrateError>),
    /// The data directory has no identity to replace.
    #[error("{} has no identity yet", .0.display())]
    NoIdentity(PathBuf),
    /// Duplicate identity detection failed to start.
    #[error("cannot check for other machines with the same identity: {0}")]
    Copies(#[from] duplicate_identity::DuplicateDetectorError),
    /// The network's key could not be changed.
    #[error("the network key was not changed: {0}")]
    Rotation(InvalidRotation),
    /// The machine is an archive, but its settings say that it should store no copies.
    #[error("An archive cannot be a light machine")]
    LightArchive,
    /// The settings name a site, but the network is open.
    #[error("Only a private network has sites")]
    SiteInOpenNetwork,
    /// The store's last writes took too long.
    #[error("the store did not finish its last writes in time")]
    NotClosed,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The identity or network files could not be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The network layer failed.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The catalogue failed to start.
    #[error(transparent)]
    Catalogue(#[from] CatalogueStartError),
}

type Result<T, E = NodeError> = std::result::Result<T, E>;

/// Handle to a running node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LocalNode {
    inner: Arc<NodeInner>,
    /// The file system as seen by a device's login. Set only in a handle that serves such a login.
    login_fs: Option<Fs>,
}

/// A weak handle to the node, used by the node's own tasks so that they do not keep it alive.
#[derive(Clone, Debug)]
pub(crate) struct WeakNode(Weak<NodeInner>);

impl WeakNode {
    pub(crate) fn upgrade(&self) -> Option<LocalNode> {
        self.0.upgrade().map(|inner| LocalNode { inner, login_fs: None })
    }
}

#[derive(derive_more::Debug)]
struct NodeInner {
    monitor: Arc<Monitor>,
    shares: Shares,
    backups: BackupService,
    bandwidth: net::BandwidthLimiter,
    logins: Arc<DeviceLogins>,
    https: Option<Arc<HttpsCertificate>>,
    /// The settings with which the node was started. They may contain secrets, such as an alert's URL.
    #[debug(skip)]
    settings: Settings,
    requested_change: watch::Sender<Option<Box<Settings>>>,
    /// Cancelled to ask the daemon to exit.
    exit: CancellationToken,
    open_writes: OpenWrites,
    seen_pruned: SeenPruning,
    services: Services,
    admission: Admission,
    keyring: Keyring,
    duplicate_detector: DuplicateDetector,
    expected_peers: Option<ExpectedPeers>,
    wrong_clock: watch::Receiver<Option<WrongClock>>,
    /// Cancelled to request a restart with a new identity or in another network.
    restart: CancellationToken,
    network_id: String,
    founded: bool,
    /// The network that this machine is to join next.
    requested: watch::Sender<Option<SavedNetwork>>,
    replaced_access: ReplacedAccess,
    lock_outs: lock_out::LockOutState,
    started: Instant,
    stopping: CancellationToken,
    /// The network's driver, until the node stops.
    driver: Mutex<Option<NetDriver>>,
}

/// Interval between root announcements: twice within the 24 h or more that provider records live (libp2p kad-dht spec).
const ANNOUNCE_INTERVAL: Duration = Duration::from_hours(12);
/// Pause between two roots, because a peer accepts at most 100 DHT requests per second.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(20);

/// The peers and addresses that a node tried to reach at startup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpectedPeers {
    /// Peers from earlier runs that are still members.
    pub remembered: Vec<PeerId>,
    /// Addresses from the settings or the join code.
    pub addresses: Vec<Multiaddr>,
}

/// The details that a daemon prints once it is ready.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReadyInfo {
    /// This node's peer id.
    pub peer_id: String,
    /// Bound listen addresses, each ending in `/p2p/…`.
    pub listen: Vec<String>,
    /// Display name of the network.
    pub network: String,
    /// Whether the network requires admission.
    pub private: bool,
    /// Whether this start created the network, because none was configured.
    pub founded: bool,
}

impl LocalNode {
    /// Opens the store (taking the data directory's lock first), joins the network, starts the services.
    #[boxed]
    pub async fn start(mut settings: Settings) -> Result<Self> {
        let store = match network_move::open_store(&settings.data_dir, settings.capacity_bytes).await {
            Err(NodeError::Store(StoreError::Unconverted)) => upgrade::open_converted_copy(&mut settings).await?,
            opened => opened?,
        };
        let bandwidth = net::BandwidthLimiter::new(net::BandwidthLimits {
            upload: NonZeroU64::new(settings.upload_rate),
            download: NonZeroU64::new(settings.download_rate),
        });
        let tuning = net::NetTuning { bandwidth: bandwidth.clone(), ..net::NetTuning::default() };
        let pairs = PairHost::Real { listen: settings.listen.clone(), bandwidth, multicasts: settings.mdns };
        Self::start_on(settings, store, rand::random(), pairs, |config| net::start_tuned(config, tuning)).await
    }

    /// Starts a complete node on a simulated network and the given store. The data directory must exist, and holds all
    /// other state, such as the identity.
    #[cfg(feature = "simulated")]
    #[boxed]
    pub async fn start_simulated(
        settings: Settings,
        store: Store,
        network: &net::simulated::SimulatedNetwork,
        seed: u64,
    ) -> Result<Self> {
        network_move::finish(&settings.data_dir, &store).await?;
        let connect = |config: net::NetConfig| {
            std::future::ready(Ok(network.start(config.keypair.public().into(), config.keyring)))
        };
        Self::start_on(settings, store, seed, PairHost::Simulated, connect).await
    }

    async fn start_on<F: Future<Output = Result<(Network, NetDriver), NetError>>>(
        mut settings: Settings,
        store: Store,
        seed: u64,
        pairs: PairHost,
        connect: impl FnOnce(net::NetConfig) -> F,
    ) -> Result<Self> {
        if settings.ephemeral {
            store.make_ephemeral();
        }
        if settings.role == MachineRole::Light {
            store.make_light();
        }
        let opened = settings.clone();
        let OpenedDataDir { store, keypair, network_state, known, port } =
            tokio::task::spawn_blocking(move || open(&opened, store)).await.map_err(|_| NodeError::Opening)??;
        // A data directory stays ephemeral without the option.
        settings.ephemeral = store.is_ephemeral();
        let joining = async {
            let keypair = new_identity::activate_pending(&settings.data_dir, &store, keypair).await?;
            if network_state.is_first_start {
                let alone = match network_state.saved.admission {
                    Admission::Open(_) => settings.bootstrap.is_empty() && known.is_empty(),
                    Admission::Invited(_) => network_state.saved.founded,
                };
                catalogue_sync::record_log_origin(&store, &keypair.public().to_peer_id(), alone).await?;
                catalogue_sync::record_joining(&store, !alone && !is_founderless_test()).await?;
            }
            let opened = OpenedDataDir { store: store.clone(), keypair, network_state, known, port };
            Self::join(&settings, opened, seed, pairs, connect).await
        };
        let started: Result<Self> = joining.await;
        if started.is_err() {
            // The data directory's lock must be released after any failure.
            let _ = store.close().await;
        }
        started
    }

    async fn join<F: Future<Output = Result<(Network, NetDriver), NetError>>>(
        settings: &Settings,
        OpenedDataDir { store, keypair, network_state, known, port }: OpenedDataDir,
        seed: u64,
        pairs: PairHost,
        connect: impl FnOnce(net::NetConfig) -> F,
    ) -> Result<Self> {
        let ResolvedNetwork { saved: SavedNetwork { admission, founded }, membership, founded_now, .. } = network_state;
        let lock_outs = lock_out::LockOutState::open(&settings.data_dir, &membership).await;
        let keyring = Keyring::from(membership.clone());
        p2p_node_cluster::names::catalogue::refuse_forgotten(&store, &keyring, &keypair.public().to_peer_id())?;
        // Subscribe before the network starts, because the first connection may deliver a new key.
        let key_changes = keyring.changes();
        // Admitted members are trusted at once.
        let newcomer = if membership.is_private() { Duration::ZERO } else { settings.duty.newcomer };
        let is_private = membership.is_private();
        let is_archive = resolve_archive(settings, &store).await?;
        // A simulated machine must not depend on the computer that runs it.
        let has_battery = matches!(pairs, PairHost::Real { .. }) && p2p_node_platform::machine::has_battery();
        let place = OwnPlace::resolve(settings, &store, &membership, has_battery).await?;
        let location = place.location;
        let replication = replication::RepairConfig { newcomer, is_private, is_archive, location, ..settings.duty };
        let met = known.iter().filter_map(|known| Some((known.peer, known.first_storing_ago?))).collect();
        let default_entries = if membership.is_private() { PRIVATE_ENTRIES } else { MAX_ENTRIES };
        let is_established =
            |known: &&peer_cache::CachedPeer| known.first_storing_ago.is_some_and(|ago| ago >= newcomer);
        let established: Vec<_> = known.iter().filter(is_established).map(|known| known.peer).collect();
        let storing: Vec<_> = known.iter().filter_map(|known| Some((known.peer, known.last_storing_ago?))).collect();
        let log = {
            let names = known
                .iter()
                .filter(|_| membership.is_private())
                .map(|known| (known.peer, known.label.clone().unwrap_or_else(|| known.peer.to_string())));
            let joined = known.is_empty() && !founded;
            ChangeLog::new(Instant::now().into_std(), replication.repair_delay, names, joined, membership.key_version())
        };
        let listen = if settings.listen.is_empty() {
            Listen::Default { ports: [DEFAULT_PORT].into_iter().chain(port).collect() }
        } else {
            Listen::Exact(settings.listen.clone())
        };
        let labels = known.iter().filter_map(|known| Some((known.peer, Label::new(known.label.as_ref()?)))).collect();
        let expected = ExpectedPeers {
            remembered: known.iter().map(|known| known.peer).filter(|peer| !membership.is_excluded(peer)).collect(),
            addresses: bootstrap(settings, &admission, known.iter().all(|known| known.last_seen_ago > MEMBER_TTL)),
        };
        let has_others =
            (membership.is_private() && !founded) || !expected.remembered.is_empty() || !settings.bootstrap.is_empty();
        let (network, driver) = connect(net::NetConfig {
            keypair: keypair.clone(),
            keyring: keyring.clone(),
            listen,
            bootstrap: expected.addresses.clone(),
            known: known.iter().map(|known| (known.peer, known.addresses.clone())).collect(),
            mdns: settings.mdns,
            transport: TransportKind::Real,
            relays: settings.relay,
        })
        .await?;
        if settings.listen.is_empty() {
            remember_port(&store, &network, port).await;
        }
        let config = ServiceConfig {
            network_name: membership.id(),
            label: settings.label.clone(),
            replication,
            scrub_period: settings.scrub_period,
            trash_period: settings.trash_period,
            replicas: settings.replicas,
            pair_policy: settings.pair_policy,
            limits: CatalogueLimits::with_total(settings.catalogue_entries.unwrap_or(default_entries)),
            keyring: Some(keyring.clone()),
            data_dir: Some(settings.data_dir.as_path()),
            cache_bytes: if store.takes_copies() {
                0
            } else {
                settings.capacity_bytes.unwrap_or(ReadCache::DEFAULT_BYTES)
            },
            seed,
        };
        if new_identity::is_renewed(&store, &network.local())? {
            network.rejoin().await;
        }
        let moved = new_identity::has_moved(&settings.data_dir, &store, &network.local()).await?;
        let services = Services::build(network.clone(), store.clone(), keypair.clone(), config).await?;
        services.catalogue.add_known_publishers(storing.iter().map(|(peer, _)| *peer));
        if !settings.trash_unnamed {
            services.catalogue.skip_trash_for_unnamed();
        }
        services.repair.restore_established(established);
        services.repair.restore_meetings(met);
        services.locate.restore_peers(storing);
        services.locate.restore_labels(labels);
        peer_cache::fill_member_list(services.catalogue.member_list(), &known);
        if !place.has_battery {
            services.transfer.allow_lending();
        }
        // Load the monitor before anything expires entries of the member list, because its saved status reports say
        // which machines are monitored and must be kept.
        let monitor = Monitor::open(settings, &membership, &services, place);
        services.leaving.start(&services.top_tasks).await?;
        upgrade::republish(&services, &keypair, &settings.data_dir).await?;
        let bandwidth = pairs.bandwidth();
        let links = Arc::new(FriendLinks::new(pairs, keypair.clone()));
        let name = membership.id().to_owned();
        let (locate, catalogue) = (services.locate.clone(), services.catalogue.clone());
        let duplicate_detector = duplicate_identity::start(
            (network.clone(), store.clone()),
            (keypair, &name, moved),
            (catalogue.clone(), services.catalogue_sync.clone()),
            &services.top_tasks,
        )
        .await?;
        if membership.is_private() {
            key_rotation::start(
                network.clone(),
                keyring.clone(),
                locate.clone(),
                services.catalogue_sync.clone(),
                &services.top_tasks,
            )
            .await?;
            let (directory, name) = (settings.data_dir.clone(), admission.name().to_owned());
            let local = network.local();
            services.top_tasks.spawn("writing keys", |work| {
                rotation::persist_key_changes(directory, (local, name), key_changes, work)
            });
        }
        let wrong_clock =
            clock_check::start(network.clone(), &name, membership.is_private(), &services.top_tasks).await?;
        let sources = change_log::sampler::SamplerDeps {
            network: network.clone(),
            keyring: keyring.clone(),
            locate: services.locate.clone(),
            repair: services.repair.clone(),
            store: services.store.clone(),
        };
        services.top_tasks.spawn("journal", |work| change_log::sampler::run(sources, log, work));
        services.top_tasks.spawn("remembering peers", |work| {
            peer_cache::run(network.clone(), store, locate.clone(), catalogue.member_list().clone(), name, known, work)
        });
        services
            .top_tasks
            .spawn("announcing roots", |work| announce(network, services.locate.clone(), catalogue, work));
        let own_changes = UnsavedChanges::new(&services, monitor.clone());
        let all_changes = own_changes.clone();
        let backups = BackupService::start(BackupDeps {
            unsaved: Box::new(move || own_changes.own()),
            horizon: Box::new(move || all_changes.horizon()),
            fs: services.fs.clone(),
            store: services.store.clone(),
            data_dir: settings.data_dir.clone(),
            scratch: p2p_node_content::ingest::scratch(Some(&settings.data_dir)),
            network_id: membership.id().to_owned(),
            bandwidth: bandwidth.clone(),
            links,
            tasks: services.top_tasks.clone(),
        });
        let https = HttpsCertificate::start(settings, &services.top_tasks).await;
        let node = Self {
            login_fs: None,
            inner: Arc::new(NodeInner {
                monitor,
                shares: Shares::open(settings, membership.id(), services.store.unreadable()),
                backups,
                bandwidth,
                logins: Arc::new(DeviceLogins::open(&settings.data_dir, services.store.unreadable())),
                settings: settings.clone(),
                https,
                requested_change: watch::Sender::default(),
                exit: CancellationToken::new(),
                open_writes: OpenWrites::default(),
                seen_pruned: SeenPruning::default(),
                services,
                admission,
                keyring,
                duplicate_detector,
                expected_peers: has_others.then_some(expected),
                wrong_clock,
                restart: CancellationToken::new(),
                network_id: membership.id().to_owned(),
                founded: founded_now,
                requested: watch::Sender::default(),
                replaced_access: ReplacedAccess::default(),
                lock_outs,
                started: Instant::now(),
                stopping: CancellationToken::new(),
                driver: Mutex::new(Some(driver)),
            }),
        };
        // The last run may have stopped after saving a new key but before saving the new token. Finish that now, before
        // any frontend serves requests.
        node.apply_lock_outs().await;
        lock_out::follow_keys(&node);
        health::start(&node).await?;
        drop(node.tasks().serve("grants", shares::reviews::run(node.downgrade())));
        shares::revocations::start(&node);
        crate::erase::start(&node);
        let overwriting = futures::future::join(
            crate::overwrite::run(node.downgrade()),
            crate::overwrite::announce(node.downgrade()),
        );
        drop(node.tasks().serve("erasure", overwriting));
        Ok(node)
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.inner))
    }

    pub(crate) fn shares(&self) -> &Shares {
        &self.inner.shares
    }

    pub(crate) fn key_version(&self) -> usize {
        self.inner.keyring.current().key_version()
    }

    /// Returns the devices that are logged in to the dashboard.
    pub fn logins(&self) -> &Arc<DeviceLogins> {
        &self.inner.logins
    }

    /// Returns the monitor, which watches the network's health and holds the alerts.
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.inner.monitor
    }

    /// Returns the mounts, which must save their open files before the node stops.
    pub fn open_writes(&self) -> &OpenWrites {
        &self.inner.open_writes
    }

    pub(crate) fn seen_pruned(&self) -> &SeenPruning {
        &self.inner.seen_pruned
    }

    /// Returns the token that is cancelled to ask the daemon to exit.
    pub fn exit_request(&self) -> &CancellationToken {
        &self.inner.exit
    }

    /// Returns the details for the `ready` line.
    pub fn ready(&self) -> ReadyInfo {
        let local = self.inner.services.network.local();
        let table = Arc::clone(&self.inner.services.network.peers().borrow());
        ReadyInfo {
            peer_id: local.to_string(),
            listen: table.listen.iter().map(|address| address.clone().with(Protocol::P2p(local)).to_string()).collect(),
            network: self.network_name().to_owned(),
            private: self.join_code().is_some(),
            founded: self.inner.founded,
        }
    }

    /// Rejects new work, ends running work and closes the store, all within 10 s. A second call does nothing.
    pub async fn stop(&self) -> Result<()> {
        self.inner.stopping.cancel();
        let Some(driver) = self.inner.driver.lock().await.take() else { return Ok(()) };
        self.inner.services.stop(WORKERS_STOP_TIMEOUT).await;
        self.inner.services.leaving.say_farewell().await;
        let Services { network, store, locate, .. } = &self.inner.services;
        peer_cache::finish(network, store, locate, &self.inner.network_id).await;
        tokio::join!(driver.stop(), self.inner.backups.disconnect());
        self.inner.monitor.save_at_stop().await;
        let references = self.inner.services.repair.deps().references.clone();
        let saving = tokio::task::spawn_blocking(move || references.save_clock());
        let _only_delays_periods = tokio::time::timeout(Duration::from_secs(1), saving).await;
        let logins = self.logins().clone();
        if !logins.list().is_empty() {
            let saving = tokio::task::spawn_blocking(move || logins.save_or_warn());
            let _disk_hangs = tokio::time::timeout(Duration::from_secs(1), saving).await;
        }
        let closed = tokio::time::timeout(STORE_CLOSE_TIMEOUT, store.close()).await;
        Ok(closed.map_err(|_| NodeError::NotClosed)??)
    }

    /// Returns the settings with which the node was started.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Returns the limiter that all traffic outside the local network shares.
    pub fn bandwidth(&self) -> &net::BandwidthLimiter {
        &self.inner.bandwidth
    }

    /// Returns the node's services.
    pub fn services(&self) -> &Services {
        &self.inner.services
    }

    /// Returns the file system, through which the frontends read and change names.
    pub fn fs(&self) -> &Fs {
        self.login_fs.as_ref().unwrap_or(&self.inner.services.fs)
    }

    /// Returns the handle that a frontend uses to serve a request. If the request comes from a device's `login`, the
    /// handle enforces that login's limits.
    #[must_use]
    pub fn for_login(&self, login: Option<&LoginLine>) -> Self {
        let node = Self { inner: self.inner.clone(), login_fs: None };
        let account = login.map(|login| DeviceAccount { node: node.clone(), login: login.clone() });
        Self { login_fs: account.map(|account| node.fs().for_login(Arc::new(account))), ..node }
    }

    /// Returns a handle to the backups, which are stored outside the network.
    pub fn backups(&self) -> NodeBackups<'_> {
        NodeBackups { node: self, service: &self.inner.backups }
    }

    /// Returns a handle to the friends whose backups this machine keeps.
    pub fn friends(&self) -> NodeFriends<'_> {
        NodeFriends { backups: &self.inner.backups }
    }

    /// Returns the synced folders.
    pub fn folders(&self) -> &SyncService {
        &self.inner.services.sync
    }

    /// Returns the task group for work above the services. It stops first.
    pub fn tasks(&self) -> &TaskGroup {
        &self.inner.services.top_tasks
    }

    /// Returns the detector of other machines that use this node's identity.
    pub fn copies(&self) -> &DuplicateDetector {
        &self.inner.duplicate_detector
    }

    /// Returns the peers that the node tried to reach, or `None` if it knew of no other member at startup.
    pub fn expected_peers(&self) -> Option<&ExpectedPeers> {
        self.inner.expected_peers.as_ref()
    }

    /// Subscribes to reports that this machine's clock is wrong.
    pub fn wrong_clock(&self) -> watch::Receiver<Option<WrongClock>> {
        self.inner.wrong_clock.clone()
    }

    /// Returns whether an add skips unreadable files by default instead of failing.
    pub fn keeps_going(&self) -> bool {
        self.inner.settings.keep_going
    }

    /// Returns the network's display name.
    pub fn network_name(&self) -> &str {
        self.inner.admission.name()
    }

    /// Returns the id by which members identify the network.
    pub fn network_id(&self) -> &str {
        &self.inner.network_id
    }

    /// Returns a code that lets another machine join through this node, or `None` in an open network.
    pub fn join_code(&self) -> Option<JoinCode> {
        let listen = address::endpoints(&self.inner.services.network.peers().borrow().listen);
        JoinCode::from_membership(&self.inner.keyring.current(), self.network_name(), &listen)
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.inner.settings.data_dir
    }

    /// Returns the channel that tells the dashboard of a new token.
    pub fn replaced_access(&self) -> &ReplacedAccess {
        &self.inner.replaced_access
    }

    /// Returns the time since the node started.
    pub fn uptime(&self) -> Duration {
        self.inner.started.elapsed()
    }

    /// Returns a token that is cancelled when the node begins to stop. Callers must then end their work and start no
    /// more.
    pub fn stopping(&self) -> CancellationToken {
        self.inner.stopping.clone()
    }
}

/// Periodically announces this node's published roots as provider records, which peers keep only in memory and expire.
async fn announce(network: Network, locate: LocateService, catalogue: Catalogue, work: WorkerHandle) {
    loop {
        locate.discovered().await;
        let local = network.local();
        let mut entries = catalogue.list();
        let mut done = 0;
        while let Some(entry) = entries.next().await {
            let publication = match entry {
                Ok(publication) if publication.publisher == local => publication,
                Ok(_) => continue,
                Err(error) => {
                    tracing::debug!(%error, "not every root was announced as a provider record");
                    break;
                }
            };
            work.working(done, None);
            done += 1;
            match network.provide(publication.root.hash.to_bytes().to_vec()).await {
                Ok(()) => {}
                Err(NetError::Stopped) => return,
                Err(error) => {
                    tracing::debug!(root = %publication.root, %error, "a root was not announced as a provider record");
                }
            }
            tokio::time::sleep(ANNOUNCE_PAUSE).await;
        }
        let next = Instant::now() + ANNOUNCE_INTERVAL;
        work.waiting(next);
        tokio::time::sleep_until(next).await;
    }
}

struct OpenedDataDir {
    store: Store,
    keypair: Keypair,
    network_state: ResolvedNetwork,
    known: Vec<peer_cache::CachedPeer>,
    port: Option<u16>,
}

fn open(settings: &Settings, store: Store) -> Result<OpenedDataDir> {
    if store.is_ephemeral() && settings.network.is_none() && !settings.data_dir.join(identity::network::FILE).exists() {
        return Err(IdentityError::NotEphemeral("it has no network to join").into());
    }
    // The data directory is locked, so no other process can create the identity in between.
    let created = !settings.data_dir.join(identity::FILE).exists();
    let keypair = identity::load_or_create(&settings.data_dir)?;
    let named = settings.network.clone().map(|admission| SavedNetwork { admission, founded: false });
    let mut network_state = resolve_network(&settings.data_dir, &store, named)?;
    network_state.is_first_start |= created || upgrade::is_unstarted(&store)?;
    upgrade::restore_peers(&store, &network_state.saved.admission)?;
    let known = peer_cache::load(&store, network_state.saved.admission.membership().id())?;
    let is_used = !known.is_empty() || store.usage().bytes > 0;
    if member_list::was_ephemeral(&store, &keypair.public().to_peer_id())? {
        // Stay ephemeral even if restarted without `--ephemeral`, so that a container is never given copies to store.
        tracing::info!("This data directory belongs to an ephemeral machine, which holds no copies.");
        store.make_ephemeral();
    } else if store.is_ephemeral() && is_used && network_state.membership.is_private() {
        // A permanent member must not become ephemeral, because its peers would no longer notice the loss of its
        // folders, copies and alerts.
        return Err(IdentityError::NotEphemeral("it is a permanent member of its network").into());
    }
    let port = PORT.get_readable(&store, PORT.prefix())?;
    Ok(OpenedDataDir { store, keypair, network_state, known, port })
}

/// Returns whether this machine is an archive, and saves that setting. A setting that is refused is not saved.
async fn resolve_archive(settings: &Settings, store: &Store) -> Result<bool> {
    let is_wanted = match settings.archive {
        Some(is_wanted) => is_wanted,
        None => archive::resolve_setting(store, None).await?,
    };
    if is_wanted && !store.takes_copies() {
        return Err(NodeError::LightArchive);
    }
    Ok(archive::resolve_setting(store, settings.archive).await?)
}

/// Returns the bootstrap addresses: from the settings, or else from the join code if no peer is known yet.
fn bootstrap(settings: &Settings, admission: &Admission, alone: bool) -> Vec<Multiaddr> {
    match admission {
        Admission::Invited(code) if alone && settings.bootstrap.is_empty() => {
            code.endpoints().iter().flat_map(address::from_endpoint).collect()
        }
        _ => settings.bootstrap.clone(),
    }
}

/// Saves a port that was chosen because the default was in use, so that the daemon keeps one address for as long as
/// that is the case.
async fn remember_port(store: &Store, network: &Network, before: Option<u16>) {
    let table = Arc::clone(&network.peers().borrow());
    let port = table.listen.iter().flat_map(Multiaddr::iter).find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    });
    let Some(port) = port.filter(|port| *port != DEFAULT_PORT) else { return };
    tracing::info!("port {DEFAULT_PORT} is in use; listening for other machines on port {port} until the next start");
    if Some(port) != before
        && let Err(error) = PORT.put(store, PORT.prefix(), &port).await
    {
        // This is not fatal: the next start just picks a free port again.
        tracing::warn!(%error, port, "cannot save the port for the next start");
    }
}

/// Returns whether this daemon runs in a test without a founder. Most tests give all daemons the same join code, so
/// there is no founder whose folders they could wait for.
fn is_founderless_test() -> bool {
    let [founderless, used] = ["P2P_TEST_FOUNDERLESS", "P2P_NODE_JOIN"].map(std::env::var_os);
    cfg!(feature = "simulated") && founderless.is_some() && founderless == used
}
