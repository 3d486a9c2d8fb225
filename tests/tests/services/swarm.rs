//! Tests real libp2p swarms, in memory and on 127.0.0.1: discovery, streams, gossip, the DHT and misbehaving peers.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use bytes::Bytes;
use futures::AsyncReadExt as _;
use libp2p::identity::Keypair;
use p2p_node::net::{self, Listen, NetError, NetTuning, PeerSource, TransportKind};
use p2p_tests::{
    contract,
    swarm::{SWARM_TIMEOUT, SwarmOptions, TestSwarm, mesh, multiaddr, networks, wait_for_mesh},
};
use tokio::time::{Instant, sleep, timeout};

fn tcp() -> SwarmOptions {
    SwarmOptions::default().on_loopback(true, false)
}

fn tcp_port(swarm: &TestSwarm) -> u16 {
    swarm.listen().iter().find(|a| !net::address::is_udp(a)).and_then(net::address::port).expect("a TCP port")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_and_quic_meet_the_contract() {
    let swarms = mesh(2, &SwarmOptions::default().on_loopback(true, true)).await;
    contract::check_all(&networks(&swarms)).await;
    contract::check_ban(&networks(&swarms)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quic_alone_meets_the_contract() {
    let swarms = mesh(2, &SwarmOptions::default().on_loopback(false, true)).await;
    contract::check_all(&networks(&swarms)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twelve_nodes_with_one_bootstrap_peer_meet_the_contract() {
    let swarms = mesh(12, &SwarmOptions::default()).await;
    for swarm in &swarms {
        swarm.wait_until("the first discovery round finished", |table| table.discovered && table.complete).await;
    }
    contract::check_all(&networks(&swarms)).await;
    contract::check_ban(&networks(&swarms)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_find_nearest_peers_without_a_full_mesh() {
    // A full-mesh limit of four forces real Kademlia lookups.
    let tuning = NetTuning { full_mesh: 4, ..SwarmOptions::default().tuning };
    let options = SwarmOptions { tuning, ..SwarmOptions::default() };
    let mut swarms = vec![options.clone().start().await];
    for _ in 1..10 {
        swarms.push(options.clone().bootstrap_from(&swarms[0]).start().await);
    }
    for swarm in &swarms {
        swarm.wait_until("discovery finished with a partial view", |table| table.discovered && !table.complete).await;
    }
    let start = Instant::now();
    // A lookup may miss a peer until every node knows its neighbours.
    loop {
        let (node, preimage) = (&swarms[9], b"a chunk".to_vec());
        let found = node.network.closest_peers(preimage).await.expect("a lookup that ends");
        assert!(!found.contains(&node.id()));
        if found.len() == 9 {
            break;
        }
        assert!(start.elapsed() < SWARM_TIMEOUT, "only {} were found", found.len());
        sleep(Duration::from_millis(200)).await;
    }
    contract::check_closest_peers(&networks(&swarms)).await;
}

#[tokio::test]
async fn lone_node_finishes_discovery() {
    let lone = SwarmOptions::default().start().await;
    lone.wait_until("the first discovery round finished", |table| {
        table.discovered && table.complete && table.peers.is_empty()
    })
    .await;

    // Nothing listens on this bootstrap address.
    let options = SwarmOptions { bootstrap: vec![multiaddr("/ip4/127.0.0.1/tcp/1")], ..tcp() };
    let lone = options.start().await;
    lone.wait_until("the first discovery round finished", |table| table.discovered).await;
}

#[tokio::test]
async fn a_bootstrap_peer_that_comes_up_later_is_found_with_or_without_its_id() {
    let absent = tcp().start().await;
    let (addresses, bare, keypair) = (absent.addresses(), absent.listen(), absent.keypair());
    absent.driver.stop().await;
    let named = SwarmOptions { bootstrap: addresses, ..tcp() }.start().await;
    let unnamed = SwarmOptions { bootstrap: bare.clone(), ..tcp() }.start().await;
    for swarm in [&named, &unnamed] {
        swarm.wait_until("the first discovery round finished", |table| table.discovered).await;
    }
    let back = SwarmOptions { keypair: Some(keypair), listen: Listen::Exact(bare), ..tcp() }.restart().await;
    wait_for_mesh(&[back, named, unnamed]).await;
}

#[tokio::test]
async fn remembered_peers_are_tried_at_the_start() {
    let old = SwarmOptions::default().start().await;
    let known = vec![(old.id(), old.listen())];
    let new = SwarmOptions { known, ..SwarmOptions::default() }.start().await;
    wait_for_mesh(&[old, new]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_dies_is_noticed_and_comes_back_with_a_new_epoch() {
    for options in [SwarmOptions::default(), tcp(), SwarmOptions::default().on_loopback(false, true)] {
        let mut swarms = mesh(3, &options).await;
        let dying = swarms.pop().expect("three");
        let (id, keypair, listen) = (dying.id(), dying.keypair(), dying.listen());
        let before = swarms[0].network.peers().borrow().peers[&id].epoch;
        // Dropping the swarm without stopping it simulates a crash.
        drop(dying);
        for swarm in &swarms {
            swarm.wait_until("the dead one gone", |table| !table.peers[&id].connected).await;
        }
        let reached = swarms[0].network.dial_peer(id).await;
        assert!(matches!(reached, Err(NetError::Unreachable { .. })), "{reached:?}");
        // With sockets, the node restarts on its old address without known peers, and the others redial it. The memory
        // transport does not free the address, so the node bootstraps from a new address.
        let back = if options.transport == TransportKind::Real {
            SwarmOptions { keypair: Some(keypair), listen: Listen::Exact(listen), ..options }.restart().await
        } else {
            SwarmOptions { keypair: Some(keypair), ..options }.bootstrap_from(&swarms[0]).start().await
        };
        for swarm in &swarms {
            swarm.wait_until("it is back", |table| table.peers[&id].connected).await;
        }
        assert!(swarms[0].network.peers().borrow().peers[&id].epoch > before);
        drop(back);
    }
}

#[tokio::test]
async fn stopped_node_disconnects_and_rejects_commands() {
    let swarms = mesh(2, &tcp()).await;
    let [stays, leaves] = <[TestSwarm; 2]>::try_from(swarms).unwrap_or_else(|_| panic!("two"));
    let id = leaves.id();
    let handle = leaves.network.clone();
    timeout(Duration::from_secs(10), leaves.driver.stop()).await.expect("an end");
    stays.wait_until("the other gone", |table| !table.peers[&id].connected).await;
    assert_eq!(handle.dial_peer(stays.id()).await, Err(NetError::Stopped));
    assert!(TcpStream::connect(("127.0.0.1", tcp_port(&stays))).is_ok());
}

#[tokio::test]
async fn nodes_of_different_networks_never_mix() {
    let other = SwarmOptions { network: "other".to_owned(), ..SwarmOptions::default() }.start().await;
    let ours = SwarmOptions::default().start().await;
    for address in other.listen().into_iter().chain(other.addresses()) {
        let dialled = ours.network.dial(address, PeerSource::Manual).await;
        assert!(
            matches!(&dialled, Err(NetError::WrongNetwork { reason, .. }) if reason.contains("other")),
            "{dialled:?}"
        );
    }
    // A bootstrap peer from another network is rejected too.
    let joining = SwarmOptions::default().bootstrap_from(&other).start().await;
    joining.wait_until("the first discovery round finished", |table| table.discovered).await;
    for swarm in [&ours, &other, &joining] {
        assert!(swarm.network.peers().borrow().peers.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_dial_each_other_at_once_end_up_connected() {
    for options in [SwarmOptions::default(), tcp()] {
        let (a, b) = (options.clone().start().await, options.start().await);
        let (to_b, to_a) = (b.addresses().remove(0), a.addresses().remove(0));
        let (first, second) =
            tokio::join!(a.network.dial(to_b, PeerSource::Manual), b.network.dial(to_a, PeerSource::Manual));
        assert_eq!((first, second), (Ok(b.id()), Ok(a.id())));
        contract::check_streams(&[a.network.clone(), b.network.clone()]).await;
        wait_for_mesh(&[a, b]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_accepted_gossip_is_forwarded() {
    let swarms = mesh(3, &SwarmOptions::default()).await;
    contract::check_gossip_rejection(&networks(&swarms)).await;
}

#[tokio::test]
async fn oversized_gossip_is_rejected_by_the_sender() {
    let lone = SwarmOptions::default().start().await;
    let output = lone.network.publish("a topic", Bytes::from(vec![0; 64 * 1024 + 1])).await;
    assert!(matches!(output, Err(NetError::Unreachable { .. })), "{output:?}");
    lone.network.publish("a topic", Bytes::from(vec![0; 64 * 1024])).await.expect("accepted even without subscribers");
}

#[tokio::test]
async fn protocol_and_topic_have_one_handler_at_a_time() {
    let lone = SwarmOptions::default().start().await;
    let protocol = "/p2p-node/test/once/1";
    let first = lone.network.accept_streams(protocol, 1).await.expect("free");
    assert!(lone.network.accept_streams(protocol, 1).await.is_err());
    drop(first);
    let start = Instant::now();
    while lone.network.accept_streams(protocol, 1).await.is_err() {
        assert!(start.elapsed() < SWARM_TIMEOUT, "the protocol was not given up");
        sleep(Duration::from_millis(10)).await;
    }
    let first = lone.network.subscribe("a topic", 1).await.expect("free");
    assert!(lone.network.subscribe("a topic", 1).await.is_err());
    drop(first);
    lone.network.subscribe("a topic", 1).await.expect("free again");
}

#[tokio::test]
async fn busy_explicit_port_fails_and_default_port_falls_back() {
    let first = SwarmOptions::default().on_loopback(true, true).start().await;
    for address in first.listen() {
        let second = SwarmOptions { listen: Listen::Exact(vec![address.clone()]), ..tcp() }.try_start().await;
        let error = second.err().expect("the port is taken");
        assert!(matches!(&error, NetError::Listen { address: named, .. } if *named == address), "{error}");
        assert!(error.to_string().contains("in use"), "{error}");
    }
    let port = tcp_port(&first);
    let default = SwarmOptions { listen: Listen::Default { ports: vec![port] }, ..tcp() }.start().await;
    let ports: Vec<_> = default.listen().iter().filter_map(net::address::port).collect();
    assert!(ports.len() >= 2 && ports.iter().all(|p| *p == ports[0] && *p != port), "{:?}", default.listen());
    let nonsense = SwarmOptions { listen: Listen::Exact(vec![multiaddr("/ip4/127.0.0.1/sctp/1")]), ..tcp() };
    assert!(matches!(nonsense.try_start().await, Err(NetError::Listen { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_and_incomplete_handshakes_are_closed() {
    let tuning = NetTuning { handshake_timeout: Duration::from_secs(1), ..SwarmOptions::default().tuning };
    let victim = SwarmOptions { tuning, ..tcp() }.start().await;
    let port = tcp_port(&victim);
    let first_lines: [&[u8]; 5] = [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 4096],
        b"\x13/multistream/1.0.0\n",
        b"\x13/multistream/1.0.0\n\x07/noise\n",
    ];
    // The count exceeds the limit on pending connections, so some are rejected at once.
    let mut raw = Vec::new();
    for number in 0..160_usize {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a listener");
        stream.set_read_timeout(Some(SWARM_TIMEOUT)).expect("a socket");
        // A rejected connection may already be closed.
        let _ = stream.write_all(first_lines[number % first_lines.len()]);
        raw.push(stream);
    }
    // The node eventually closes every connection.
    let closed = tokio::task::spawn_blocking(move || {
        raw.into_iter().all(|mut stream| {
            let mut output = Vec::new();
            // A reset counts as closed; only a timeout does not.
            !matches!(stream.read_to_end(&mut output), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
        })
    });
    assert!(closed.await.expect("no panic"), "a half-open connection was held");
    let friend = tcp().bootstrap_from(&victim).start().await;
    let swarms = [victim, friend];
    wait_for_mesh(&swarms).await;
    contract::check_streams(&networks(&swarms)).await;
}

#[tokio::test]
async fn dial_errors_are_readable() {
    let node = tcp().start().await;
    let refused = node
        .network
        .dial(multiaddr("/ip4/127.0.0.1/tcp/1"), PeerSource::Manual)
        .await
        .expect_err("nothing listens there");
    assert!(refused.to_string().contains("refused"), "{refused}");
    let own = node.network.dial(node.listen().remove(0), PeerSource::Manual).await.expect_err("itself");
    assert!(own.to_string().contains("this machine itself"), "{own}");
    let other = tcp().start().await;
    let wrong = Keypair::generate_ed25519().public().to_peer_id();
    let address = other.listen().remove(0).with_p2p(wrong).expect("no other peer id");
    let wrong = node.network.dial(address, PeerSource::Manual).await.expect_err("another peer");
    assert!(wrong.to_string().contains("another machine"), "{wrong}");
    assert!(node.network.dial(multiaddr("/ip4/127.0.0.1/tcp/1/ws"), PeerSource::Manual).await.is_err());
    let manual = node.network.dial(other.listen().remove(0), PeerSource::Manual).await.expect("reachable");
    node.wait_until("a manually dialled peer", |table| {
        table.peers.get(&manual).is_some_and(|p| p.source == PeerSource::Manual)
    })
    .await;
    other
        .wait_until("an incoming peer", |table| {
            table.peers.get(&node.id()).is_some_and(|p| p.source == PeerSource::Incoming)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_connection_meets_the_contract() {
    let relay = SwarmOptions { relays: Some(true), ..SwarmOptions::default() }.start().await;
    let hidden = SwarmOptions::default().bootstrap_from(&relay).start().await;
    // The memory transport has no routers, so the relayed address is not advertised and is dialled explicitly.
    hidden.wait_until("a relay reservation", |table| table.listen.iter().any(net::address::is_relayed)).await;
    let address = hidden.listen().into_iter().find(net::address::is_relayed).expect("it was just there");
    let other = SwarmOptions { network: "test".to_owned(), ..SwarmOptions::default() }.start().await;
    let address = address.with_p2p(hidden.id()).expect("no other peer id is at its end");
    other.network.dial(address, PeerSource::Manual).await.expect("a connection through the relay");
    other.wait_until("a relayed peer", |table| table.peers.get(&hidden.id()).is_some_and(|peer| peer.relayed)).await;
    contract::check_all(&networks(&[relay, hidden, other])).await;
}

#[tokio::test]
async fn outsider_cannot_connect_through_a_relay() {
    let relay = SwarmOptions { relays: Some(true), ..SwarmOptions::default() }.start().await;
    let hidden = SwarmOptions::default().bootstrap_from(&relay).start().await;
    hidden.wait_until("a relay reservation", |table| table.listen.iter().any(net::address::is_relayed)).await;
    let address = hidden.listen().into_iter().find(net::address::is_relayed).expect("it was just there");
    let outsider = SwarmOptions { network: "other".to_owned(), ..SwarmOptions::default() }.start().await;
    let address = address.with_p2p(hidden.id()).expect("no other peer id is at its end");
    assert!(outsider.network.dial(address, PeerSource::Manual).await.is_err());
}

/// Yamux by itself does not wake a stream's reader when the local side closes the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_close_wakes_blocked_stream_reader() {
    let swarms = mesh(2, &SwarmOptions::default()).await;
    let mut taken =
        swarms[1].network.accept_streams("/test/silent/1", 1).await.expect("the protocol has no other handler");
    let mut stream = swarms[0].network.open_stream(swarms[1].id(), "/test/silent/1").await.expect("it is taken");
    let _silent = taken.recv().await.expect("it came");
    let reading = tokio::spawn(async move { stream.read(&mut [0]).await });
    swarms[0].network.ban(swarms[1].id(), SWARM_TIMEOUT, "a test").await;
    let read = timeout(SWARM_TIMEOUT, reading).await.expect("it does not wait for ever").expect("it does not panic");
    assert!(!matches!(read, Ok(1..)), "{read:?}");
}
