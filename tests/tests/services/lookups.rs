//! Tests an upper bound on the number of index lookups that a new chunk costs.

use std::{io::Cursor, time::Duration};

use p2p_node::{
    cluster::{
        copies::{references::ReferenceTable, replicate::ReplicationOptions},
        names::catalogue::PublicationDraft,
    },
    content::ingest::ReadOptions,
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, keypair},
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{catalogue::ContentKind, chunker::ChunkerKind, replication::ReferenceRow};
use tokio::{sync::watch, time::sleep};

/// Timeout in simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of chunks, which is large enough that the manifest's lookups round to zero per chunk.
const CHUNKS: u32 = 300;
/// The steps in the life of a new chunk: offer, put, commit, indexing and repair (`docs/dev/store.md`).
const STEPS: u64 = 5;
/// Each step needs one lookup of the chunk's index entry and one of its reference row, and one more is allowed in
/// total. Further lookups would mean that the steps reread data that they already have, which slows down adds.
const MAX_LOOKUPS: u64 = 2 * STEPS + 1;

async fn start(fabric: &SimulatedNetwork, seed: u64) -> Services {
    let keypair = keypair(seed);
    let (network, store) = (fabric.join(keypair.public().to_peer_id()), Store::in_memory(64 << 20));
    let node = Services::build(network, store, keypair, ServiceConfig::new("lookups", seed)).await.expect("it starts");
    let is_built = || ReferenceTable::open(node.store.clone()).is_ok_and(|references| references.is_built());
    eventually("there is a reference table", TIMEOUT, is_built).await;
    node
}

/// Returns whether a publication references every row. The rows are read with a range scan, which does not count as a
/// lookup.
fn is_indexed(node: &Services) -> bool {
    let rows = node.store.key_table().range(.., usize::MAX).expect("it reads");
    rows.iter().all(|(_, row)| ReferenceRow::from_bytes(row).is_some_and(|row| row.is_published()))
}

/// Adds a file on one of two nodes. Returns the lookups per chunk of the adder and of the receiver, until its
/// publication is indexed.
async fn count_lookups(chunk_bytes: u32) -> [u64; 2] {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
    let nodes = [start(&fabric, 1).await, start(&fabric, 2).await];
    eventually("the nodes have met", TIMEOUT, || nodes.iter().all(|node| node.locate.reachable() == 1)).await;
    let per_chunk = |node: &Services| (node.store.lookups() as f64 / node.store.usage().chunks as f64).round() as u64;

    let content: Vec<_> = (0..CHUNKS).map(|number| number.to_be_bytes().repeat(chunk_bytes as usize / 4)).collect();
    let content = Box::new(Cursor::new(content.concat()));
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: chunk_bytes }, ..ReadOptions::default() };
    let replication = ReplicationOptions { wanted: 2, wait: None, local: false, leaves_slow: false };
    let added = nodes[0].ingest.add_stream(content, replication, options, &watch::Sender::default()).await;
    let added = added.expect("it is added");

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
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    nodes[0].publisher.publish(draft).await.expect("it is published");
    eventually("every chunk is referenced", TIMEOUT, || nodes.iter().all(is_indexed)).await;
    // The paused clock advances only once the repair loops are idle.
    sleep(Duration::from_secs(1)).await;
    nodes.each_ref().map(per_chunk)
}

#[tokio::test(start_paused = true)]
async fn a_new_chunk_needs_about_two_lookups_per_step() {
    // Only the larger chunks are offered before they are sent.
    for chunk_bytes in [1024, 20 * 1024] {
        let lookups = count_lookups(chunk_bytes).await;
        assert!(lookups.iter().all(|count| (1..=MAX_LOOKUPS).contains(count)), "{lookups:?} for {chunk_bytes} bytes");
    }
}
