//! A malicious peer for tests.
//!
//! It is a real libp2p node (identify, ping, Kademlia, gossipsub). Its transfer and catalogue frames are built directly
//! from the byte layouts in `SPEC.md`, so it can send frames that the product's encoders refuse to produce.

#![expect(unreachable_code, reason = "`derive(NetworkBehaviour)` passes on events whose type has no values")]

mod frames;
mod push;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

pub(super) use frames::read_frame;
use frames::{HANDSHAKE, STREAM_ACCEPTED, serve_catalogue_sync, serve_transfer};
pub use frames::{frame, handshake, handshake_reply, oversized_header};
use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _};
use libp2p::{
    Multiaddr, PeerId, StreamProtocol, Swarm,
    allow_block_list::{self, BlockedPeers},
    gossipsub, identify,
    identity::Keypair,
    kad, ping,
    swarm::{self, NetworkBehaviour, SwarmEvent, dial_opts::DialOpts},
};
use p2p_node::net::{self, DialLimiter, LinkTable, NetTuning, TransportKind};
use p2p_protocol::admission::Membership;
use tokio::{runtime::Runtime, sync::mpsc};

use super::{
    Daemon, TIMEOUT,
    forge::Chunks,
    membership,
    sybil::{self, RequestStats},
    tree::seeded_bytes,
    wait_until,
};

/// How the malicious peer responds to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tactic {
    /// Serves its own chunks correctly, but accepts none.
    Serve,
    /// Acknowledges every offer and put and claims to hold everything, also in audits and catalogue sync, but stores
    /// nothing.
    Acknowledge,
    /// Only sends requests. It serves nothing and is not a storing peer.
    RequestOnly,
    /// Claims to hold everything and sends wrong bytes.
    WrongBytes,
    /// Sends a header that claims 4 GiB, followed by as much data as the receiver accepts.
    HugeFrame,
    /// Responds with random bytes instead of frames.
    Garbage,
    /// Closes the stream in the middle of a response.
    Truncate,
    /// Reads requests but never responds.
    Silence,
    /// Sends a thousand unsolicited responses.
    Flood,
    /// Serves chunks correctly, but answers catalogue sync requests with random bytes.
    CatalogueGarbage,
    /// Answers catalogue sync requests with a header that claims 4 GiB.
    CatalogueHuge,
    /// Closes the catalogue sync stream in the middle of a frame.
    CatalogueTruncate,
    /// Never answers catalogue sync requests.
    CatalogueSilence,
}

impl Tactic {
    /// Returns whether chunks are served correctly.
    fn serves_correctly(self) -> bool {
        matches!(self, Self::Serve) || self.targets_catch_up()
    }

    /// Returns whether the tactic targets catalogue sync. Tactics that target chunks do not offer that protocol, so a
    /// ban can only be due to the chunks.
    fn targets_catch_up(self) -> bool {
        use Tactic::{CatalogueGarbage, CatalogueHuge, CatalogueSilence, CatalogueTruncate};
        matches!(self, CatalogueGarbage | CatalogueHuge | CatalogueTruncate | CatalogueSilence)
    }
}

/// Bytes sent in an oversized response: enough to show in a daemon's memory if it buffered them.
const OVERSIZED_BYTES: usize = 512 << 20;
/// Interval of the peer's periodic tasks.
const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_SECOND: u32 = 10;
/// Interval between dials to daemons that are not connected yet.
const REDIAL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    kad: kad::Behaviour<kad::store::MemoryStore>,
    gossipsub: gossipsub::Behaviour,
    streams: libp2p_stream::Behaviour,
    nobodies: allow_block_list::Behaviour<BlockedPeers>,
}

type SwarmCommand = Box<dyn FnOnce(&mut Swarm<Behaviour>) + Send>;

/// A malicious peer, which stops when dropped.
pub struct EvilPeer {
    runtime: Option<Runtime>,
    commands: mpsc::UnboundedSender<SwarmCommand>,
    control: libp2p_stream::Control,
    network: String,
    peer: PeerId,
    topics: Arc<Mutex<BTreeSet<String>>>,
    request_stats: Arc<RequestStats>,
}

impl EvilPeer {
    /// Joins `network` through `daemons` and serves `chunks` according to `tactic`.
    ///
    /// # Panics
    /// If the swarm cannot start or listen on the loopback interface.
    pub fn start(network: &str, daemons: &[&Daemon], tactic: Tactic, chunks: Chunks) -> Self {
        Self::start_as(Keypair::generate_ed25519(), network, daemons, tactic, chunks)
    }

    /// Starts the peer with the given identity.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_as(keypair: Keypair, network: &str, daemons: &[&Daemon], tactic: Tactic, chunks: Chunks) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime starts");
        let _guard = runtime.enter();
        let membership = membership(network);
        let mut swarm = build_swarm(keypair, &membership);
        let network = membership.id();
        let peer = *swarm.local_peer_id();
        let mut control = swarm.behaviour().streams.new_control();
        let protocols = match tactic {
            Tactic::Acknowledge => &["transfer", "catalogue", "audit"][..],
            Tactic::RequestOnly => &[],
            _ if tactic.targets_catch_up() => &["transfer", "catalogue"],
            _ => &["transfer"],
        };
        let request_stats = Arc::new(RequestStats::default());
        for &protocol in protocols {
            let mut inbound = control.accept(protocol_name(network, protocol)).expect("unused protocol");
            let chunks = Arc::new(chunks.clone());
            let request_stats = Arc::clone(&request_stats);
            tokio::spawn(async move {
                while let Some((requester, mut stream)) = inbound.next().await {
                    let (chunks, request_stats) = (Arc::clone(&chunks), Arc::clone(&request_stats));
                    let catalogue = protocol == "catalogue";
                    tokio::spawn(async move {
                        // In every protocol the acceptor first confirms the stream.
                        if stream.write_all(&[STREAM_ACCEPTED]).await.is_err() {
                            return;
                        }
                        // Errors are expected, because the daemon should disconnect this peer.
                        let _ = if tactic == Tactic::Acknowledge {
                            sybil::acknowledge_all(stream, protocol, requester, &request_stats).await
                        } else if catalogue {
                            serve_catalogue_sync(stream, tactic).await
                        } else {
                            serve_transfer(stream, tactic, &chunks).await
                        };
                    });
                }
            });
        }
        swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse().expect("an address")).expect("the loopback has free ports");
        let to_dial = daemons
            .iter()
            .map(|daemon| {
                let addresses = daemon.listen().iter().map(|address| address.parse().expect("an address")).collect();
                (daemon.peer_id().parse().expect("a peer id"), addresses)
            })
            .collect();
        let (commands, receiver) = mpsc::unbounded_channel();
        let topics = Arc::default();
        tokio::spawn(run(swarm, receiver, to_dial, Arc::clone(&topics)));
        drop(_guard);
        Self { runtime: Some(runtime), commands, control, network: network.into(), peer, topics, request_stats }
    }

    /// Returns the counts of received requests. Only the [acknowledging](Tactic::Acknowledge) tactic records them.
    pub fn request_stats(&self) -> &RequestStats {
        &self.request_stats
    }

    /// Returns the peer id in base58.
    pub fn peer_id(&self) -> String {
        self.peer.to_string()
    }

    /// Waits until `daemon` counts this peer as a storing peer, in addition to `others` existing ones.
    #[track_caller]
    pub fn wait_until_known_by(&self, daemon: &Daemon, others: usize) {
        daemon.wait_for_peers(others + 1);
    }

    /// Waits until `daemon` is connected to this peer.
    #[track_caller]
    pub fn wait_until_connected_to(&self, daemon: &Daemon) {
        let peer = self.peer_id();
        wait_until("the evil peer is connected", TIMEOUT, || {
            let peers = daemon.json_lines(["peers"]);
            super::wait::check(peers.iter().any(|line| line["peer_id"] == peer.as_str()), format!("{peers:?}"))
        });
    }

    /// Waits until `daemon` is no longer connected to this peer.
    #[track_caller]
    pub fn wait_until_dropped_by(&self, daemon: &Daemon) {
        let peer = self.peer_id();
        wait_until("the evil peer is dropped", TIMEOUT, || {
            let peers = daemon.json_lines(["peers"]);
            super::wait::check(peers.iter().all(|line| line["peer_id"] != peer.as_str()), format!("{peers:?}"))
        });
    }

    /// Waits until a topic is known, then publishes `messages` on every known topic.
    #[track_caller]
    pub fn gossip(&self, messages: Vec<Vec<u8>>) {
        let topics = wait_until("a gossip topic is known", TIMEOUT, || {
            let topics = self.topics.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if topics.is_empty() { Err("none yet") } else { Ok(topics) }
        });
        self.with_swarm(move |swarm| publish(swarm, &topics, &messages));
    }

    /// Opens a `protocol` stream to `daemon`, writes `bytes`, and reads until the stream closes or `timeout` expires.
    /// Returns at most 1 MiB.
    ///
    /// The result is empty if the stream is refused, since the daemon may have banned this peer.
    pub fn send_raw(&self, daemon: &Daemon, protocol: &str, bytes: Vec<u8>, timeout: Duration) -> Vec<u8> {
        self.exchange(daemon, protocol, bytes, 1 << 20, timeout)
    }

    /// Works like `send_raw`, but reads up to `max_bytes`.
    pub fn exchange(
        &self,
        daemon: &Daemon,
        protocol: &str,
        bytes: Vec<u8>,
        max_bytes: usize,
        timeout: Duration,
    ) -> Vec<u8> {
        let mut control = self.control.clone();
        let name = protocol_name(&self.network, protocol);
        let target: PeerId = daemon.peer_id().parse().expect("a peer id");
        let mut read = Vec::new();
        let exchange = async {
            let Ok(mut stream) = control.open_stream(target, name).await else { return };
            let _ = stream.write_all(&bytes).await;
            let _ = stream.flush().await;
            let mut buffer = vec![0; 1 << 16];
            while let Ok(more @ 1..) = stream.read(&mut buffer).await {
                read.extend_from_slice(&buffer[..more.min(max_bytes - read.len())]);
                if read.len() == max_bytes {
                    break;
                }
            }
        };
        // A timeout returns the bytes read so far.
        let _ = self.handle().block_on(async { tokio::time::timeout(timeout, exchange).await });
        read
    }

    /// Sends transfer `requests` to `daemon` and waits for `answers` responses. Returns their frame kinds by request
    /// id.
    ///
    /// # Panics
    /// If the responses do not arrive.
    #[track_caller]
    pub fn send_requests(&self, daemon: &Daemon, requests: &[Vec<u8>], answers: usize) -> BTreeMap<u32, u8> {
        let mut control = self.control.clone();
        let name = protocol_name(&self.network, "transfer");
        let target: PeerId = daemon.peer_id().parse().expect("a peer id");
        let bytes = [&handshake(), &requests.concat()[..]].concat();
        let asked = async {
            let stream = control.open_stream(target, name).await.map_err(io::Error::other)?;
            let (mut read, mut write) = stream.split();
            let writing = async {
                write.write_all(&bytes).await?;
                write.flush().await
            };
            let reading = async {
                read.read_exact(&mut [0]).await?;
                let mut found = BTreeMap::new();
                while found.len() < answers {
                    let (kind, request, _) = read_frame(&mut read).await?;
                    if kind != HANDSHAKE {
                        found.insert(request, kind);
                    }
                }
                Ok(found)
            };
            futures::try_join!(writing, reading).map(|((), found)| found)
        };
        let asked = self.handle().block_on(async { tokio::time::timeout(TIMEOUT, asked).await });
        asked.expect("responses in time").unwrap_or_else(|error| panic!("the stream failed: {error}"))
    }

    /// Opens `count` streams to `daemon` that write `bytes` and then neither read nor close until this peer is dropped.
    pub fn open_stalled_streams(&self, daemon: &Daemon, protocol: &str, bytes: &[u8], count: usize) {
        self.hold_streams(daemon, protocol, bytes, count, None);
    }

    /// Works like `open_stalled_streams`, but writes a zero every 2 s so that the streams never count as idle.
    pub fn open_trickling_streams(&self, daemon: &Daemon, protocol: &str, bytes: &[u8], count: usize) {
        self.hold_streams(daemon, protocol, bytes, count, Some(Duration::from_secs(2)));
    }

    fn hold_streams(&self, daemon: &Daemon, protocol: &str, bytes: &[u8], count: usize, pause: Option<Duration>) {
        let target: PeerId = daemon.peer_id().parse().expect("a peer id");
        for _ in 0..count {
            let mut control = self.control.clone();
            let (name, bytes) = (protocol_name(&self.network, protocol), bytes.to_vec());
            self.handle().spawn(async move {
                if let Ok(mut stream) = control.open_stream(target, name).await {
                    let _ = stream.write_all(&bytes).await;
                    let _ = stream.flush().await;
                    let Some(pause) = pause else { return std::future::pending().await };
                    while stream.write_all(&[0]).await.is_ok() && stream.flush().await.is_ok() {
                        tokio::time::sleep(pause).await;
                    }
                }
            });
        }
    }

    /// Publishes `per_second` generated gossip messages each second until this peer is dropped.
    pub fn flood_gossip(&self, per_second: u32, mut make_message: impl FnMut() -> Vec<u8> + Send + 'static) {
        let (commands, topics) = (self.commands.clone(), Arc::clone(&self.topics));
        self.handle().spawn(async move {
            let mut ticker = tokio::time::interval(TICK);
            loop {
                ticker.tick().await;
                let topics = topics.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let messages: Vec<_> = (0..per_second / TICKS_PER_SECOND).map(|_| make_message()).collect();
                let sent = commands.send(Box::new(move |swarm| publish(swarm, &topics, &messages)));
                if sent.is_err() {
                    return;
                }
            }
        });
    }

    /// Answers lookups with `count` non-existent peers at `addresses`, and replaces them on every tick.
    pub fn advertise_fake_peers(&self, addresses: &[Multiaddr], count: usize) {
        let (commands, addresses) = (self.commands.clone(), addresses.to_vec());
        self.handle().spawn(async move {
            let (mut ticker, mut before) = (tokio::time::interval(TICK), Vec::new());
            loop {
                ticker.tick().await;
                let fakes: Vec<_> =
                    addresses.iter().cycle().take(count).map(|address| (PeerId::random(), address.clone())).collect();
                let stale = std::mem::replace(&mut before, fakes.clone());
                let sent = commands.send(Box::new(move |swarm| {
                    let Behaviour { kad, nobodies: blocked, .. } = swarm.behaviour_mut();
                    // Blocking the fake peers keeps this swarm from dialling them itself.
                    stale.iter().for_each(|(fake, _)| {
                        blocked.unblock_peer(*fake);
                    });
                    fakes.iter().for_each(|(fake, _)| {
                        blocked.block_peer(*fake);
                    });
                    stale.iter().for_each(|(fake, _)| drop(kad.remove_peer(fake)));
                    fakes.into_iter().for_each(|(fake, address)| {
                        let _ = kad.add_address(&fake, address);
                    });
                }));
                if sent.is_err() {
                    return;
                }
            }
        });
    }

    fn with_swarm(&self, command: impl FnOnce(&mut Swarm<Behaviour>) + Send + 'static) {
        // The swarm task runs until this peer is dropped.
        let _ = self.commands.send(Box::new(command));
    }

    fn handle(&self) -> &tokio::runtime::Handle {
        self.runtime.as_ref().expect("set until drop").handle()
    }
}

impl Drop for EvilPeer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Some tasks hang on purpose, so the shutdown must not wait for them.
            runtime.shutdown_background();
        }
    }
}

fn publish(swarm: &mut Swarm<Behaviour>, topics: &BTreeSet<String>, messages: &[Vec<u8>]) {
    for topic in topics {
        for message in messages {
            // Losing a message to a full queue or to deduplication does not matter.
            let _ = swarm.behaviour_mut().gossipsub.publish(gossipsub::IdentTopic::new(topic), message.clone());
        }
    }
}

fn protocol_name(network: &str, protocol: &str) -> StreamProtocol {
    StreamProtocol::try_from_owned(net::protocol_name(network, protocol)).expect("valid protocol id")
}

fn build_swarm(keypair: Keypair, membership: &Membership) -> Swarm<Behaviour> {
    let network = membership.id();
    let local = keypair.public().to_peer_id();
    let gossip = gossipsub::ConfigBuilder::default()
        .protocol_id(net::protocol_name(network, "gossip"), gossipsub::Version::V1_1)
        .validation_mode(gossipsub::ValidationMode::Anonymous)
        .max_transmit_size(1 << 20)
        .flood_publish(true)
        .build()
        .expect("valid gossip config");
    let identity = identify::Config::new(net::protocol_name(network, "id"), keypair.public())
        .with_agent_version("p2p-node/evil".into());
    let mut kad = kad::Behaviour::with_config(
        local,
        kad::store::MemoryStore::new(local),
        kad::Config::new(protocol_name(network, "kad")),
    );
    kad.set_mode(Some(kad::Mode::Server));
    let behaviour = Behaviour {
        identify: identify::Behaviour::new(identity),
        ping: ping::Behaviour::default(),
        kad,
        gossipsub: gossipsub::Behaviour::new(gossipsub::MessageAuthenticity::Anonymous, gossip)
            .expect("valid gossip config"),
        streams: libp2p_stream::Behaviour::new(),
        nobodies: allow_block_list::Behaviour::default(),
    };
    let connections = net::build_transport(
        &keypair,
        &membership.clone().into(),
        TransportKind::Real,
        &NetTuning::default(),
        &LinkTable::default(),
        &DialLimiter::default(),
    );
    let settings = swarm::Config::with_tokio_executor().with_idle_connection_timeout(Duration::from_secs(3600));
    Swarm::new(connections.expect("certificates can be made"), behaviour, local, settings)
}

async fn run(
    mut swarm: Swarm<Behaviour>,
    mut commands: mpsc::UnboundedReceiver<SwarmCommand>,
    mut to_dial: BTreeMap<PeerId, Vec<Multiaddr>>,
    topics: Arc<Mutex<BTreeSet<String>>>,
) {
    let mut redial = tokio::time::interval(REDIAL_INTERVAL);
    loop {
        tokio::select! {
            // A handshake can time out on a busy machine, and daemons do not dial non-storing peers.
            _ = redial.tick(), if !to_dial.is_empty() => {
                for (peer, addresses) in &to_dial {
                    // The dial fails harmlessly if one is already in progress.
                    let _ = swarm.dial(DialOpts::peer_id(*peer).addresses(addresses.clone()).build());
                }
            }
            command = commands.recv() => match command {
                Some(command) => command(&mut swarm),
                None => return,
            },
            event = swarm.select_next_some() => match event {
                SwarmEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received { peer_id, info, .. })) => {
                    // Until identify completes, the daemon may still abort the handshake.
                    to_dial.remove(&peer_id);
                    for address in info.listen_addrs {
                        swarm.behaviour_mut().kad.add_address(&peer_id, address);
                    }
                }
                SwarmEvent::Behaviour(BehaviourEvent::Gossipsub(gossipsub::Event::Subscribed { topic, .. })) => {
                    let topic = topic.into_string();
                    // Subscribing makes this peer part of the mesh.
                    let _ = swarm.behaviour_mut().gossipsub.subscribe(&gossipsub::IdentTopic::new(&topic));
                    topics.lock().unwrap_or_else(PoisonError::into_inner).insert(topic);
                }
                _ => {}
            },
        }
    }
}
