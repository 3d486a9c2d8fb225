//! Tests audits between real services on the simulated network with a paused clock. Neighbours compare their chunks,
//! lying peers are detected, and a cached copy is evicted only after the chunk's holders have proved that they have it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::PeerId;
use p2p_node::{
    cluster::{copies::replicate::ReplicationOptions, names::catalogue::PublicationDraft},
    content::ingest::ReadOptions,
    net::{
        Stream,
        simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, expected_replica_set, keypair},
    },
    node::{ServiceConfig, Services},
    store::Store,
    util::progress::JobProgress,
};
use p2p_protocol::{
    Chunk, Cid, Codec, HashCode, Key, Multihash,
    audit::{AuditChallenge, NONCE_BYTES, PROOF_BYTES},
    catalogue::{CatalogueLimits, ContentKind},
    chunker::ChunkerKind,
    placement,
    replication::{self, AuditOutcome},
    wire::{
        audit::AuditFrame,
        frame::{FrameHeader, HEADER_BYTES},
        session::SessionFrame as _,
        version::protocol_name,
    },
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

const K: usize = 3;
const NETWORK: &str = "audits";
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// Capacity in bytes for nodes that must not fill up.
const LARGE_CAPACITY: u64 = 64 << 20;
/// Size of the test file: 300 chunks of 4 KiB, about 1.26 MB with its inner node and manifest.
const FILE_BYTES: usize = 1200 << 10;
/// Capacity in bytes that the test file fills to over 90 %.
const SMALL_CAPACITY: u64 = 1_380_000;

struct AuditCluster {
    fabric: SimulatedNetwork,
    settings: replication::RepairConfig,
    /// Catalogue limits for nodes that join later.
    limits: CatalogueLimits,
    nodes: BTreeMap<PeerId, Services>,
    order: Vec<PeerId>,
}

impl AuditCluster {
    fn new(seed: u64, settings: replication::RepairConfig) -> Self {
        let fabric = SimulatedNetwork::new(seed, Topology::Full, LinkProfile::LAN);
        Self { fabric, settings, limits: CatalogueLimits::default(), nodes: BTreeMap::new(), order: Vec::new() }
    }

    /// Adds a node. `change` can modify its network handle.
    async fn join_with(&mut self, capacity: u64) -> PeerId {
        let number = self.order.len() as u64;
        let keypair = keypair(number);
        let peer = keypair.public().to_peer_id();
        let network = self.fabric.join(peer);
        let config = ServiceConfig {
            replicas: K as u8,
            replication: self.settings,
            limits: self.limits,
            ..ServiceConfig::new(NETWORK, number)
        };
        let services =
            Services::build(network, Store::in_memory(capacity), keypair, config).await.expect("the services start");
        self.nodes.insert(peer, services);
        self.order.push(peer);
        peer
    }

    async fn join(&mut self, count: usize) {
        for _ in 0..count {
            self.join_with(LARGE_CAPACITY).await;
        }
    }

    async fn wait_for_handshakes(&self) {
        let others = self.nodes.len() - 1;
        eventually("the nodes greet each other", 2 * MINUTE, || {
            self.nodes.values().all(|node| node.locate.reachable() >= others)
        })
        .await;
    }

    fn holds(&self, peer: &PeerId, hash: &Multihash) -> bool {
        self.nodes[peer].store.lookup(hash).expect("the store is readable").is_some()
    }

    fn peers(&self) -> Vec<PeerId> {
        self.order.clone()
    }

    /// Returns whether each chunk is on its k nearest among `peers`.
    fn is_placed(&self, hashes: &[Multihash], peers: &[PeerId]) -> bool {
        hashes.iter().all(|hash| expected_replica_set(hash, peers, K).iter().all(|peer| self.holds(peer, hash)))
    }

    /// Sums over all nodes: comparisons, comparisons without a difference, bytes exchanged, chunks read for proofs, and
    /// reference table buckets read.
    fn stats(&self) -> [u64; 5] {
        self.nodes.values().map(|node| node.audit.stats()).fold([0; 5], |sum, one| {
            let one = [one.compared, one.equal, one.compared_bytes, one.chunks_read, one.table_scans];
            std::array::from_fn(|at| sum[at] + one[at])
        })
    }
}

/// Adds and publishes a random file. Returns the chunks of its DAG and manifest.
async fn add_file(node: &Services, rng: &mut StdRng) -> Vec<Multihash> {
    let mut content = vec![0; FILE_BYTES];
    rng.fill(&mut content[..]);
    add(node, content).await;
    node.store.scan(None, 10_000).expect("the store is readable").iter().map(|entry| entry.cid.hash).collect()
}

/// Adds `content` as a file, checks that it is replicated, and publishes it.
async fn add(node: &Services, content: Vec<u8>) {
    let replication = ReplicationOptions { wanted: K as u8, wait: None, local: false, leaves_slow: false };
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 4096 }, ..ReadOptions::default() };
    let progress = tokio::sync::watch::Sender::new(JobProgress::default());
    let reader = Box::new(std::io::Cursor::new(content));
    let added = node.ingest.add_stream(reader, replication, options, &progress).await.expect("it is added");
    assert_eq!(usize::from(added.report.min), K.min(node.locate.reachable() + 1));
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: "a file".to_owned(),
        root: added.root,
        kind: ContentKind::File,
        size: added.size,
        replicas: K as u8,
        chunks: added.chunks,
        listing: added.listing,
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.publisher.publish(draft).await.expect("it is published");
}

#[tokio::test(start_paused = true)]
async fn clean_audit_costs_under_200_bytes_and_reads_only_challenged_chunks() {
    let mut net = AuditCluster::new(1, replication::RepairConfig { audit_interval: 10 * MINUTE, ..Default::default() });
    net.join(6).await;
    net.wait_for_handshakes().await;
    let hashes = add_file(&net.nodes[&net.order[0]], &mut StdRng::seed_from_u64(1)).await;
    assert!(hashes.len() > 300 && net.is_placed(&hashes, &net.peers()));
    // After an hour, all nodes have indexed the manifest and their views agree.
    sleep(HOUR).await;
    let before = net.stats();
    sleep(24 * HOUR).await;
    let [compared, equal, bytes, read, parts] = {
        let after = net.stats();
        std::array::from_fn(|at| after[at] - before[at])
    };
    assert!(compared >= 6 * 5 * 4, "every pair is audited every six hours: {compared}");
    assert!(compared <= 6 * 5 * 12, "clean audits back off: {compared}");
    assert_eq!(equal, compared);
    assert!(bytes < 200 * compared, "{bytes} bytes for {compared} audits of {} chunks", hashes.len());
    // Each of the eight challenged chunks is read by the prover, and by the auditor or another holder.
    assert!(read > compared && read <= 16 * compared, "{read} chunks were read for {compared} audits");
    // An audit reads one bucket per sampled chunk and the buckets at the range's ends, not the whole table or its
    // roughly 300 non-empty buckets.
    assert!(parts <= 60 * compared, "{parts} parts of the tables were read for {compared} audits");
    println!("parts_read_per_audit={}", parts as f64 / compared as f64);
    println!("bytes_per_equal_audit={} chunks_read_per_audit={}", bytes / compared, read as f64 / compared as f64);
}

/// An audit finds the chunks that a neighbour should hold but lacks, before the neighbour itself notices.
#[tokio::test(start_paused = true)]
async fn audits_detect_and_repair_silently_lost_chunks() {
    let mut net = AuditCluster::new(2, replication::RepairConfig::default());
    net.join(6).await;
    net.wait_for_handshakes().await;
    let hashes = add_file(&net.nodes[&net.order[0]], &mut StdRng::seed_from_u64(2)).await;
    sleep(HOUR).await;
    // The victim notices the loss only at its own full scan, every six hours.
    let victim = net.order[3];
    let lost: Vec<Multihash> = hashes.iter().copied().filter(|hash| net.holds(&victim, hash)).step_by(7).collect();
    assert!(lost.len() > 10);
    net.nodes[&victim].store.remove(lost.clone()).await.expect("they are removed");
    let others = |net: &AuditCluster, hash: &Multihash| {
        net.peers().iter().filter(|peer| **peer != victim && net.holds(peer, hash)).count()
    };
    let copies = |net: &AuditCluster| {
        let spared = hashes.iter().filter(|hash| !lost.contains(hash));
        spared.map(|hash| others(net, hash)).collect::<Vec<_>>()
    };
    let before = copies(&net);
    eventually("the next in line has a copy of each", 3 * HOUR, || lost.iter().all(|hash| others(&net, hash) >= K))
        .await;
    assert!(!lost.iter().any(|hash| net.holds(&victim, hash)), "the victim has not noticed yet");
    assert_eq!(copies(&net), before, "the victim is not treated as a liar, so its other copies still count");
    let lacking = |net: &AuditCluster| net.nodes.values().map(|node| node.repair.health().missing_on_peers).max();
    assert!(lacking(&net) > Some(10), "it can be seen that copies are missing");
    eventually("the victim's full scan restores its copies", 8 * HOUR, || net.is_placed(&hashes, &net.peers())).await;
    eventually("the next audits find nothing missing", 8 * HOUR, || lacking(&net) == Some(0)).await;
}

#[tokio::test(start_paused = true)]
async fn cached_copy_is_evicted_only_for_space_and_after_k_proofs() {
    let settings = replication::RepairConfig { probation: HOUR, audit_interval: 6 * HOUR, ..Default::default() };
    let mut net = AuditCluster::new(3, settings);
    net.join(6).await;
    let small = net.join_with(SMALL_CAPACITY).await;
    net.wait_for_handshakes().await;
    let hashes = add_file(&net.nodes[&small], &mut StdRng::seed_from_u64(3)).await;
    let all = net.peers();
    let cached: Vec<Multihash> =
        hashes.iter().copied().filter(|hash| !expected_replica_set(hash, &all, K).contains(&small)).collect();
    assert!(cached.len() > 50 && cached.iter().all(|hash| net.holds(&small, hash)));
    sleep(50 * MINUTE).await;
    assert!(cached.iter().all(|hash| net.holds(&small, hash)), "the others have not been in view for long enough");
    // For each of these chunks, one of the k holders silently loses its copy.
    let kept: BTreeSet<Multihash> = cached.iter().copied().step_by(5).collect();
    for hash in &kept {
        let holder = *expected_replica_set(hash, &all, K).first().expect("three");
        net.nodes[&holder].store.remove(vec![*hash]).await.expect("it is removed");
    }
    let gone = |net: &AuditCluster| cached.iter().filter(|hash| !net.holds(&small, hash)).count();
    eventually("proved copies are evicted", HOUR, || gone(&net) == cached.len() - kept.len()).await;
    for _ in 0..60 {
        sleep(MINUTE).await;
        let lost = kept.iter().find(|hash| {
            let missing = !expected_replica_set(hash, &all, K).iter().all(|peer| net.holds(peer, hash));
            missing && !net.holds(&small, hash)
        });
        assert_eq!(lost, None, "a copy was evicted without k proofs");
    }
    assert!(
        hashes
            .iter()
            .filter(|hash| expected_replica_set(hash, &all, K).contains(&small))
            .all(|hash| net.holds(&small, hash))
    );
}

#[tokio::test(start_paused = true)]
async fn node_with_full_catalogue_is_audited_and_others_cover_its_chunks() {
    let mut net = AuditCluster::new(7, replication::RepairConfig { grace: HOUR, ..Default::default() });
    net.join(5).await;
    net.limits = CatalogueLimits::with_total(16);
    net.join(1).await;
    net.wait_for_handshakes().await;
    let (adder, small) = (&net.nodes[&net.order[0]], net.order[5]);
    let mut rng = StdRng::seed_from_u64(7);
    for _ in 0..12 {
        let mut content = vec![0; FILE_BYTES / 20];
        rng.fill(&mut content[..]);
        add(adder, content).await;
    }
    let hashes: Vec<Multihash> =
        adder.store.scan(None, 10_000).expect("the store is readable").iter().map(|entry| entry.cid.hash).collect();
    let (all, others) = (net.peers(), net.order[..5].to_vec());
    assert!(net.is_placed(&hashes, &all));
    let summary = |peer: &PeerId| net.nodes[peer].catalogue.count_and_fingerprint();
    eventually("the small catalogue fills to its limit", HOUR, || {
        summary(&small).0 == 8 && summary(&others[1]).0 == 12
    })
    .await;
    // The node also received chunks that its catalogue does not reference, and frees them after the grace period.
    let assigned: Vec<Multihash> =
        hashes.iter().copied().filter(|hash| expected_replica_set(hash, &all, K).contains(&small)).collect();
    let lost = |net: &AuditCluster| -> Vec<Multihash> {
        assigned.iter().copied().filter(|hash| !net.holds(&small, hash)).collect()
    };
    eventually("the node frees unreferenced chunks", 3 * HOUR, || lost(&net).len() > 20).await;
    let lost = lost(&net);
    assert!(lost.len() < assigned.len(), "referenced chunks are kept");
    let next: Vec<(Multihash, BTreeSet<PeerId>)> =
        lost.iter().map(|hash| (*hash, expected_replica_set(hash, &others, K))).collect();
    let repaired = |net: &AuditCluster| next.iter().all(|(hash, peers)| peers.iter().all(|peer| net.holds(peer, hash)));
    eventually("the next in line have a copy of each", 3 * HOUR, || repaired(&net)).await;
    // Audits with the limited node continue in both directions.
    let compared = |net: &AuditCluster, peer: &PeerId| net.nodes[peer].audit.stats().compared;
    let before: Vec<u64> = all.iter().map(|peer| compared(&net, peer)).collect();
    net.nodes.iter().filter(|(peer, _)| **peer != small).for_each(|(peer, _)| assert!(compared(&net, peer) > 0));
    sleep(7 * HOUR).await;
    let gained: Vec<u64> = all.iter().zip(&before).map(|(peer, before)| compared(&net, peer) - before).collect();
    assert!(gained.iter().all(|gained| *gained >= 5), "every pair is audited within six hours: {gained:?}");
}

/// Produces a liar's proofs from the nonce and the number of challenged chunks.
type FakeProver = dyn Fn([u8; NONCE_BYTES], usize) -> Vec<Option<[u8; PROOF_BYTES]>> + Send + Sync;

/// Serves an audit session by claiming to hold every chunk and sending fake proofs.
async fn serve_as_liar(mut stream: Stream, proofs: Arc<FakeProver>) -> std::io::Result<()> {
    loop {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let header = FrameHeader::decode(&header, AuditFrame::limit).expect("honest peers keep to the bounds");
        let mut payload = vec![0; header.length as usize];
        stream.read_exact(&mut payload).await?;
        let frame = AuditFrame::decode(header.kind, payload.into()).expect("honest peers send valid frames");
        let answer = match frame {
            // Skipping the whole range reports no difference.
            AuditFrame::Compare { .. } => AuditFrame::Compared { missing: 0, message: Some(vec![0xff, 0].into()) },
            AuditFrame::Prove { nonce, hashes } => AuditFrame::Proofs(proofs(nonce, hashes.len())),
            other => panic!("{other:?} is not a request"),
        };
        stream.write_all(&answer.encode(header.request)).await?;
        stream.flush().await?;
    }
}

/// Adds a storing peer that acknowledges chunks and claims in audits to hold them, even after discarding them.
async fn join_liar(net: &mut AuditCluster) -> PeerId {
    join_liar_with(net, |_, count| vec![Some([7; PROOF_BYTES]); count]).await
}

/// Like `join_liar`, with custom proofs.
async fn join_liar_with(
    net: &mut AuditCluster,
    proofs: impl Fn([u8; NONCE_BYTES], usize) -> Vec<Option<[u8; PROOF_BYTES]>> + Send + Sync + 'static,
) -> PeerId {
    let proofs: Arc<FakeProver> = Arc::new(proofs);
    let peer = net.join_with(LARGE_CAPACITY).await;
    // On the simulated network, a second handler of a protocol replaces the first.
    let accepting = net.nodes[&peer].network.accept_streams(protocol_name(NETWORK, "audit"), 16);
    let mut inbound = accepting.await.expect("the network runs");
    tokio::spawn(async move {
        while let Some((_, stream)) = inbound.recv().await {
            // The task ends when the remote side closes the stream.
            tokio::spawn(serve_as_liar(stream, proofs.clone()));
        }
    });
    peer
}

/// Deletes all chunks from the liar's store.
async fn discard_chunks(net: &AuditCluster, liar: &PeerId) {
    let store = &net.nodes[liar].store;
    let all = store.scan(None, 10_000).expect("the store is readable").iter().map(|entry| entry.cid.hash).collect();
    store.remove(all).await.expect("they are removed");
}

#[tokio::test(start_paused = true)]
async fn audit_detects_liar_and_honest_peer_replaces_its_copy() {
    let mut net = AuditCluster::new(4, replication::RepairConfig::default());
    net.join(6).await;
    let liar = join_liar(&mut net).await;
    net.wait_for_handshakes().await;
    let hashes = add_file(&net.nodes[&net.order[0]], &mut StdRng::seed_from_u64(4)).await;
    let all = net.peers();
    let honest: Vec<PeerId> = all.iter().copied().filter(|peer| *peer != liar).collect();
    let assigned = hashes.iter().filter(|hash| expected_replica_set(hash, &all, K).contains(&liar)).count();
    assert!(assigned > 30, "it is among the nearest");
    discard_chunks(&net, &liar).await;
    assert!(!net.is_placed(&hashes, &honest));
    for _ in 0..120 {
        sleep(MINUTE).await;
        discard_chunks(&net, &liar).await;
        if net.is_placed(&hashes, &honest) {
            return;
        }
    }
    panic!("some of the liar's copies were not replaced");
}

#[tokio::test(start_paused = true)]
async fn liar_that_only_stands_in_for_a_full_peer_is_audited() {
    let mut net = AuditCluster::new(4, replication::RepairConfig::default());
    let content = vec![1; 1000];
    let hash = Multihash::of(HashCode::Blake3, &content);
    let peers = [0, 1, 2, 3, 4].map(|number| keypair(number).public().to_peer_id());
    let ranked = placement::closest(&(&hash).into(), &peers.map(Into::into), peers.len());
    let [full, writer, _, liar, last] = ranked[..] else { panic!("five peers") };
    for peer in peers {
        if peer == liar {
            join_liar(&mut net).await;
        } else {
            net.join_with(if peer == full { 100_000 } else { LARGE_CAPACITY }).await;
        }
    }
    let filling = Chunk::new(Codec::Raw, p2p_tests::process::tree::seeded_bytes(1, 99_000)).expect("it is short");
    net.nodes[&full].store.put(filling).await.expect("it just fits");
    net.wait_for_handshakes().await;
    add(&net.nodes[&writer], content).await;
    assert!(net.holds(&liar, &hash) && !net.holds(&last, &hash));
    eventually("the next in line has a copy", 12 * HOUR, || net.holds(&last, &hash)).await;
}

#[tokio::test(start_paused = true)]
async fn undetected_liar_cannot_cause_eviction() {
    let settings = replication::RepairConfig { probation: 10 * MINUTE, audit_interval: 6 * HOUR, ..Default::default() };
    let mut net = AuditCluster::new(5, settings);
    net.join(5).await;
    let liar = join_liar(&mut net).await;
    let small = net.join_with(SMALL_CAPACITY).await;
    net.wait_for_handshakes().await;
    let hashes = add_file(&net.nodes[&small], &mut StdRng::seed_from_u64(5)).await;
    let all = net.peers();
    let cached: Vec<Multihash> =
        hashes.iter().copied().filter(|hash| !expected_replica_set(hash, &all, K).contains(&small)).collect();
    let (lied, provable): (Vec<Multihash>, Vec<Multihash>) =
        cached.into_iter().partition(|hash| expected_replica_set(hash, &all, K).contains(&liar));
    assert!(lied.len() > 20 && provable.len() > 20);
    for _ in 0..40 {
        discard_chunks(&net, &liar).await;
        sleep(MINUTE).await;
        let gone = lied.iter().find(|hash| !net.holds(&small, hash));
        assert_eq!(gone, None, "a copy was evicted without a valid proof from the liar");
    }
    assert!(provable.iter().all(|hash| !net.holds(&small, hash)), "proved copies are evicted");
}

/// Each request for proofs has a fresh nonce, so a peer cannot keep a proof instead of the chunk.
#[tokio::test(start_paused = true)]
async fn replayed_proof_is_rejected() {
    let mut net = AuditCluster::new(6, replication::RepairConfig::default());
    net.join(1).await;
    let chunk = Chunk::new(Codec::Raw, b"which it had once".to_vec()).expect("it is short");
    let entry = chunk.to_ref();
    let auditor = net.order[0];
    net.nodes[&auditor].store.put(chunk.clone()).await.expect("the store has space");
    // The liar computes a valid proof once and then replays it, one proof per response.
    let first = OnceLock::new();
    let liar = join_liar_with(&mut net, move |nonce, _| {
        vec![Some(*first.get_or_init(|| AuditChallenge { nonce, auditor }.proof(chunk.bytes())))]
    })
    .await;
    net.wait_for_handshakes().await;
    let audit = &net.nodes[&auditor].audit;
    assert_eq!(audit.prove(liar, &[entry; 2]).await, Some(vec![true, false]));
    assert_eq!(audit.prove(liar, &[entry]).await, Some(vec![false]));
}

/// Returns settings with audits hours apart, so that only the test triggers them.
fn rare_audits() -> replication::RepairConfig {
    replication::RepairConfig { audit_interval: 6 * HOUR, ..Default::default() }
}

/// Each audit has a fresh nonce, so a proof that passed once marks the peer as a liar the next time.
#[tokio::test(start_paused = true)]
async fn proof_from_previous_audit_is_rejected() {
    let mut net = AuditCluster::new(7, rare_audits());
    net.join(1).await;
    let (auditor, content) = (net.order[0], b"which it had for the first audit".to_vec());
    let (key, bytes, first) = (Key::from(&Cid::of(Codec::Raw, &content).hash), content.clone(), OnceLock::new());
    let liar = join_liar_with(&mut net, move |nonce, count| {
        vec![Some(*first.get_or_init(|| AuditChallenge { nonce, auditor }.proof(&bytes))); count]
    })
    .await;
    net.wait_for_handshakes().await;
    add(&net.nodes[&auditor], content).await;
    sleep(2 * MINUTE).await;
    let audit = &net.nodes[&auditor].audit;
    assert_eq!(audit.compare(liar).await, AuditOutcome::Equal);
    assert_eq!(audit.compare(liar).await, AuditOutcome::Lied(vec![key]));
}

/// The auditor does not take one holder's word against another's, and reaches no verdict if no other holder has the
/// chunk.
#[tokio::test(start_paused = true)]
async fn auditor_without_a_copy_identifies_liar_through_other_holders() {
    let mut net = AuditCluster::new(8, rare_audits());
    net.join(5).await;
    let liar = join_liar(&mut net).await;
    net.wait_for_handshakes().await;
    let all = net.peers();
    // The liar is nearest to the chunk, so it is the first holder asked to cross-check a proof.
    let is_nearest =
        |content: &Vec<u8>| expected_replica_set(&Cid::of(Codec::Raw, content).hash, &all, 1).contains(&liar);
    let content = (0_u64..).map(|number| number.to_be_bytes().to_vec()).find(is_nearest).expect("one in six");
    let hash = Cid::of(Codec::Raw, &content).hash;
    let nth_nearest = |at: usize| {
        *expected_replica_set(&hash, &all, at + 1)
            .difference(&expected_replica_set(&hash, &all, at))
            .next()
            .expect("one more")
    };
    let (first, second, next) = (nth_nearest(1), nth_nearest(2), nth_nearest(3));
    add(&net.nodes[&first], content).await;
    sleep(2 * MINUTE).await;
    let remove = async |peer: &PeerId| net.nodes[peer].store.remove(vec![hash]).await.expect("it is removed");
    let audit = &net.nodes[&next].audit;
    assert!(!net.holds(&next, &hash) && [liar, first, second].iter().all(|peer| net.holds(peer, &hash)));
    assert_eq!(
        audit.compare(first).await,
        AuditOutcome::Equal,
        "the liar's chunk shows that its proof is the wrong one"
    );
    remove(&liar).await;
    assert_eq!(
        audit.compare(first).await,
        AuditOutcome::Equal,
        "the liar cannot send the chunk, and the second holder's proof matches"
    );
    let lied = AuditOutcome::Lied(vec![Key::from(&hash)]);
    assert_eq!(audit.compare(liar).await, lied);
    remove(&first).await;
    assert_eq!(audit.compare(liar).await, lied, "the second holder still exposes the liar");
    remove(&second).await;
    assert_eq!(audit.compare(liar).await, AuditOutcome::Equal, "no verdict without another holder");
    assert!(!net.holds(&next, &hash), "the auditor stores nothing");
}
