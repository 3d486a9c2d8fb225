//! Connects to a test's daemons without the network key, over raw TCP and QUIC.

use std::{future::poll_fn, io, task::Poll, thread::JoinHandle};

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
use p2p_protocol::admission::{HandshakeOpener, HandshakeParties, Membership};

use super::{Cluster, Daemon};

/// Listen addresses for TCP and QUIC.
pub const TCP_AND_QUIC: [&str; 2] = ["/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1"];
/// Concurrent attempts, below the per-address handshake limit.
pub const CONCURRENCY: usize = 16;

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
/// Fails if the connection is refused earlier.
///
/// # Panics
/// If the daemon opens a stream.
pub async fn attempt(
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
        assert!(!matches!(muxer.poll_inbound_unpin(context), Poll::Ready(Ok(_))), "the member opened a stream");
        let finished = matches!(muxer.poll_unpin(context), Poll::Ready(Err(_)));
        match exchange.as_mut().poll(context) {
            Poll::Pending if !finished => Poll::Pending,
            _ => Poll::Ready(()),
        }
    })
    .await;
    drop(exchange);
    Ok(received)
}

/// Returns the TCP and the QUIC address of `node`, each with whether it is QUIC.
pub fn addresses(node: &Daemon) -> [(Multiaddr, bool); 2] {
    let find = |part: &str| node.listen().iter().find(|address| address.contains(part)).expect("a listen address");
    ["/tcp/", "/quic-v1"].map(|part| (find(part).parse().expect("a multiaddr"), part == "/quic-v1"))
}

/// Makes one non-member attempt on the cluster per item of `numbers`, as fast as possible. The thread returns how many
/// got a response.
pub fn flood(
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
