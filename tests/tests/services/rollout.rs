//! Tests that nodes start writing prefix-tree manifests automatically once every machine can read them, and that a
//! machine with an older release loses no data. Runs on the simulated network, where a node without the feature bit
//! skips such publications as the older release does.

use std::{collections::BTreeMap, fs, time::Duration};

use libp2p::PeerId;
use p2p_node::{
    cluster::{
        copies::replicate::ReplicationOptions,
        names::{catalogue::PublicationDraft, catalogue_sync::record_log_origin},
    },
    content::ingest::{AddPlan, ReadOptions},
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, keypair},
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    catalogue::Publication,
    chunker::ChunkerKind,
    manifest::ManifestForm::{self, Flat, PrefixTree},
    replication::RepairConfig,
    wire::version::{PREFIX_TREES, ProtocolSupport},
};
use p2p_tests::process::{ScratchDir, tree::seeded_bytes};
use tokio::{sync::watch, time::sleep};

/// The feature bits of the older release (`OLD`) and of this release (`NEW`).
const OLD: u64 = 0;
const NEW: u64 = PREFIX_TREES;
const GRACE: Duration = Duration::from_secs(120);
/// Simulated time in which handshakes, catalogue syncs and introductions finish.
const SETTLE: Duration = Duration::from_secs(30);
const CAPACITY: u64 = 64 << 20;

struct MixedNetwork {
    fabric: SimulatedNetwork,
    nodes: BTreeMap<u64, Services>,
}

fn id(number: u64) -> PeerId {
    keypair(number).public().to_peer_id()
}

impl MixedNetwork {
    /// Starts a node for each set of features. Node 0 is the founder.
    async fn start(features: &[u64]) -> Self {
        let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
        let mut net = Self { fabric, nodes: BTreeMap::new() };
        for (number, features) in (0..).zip(features) {
            net.join(number, *features, Store::in_memory(CAPACITY)).await;
        }
        net
    }

    async fn join(&mut self, number: u64, features: u64, store: Store) {
        record_log_origin(&store, &id(number), number == 0).await.expect("the store is writable");
        self.run(number, features, store).await;
    }

    async fn run(&mut self, number: u64, features: u64, store: Store) {
        let support = ProtocolSupport { features, ..ProtocolSupport::default() };
        let network = self.fabric.join(id(number)).with_protocol_support(support);
        let replication = RepairConfig { grace: GRACE, newcomer: Duration::ZERO, ..RepairConfig::default() };
        let config = ServiceConfig { replication, ..ServiceConfig::new("mixed", number) };
        let services = Services::build(network, store, keypair(number), config).await.expect("the services start");
        self.nodes.insert(number, services);
    }

    async fn stop(&mut self, number: u64) -> Store {
        let node = self.nodes.remove(&number).expect("it runs");
        node.stop(SETTLE).await;
        self.fabric.kill(id(number));
        node.store
    }

    async fn restart(&mut self, number: u64, features: u64) {
        let store = self.stop(number).await;
        self.run(number, features, store).await;
        sleep(SETTLE).await;
    }

    async fn form(&self, number: u64) -> ManifestForm {
        self.nodes[&number].rollout.form().await
    }

    /// Adds the first `chunks` KiB of one random file on this node alone, as the only version of `name`.
    async fn add(&self, number: u64, name: &str, chunks: usize, form: ManifestForm) -> Publication {
        let node = &self.nodes[&number];
        let plan =
            AddPlan { form, ..ReplicationOptions { wanted: 3, wait: None, local: true, leaves_slow: false }.into() };
        let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
        let reader = Box::new(std::io::Cursor::new(seeded_bytes(1, chunks * 1024)));
        let added = node.ingest.add_stream(reader, plan, options, &watch::Sender::default()).await.expect("added");
        let draft = PublicationDraft {
            attributes: None,
            has_state: false,
            name: Some(name.to_owned()),
            label: name.to_owned(),
            root: added.root,
            kind: added.kind,
            size: added.size,
            replicas: 3,
            chunks: added.chunks,
            listing: added.listing,
            keep: 1,
            wrapped_key: None,
            parent: Default::default(),
        };
        node.publisher.publish(draft).await.expect("it is published")
    }

    fn has(&self, number: u64, publication: &Publication) -> bool {
        self.nodes[&number].catalogue.current(&publication.publisher, &publication.key()).as_ref() == Some(publication)
    }

    fn chunks(&self) -> Vec<u64> {
        self.nodes.values().map(|node| node.store.usage().chunks).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn new_network_begins_with_its_first_add() {
    assert_eq!(MixedNetwork::start(&[NEW]).await.form(0).await, PrefixTree);
    for adder in 0..3 {
        let net = MixedNetwork::start(&[NEW; 3]).await;
        net.nodes[&adder].locate.discovered().await;
        assert_eq!(net.form(adder).await, PrefixTree, "node {adder}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_can_ask_no_peer_does_not_begin() {
    let mut net = MixedNetwork::start(&[]).await;
    net.join(1, NEW, Store::in_memory(CAPACITY)).await;
    assert_eq!(net.form(1).await, Flat, "a joining node");
    net.stop(1).await;
    net.run(0, NEW, Store::in_memory(CAPACITY)).await;
    assert_eq!(net.form(0).await, Flat, "a wiped node");

    let mut net = MixedNetwork::start(&[NEW, OLD]).await;
    sleep(SETTLE).await;
    net.stop(1).await;
    let store = net.stop(0).await;
    // Rejoining clears the node's list of members, as a month offline would.
    net.join(0, NEW, store).await;
    assert_eq!(net.form(0).await, Flat, "a founder that has forgotten its members");
}

#[tokio::test(start_paused = true)]
async fn mixed_network_stays_flat_and_moves_nothing_until_the_last_upgrade() {
    let mut net = MixedNetwork::start(&[NEW, NEW, OLD, OLD]).await;
    sleep(SETTLE).await;
    net.add(0, "file", 20, net.form(0).await).await;
    sleep(GRACE).await;
    let before = net.chunks();
    assert!(before.iter().all(|chunks| *chunks > 0), "{before:?}");
    for old in [2, 3] {
        assert_eq!((net.form(0).await, net.nodes[&0].locate.reachable()), (Flat, 3));
        assert!(net.nodes[&0].rollout.peers_to_upgrade().contains(&id(old)));
        net.restart(old, NEW).await;
        sleep(2 * GRACE).await;
    }
    assert_eq!((net.form(0).await, net.chunks(), net.fabric.bans()), (PrefixTree, before, vec![]));
}

#[tokio::test(start_paused = true)]
async fn absent_member_counts_with_its_last_handshake_to_this_node() {
    let mut net = MixedNetwork::start(&[NEW; 3]).await;
    let mut store = net.stop(2).await;
    for (features, form) in [(NEW, PrefixTree), (OLD, Flat), (NEW, PrefixTree)] {
        net.run(2, features, store).await;
        sleep(SETTLE).await;
        store = net.stop(2).await;
        net.restart(0, NEW).await;
        assert_eq!(net.form(0).await, form);
    }
    net.join(3, NEW, Store::in_memory(CAPACITY)).await;
    sleep(SETTLE).await;
    assert_eq!((net.form(3).await, net.nodes[&3].rollout.peers_to_upgrade()), (Flat, vec![id(2)]));
    net.add(0, "file", 20, PrefixTree).await;
    sleep(SETTLE).await;
    assert_eq!(net.form(3).await, PrefixTree, "another node has begun");
}

#[tokio::test(start_paused = true)]
async fn older_reader_is_awaited_only_while_connected() {
    let mut net = MixedNetwork::start(&[NEW]).await;
    net.join(1, OLD, Store::in_memory(0)).await;
    sleep(SETTLE).await;
    assert_eq!(net.form(0).await, Flat);
    net.stop(1).await;
    assert_eq!(net.form(0).await, PrefixTree);
}

#[tokio::test(start_paused = true)]
async fn sleeper_keeps_its_chunks_costs_no_sessions_and_returns_after_its_upgrade() {
    let mut net = MixedNetwork::start(&[NEW, NEW, OLD]).await;
    sleep(SETTLE).await;
    let (removed, replaced) = (net.add(0, "removed", 20, Flat).await, net.add(0, "replaced", 25, Flat).await);
    sleep(GRACE).await;
    net.fabric.take_offline(id(2));
    let offline = net.add(2, "offline", 10, Flat).await;
    // After these changes, only the prefix tree lists the offline node's chunks.
    let tree = net.add(0, "tree", 30, PrefixTree).await;
    net.nodes[&0].publisher.remove(removed.key()).await.expect("it is removed");
    net.add(0, "replaced", 1, Flat).await;
    sleep(SETTLE).await;
    net.restart(1, NEW).await;
    let held = net.chunks()[2];

    net.fabric.bring_online(id(2));
    sleep(9 * GRACE).await;
    assert!(net.has(2, &removed) && net.has(2, &replaced) && !net.has(2, &tree));
    assert_eq!(net.chunks()[2], held);
    for node in [&net.nodes[&0], &net.nodes[&1]] {
        assert_eq!((node.locate.reachable(), node.rollout.peers_to_upgrade()), (1, vec![id(2)]));
        assert!(node.store.lookup(&offline.root.hash).expect("readable").is_some(), "the sleeper is still a source");
        assert_eq!(node.catalogue_sync.fresh_read(None, "tree").await, Ok(()));
    }
    for publisher in [None, Some(id(0))] {
        assert!(net.nodes[&2].catalogue_sync.fresh_read(publisher, "tree").await.is_err());
    }

    let mut sessions = net.nodes[&2].catalogue_sync.subscribe();
    net.add(0, "another", 31, PrefixTree).await;
    sleep(10 * GRACE).await;
    assert_eq!(sessions.try_recv().ok(), None);
    net.fabric.mute(id(2));
    let unannounced = net.add(2, "unannounced", 2, Flat).await;
    eventually("its publications still spread", GRACE, || net.has(0, &unannounced)).await;

    net.restart(2, NEW).await;
    eventually("all hold the same", 9 * GRACE, || net.chunks() == [net.chunks()[0]; 3]).await;
    assert!(net.has(2, &tree) && !net.has(2, &removed));
    assert_eq!(net.nodes[&2].catalogue_sync.fresh_read(None, "tree").await, Ok(()));
    assert_eq!((net.nodes[&0].locate.reachable(), net.fabric.bans()), (2, vec![]));
}

#[tokio::test]
async fn format_is_raised_before_the_first_prefix_tree_is_saved() {
    let (work, mut net) = (ScratchDir::new("rollout"), MixedNetwork::start(&[]).await);
    let files = ["0/format", "1/format"].map(|path| work.join(path));
    let formats = || files.each_ref().map(|file| fs::read_to_string(file).unwrap_or_default());
    // Storing a compressed chunk also raises the format, so the second node has no space for any chunk.
    for (number, capacity) in [(0, CAPACITY), (1, 1)] {
        net.join(number, NEW, Store::open(&work.join(number.to_string()), Some(capacity)).expect("it opens")).await;
    }
    let flat = net.add(0, "flat", 20, Flat).await;
    eventually("it spreads", GRACE, || net.has(1, &flat)).await;
    net.nodes[&1].catalogue.flush_migrated().await.expect("it is saved");
    assert_eq!(formats(), ["4\n", "2\n"]);

    // Replacing the `format` file with a directory makes it unwritable, even for root.
    fs::remove_file(&files[1]).and_then(|()| fs::create_dir(&files[1])).expect("it is replaced");
    let tree = net.add(0, "tree", 21, PrefixTree).await;
    eventually("it spreads", GRACE, || net.has(1, &tree)).await;
    assert!(net.nodes[&1].catalogue.flush_migrated().await.is_err());
    let saved = || net.nodes[&1].store.each_record(p2p_node::store::PUBLICATION_PREFIX).count();
    assert_eq!(saved(), 1);
    fs::remove_dir(&files[1]).expect("it is removed");
    eventually("the write is repeated", GRACE, || saved() == 2).await;
    assert_eq!(formats(), ["4\n", "4\n"]);
    for number in 0..2 {
        net.stop(number).await.close().await.expect("it closes");
    }
}

#[tokio::test(start_paused = true)]
async fn copies_are_set_only_once_every_storing_machine_would_obey() {
    let all = ProtocolSupport::default().features;
    let mut net = MixedNetwork::start(&[all, PREFIX_TREES]).await;
    sleep(SETTLE).await;
    let added = net.add(0, "docs", 20, Flat).await;
    let refused = net.nodes[&0].fs.set_copy_count(&added, 2).await;
    assert!(matches!(refused, Err(p2p_node::vfs::FsError::CopiesNeedUpgrade(_))), "{refused:?}");

    net.restart(1, all).await;
    net.stop(1).await;
    net.restart(0, all).await;
    net.nodes[&0].fs.set_copy_count(&added, 2).await.expect("the upgrade of a sleeping machine is remembered");
    assert_eq!(net.nodes[&0].catalogue.by_name("docs")[0].replicas, 2);
}
