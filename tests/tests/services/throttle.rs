//! Tests that background work is throttled while a user is reading. Runs on the simulated network with a paused clock.
//!
//! The throttling of indexing and scans is not tested, because they take no time on a simulated clock.

use std::{io::Cursor, time::Duration};

use p2p_node::{
    cluster::{copies::replicate::ReplicationOptions, names::catalogue::PublicationDraft},
    content::ingest::ReadOptions,
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
    node::{ServiceConfig, Services},
    store::Store,
    util::progress::JobProgress,
};
use p2p_protocol::{Chunk, Codec, catalogue::ContentKind, chunker::ChunkerKind};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const CHUNKS: u64 = 600;
/// A latency high enough that round trips limit the speed of repair, which starts at most one fetch per millisecond.
const LATENCY: Duration = Duration::from_millis(35);

async fn start(fabric: &SimulatedNetwork, seed: u64) -> Services {
    let (network, store) = (fabric.join(keypair(seed).public().to_peer_id()), Store::in_memory(64 << 20));
    Services::build(network, store, keypair(seed), ServiceConfig::new("throttle", seed)).await.expect("start")
}

async fn add_file(node: &Services) {
    let content: Vec<u8> = (0..CHUNKS * 128).flat_map(u64::to_le_bytes).collect();
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
    let replication = ReplicationOptions { wanted: 2, wait: None, local: true, leaves_slow: false };
    let progress = watch::Sender::new(JobProgress::default());
    let added =
        node.ingest.add_stream(Box::new(Cursor::new(content)), replication, options, &progress).await.expect("add");
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: "a file".to_owned(),
        root: added.root,
        kind: ContentKind::File,
        size: added.size,
        replicas: 2,
        chunks: added.chunks,
        listing: added.listing,
        keep: 1,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.publisher.publish(draft).await.expect("publish");
}

/// Returns the simulated time that a new node takes to fetch its replicas, in round trips.
async fn round_trips_to_repair(with_reader: bool) -> u32 {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile { latency: LATENCY, ..LinkProfile::LAN });
    let holder = start(&fabric, 1).await;
    add_file(&holder).await;
    let node = start(&fabric, 2).await;
    // The reader's chunk is local, so it does not compete for the link.
    let chunk = Chunk::new(Codec::Raw, b"local".to_vec()).expect("a short chunk");
    node.store.put(chunk.clone()).await.expect("enough space");
    let (read, mut round_trips) = (node.fetch.begin(*chunk.cid(), Vec::new(), 1), 0);
    while node.store.usage().chunks < CHUNKS {
        if with_reader {
            read.chunk(*chunk.cid()).await.expect("read");
        }
        sleep(2 * LATENCY).await;
        // The count excludes the time before repair starts.
        round_trips += u32::from(node.store.usage().chunks > CHUNKS / 10);
    }
    round_trips
}

#[tokio::test(start_paused = true)]
async fn repair_slows_down_while_a_user_reads() {
    let both = async { (round_trips_to_repair(false).await, round_trips_to_repair(true).await) };
    let (alone, with_reader) = timeout(Duration::from_secs(3600), both).await.expect("repair finishes");
    assert!(2 * with_reader > 3 * alone, "{with_reader} round trips with a reader, {alone} without");
}
