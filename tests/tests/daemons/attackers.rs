//! Denial-of-service attempts by peers with unlimited identities in an open network. Honest nodes must keep working
//! with bounded memory.

use std::{
    fs, io, iter,
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use libp2p::{Multiaddr, identity::Keypair};
use p2p_protocol::Cid;
use p2p_tests::process::{
    Cluster, Program, ScratchDir, TIMEOUT,
    evil::{EvilPeer, Tactic, frame, greeting, hello},
    forge::{self, Chunks},
    placement, sybil, text,
    timing::time_add_and_get,
    tree, utf8,
    wait::{check, poll_until},
    wait_until,
};

use super::NODE;

const OPEN: &str = "open";
const MIB: u64 = 1 << 20;
/// Maximum resident bytes of a daemon under any attack.
const MAX_MEMORY: u64 = 256 * MIB;
/// Number of concurrent attackers, each with its own key.
const ATTACKERS: usize = 8;

/// A cluster of honest nodes and the file that they store.
struct AttackFixture {
    nodes: Cluster,
    root: String,
    chunks: Vec<String>,
}

impl AttackFixture {
    fn new(program: Program, work: &ScratchDir) -> Self {
        let nodes = Cluster::start_with(program, 3, |_, options| {
            // A short probation makes the nodes count as long-standing peers.
            options.network(OPEN).capacity("20GiB").environment("P2P_NODE_PROBATION", "1s")
        });
        let file = work.join("held");
        tree::write_random(&file, 1, 64 * MIB);
        let root = text(&nodes[0].json(["add", utf8(&file)])["cid"]);
        let chunks = placement::chunks(&nodes[0], &root);
        Self { nodes, root, chunks }
    }

    fn start_attackers(&self, tactic: Tactic, keys: impl IntoIterator<Item = Keypair>) -> Vec<EvilPeer> {
        let honest: Vec<_> = self.nodes.nodes.iter().collect();
        let start = |key| EvilPeer::start_as(key, OPEN, &honest, tactic, Chunks::new());
        let attackers: Vec<EvilPeer> = keys.into_iter().map(start).collect();
        attackers.iter().for_each(|attacker| honest.iter().for_each(|node| attacker.wait_until_connected_to(node)));
        attackers
    }
}

fn keys() -> impl Iterator<Item = Keypair> {
    (0..ATTACKERS).map(|_| Keypair::generate_ed25519())
}

/// Starts an attack, which lasts until the returned peers are dropped.
type Attack = fn(&AttackFixture) -> Vec<EvilPeer>;

const ATTACKS: [(&str, Attack); 6] = [
    ("publications", flood_publications),
    ("sessions", hold_sessions),
    ("provider_records", flood_provider_records),
    ("nobodies", fake_peers),
    ("slow_readers", slow_readers),
    ("sybils", sybils),
];

/// Gossips 2000 publications per second, each signed with a new key.
fn flood_publications(field: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = field.start_attackers(Tactic::RequestOnly, keys());
    for attacker in &attackers {
        let mut number = 0;
        attacker.flood_gossip(250, move || {
            number += 1;
            let signed = forge::publication(OPEN, &Keypair::generate_ed25519(), number, b"12345678");
            [&[1], &signed[..]].concat()
        });
    }
    attackers
}

/// Opens sessions of each protocol that send a greeting and then only an occasional byte.
fn hold_sessions(field: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = field.start_attackers(Tactic::RequestOnly, keys());
    for (attacker, node) in pairs(&attackers, field) {
        for (protocol, greeting) in [("transfer", greeting()), ("catalogue", hello()), ("audit", hello())] {
            attacker.open_trickling_streams(node, protocol, &greeting, 16);
        }
    }
    attackers
}

/// Sends provider records for non-existent content as fast as the nodes accept them.
fn flood_provider_records(field: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = field.start_attackers(Tactic::RequestOnly, keys());
    for attacker in &attackers {
        let provider: libp2p::PeerId = attacker.peer_id().parse().expect("a peer id");
        let records = (0..10_000_u32).flat_map(|number| provider_record(&number.to_be_bytes(), &provider));
        let records = records.collect::<Vec<u8>>().repeat(10);
        field.nodes.nodes.iter().for_each(|node| attacker.open_stalled_streams(node, "kad", &records, 4));
    }
    attackers
}

/// Encodes a length-prefixed Kademlia ADD_PROVIDER: `Message { type = 1, key = 2, providerPeers = 9 { id = 1 } }`
/// (libp2p's kad-dht specification, "RPC messages").
fn provider_record(seed: &[u8], provider: &libp2p::PeerId) -> Vec<u8> {
    let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
    let key = Cid::of(p2p_protocol::Codec::Raw, seed).hash.to_bytes();
    let message = [vec![1 << 3, 2], field(2, &key), field(9, &field(1, &provider.to_bytes()))].concat();
    [&[message.len() as u8], &message[..]].concat()
}

/// Answers lookups with hundreds of non-existent peers.
fn fake_peers(field: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = field.start_attackers(Tactic::RequestOnly, keys());
    let closed_port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    let closed_port: Multiaddr = format!("/ip4/127.0.0.1/tcp/{}", closed_port.port()).parse().expect("a multiaddr");
    attackers.iter().for_each(|attacker| attacker.advertise_fake_peers(std::slice::from_ref(&closed_port), 200));
    attackers
}

/// Requests a large file repeatedly, in four sessions per attacker and node, and never reads the responses.
fn slow_readers(field: &AttackFixture) -> Vec<EvilPeer> {
    const WANT: u8 = 0x10;
    let attackers = field.start_attackers(Tactic::RequestOnly, keys());
    let hashes: Vec<_> =
        field.chunks.iter().map(|chunk| chunk.parse::<Cid>().expect("a CID").hash.to_bytes()).collect();
    let wants: Vec<u8> = (0..8_u32).flat_map(|round| frame(WANT, 1 + round * 1000, &hashes.concat())).collect();
    for (attacker, node) in pairs(&attackers, field) {
        attacker.open_stalled_streams(node, "transfer", &[greeting(), wants.clone()].concat(), 4);
    }
    attackers
}

/// Starts peers that are nearer to the file's root than any honest node and acknowledge chunks without storing them.
fn sybils(field: &AttackFixture) -> Vec<EvilPeer> {
    let honest: Vec<&str> = field.nodes.nodes.iter().map(|node| node.peer_id()).collect();
    field.start_attackers(Tactic::Acknowledge, sybil::nearest_keys(&[&field.root], &honest, ATTACKERS))
}

fn pairs<'a>(
    attackers: &'a [EvilPeer],
    field: &'a AttackFixture,
) -> impl Iterator<Item = (&'a EvilPeer, &'a p2p_tests::process::Daemon)> {
    attackers.iter().flat_map(|attacker| field.nodes.nodes.iter().map(move |node| (attacker, node)))
}

#[test]
fn add_and_get_work_with_bounded_memory_under_every_attack() {
    let work = ScratchDir::new("attackers");
    let (mut field, mut seed) = (AttackFixture::new(NODE, &work), 10);
    for (name, attack) in ATTACKS {
        let attackers = attack(&field);
        time_add_and_get(&field.nodes[1], &work, 4 * MIB, &mut seed, || true);
        field.nodes[2].assert_serves(&field.root, &work.join("held"));
        drop(attackers);
        for node in &mut field.nodes.nodes {
            let peak = node.peak_memory();
            assert!(node.is_alive() && peak < MAX_MEMORY, "{name}: {} MiB resident", peak >> 20);
        }
    }
}

/// Run manually: `P2P_NODE=$PWD/target/release/p2p-node cargo test -p p2p-tests --test daemons cost -- --ignored
/// --nocapture`. `ATTACK` selects a single attack.
#[test]
#[ignore = "benchmark; takes several minutes"]
fn bench_attack_cost() {
    const BYTES: u64 = 32 * MIB;
    const TIME: Duration = Duration::from_secs(15);
    let selected = std::env::var("ATTACK").ok();
    for (name, attack) in
        ATTACKS.into_iter().filter(|(name, _)| selected.as_ref().is_none_or(|selected| selected == name))
    {
        let work = ScratchDir::new("cost");
        let (field, mut seed) = (AttackFixture::new(NODE.for_benchmark(), &work), 10);
        let measure = |seed: &mut u64| {
            let started = Instant::now();
            time_add_and_get(&field.nodes[1], &work, BYTES, seed, || started.elapsed() > TIME)
        };
        let before = measure(&mut seed);
        // Real attackers use their own CPUs, so this thread and its children run at the lowest priority.
        let attack = || {
            let _ = rustix::process::nice(19);
            attack(&field)
        };
        let attackers = thread::scope(|scope| scope.spawn(attack).join().expect("join thread"));
        let during = measure(&mut seed);
        drop(attackers);
        let after = measure(&mut seed);
        let relative_speed = |index: usize| f64::midpoint(before[index], after[index]) / during[index];
        let peak = field.nodes.nodes.iter().map(|node| node.peak_memory()).max().unwrap_or_default() >> 20;
        println!(
            "attack={name} add_speed_of_quiet={:.2} get_speed_of_quiet={:.2} memory_peak_mib={peak}",
            relative_speed(0),
            relative_speed(1)
        );
    }
}

/// Returns the local ports of this process's TCP sockets (Linux only).
fn own_ports() -> Vec<u16> {
    let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let sockets: Vec<String> = files
        .filter_map(|file| fs::read_link(file.path()).ok()?.to_str()?.strip_prefix("socket:[").map(str::to_owned))
        .collect();
    let port = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let (local, inode) = (fields.get(1)?, fields.get(9)?);
        let own = sockets.iter().any(|socket| socket.strip_suffix(']') == Some(*inode));
        own.then(|| u16::from_str_radix(local.split_once(':')?.1, 16).ok()).flatten()
    };
    fs::read_to_string("/proc/self/net/tcp").unwrap_or_default().lines().filter_map(port).collect()
}

/// Attackers advertise hundreds of fake peers at the address of an unrelated host.
#[test]
fn dials_to_a_host_with_fake_peers_are_rate_limited() {
    const VICTIM: &str = "127.0.0.77";
    let listeners: Vec<_> = (0..8).map(|_| TcpListener::bind((VICTIM, 0)).expect("a free port")).collect();
    let address = |listener: &TcpListener| -> io::Result<Multiaddr> {
        listener.set_nonblocking(true)?;
        Ok(format!("/ip4/{VICTIM}/tcp/{}", listener.local_addr()?.port()).parse().expect("a multiaddr"))
    };
    let addresses: Vec<_> = listeners.iter().map(|listener| address(listener).expect("local address")).collect();
    let node = NODE.daemon().network(OPEN).start();
    let attackers: Vec<EvilPeer> =
        keys().map(|key| EvilPeer::start_as(key, OPEN, &[&node], Tactic::Serve, Chunks::new())).collect();
    let started = Instant::now();
    attackers.iter().for_each(|attacker| attacker.advertise_fake_peers(&addresses, 200));
    // The attackers may dial their own earlier fake peers, so dials from this process are not counted.
    let _own = TcpStream::connect(listeners[0].local_addr().expect("local address")).expect("connect");
    let (mut dialled, mut own) = (0, 0);
    let mut poll = || {
        let accepted = listeners.iter().flat_map(|listener| iter::from_fn(|| listener.accept().ok()));
        let accepted: Vec<u16> = accepted.map(|(_, from)| from.port()).collect();
        let ports = if accepted.is_empty() { Vec::new() } else { own_ports() };
        let ours = accepted.iter().filter(|port| ports.contains(port)).count();
        (dialled, own) = (dialled + accepted.len() - ours, own + ours);
        (dialled, own)
    };
    wait_until("the host's dial budget is used up", TIMEOUT, || {
        let (dialled, _) = poll();
        check(dialled >= 60, format!("{dialled} times"))
    });
    // Without a rate limit, thousands of dials would follow.
    let until = Instant::now() + Duration::from_secs(15);
    poll_until("the observation period is over", TIMEOUT, Duration::from_millis(50), || {
        poll();
        check(Instant::now() > until, "not yet")
    });
    let ((dialled, own), limit) = (poll(), 64 + started.elapsed().as_secs() / 4 + 1);
    assert!(
        dialled as u64 <= limit,
        "dialled {dialled} times in {:?}, and {own} times by the attackers",
        started.elapsed()
    );
    assert!(own > 0 || !cfg!(target_os = "linux"), "the test's own connection was attributed to the node");
}
