//! The node: builds the rooms bottom-up, stops them top-down.
//!
//! [`Rooms`] is everything above the network's handle and the store, so that a simulated fabric and a memory store carry
//! the very same code as a daemon does. [`Node`] adds what a process has: the data directory, the identity, the swarm.

mod belonging;
mod change_log;
mod journal;
mod moving;
mod renewing;
mod rooms;
mod rotating;
mod upgrading;

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt as _;
use libp2p::{Multiaddr, PeerId, identity::Keypair, multiaddr::Protocol};
use p2p_protocol::{
    Label,
    admission::{Admission, InvalidRotation, JoinCode},
    catalogue::{Limits, MAX_ENTRIES, PRIVATE_ENTRIES},
    duty,
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    belonging::{Belonging, belong},
    change_log::ChangeLog,
};
pub use self::{
    belonging::{enter, is_shut_out},
    moving::{MoveOptions, move_into},
    renewing::{Renewed, renew},
    rooms::{Rooms, Site},
    rotating::Rotated,
};
use crate::{
    identity::{self, IdentityError, network::Kept},
    net::{self, Driver, Keyring, Listen, NetError, Network, TransportKind, address},
    service::{
        catalogue::{Catalogue, StartError},
        clocks::{self, WrongClock},
        copies::{self, Copies},
        keys,
        locate::Locate,
        remember, sync,
        worker::Work,
    },
    settings::{DEFAULT_PORT, Settings},
    store::{Store, StoreError},
};

/// The log record that remembers the port of a node whose default port was taken.
const PORT_RECORD: &[u8] = b"setting/port";
/// How long background work, and then the store's last writes, may take to end before the node goes on stopping: all of
/// it has 10 s.
const WORKERS_GRACE: Duration = Duration::from_secs(2);
const STORE_GRACE: Duration = Duration::from_secs(4);

/// Why a node does not start, or does not stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// Its data directory is not there and cannot be made.
    #[error("cannot make the data directory {}: {why}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What the system says.
        why: std::io::Error,
    },
    /// Opening the store panicked: a bug.
    #[error("opening the store failed")]
    Opening,
    /// The data directory is of another network than the one that was named, and something is in it.
    #[error("{} has content of {kept}, and is not taken into {wanted}", path.display())]
    OtherNetwork {
        /// The directory.
        path: PathBuf,
        /// Its network: the name, and what tells it from another of that name.
        kept: String,
        /// And the other one.
        wanted: String,
    },
    /// Content that is to go into another network is not all on this machine.
    #[error(
        "This machine lacks parts of the content, which the other network could not read: {} (incomplete versions: {versions})",
        examples.join(", ")
    )]
    Incomplete {
        /// How many versions lack chunks.
        versions: u64,
        /// References of the first few.
        examples: Vec<String>,
    },
    /// The content could not be prepared for another network.
    #[error("This machine stays in its network, because its content cannot be taken along: {0}")]
    NotMoved(Box<crate::service::carry::CarryError>),
    /// There is no identity that another could take the place of.
    #[error("{} has no identity yet", .0.display())]
    NoIdentity(PathBuf),
    /// Copies of this machine cannot be looked for.
    #[error("cannot look for machines with this one's identity: {0}")]
    Copies(#[from] copies::StartError),
    /// The network's key could not be changed.
    #[error("the network keeps its key: {0}")]
    Rotation(InvalidRotation),
    /// The store's last writes took too long.
    #[error("the store did not finish its last writes in time")]
    NotClosed,
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The catalogue.
    #[error(transparent)]
    Catalogue(#[from] StartError),
}

type Result<T, E = NodeError> = std::result::Result<T, E>;

/// A running node: clone the handle freely.
#[derive(Clone, Debug)]
pub struct Node {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    rooms: Rooms,
    admission: Admission,
    keyring: Keyring,
    copies: Copies,
    expected_peers: Option<ExpectedPeers>,
    wrong_clock: watch::Receiver<Option<WrongClock>>,
    /// It is to be stopped, and to start as another one.
    renewing: CancellationToken,
    data_dir: PathBuf,
    network_id: String,
    founded: bool,
    /// The settings name the network, so that a restart would go back to it.
    is_set: bool,
    /// The network that this machine is to join next.
    requested: watch::Sender<Option<Kept>>,
    keep_going: bool,
    started: Instant,
    stopping: CancellationToken,
    /// The network's driver, until the node stops.
    driver: Mutex<Option<Driver>>,
}

/// How often roots are announced again: twice within the 24 h and more that provider records live (libp2p kad-dht spec).
const ANNOUNCE_EVERY: Duration = Duration::from_secs(12 * 60 * 60);
/// Between two of them: a peer hears a hundred a second of all that its DHT is told, and no more.
const ANNOUNCE_APART: Duration = Duration::from_millis(20);

/// Where a node looked for the other machines of its network when it started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpectedPeers {
    /// Machines of earlier runs that are still members.
    pub remembered: Vec<PeerId>,
    /// Addresses from the settings or the join code.
    pub addresses: Vec<Multiaddr>,
}

/// What a daemon says when it serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ready {
    /// This node.
    pub peer_id: String,
    /// Real addresses, `/p2p/…` at the end.
    pub listen: Vec<String>,
    /// What people call its network.
    pub network: String,
    /// Whether one has to be let in.
    pub private: bool,
    /// Whether the network was made just now, because none was named.
    pub founded: bool,
}

impl Node {
    /// Opens the store (taking the data directory's lock first), joins the network, starts the services.
    pub async fn start(settings: Settings) -> Result<Self> {
        let opened = settings.clone();
        let store = moving::open_store(&settings.data_dir, settings.capacity_bytes).await?;
        let Opened { store, keypair, belonging, known, port } =
            tokio::task::spawn_blocking(move || open(&opened, store)).await.map_err(|_| NodeError::Opening)??;
        let joining = async {
            let keypair = renewing::take_next(&settings.data_dir, &store, keypair).await?;
            if belonging.begins {
                let alone = match belonging.kept.admission {
                    Admission::Open(_) => settings.bootstrap.is_empty() && known.is_empty(),
                    Admission::Invited(_) => belonging.kept.founded,
                };
                sync::begins_with(&store, &keypair.public().to_peer_id(), alone).await.map_err(NodeError::from)?;
            }
            Self::join(&settings, store.clone(), keypair, belonging, known, port).await
        };
        let started = match joining.await {
            Ok(node) => node,
            Err(error) => {
                // Whatever failed, the lock must not outlive the attempt.
                let _ = store.close().await;
                return Err(error);
            }
        };
        Ok(started)
    }

    async fn join(
        settings: &Settings,
        store: Store,
        keypair: Keypair,
        belonging: Belonging,
        known: Vec<remember::Known>,
        port: Option<u16>,
    ) -> Result<Self> {
        let Belonging { kept: Kept { admission, founded }, membership, founded_now, .. } = belonging;
        let keyring = Keyring::from(membership.clone());
        // Before the network starts: the first connection may bring a new key.
        let key_changes = keyring.changes();
        // Whoever was let in is no stranger.
        let newcomer = if membership.is_private() { Duration::ZERO } else { settings.duty.newcomer };
        let duty = duty::Settings { newcomer, ..settings.duty };
        let usual = if membership.is_private() { PRIVATE_ENTRIES } else { MAX_ENTRIES };
        let long = |known: &&remember::Known| known.stored_first.is_some_and(|ago| ago >= newcomer);
        let known_for_long: Vec<_> = known.iter().filter(long).map(|known| known.peer).collect();
        let storing: Vec<_> = known.iter().filter_map(|known| Some((known.peer, known.stored?))).collect();
        let log = {
            let names = known
                .iter()
                .filter(|_| membership.is_private())
                .map(|known| (known.peer, known.label.clone().unwrap_or_else(|| known.peer.to_string())));
            let joined = known.is_empty() && !founded;
            ChangeLog::new(Instant::now().into_std(), duty.repair_delay, names, joined, membership.key_version())
        };
        let listen = if settings.listen.is_empty() {
            Listen::Default { port: port.unwrap_or(DEFAULT_PORT) }
        } else {
            Listen::Exact(settings.listen.clone())
        };
        let labels = known.iter().filter_map(|known| Some((known.peer, Label::new(known.label.as_ref()?)))).collect();
        let expected = ExpectedPeers {
            remembered: known.iter().map(|known| known.peer).filter(|peer| !membership.is_out(peer)).collect(),
            addresses: bootstrap(settings, &admission, known.is_empty()),
        };
        let has_others =
            (membership.is_private() && !founded) || !expected.remembered.is_empty() || !settings.bootstrap.is_empty();
        let (network, driver) = net::start(net::Config {
            keypair: keypair.clone(),
            keyring: keyring.clone(),
            listen,
            bootstrap: expected.addresses.clone(),
            known: known.into_iter().map(|known| (known.peer, known.addresses)).collect(),
            mdns: settings.mdns,
            transport: TransportKind::Real,
            relays: settings.relay,
        })
        .await?;
        if settings.listen.is_empty() {
            remember_port(&store, &network, port).await;
        }
        let site = Site {
            network_name: membership.id(),
            label: settings.label.clone(),
            duty,
            scrub_period: settings.scrub_period,
            replicas: settings.replicas,
            limits: Limits::of(settings.catalogue_entries.unwrap_or(usual)),
            keyring: Some(keyring.clone()),
            data_dir: Some(settings.data_dir.as_path()),
            seed: rand::random(),
        };
        if renewing::is_renewed(&store, &network.local())? {
            network.rejoin().await;
        }
        let moved = renewing::has_moved(&settings.data_dir, &store, &network.local()).await?;
        let rooms = Rooms::build(network.clone(), store.clone(), keypair.clone(), site).await?;
        rooms.catalogue.know(storing.iter().map(|(peer, _)| *peer));
        rooms.keep.met(known_for_long);
        rooms.locate.recall(storing);
        rooms.locate.recall_labels(labels);
        upgrading::republish(&rooms, &keypair, &settings.data_dir).await?;
        let name = membership.id().to_owned();
        let (locate, catalogue) = (rooms.locate.clone(), rooms.catalogue.clone());
        let copies = copies::start(
            (network.clone(), store.clone()),
            (keypair, &name, moved),
            (catalogue.clone(), rooms.sync.clone()),
            &rooms.top,
        )
        .await?;
        if membership.is_private() {
            keys::start(network.clone(), keyring.clone(), &rooms.top).await?;
            let (directory, name) = (settings.data_dir.clone(), admission.name().to_owned());
            let local = network.local();
            rooms.top.spawn("writing keys", |work| rotating::keep(directory, (local, name), key_changes, work));
        }
        let wrong_clock = clocks::start(network.clone(), &name, membership.is_private(), &rooms.top).await?;
        let sources = journal::Sources {
            network: network.clone(),
            keyring: keyring.clone(),
            locate: rooms.locate.clone(),
            keep: rooms.keep.clone(),
            store: rooms.store.clone(),
        };
        rooms.top.spawn("journal", |work| journal::run(sources, log, work));
        rooms.top.spawn("remembering peers", |work| remember::run(network.clone(), store, locate.clone(), name, work));
        rooms.top.spawn("announcing roots", |work| announce(network, rooms.locate.clone(), catalogue, work));
        Ok(Self {
            inner: Arc::new(Inner {
                rooms,
                admission,
                keyring,
                copies,
                expected_peers: has_others.then_some(expected),
                wrong_clock,
                renewing: CancellationToken::new(),
                data_dir: settings.data_dir.clone(),
                network_id: membership.id().to_owned(),
                founded: founded_now,
                is_set: settings.network.is_some(),
                requested: watch::Sender::default(),
                keep_going: settings.keep_going,
                started: Instant::now(),
                stopping: CancellationToken::new(),
                driver: Mutex::new(Some(driver)),
            }),
        })
    }

    /// What `ready` says.
    pub fn ready(&self) -> Ready {
        let local = self.inner.rooms.network.local();
        Ready {
            peer_id: local.to_string(),
            listen: self.listen_addresses(),
            network: self.network_name().to_owned(),
            private: self.join_code().is_some(),
            founded: self.inner.founded,
        }
    }

    /// Takes no more work, ends what is under way, closes the store. Within 10 s. A second call does nothing.
    pub async fn stop(&self) -> Result<()> {
        self.inner.stopping.cancel();
        let Some(driver) = self.inner.driver.lock().await.take() else { return Ok(()) };
        self.inner.rooms.stop(WORKERS_GRACE).await;
        let Rooms { network, store, locate, .. } = &self.inner.rooms;
        remember::finish(network, store, locate, &self.inner.network_id).await;
        driver.stop().await;
        match tokio::time::timeout(STORE_GRACE, self.inner.rooms.store.close()).await {
            Ok(closed) => Ok(closed?),
            Err(_) => Err(NodeError::NotClosed),
        }
    }

    /// Its services.
    pub fn rooms(&self) -> &Rooms {
        &self.inner.rooms
    }

    /// What is known of other machines with this node's identity.
    pub fn copies(&self) -> &Copies {
        &self.inner.copies
    }

    /// Where it looked for other machines. `None`: as far as it knew at its start, its network had no other.
    pub fn expected_peers(&self) -> Option<&ExpectedPeers> {
        self.inner.expected_peers.as_ref()
    }

    /// What is wrong with this machine's clock, now and as it changes.
    pub fn wrong_clock(&self) -> watch::Receiver<Option<WrongClock>> {
        self.inner.wrong_clock.clone()
    }

    /// Whether an add takes the rest of a tree where something in it cannot be read, if its caller does not say.
    pub fn keeps_going(&self) -> bool {
        self.inner.keep_going
    }

    /// What people call its network.
    pub fn network_name(&self) -> &str {
        self.inner.admission.name()
    }

    /// What stands for it among its members.
    pub fn network_id(&self) -> &str {
        &self.inner.network_id
    }

    /// What lets another machine into its network, with this node to join through; `None`: it is an open one.
    pub fn join_code(&self) -> Option<JoinCode> {
        let listen = address::endpoints(&self.inner.rooms.network.peers().borrow().listen);
        JoinCode::of(&self.inner.keyring.now(), self.network_name(), &listen)
    }

    /// Its state on the disk.
    pub fn data_dir(&self) -> &Path {
        &self.inner.data_dir
    }

    /// How long it has run.
    pub fn uptime(&self) -> Duration {
        self.inner.started.elapsed()
    }

    /// Ends when the node begins to stop: nothing new is to be begun from then on, and what is under way is to end.
    pub fn stopping(&self) -> CancellationToken {
        self.inner.stopping.clone()
    }

    fn listen_addresses(&self) -> Vec<String> {
        let local = self.inner.rooms.network.local();
        let table = Arc::clone(&self.inner.rooms.network.peers().borrow());
        table.listen.iter().map(|address| address.clone().with(Protocol::P2p(local)).to_string()).collect()
    }
}

/// Announces the roots that this node published as provider records, now and again: peers keep those in memory, and not for ever.
async fn announce(network: Network, locate: Locate, catalogue: Catalogue, work: Work) {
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
            tokio::time::sleep(ANNOUNCE_APART).await;
        }
        let next = Instant::now() + ANNOUNCE_EVERY;
        work.waiting(next);
        tokio::time::sleep_until(next).await;
    }
}

struct Opened {
    store: Store,
    keypair: Keypair,
    belonging: Belonging,
    known: Vec<remember::Known>,
    port: Option<u16>,
}

fn open(settings: &Settings, store: Store) -> Result<Opened> {
    // The data directory is locked: nobody makes one in between.
    let made = !settings.data_dir.join(identity::FILE).exists();
    let keypair = identity::load_or_make(&settings.data_dir)?;
    let named = settings.network.clone().map(|admission| Kept { admission, founded: false });
    let mut belonging = belong(&settings.data_dir, &store, named)?;
    belonging.begins |= made || upgrading::is_unstarted(&store)?;
    upgrading::recall_peers(&store, &belonging.kept.admission)?;
    let known = remember::known(&store, belonging.kept.admission.membership().id())?;
    let port = store.record(PORT_RECORD)?.and_then(|value| std::str::from_utf8(&value).ok()?.parse().ok());
    Ok(Opened { store, keypair, belonging, known, port })
}

/// Where to join through: what the settings name, or for who knows nobody yet the addresses of the join code.
fn bootstrap(settings: &Settings, admission: &Admission, alone: bool) -> Vec<Multiaddr> {
    match admission {
        Admission::Invited(code) if alone && settings.bootstrap.is_empty() => {
            code.endpoints().iter().flat_map(address::dialled).collect()
        }
        _ => settings.bootstrap.clone(),
    }
}

fn make_directory(directory: &Path) -> Result<()> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    made.map_err(|why| NodeError::Directory { path: directory.to_owned(), why })
}

/// A free port that was taken because the default one was not free is the one to try at the next start.
async fn remember_port(store: &Store, network: &Network, before: Option<u16>) {
    let table = Arc::clone(&network.peers().borrow());
    let port = table.listen.iter().flat_map(Multiaddr::iter).find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    });
    let Some(port) = port.filter(|port| Some(*port) != before && (before.is_some() || *port != DEFAULT_PORT)) else {
        return;
    };
    if let Err(error) = store.put_record(Bytes::from_static(PORT_RECORD), Bytes::from(port.to_string())).await {
        // The next start takes any free port again.
        tracing::warn!(%error, port, "the port is not remembered");
    }
}
