//! Starts and stops the swarms of this machine's friendships.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use libp2p::{Multiaddr, PeerId, identity::Keypair};
use p2p_node_net::{
    NetDriver, NetError, Network, address,
    pair::{PairConfig, PairHost},
    protocol_name,
};
use p2p_node_util::lock;
use p2p_protocol::admission::{FriendshipSecret, JoinEndpoint};
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

use crate::error::{BackupError, Result};

/// The ports that friendships choose from. They lie below the range that operating systems assign.
const PORTS: Range<u16> = 20_000..32_000;
/// Number of following ports that are tried if the preferred one is in use.
const SPARE_PORTS: u16 = 16;
/// How long a port may stay in use after its swarm has stopped, while QUIC closes its connections.
const PORT_RELEASE: Duration = Duration::from_secs(3);
const PORT_POLL: Duration = Duration::from_millis(100);
/// Maximum number of addresses from the user that are kept. A further one replaces the oldest.
const MAX_CONNECT: usize = 4;
/// How long the other side may need to notice a broken connection and dial again: 40 s until its first keep-alive
/// probe, or 24 s between two dials.
const REDIAL_PATIENCE: Duration = Duration::from_secs(60);
/// Maximum wait for the router and the relays to provide this machine's public addresses.
const ADDRESS_PATIENCE: Duration = Duration::from_secs(8);

/// The network options that the user may give on either side of a friendship.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LinkOptions {
    /// The port to listen on.
    pub port: Option<u16>,
    /// Further addresses of the other side or of a relay.
    pub connect: Vec<Multiaddr>,
}

/// This machine's part in one friendship.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkSettings {
    pub(crate) secret: FriendshipSecret,
    /// The secret key of this machine's identity, which it uses in no other network.
    identity: Zeroizing<[u8; 32]>,
    pub(crate) port: u16,
    pub(crate) connect: Vec<Multiaddr>,
    pub(crate) is_relay: bool,
}

impl LinkSettings {
    fn keypair(&self) -> Keypair {
        Keypair::ed25519_from_bytes(self.identity.clone()).expect("any 32 bytes are a key")
    }

    pub(crate) fn id(&self) -> PeerId {
        self.keypair().public().to_peer_id()
    }

    fn apply(&mut self, options: &LinkOptions) {
        self.port = options.port.unwrap_or(self.port);
        for address in &options.connect {
            self.connect.retain(|known| known != address);
            self.connect.push(address.clone());
        }
        self.connect.drain(..self.connect.len().saturating_sub(MAX_CONNECT));
    }
}

/// The running swarm of one friendship. Dropping it ends the swarm.
pub(crate) struct FriendLink {
    pub(crate) network: Network,
    /// The settings in effect, with the port that was bound.
    pub(crate) settings: LinkSettings,
    /// The time until which it is worth waiting for the other side to dial this machine.
    expected_until: Mutex<Instant>,
    driver: Mutex<Option<NetDriver>>,
    closing: TaskTracker,
    /// The last user of a link may be a job's thread.
    runtime: Handle,
}

impl Drop for FriendLink {
    fn drop(&mut self) {
        self.close();
    }
}

impl FriendLink {
    pub(crate) fn protocol(&self) -> String {
        protocol_name(self.settings.secret.membership().id(), "keeper")
    }

    pub(crate) fn is_connected(&self, peer: &PeerId) -> bool {
        self.network.peers().borrow().peers.get(peer).is_some_and(|row| row.connected)
    }

    /// Notes that the other side has just had a reason to dial this machine.
    pub(crate) fn expect_dial(&self) {
        *lock(&self.expected_until) = Instant::now() + REDIAL_PATIENCE;
    }

    pub(crate) fn expected_until(&self) -> Instant {
        *lock(&self.expected_until)
    }

    /// Returns this machine's addresses, once the router and any relay have had time to add theirs.
    pub(crate) async fn endpoints(&self) -> Vec<JoinEndpoint> {
        let mut table = self.network.peers();
        let settled = table.wait_for(|table| {
            let has_relay = table.peers.values().any(|row| row.connected && row.is_relay());
            let awaits_relay = has_relay && !table.listen.iter().any(address::is_relayed);
            !table.awaits_router && !awaits_relay && (table.discovered || self.settings.connect.is_empty())
        });
        let _uses_what_it_has = timeout(ADDRESS_PATIENCE, settled).await.is_ok();
        address::endpoints(&table.borrow().listen)
    }

    /// Begins to close the connections, so that the other side need not wait for a timeout.
    fn close(&self) {
        if let Some(driver) = lock(&self.driver).take() {
            self.closing.spawn_on(driver.stop(), &self.runtime);
        }
    }
}

/// The swarms of this machine's friendships. Each runs for as long as something uses it.
pub struct FriendLinks {
    host: PairHost,
    node_key: Keypair,
    /// By this machine's identity in the friendship. The lock is held while a swarm starts.
    running: tokio::sync::Mutex<BTreeMap<PeerId, Weak<FriendLink>>>,
    /// The swarms that are closing their connections.
    closing: TaskTracker,
}

impl FriendLinks {
    /// Creates the empty set for the node whose identity is `node_key`.
    pub fn new(host: PairHost, node_key: Keypair) -> Self {
        let closing = TaskTracker::new();
        // A closed tracker still accepts tasks, and waiting for it ends whenever it has none.
        closing.close();
        Self { host, node_key, running: tokio::sync::Mutex::default(), closing }
    }

    /// Returns the settings for a new friendship. They are derived rather than random, so that a command that is
    /// repeated after a failure has the identity that may have claimed a code, and the port that the user was told.
    pub(crate) fn new_settings(&self, secret: FriendshipSecret) -> LinkSettings {
        let domain = format!("p2p-node friendship {}", secret.membership().id());
        let identity = Zeroizing::new(self.node_key.derive_secret(domain.as_bytes()).unwrap_or_else(rand::random));
        let [high, low, ..] = *blake3::hash(&*identity).as_bytes();
        let port = PORTS.start + u16::from_be_bytes([high, low]) % (PORTS.end - PORTS.start);
        LinkSettings { secret, identity, port, connect: Vec::new(), is_relay: false }
    }

    /// Returns the friendship's swarm, and starts it if none is running.
    pub(crate) async fn open(&self, settings: &LinkSettings) -> Result<Arc<FriendLink>> {
        self.open_with(settings, &LinkOptions::default()).await
    }

    /// Like [`open`](Self::open), but applies `options`, and restarts a swarm that runs without them. A port in
    /// `options` is never replaced by another.
    pub(crate) async fn open_with(&self, settings: &LinkSettings, options: &LinkOptions) -> Result<Arc<FriendLink>> {
        let mut running = self.running.lock().await;
        running.retain(|_, link| link.strong_count() > 0);
        let current = running.get(&settings.id()).and_then(Weak::upgrade);
        let mut wanted = current.as_ref().map_or(settings, |link| &link.settings).clone();
        wanted.apply(options);
        if let Some(link) = current {
            if link.settings == wanted {
                return Ok(link);
            }
            running.remove(&settings.id());
            link.close();
        }
        self.closing.wait().await;
        let spare_ports = if options.port.is_some() { 0 } else { SPARE_PORTS };
        let link = Arc::new(self.start(wanted, spare_ports).await.map_err(|why| BackupError::Listen(why.to_string()))?);
        link.expect_dial();
        running.insert(settings.id(), Arc::downgrade(&link));
        Ok(link)
    }

    async fn start(&self, mut settings: LinkSettings, spare_ports: u16) -> Result<FriendLink, NetError> {
        let released_at = Instant::now() + PORT_RELEASE;
        let last_port = settings.port.saturating_add(spare_ports);
        loop {
            let config = PairConfig {
                keypair: settings.keypair(),
                membership: settings.secret.membership(),
                port: settings.port,
                connect: settings.connect.clone(),
                is_relay: settings.is_relay,
            };
            match Box::pin(self.host.start(config)).await {
                Err(NetError::Listen { .. }) if Instant::now() < released_at => sleep(PORT_POLL).await,
                Err(NetError::Listen { .. }) if settings.port < last_port => settings.port += 1,
                started => {
                    let (network, driver) = started?;
                    return Ok(FriendLink {
                        network,
                        settings,
                        expected_until: Mutex::new(Instant::now()),
                        driver: Mutex::new(Some(driver)),
                        closing: self.closing.clone(),
                        runtime: Handle::current(),
                    });
                }
            }
        }
    }

    /// Closes all connections, and frees the ports.
    pub(crate) async fn stop(&self) {
        self.running.lock().await.values().filter_map(Weak::upgrade).for_each(|link| link.close());
        self.closing.wait().await;
    }
}
