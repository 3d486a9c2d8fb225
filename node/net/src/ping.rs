//! On-demand pings, and replies to the pings of peers (`/ipfs/ping/1.0.0`).
//!
//! libp2p's behaviour pings every connection immediately and then periodically. This behaviour pings only at the
//! driver's request.

use std::{
    collections::VecDeque,
    convert::Infallible,
    io,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _, future::BoxFuture};
use libp2p::{
    Multiaddr, PeerId, Stream, StreamProtocol,
    core::{Endpoint, transport::PortUse, upgrade::ReadyUpgrade},
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
        NotifyHandler, SubstreamProtocol, ToSwarm,
        handler::{ConnectionEvent, FullyNegotiatedInbound, FullyNegotiatedOutbound},
    },
};

const PROTOCOL: StreamProtocol = StreamProtocol::new("/ipfs/ping/1.0.0");
/// Size of a ping and of its reply.
const PING_BYTES: usize = 32;

/// A ping reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pong {
    /// The replying peer.
    pub peer: PeerId,
    /// The pinged connection.
    pub connection: ConnectionId,
    /// The round-trip time.
    pub round_trip: Duration,
}

/// Behaviour that pings on demand.
#[derive(Debug, Default)]
pub(super) struct OnDemandPing {
    /// Events for the swarm. The queue is bounded by the number of connections, because the swarm drains it
    /// immediately.
    events: VecDeque<ToSwarm<Pong, PingRequest>>,
}

impl OnDemandPing {
    /// Pings a connection, unless it is being pinged.
    pub fn ping(&mut self, peer_id: PeerId, connection: ConnectionId) {
        self.events.push_back(ToSwarm::NotifyHandler {
            peer_id,
            handler: NotifyHandler::One(connection),
            event: PingRequest,
        });
    }
}

impl NetworkBehaviour for OnDemandPing {
    type ConnectionHandler = PingHandler;
    type ToSwarm = Pong;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<PingHandler, ConnectionDenied> {
        Ok(PingHandler::default())
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<PingHandler, ConnectionDenied> {
        Ok(PingHandler::default())
    }

    fn on_swarm_event(&mut self, _: FromSwarm<'_>) {}

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, round_trip: Duration) {
        self.events.push_back(ToSwarm::GenerateEvent(Pong { peer, connection, round_trip }));
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Pong, PingRequest>> {
        // No waker is needed: the driver polls the swarm after each request.
        self.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

/// Instructs a handler to send a ping.
#[derive(Clone, Copy, Debug)]
pub(super) struct PingRequest;

/// State of a connection's outbound ping. The driver closes unresponsive connections.
#[derive(Default)]
enum PingState {
    /// No ping is requested, and no stream is open.
    #[default]
    NoStream,
    /// A ping is requested and needs a stream.
    Requested,
    /// The stream is being opened.
    Opening,
    /// A ping was sent and has not been answered yet.
    Pinging(BoxFuture<'static, io::Result<(Stream, Duration)>>),
    /// No ping is requested; the stream is kept for reuse.
    Idle(Stream),
}

/// Sends and answers the pings of one connection.
#[derive(Default)]
pub(super) struct PingHandler {
    outbound: PingState,
    /// Answers pings on the stream that the peer opened most recently.
    inbound: Option<BoxFuture<'static, io::Result<Infallible>>>,
}

impl PingHandler {
    fn protocol() -> SubstreamProtocol<ReadyUpgrade<StreamProtocol>, ()> {
        SubstreamProtocol::new(ReadyUpgrade::new(PROTOCOL), ())
    }
}

impl ConnectionHandler for PingHandler {
    type FromBehaviour = PingRequest;
    type ToBehaviour = Duration;
    type InboundProtocol = ReadyUpgrade<StreamProtocol>;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<ReadyUpgrade<StreamProtocol>, ()> {
        Self::protocol()
    }

    fn on_behaviour_event(&mut self, PingRequest: PingRequest) {
        self.outbound = match std::mem::take(&mut self.outbound) {
            PingState::Idle(stream) => PingState::Pinging(ping(stream).boxed()),
            PingState::NoStream => PingState::Requested,
            busy => busy,
        };
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, (), Duration>> {
        if let Some(answering) = &mut self.inbound
            && answering.poll_unpin(context).is_ready()
        {
            self.inbound = None;
        }
        match &mut self.outbound {
            PingState::Requested => {
                self.outbound = PingState::Opening;
                Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol: Self::protocol() })
            }
            PingState::Pinging(pinging) => match pinging.poll_unpin(context) {
                Poll::Ready(Ok((stream, round_trip))) => {
                    self.outbound = PingState::Idle(stream);
                    Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(round_trip))
                }
                Poll::Ready(Err(_)) => {
                    self.outbound = PingState::NoStream;
                    Poll::Pending
                }
                Poll::Pending => Poll::Pending,
            },
            PingState::NoStream | PingState::Opening | PingState::Idle(_) => Poll::Pending,
        }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, ReadyUpgrade<StreamProtocol>, ReadyUpgrade<StreamProtocol>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound { protocol: mut stream, .. }) => {
                stream.ignore_for_keep_alive();
                self.inbound = Some(answer(stream).boxed());
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol: mut stream, .. }) => {
                stream.ignore_for_keep_alive();
                self.outbound = PingState::Pinging(ping(stream).boxed());
            }
            // The stream failed, or the peer does not support ping.
            ConnectionEvent::DialUpgradeError(_) => self.outbound = PingState::NoStream,
            _ => {}
        }
    }
}

/// Sends one ping and measures the round-trip time.
async fn ping(mut stream: Stream) -> io::Result<(Stream, Duration)> {
    let sent: [u8; PING_BYTES] = rand::random();
    let began = Instant::now();
    stream.write_all(&sent).await?;
    stream.flush().await?;
    let mut answer = [0; PING_BYTES];
    stream.read_exact(&mut answer).await?;
    if answer != sent {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok((stream, began.elapsed()))
}

/// Answers pings one at a time until the stream ends.
async fn answer(mut stream: Stream) -> io::Result<Infallible> {
    let mut bytes = [0; PING_BYTES];
    loop {
        stream.read_exact(&mut bytes).await?;
        stream.write_all(&bytes).await?;
        stream.flush().await?;
    }
}
