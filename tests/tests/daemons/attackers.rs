//! Denial-of-service attempts by peers with unlimited identities in an open network. Honest nodes must keep working
//! with bounded memory.

use std::{
    fs, io, iter,
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use libp2p::Multiaddr;
use p2p_tests::process::{
    ScratchDir, TIMEOUT,
    attacks::{ATTACKS, AttackFixture, OPEN, keys},
    evil::{EvilPeer, Tactic},
    forge::Chunks,
    timing::time_add_and_get,
    wait::{check, poll_until},
    wait_until,
};

use super::NODE;

const MIB: u64 = 1 << 20;
/// Maximum resident bytes of a daemon under any attack.
const MAX_MEMORY: u64 = 256 * MIB;

#[test]
fn add_and_get_work_with_bounded_memory_under_every_attack() {
    let work = ScratchDir::new("attackers");
    let (mut fixture, mut seed) = (AttackFixture::new(NODE, &work), 10);
    for (name, attack) in ATTACKS {
        let attackers = attack(&fixture);
        time_add_and_get(&fixture.nodes[1], &work, 4 * MIB, &mut seed, || true);
        fixture.nodes[2].assert_serves(&fixture.root, &work.join("held"));
        drop(attackers);
        for node in &mut fixture.nodes.nodes {
            let peak = node.peak_memory();
            assert!(node.is_alive() && peak < MAX_MEMORY, "{name}: {} MiB resident", peak >> 20);
        }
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
