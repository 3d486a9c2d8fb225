//! Notices that another running machine has this node's identity, because its data directory is a copy of this one's or the
//! other way round.
//!
//! The two cannot connect to each other: they meet through any member that both are connected to
//! ([`p2p_protocol::wire::copies`]). Each node keeps a stream open to every connected peer for that, on which nothing moves
//! as a rule. Of two machines that meet, one publishes nothing any more, also after a restart, until it has an identity of
//! its own.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _, StreamExt as _, future::BoxFuture,
    stream::FuturesUnordered,
};
use libp2p::{PeerId, identity::Keypair};
use p2p_protocol::wire::copies::{FRAME_BYTES, Frame, Instance, Proof, RunId};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{
    catalogue::Catalogue,
    sync::Sync,
    worker::{Layer, Work},
};
use crate::{
    net::{Inbound, NetError, Network, Stream, protocol_name},
    store::{Store, StoreError},
};

/// The record that says whose identity another machine goes on with.
const STOPPED: &[u8] = b"identity/stopped";
/// Streams of others that wait to be served.
const WAITING: usize = 64;
/// Streams that are served at once: as many as there may be connections.
const SERVED: usize = 1024;
/// Streams of one peer id that are served: two machines with a direct and a relayed connection each.
const OF_ONE_PEER: usize = 4;
/// Frames that wait to be sent on a stream; what does not fit is not said.
const FRAMES: usize = 16;
/// How long a peer may take to say its first word.
const FIRST: Duration = Duration::from_secs(20);
/// The wait before a stream that ended is opened again, and between two comparisons while a copy runs.
const AGAIN: Duration = Duration::from_secs(5);

/// What is known of other machines with this node's identity: clone it freely.
#[derive(Clone, Debug)]
pub struct Copies {
    shared: Arc<Shared>,
}

struct Shared {
    network: Network,
    protocol: String,
    network_name: String,
    keypair: Keypair,
    instance: Mutex<Instance>,
    store: Store,
    catalogue: Catalogue,
    sync: Sync,
    /// The other machine, while a member is connected to it.
    other: watch::Sender<Option<RunId>>,
    served: Mutex<HashMap<PeerId, Vec<Served>>>,
}

/// A stream on which a process has said who it is.
struct Served {
    id: u64,
    run: RunId,
    frames: mpsc::Sender<Frame>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").field("protocol", &self.protocol).finish_non_exhaustive()
    }
}

/// Nothing under these locks panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Copies {
    /// Whether this machine publishes nothing, because another one goes on with its identity.
    pub fn is_stopped(&self) -> bool {
        lock(&self.shared.instance).stopped
    }

    /// Whether another machine runs with this one's identity now.
    pub fn has_other(&self) -> bool {
        self.shared.other.borrow().is_some()
    }
}

/// Notes that the data directory of `store` has another identity now.
///
/// # Errors
/// The store's.
pub async fn forget(store: &Store) -> Result<(), StoreError> {
    store.remove_record(Bytes::from_static(STOPPED)).await
}

/// Begins to look for copies. `moved`: the data directory is not where its identity was made.
///
/// # Errors
/// Where the store cannot be read, or the network is gone.
pub async fn start(
    (network, store): (Network, Store),
    (keypair, network_name, moved): (Keypair, &str, bool),
    (catalogue, sync): (Catalogue, Sync),
    layer: &Layer,
) -> Result<Copies, StartError> {
    let stopped = store.record(STOPPED)?.is_some_and(|peer| *peer == network.local().to_bytes());
    let protocol = protocol_name(network_name, "copies", 1);
    let inbound = network.accept_streams(&*protocol, WAITING).await?;
    let shared = Arc::new(Shared {
        network,
        protocol,
        network_name: network_name.to_owned(),
        keypair,
        instance: Mutex::new(Instance { run: rand::random(), stopped, moved }),
        store,
        catalogue,
        sync,
        other: watch::Sender::new(None),
        served: Mutex::default(),
    });
    if stopped {
        shared.catalogue.yields();
        say_stopped();
    }
    let running = shared.clone();
    layer.spawn("copies of this machine", |work| run(running, inbound, work));
    Ok(Copies { shared })
}

/// Why copies cannot be looked for.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
}

fn say_stopped() {
    tracing::error!(
        "this machine has the identity of another one, because its data directory is a copy: it adds nothing until \
         `p2p-node network new-identity` has given it an identity of its own; its files stay"
    );
}

async fn run(shared: Arc<Shared>, mut inbound: mpsc::Receiver<Inbound>, work: Work) {
    let mut peers = shared.network.peers();
    let mut other = shared.other.subscribe();
    let mut told: HashSet<PeerId> = HashSet::new();
    let mut streams: FuturesUnordered<BoxFuture<'static, Option<PeerId>>> = FuturesUnordered::new();
    for id in 0.. {
        let connected: Vec<PeerId> = {
            let table = peers.borrow_and_update();
            let listed =
                table.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(&shared.protocol));
            listed.map(|(peer, _)| *peer).collect()
        };
        for peer in connected {
            if told.insert(peer) {
                let shared = shared.clone();
                streams.push(
                    async move {
                        if let Err(error) = tell(&shared, peer).await {
                            tracing::trace!(%peer, %error, "a peer is not told of this process any more");
                        }
                        sleep(AGAIN).await;
                        Some(peer)
                    }
                    .boxed(),
                );
            }
        }
        work.idle();
        let has_other = other.borrow_and_update().is_some();
        tokio::select! {
            came = inbound.recv() => match came {
                Some((peer, stream)) if streams.len() < told.len() + SERVED => {
                    let shared = shared.clone();
                    streams.push(async move { serve(&shared, id, peer, stream).await.err().and(None) }.boxed());
                }
                Some(_) => {}
                None => return,
            },
            Some(ended) = streams.next() => if let Some(peer) = ended {
                told.remove(&peer);
            },
            Ok(()) = other.changed() => {}
            // Peers send gossip to only one of two machines with one identity.
            () = sleep(AGAIN), if has_other => told.iter().for_each(|peer| shared.sync.compare(*peer)),
            changed = peers.changed() => if changed.is_err() { return },
        }
    }
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    let mut bytes = [0; FRAME_BYTES];
    stream.read_exact(&mut bytes).await?;
    Ok(Frame::decode(&bytes))
}

/// Tells a peer of this process, and hears of others with its identity for as long as the connection lasts.
async fn tell(shared: &Shared, peer: PeerId) -> io::Result<()> {
    let mut stream = shared.network.open_stream(peer, shared.protocol.clone()).await.map_err(io::Error::other)?;
    let say = async |stream: &mut Stream, frame: Frame| {
        stream.write_all(&frame.encode()).await?;
        stream.flush().await
    };
    let own = *lock(&shared.instance);
    say(&mut stream, Frame::Here(own)).await?;
    loop {
        match read(&mut stream).await? {
            Some(Frame::Meet(met)) if met != own.run => {
                let own = *lock(&shared.instance);
                if let Some(proof) = Proof::sign(&shared.keypair, &shared.network_name, own, met) {
                    say(&mut stream, Frame::Proof(proof)).await?;
                }
            }
            Some(Frame::Proof(proof)) if proof.is_of_copy(&shared.keypair.public(), &shared.network_name, &own.run) => {
                shared.met(&proof.instance).await;
                // What each has published is known to both soon, and what was lost by it published again.
                shared.sync.compare(peer);
            }
            Some(Frame::Left(run))
                if shared.other.send_if_modified(|other| other.take_if(|other| *other == run).is_some()) =>
            {
                // The copy most likely comes back with an identity of its own.
                shared.network.rejoin().await;
            }
            _ => {}
        }
    }
}

impl Shared {
    /// Another machine runs with this node's identity.
    async fn met(&self, other: &Instance) {
        let news = self.other.send_replace(Some(other.run)) != Some(other.run);
        let own = *lock(&self.instance);
        if !own.gives_way_to(other) {
            if news {
                tracing::error!(
                    "another running machine has this one's identity, because its data directory is a copy: run \
                     `p2p-node network new-identity` there; this machine goes on"
                );
            }
            return;
        }
        if own.stopped {
            return;
        }
        self.catalogue.yields();
        // On disk before it is shown: a restart right after the message must not forget it.
        let peer = Bytes::from(self.network.local().to_bytes());
        if let Err(error) = self.store.put_record(Bytes::from_static(STOPPED), peer).await {
            tracing::warn!(%error, "after a restart this machine has to meet the other one again to know of it");
        }
        if !std::mem::replace(&mut lock(&self.instance).stopped, true) {
            say_stopped();
        }
    }
}

/// Hears who a process is, and lets it and others with its peer id know of each other.
async fn serve(shared: &Shared, id: u64, peer: PeerId, stream: Stream) -> io::Result<()> {
    let (mut reader, mut writer) = stream.split();
    let Some(Frame::Here(Instance { run, .. })) = timeout(FIRST, read(&mut reader)).await?? else { return Ok(()) };
    let (frames, mut due) = mpsc::channel(FRAMES);
    {
        let mut served = lock(&shared.served);
        let streams = served.entry(peer).or_default();
        if streams.len() >= OF_ONE_PEER {
            // Its stream ends, as nobody can send on it any more.
            streams.remove(0);
        }
        for other in streams.iter().filter(|other| other.run != run) {
            // Whoever has so much to read is told when it connects again.
            let _ = other.frames.try_send(Frame::Meet(run));
            let _ = frames.try_send(Frame::Meet(other.run));
        }
        streams.push(Served { id, run, frames });
    }
    let reading = async {
        loop {
            if let Some(Frame::Proof(proof)) = read(&mut reader).await? {
                tell_others(shared, &peer, |other| other.run == proof.met, &Frame::Proof(proof.clone()));
            }
        }
    };
    let writing = async {
        while let Some(frame) = due.recv().await {
            writer.write_all(&frame.encode()).await?;
            writer.flush().await?;
        }
        Ok(())
    };
    let ended: io::Result<()> = tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
    };
    {
        let mut served = lock(&shared.served);
        if let Some(streams) = served.get_mut(&peer) {
            streams.retain(|other| other.id != id);
            if streams.is_empty() {
                served.remove(&peer);
            }
        }
    }
    tell_others(shared, &peer, |other| other.run != run, &Frame::Left(run));
    ended
}

fn tell_others(shared: &Shared, peer: &PeerId, to: impl Fn(&Served) -> bool, frame: &Frame) {
    for other in lock(&shared.served).get(peer).into_iter().flatten().filter(|other| to(other)) {
        let _ = other.frames.try_send(frame.clone());
    }
}
