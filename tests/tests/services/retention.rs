//! Tests that garbage collection, draining and unpinning never lose a chunk that may still be referenced. Runs the real
//! services on the simulated network with a paused clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use libp2p::PeerId;
use p2p_node::{
    cluster::{
        copies::{
            repair::{RepairError, RepairService, drain::DrainOutcome, gc::GcOutcome},
            replicate::ReplicationOptions,
        },
        names::catalogue::PublicationDraft,
    },
    content::ingest::ReadOptions,
    daemon::health::SiteLoss,
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, expected_replica_set, keypair},
    node::{ServiceConfig, Services},
    store::Store,
    util::progress::JobProgress,
};
use p2p_protocol::{
    Cid, Codec, Multihash,
    catalogue::{ContentKind, Publication},
    chunker::ChunkerKind,
    manifest::ChunkListing,
    replication,
    site::{ComputerId, Location},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::watch, time::sleep};

const MINUTE: Duration = Duration::from_secs(60);
/// A short grace period, because simulating an hour of twenty nodes is slow even when they are idle.
const GRACE: Duration = Duration::from_secs(600);
/// Timeout in simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Chunk size of the test files.
const CHUNK_BYTES: usize = 1024;

struct RetentionCluster {
    fabric: SimulatedNetwork,
    copies: u8,
    settings: replication::RepairConfig,
    nodes: BTreeMap<PeerId, Services>,
    order: Vec<PeerId>,
}

impl RetentionCluster {
    /// Starts `count` nodes on a LAN with `copies` wanted copies, and waits until they have exchanged handshakes.
    async fn start(seed: u64, count: usize, copies: u8, change: impl FnOnce(&mut replication::RepairConfig)) -> Self {
        Self::start_on(SimulatedNetwork::new(seed, Topology::Full, LinkProfile::LAN), count, copies, change).await
    }

    async fn start_on(
        fabric: SimulatedNetwork,
        count: usize,
        copies: u8,
        change: impl FnOnce(&mut replication::RepairConfig),
    ) -> Self {
        let mut settings = replication::RepairConfig { grace: GRACE, ..Default::default() };
        change(&mut settings);
        let mut net = Self { fabric, copies, settings, nodes: BTreeMap::new(), order: Vec::new() };
        for _ in 0..count {
            net.join().await;
        }
        net.wait_for_handshakes().await;
        net
    }

    async fn join(&mut self) {
        self.join_with(64 << 20).await;
    }

    /// Adds a node with `capacity` bytes of space.
    async fn join_with(&mut self, capacity: u64) {
        let number = self.order.len() as u64;
        let keypair = keypair(number);
        let peer = keypair.public().to_peer_id();
        let services =
            Services::build(self.fabric.join(peer), Store::in_memory(capacity), keypair, self.config(number));
        self.nodes.insert(peer, services.await.expect("the services start"));
        self.order.push(peer);
    }

    fn config(&self, number: u64) -> ServiceConfig<'static> {
        ServiceConfig { replicas: self.copies, replication: self.settings, ..ServiceConfig::new("freeing", number) }
    }

    async fn wait_for_handshakes(&self) {
        let others = self.nodes.len() - 1;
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

    fn holds(&self, peer: &PeerId, hash: &Multihash) -> bool {
        self.nodes[peer].store.lookup(hash).expect("the store is readable").is_some()
    }

    /// Counts the copies of `hashes` on all nodes.
    fn count_copies(&self, hashes: &[Multihash]) -> usize {
        hashes.iter().map(|hash| self.nodes.keys().filter(|peer| self.holds(peer, hash)).count()).sum()
    }

    /// Counts the chunks that are missing from any of their nearest `peers`.
    fn misplaced(&self, hashes: &[Multihash], peers: &[PeerId]) -> usize {
        let placed = |hash: &&Multihash| {
            expected_replica_set(hash, peers, self.copies.into()).iter().all(|peer| self.holds(peer, hash))
        };
        hashes.len() - hashes.iter().filter(placed).count()
    }

    /// Adds and publishes a file of `chunks` random chunks on node `number`. Returns the publication and its new
    /// chunks.
    async fn add(&self, number: usize, chunks: usize) -> (Publication, Vec<Multihash>) {
        let node = self.node(number);
        let mut content = vec![0; chunks * CHUNK_BYTES];
        StdRng::seed_from_u64(number as u64).fill(&mut content[..]);
        let before: BTreeSet<Multihash> = stored_hashes(node).collect();
        let replication = ReplicationOptions { wanted: self.copies, wait: None, local: false, leaves_slow: false };
        let options =
            ReadOptions { chunker: ChunkerKind::Fixed { bytes: CHUNK_BYTES as u32 }, ..ReadOptions::default() };
        let reader = Box::new(std::io::Cursor::new(content));
        let added = node.ingest.add_stream(reader, replication, options, &progress()).await.expect("it is added");
        assert_eq!(added.report.min, self.copies);
        let publication = publish(node, added.root, added.chunks, added.listing, self.copies).await;
        (publication, stored_hashes(node).filter(|hash| !before.contains(hash)).collect())
    }

    async fn gc(&self, number: usize) -> GcOutcome {
        self.node(number).repair.collect_garbage(&progress()).await.expect("there is a table")
    }
}

fn progress() -> watch::Sender<JobProgress> {
    watch::Sender::new(JobProgress::default())
}

/// Starts a drain and runs it until over `threshold` chunks are handed over. Returns the unfinished future.
async fn start_drain<'a>(
    repair: &'a RepairService,
    progress_tx: &'a watch::Sender<JobProgress>,
    threshold: u64,
) -> BoxFuture<'a, Result<DrainOutcome, RepairError>> {
    repair.set_draining(true).await.expect("the store is writable");
    let mut draining = repair.hand_over(SiteLoss::Refused, progress_tx).boxed();
    tokio::select! {
        biased;
        _ = &mut draining => panic!("the drain finished too early"),
        () = eventually("some of it is handed over", GRACE, || progress_tx.borrow().chunks > threshold) => {}
    }
    draining
}

fn stored_hashes(node: &Services) -> impl Iterator<Item = Multihash> + use<> {
    node.store.scan(None, 10_000).expect("the store is readable").into_iter().map(|entry| entry.cid.hash)
}

async fn publish(node: &Services, root: Cid, chunks: u64, listing: ChunkListing, replicas: u8) -> Publication {
    let label = "a file".to_owned();
    let size = chunks * CHUNK_BYTES as u64;
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label,
        root,
        kind: ContentKind::File,
        size,
        replicas,
        chunks,
        listing,
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.publisher.publish(draft).await.expect("it is published")
}

/// After a restart, an offline member is known only from the earlier run, and its location from its status report.
#[tokio::test(start_paused = true)]
async fn copies_are_recreated_although_the_location_of_an_offline_peer_arrives_late() {
    let mut net = RetentionCluster::start(1, 4, 3, |settings| settings.repair_delay = MINUTE).await;
    let (_, hashes) = net.add(0, 40).await;
    let offline = keypair(99).public().to_peer_id();
    let location = Location { site: None, computer: Some(ComputerId::of(&[b"a laptop"])) };
    for node in net.nodes.values() {
        node.locate.restore_peers([(offline, Duration::ZERO)]);
    }
    net.kill(3);
    sleep(MINUTE / 2).await;
    for node in net.nodes.values() {
        node.locate.set_reported_locations([(offline, location)].into());
    }
    eventually("each survivor has every chunk", 30 * MINUTE, || net.misplaced(&hashes, &net.order[..3]) == 0).await;
}

/// Even an explicit `gc` must wait for the offline peer. The wait ends after seven grace periods.
#[tokio::test(start_paused = true)]
async fn nothing_is_freed_while_an_offline_peer_may_reference_it() {
    let mut net = RetentionCluster::start(1, 4, 3, |_| {}).await;
    let (removed, hashes) = net.add(0, 40).await;
    sleep(MINUTE).await;
    net.kill(3);
    sleep(MINUTE).await;
    net.node(0).publisher.remove(removed.key()).await.expect("it is withdrawn");
    sleep(2 * GRACE).await;
    let held = net.count_copies(&hashes);
    assert!(held >= 3 * hashes.len() - 40, "{held} copies");
    let stored = net.node(1).store.usage();
    let outcome = net.gc(1).await;
    assert_eq!((outcome.chunks, outcome.bytes, outcome.kept), (0, 0, stored.chunks));
    assert!(outcome.bytes_overdue > 0, "{outcome:?}");
    assert_eq!(net.count_copies(&hashes), held);
    // After seven grace periods, neither `gc` nor the repair loop waits for the offline peer.
    sleep(5 * GRACE).await;
    assert_eq!((net.gc(1).await.kept, net.node(1).store.usage().chunks), (0, 0));
    eventually("it is gone everywhere", 2 * GRACE, || net.count_copies(&hashes) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn both_sides_date_a_catalogue_sync_by_its_start() {
    let latency = Duration::from_secs(1);
    let net = RetentionCluster::start_on(
        SimulatedNetwork::new(5, Topology::Full, LinkProfile { latency, ..LinkProfile::LAN }),
        2,
        2,
        |_| {},
    )
    .await;
    sleep(2 * MINUTE).await;
    let (own, other) = (net.node(0), net.node(1));
    let now = || tokio::time::Instant::now().into_std();
    let (mut opened, mut served, asked) = (own.catalogue_sync.subscribe(), other.catalogue_sync.subscribe(), now());
    own.catalogue_sync.request(net.order[1]);
    for result in [&mut opened, &mut served] {
        // An earlier catalogue sync may still have been running.
        let begun = loop {
            let begun = result.recv().await.expect("the catch-up is reported").started;
            if begun >= asked {
                break begun;
            }
        };
        // The start time counts, because publications that arrive during a session may not be compared.
        assert!(now() - begun >= 2 * latency, "it took {:?}", now() - begun);
    }
}

/// Even an explicit `gc` must free nothing during that time.
#[tokio::test(start_paused = true)]
async fn unreadable_manifest_blocks_gc_for_seven_grace_periods() {
    let net = RetentionCluster::start(2, 4, 3, |_| {}).await;
    let (removed, hashes) = net.add(0, 40).await;
    // An unreadable manifest could reference the same chunks.
    let missing_cid = |name: &[u8]| Cid::of(Codec::Raw, name);
    let listing = ChunkListing::Manifest(missing_cid(b"a manifest that nobody has"));
    let seen = tokio::time::Instant::now();
    publish(net.node(1), missing_cid(b"a root that nobody has"), 100, listing, 3).await;
    net.node(0).publisher.remove(removed.key()).await.expect("it is withdrawn");
    sleep(3 * GRACE).await;
    let held = net.count_copies(&hashes);
    assert!(held >= 3 * hashes.len(), "{held} copies");
    let gc = net.gc(2).await;
    assert_eq!((gc.chunks, gc.kept), (0, net.node(2).store.usage().chunks));
    tokio::time::sleep_until(seen + 7 * GRACE - MINUTE).await;
    assert_eq!(net.count_copies(&hashes), held);
    eventually("the manifest no longer blocks garbage collection", 2 * GRACE, || net.count_copies(&hashes) == 0).await;
}

/// Pins and unpins chunks outside a node's key ranges. With `killed`, the node crashes right after deleting the pin.
async fn unpin_distant_chunks(killed: bool) {
    // Only a chunk's 13 nearest nodes keep its row, so some pinned chunks are new to this node's table.
    let grace = Duration::from_secs(180);
    let mut net = RetentionCluster::start(3, 17, 1, |settings| settings.grace = grace).await;
    let (publication, hashes) = net.add(0, 60).await;
    sleep(2 * MINUTE).await;
    let (node, peer) = (net.node(7), net.order[7]);
    let reference = publication.root.to_string();
    let far = hashes.iter().filter(|hash| !expected_replica_set(hash, &net.order, 13).contains(&peer)).count();
    assert!(far > 5, "{far} of {}", hashes.len());
    let whole = node.pin.pin(&reference, &progress()).await.expect("it is pinned");
    assert_eq!(whole.chunks as usize, hashes.len());
    sleep(2 * MINUTE).await;
    if killed {
        let node = net.nodes.remove(&peer).expect("it is there");
        node.stop(Duration::from_secs(2)).await;
        for pin in node.repair.pinned().expect("the store is readable") {
            node.store.remove_record(pin.key()).await.expect("the store is writable");
        }
        let services = Services::build(node.network.clone(), node.store.clone(), keypair(7), net.config(7)).await;
        net.nodes.insert(peer, services.expect("the services start"));
    } else {
        node.pin.unpin(&reference).await.expect("it was pinned");
    }
    sleep(4 * grace).await;
    assert!(hashes.iter().all(|hash| net.holds(&peer, hash)), "it may be the last copy");
    let gc = net.gc(7).await;
    assert_eq!((gc.chunks, gc.kept), (0, 0));
    // The rows now reference the publication, so removing it frees the chunks.
    net.node(0).publisher.remove(publication.key()).await.expect("it is withdrawn");
    eventually("it is gone everywhere", 3 * grace, || net.count_copies(&hashes) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn unpin_keeps_distant_published_chunks() {
    unpin_distant_chunks(false).await;
}

#[tokio::test(start_paused = true)]
async fn crash_during_unpin_keeps_published_chunks() {
    unpin_distant_chunks(true).await;
}

#[tokio::test(start_paused = true)]
async fn drain_rechecks_copies_when_their_new_holder_drains_too() {
    // Repair is throttled to one chunk per second, so the drain takes a while.
    let net = RetentionCluster::start(4, 6, 3, |settings| settings.repair_bytes_per_second = CHUNK_BYTES as u64).await;
    let (_, hashes) = net.add(5, 200).await;
    sleep(2 * MINUTE).await;
    let draining = net.node(5);
    draining.repair.set_draining(true).await.expect("the store is writable");
    let progress_tx = progress();
    let mut draining = Box::pin(draining.repair.hand_over(SiteLoss::Refused, &progress_tx));
    // A second node starts draining after most chunks were handed over, many of them to that node.
    let some = |progress_tx: &watch::Sender<JobProgress>| progress_tx.borrow().chunks as usize > hashes.len() * 3 / 4;
    tokio::select! {
        biased;
        _ = &mut draining => panic!("the drain finished too early"),
        () = eventually("most of it is handed over", GRACE, || some(&progress_tx)) => {}
    }
    net.node(4).repair.set_draining(true).await.expect("the store is writable");
    let drained = draining.await.expect("the drain succeeds");
    let staying = &net.order[..4];
    assert_eq!((net.misplaced(&hashes, staying), drained.chunks as usize), (0, hashes.len()));
    // Neither draining node accepts new chunks.
    let before: Vec<u64> = [4, 5].map(|number| net.node(number).store.usage().chunks).into();
    let (_, more) = net.add(0, 60).await;
    sleep(2 * MINUTE).await;
    assert_eq!(net.misplaced(&more, staying), 0);
    let after: Vec<u64> = [4, 5].map(|number| net.node(number).store.usage().chunks).into();
    assert_eq!(after, before);
}

#[tokio::test(start_paused = true)]
async fn all_peers_know_of_a_drain_that_had_nothing_to_hand_over() {
    let net = RetentionCluster::start(7, 4, 2, |_| {}).await;
    let draining = net.node(3);
    draining.repair.set_draining(true).await.expect("the store is writable");
    draining.repair.hand_over(SiteLoss::Refused, &progress()).await.expect("the drain succeeds");
    for number in 0..3 {
        let known = net.node(number).locate.storing();
        assert!(known.iter().any(|(peer, _, flags)| *peer == net.order[3] && flags.draining), "node {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_copies_on_a_new_peer() {
    let mut net =
        RetentionCluster::start(6, 5, 3, |settings| settings.repair_bytes_per_second = CHUNK_BYTES as u64).await;
    let (_, hashes) = net.add(4, 200).await;
    sleep(2 * MINUTE).await;
    let (draining, progress_tx) = (net.node(4).repair.clone(), progress());
    let draining = start_drain(&draining, &progress_tx, hashes.len() as u64 * 3 / 4).await;
    net.join().await;
    let drained = draining.await.expect("the drain succeeds");
    let staying = [&net.order[..4], &net.order[5..]].concat();
    let newcomers =
        hashes.iter().filter(|hash| expected_replica_set(hash, &staying, 3).contains(&net.order[5])).count();
    assert!(newcomers > hashes.len() / 4, "{newcomers} are the newcomer's");
    assert_eq!((net.misplaced(&hashes, &staying), drained.chunks as usize), (0, hashes.len()));
}

#[tokio::test(start_paused = true)]
async fn drain_skips_content_removed_meanwhile() {
    let net = RetentionCluster::start(9, 5, 3, |settings| settings.repair_bytes_per_second = CHUNK_BYTES as u64).await;
    let (removed, hashes) = net.add(4, 200).await;
    sleep(2 * MINUTE).await;
    let repair = &net.node(4).repair;
    let progress_tx = progress();
    let draining = start_drain(repair, &progress_tx, 0).await;
    net.node(4).publisher.remove(removed.key()).await.expect("it is withdrawn");
    let drained = tokio::time::timeout(TIMEOUT, draining).await.expect("it ends").expect("the drain succeeds");
    assert!((drained.chunks as usize) < hashes.len(), "{drained:?}");
    assert!(net.misplaced(&hashes, &net.order[..4]) > 0, "removed chunks are no longer fetched");
}

#[tokio::test(start_paused = true)]
async fn drain_uses_next_nearest_instead_of_full_peer() {
    let mut net = RetentionCluster::start(10, 5, 3, |_| {}).await;
    net.join_with(30 << 10).await;
    net.wait_for_handshakes().await;
    let (_, hashes) = net.add(4, 120).await;
    sleep(2 * MINUTE).await;
    let (full, staying) = (net.order[5], [&net.order[..4], &net.order[5..]].concat());
    let repair = &net.node(4).repair;
    repair.set_draining(true).await.expect("the store is writable");
    let progress_tx = progress();
    let draining = tokio::time::timeout(GRACE, repair.hand_over(SiteLoss::Refused, &progress_tx));
    let drained = draining.await.expect("it ends").expect("the drain succeeds");
    assert_eq!(drained.chunks as usize, hashes.len());
    let lacks = |hash: &&Multihash| expected_replica_set(hash, &staying, 3).contains(&full) && !net.holds(&full, hash);
    assert!(hashes.iter().filter(lacks).count() > 20, "the full peer lacks space for its assignment");
    let copies = |hash: &Multihash| staying.iter().filter(|peer| net.holds(peer, hash)).count();
    assert!(hashes.iter().all(|hash| copies(hash) >= 3), "every chunk has three copies on the remaining peers");
}

#[tokio::test(start_paused = true)]
async fn cancelled_drain_stops_waiting() {
    let net = RetentionCluster::start(7, 5, 3, |settings| settings.repair_bytes_per_second = CHUNK_BYTES as u64).await;
    net.add(4, 200).await;
    sleep(2 * MINUTE).await;
    let repair = &net.node(4).repair;
    let progress_tx = progress();
    let draining = start_drain(repair, &progress_tx, 0).await;
    repair.set_draining(false).await.expect("the store is writable");
    let result = tokio::time::timeout(TIMEOUT, draining).await.expect("it ends");
    assert!(matches!(result, Err(RepairError::DrainCancelled)), "{result:?}");
}

/// A chunk that is added again reaches its replica set, even if the local copy is evicted meanwhile.
#[tokio::test(start_paused = true)]
async fn repeated_add_during_eviction_reaches_all_k_holders() {
    let chunks = 120;
    // The capacity is chosen so that the file fills over 90 % of it.
    let alone = RetentionCluster::start(8, 1, 1, |_| {}).await;
    alone.add(0, chunks).await;
    let capacity = alone.node(0).store.usage().bytes * 100 / 92;
    // High latency makes adds and evictions overlap. With an even higher latency, an offer would time out and go to a
    // substitute peer.
    let fabric = SimulatedNetwork::new(
        8,
        Topology::Full,
        LinkProfile { latency: Duration::from_millis(500), ..LinkProfile::LAN },
    );
    let rare_audits = |settings: &mut replication::RepairConfig| {
        (settings.probation, settings.audit_interval) = (10 * MINUTE, 360 * MINUTE);
    };
    let mut net = RetentionCluster::start_on(fabric, 6, 3, rare_audits).await;
    net.join_with(capacity).await;
    net.wait_for_handshakes().await;
    let (_, hashes) = net.add(6, chunks).await;
    let is_cached = |hash: &&Multihash| !expected_replica_set(hash, &net.order, 3).contains(&net.order[6]);
    let cached: Vec<Multihash> = hashes.iter().filter(is_cached).copied().collect();
    assert!(cached.len() > 40 && net.count_copies(&cached) == 4 * cached.len());
    sleep(11 * MINUTE).await;
    let mut evicted = 0;
    for round in 0..12 {
        // For each of these chunks, one of the k holders silently loses its copy.
        for hash in cached.iter().skip(round).step_by(12) {
            let holder = *expected_replica_set(hash, &net.order, 3).first().expect("three");
            net.nodes[&holder].store.remove(vec![*hash]).await.expect("it is removed");
        }
        net.add(6, chunks).await;
        // Any chunk missing now was evicted during the add.
        evicted += cached.iter().filter(|hash| !net.holds(&net.order[6], hash)).count();
        assert_eq!(net.misplaced(&hashes, &net.order), 0, "in round {round}");
    }
    assert!(evicted > 0, "no copy was evicted during an add");
}

#[tokio::test(start_paused = true)]
async fn non_storing_node_does_not_index_manifests() {
    let mut net = RetentionCluster::start(9, 3, 3, |_| {}).await;
    net.join_with(0).await;
    let reader = net.node(3);
    eventually("it meets them", TIMEOUT, || reader.locate.reachable() == 3).await;
    let (_, hashes) = net.add(0, 400).await;
    let rows = |node: &Services| node.store.key_table().entries().expect("the store is readable") as usize;
    eventually("the storing nodes index the manifest", TIMEOUT, || {
        (0..3).all(|node| rows(net.node(node)) >= hashes.len())
    })
    .await;
    sleep(2 * MINUTE).await;
    assert_eq!(rows(reader), 0);
    let (_, received) = reader.transfer.transferred();
    assert!(received < 40 * 400 / 4, "{received} bytes came: the manifest alone has 40 for each chunk");
}
