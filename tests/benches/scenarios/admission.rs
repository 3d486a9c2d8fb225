//! Benchmarks how much a flood of connections from non-members slows down the members of a network.

use std::{process::Command, time::Instant};

use libp2p::PeerId;
use p2p_protocol::admission::{HandshakeAcceptor, HandshakeOpener, HandshakeParties};
use p2p_tests::process::{
    Cluster, DEFAULT_NETWORK, DaemonOptions, ScratchDir, membership,
    outsider::{CONCURRENCY, TCP_AND_QUIC, flood},
    timing::{cpu_seconds, median, time_add_and_get},
};

use super::NODE;

/// Total connection attempts of the benchmark, split over `ROUNDS` floods.
const FLOOD_ATTEMPTS: usize = 10_000;
const ROUNDS: usize = 10;

pub fn measure_flood(use_quic: bool) {
    const BYTES: u64 = 16 << 20;
    // The outsiders get one core, and the members and their commands another. The two may be hyperthreads of one core,
    // so the baseline is the same flood against a second cluster.
    let on = |core| {
        move |_, options: DaemonOptions| {
            options.capacity("20GiB").listen(TCP_AND_QUIC).prefix(["taskset", "--cpu-list", core])
        }
    };
    let nodes = Cluster::start_with(NODE.for_benchmark(), 3, on("0"));
    let others = Cluster::start_with(NODE.for_benchmark(), 3, on("1"));
    let own = std::process::id().to_string();
    let moved = Command::new("taskset").args(["--all-tasks", "--cpu-list", "--pid", "1", &own]).output();
    assert!(moved.is_ok_and(|output| output.status.success()), "there is no second core, or no taskset");
    let (work, mut seed) = (ScratchDir::new("flood"), 0);
    let flood = |cluster| flood(cluster, use_quic, 0..FLOOD_ATTEMPTS / ROUNDS, 4 * CONCURRENCY);
    let total_cpu = || nodes.nodes.iter().map(cpu_seconds).sum::<f64>();

    let (before, began) = (total_cpu(), Instant::now());
    assert_eq!(flood(&nodes).join().expect("join thread"), 0, "an outsider received bytes");
    let (seconds, each) = (began.elapsed().as_secs_f64(), (total_cpu() - before) / (FLOOD_ATTEMPTS / ROUNDS) as f64);
    println!("outsiders_a_second={:.0} member_ms={:.3}", (FLOOD_ATTEMPTS / ROUNDS) as f64 / seconds, each * 1e3);

    // The two cases alternate, because the background load varies.
    let mut times = [const { [const { Vec::new() }; 2] }; 2];
    for _ in 0..ROUNDS {
        for (index, cluster) in [&others, &nodes].into_iter().enumerate() {
            let flood = flood(cluster);
            let [add, get] = time_add_and_get(&nodes[0], &work, BYTES, &mut seed, || flood.is_finished());
            times[index][0].push(add);
            times[index][1].push(get);
            assert_eq!(flood.join().expect("join thread"), 0, "an outsider received bytes");
        }
    }
    let [elsewhere, here] = times.map(|of| of.map(median));
    for (at, what) in ["add", "get"].into_iter().enumerate() {
        println!("{what}_s={:.3} of_a_flood_elsewhere={:.3}", here[at], elsewhere[at] / here[at]);
    }

    // This loop times both sides of the admission proof without network I/O.
    const PROOFS: u32 = 10_000;
    let (key, [opener, acceptor]) = (membership(DEFAULT_NETWORK).key().clone(), [0; 2].map(|_| PeerId::random()));
    let parties = || HandshakeParties { opener, acceptor };
    let started = Instant::now();
    for _ in 0..PROOFS {
        let (opener, hello) = HandshakeOpener::start(key.clone(), parties(), rand::random(), false);
        let (acceptor, answer) =
            HandshakeAcceptor::on_hello(&key, &parties(), &hello, rand::random(), false).expect("a member");
        let (proof, _) = opener.on_answer(&answer).expect("a member");
        acceptor.on_proof(&proof).expect("a member");
    }
    println!("proof_us={:.1}", started.elapsed().as_secs_f64() * 1e6 / f64::from(PROOFS));
}
