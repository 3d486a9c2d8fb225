//! Admission: a non-member receives no bytes. The tests open raw TCP and QUIC connections and send invalid handshakes.

use std::{
    future::poll_fn,
    io,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    thread::JoinHandle,
    time::Instant,
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _, stream};
use libp2p::{
    Multiaddr, PeerId,
    core::{
        Endpoint, Transport as _,
        muxing::{StreamMuxerBox, StreamMuxerExt as _},
        transport::{Boxed, DialOpts, PortUse},
        upgrade::Version,
    },
    identity::Keypair,
    quic, tcp, tls, yamux,
};
use p2p_protocol::admission::{
    HELLO_BYTES, HandshakeAcceptor, HandshakeOpener, HandshakeParties, Membership, NONCE_BYTES,
};
use p2p_tests::process::{
    Cluster, DEFAULT_NETWORK, Daemon, DaemonOptions, ScratchDir, TIMEOUT, membership,
    timing::{cpu_seconds, median, time_add_and_get},
    tree,
    wait::check,
    wait_until,
};

use super::NODE;

/// Connection attempts per transport.
const ATTEMPTS: usize = 500;
/// Listen addresses for TCP and QUIC.
const TCP_AND_QUIC: [&str; 2] = ["/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1"];
/// Concurrent attempts, below the per-address handshake limit.
const CONCURRENCY: usize = 16;

fn transport(keypair: &Keypair, use_quic: bool) -> Boxed<(PeerId, StreamMuxerBox)> {
    if use_quic {
        let quic = quic::tokio::Transport::new(quic::Config::new(keypair));
        return quic.map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer))).boxed();
    }
    tcp::tokio::Transport::new(tcp::Config::default())
        .upgrade(Version::V1Lazy)
        .authenticate(tls::Config::new(keypair).expect("a certificate can be made"))
        .multiplex(yamux::Config::default())
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
        .boxed()
}

/// Connects, sends a payload built from both peer ids, and returns the bytes received until the connection closes.
/// Fails if the daemon opens a stream.
async fn attempt(
    address: Multiaddr,
    use_quic: bool,
    make_payload: impl FnOnce(HandshakeParties) -> Vec<u8>,
) -> io::Result<Vec<u8>> {
    let keypair = Keypair::generate_ed25519();
    let mut transport = transport(&keypair, use_quic);
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    let dial = transport.dial(address, options).map_err(|error| io::Error::other(error.to_string()))?;
    let (peer, mut muxer) = dial.await?;
    let payload = make_payload(HandshakeParties { opener: keypair.public().to_peer_id(), acceptor: peer });
    let mut stream = poll_fn(|context| muxer.poll_outbound_unpin(context)).await?;
    let mut received = Vec::new();
    let mut exchange = Box::pin(async {
        stream.write_all(&payload).await?;
        stream.flush().await?;
        // An error means that the connection has closed.
        let _ = stream.read_to_end(&mut received).await;
        io::Result::Ok(())
    });
    poll_fn(|context| {
        if let Poll::Ready(Ok(_)) = muxer.poll_inbound_unpin(context) {
            return Poll::Ready(Err(io::Error::other("the member opened a stream")));
        }
        let finished = matches!(muxer.poll_unpin(context), Poll::Ready(Err(_)));
        match exchange.as_mut().poll(context) {
            Poll::Pending if !finished => Poll::Pending,
            _ => Poll::Ready(Ok(())),
        }
    })
    .await?;
    drop(exchange);
    Ok(received)
}

fn addresses(node: &Daemon) -> [(Multiaddr, bool); 2] {
    let find = |part: &str| node.listen().iter().find(|address| address.contains(part)).expect("a listen address");
    ["/tcp/", "/quic-v1"].map(|part| (find(part).parse().expect("a multiaddr"), part == "/quic-v1"))
}

#[test]
fn invalid_handshake_gets_no_response_and_is_disconnected() {
    let node = NODE.daemon().listen(TCP_AND_QUIC).start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    for (address, use_quic) in addresses(&node) {
        let attempts = stream::iter(0..ATTEMPTS).map(|number| {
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
        });
        let started = Instant::now();
        let received: Vec<_> = runtime.block_on(attempts.buffer_unordered(CONCURRENCY).collect());
        let mut cut = 0;
        for received in received {
            // The handshake limit may refuse some attempts earlier.
            cut += usize::from(received.is_ok());
            assert_eq!(received.unwrap_or_default(), b"", "by QUIC: {use_quic}");
        }
        assert!(cut > ATTEMPTS / 2, "only {cut} of {ATTEMPTS} attempts could send their payload");
        println!("by_quic={use_quic} attempts={ATTEMPTS} cut={cut} seconds={:.1}", started.elapsed().as_secs_f64());
    }
    assert_eq!(node.status()["peers"], 0);
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

/// Total connection attempts of the benchmark, split over `ROUNDS` floods.
const FLOOD_ATTEMPTS: usize = 10_000;
const ROUNDS: usize = 10;

/// Makes one non-member attempt on the cluster per item of `numbers`, as fast as possible. The thread returns how many
/// got a response.
fn flood(
    cluster: &Cluster,
    use_quic: bool,
    numbers: impl Iterator<Item = usize> + Send + 'static,
    concurrency: usize,
) -> JoinHandle<usize> {
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| addresses(node)[usize::from(use_quic)].0.clone()).collect();
    std::thread::spawn(move || {
        let wrong = Membership::open("another");
        let attempts = stream::iter(numbers).map(move |number| {
            let (address, key) = (addresses[number % addresses.len()].clone(), wrong.key().clone());
            let hello = move |parties| HandshakeOpener::start(key, parties, rand::random(), false).1.to_vec();
            let attempt = attempt(address, use_quic, hello);
            // The handshake limit refuses some attempts before they can send.
            async { !attempt.await.unwrap_or_default().is_empty() }
        });
        let answered = attempts.buffer_unordered(concurrency).filter(|answered| std::future::ready(*answered)).count();
        tokio::runtime::Runtime::new().expect("a runtime starts").block_on(answered)
    })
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

/// Run manually: `P2P_NODE=$PWD/target/release/p2p-node cargo test -p p2p-tests --test daemons of_outsiders --
/// --ignored --nocapture`.
#[test]
#[ignore = "benchmark; takes several minutes; needs two cores and taskset"]
fn bench_tcp_flood_of_outsiders() {
    measure_flood(false);
}

/// Run manually, like the TCP benchmark.
#[test]
#[ignore = "benchmark; takes several minutes; needs two cores and taskset"]
fn bench_quic_flood_of_outsiders() {
    measure_flood(true);
}

fn measure_flood(use_quic: bool) {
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
