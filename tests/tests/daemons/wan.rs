//! Tests transfers between peers that are connected by emulated WAN links.

use std::time::Duration;

use p2p_tests::process::{
    TIMEOUT,
    link::WanLink,
    timing::{read_over_links, time_over_link},
    wait_until,
};

use super::NODE;

/// A fast home uplink: 100 Mbit/s.
const BYTES_PER_SECOND: u64 = 12_500_000;

#[test]
fn first_reported_latency_includes_the_link_delay() {
    const DELAY: Duration = Duration::from_millis(40);
    let near = NODE.daemon().start();
    let link = WanLink::new(DELAY, 100 << 20);
    let far =
        NODE.daemon().bootstrap_address(format!("/ip4/127.0.0.1/tcp/{}", link.proxy_tcp(near.tcp_port()))).start();
    for node in [&near, &far] {
        let latency = wait_until("the peer's latency is reported", TIMEOUT, || {
            let peers = node.json_lines(["peers"]);
            peers.iter().find_map(|peer| peer["latency"].as_f64()).ok_or(format!("{peers:?}"))
        });
        assert!(latency >= 2.0 * DELAY.as_secs_f64(), "{latency} s over a link of twice {DELAY:?}");
    }
}

#[test]
fn a_file_is_read_from_all_its_holders_at_once() {
    let (shares, _) = read_over_links(NODE, [BYTES_PER_SECOND / 5; 3]);
    // On a busy machine any holder may stall and lose its share to the others. The protocol's `link_tests` check exact
    // bounds.
    assert!(shares.iter().all(|share| (0.15..0.6).contains(share)), "{shares:?}");
}

#[test]
fn a_slow_holder_is_asked_for_little() {
    let (shares, _) = read_over_links(NODE, [BYTES_PER_SECOND, BYTES_PER_SECOND, BYTES_PER_SECOND / 50]);
    // The slow holder's link has a hundredth of the total bandwidth. Round-robin scheduling would give it a third of
    // the file.
    assert!(shares[2] < 0.15, "{shares:?}");
}

/// Regression test: datagrams dropped by a full router queue must not exceed QUIC's limit on gaps and fail the add.
#[test]
fn quic_transfer_survives_queue_drops_on_a_high_latency_link() {
    let link = WanLink::new(Duration::from_millis(50), BYTES_PER_SECOND);
    time_over_link(NODE.for_benchmark(), "/ip4/127.0.0.1/udp/0/quic-v1", 64 << 20, |holder| {
        format!("/ip4/127.0.0.1/udp/{}/quic-v1", link.proxy_udp(holder.udp_port(), 0))
    });
}
