//! Tests of adds among simulated nodes, checked against an independently computed placement.

use std::{collections::BTreeSet, time::Duration};

use futures::AsyncWriteExt as _;
use p2p_node_net::simulated::SimulatedNetwork;
use p2p_node_store::PutOutcome;
use p2p_protocol::{
    Key, Label, Multihash,
    wire::transfer::{PeerHandshake, TransferMessage},
};

use super::*;
use crate::fixture::{AMPLE_CAPACITY, ServeChunks as _, eventually, peer};

const GRACE: Duration = Duration::from_secs(3600);
pub(super) const THREE: ReplicationOptions =
    ReplicationOptions { wanted: 3, wait: None, local: false, leaves_slow: false };

/// The services of one test node.
pub(super) struct ReplicateFixture {
    seed: u8,
    store: Store,
    locate: LocateService,
    pub(super) replicate: ReplicateService,
}

impl ReplicateFixture {
    async fn new(fabric: &SimulatedNetwork, seed: u8, capacity_bytes: u64) -> Self {
        let (network, store, transfer) = fabric.serve(seed, capacity_bytes).await;
        let locate = LocateService::start(network, transfer.clone(), capacity_bytes > 0, &TaskGroup::detached());
        let replicate = ReplicateService::new(
            store.clone(),
            ReferenceTable::open(store.clone()).expect("it opens"),
            locate.clone(),
            transfer,
            GRACE,
            std::env::temp_dir(),
            &TaskGroup::detached(),
        );
        Self { seed, store, locate, replicate }
    }

    fn holds(&self, chunk: &Chunk) -> bool {
        self.store.lookup(&chunk.cid().hash).expect("it reads").is_some()
    }

    /// Returns the bytes sent since startup.
    pub(super) fn sent(&self) -> u64 {
        self.replicate.shared.transfer.transferred().0
    }

    pub(super) async fn add(&self, chunks: &[Chunk], options: ReplicationOptions) -> ReplicationReport {
        let job = self.replicate.begin(options).await;
        for chunk in chunks {
            job.submit(chunk.clone()).await.expect("enough space");
        }
        job.finish().await.expect("enough space")
    }
}

pub(super) async fn nodes(fabric: &SimulatedNetwork, seeds: std::ops::Range<u8>) -> Vec<ReplicateFixture> {
    let mut nodes = Vec::new();
    for seed in seeds {
        nodes.push(ReplicateFixture::new(fabric, seed, AMPLE_CAPACITY).await);
    }
    let others = nodes.len() - 1;
    eventually("all connected", || nodes.iter().all(|node| node.locate.reachable() == others)).await;
    nodes
}

pub(super) fn chunks(count: u32, length: usize) -> Vec<Chunk> {
    (0..count).map(|seed| crate::copies::noise_chunk(seed, length)).collect()
}

/// Returns the seeds of the k nodes nearest to a chunk, without using the node's ranking code.
fn nearest(nodes: &[ReplicateFixture], hash: &Multihash, k: usize) -> BTreeSet<u8> {
    let key = Key::from(hash).0;
    let mut by_distance: Vec<(Vec<u8>, u8)> = nodes
        .iter()
        .map(|node| {
            let own = Key::from(&peer(node.seed)).0;
            (key.iter().zip(own).map(|(a, b)| a ^ b).collect(), node.seed)
        })
        .collect();
    by_distance.sort();
    by_distance.into_iter().take(k).map(|(_, seed)| seed).collect()
}

/// Returns the seeds of the nodes that hold a chunk.
pub(super) fn holders(nodes: &[ReplicateFixture], chunk: &Chunk) -> BTreeSet<u8> {
    nodes.iter().filter(|node| node.holds(chunk)).map(|node| node.seed).collect()
}

/// Returns the seeds of the k nearest nodes plus the adding node.
pub(super) fn expected_holders(nodes: &[ReplicateFixture], chunk: &Chunk, k: usize, adder: u8) -> BTreeSet<u8> {
    let mut expected = nearest(nodes, &chunk.cid().hash, k);
    expected.insert(adder);
    expected
}

#[tokio::test(start_paused = true)]
async fn an_add_puts_every_chunk_on_exactly_its_k_closest() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..9).await;
    let chunks: Vec<Chunk> = chunks(60, 3_000).into_iter().chain(self::chunks(20, 300_000)).collect();
    let report = nodes[0].add(&chunks, THREE).await;
    assert_eq!(
        report,
        ReplicationReport {
            min: 3,
            seen: 8,
            quorum: 3,
            bytes_for_sites: 0,
            failures: Vec::new(),
            met_full_peer: false,
            is_here: true
        }
    );
    for chunk in &chunks {
        assert_eq!(holders(&nodes, chunk), expected_holders(&nodes, chunk, 3, 1));
    }
    assert!(
        chunks.iter().any(|chunk| holders(&nodes, chunk).len() == 4),
        "the adding node also stores unassigned chunks"
    );
    assert_eq!(nodes[0].replicate.in_flight(), 0);
    // A second add from another node makes only that node an extra holder.
    let again = nodes[3].add(&chunks, THREE).await;
    assert_eq!((again.min, again.failures.len()), (3, 0));
    for chunk in &chunks {
        let mut expected = expected_holders(&nodes, chunk, 3, 1);
        expected.insert(4);
        assert_eq!(holders(&nodes, chunk), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn duplicates_are_sent_once_and_reported_as_known() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..4).await;
    let chunk = chunks(1, 100_000).remove(0);
    let job = nodes[0].replicate.begin(THREE).await;
    assert_eq!(job.submit(chunk.clone()).await.expect("enough space"), PutOutcome::New);
    for _ in 0..5 {
        assert_eq!(job.submit(chunk.clone()).await.expect("enough space"), PutOutcome::Existing);
    }
    eventually("both copies are acknowledged", || job.copies() == 2).await;
    assert_eq!(job.finish().await.expect("enough space").min, 3);
    let job = nodes[0].replicate.begin(THREE).await;
    assert_eq!(job.submit(chunk).await.expect("enough space"), PutOutcome::Existing);
    assert_eq!(job.finish().await.expect("enough space").min, 3);
}

#[tokio::test(start_paused = true)]
async fn a_full_peer_refuses_and_the_next_nearest_takes_the_copy() {
    let fabric = SimulatedNetwork::default();
    let mut all = Vec::new();
    for seed in 1..7 {
        // The third node has no space.
        all.push(ReplicateFixture::new(&fabric, seed, if seed == 3 { 10 } else { AMPLE_CAPACITY }).await);
    }
    eventually("all connected", || all.iter().all(|node| node.locate.reachable() == 5)).await;
    let chunks: Vec<Chunk> = chunks(30, 20_000).into_iter().chain(self::chunks(30, 2_000)).collect();
    let report = all[0].add(&chunks, THREE).await;
    assert_eq!(report.min, 3);
    assert_eq!(report.failures.len(), 1);
    assert_eq!(report.failures[0].0, peer(3));
    let mut displaced = 0;
    for chunk in &chunks {
        let mut expected = expected_holders(&all, chunk, 4, 1);
        if nearest(&all, &chunk.cid().hash, 3).contains(&3) {
            expected.remove(&3);
            displaced += 1;
        } else {
            expected = expected_holders(&all, chunk, 3, 1);
        }
        assert_eq!(holders(&all, chunk), expected);
    }
    assert!(displaced > 5, "{displaced}");
}

#[tokio::test(start_paused = true)]
async fn local_add_contacts_no_peers() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..6).await;
    let chunks = chunks(20, 2_000);
    let report = nodes[0].add(&chunks, ReplicationOptions { local: true, ..THREE }).await;
    assert!(report.min <= 1 && report.failures.is_empty(), "{report:?}");
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(chunks.iter().all(|chunk| holders(&nodes, chunk) == BTreeSet::from([1])), "nothing is published yet");
    assert!(nodes.iter().all(|node| node.replicate.in_flight() == 0));
}

#[tokio::test(start_paused = true)]
async fn dead_peer_lowers_reported_copies_and_survivors_have_all_chunks() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..4).await;
    // This peer is in every peer table but never replies.
    let silent = fabric.join(peer(9));
    let mut inbound = silent.accept_streams(crate::fixture::transfer_protocol(), 64).await.expect("the fabric accepts");
    let chunks = chunks(10, 40_000);
    let report = nodes[0].add(&chunks, THREE).await;
    assert_eq!(report.min, 3, "a peer that never greeted is not placed on");
    inbound.close();
    // One of three nodes disconnects during an add that wants three copies.
    let more: Vec<Chunk> = self::chunks(40, 41_000);
    let job = nodes[0].replicate.begin(THREE).await;
    for (at, chunk) in more.iter().enumerate() {
        if at == 20 {
            fabric.take_offline(peer(3));
        }
        job.submit(chunk.clone()).await.expect("enough space");
    }
    let report = job.finish().await.expect("enough space");
    assert_eq!((report.min, report.seen), (2, 3));
    assert!(more.iter().all(|chunk| holders(&nodes[..2], chunk).len() == 2), "the two that live have all");
}

/// Starts a peer that reports itself as a storing peer in its handshake and then never replies.
async fn spawn_silent_peer(fabric: &SimulatedNetwork, seed: u8) {
    let network = fabric.join(peer(seed));
    let mut inbound =
        network.accept_streams(crate::fixture::transfer_protocol(), 64).await.expect("the fabric accepts");
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Some((_, mut stream)) = inbound.recv().await {
            let (storing, full, draining, label) = (true, false, false, Label::new("silent"));
            let handshake = PeerHandshake {
                indexes_all: false,
                storing,
                full,
                failing: false,
                draining,
                capacity_bytes: AMPLE_CAPACITY,
                free_bytes: AMPLE_CAPACITY,
                label,
                location: p2p_protocol::site::Location::UNKNOWN,
            };
            let mut out = Vec::new();
            TransferMessage::PeerHandshake(handshake).encode(0, &mut out);
            stream.write_all(&out).await.expect("the other side reads");
            open.push(stream);
        }
        drop(network);
    });
}

#[tokio::test(start_paused = true)]
async fn lower_wait_count_does_not_wait_for_silent_peer() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..3).await;
    spawn_silent_peer(&fabric, 9).await;
    eventually("it is known", || nodes[0].locate.reachable() == 2).await;
    let report = nodes[0].add(&chunks(10, 40_000), ReplicationOptions { wait: Some(2), ..THREE }).await;
    assert_eq!((report.min, report.seen), (2, 3));
    assert!(nodes[0].replicate.in_flight() > 0, "the third copies are still waited for");
    let report = nodes[0].add(&chunks(10, 40_000), THREE).await;
    assert_eq!((report.min, report.failures.len()), (2, 1));
    assert_eq!(report.failures[0].0, peer(9));
}

/// The silent peer is retried less and less often, so few adds wait for it.
#[tokio::test(start_paused = true)]
async fn silent_peer_is_replaced_by_next_nearest_and_backed_off() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..5).await;
    spawn_silent_peer(&fabric, 9).await;
    eventually("it is known", || nodes[0].locate.reachable() == 4).await;
    let mut waited = 0;
    for round in 0..60 {
        let began = Instant::now();
        // Each round uses new chunks, because known chunks would only be offered.
        let chunks: Vec<Chunk> = chunks(10 * (round + 1), 40_000).split_off(10 * round as usize);
        let report = nodes[0].add(&chunks, THREE).await;
        assert_eq!(report.min, 3);
        assert!(chunks.iter().all(|chunk| holders(&nodes, chunk).len() >= 3));
        assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
        waited += u32::from(began.elapsed() > Duration::from_secs(1));
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    assert!((2..6).contains(&waited), "{waited} adds of ten minutes waited for it");
}

#[tokio::test(start_paused = true)]
async fn aborted_add_stops_sending() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..4).await;
    let chunks = chunks(60, 200_000);
    let job = nodes[0].replicate.begin(THREE).await;
    for chunk in &chunks {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("it has begun", || job.copies() > 0).await;
    drop(job);
    eventually("nothing is under way", || nodes[0].replicate.in_flight() == 0).await;
    let chunk_count = |node: &ReplicateFixture| node.store.usage().chunks;
    let before: Vec<u64> = nodes.iter().map(chunk_count).collect();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(nodes.iter().map(chunk_count).collect::<Vec<_>>(), before);
    assert!(before[1] < 60, "it was given up before its end: {before:?}");
}

#[tokio::test(start_paused = true)]
async fn full_store_fails_the_add_with_no_space() {
    let fabric = SimulatedNetwork::default();
    let node = ReplicateFixture::new(&fabric, 1, 50_000).await;
    let job = node.replicate.begin(THREE).await;
    let mut failed = None;
    for chunk in chunks(20, 10_000) {
        if let Err(error) = job.submit(chunk).await {
            failed = Some(error);
            break;
        }
    }
    let failed = failed.or(job.finish().await.err());
    assert!(matches!(failed, Some(p2p_node_store::StoreError::NoSpace { .. })), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn copies_beyond_wait_count_finish_in_background() {
    let fabric = SimulatedNetwork::default();
    let nodes = nodes(&fabric, 1..6).await;
    let chunks = chunks(20, 50_000);
    let report = nodes[0].add(&chunks, ReplicationOptions { wait: Some(1), ..THREE }).await;
    assert!(report.min >= 1);
    eventually("all copies are made", || {
        chunks.iter().all(|chunk| holders(&nodes, chunk) == expected_holders(&nodes, chunk, 3, 1))
    })
    .await;
}
