//! Real swarms in one process: on the memory transport, or on sockets of 127.0.0.1. They run in real time.

use std::time::Duration;

use libp2p::{Multiaddr, PeerId, identity::Keypair};
use p2p_node::net::{self, Listen, NetConfig, NetDriver, NetError, NetTuning, Network, PeerTable, TransportKind};
use p2p_protocol::admission::Membership;
use tokio::time::{Instant, sleep};

/// Timeout of every wait. Nothing takes a tenth of it unless the machine is overloaded.
pub const SWARM_TIMEOUT: Duration = Duration::from_secs(60);

/// A node with only the network layer: a swarm and its handle.
pub struct TestSwarm {
    /// Handle for using the network.
    pub network: Network,
    /// Driver that runs the swarm.
    pub driver: NetDriver,
    keypair: Keypair,
}

/// Options for starting a swarm. The default is a lone node on the memory transport.
#[derive(Clone, Debug)]
pub struct SwarmOptions {
    /// Identity, or `None` to generate one.
    pub keypair: Option<Keypair>,
    /// The network's name.
    pub network: String,
    /// Listen addresses.
    pub listen: Listen,
    /// Bootstrap addresses.
    pub bootstrap: Vec<Multiaddr>,
    /// Peers remembered from an earlier run.
    pub known: Vec<(PeerId, Vec<Multiaddr>)>,
    /// Memory transport or real sockets.
    pub transport: TransportKind,
    /// Whether the node relays connections for peers.
    pub relays: Option<bool>,
    /// Timeouts and limits.
    pub tuning: NetTuning,
}

impl Default for SwarmOptions {
    fn default() -> Self {
        Self {
            keypair: None,
            network: "test".to_owned(),
            listen: Listen::Default { ports: vec![0] },
            bootstrap: Vec::new(),
            known: Vec::new(),
            transport: TransportKind::Memory,
            relays: None,
            // A short redial delay keeps the tests fast.
            tuning: NetTuning { redial_min: Duration::from_millis(200), ..NetTuning::default() },
        }
    }
}

impl SwarmOptions {
    /// Uses real sockets on 127.0.0.1: TCP, QUIC or both.
    pub fn on_loopback(mut self, tcp: bool, quic: bool) -> Self {
        let mut listen = Vec::new();
        if tcp {
            listen.push(multiaddr("/ip4/127.0.0.1/tcp/0"));
        }
        if quic {
            listen.push(multiaddr("/ip4/127.0.0.1/udp/0/quic-v1"));
        }
        self.listen = Listen::Exact(listen);
        self.transport = TransportKind::Real;
        self
    }

    /// Adds `other` as a bootstrap peer.
    pub fn bootstrap_from(mut self, other: &TestSwarm) -> Self {
        self.bootstrap.extend(other.addresses());
        self
    }

    /// Starts the swarm.
    pub async fn start(self) -> TestSwarm {
        self.try_start().await.expect("start swarm")
    }

    /// Starts the swarm, retrying until its predecessor has released the port.
    pub async fn restart(self) -> TestSwarm {
        let start = Instant::now();
        loop {
            match self.clone().try_start().await {
                Ok(swarm) => return swarm,
                Err(error) => assert!(start.elapsed() < SWARM_TIMEOUT, "{error}"),
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Starts the swarm, or returns the error.
    pub async fn try_start(self) -> Result<TestSwarm, NetError> {
        let keypair = self.keypair.unwrap_or_else(Keypair::generate_ed25519);
        let config = NetConfig {
            keypair: keypair.clone(),
            keyring: Membership::open(&self.network).into(),
            listen: self.listen,
            bootstrap: self.bootstrap,
            known: self.known,
            mdns: false,
            transport: self.transport,
            relays: self.relays,
        };
        let (network, driver) = net::start_tuned(config, self.tuning).await?;
        Ok(TestSwarm { network, driver, keypair })
    }
}

impl TestSwarm {
    /// Returns the peer id.
    pub fn id(&self) -> PeerId {
        self.network.local()
    }

    /// Returns the identity keypair.
    pub fn keypair(&self) -> Keypair {
        self.keypair.clone()
    }

    /// Returns the listen addresses without `/p2p/…`.
    pub fn listen(&self) -> Vec<Multiaddr> {
        self.network.peers().borrow().listen.clone()
    }

    /// Returns the listen addresses with `/p2p/…`.
    pub fn addresses(&self) -> Vec<Multiaddr> {
        self.listen()
            .into_iter()
            .map(|address| address.with_p2p(self.id()).expect("no other peer id is in it"))
            .collect()
    }

    /// Waits until the peer table satisfies `condition`.
    pub async fn wait_until(&self, what: &str, condition: impl FnMut(&PeerTable) -> bool) {
        wait_for_table(&self.network, what, condition).await;
    }

    /// Waits until exactly these peers are connected.
    pub async fn wait_for_peers(&self, others: &[PeerId]) {
        self.wait_until(&format!("{} others", others.len()), |table| {
            let connected = table.peers.iter().filter(|(_, peer)| peer.connected).count();
            connected == others.len() && others.iter().all(|id| table.peers.get(id).is_some_and(|p| p.connected))
        })
        .await;
    }
}

/// Starts `count` swarms, bootstrapped from the first, and waits for a full mesh.
pub async fn mesh(count: usize, options: &SwarmOptions) -> Vec<TestSwarm> {
    let mut swarms = vec![options.clone().start().await];
    for _ in 1..count {
        swarms.push(options.clone().bootstrap_from(&swarms[0]).start().await);
    }
    wait_for_mesh(&swarms).await;
    swarms
}

/// Waits until every swarm is connected to all the others.
pub async fn wait_for_mesh(swarms: &[TestSwarm]) {
    for swarm in swarms {
        let others: Vec<_> = swarms.iter().map(TestSwarm::id).filter(|id| *id != swarm.id()).collect();
        swarm.wait_for_peers(&others).await;
    }
}

/// Returns the swarms' network handles.
pub fn networks(swarms: &[TestSwarm]) -> Vec<Network> {
    swarms.iter().map(|swarm| swarm.network.clone()).collect()
}

/// Waits until a node's peer table satisfies `condition`.
///
/// # Panics
/// After [`SWARM_TIMEOUT`], with `what` and the table.
pub async fn wait_for_table(network: &Network, what: &str, mut condition: impl FnMut(&PeerTable) -> bool) {
    let mut peers = network.peers();
    let waited = tokio::time::timeout(SWARM_TIMEOUT, peers.wait_for(|table| condition(table))).await;
    match waited {
        Ok(Ok(_)) => {}
        Ok(Err(_)) => panic!("the node stopped while waiting for: {what}"),
        Err(_) => {
            panic!("timed out after {SWARM_TIMEOUT:?} waiting for: {what}; peer table: {:?}", network.peers().borrow())
        }
    }
}

/// Parses a multiaddr.
pub fn multiaddr(text: &str) -> Multiaddr {
    text.parse().expect("a multiaddr")
}
