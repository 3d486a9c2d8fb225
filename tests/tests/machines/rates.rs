//! Tests `--upload-rate` and `--download-rate` between two network namespaces with public addresses.

use std::time::Instant;

use libtest_mimic::Trial;
use p2p_tests::process::{
    ScratchDir,
    namespace::{IpVersion, Lan, trial},
};

use crate::NODE;

const RATE: u64 = 512 << 10;
const BYTES: u64 = 12 * RATE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("rates::upload_over_tcp", || limit(0, "--upload-rate", "tcp/0")),
        trial("rates::upload_over_quic", || limit(0, "--upload-rate", "udp/0/quic-v1")),
        trial("rates::download_over_tcp", || limit(1, "--download-rate", "tcp/0")),
        trial("rates::download_over_quic", || limit(1, "--download-rate", "udp/0/quic-v1")),
    ]
}

/// Checks the rate at which machine 0 sends a file to machine 1. Only an upper bound is asserted, because a busy
/// processor can lower the rate.
fn limit(limited: usize, option: &str, transport: &str) {
    let lan = Lan::new(2, IpVersion::V4);
    let options = |index: usize| {
        let address = format!("198.51.100.{}", index + 1);
        lan.change_address(index, "add", &format!("{address}/24"), "eth0");
        let options = NODE.daemon().listen([format!("/ip4/{address}/{transport}")]);
        lan.on(index, options.arguments([option, &if index == limited { RATE } else { 0 }.to_string()]))
    };
    let sender = options(0).start();
    let _receiver = options(1).bootstrap(&sender).start();
    sender.wait_for_peers(1);
    let work = ScratchDir::new("rates");
    let began = Instant::now();
    sender.add_random(&work.join("file"), 1, BYTES);
    let share = BYTES as f64 / began.elapsed().as_secs_f64() / RATE as f64;
    let sent = lan.sent_bytes(0, "eth0") as f64 / BYTES as f64;
    println!("{option} over {transport}: {share:.2} of the limit, {:.2} with all headers", share * sent);
    assert!(sent >= 1.0 && share <= 1.1);
}
