//! Runs the real services of up to fifty nodes in one process, on the simulated network with a paused clock. A failing
//! test prints its seed; `P2P_TEST_SEED` selects a seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use libp2p::PeerId;
use p2p_node::{
    cluster::{copies::replicate::ReplicationOptions, names::catalogue::PublicationDraft},
    content::ingest::ReadOptions,
    net::{
        Network,
        simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, expected_replica_set, keypair},
    },
    node::{ServiceConfig, Services},
    store::Store,
    util::progress::JobProgress,
};
use p2p_protocol::{
    Chunk, ChunkRef, Codec, Multihash,
    catalogue::{ContentKind, Publication},
    chunker::ChunkerKind,
    manifest::ChunkListing,
    replication,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::Instant;

const K: u8 = 3;
const MIB: u64 = 1024 * 1024;
/// Timeout in simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Defines a test per scenario that runs it with each seed in turn.
macro_rules! under_seeds {
    ($($scenario:ident)+) => {
        mod seeded {
            $(
                #[tokio::test(start_paused = true)]
                async fn $scenario() {
                    for seed in super::seeds() {
                        let _reporter = super::SeedReporter { scenario: stringify!($scenario), seed };
                        super::$scenario(seed).await;
                    }
                }
            )+
        }
    };
}

under_seeds! {
    every_chunk_is_on_exactly_its_k_closest_and_outlives_its_adder
    any_two_machines_may_die
    missing_copies_are_made_as_peers_join_without_the_adder
    local_add_is_fetched_by_its_replica_set
    placement_uses_lookups_without_a_full_mesh
    catalogues_converge_after_a_partition
    full_peer_is_skipped_for_the_next_nearest
    each_lost_copy_is_replaced_exactly_once
    removed_content_is_freed_after_the_grace_period
    long_add_renews_its_chunks_and_abandoned_add_is_freed
    services_stop_and_restart_on_the_same_network_and_store
    renewed_chunks_outlive_the_grace_period_and_lost_chunks_are_reported
}

/// Returns the seed from `P2P_TEST_SEED`, or the default seeds.
fn seeds() -> Vec<u64> {
    let named = std::env::var("P2P_TEST_SEED").ok().and_then(|text| text.parse().ok());
    named.map_or_else(|| (20_261_123..20_261_125).collect(), |seed| vec![seed])
}

/// Prints the command to reproduce a seed when dropped during a panic.
struct SeedReporter {
    scenario: &'static str,
    seed: u64,
}

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { scenario, seed } = self;
            eprintln!(
                "to run it again: P2P_TEST_SEED={seed} cargo test --workspace --test services -- --exact simulation::seeded::{scenario}"
            );
        }
    }
}

struct Simulation {
    fabric: SimulatedNetwork,
    nodes: BTreeMap<PeerId, Services>,
    order: Vec<PeerId>,
    capacity: u64,
    grace: Duration,
}

impl Simulation {
    fn new(seed: u64, topology: Topology, link: LinkProfile) -> Self {
        Self {
            fabric: SimulatedNetwork::new(seed, topology, link),
            nodes: BTreeMap::new(),
            order: Vec::new(),
            capacity: 64 * MIB,
            grace: replication::RepairConfig::default().grace,
        }
    }

    /// Shortens the grace period, because simulating a day is slow even when the nodes are idle.
    fn with_grace(self, hours: u64) -> Self {
        Self { grace: Duration::from_secs(hours * 3600), ..self }
    }

    async fn join(&mut self, count: usize) {
        for _ in 0..count {
            let keypair = keypair(self.order.len() as u64);
            let peer = keypair.public().to_peer_id();
            let network: Network = self.fabric.join(peer);
            let store = Store::in_memory(self.capacity);
            let services = Services::build(network, store, keypair, self.config()).await.expect("the services start");
            self.nodes.insert(peer, services);
            self.order.push(peer);
        }
    }

    fn config(&self) -> ServiceConfig<'static> {
        let settings = replication::RepairConfig { grace: self.grace, ..Default::default() };
        ServiceConfig {
            replicas: K,
            replication: settings,
            ..ServiceConfig::new("simulation", self.order.len() as u64)
        }
    }

    /// Waits until every node has received a handshake from at least `others` peers.
    async fn wait_for_handshakes(&self, others: usize) {
        eventually("the nodes greet each other", TIMEOUT, || {
            self.nodes.values().all(|node| node.locate.reachable() >= others)
        })
        .await;
    }

    fn node(&self, number: usize) -> &Services {
        &self.nodes[&self.order[number]]
    }

    fn kill(&mut self, number: usize) {
        let peer = self.order[number];
        self.fabric.kill(peer);
        self.nodes.remove(&peer);
    }

    fn alive(&self) -> Vec<PeerId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the nodes whose store contains the chunk.
    fn holders(&self, hash: &Multihash) -> BTreeSet<PeerId> {
        let has = |node: &Services| node.store.lookup(hash).expect("readable").is_some();
        self.nodes.iter().filter(|(_, node)| has(node)).map(|(peer, _)| *peer).collect()
    }

    /// Returns the chunk bytes received by all nodes so far.
    fn received(&self) -> u64 {
        self.nodes.values().map(|node| node.transfer.transferred().1).sum()
    }
}

fn chunks(rng: &mut StdRng, count: usize) -> Vec<Chunk> {
    (0..count)
        .map(|_| {
            let mut bytes = vec![0; rng.random_range(1..40_000)];
            rng.fill(&mut bytes[..]);
            Chunk::new(Codec::Raw, Bytes::from(bytes)).expect("short enough")
        })
        .collect()
}

fn draft(root: &Chunk, name: &str) -> PublicationDraft {
    PublicationDraft {
        attributes: None,
        has_state: false,
        name: Some(name.to_owned()),
        label: name.to_owned(),
        root: *root.cid(),
        kind: ContentKind::File,
        size: root.len() as u64,
        replicas: K,
        chunks: 1,
        listing: ChunkListing::Inline(vec![root.to_ref()]),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    }
}

/// Returns the chunk's k nearest peers and `adder`.
fn expected_holders(hash: &Multihash, all_peers: &[PeerId], adder: PeerId) -> BTreeSet<PeerId> {
    let mut expected = expected_replica_set(hash, all_peers, usize::from(K));
    expected.insert(adder);
    expected
}

async fn every_chunk_is_on_exactly_its_k_closest_and_outlives_its_adder(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(50).await;
    net.wait_for_handshakes(49).await;
    let all_peers = net.alive();

    let added = chunks(&mut rng, 200);
    let job = net
        .node(0)
        .replicate
        .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
        .await;
    for chunk in &added {
        job.submit(chunk.clone()).await.expect("kept");
    }
    let report = job.finish().await.expect("finished");
    assert_eq!((report.min, &report.failures), (K, &Vec::new()));
    for chunk in &added {
        assert_eq!(net.holders(&chunk.cid().hash), expected_holders(&chunk.cid().hash, &all_peers, net.order[0]));
    }

    net.kill(0);
    let root = *added[0].cid();
    let reader = net.node(17).fetch.begin(root, Vec::new(), K);
    for chunk in &added {
        let (got, _) = reader.chunk(*chunk.cid()).await.expect("found without its adder");
        assert_eq!(got.bytes(), chunk.bytes());
    }
}

async fn any_two_machines_may_die(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::WAN);
    net.join(12).await;
    net.wait_for_handshakes(11).await;
    let added = chunks(&mut rng, 60);
    let job = net
        .node(3)
        .replicate
        .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
        .await;
    for chunk in &added {
        job.submit(chunk.clone()).await.expect("kept");
    }
    assert_eq!(job.finish().await.expect("finished").min, K);
    net.kill(3);
    let others: Vec<usize> = (0..12).filter(|number| *number != 3).collect();
    let victim = *others.choose(&mut rng).expect("eleven");
    net.kill(victim);
    let survivor = *others.iter().find(|number| **number != victim).expect("ten");
    let reader = net.node(survivor).fetch.begin(*added[0].cid(), Vec::new(), K);
    for chunk in &added {
        assert_eq!(reader.chunk(*chunk.cid()).await.expect("one copy of three is left").0.bytes(), chunk.bytes());
    }
}

async fn missing_copies_are_made_as_peers_join_without_the_adder(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(2).await;
    net.wait_for_handshakes(1).await;
    let (_, hashes) = add_file(&net, 0, &mut rng, 60 * 1024).await;
    assert!(hashes.iter().all(|hash| net.holders(hash).len() == 2), "there are two machines");

    net.kill(0);
    net.join(6).await;
    eventually("the k nearest fetch the file from the survivor", TIMEOUT * 10, || is_placed(&net, &hashes)).await;
}

async fn local_add_is_fetched_by_its_replica_set(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(6).await;
    net.wait_for_handshakes(5).await;
    let (_, hashes, min) = add(&net, 0, &mut rng, 60 * 1024, true).await;
    assert!(min <= 1);
    eventually("the k closest have fetched it", TIMEOUT * 10, || is_placed(&net, &hashes)).await;
    // No node outside the replica set fetches a copy.
    tokio::time::sleep(Duration::from_secs(3600)).await;
    let alive = net.alive();
    for hash in &hashes {
        assert_eq!(net.holders(hash), expected_holders(hash, &alive, net.order[0]));
    }
}

async fn placement_uses_lookups_without_a_full_mesh(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Partial { degree: 8 }, LinkProfile::LAN);
    net.join(50).await;
    net.wait_for_handshakes(1).await;
    let all_peers = net.alive();
    let added = chunks(&mut rng, 100);
    let job = net
        .node(20)
        .replicate
        .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
        .await;
    for chunk in &added {
        job.submit(chunk.clone()).await.expect("kept");
    }
    assert_eq!(job.finish().await.expect("finished").min, K);
    for chunk in &added {
        assert_eq!(net.holders(&chunk.cid().hash), expected_holders(&chunk.cid().hash, &all_peers, net.order[20]));
    }
    let reader = net.node(41).fetch.begin(*added[0].cid(), Vec::new(), K);
    for chunk in &added {
        assert_eq!(reader.chunk(*chunk.cid()).await.expect("found by lookup").0.bytes(), chunk.bytes());
    }
}

async fn catalogues_converge_after_a_partition(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::WAN);
    net.join(30).await;
    net.wait_for_handshakes(29).await;

    // Both halves of a partition publish, partly under the same names.
    let (left, right) = net.order.split_at(15);
    for a in left {
        for b in right {
            net.fabric.sever(*a, *b);
        }
    }
    let mut published = 0;
    for round in 0..4 {
        for root in chunks(&mut rng, 5) {
            let number = rng.random_range(0..30);
            net.node(number).publisher.publish(draft(&root, &format!("round-{round}"))).await.expect("published");
            published += 1;
        }
    }
    assert_eq!(published, 20);
    for a in left {
        for b in right {
            net.fabric.connect(*a, *b);
        }
    }
    let equal = || {
        let first = net.node(0).catalogue.count_and_fingerprint();
        first.0 > 0 && net.nodes.values().all(|node| node.catalogue.count_and_fingerprint() == first)
    };
    eventually("the catalogues become equal", TIMEOUT * 5, equal).await;

    // A new node syncs its catalogue, and its publication reaches every node.
    net.join(1).await;
    let root = chunks(&mut rng, 1).remove(0);
    net.node(30).publisher.publish(draft(&root, "last")).await.expect("published");
    let all_have_it = || net.nodes.values().all(|node| !node.catalogue.by_root(root.cid()).is_empty());
    eventually("every node receives the last publication", TIMEOUT, all_have_it).await;
    let equal = || {
        net.nodes
            .values()
            .all(|node| node.catalogue.count_and_fingerprint() == net.node(0).catalogue.count_and_fingerprint())
    };
    eventually("the newcomer has what it missed", TIMEOUT, equal).await;
}

async fn full_peer_is_skipped_for_the_next_nearest(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(5).await;
    net.capacity = 200_000;
    net.join(2).await;
    net.wait_for_handshakes(6).await;
    let added = chunks(&mut rng, 120);
    let job = net
        .node(0)
        .replicate
        .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
        .await;
    for chunk in &added {
        job.submit(chunk.clone()).await.expect("kept");
    }
    let report = job.finish().await.expect("finished");
    assert_eq!(report.min, K, "five roomy peers are enough for three copies: {:?}", report.failures);
    for number in [5, 6] {
        let usage = net.node(number).store.usage();
        assert!(usage.bytes <= usage.capacity_bytes, "{usage:?}");
    }
}

/// The add also resends the copies that holders lose meanwhile, even if the adder has lost its own.
async fn long_add_renews_its_chunks_and_abandoned_add_is_freed(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN).with_grace(2);
    net.join(7).await;
    net.wait_for_handshakes(6).await;
    let replication = ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false };
    let (sent, dropped) = (chunks(&mut rng, 30), chunks(&mut rng, 30));
    let job = net.node(0).replicate.begin(replication).await;
    let other = net.node(1).replicate.begin(replication).await;
    for (one, another) in sent.iter().zip(&dropped) {
        job.submit(one.clone()).await.expect("kept");
        other.submit(another.clone()).await.expect("kept");
    }
    eventually("both have their copies", TIMEOUT, || {
        let whole = |chunk: &Chunk| net.holders(&chunk.cid().hash).len() >= usize::from(K);
        sent.iter().chain(&dropped).all(whole)
    })
    .await;
    drop(other);
    let minutes = |count: u64| Duration::from_secs(count * 60);
    tokio::time::sleep(minutes(150)).await;
    // Some holders lose chunks, including the adder.
    for (number, chunk) in sent.iter().enumerate().take(6) {
        let holders: Vec<PeerId> = net.holders(&chunk.cid().hash).into_iter().collect();
        let loser = if number % 2 == 0 { holders[number % holders.len()] } else { net.order[0] };
        net.nodes[&loser].store.remove(vec![chunk.cid().hash]).await.expect("removed");
    }
    tokio::time::sleep(minutes(150)).await;
    let alive = net.alive();
    for chunk in &sent {
        assert!(net.holders(&chunk.cid().hash).is_superset(&expected_holders(&chunk.cid().hash, &alive, net.order[0])));
    }
    for chunk in &dropped {
        assert_eq!(net.holders(&chunk.cid().hash), BTreeSet::new(), "the chunk is neither referenced nor renewed");
    }
    // A chunk lost just before the add finishes is sent again before publishing.
    tokio::time::sleep(minutes(25)).await;
    let others = |hash: &Multihash| !expected_replica_set(hash, &alive, usize::from(K)).contains(&net.order[0]);
    let hash = sent.iter().map(|chunk| chunk.cid().hash).find(others).expect("some are not the adder's");
    for peer in expected_replica_set(&hash, &alive, usize::from(K)) {
        net.nodes[&peer].store.remove(vec![hash]).await.expect("removed");
    }
    tokio::time::sleep(minutes(35)).await;
    let report = job.finish().await.expect("finished");
    assert_eq!(report.min, K, "{report:?}");
    assert!(net.holders(&hash).is_superset(&expected_replica_set(&hash, &alive, usize::from(K))));
}

async fn services_stop_and_restart_on_the_same_network_and_store(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(5).await;
    net.wait_for_handshakes(4).await;
    let added = chunks(&mut rng, 20);
    for round in 0..3 {
        let services = net.node(0).clone();
        let names: Vec<_> = services.workers.list().iter().map(|worker| worker.name).collect();
        assert!(names.contains(&"greeting") && names.contains(&"catch-up"), "{names:?}");
        let job = services
            .replicate
            .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
            .await;
        for chunk in &added {
            job.submit(chunk.clone()).await.expect("kept");
        }
        assert_eq!(job.finish().await.expect("finished").min, K);
        services.publisher.publish(draft(&added[0], &format!("round {round}"))).await.expect("published");

        let start = Instant::now();
        services.stop(Duration::from_secs(2)).await;
        assert!(start.elapsed() < Duration::from_secs(2), "no task had to be aborted");
        assert!(services.workers.list().is_empty());
        let late = services.publisher.publish(draft(&added[1], "late")).await;
        assert!(late.is_err(), "stopped services accept no work");

        let again = Services::build(services.network.clone(), services.store.clone(), keypair(0), net.config());
        net.nodes.insert(net.order[0], again.await.expect("the services start"));
        net.wait_for_handshakes(4).await;
        eventually("the others have it", TIMEOUT, || {
            net.nodes.values().all(|node| !node.catalogue.by_name(&format!("round {round}")).is_empty())
        })
        .await;
    }
}

/// A renewal restores a lost copy from another holder. It reports only the chunks that nobody has.
async fn renewed_chunks_outlive_the_grace_period_and_lost_chunks_are_reported(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN).with_grace(2);
    net.join(7).await;
    net.wait_for_handshakes(6).await;
    let added = chunks(&mut rng, 30);
    let job = net
        .node(0)
        .replicate
        .begin(ReplicationOptions { wanted: K, wait: None, local: false, leaves_slow: false })
        .await;
    for chunk in &added {
        job.submit(chunk.clone()).await.expect("kept");
    }
    assert_eq!(job.finish().await.expect("finished").min, K);
    // The chunks are unreferenced. Shortly before the grace period ends, a node other than the adder renews them.
    let minutes = |count: u64| Duration::from_secs(count * 60);
    tokio::time::sleep(minutes(100)).await;
    let (lost, left) = added.split_first().expect("thirty");
    for peer in net.holders(&lost.cid().hash) {
        net.nodes[&peer].store.remove(vec![lost.cid().hash]).await.expect("removed");
    }
    // A holder loses its copy of a second chunk, which the renewal must restore.
    let alive = net.alive();
    let loser = *expected_replica_set(&left[0].cid().hash, &alive, usize::from(K)).first().expect("three");
    net.nodes[&loser].store.remove(vec![left[0].cid().hash]).await.expect("removed");
    let again = net.node(3).replicate.begin_renewal(K).await;
    let entries: Vec<ChunkRef> = added.iter().map(Chunk::to_ref).collect();
    assert_eq!(again.renew_existing(&entries).await.expect("the chunks are renewed"), [lost.to_ref()]);
    // A long-running job keeps renewing the chunks that it has already checked.
    tokio::time::sleep(minutes(200)).await;
    for chunk in left {
        let hash = &chunk.cid().hash;
        assert_eq!(
            net.holders(hash),
            expected_replica_set(hash, &alive, usize::from(K)),
            "the k closest, and not the adder"
        );
    }
    drop(again);
    tokio::time::sleep(minutes(150)).await;
    assert!(added.iter().all(|chunk| net.holders(&chunk.cid().hash).is_empty()), "the chunks are no longer renewed");
}

/// Adds and publishes a random file on node `number`. Returns the publication and the node's chunks.
async fn add_file(net: &Simulation, number: usize, rng: &mut StdRng, bytes: usize) -> (Publication, Vec<Multihash>) {
    let (publication, hashes, min) = add(net, number, rng, bytes, false).await;
    assert_eq!(min, K.min(net.nodes.len() as u8));
    (publication, hashes)
}

/// Like `add_file`, but `local` skips replication before publishing. Also returns the add's lowest copy count.
async fn add(
    net: &Simulation,
    number: usize,
    rng: &mut StdRng,
    bytes: usize,
    local: bool,
) -> (Publication, Vec<Multihash>, u8) {
    let mut content = vec![0; bytes];
    rng.fill(&mut content[..]);
    let node = net.node(number);
    let replication = ReplicationOptions { wanted: K, wait: None, local, leaves_slow: false };
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
    let progress = tokio::sync::watch::Sender::new(JobProgress::default());
    let reader = Box::new(std::io::Cursor::new(content));
    let added = node.ingest.add_stream(reader, replication, options, &progress).await.expect("it is added");
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: "a file".to_owned(),
        root: added.root,
        kind: ContentKind::File,
        size: added.size,
        replicas: K,
        chunks: added.chunks,
        listing: added.listing,
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    let publication = node.publisher.publish(draft).await.expect("it is published");
    let hashes =
        node.store.scan(None, 10_000).expect("the store is readable").iter().map(|entry| entry.cid.hash).collect();
    (publication, hashes, added.report.min)
}

/// Returns whether every chunk is on its k nearest peers.
fn is_placed(net: &Simulation, hashes: &[Multihash]) -> bool {
    let alive = net.alive();
    hashes.iter().all(|hash| net.holders(hash).is_superset(&expected_replica_set(hash, &alive, usize::from(K))))
}

async fn each_lost_copy_is_replaced_exactly_once(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN);
    net.join(10).await;
    net.wait_for_handshakes(9).await;
    let (publication, hashes) = add_file(&net, 0, &mut rng, 300 * 1024).await;
    assert!(matches!(publication.listing, ChunkListing::PrefixTree(_)) && is_placed(&net, &hashes));
    let copies = |net: &Simulation| hashes.iter().map(|hash| net.holders(hash).len()).sum::<usize>();
    let (lost, before) = (net.node(3).store.scan(None, 10_000).expect("the store is readable").len(), copies(&net));
    // All nodes index the manifest within this time.
    tokio::time::sleep(Duration::from_secs(120)).await;
    net.kill(3);
    let received = net.received();
    // No chunk is copied during the repair delay.
    tokio::time::sleep(Duration::from_secs(10 * 60)).await;
    assert_eq!(net.received(), received, "a peer that may come back");
    eventually("every chunk has its copies again", Duration::from_secs(1200), || is_placed(&net, &hashes)).await;
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert!(is_placed(&net, &hashes));
    // Chunks newly assigned to the adder need no transfer, because it has cached copies.
    let made = copies(&net) + lost - before;
    assert!(made <= lost && made > lost / 2, "{made} copies were made for {lost}");
}

async fn removed_content_is_freed_after_the_grace_period(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Simulation::new(seed, Topology::Full, LinkProfile::LAN).with_grace(2);
    net.join(6).await;
    net.wait_for_handshakes(5).await;
    let (kept, kept_hashes) = add_file(&net, 1, &mut rng, 20 * 1024).await;
    let (removed, _) = add_file(&net, 2, &mut rng, 300 * 1024).await;
    net.node(2).publisher.remove(removed.key()).await.expect("it is withdrawn");
    tokio::time::sleep(Duration::from_secs(110 * 60)).await;
    let held = |net: &Simulation| net.nodes.values().map(|node| node.store.usage().chunks).sum::<u64>();
    assert!(held(&net) > 3 * 300, "the grace period has not expired");
    let all: BTreeSet<Multihash> = kept_hashes.iter().copied().collect();
    let only = |node: &Services| {
        node.store.scan(None, 10_000).expect("the store is readable").iter().all(|entry| all.contains(&entry.cid.hash))
    };
    eventually("what was removed is gone from every disk", Duration::from_secs(600 + 120), || {
        net.nodes.values().all(only)
    })
    .await;
    assert!(is_placed(&net, &kept_hashes), "{} stays", kept.root);
}
