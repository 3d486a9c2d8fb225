//! Propagates rotations of the network key to connected members, bans locked-out peers and removes them from the
//! quorums. Offline members receive the rotations when they reconnect (`net/admission.rs`).

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use libp2p::PeerId;
use p2p_node_net::{BAN_DURATION, InboundStream, Keyring, NetError, Network, Stream, protocol_name};
use p2p_node_util::{
    boxed,
    worker::{TaskGroup, WorkerHandle},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{copies::locate::LocateService, names::catalogue_sync::CatalogueSyncService};

/// Maximum queued inbound streams.
const INBOUND_QUEUE_LEN: usize = 64;
/// Number of concurrent exchanges at which no more are started. Inbound exchanges are accepted up to twice this.
const MAX_EXCHANGES: usize = 64;
/// Timeout of an exchange of rotations, which in practice transfers at most a few hundred KB.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying a failed exchange.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Starts exchanging rotations with peers.
///
/// # Errors
/// Fails if the network has stopped.
#[boxed]
pub async fn start(
    network: Network,
    keyring: Keyring,
    locate: LocateService,
    catalogue_sync: CatalogueSyncService,
    tasks: &TaskGroup,
) -> Result<(), NetError> {
    let protocol = protocol_name(keyring.current().id(), "keys");
    let inbound = network.accept_streams(&*protocol, INBOUND_QUEUE_LEN).await?;
    let service = RotationService {
        network,
        keyring,
        locate,
        catalogue_sync,
        protocol,
        peer_versions: HashMap::new(),
        exchanges: FuturesUnordered::new(),
    };
    tasks.spawn("the network's keys", |worker| service.run(inbound, worker));
    Ok(())
}

struct RotationService {
    network: Network,
    keyring: Keyring,
    locate: LocateService,
    catalogue_sync: CatalogueSyncService,
    protocol: String,
    /// The key version that each connected peer is assumed to have.
    peer_versions: HashMap<PeerId, usize>,
    /// Exchanges in flight. Each yields its peer's resulting key version.
    exchanges: FuturesUnordered<BoxFuture<'static, (PeerId, usize)>>,
}

impl RotationService {
    async fn run(mut self, mut inbound: mpsc::Receiver<InboundStream>, worker: WorkerHandle) {
        let (mut changes, mut peers) = (self.keyring.changes(), self.network.peers());
        let mut previous_version = changes.borrow().key_version();
        // Key version 1 locks out no peer, so there is nothing to apply for it.
        let mut applied_version = 1;
        loop {
            let membership = Arc::clone(&changes.borrow_and_update());
            let table = Arc::clone(&peers.borrow_and_update());
            let mut connected = Vec::new();
            for (peer, row) in table.peers.iter().filter(|(_, row)| row.connected) {
                if membership.is_excluded(peer) {
                    self.network.ban(*peer, BAN_DURATION, "it was locked out of the network").await;
                } else if !self.keyring.is_entitled(&membership, peer) {
                    // The ban is short, because the machine may come back with the new join code.
                    self.network.ban(*peer, RETRY_DELAY, "it joined with a key that has been replaced").await;
                } else if row.protocols.contains(&self.protocol) {
                    connected.push(*peer);
                }
            }
            self.peer_versions.retain(|peer, _| connected.contains(peer));
            for peer in connected {
                // A peer that was admitted with the key current at that time is assumed to have the rotations up to
                // that key. If this node joined with a join code issued after a rotation, it lacks the rotations itself
                // and must ask for them.
                let assumed_version = if membership.lacks_rotations() { 0 } else { previous_version };
                let peer_version = self.peer_versions.entry(peer).or_insert(assumed_version);
                if *peer_version < membership.key_version() && self.exchanges.len() < MAX_EXCHANGES {
                    *peer_version = membership.key_version();
                    self.exchanges.push(
                        exchange_outbound(self.network.clone(), self.keyring.clone(), self.protocol.clone(), peer)
                            .boxed(),
                    );
                }
            }
            if applied_version != membership.key_version() {
                applied_version = membership.key_version();
                self.locate.exclude(membership.excluded_peers());
                self.catalogue_sync.exclude(membership.excluded_peers()).await;
            }
            previous_version = membership.key_version();
            worker.idle();
            tokio::select! {
                accepted = inbound.recv() => match accepted {
                    Some((peer, stream)) if self.exchanges.len() < 2 * MAX_EXCHANGES => {
                        self.exchanges.push(exchange_inbound(self.keyring.clone(), peer, stream).boxed());
                    }
                    Some(_) => {}
                    None => return,
                },
                Some((peer, version)) = self.exchanges.next() => {
                    self.peer_versions.entry(peer).and_modify(|peer_version| *peer_version = version);
                }
                changed = changes.changed() => if changed.is_err() { return },
                changed = peers.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Starts an exchange with `peer`. Returns its resulting key version, or 0 on failure.
async fn exchange_outbound(network: Network, keyring: Keyring, protocol: String, peer: PeerId) -> (PeerId, usize) {
    let exchange = async {
        let mut stream = network.open_stream(peer, protocol).await.map_err(io::Error::other)?;
        keyring.exchange(&peer, &mut stream).await
    };
    match timeout(EXCHANGE_TIMEOUT, exchange).await {
        // Both sides now have the same rotations.
        Ok(Ok(_)) => (peer, keyring.current().key_version()),
        failed => {
            tracing::debug!(%peer, ?failed, "outbound exchange of key rotations failed");
            sleep(RETRY_DELAY).await;
            (peer, 0)
        }
    }
}

/// Serves an exchange started by `peer`.
async fn exchange_inbound(keyring: Keyring, peer: PeerId, mut stream: Stream) -> (PeerId, usize) {
    // The peer retries after a failure.
    let result = timeout(EXCHANGE_TIMEOUT, keyring.exchange(&peer, &mut stream)).await;
    tracing::debug!(%peer, ?result, "inbound exchange of key rotations ended");
    (peer, keyring.current().key_version())
}
