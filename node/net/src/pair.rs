//! Starts a small swarm beside a node's own, for a private network of two machines and perhaps a relay.
//!
//! The swarm shares only the rate limits with the node. It has no mDNS, and uses Kademlia only to learn the other
//! machine's addresses from the relay.

use std::time::Duration;

use libp2p::{Multiaddr, identity::Keypair};
use p2p_protocol::admission::Membership;

use super::{
    BandwidthLimiter, Listen, NetConfig, NetDriver, NetError, NetTuning, Network, SwarmScope, TransportKind, listen,
    start_tuned,
};

/// Maximum delay between dials. It is short, because the machine that cannot be dialled is waited for.
const REDIAL_MAX: Duration = Duration::from_secs(20);

/// The settings of one small swarm.
#[derive(Clone, Debug)]
pub struct PairConfig {
    /// This machine's identity in that network.
    pub keypair: Keypair,
    /// The network's id and key.
    pub membership: Membership,
    /// The port to listen on.
    pub port: u16,
    /// Addresses that are dialled for as long as the swarm runs.
    pub connect: Vec<Multiaddr>,
    /// Whether this machine is the relay. The other two never relay.
    pub is_relay: bool,
}

/// What the small swarms of a node take from that node.
#[derive(Clone, Debug)]
pub enum PairHost {
    /// Real sockets.
    Real {
        /// Where the node listens, unless it uses the defaults. A small swarm uses the same IP addresses and
        /// transports.
        listen: Vec<Multiaddr>,
        /// The node's rate limits.
        bandwidth: BandwidthLimiter,
        /// Whether the node may send multicasts.
        multicasts: bool,
    },
    /// One simulated network for each membership.
    #[cfg(feature = "simulated")]
    Simulated,
}

impl PairHost {
    /// Returns the node's rate limits.
    pub fn bandwidth(&self) -> BandwidthLimiter {
        match self {
            Self::Real { bandwidth, .. } => bandwidth.clone(),
            #[cfg(feature = "simulated")]
            Self::Simulated => BandwidthLimiter::default(),
        }
    }

    /// Starts a small swarm.
    ///
    /// # Errors
    /// [`NetError::Listen`] if the port is in use.
    pub async fn start(&self, config: PairConfig) -> Result<(Network, NetDriver), NetError> {
        let PairConfig { keypair, membership, port, connect, is_relay } = config;
        match self {
            Self::Real { listen, bandwidth, multicasts } => {
                let config = NetConfig {
                    keypair,
                    keyring: membership.into(),
                    listen: Listen::Exact(listen::on_port(listen, port)),
                    bootstrap: connect,
                    known: Vec::new(),
                    mdns: false,
                    transport: TransportKind::Real,
                    relays: Some(is_relay),
                };
                let tuning = NetTuning {
                    bandwidth: bandwidth.clone(),
                    scope: SwarmScope::Pair { multicasts: *multicasts },
                    redial_max: REDIAL_MAX,
                    ..NetTuning::default()
                };
                start_tuned(config, tuning).await
            }
            #[cfg(feature = "simulated")]
            Self::Simulated => {
                let network = super::simulated::SimulatedNetwork::of_pair(membership.id());
                Ok(network.start(keypair.public().into(), membership.into()))
            }
        }
    }
}
