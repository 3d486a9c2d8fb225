//! Tests rolling upgrades: nodes of the current and the next protocol version must connect, share files and sync their
//! catalogues without banning each other. Uses real swarms, in both directions (`protocol/SPEC.md`, "How this may
//! change").

use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::{PeerId, identity::Keypair};
use p2p_node::{
    cluster::{copies::replicate::ReplicationOptions, names::catalogue::PublicationDraft},
    net::{NetDriver, Network, protocol_name},
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec,
    catalogue::{ContentKind, Publication, SignedPublication},
    manifest::ChunkListing,
    wire::{
        announce,
        frame::{FrameHeader, HEADER_BYTES, UNSUPPORTED},
        session::SessionFrame as _,
        sync::CatalogueSyncFrame,
        transfer::TransferMessage,
        version::{Hello, ProtocolSupport, VersionRange},
    },
};
use p2p_tests::swarm::{SWARM_TIMEOUT, SwarmOptions, wait_for_mesh};
use tokio::time::{Instant, sleep};

const NETWORK: &str = "test";

/// Returns the protocol support of the next release, with unknown feature bits set.
fn next_release() -> ProtocolSupport {
    let now = ProtocolSupport::default();
    let after = |versions: VersionRange| VersionRange::up_to(versions.newest() + 1);
    ProtocolSupport {
        transfer: after(now.transfer),
        catalogue: after(now.catalogue),
        audit: after(now.audit),
        features: u64::MAX,
    }
}

struct VersionedNode {
    services: Services,
    network: Network,
    keypair: Keypair,
    _driver: NetDriver,
}

/// Starts two connected nodes. The second bootstraps from the first.
async fn start_pair(first: ProtocolSupport, second: ProtocolSupport) -> [VersionedNode; 2] {
    let options = SwarmOptions { network: NETWORK.to_owned(), ..SwarmOptions::default() };
    let one = options.clone().start().await;
    let other = options.bootstrap_from(&one).start().await;
    let swarms = [one, other];
    wait_for_mesh(&swarms).await;
    let mut nodes = Vec::new();
    for (swarm, support) in swarms.into_iter().zip([first, second]) {
        let network = swarm.network.clone().with_protocol_support(support);
        let config = ServiceConfig { replicas: 2, ..ServiceConfig::new(NETWORK, 1) };
        let store = Store::in_memory(64 << 20);
        let services =
            Services::build(network.clone(), store, swarm.keypair(), config).await.expect("the services start");
        nodes.push(VersionedNode { services, network, keypair: swarm.keypair(), _driver: swarm.driver });
    }
    nodes.try_into().unwrap_or_else(|_| panic!("there are two"))
}

impl VersionedNode {
    fn id(&self) -> PeerId {
        self.network.local()
    }

    fn has(&self, publication: &Publication) -> bool {
        self.services.catalogue.current(&publication.publisher, &publication.key()).as_ref() == Some(publication)
    }

    /// Stores a chunk on both nodes and publishes it. Returns the chunk and its publication.
    async fn add(&self, content: &str) -> (Chunk, Publication) {
        let chunk = Chunk::new(Codec::Raw, content.repeat(5000).into_bytes()).expect("short");
        let job = self
            .services
            .replicate
            .begin(ReplicationOptions { wanted: 2, wait: None, local: false, leaves_slow: false })
            .await;
        job.submit(chunk.clone()).await.expect("it is kept");
        let report = job.finish().await.expect("it is kept");
        assert_eq!((report.min, &report.failures), (2, &Vec::new()), "{content}");
        let published = self.services.publisher.publish(draft(content, &chunk)).await.expect("it is published");
        (chunk, published)
    }

    fn epoch(&self, other: &Self) -> Option<u64> {
        let peers = self.network.peers();
        let table = peers.borrow();
        table.peers.get(&other.id()).filter(|row| row.connected).map(|row| row.epoch)
    }
}

fn draft(name: &str, chunk: &Chunk) -> PublicationDraft {
    PublicationDraft {
        attributes: None,
        has_state: false,
        name: Some(name.to_owned()),
        label: name.to_owned(),
        root: *chunk.cid(),
        kind: ContentKind::File,
        size: chunk.len() as u64,
        replicas: 2,
        chunks: 1,
        listing: listing(*chunk.cid(), chunk.len() as u32),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    }
}

fn listing(cid: Cid, length: u32) -> ChunkListing {
    ChunkListing::Inline(vec![ChunkRef { cid, length }])
}

async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < SWARM_TIMEOUT, "timed out waiting until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Returns two publications from a later version: with an extension, and in an unknown format.
fn future_publications(by: &VersionedNode) -> (SignedPublication, Vec<u8>) {
    let publication = |name: &str| Publication {
        publisher: by.id(),
        name: Some(name.to_owned()),
        label: name.to_owned(),
        root: Cid::of(Codec::Raw, name.as_bytes()),
        kind: ContentKind::File,
        size: 1,
        replicas: 2,
        chunks: 1,
        listing: listing(Cid::of(Codec::Raw, name.as_bytes()), 1),
        version: 1,
        floor: 1,
        time_milliseconds: 1,
        removed: false,
        wrapped_key: None,
        lineage: Default::default(),
    };
    let sign = |name| SignedPublication::sign_extended(&by.keypair, NETWORK, publication(name), b"from the future");
    let mut unknown = sign("of another format").expect("it is valid").bytes().to_vec();
    unknown[0] = 3;
    unknown.resize(3000, 7);
    (sign("with an extension").expect("it is valid"), unknown)
}

/// Sends `bytes` on a new stream of `protocol` and reads `length` bytes.
async fn exchange(from: &VersionedNode, to: &VersionedNode, protocol: &str, bytes: &[u8], length: usize) -> Vec<u8> {
    let name = protocol_name(NETWORK, protocol, 1);
    let mut stream = from.network.open_stream(to.id(), name).await.expect("it accepts");
    stream.write_all(bytes).await.expect("it is read");
    stream.flush().await.expect("it is read");
    let mut answer = vec![0; length];
    tokio::time::timeout(SWARM_TIMEOUT, stream.read_exact(&mut answer)).await.expect("it answers").expect("all of it");
    answer
}

fn frame(kind: u8, request: u32, body: &[u8]) -> Vec<u8> {
    [&FrameHeader { kind, request, length: body.len() as u32 }.encode(), body].concat()
}

async fn check_interoperation(first: ProtocolSupport, second: ProtocolSupport) {
    let [one, other] = start_pair(first, second).await;
    let (newer, older) = if first == next_release() { (&one, &other) } else { (&other, &one) };
    eventually("they greet each other", || {
        newer.services.locate.reachable() == 1 && older.services.locate.reachable() == 1
    })
    .await;
    let names = |newest: u8| ["transfer", "catalogue"].map(|protocol| protocol_name(NETWORK, protocol, newest));
    // Identify also advertises protocols that were registered after connecting.
    eventually("all versions are listed", || {
        let peers = older.network.peers();
        let advertised = &peers.borrow().peers[&newer.id()].protocols;
        names(2).iter().chain(&names(1)).all(|name| advertised.contains(name))
    })
    .await;
    let hello = older.services.transfer.handshake(newer.id()).await.expect("it greets").hello;
    assert_eq!(hello, Hello { version: 2, features: u64::MAX });
    let epochs = (newer.epoch(older), older.epoch(newer));

    // Each node adds and publishes a file, and the other reads it.
    for (from, to, content) in [(newer, older, "newer"), (older, newer, "older")] {
        let (chunk, published) = from.add(content).await;
        let read = to.services.transfer.fetch(from.id(), *chunk.cid()).await.expect("it answers");
        assert_eq!(read, Some(chunk.clone()));
        let reader = to.services.fetch.begin(*chunk.cid(), vec![from.id()], 2);
        assert_eq!(reader.chunk(*chunk.cid()).await.expect("it is there").0, chunk);
        eventually("the publication is there too", || to.has(&published)).await;
    }

    // A later version may send a longer handshake and unknown frame kinds.
    let handshake = frame(1, 0, &[2; 200]);
    let own = older.services.transfer.own_handshake();
    let request = [handshake.clone(), frame(0x55, 1, &[9; 5000])].concat();
    let mut greeted = Vec::new();
    TransferMessage::PeerHandshake(own.clone()).encode(0, &mut greeted);
    let answer = exchange(newer, older, "transfer", &request, greeted.len() + HEADER_BYTES).await;
    assert_eq!((answer[0], answer[HEADER_BYTES], own.hello.version), (1, 1, 1));
    assert_eq!(answer[greeted.len()..], frame(UNSUPPORTED, 1, &[]));

    // Catalogue sync also tolerates a longer handshake and unknown frames. It skips an entry of unknown format and
    // accepts the rest of the frame.
    let (extended, unknown) = future_publications(newer);
    let push = CatalogueSyncFrame::Push(vec![Bytes::from(unknown.clone()), Bytes::copy_from_slice(extended.bytes())]);
    let request = [handshake, frame(0x55, 1, &[9; 5000]), push.encode(2)].concat();
    let answer = exchange(newer, older, "catalogue", &request, 3 * HEADER_BYTES + 9 + 2).await;
    let expected = [frame(UNSUPPORTED, 1, &[]), CatalogueSyncFrame::Taken(1).encode(2)].concat();
    assert_eq!(answer[HEADER_BYTES + 9..], expected);
    assert!(older.has(extended.publication()));
    // The older node forwards the extended publication unchanged through catalogue sync.
    eventually("the extension comes back", || newer.has(extended.publication())).await;

    // The newer node gossips messages of an unknown format. It sends twice the number that would get a sender of
    // invalid messages penalised.
    let topic = protocol_name(NETWORK, "catalogue", 1);
    for seed in 0..40_u8 {
        let message = [&[1], &unknown[..], &[seed]].concat();
        newer.network.publish(&topic, message.into()).await.expect("the message is published");
    }
    newer.network.publish(&topic, announce::encode(&extended).into()).await.expect("the message is published");
    let (_, published) = newer.add("after all of it").await;
    eventually("gossip still works", || older.has(&published)).await;

    assert_eq!((newer.epoch(older), older.epoch(newer)), epochs, "the connection was never dropped");
    for (from, to) in [(newer, older), (older, newer)] {
        from.network.dial_peer(to.id()).await.expect("neither node is banned");
        assert!(from.services.transfer.refresh(to.id()).await.is_ok());
    }
    for node in [newer, older] {
        assert_eq!(node.services.catalogue.count_and_fingerprint().0, 4);
        node.services.stop(Duration::from_secs(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_node_joins_older_and_shares_files() {
    check_interoperation(ProtocolSupport::default(), next_release()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_node_joins_newer_and_shares_files() {
    check_interoperation(next_release(), ProtocolSupport::default()).await;
}
