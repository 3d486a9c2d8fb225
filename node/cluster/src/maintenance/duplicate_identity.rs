//! Detects another running machine with this node's identity, which happens when a data directory is copied.
//!
//! Two machines with one peer id cannot connect directly, so they find each other through any member connected to both
//! ([`p2p_protocol::wire::duplicate_identity`]). For this, each node keeps a normally idle stream open to every
//! connected peer. One of the two machines then stops publishing, even across restarts, until it gets a new identity.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _, StreamExt as _, future::BoxFuture,
    stream::FuturesUnordered,
};
use libp2p::{PeerId, identity::Keypair};
use p2p_node_net::{InboundStream, NetError, Network, Stream, protocol_name};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{
    boxed, lock,
    worker::{TaskGroup, WorkerHandle},
};
use p2p_protocol::wire::duplicate_identity::{DuplicateProof, FRAME_BYTES, IdentityFrame, IdentityInstance, RunId};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use crate::names::{catalogue::Catalogue, catalogue_sync::CatalogueSyncService};

/// The peer id under which this machine has stopped publishing.
const STOPPED: RecordTable<PeerId> = RecordTable::new(
    RecordKind::IdentityStopped,
    |peer| peer.to_bytes().into(),
    |_, value| PeerId::from_bytes(value).ok(),
);
pub(crate) const FORMATS: StoredFormats = &[&STOPPED];

/// Maximum number of inbound streams waiting to be accepted.
const ACCEPT_BACKLOG: usize = 64;
/// Maximum number of streams served at once, equal to the connection limit.
const MAX_SERVED: usize = 1024;
/// Maximum number of served streams per peer id: two machines, each with a direct and a relayed connection.
const MAX_STREAMS_PER_PEER: usize = 4;
/// Capacity of a stream's send queue. Excess frames are dropped.
const SEND_QUEUE_LEN: usize = 16;
/// Timeout for a peer's first frame.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before reopening a closed stream, and interval between catalogue syncs while a duplicate is running.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Handle to the detector of other machines with this node's identity. Cheap to clone.
#[derive(Clone, Debug)]
pub struct DuplicateDetector {
    shared: Arc<DuplicateDetectorState>,
}

#[derive(derive_more::Debug)]
#[debug("DuplicateDetector({protocol})")]
struct DuplicateDetectorState {
    network: Network,
    protocol: String,
    network_name: String,
    keypair: Keypair,
    instance: Mutex<IdentityInstance>,
    store: Store,
    catalogue: Catalogue,
    catalogue_sync: CatalogueSyncService,
    /// The random id of the duplicate's process, for as long as some member is connected to the duplicate.
    duplicate: watch::Sender<Option<RunId>>,
    served: Mutex<HashMap<PeerId, Vec<InstanceStream>>>,
}

/// An inbound stream on which a process has announced its run id.
struct InstanceStream {
    id: u64,
    run: RunId,
    frames: mpsc::Sender<IdentityFrame>,
}

impl DuplicateDetector {
    /// Returns whether this machine has stopped publishing because a duplicate continues with its identity.
    pub fn is_stopped(&self) -> bool {
        lock(&self.shared.instance).stopped
    }

    /// Returns whether another machine is running with this node's identity.
    pub fn has_duplicate(&self) -> bool {
        self.shared.duplicate.borrow().is_some()
    }
}

/// Clears the record that stops this machine from publishing, after the data directory got a new identity.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn clear_stopped(store: &Store) -> Result<(), StoreError> {
    store.remove_record(Bytes::from_static(STOPPED.prefix())).await
}

/// Starts the detector. `moved` means that the data directory is not where its identity was created.
///
/// # Errors
/// Fails if the store cannot be read or the network has stopped.
#[boxed]
pub async fn start(
    (network, store): (Network, Store),
    (keypair, network_name, moved): (Keypair, &str, bool),
    (catalogue, catalogue_sync): (Catalogue, CatalogueSyncService),
    tasks: &TaskGroup,
) -> Result<DuplicateDetector, DuplicateDetectorError> {
    let stopped = STOPPED.get_readable(&store, STOPPED.prefix())? == Some(network.local());
    let protocol = protocol_name(network_name, "copies");
    let inbound = network.accept_streams(&*protocol, ACCEPT_BACKLOG).await?;
    let shared = Arc::new(DuplicateDetectorState {
        network,
        protocol,
        network_name: network_name.to_owned(),
        keypair,
        instance: Mutex::new(IdentityInstance { run: rand::random(), stopped, moved }),
        store,
        catalogue,
        catalogue_sync,
        duplicate: watch::Sender::new(None),
        served: Mutex::default(),
    });
    if stopped {
        shared.catalogue.disable_publishing();
        log_stopped();
    }
    let running = shared.clone();
    tasks.spawn("copies of this machine", |work| run(running, inbound, work));
    Ok(DuplicateDetector { shared })
}

/// An error from starting the duplicate detector.
#[derive(Debug, thiserror::Error)]
pub enum DuplicateDetectorError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The network layer failed.
    #[error(transparent)]
    Net(#[from] NetError),
}

fn log_stopped() {
    tracing::error!(
        "this machine has the same identity as another, because its data directory is a copy: it cannot add files \
         until you run `p2p-node network new-identity`; its files are kept"
    );
}

async fn run(shared: Arc<DuplicateDetectorState>, mut inbound: mpsc::Receiver<InboundStream>, work: WorkerHandle) {
    let mut peers = shared.network.peers();
    let mut other = shared.duplicate.subscribe();
    let mut announced: HashSet<PeerId> = HashSet::new();
    let mut streams: FuturesUnordered<BoxFuture<'static, Option<PeerId>>> = FuturesUnordered::new();
    for id in 0.. {
        let connected: Vec<PeerId> = {
            let table = peers.borrow_and_update();
            let capable =
                table.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(&shared.protocol));
            capable.map(|(peer, _)| *peer).collect()
        };
        for peer in connected {
            if announced.insert(peer) {
                let shared = shared.clone();
                streams.push(
                    async move {
                        if let Err(error) = announce_to(&shared, peer).await {
                            tracing::trace!(%peer, %error, "duplicate detection stream closed");
                        }
                        sleep(RETRY_INTERVAL).await;
                        Some(peer)
                    }
                    .boxed(),
                );
            }
        }
        work.idle();
        let has_duplicate = other.borrow_and_update().is_some();
        tokio::select! {
            accepted = inbound.recv() => match accepted {
                Some((peer, stream)) if streams.len() < announced.len() + MAX_SERVED => {
                    let shared = shared.clone();
                    streams.push(async move { serve(&shared, id, peer, stream).await.err().and(None) }.boxed());
                }
                Some(_) => {}
                None => return,
            },
            Some(ended) = streams.next() => if let Some(peer) = ended {
                announced.remove(&peer);
            },
            Ok(()) = other.changed() => {}
            // Peers send gossip to only one of two machines with the same identity, so this node polls them with
            // catalogue syncs.
            () = sleep(RETRY_INTERVAL), if has_duplicate => announced.iter().for_each(|peer| shared.catalogue_sync.request(*peer)),
            changed = peers.changed() => if changed.is_err() { return },
        }
    }
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IdentityFrame>> {
    let mut bytes = [0; FRAME_BYTES];
    stream.read_exact(&mut bytes).await?;
    Ok(IdentityFrame::decode(&bytes))
}

/// Announces this process to a peer and handles its reports of duplicates until the connection closes.
async fn announce_to(shared: &DuplicateDetectorState, peer: PeerId) -> io::Result<()> {
    let mut stream = shared.network.open_stream(peer, shared.protocol.clone()).await.map_err(io::Error::other)?;
    let send = async |stream: &mut Stream, frame: IdentityFrame| {
        stream.write_all(&frame.encode()).await?;
        stream.flush().await
    };
    let own = *lock(&shared.instance);
    send(&mut stream, IdentityFrame::Here(own)).await?;
    loop {
        match read(&mut stream).await? {
            Some(IdentityFrame::Meet(met)) if met != own.run => {
                let own = *lock(&shared.instance);
                if let Some(proof) = DuplicateProof::sign(&shared.keypair, &shared.network_name, own, met) {
                    send(&mut stream, IdentityFrame::Proof(proof)).await?;
                }
            }
            Some(IdentityFrame::Proof(proof))
                if proof.proves_duplicate(&shared.keypair.public(), &shared.network_name, &own.run) =>
            {
                shared.on_duplicate(&proof.instance).await;
                // A catalogue sync exchanges both machines' publications, so that a version whose number both have used
                // is republished under a new number.
                shared.catalogue_sync.request(peer);
            }
            Some(IdentityFrame::Left(run))
                if shared.duplicate.send_if_modified(|other| other.take_if(|other| *other == run).is_some()) =>
            {
                // The duplicate has disconnected and will most likely return with a new identity, so discovery is
                // restarted to find it.
                shared.network.rejoin().await;
            }
            _ => {}
        }
    }
}

impl DuplicateDetectorState {
    /// Handles a proven duplicate, and stops publishing if the duplicate has priority.
    async fn on_duplicate(&self, other: &IdentityInstance) {
        let is_new = self.duplicate.send_replace(Some(other.run)) != Some(other.run);
        let own = *lock(&self.instance);
        if !own.yields_to(other) {
            if is_new {
                tracing::error!(
                    "another running machine has the same identity, because its data directory is a copy: run \
                     `p2p-node network new-identity` there; this machine keeps working"
                );
            }
            return;
        }
        if own.stopped {
            return;
        }
        self.catalogue.disable_publishing();
        // The stopped state is saved before the message is logged, so that it survives an immediate restart.
        if let Err(error) = STOPPED.put(&self.store, STOPPED.prefix(), &self.network.local()).await {
            tracing::warn!(
                %error,
                "cannot record that this machine is a copy; after a restart it must detect the other machine again"
            );
        }
        if !std::mem::replace(&mut lock(&self.instance).stopped, true) {
            log_stopped();
        }
    }
}

/// Reads a process's announcement and relays frames between it and other processes with the same peer id.
async fn serve(shared: &DuplicateDetectorState, id: u64, peer: PeerId, stream: Stream) -> io::Result<()> {
    let (mut reader, mut writer) = stream.split();
    let Some(IdentityFrame::Here(IdentityInstance { run, .. })) =
        timeout(FIRST_FRAME_TIMEOUT, read(&mut reader)).await??
    else {
        return Ok(());
    };
    let (frames, mut outgoing) = mpsc::channel(SEND_QUEUE_LEN);
    {
        let mut served = lock(&shared.served);
        let streams = served.entry(peer).or_default();
        if streams.len() >= MAX_STREAMS_PER_PEER {
            // Dropping the sender closes the oldest stream.
            streams.remove(0);
        }
        for other in streams.iter().filter(|other| other.run != run) {
            // A process with a full queue is notified when it reconnects.
            let _ = other.frames.try_send(IdentityFrame::Meet(run));
            let _ = frames.try_send(IdentityFrame::Meet(other.run));
        }
        streams.push(InstanceStream { id, run, frames });
    }
    let reading = async {
        loop {
            if let Some(IdentityFrame::Proof(proof)) = read(&mut reader).await? {
                send_to_instances(
                    shared,
                    &peer,
                    |other| other.run == proof.other_run,
                    &IdentityFrame::Proof(proof.clone()),
                );
            }
        }
    };
    let writing = async {
        while let Some(frame) = outgoing.recv().await {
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
    send_to_instances(shared, &peer, |other| other.run != run, &IdentityFrame::Left(run));
    ended
}

fn send_to_instances(
    shared: &DuplicateDetectorState,
    peer: &PeerId,
    to: impl Fn(&InstanceStream) -> bool,
    frame: &IdentityFrame,
) {
    for other in lock(&shared.served).get(peer).into_iter().flatten().filter(|other| to(other)) {
        let _ = other.frames.try_send(frame.clone());
    }
}
