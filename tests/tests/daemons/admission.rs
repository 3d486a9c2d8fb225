//! Tests that a non-member receives no data from a daemon. The tests open raw TCP and QUIC connections and send invalid
//! admission handshakes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use futures::{StreamExt as _, stream};
use libp2p::Multiaddr;
use p2p_protocol::admission::{HELLO_BYTES, HandshakeOpener, Membership, NONCE_BYTES};
use p2p_tests::process::{
    Cluster, DEFAULT_NETWORK, ScratchDir, TIMEOUT, membership,
    outsider::{CONCURRENCY, TCP_AND_QUIC, addresses, attempt, flood},
    tree,
    wait::check,
    wait_until,
};

use super::NODE;

/// Connection attempts per transport.
const ATTEMPTS: usize = 500;

#[test]
fn invalid_handshake_gets_no_response_and_is_disconnected() {
    let node = NODE.daemon().listen(TCP_AND_QUIC).start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    for (address, use_quic) in addresses(&node) {
        let invalid_attempt = |number: usize| {
            attempt(address.clone(), use_quic, move |parties| {
                let nonce = rand::random();
                let hello =
                    |key: &Membership| HandshakeOpener::start(key.key().clone(), parties, nonce, false).1.to_vec();
                match number % 4 {
                    // These hellos are for another network, and for an open network with the same name.
                    0 => hello(&Membership::open("another")),
                    1 => hello(&Membership::open(DEFAULT_NETWORK)),
                    // This is the opening of an ordinary libp2p peer.
                    2 => [b"\x13/multistream/1.0.0\n".repeat(2), vec![0; HELLO_BYTES]].concat(),
                    _ => rand::random::<[u8; 32]>().repeat(1 + number % 64),
                }
            })
        };
        // The handshake limit may refuse an attempt before it can send its payload. On a busy machine that happens to
        // most attempts, because a flooded daemon gives handshakes only spare processor time.
        let mut cut = 0;
        wait_until("enough attempts have sent their payload", 4 * TIMEOUT, || {
            let attempts = stream::iter(0..ATTEMPTS).map(invalid_attempt).buffer_unordered(CONCURRENCY);
            for received in runtime.block_on(attempts.collect::<Vec<_>>()) {
                cut += usize::from(received.is_ok());
                assert_eq!(received.unwrap_or_default(), b"", "by QUIC: {use_quic}");
            }
            check(cut > ATTEMPTS / 2, format!("{cut} have"))
        });
    }
    assert_eq!(node.status()["peers"], 0);
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[test]
fn members_can_connect_during_a_flood_of_outsiders() {
    for use_quic in [false, true] {
        let nodes = Cluster::start_with(NODE, 1, |_, options| options.listen(TCP_AND_QUIC));
        // These failures are enough to trigger flood detection.
        assert_eq!(
            flood(&nodes, use_quic, 0..100, CONCURRENCY).join().expect("join thread"),
            0,
            "an outsider received bytes"
        );
        let (finished, deadline) = (Arc::new(AtomicBool::new(false)), Instant::now() + 4 * TIMEOUT);
        let keep_going = {
            let finished = Arc::clone(&finished);
            move |_: &usize| !finished.load(Relaxed) && Instant::now() < deadline
        };
        let flood = flood(&nodes, use_quic, (0..).take_while(keep_going), CONCURRENCY);
        // The new member knows only the flooded address.
        let (address, _) = &addresses(&nodes[0])[usize::from(use_quic)];
        let member =
            NODE.daemon().listen([TCP_AND_QUIC[usize::from(use_quic)]]).bootstrap_address(address.to_string()).start();
        wait_until("the member is connected", 4 * TIMEOUT, || {
            let status = member.status();
            check(status["peers"] == 1, status)
        });
        assert!(!flood.is_finished(), "the member connected only after the flood");
        finished.store(true, Relaxed);
        assert_eq!(flood.join().expect("join thread"), 0, "an outsider received bytes");
    }
}

#[test]
fn stalled_handshake_times_out_without_affecting_members() {
    let nodes = NODE.cluster(2);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let address: Multiaddr = nodes[0].listen()[0].parse().expect("a multiaddr");
    let home = membership(DEFAULT_NETWORK);
    // This peer sends a valid hello and then stalls. It receives only the handshake answer.
    let half = attempt(address.clone(), false, |parties| {
        HandshakeOpener::start(home.key().clone(), parties, [1; NONCE_BYTES], false).1.to_vec()
    });
    let silent = attempt(address, false, |_| Vec::new());
    let (half, silent) = runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, futures::future::join(half, silent)).await.expect("both are cut off in time")
    });
    assert_eq!(half.expect("connect").len(), p2p_protocol::admission::ANSWER_BYTES);
    assert_eq!(silent.expect("connect"), b"");
    let work = ScratchDir::new("outsiders");
    let file = work.join("file");
    tree::write_random(&file, 1, 1 << 20);
    nodes[0].add(&file);
    assert_eq!(nodes[1].status()["peers"], 1);
}
