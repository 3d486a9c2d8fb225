//! Benchmarks the cost of an idle network, and the traffic that a restart causes. The daemons use the loopback
//! interface of an otherwise unused network namespace, whose kernel counters include all headers and acknowledgements.

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use p2p_tests::process::namespace::{IpVersion, Lan, skip_reason};

use crate::{Setup, figures::Figures, network::Network, refuse};

#[derive(clap::Args)]
pub struct IdleOptions {
    /// Number of daemons
    #[arg(short, default_value_t = 50, value_parser = clap::value_parser!(u16).range(2..=100))]
    nodes: u16,
    /// Idle time to average over. The default covers the timers of ten minutes, but not those of twelve hours
    #[arg(long, default_value_t = 660, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seconds: u64,
    /// Seconds to wait first. The discovery rounds after 10 s, 1 minute and 5 minutes cost 1, 1 and 0.05 MB a node
    #[arg(long, default_value_t = 90)]
    settle: u64,
    /// Restarts to measure [default: the rounds]
    #[arg(long, value_parser = clap::value_parser!(u16).range(3..=100))]
    restarts: Option<u16>,
}

const DAY_SECONDS: f64 = 86_400.0;
const LINK_HEADER_BYTES: f64 = 14.0;
/// The time allowed for start-up traffic. Catalogue sync, identify pushes and the first discovery rounds happen within
/// twelve seconds of a start.
const AFTER_START: Duration = Duration::from_secs(15);
/// The period over which traffic is compared with the idle traffic.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The traffic sent on the loopback interface, excluding link-layer headers.
struct Traffic {
    bytes: f64,
    packets: f64,
}

impl Traffic {
    fn of(network: &Network) -> Self {
        let devices = fs::read_to_string(format!("/proc/{}/net/dev", network[0].pid())).expect("the daemon runs");
        let counts = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:")).expect("a loopback");
        let counts: Vec<f64> = counts.split_whitespace().map(|count| count.parse().expect("a number")).collect();
        // In `/proc/net/dev`, eight receive counters precede the transmitted bytes and packets.
        let packets = counts[9];
        Self { bytes: counts[8] - LINK_HEADER_BYTES * packets, packets }
    }
}

pub fn run(setup: Setup, options: &IdleOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    let lan = Lan::new(1, IpVersion::V4);
    let count = usize::from(options.nodes);
    let mut network = Network::found_with(lan.on(0, setup.program.daemon()), count);
    sleep(Duration::from_secs(options.settle));

    let before = Traffic::of(&network);
    let cpu_before = network.cpu_seconds();
    sleep(Duration::from_secs(options.seconds));
    let after = Traffic::of(&network);
    let node_seconds = options.seconds as f64 * count as f64;
    println!("sent_bytes_per_node_day={:.0}", (after.bytes - before.bytes) / node_seconds * DAY_SECONDS);
    println!("packets_per_node_day={:.0}", (after.packets - before.packets) / node_seconds * DAY_SECONDS);
    println!("cpu_percent_per_node={:.3}", (network.cpu_seconds() - cpu_before) / node_seconds * 100.0);

    let idle_bytes_per_second = (after.bytes - before.bytes) / options.seconds as f64;
    let neighbours = count - 1;
    let mut figures = Figures::default();
    for round in 0..options.restarts.map_or(setup.rounds, usize::from) {
        wait_for_quiet(&network, idle_bytes_per_second);
        let began = Instant::now();
        let before = Traffic::of(&network);
        let node = &mut network.nodes[1 + round % neighbours];
        node.keep_addresses();
        node.kill();
        // Give the neighbours time to notice that the node has stopped.
        sleep(Duration::from_secs(2));
        node.restart();
        node.wait_for_peers(neighbours);
        sleep(AFTER_START);
        wait_for_quiet(&network, idle_bytes_per_second);
        let bytes = Traffic::of(&network).bytes - before.bytes;
        figures.record("gross", bytes / neighbours as f64);
        figures.record("net", (bytes - idle_bytes_per_second * began.elapsed().as_secs_f64()) / neighbours as f64);
    }
    println!("restart_bytes_per_neighbour={:.0}", figures.median("net"));
    println!("restart_bytes_per_neighbour_with_rest={:.0}", figures.median("gross"));
}

/// Waits up to a minute until the traffic has fallen to three times the idle traffic, plus one small exchange.
fn wait_for_quiet(network: &Network, idle_bytes_per_second: f64) {
    let quiet_bytes = 3.0 * idle_bytes_per_second * QUIET_PERIOD.as_secs_f64() + 2000.0;
    for _ in 0..20 {
        let before = Traffic::of(network);
        sleep(QUIET_PERIOD);
        if Traffic::of(network).bytes - before.bytes < quiet_bytes {
            return;
        }
    }
}
