//! Tests the resource limits of the audit protocol: the CPU time, disk reads and sessions that peers can consume, and
//! the auditor's own limits and timeouts. A scripted peer talks to the real service on the simulated network with a
//! paused clock. Each limit is checked separately, from above and below.
//!
//! No test asserts that an auditor asks up to three other holders to confirm a proof, or that the audited node's own
//! maintenance work is not charged to the auditor's budget.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use libp2p::PeerId;
use p2p_node::{
    cluster::names::catalogue::PublicationDraft,
    net::{
        Network, Stream,
        simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, keypair},
    },
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Multihash,
    audit::AuditChallenge,
    catalogue::ContentKind,
    manifest::ChunkListing,
    reconcile::Fingerprint,
    replication::AuditOutcome,
    wire::{
        audit::{AuditFrame, MAX_PROOFS},
        version::protocol_name,
    },
};
use p2p_tests::sessions::{read_frame, write_frame};
use tokio::time::{Instant, sleep, timeout};

const NETWORK: &str = "audits";
const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// How long a greedy peer keeps sending requests.
const FLOOD_DURATION: Duration = Duration::from_secs(10);

/// One real node, and peers that are bare network handles.
struct BudgetFixture {
    fabric: SimulatedNetwork,
    node: Services,
    peers: u64,
}

impl BudgetFixture {
    async fn new() -> Self {
        let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
        let keypair = keypair(0);
        let network = fabric.join(keypair.public().to_peer_id());
        let config = ServiceConfig::new(NETWORK, 0);
        let node =
            Services::build(network, Store::in_memory(1 << 30), keypair, config).await.expect("the services start");
        eventually("the auditor has a view of the network", 5 * MINUTE, || node.audit.view().is_some()).await;
        Self { fabric, node, peers: 0 }
    }

    fn local(&self) -> PeerId {
        self.node.network.local()
    }

    fn add_peer(&mut self) -> (PeerId, Network) {
        self.peers += 1;
        let peer = keypair(self.peers).public().to_peer_id();
        (peer, self.fabric.join(peer))
    }

    /// Returns whether the node has banned `peer`.
    fn has_banned(&self, peer: PeerId) -> bool {
        self.fabric.bans().iter().any(|ban| ban.by == self.local() && ban.peer == peer)
    }
}

fn protocol() -> String {
    protocol_name(NETWORK, "audit")
}

/// The requesting side of an audit session.
struct AuditClient(Stream);

impl AuditClient {
    async fn open(network: &Network, peer: PeerId) -> Option<Self> {
        network.open_stream(peer, protocol()).await.ok().map(Self)
    }

    /// Opens a session and waits until it is served. Returns `None` if the remote side closes it instead.
    async fn served(network: &Network, peer: PeerId) -> Option<Self> {
        let mut session = Self::open(network, peer).await?;
        session.request(&compare_request()).await.map(|_| session)
    }

    /// Sends a request and returns the response, or `None` if the remote side closed the session.
    async fn request(&mut self, frame: &AuditFrame) -> Option<AuditFrame> {
        write_frame(&mut self.0, 1, frame).await.ok()?;
        read_frame(&mut self.0).await.ok().map(|(_, frame)| frame)
    }
}

/// Returns a COMPARE request with a fingerprint that matches no catalogue.
fn compare_request() -> AuditFrame {
    let fingerprint = Fingerprint([7; 16]);
    AuditFrame::Compare { catalogue: fingerprint, range: fingerprint, message: Bytes::from_static(&[0xff, 0]) }
}

/// Returns a maximum-size PROVE request that repeats one chunk.
fn prove_request(hash: Multihash) -> AuditFrame {
    AuditFrame::Prove { nonce: [1; 32], hashes: vec![hash; MAX_PROOFS] }
}

/// Counts of the responses and proofs that a greedy peer received.
#[derive(Clone, Copy, Default, Debug)]
struct FloodStats {
    answers: u64,
    proofs: u64,
    max_batch: usize,
}

/// Repeats one request for `time`, reopening the session whenever it is closed.
async fn flood(network: &Network, peer: PeerId, request: &AuditFrame, time: Duration) -> (FloodStats, Duration) {
    let (start, mut stats, mut session) = (Instant::now(), FloodStats::default(), None);
    while start.elapsed() < time {
        let Some(open) = &mut session else {
            session = AuditClient::open(network, peer).await;
            continue;
        };
        match open.request(request).await {
            Some(AuditFrame::Proofs(proofs)) => {
                stats.answers += 1;
                stats.proofs += proofs.iter().flatten().count() as u64;
                stats.max_batch = stats.max_batch.max(proofs.len());
            }
            Some(_) => stats.answers += 1,
            None => session = None,
        }
    }
    (stats, start.elapsed())
}

async fn store_one_mib_chunk(node: &Services) -> Multihash {
    let chunk = Chunk::new(Codec::Raw, vec![5; MIB as usize]).expect("it is short enough");
    let hash = chunk.cid().hash;
    node.store.put(chunk).await.expect("the store has space");
    hash
}

/// A session answers at most 2,048 comparisons, and each peer has its own budget of processor time.
#[tokio::test(start_paused = true)]
async fn comparisons_are_limited_per_session_and_by_cpu_time() {
    let mut fixture = BudgetFixture::new().await;
    let (_, network) = fixture.add_peer();
    let mut session = AuditClient::open(&network, fixture.local()).await.expect("the session opens");
    let mut answers = 0;
    while session.request(&compare_request()).await.is_some() {
        answers += 1;
    }
    assert_eq!(answers, 2048);
    // Each peer has its own CPU budget: a burst of 2 s plus 10 % of elapsed time. A response costs at least 1 ms.
    let (_, network) = fixture.add_peer();
    let (stats, elapsed) = flood(&network, fixture.local(), &compare_request(), FLOOD_DURATION).await;
    let max = 2000 + elapsed.as_millis() as u64 / 10;
    assert!((2000..=max + 1).contains(&stats.answers), "{stats:?} in {elapsed:?}");
}

/// The limits count the bytes read. Asking for an absent chunk also costs budget.
#[tokio::test(start_paused = true)]
async fn proof_reads_are_limited_per_peer_and_per_response() {
    let mut fixture = BudgetFixture::new().await;
    let hash = store_one_mib_chunk(&fixture.node).await;
    let (_, network) = fixture.add_peer();
    let (stats, elapsed) = flood(&network, fixture.local(), &prove_request(hash), FLOOD_DURATION).await;
    assert_eq!(stats.max_batch, 8, "an answer of eight MiB: {stats:?}");
    let max = 16 + (8.0 * elapsed.as_secs_f64()).ceil() as u64;
    assert!((16..=max).contains(&stats.proofs), "{stats:?} in {elapsed:?}");
    // A missing chunk is charged for its index lookup.
    let missing = Cid::of(Codec::Raw, b"nobody has it").hash;
    let (_, network) = fixture.add_peer();
    let (stats, elapsed) = flood(&network, fixture.local(), &prove_request(missing), FLOOD_DURATION).await;
    assert_eq!((stats.proofs, stats.max_batch), (0, MAX_PROOFS));
    let max = (16.0 + 8.0 * elapsed.as_secs_f64()).ceil() as u64 / (4096 * MAX_PROOFS as u64 / MIB);
    assert!((4..=max).contains(&stats.answers), "{stats:?} in {elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn proof_reads_are_limited_across_all_peers() {
    let mut fixture = BudgetFixture::new().await;
    let hash = store_one_mib_chunk(&fixture.node).await;
    let networks: Vec<Network> = (0..7).map(|_| fixture.add_peer().1).collect();
    let (request, local) = (prove_request(hash), fixture.local());
    let start = Instant::now();
    let all = join_all(networks.iter().map(|network| flood(network, local, &request, FLOOD_DURATION))).await;
    let (proofs, elapsed) = (all.iter().map(|(stats, _)| stats.proofs).sum::<u64>(), start.elapsed());
    let max = 64 + (32.0 * elapsed.as_secs_f64()).ceil() as u64;
    assert!((64..=max).contains(&proofs), "{proofs} in {elapsed:?}");
    assert!(all.iter().all(|(stats, _)| stats.proofs > 0), "no peer is starved: {all:?}");
}

/// A node serves two sessions for each peer and sixteen in total. A known peer does not wait behind unknown peers.
#[tokio::test(start_paused = true)]
async fn sessions_are_limited_and_idle_sessions_time_out() {
    let mut fixture = BudgetFixture::new().await;
    let (local, (_, first)) = (fixture.local(), fixture.add_peer());
    let open = [AuditClient::served(&first, local).await, AuditClient::served(&first, local).await];
    assert!(open.iter().all(Option::is_some));
    assert!(AuditClient::served(&first, local).await.is_none(), "a third session of one peer");
    // These peers send one request, and then nothing.
    let (served, opened) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let count = |count: &AtomicUsize| count.load(Ordering::Relaxed);
    for _ in 0..40 {
        let ((_, network), served, opened) = (fixture.add_peer(), served.clone(), opened.clone());
        tokio::spawn(async move {
            let mut session = AuditClient::open(&network, local).await.expect("it waits for its turn");
            opened.fetch_add(1, Ordering::Relaxed);
            if session.request(&compare_request()).await.is_some() {
                served.fetch_add(1, Ordering::Relaxed);
                assert!(read_frame::<AuditFrame>(&mut session.0).await.is_err(), "it was not asked anything");
            }
        });
    }
    sleep(10 * SECOND).await;
    assert_eq!(count(&served), 14, "sixteen sessions");
    assert_eq!(count(&opened), 40, "the others wait for their turn");
    // An attacker with many identities can block only unknown peers.
    let (known, network) = fixture.add_peer();
    assert!(timeout(SECOND, AuditClient::served(&network, local)).await.is_err(), "it is a stranger");
    fixture.node.repair.restore_established([known]);
    assert!(AuditClient::served(&network, local).await.is_some(), "it is known");
    drop(open);
    sleep(SECOND).await;
    assert_eq!(count(&served), 16, "the next two");
    sleep(3 * MINUTE).await;
    assert_eq!(count(&served), 40, "idle sessions timed out and freed their slots");
}

#[tokio::test(start_paused = true)]
async fn slow_session_ends_after_five_minutes() {
    let mut fixture = BudgetFixture::new().await;
    let (local, (_, network)) = (fixture.local(), fixture.add_peer());
    let mut session = AuditClient::open(&network, local).await.expect("the session opens");
    let start = Instant::now();
    while session.request(&compare_request()).await.is_some() {
        sleep(35 * SECOND).await;
        assert!(start.elapsed() < 6 * MINUTE, "the session is still open");
    }
    assert!(start.elapsed() >= 5 * MINUTE, "after {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unsolicited_response_gets_peer_banned() {
    let mut fixture = BudgetFixture::new().await;
    let (local, (peer, network)) = (fixture.local(), fixture.add_peer());
    let mut session = AuditClient::open(&network, local).await.expect("the session opens");
    assert_eq!(session.request(&AuditFrame::Proofs(vec![None])).await, None);
    eventually("the peer is banned", MINUTE, || fixture.has_banned(peer)).await;
}

/// Serves audit sessions and returns a session counter. `answer` returns a delay and a response, or `None` to stay
/// silent.
async fn spawn_responder(
    network: &Network,
    answer: impl Fn(AuditFrame) -> Option<(Duration, AuditFrame)> + Send + Sync + 'static,
) -> Arc<AtomicUsize> {
    let (sessions, answer) = (Arc::new(AtomicUsize::new(0)), Arc::new(answer));
    let mut inbound = network.accept_streams(protocol(), 16).await.expect("the protocol has no other handler");
    let counted = sessions.clone();
    tokio::spawn(async move {
        while let Some((_, mut stream)) = inbound.recv().await {
            counted.fetch_add(1, Ordering::Relaxed);
            let answer = answer.clone();
            tokio::spawn(async move {
                // The loop ends when the remote side closes the stream.
                while let Ok((request, frame)) = read_frame(&mut stream).await {
                    let Some((after, frame)) = answer(frame) else { continue };
                    sleep(after).await;
                    if write_frame(&mut stream, request, &frame).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    sessions
}

type Proof = Option<[u8; 16]>;

/// Returns a responder that claims to hold every chunk, and answers challenges with `prove`, delayed by `after`.
fn claim_all(
    after: Duration,
    prove: impl Fn([u8; 32], &[Multihash]) -> Vec<Proof>,
) -> impl Fn(AuditFrame) -> Option<(Duration, AuditFrame)> {
    move |frame| match frame {
        AuditFrame::Compare { .. } => Some((Duration::ZERO, no_difference())),
        AuditFrame::Prove { nonce, hashes } => Some((after, AuditFrame::Proofs(prove(nonce, &hashes)))),
        other => panic!("{other:?} is not a request"),
    }
}

/// Returns a response that reports no difference by skipping the whole range.
fn no_difference() -> AuditFrame {
    AuditFrame::Compared { missing: 0, message: Some(vec![0xff, 0].into()) }
}

/// Returns the bytes of eight test chunks, by hash.
fn content() -> BTreeMap<Multihash, Vec<u8>> {
    let bytes = (0..8_u8).map(|number| vec![number; 100]);
    bytes.map(|bytes| (Cid::of(Codec::Raw, &bytes).hash, bytes)).collect()
}

/// Stores the test chunks on `node` and publishes them.
async fn publish_content(node: &Services) -> Vec<ChunkRef> {
    let mut entries = Vec::new();
    for bytes in content().into_values() {
        let chunk = Chunk::new(Codec::Raw, bytes).expect("it is short enough");
        entries.push(ChunkRef { cid: *chunk.cid(), length: 100 });
        node.store.put(chunk).await.expect("the store has space");
    }
    entries.sort_by_key(ChunkRef::key);
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: "eight".to_owned(),
        root: entries[0].cid,
        kind: ContentKind::File,
        size: 800,
        replicas: 3,
        chunks: 8,
        listing: ChunkListing::Inline(entries.clone()),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.publisher.publish(draft).await.expect("it is published");
    // The publication is indexed within this time.
    sleep(2 * MINUTE).await;
    entries
}

#[tokio::test(start_paused = true)]
async fn node_runs_four_audits_at_once_and_times_out() {
    let mut fixture = BudgetFixture::new().await;
    let mut sessions = Vec::new();
    let mut peers = Vec::new();
    for _ in 0..8 {
        let (peer, network) = fixture.add_peer();
        sessions.push(spawn_responder(&network, |_| None).await);
        peers.push((peer, network));
    }
    let asked = || sessions.iter().map(|one| one.load(Ordering::Relaxed)).sum::<usize>();
    let all = join_all(peers.iter().map(|(peer, _)| fixture.node.audit.compare(*peer)));
    let watched = async {
        sleep(10 * SECOND).await;
        let first = asked();
        sleep(MINUTE).await;
        (first, asked())
    };
    let (outcomes, seen) = timeout(5 * MINUTE, async { tokio::join!(all, watched) }).await.expect("they end");
    assert_eq!(seen, (4, 8));
    assert!(outcomes.iter().all(|outcome| *outcome == AuditOutcome::Failed), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn opening_a_stream_times_out_after_fifteen_seconds() {
    let mut fixture = BudgetFixture::new().await;
    let entries = publish_content(&fixture.node).await;
    let ((peer, network), (_, other)) = (fixture.add_peer(), fixture.add_peer());
    // Another stream fills the peer's accept queue of size 1.
    let _never_taken = network.accept_streams(protocol(), 1).await.expect("the protocol has no other handler");
    let _waiting = other.open_stream(peer, protocol()).await.expect("the first one opens");
    for proves in [false, true] {
        let start = Instant::now();
        if proves {
            assert_eq!(fixture.node.audit.prove(peer, &entries).await, None);
        } else {
            assert_eq!(fixture.node.audit.compare(peer).await, AuditOutcome::Failed);
        }
        assert!((14 * SECOND..=16 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_prover_times_out() {
    let mut fixture = BudgetFixture::new().await;
    let entries = publish_content(&fixture.node).await;
    let (peer, network) = fixture.add_peer();
    spawn_responder(&network, claim_all(30 * SECOND, |_, _| vec![None])).await;
    let start = Instant::now();
    assert_eq!(fixture.node.audit.compare(peer).await, AuditOutcome::Failed);
    assert!(start.elapsed() <= 101 * SECOND, "{:?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(fixture.node.audit.prove(peer, &entries).await, None);
    assert!(start.elapsed() <= 101 * SECOND, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn excess_proofs_get_peer_banned() {
    let mut fixture = BudgetFixture::new().await;
    let entries = publish_content(&fixture.node).await;
    let (peer, network) = fixture.add_peer();
    spawn_responder(&network, claim_all(Duration::ZERO, |_, asked| vec![Some([1; 16]); asked.len() + 1])).await;
    assert_eq!(fixture.node.audit.prove(peer, &entries).await, None);
    eventually("the peer is banned", MINUTE, || fixture.has_banned(peer)).await;
}

/// In this test the peer's catalogue changes during the audit, so it may have freed a few of the chunks legitimately.
#[tokio::test(start_paused = true)]
async fn peer_lies_only_if_over_half_of_claimed_chunks_are_missing() {
    let mut fixture = BudgetFixture::new().await;
    let (entries, local) = (publish_content(&fixture.node).await, fixture.local());
    for (lost, lies) in [(8, true), (2, false)] {
        let gone: Vec<Multihash> = entries[..lost].iter().map(|entry| entry.cid.hash).collect();
        let (store, compared) = (content(), AtomicUsize::new(0));
        let prove = move |nonce, hashes: &[Multihash]| -> Vec<Proof> {
            let challenge = AuditChallenge { nonce, auditor: local };
            let proof = |hash: &Multihash| (!gone.contains(hash)).then(|| challenge.proof(&store[hash]));
            hashes.iter().map(proof).collect()
        };
        // The second comparison reports a changed catalogue, so the missing chunks may have been freed legitimately.
        let answer = move |frame: AuditFrame| match frame {
            AuditFrame::Compare { .. } if compared.fetch_add(1, Ordering::Relaxed) > 0 => {
                Some((Duration::ZERO, AuditFrame::Compared { missing: 0, message: None }))
            }
            frame => claim_all(Duration::ZERO, &prove)(frame),
        };
        let (peer, network) = fixture.add_peer();
        spawn_responder(&network, answer).await;
        let outcome = fixture.node.audit.compare(peer).await;
        assert_eq!(matches!(outcome, AuditOutcome::Lied(_)), lies, "{lost} of eight: {outcome:?}");
    }
}
