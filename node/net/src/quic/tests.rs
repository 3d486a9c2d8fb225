//! Tests of interoperability with libp2p's QUIC transport, and of handshake scheduling.

use std::{cell::Cell, future::poll_fn, thread::current};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, future::join};
use libp2p::core::{
    Endpoint as Role,
    muxing::{StreamMuxerBox, StreamMuxerExt as _},
    transport::{Boxed, PortUse},
};
use quinn::Runtime as _;
use tokio::{net::UdpSocket as Socket, runtime::Builder, sync::oneshot::channel};

use super::*;

type BoxedQuic = Boxed<(PeerId, StreamMuxerBox)>;
type QuicFactory = fn(&Keypair) -> BoxedQuic;

fn our_transport(keypair: &Keypair) -> BoxedQuic {
    let quic = QuicTransport::new(keypair, None).expect("a certificate can be made");
    quic.map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer))).boxed()
}

fn libp2p_transport(keypair: &Keypair) -> BoxedQuic {
    let quic = libp2p::quic::tokio::Transport::new(libp2p::quic::Config::new(keypair));
    quic.map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer))).boxed()
}

async fn listen(transport: &mut BoxedQuic) -> Multiaddr {
    let any = "/ip4/127.0.0.1/udp/0/quic-v1".parse().expect("a multiaddr");
    transport.listen_on(ListenerId::next(), any).expect("a free port");
    transport.select_next_some().await.into_new_address().expect("its address comes first")
}

async fn next_incoming(transport: &mut BoxedQuic) -> <BoxedQuic as Transport>::ListenerUpgrade {
    transport.select_next_some().await.into_incoming().expect("an inbound connection").0
}

fn dial(transport: &mut BoxedQuic, address: &Multiaddr, role: Role) -> <BoxedQuic as Transport>::Dial {
    transport.dial(address.clone(), DialOpts { role, port_use: PortUse::Reuse }).expect("an address of QUIC")
}

/// Checks a request and its reply on a new stream.
async fn check_round_trip(mut one: StreamMuxerBox, mut other: StreamMuxerBox) -> io::Result<()> {
    let asks = async {
        let mut stream = poll_fn(|context| one.poll_outbound_unpin(context)).await?;
        stream.write_all(b"ping").await?;
        stream.close().await?;
        stream.close().await?;
        let mut data = Vec::new();
        stream.read_to_end(&mut data).await?;
        io::Result::Ok(data)
    };
    let answers = async {
        let mut stream = poll_fn(|context| other.poll_inbound_unpin(context)).await?;
        let mut data = Vec::new();
        stream.read_to_end(&mut data).await?;
        data.extend(b"pong");
        stream.write_all(&data).await?;
        stream.close().await?;
        io::Result::Ok(())
    };
    let (data, answered) = join(asks, answers).await;
    answered?;
    assert_eq!(data?, b"pingpong");
    Ok(())
}

#[tokio::test]
async fn interoperates_with_libp2p_quic() -> io::Result<()> {
    let keypairs = [(); 2].map(|()| Keypair::generate_ed25519());
    let ids = keypairs.each_ref().map(|keypair| keypair.public().to_peer_id());
    let pairs: [[QuicFactory; 2]; 3] =
        [[our_transport, our_transport], [our_transport, libp2p_transport], [libp2p_transport, our_transport]];
    for [dials, listens] in pairs {
        let (mut dialler, mut listener) = (dials(&keypairs[0]), listens(&keypairs[1]));
        let address = listen(&mut listener).await;
        let dialled = dial(&mut dialler, &address, Role::Dialer);
        let (dialled, accepted) = join(dialled, async { next_incoming(&mut listener).await.await }).await;
        let (dialled, accepted) = (dialled?, accepted?);
        assert_eq!([accepted.0, dialled.0], ids);
        check_round_trip(dialled.1, accepted.1).await?;
    }
    Ok(())
}

#[tokio::test]
async fn restarted_node_resets_the_connections_of_its_previous_run() -> io::Result<()> {
    let keypair = Keypair::generate_ed25519();
    let [mut before, mut after] = [(); 2].map(|()| our_transport(&keypair));
    let runs = [listen(&mut before).await, listen(&mut after).await];
    let runs = runs.map(|address| socket_address(&address).expect("an address of QUIC"));
    // A proxy stands for the node's address, because a dropped connection would say goodbye.
    let proxy = Socket::bind("127.0.0.1:0").await?;
    let address = format!("/ip4/127.0.0.1/udp/{}/quic-v1", proxy.local_addr()?.port()).parse().expect("a multiaddr");
    let run = Cell::new(0);
    let forwarding = async {
        let (mut datagram, mut client) = ([0; 2048], runs[0]);
        loop {
            let (length, from) = proxy.recv_from(&mut datagram).await?;
            if !runs.contains(&from) {
                client = from;
            }
            proxy.send_to(&datagram[..length], if from == client { runs[run.get()] } else { client }).await?;
        }
    };
    let mut dialler = our_transport(&Keypair::generate_ed25519());
    let asking = async {
        let dialled = dial(&mut dialler, &address, Role::Dialer);
        let (dialled, _accepted) = join(dialled, async { next_incoming(&mut before).await.await }).await;
        let mut connection = dialled?.1;
        let mut stream = poll_fn(|context| connection.poll_outbound_unpin(context)).await?;
        run.set(1);
        stream.write_all(&[0; 100]).await?;
        let error = poll_fn(|context| connection.poll_inbound_unpin(context)).await.expect_err("the connection ends");
        assert!(format!("{error:?}").contains("Reset"), "{error:?}");
        Ok(())
    };
    tokio::select! {
        failed = forwarding => failed,
        outcome = asking => outcome,
    }
}

#[tokio::test]
async fn simultaneous_dials_connect_with_one_side_as_listener() -> io::Result<()> {
    let [mut one, mut other] = [(); 2].map(|()| our_transport(&Keypair::generate_ed25519()));
    let (first, second) = (listen(&mut one).await, listen(&mut other).await);
    let waits = dial(&mut one, &second, Role::Listener);
    let again = one.dial(second, DialOpts { role: Role::Listener, port_use: PortUse::Reuse });
    assert!(again.is_err(), "a hole punch is already pending");
    let dials = dial(&mut other, &first, Role::Dialer);
    // The inbound connection is delivered to the hole punch, not to the swarm.
    let met = join(waits, dials);
    let (waited, dialled) = tokio::select! {
        met = met => met,
        event = one.next() => panic!("{event:?}"),
    };
    check_round_trip(waited?.1, dialled?.1).await
}

#[tokio::test]
async fn unvalidated_address_gets_a_retry_above_the_threshold() -> io::Result<()> {
    let keypair = Keypair::generate_ed25519();
    let mut listener = our_transport(&keypair);
    let address = listen(&mut listener).await;
    let at = socket_address(&address).expect("it is one");
    // This closure replays a dialler's first packet from another address.
    let first = async || {
        let trap = Socket::bind("127.0.0.1:0").await?;
        let port = trap.local_addr()?.port();
        let trapped: Multiaddr = format!("/ip4/127.0.0.1/udp/{port}/quic-v1").parse().expect("a multiaddr");
        let (mut packet, mut dialler) = (vec![0; 2048], libp2p_transport(&keypair));
        let length = tokio::select! {
            received = trap.recv_from(&mut packet) => received?.0,
            _ = dial(&mut dialler, &trapped, Role::Dialer) => panic!("the dial must stay pending"),
        };
        packet.truncate(length);
        let socket = Socket::bind("127.0.0.1:0").await?;
        socket.send_to(&packet, at).await?;
        io::Result::Ok(socket)
    };
    let mut slots = Vec::new();
    for _ in 0..RETRY_THRESHOLD {
        let socket = first().await?;
        slots.push((socket, next_incoming(&mut listener).await));
    }
    let (socket, mut answer) = (first().await?, [0; 2048]);
    tokio::select! {
        received = socket.recv(&mut answer) => drop(received?),
        event = listener.next() => panic!("{event:?}"),
    }
    assert_eq!(answer[0] >> 4, 0xf, "a Retry (RFC 9000, 17.2.5)");
    // A client that answers the Retry connects.
    let mut dialler = libp2p_transport(&Keypair::generate_ed25519());
    let dialled = dial(&mut dialler, &address, Role::Dialer);
    let (dialled, accepted) = join(dialled, async { next_incoming(&mut listener).await.await }).await;
    check_round_trip(dialled?.1, accepted?.1).await
}

#[tokio::test]
async fn handshake_tasks_run_inline_then_move_to_the_main_runtime() -> io::Result<()> {
    let side_runtime = Builder::new_multi_thread().worker_threads(1).thread_name("aside").build()?;
    let ((sender, receiver), (end, ended), (last, lasted)) = (channel(), channel::<()>(), channel());
    let runtime = QuinnRuntime(Handle::current());
    let handshake = async move {
        let task = async move {
            let _ = sender.send(current().name().map(str::to_owned));
            let _ = ended.await;
            let _ = last.send(current().name().map(str::to_owned));
        };
        runtime.spawn(task.boxed());
        receiver.await
    };
    let by = side_runtime
        .spawn(tasks::run_with_tasks(handshake.boxed(), Handle::current(), |_, _| ()))
        .await?
        .expect("the task ran");
    assert_eq!(by.as_deref(), Some("aside"));
    side_runtime.shutdown_background();
    let _ = end.send(());
    assert_eq!(lasted.await.expect("it goes on").as_deref(), current().name());

    // A real connection also survives the move.
    let side_runtime = Builder::new_multi_thread().worker_threads(1).build()?;
    let (mut dialler, mut listener) =
        (our_transport(&Keypair::generate_ed25519()), our_transport(&Keypair::generate_ed25519()));
    let address = listen(&mut listener).await;
    let accepted = async {
        let upgrade = next_incoming(&mut listener).await.boxed();
        side_runtime.spawn(tasks::run_with_tasks(upgrade, Handle::current(), |_, _| ())).await
    };
    let (dialled, accepted) = join(dial(&mut dialler, &address, Role::Dialer), accepted).await;
    side_runtime.shutdown_background();
    check_round_trip(dialled?.1, accepted??.1).await
}

#[test]
fn addresses_of_other_transports_are_left_to_them() {
    let read = |address: &str| socket_address(&address.parse().expect("a multiaddr"));
    assert_eq!(read("/ip4/1.2.3.4/udp/5/quic-v1"), Some(([1, 2, 3, 4], 5).into()));
    let peer = PeerId::random();
    assert_eq!(read(&format!("/ip6/::1/udp/5/quic-v1/p2p/{peer}")), Some("[::1]:5".parse().expect("one")));
    for other in ["/ip4/1.2.3.4/tcp/5", "/ip4/1.2.3.4/udp/5", "/dns4/a.example/udp/5/quic-v1", "/memory/5"] {
        assert_eq!(read(other), None, "{other}");
    }
    assert_eq!(read(&format!("/ip4/1.2.3.4/udp/5/quic-v1/p2p/{peer}/p2p-circuit")), None);
}
