//! Denial-of-service attempts against a test cluster, by peers with unlimited identities in an open network.

use std::net::TcpListener;

use libp2p::{Multiaddr, identity::Keypair};
use p2p_protocol::Cid;

use super::{
    Cluster, Daemon, Program, ScratchDir,
    evil::{EvilPeer, Tactic, frame, handshake},
    forge::{self, Chunks},
    placement, sybil, text, tree, utf8,
};

/// Name of the open network that the fixture runs.
pub const OPEN: &str = "open";
/// Number of concurrent attackers, each with its own key.
const ATTACKERS: usize = 8;

/// A cluster of honest nodes and the file that they store.
pub struct AttackFixture {
    /// The honest nodes.
    pub nodes: Cluster,
    /// The file's root.
    pub root: String,
    chunks: Vec<String>,
}

impl AttackFixture {
    /// Starts three nodes and adds the file `held` in `work`.
    pub fn new(program: Program, work: &ScratchDir) -> Self {
        let nodes = Cluster::start_with(program, 3, |_, options| {
            // A short probation makes the nodes count as long-standing peers.
            options.network(OPEN).capacity("20GiB").environment("P2P_NODE_PROBATION", "1s")
        });
        let file = work.join("held");
        tree::write_random(&file, 1, 64 << 20);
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

/// Generates a key for each attacker.
pub fn keys() -> impl Iterator<Item = Keypair> {
    (0..ATTACKERS).map(|_| Keypair::generate_ed25519())
}

/// Starts an attack, which lasts until the returned peers are dropped.
pub type Attack = fn(&AttackFixture) -> Vec<EvilPeer>;

/// Every attack, by name.
pub const ATTACKS: [(&str, Attack); 6] = [
    ("publications", flood_publications),
    ("sessions", hold_sessions),
    ("provider_records", flood_provider_records),
    ("nobodies", fake_peers),
    ("slow_readers", slow_readers),
    ("sybils", sybils),
];

/// Gossips 2000 publications per second, each signed with a new key.
fn flood_publications(fixture: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = fixture.start_attackers(Tactic::RequestOnly, keys());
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

/// Opens sessions of each protocol that then send only an occasional byte.
fn hold_sessions(fixture: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = fixture.start_attackers(Tactic::RequestOnly, keys());
    for (attacker, node) in pairs(&attackers, fixture) {
        for (protocol, handshake) in [("transfer", handshake()), ("catalogue", Vec::new()), ("audit", Vec::new())] {
            attacker.open_trickling_streams(node, protocol, &handshake, 16);
        }
    }
    attackers
}

/// Sends provider records for non-existent content as fast as the nodes accept them.
fn flood_provider_records(fixture: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = fixture.start_attackers(Tactic::RequestOnly, keys());
    for attacker in &attackers {
        let provider: libp2p::PeerId = attacker.peer_id().parse().expect("a peer id");
        let records = (0..10_000_u32).flat_map(|number| provider_record(&number.to_be_bytes(), &provider));
        let records = records.collect::<Vec<u8>>().repeat(10);
        fixture.nodes.nodes.iter().for_each(|node| attacker.open_stalled_streams(node, "kad", &records, 4));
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
fn fake_peers(fixture: &AttackFixture) -> Vec<EvilPeer> {
    let attackers = fixture.start_attackers(Tactic::RequestOnly, keys());
    let closed_port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    let closed_port: Multiaddr = format!("/ip4/127.0.0.1/tcp/{}", closed_port.port()).parse().expect("a multiaddr");
    attackers.iter().for_each(|attacker| attacker.advertise_fake_peers(std::slice::from_ref(&closed_port), 200));
    attackers
}

/// Requests a large file repeatedly, in four sessions per attacker and node, and never reads the responses.
fn slow_readers(fixture: &AttackFixture) -> Vec<EvilPeer> {
    const WANT: u8 = 0x10;
    let attackers = fixture.start_attackers(Tactic::RequestOnly, keys());
    let hashes: Vec<_> =
        fixture.chunks.iter().map(|chunk| chunk.parse::<Cid>().expect("a CID").hash.to_bytes()).collect();
    let wants: Vec<u8> = (0..8_u32).flat_map(|round| frame(WANT, 1 + round * 1000, &hashes.concat())).collect();
    for (attacker, node) in pairs(&attackers, fixture) {
        attacker.open_stalled_streams(node, "transfer", &[handshake(), wants.clone()].concat(), 4);
    }
    attackers
}

/// Starts peers that are nearer to the file's root than any honest node and acknowledge chunks without storing them.
fn sybils(fixture: &AttackFixture) -> Vec<EvilPeer> {
    let honest: Vec<&str> = fixture.nodes.nodes.iter().map(|node| node.peer_id()).collect();
    fixture.start_attackers(Tactic::Acknowledge, sybil::nearest_keys(&[&fixture.root], &honest, ATTACKERS))
}

fn pairs<'a>(
    attackers: &'a [EvilPeer],
    fixture: &'a AttackFixture,
) -> impl Iterator<Item = (&'a EvilPeer, &'a Daemon)> {
    attackers.iter().flat_map(|attacker| fixture.nodes.nodes.iter().map(move |node| (attacker, node)))
}
