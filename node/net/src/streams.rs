//! Opens streams with retries, and accepts them without silent loss.
//!
//! libp2p-stream drops an inbound stream if its acceptor lags, because its queue holds only one stream, and the opener
//! notices only on reading. The acceptor therefore sends one byte, [`STREAM_ACCEPTED`], once it has a slot for the
//! stream. The opener waits for that byte and otherwise retries. No other module sees the byte.
//!
//! libp2p-stream also leaks about 200 bytes for every connection ever made.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _};
use libp2p::{PeerId, swarm::NetworkBehaviour as _};
use libp2p_stream::{Control, OpenStreamError};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    InboundStream, NetError, NetReply, PeerTable, Stream,
    behaviour::{closed_event, established_event, stream_protocol},
    peers::PreferredConnection,
};

/// The first byte that an acceptor sends.
pub const STREAM_ACCEPTED: u8 = 1;
/// Maximum streams being opened. Only a safeguard, since services keep one session per peer (a guess).
const MAX_OPENING: usize = 1024;
/// Maximum attempts to open a stream while the acceptor keeps dropping it. With backoff they take about three seconds.
const MAX_ATTEMPTS: u32 = 10;
/// Initial retry delay. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(10);
/// The longest wait between two attempts.
const MAX_BACKOFF: Duration = Duration::from_millis(640);
/// Timeout for protocol negotiation, and again for the acceptor's first byte. It allows for a busy link.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams that are being opened, and the protocols that are accepted.
pub(super) struct StreamManager {
    control: Control,
    table: watch::Receiver<Arc<PeerTable>>,
    opening: JoinSet<()>,
    accepting: JoinSet<()>,
}

impl StreamManager {
    /// Creates a manager with no streams.
    pub fn new(control: Control, table: watch::Receiver<Arc<PeerTable>>) -> Self {
        Self { control, table, opening: JoinSet::new(), accepting: JoinSet::new() }
    }

    /// Opens a stream once `connected` reports success.
    pub fn open(
        &mut self,
        peer: PeerId,
        protocol: String,
        connected: oneshot::Receiver<Result<PeerId, NetError>>,
        mut reply: NetReply<Stream>,
    ) {
        while self.opening.try_join_next().is_some() {}
        if self.opening.len() >= MAX_OPENING {
            let _ = reply.send(Err(NetError::unreachable(peer, "too many streams are being opened")));
            return;
        }
        let (control, table) = (self.control.clone(), self.table.clone());
        self.opening.spawn(async move {
            let opened = async {
                connected.await.map_err(|_| NetError::Stopped)??;
                open(control, peer, protocol, &table).await
            };
            tokio::select! {
                answer = opened => drop(reply.send(answer)),
                // The caller has stopped waiting.
                () = reply.closed() => {}
            }
        });
    }

    /// Delivers the inbound streams of `protocol` to `streams`. Openers retry while that queue is full.
    pub fn accept(&mut self, protocol: String, streams: mpsc::Sender<InboundStream>) -> Result<(), NetError> {
        while self.accepting.try_join_next().is_some() {}
        let name = stream_protocol(protocol.clone())?;
        let taken = |_| NetError::unreachable(protocol, "the protocol already has an acceptor");
        let mut inbound = self.control.accept(name).map_err(taken)?;
        self.accepting.spawn(async move {
            // The capacity of `streams` bounds this set: each task holds a permit.
            let mut acknowledging = JoinSet::new();
            loop {
                tokio::select! {
                    next = inbound.next() => match next {
                        Some((peer, stream)) => {
                            // Without a permit the stream is dropped, and the opener retries.
                            if let Ok(permit) = streams.clone().try_reserve_owned() {
                                acknowledging.spawn(acknowledge(peer, stream, permit));
                            }
                        }
                        None => break,
                    },
                    Some(_) = acknowledging.join_next() => {}
                    // Dropping the receiver unregisters the protocol.
                    () = streams.closed() => break,
                }
            }
        });
        Ok(())
    }
}

/// Makes new streams to a peer use its preferred connection. libp2p-stream picks at random among the connections that
/// it has been told of, so it is told that the others have closed. They still accept streams.
pub(super) fn steer(streams: &mut libp2p_stream::Behaviour, preferred: &PreferredConnection) {
    streams.on_swarm_event(established_event(preferred.peer, preferred.id));
    for other in &preferred.others {
        streams.on_swarm_event(closed_event(preferred.peer, *other));
    }
}

async fn acknowledge(peer: PeerId, mut stream: libp2p::Stream, permit: mpsc::OwnedPermit<InboundStream>) {
    let write = async {
        stream.write_all(&[STREAM_ACCEPTED]).await?;
        stream.flush().await
    };
    if let Ok(Ok(())) = timeout(STEP_TIMEOUT, write).await {
        permit.send((peer, Box::new(stream)));
    }
}

async fn open(
    mut control: Control,
    peer: PeerId,
    protocol: String,
    table: &watch::Receiver<Arc<PeerTable>>,
) -> Result<Stream, NetError> {
    let name = stream_protocol(protocol.clone())?;
    let mut reason = String::new();
    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 0 {
            let backoff = MAX_BACKOFF.min(MIN_BACKOFF * 2_u32.saturating_pow(attempt - 1));
            // Jitter keeps openers from colliding again.
            sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        }
        let started = Instant::now();
        let mut stream = match timeout(STEP_TIMEOUT, control.open_stream(peer, name.clone())).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(OpenStreamError::UnsupportedProtocol(_))) => return Err(NetError::Unsupported { peer, protocol }),
            Ok(Err(error)) => {
                reason = error.to_string();
                continue;
            }
            Err(_) => return Err(NetError::Timeout { subject: format!("{peer}, asked for a stream,") }),
        };
        let mut first = [0];
        match timeout(STEP_TIMEOUT, stream.read_exact(&mut first)).await {
            Ok(Ok(())) if first[0] == STREAM_ACCEPTED => {
                // Opening a stream takes one round trip, because the first byte arrives with the negotiation reply.
                // Measuring it here saves a ping stream in each direction.
                if let Some(row) = table.borrow().peers.get(&peer)
                    && row.liveness.latency().is_none_or(|known| known > started.elapsed())
                {
                    row.liveness.set_latency(Some(started.elapsed()));
                }
                return Ok(Box::new(stream));
            }
            Ok(Ok(())) => {
                reason = "it sent an invalid first byte on a stream".to_owned();
                break;
            }
            Ok(Err(_)) => reason = "it is too busy to accept another stream".to_owned(),
            Err(_) => return Err(NetError::Timeout { subject: format!("{peer}, asked for a stream,") }),
        }
    }
    Err(NetError::Unreachable { subject: peer.to_string(), reason })
}
