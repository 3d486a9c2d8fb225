//! Counts the index lookups that a new chunk costs. `docs/dev/store.md` gives the reason for each.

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
/// Enough chunks that reading the manifest rounds to zero.
const CHUNKS: u32 = 300;

async fn start(fabric: &SimulatedNetwork, seed: u64) -> Services {
    let keypair = keypair(seed);
    let (network, store) = (fabric.join(keypair.public().to_peer_id()), Store::in_memory(64 << 20));
    let node = Services::build(network, store, keypair, ServiceConfig::new("lookups", seed)).await.expect("it starts");
    let is_built = || ReferenceTable::open(node.store.clone()).is_ok_and(|references| references.is_built());
    eventually("there is a reference table", TIMEOUT, is_built).await;
    node
}

/// Reads the rows as a range, which is not counted.
fn is_indexed(node: &Services) -> bool {
    let rows = node.store.key_table().range(.., usize::MAX).expect("it reads");
    rows.iter().all(|(_, row)| ReferenceRow::from_bytes(row).is_some_and(|row| row.is_published()))
}

/// Adds a file on one of two nodes. Returns the lookups per chunk as `[adder, receiver]`, first until the add returns
/// and then until its publication is indexed.
async fn count_lookups(chunk_bytes: u32) -> [[u64; 2]; 2] {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
    let nodes = [start(&fabric, 1).await, start(&fabric, 2).await];
    eventually("the nodes have met", TIMEOUT, || nodes.iter().all(|node| node.locate.reachable() == 1)).await;
    let per_chunk = |node: &Services| (node.store.lookups() as f64 / node.store.usage().chunks as f64).round() as u64;

    let content: Vec<_> = (0..CHUNKS).map(|number| number.to_be_bytes().repeat(chunk_bytes as usize / 4)).collect();
    let content = Box::new(Cursor::new(content.concat()));
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: chunk_bytes }, ..ReadOptions::default() };
    let replication = ReplicationOptions { wanted: 2, wait: None, local: false };
    let added = nodes[0].ingest.add_stream(content, replication, options, &watch::Sender::default()).await;
    let added = added.expect("it is added");
    let stored = nodes.each_ref().map(per_chunk);

    let draft = PublicationDraft {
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
    nodes[0].catalogue.publish(draft).await.expect("it is published");
    eventually("every chunk is referenced", TIMEOUT, || nodes.iter().all(is_indexed)).await;
    // The paused clock advances only once the repair loops are idle.
    sleep(Duration::from_secs(1)).await;
    [stored, nodes.each_ref().map(per_chunk)]
}

#[tokio::test(start_paused = true)]
async fn small_chunk_costs_six_lookups_at_the_adder_and_at_the_receiver() {
    assert_eq!(count_lookups(1024).await, [[4, 4], [6, 6]]);
}

#[tokio::test(start_paused = true)]
async fn offer_of_a_large_chunk_costs_the_receiver_two_more_lookups() {
    assert_eq!(count_lookups(20 * 1024).await, [[3, 6], [5, 8]]);
}
