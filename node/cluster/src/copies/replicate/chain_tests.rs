//! Tests of adds over slow simulated links: how often a chunk is uploaded, and the cost of a broken chain.
//!
//! These are the only tests which check that an add crosses a slow uplink only once. No test checks this on real links.

use std::time::Duration;

use p2p_node_net::simulated::{LinkProfile, SimulatedNetwork, Topology};
use tokio::time::Instant;

use super::tests::{THREE, chunks, expected_holders, holders, nodes};
use crate::fixture::{eventually, peer};

/// A home uplink: 10 ms, 10 Mbit/s.
const HOME: LinkProfile = LinkProfile { latency: Duration::from_millis(10), bytes_per_second: 1_250_000 };

#[tokio::test(start_paused = true)]
async fn chunks_are_chained_on_slow_links_and_sent_directly_on_fast_links() {
    let all = chunks(60, 300_000);
    let bytes: u64 = all.iter().map(|chunk| chunk.len() as u64).sum();
    for (link, least, most) in [(HOME, 95, 105), (LinkProfile::LAN, 200, 300)] {
        let fabric = SimulatedNetwork::new(1, Topology::Full, link);
        let nodes = nodes(&fabric, 1..9).await;
        let report = nodes[0].add(&all, THREE).await;
        assert_eq!((report.min, report.failures.len()), (3, 0));
        for chunk in &all {
            assert_eq!(holders(&nodes, chunk), expected_holders(&nodes, chunk, 3, 1));
        }
        let sent = nodes[0].sent() * 100 / bytes;
        assert!((least..most).contains(&sent), "{sent} % over {link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn broken_chain_falls_back_to_direct_upload() {
    let fabric = SimulatedNetwork::new(1, Topology::Full, HOME);
    let nodes = nodes(&fabric, 1..5).await;
    // The receiving peers cannot reach each other.
    for (a, b) in [(2, 3), (2, 4), (3, 4)] {
        fabric.sever(peer(a), peer(b));
    }
    let all = chunks(20, 100_000);
    let report = nodes[0].add(&all, THREE).await;
    assert_eq!((report.min, report.failures.len()), (3, 0));
    assert!(all.iter().all(|chunk| holders(&nodes, chunk) == expected_holders(&nodes, chunk, 3, 1)));
    // The peers reconnect, and one dies during the next add.
    for (a, b) in [(2, 3), (2, 4), (3, 4)] {
        fabric.connect(peer(a), peer(b));
    }
    let more = chunks(60, 101_000);
    let job = nodes[0].replicate.begin(THREE).await;
    for chunk in &more {
        job.submit(chunk.clone()).await.expect("enough space");
    }
    eventually("it has begun", || job.copies() > 10).await;
    fabric.take_offline(peer(3));
    let began = Instant::now();
    assert_eq!(job.finish().await.expect("enough space").min, 3);
    // Every chunk that the dead peer acknowledged is on its disk.
    assert!(more.iter().all(|chunk| holders(&nodes, chunk).len() >= 3));
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
}
