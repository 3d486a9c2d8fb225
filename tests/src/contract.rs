//! Conformance checks for every [`Network`] implementation: real swarms and the simulated network.
//!
//! Each check takes the handles of at least two fully connected nodes and panics on failure. Each uses its own
//! protocols and topics, so they can run in sequence. All waiting uses tokio's clock, which may be paused.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::PeerId;
use p2p_node::net::{GossipMessage, GossipVerdict, InboundStream, NetError, Network, PeerSource, PeerTable};
use sha2::{Digest as _, Sha256};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

/// Time after which any wait fails the check.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Silence after which no further message is expected.
const QUIET_PERIOD: Duration = Duration::from_millis(1500);

async fn with_timeout<T>(what: &str, work: impl Future<Output = T>) -> T {
    match timeout(TIMEOUT, work).await {
        Ok(done) => done,
        Err(_) => panic!("timed out after {TIMEOUT:?} waiting for: {what}"),
    }
}

async fn until(network: &Network, what: &str, mut condition: impl FnMut(&PeerTable) -> bool) {
    let mut peers = network.peers();
    with_timeout(what, peers.wait_for(|table| condition(table))).await.expect("the node runs");
}

/// Opens a stream, retrying while a newly registered protocol is still unknown to the peer.
async fn open(from: &Network, to: PeerId, protocol: &str) -> p2p_node::net::Stream {
    let start = Instant::now();
    loop {
        match from.open_stream(to, protocol).await {
            Ok(stream) => return stream,
            Err(NetError::Unsupported { .. }) if start.elapsed() < TIMEOUT => sleep(Duration::from_millis(20)).await,
            Err(error) => panic!("no stream to {to}: {error}"),
        }
    }
}

/// Runs all checks that leave the nodes connected.
pub async fn check_all(nodes: &[Network]) {
    check_peer_tables(nodes).await;
    check_closest_peers(nodes).await;
    check_streams(nodes).await;
    check_concurrent_streams(nodes).await;
    check_backpressure(nodes).await;
    check_gossip(nodes).await;
    check_dial_errors(nodes).await;
    check_providers(nodes).await;
}

/// Checks that each peer table lists every other node as connected, with an address, agent and epoch, but not the node
/// itself.
pub async fn check_peer_tables(nodes: &[Network]) {
    for node in nodes {
        until(node, "a complete peer table", |table| {
            nodes.iter().filter(|other| other.local() != node.local()).all(|other| {
                table.peers.get(&other.local()).is_some_and(|peer| {
                    peer.connected && !peer.addresses.is_empty() && peer.agent.is_some() && peer.epoch > 0
                })
            })
        })
        .await;
        assert!(!node.peers().borrow().peers.contains_key(&node.local()), "a node is not its own peer");
        let other = nodes.iter().find(|other| other.local() != node.local()).expect("two nodes");
        with_timeout("dialling a connected peer", node.dial_peer(other.local())).await.expect("already connected");
    }
}

/// Checks that `closest_peers` returns the true nearest peers in order, excluding the calling node.
pub async fn check_closest_peers(nodes: &[Network]) {
    for (index, node) in nodes.iter().enumerate() {
        for number in 0..4_u8 {
            let preimage = vec![number, u8::try_from(index % 256).unwrap_or(0)];
            let target: [u8; 32] = Sha256::digest(&preimage).into();
            let mut expected: Vec<([u8; 32], PeerId)> = nodes
                .iter()
                .filter(|other| other.local() != node.local())
                .map(|other| {
                    let key: [u8; 32] = Sha256::digest(other.local().to_bytes()).into();
                    (std::array::from_fn(|index| key[index] ^ target[index]), other.local())
                })
                .collect();
            expected.sort_unstable();
            let expected: Vec<PeerId> = expected.into_iter().map(|(_, peer)| peer).take(20).collect();
            let found = with_timeout("a lookup", node.closest_peers(preimage)).await.expect("lookup");
            assert_eq!(found, expected, "nearest peers of {}", node.local());
        }
    }
}

/// Checks that a stream delivers bytes in order in both directions, signals its end, and identifies its opener.
pub async fn check_streams(nodes: &[Network]) {
    let (opener, acceptor) = (&nodes[0], &nodes[1]);
    let protocol = "/p2p-node/test/contract-echo/1";
    let mut inbound = acceptor.accept_streams(protocol, 4).await.expect("a free protocol");
    let echo = tokio::spawn(async move {
        let (peer, stream) = inbound.recv().await.expect("a stream");
        let (mut reading, mut writing) = futures::AsyncReadExt::split(stream);
        futures::io::copy(&mut reading, &mut writing).await.expect("an echo");
        writing.close().await.expect("a clean end");
        peer
    });
    let stream = with_timeout("a stream", open(opener, acceptor.local(), protocol)).await;
    let (mut reading, mut writing) = futures::AsyncReadExt::split(stream);
    let sent: Vec<u8> = (0..3_000_000_u32).map(|n| n.to_le_bytes()[0] ^ n.to_le_bytes()[1]).collect();
    let mut back = Vec::new();
    let to_send = sent.clone();
    let (wrote, read) = with_timeout("an echo", async {
        tokio::join!(
            async {
                writing.write_all(&to_send).await?;
                writing.close().await
            },
            reading.read_to_end(&mut back)
        )
    })
    .await;
    wrote.expect("write");
    read.expect("read");
    assert_eq!(back.len(), sent.len());
    assert!(back == sent, "the echoed bytes differ");
    assert_eq!(with_timeout("the echo's end", echo).await.expect("no panic"), opener.local());
}

/// Checks that streams opened concurrently by many nodes all reach a slow acceptor.
pub async fn check_concurrent_streams(nodes: &[Network]) {
    let acceptor = &nodes[0];
    let protocol = "/p2p-node/test/contract-crowd/1";
    let mut inbound: mpsc::Receiver<InboundStream> =
        acceptor.accept_streams(protocol, 8).await.expect("a free protocol");
    let each = 8_u8;
    let mut openers = tokio::task::JoinSet::new();
    for (number, node) in nodes.iter().enumerate().skip(1).take(8) {
        for count in 0..each {
            let (node, to) = (node.clone(), acceptor.local());
            openers.spawn(async move {
                let mut stream = open(&node, to, protocol).await;
                stream.write_all(&[u8::try_from(number).unwrap_or(0), count]).await.expect("a written stream");
                stream.close().await.expect("a closed stream");
                stream.read_to_end(&mut Vec::new()).await.expect("read");
            });
        }
    }
    let expected = openers.len();
    let mut seen = HashSet::new();
    while seen.len() < expected {
        let (_, mut stream) = with_timeout("all streams", inbound.recv()).await.expect("an inbound stream");
        let mut payload = Vec::new();
        with_timeout("a stream's bytes", stream.read_to_end(&mut payload)).await.expect("a readable stream");
        assert!(seen.insert(payload), "a stream arrived twice");
        stream.close().await.expect("a clean end");
    }
    while let Some(done) = with_timeout("all openers", openers.join_next()).await {
        done.expect("an opener that succeeds");
    }
}

/// Checks that a stalled reader blocks the writer, so no buffer between them is unbounded.
pub async fn check_backpressure(nodes: &[Network]) {
    let (opener, acceptor) = (&nodes[0], &nodes[1]);
    let protocol = "/p2p-node/test/contract-pressure/1";
    let mut inbound = acceptor.accept_streams(protocol, 1).await.expect("a free protocol");
    let mut writing = with_timeout("a stream", open(opener, acceptor.local(), protocol)).await;
    let (_, mut reading) = with_timeout("the stream", inbound.recv()).await.expect("a stream");
    let piece = vec![7_u8; 256 * 1024];
    let mut written = 0_usize;
    let mut buffered = 0_usize;
    while let Ok(result) = timeout(Duration::from_secs(2), writing.write(&piece)).await {
        written += result.expect("an open stream");
        assert!(written < 512 * 1024 * 1024, "512 MiB were buffered without a reader");
        buffered = written;
    }
    assert!(buffered > 0, "nothing could be written at all");
    let mut left = buffered;
    let mut buffer = vec![0; 256 * 1024];
    while left > 0 {
        let read = with_timeout("the buffered bytes", reading.read(&mut buffer)).await.expect("an open stream");
        assert!(read > 0 && buffer[..read].iter().all(|byte| *byte == 7));
        left -= read;
    }
}

fn spawn_validator(
    mut messages: mpsc::Receiver<GossipMessage>,
    verdict: GossipVerdict,
) -> mpsc::UnboundedReceiver<(PeerId, Bytes)> {
    // The channel can be unbounded, because a test sends only a few messages.
    let (received, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(message) = messages.recv().await {
            let _ = message.verdict.send(verdict);
            let _ = received.send((message.from, message.data));
        }
    });
    receiver
}

/// Checks that a gossip message reaches every other subscriber exactly once, but not its publisher.
pub async fn check_gossip(nodes: &[Network]) {
    let topic = "/p2p-node/test/contract-gossip/1";
    let mut subscribers = Vec::new();
    for node in nodes {
        subscribers
            .push(spawn_validator(node.subscribe(topic, 64).await.expect("a free topic"), GossipVerdict::Accept));
    }
    // The nodes publish immediately, while subscriptions may still be propagating.
    let count = nodes.len().min(4);
    for (number, node) in nodes.iter().take(count).enumerate() {
        node.publish(topic, Bytes::from(format!("message {number}"))).await.expect("publish");
    }
    for (index, subscriber) in subscribers.iter_mut().enumerate() {
        let expected: BTreeSet<Bytes> =
            (0..count).filter(|number| *number != index).map(|n| Bytes::from(format!("message {n}"))).collect();
        let mut received = BTreeSet::new();
        while received.len() < expected.len() {
            let (_, data) = with_timeout("all gossip messages", subscriber.recv()).await.expect("open subscription");
            assert!(received.insert(data.clone()), "{data:?} arrived twice");
        }
        assert_eq!(received, expected);
    }
    sleep(QUIET_PERIOD).await;
    for subscriber in &mut subscribers {
        assert!(subscriber.try_recv().is_err(), "a message arrived twice");
    }
}

/// Checks that accepted gossip is forwarded and rejected gossip is not. Takes three nodes. The first and last ban each
/// other from here on, so messages between them must pass through the middle node.
pub async fn check_gossip_rejection(nodes: &[Network]) {
    let [left, middle, right] = nodes else { panic!("this check needs exactly three nodes") };
    left.ban(right.local(), TIMEOUT * 10, "a test").await;
    right.ban(left.local(), TIMEOUT * 10, "a test").await;
    for (end, other) in [(left, right), (right, left)] {
        let is = |table: &PeerTable, peer: PeerId| table.peers.get(&peer).is_some_and(|entry| entry.connected);
        until(end, "a line topology", |table| is(table, middle.local()) && !is(table, other.local())).await;
    }
    let topic = "/p2p-node/test/contract-reject/1";
    let mut at_middle = middle.subscribe(topic, 8).await.expect("a free topic");
    let mut at_right = right.subscribe(topic, 8).await.expect("a free topic");
    let start = Instant::now();
    // The middle node forwards nothing until it has seen the right node's subscription.
    for number in 0_u32.. {
        assert!(start.elapsed() < TIMEOUT, "nothing was forwarded");
        left.publish(topic, Bytes::from(format!("said {number}"))).await.expect("publish");
        let received = with_timeout("the message", at_middle.recv()).await.expect("open subscription");
        assert_eq!(received.from, left.local());
        received.verdict.send(GossipVerdict::Accept).expect("send verdict");
        if let Ok(received) = timeout(QUIET_PERIOD, at_right.recv()).await {
            assert_eq!(received.expect("open subscription").from, middle.local());
            break;
        }
    }
    while timeout(QUIET_PERIOD, at_right.recv()).await.is_ok() {}
    // Forwarding works now, so only the verdict can stop this message.
    left.publish(topic, Bytes::from_static(b"nonsense")).await.expect("publish");
    let received = with_timeout("the message", at_middle.recv()).await.expect("open subscription");
    received.verdict.send(GossipVerdict::Reject).expect("send verdict");
    assert!(timeout(2 * QUIET_PERIOD, at_right.recv()).await.is_err(), "a rejected message was forwarded");
    // The sender of the rejected message is banned.
    until(middle, "the left node to disconnect", |table| {
        !table.peers.get(&left.local()).is_some_and(|peer| peer.connected)
    })
    .await;
    assert!(
        with_timeout("a dial to the banned peer", middle.dial_peer(left.local())).await.is_err(),
        "the banned peer reconnected"
    );
}

/// Checks the errors for an unknown peer, an unused address, an unsupported protocol, and a node that dials itself.
pub async fn check_dial_errors(nodes: &[Network]) {
    let node = &nodes[0];
    let stranger = PeerId::random();
    let dialled = with_timeout("a dial to an unknown peer", node.dial_peer(stranger)).await;
    assert!(matches!(dialled, Err(NetError::Unreachable { .. })), "{dialled:?}");
    let opened =
        with_timeout("a dial to an unknown peer", node.open_stream(stranger, "/p2p-node/test/none/1")).await.map(drop);
    assert!(matches!(opened, Err(NetError::Unreachable { .. })), "{opened:?}");
    let unused_address = "/memory/18446744073709551615".parse().expect("a multiaddr");
    let dialled = with_timeout("a dial to an unused address", node.dial(unused_address, PeerSource::Manual)).await;
    assert!(matches!(dialled, Err(NetError::Unreachable { .. })), "{dialled:?}");
    let opened = with_timeout(
        "a stream of an unsupported protocol",
        node.open_stream(nodes[1].local(), "/p2p-node/test/none/1"),
    )
    .await
    .map(drop);
    assert!(matches!(opened, Err(NetError::Unsupported { .. })), "{opened:?}");
    let itself = with_timeout("itself", node.dial_peer(node.local())).await;
    assert!(itself.is_err(), "a node is not its own peer");
}

/// Checks that every node finds the providers of an announced root, and none for another root.
pub async fn check_providers(nodes: &[Network]) {
    let root = b"contract root".to_vec();
    let announcers: BTreeSet<PeerId> = nodes.iter().take(2).map(Network::local).collect();
    for node in nodes.iter().take(2) {
        with_timeout("an announcement", node.provide(root.clone())).await.expect("provide");
    }
    for node in nodes {
        let start = Instant::now();
        loop {
            let found = with_timeout("a lookup", node.providers(root.clone())).await.expect("lookup");
            if found.into_iter().collect::<BTreeSet<_>>() == announcers {
                break;
            }
            assert!(start.elapsed() < TIMEOUT, "the announcement did not spread");
            sleep(Duration::from_millis(50)).await;
        }
        let none = with_timeout("a lookup", node.providers(b"another root".to_vec())).await.expect("lookup");
        assert!(none.is_empty());
    }
}

/// Checks that a banned peer is disconnected and cannot reconnect. Must run last, because it separates the first two
/// nodes for a minute.
pub async fn check_ban(nodes: &[Network]) {
    let (banning, banned) = (&nodes[0], &nodes[1]);
    let gone = |table: &PeerTable, peer: PeerId| table.peers.get(&peer).is_none_or(|entry| !entry.connected);
    banning.ban(banned.local(), Duration::from_secs(60), "a test").await;
    until(banning, "the banned peer to disconnect", |table| gone(table, banned.local())).await;
    until(banned, "the banning node to disconnect", |table| gone(table, banning.local())).await;
    let dialled = with_timeout("a dial to the banned peer", banning.dial_peer(banned.local())).await;
    assert!(matches!(dialled, Err(NetError::Unreachable { .. })), "{dialled:?}");
    let dialled = with_timeout("a dial from the banned peer", banned.dial_peer(banning.local())).await;
    assert!(dialled.is_err(), "the banned peer reconnected");
    assert!(gone(&banning.peers().borrow(), banned.local()));
}
