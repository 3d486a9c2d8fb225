//! Yamux stream multiplexer (hashicorp/yamux, spec.md), which every libp2p implementation supports.
//!
//! It is optimised for chunks. A stream writes directly to the socket, without a copy or a task switch. Only the
//! connection task reads: frame bodies are read into pooled buffers ([`buffers`](p2p_node_util::buffers)) and handed to
//! streams without copying.
//!
//! libp2p's own implementation clears and copies each frame. With it, `cargo benchmark transfer -s 256` on two cores
//! took 1.63 times as long for a `get` over loopback, and 1.13 times as long for an `add` (medians of 5 runs). On the
//! 100 Mbit/s and 1 Gbit/s links of the `wan` scenario, the two are within 4 % of each other. Upstream's security fixes
//! do not reach this code, so it has its own fuzz target.
//!
//! - [`frame`]: the 12-byte frame header.
//! - [`shared`]: the socket and write queue that all streams share.
//! - [`stream`]: streams and flow control.
//! - this file: the connection task and the libp2p interface.
//!
//! When the connection ends for any reason, its streams end and their waiting tasks are woken.

mod frame;
#[cfg(feature = "simulated")]
pub(crate) mod fuzzing;
mod shared;
mod stream;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    future::{Ready, ready},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::{
    UpgradeInfo,
    muxing::{StreamMuxer, StreamMuxerEvent},
    upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade},
};
use p2p_node_util::buffers::Buffer;
use tokio::time::{Sleep, sleep};

use self::{
    frame::{ACK, FIN, HEADER_BYTES, RST, SYN, YamuxFrameKind, YamuxHeader},
    shared::SharedConnection,
    stream::{StreamEntry, YamuxStream},
};
use super::liveness::{Liveness, TrackedStream};

/// Maximum inbound streams waiting to be accepted. Further streams are reset.
const MAX_BACKLOG: usize = 256;
/// Maximum unacknowledged outbound streams: the backlog that the peer is sure to accept.
const MAX_UNACKNOWLEDGED: usize = 256;
/// Maximum inbound streams per connection.
const MAX_INBOUND_STREAMS: usize = 512;
/// Maximum size of a received frame body: sixteen times what this side sends.
const MAX_RECEIVED_BODY_BYTES: u32 = 1 << 20;
/// Frames read before yielding to other tasks.
const FRAMES_PER_POLL: usize = 32;
/// Time allowed for writing the last frames. The full send buffer of a dead connection never drains, and the swarm
/// reports a connection as closed only once this step has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The Yamux connection upgrade. Liveness is tracked below the multiplexer, so that window updates and pings count too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Yamux;

impl UpgradeInfo for Yamux {
    type Info = &'static str;
    type InfoIter = std::iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once("/yamux/1.0.0")
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> InboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<TrackedStream<C>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Output>>;

    fn upgrade_inbound(self, socket: C, _: Self::Info) -> Self::Future {
        ready(Ok(Muxer::new(Liveness::default().track(socket), false)))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> OutboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<TrackedStream<C>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Output>>;

    fn upgrade_outbound(self, socket: C, _: Self::Info) -> Self::Future {
        ready(Ok(Muxer::new(Liveness::default().track(socket), true)))
    }
}

/// A Yamux connection.
pub(super) struct Muxer<C> {
    shared: Arc<SharedConnection<C>>,
    /// Id of the next outbound stream. The dialler uses odd ids.
    next_id: u32,
    incoming: PartialFrame,
    backlog: VecDeque<YamuxStream<C>>,
    /// Tasks waiting for an inbound stream, and for capacity to open a stream.
    inbound_waker: Option<Waker>,
    outbound_waker: Option<Waker>,
    /// Set once the `GoAway` frame is queued.
    close_deadline: Option<Pin<Box<Sleep>>>,
}

/// The frame that is being read.
#[derive(Default)]
struct PartialFrame {
    head: [u8; HEADER_BYTES],
    filled: usize,
    body: Option<(YamuxHeader, Buffer)>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> Muxer<TrackedStream<C>> {
    /// Returns the connection's timestamps.
    pub fn liveness(&self) -> Liveness {
        self.shared.inspect_socket(|socket| socket.liveness.clone()).unwrap_or_default()
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> Muxer<C> {
    fn new(socket: C, dialler: bool) -> Self {
        Self {
            shared: SharedConnection::new(socket),
            next_id: if dialler { 1 } else { 2 },
            incoming: PartialFrame::default(),
            backlog: VecDeque::new(),
            inbound_waker: None,
            outbound_waker: None,
            close_deadline: None,
        }
    }

    /// Returns whether `id` belongs to the streams that the peer opens.
    fn is_inbound(&self, id: u32) -> bool {
        id != 0 && id % 2 != self.next_id % 2
    }

    /// Returns whether another outbound stream may be opened.
    fn can_open(&self) -> bool {
        self.shared.count(|entry| !self.is_inbound(entry.id) && !entry.is_acknowledged()) < MAX_UNACKNOWLEDGED
    }

    /// Writes queued frames and reads available frames.
    fn drive(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.shared.register_driver(context.waker());
        if self.shared.has_ended() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if self.outbound_waker.is_some() && self.can_open() {
            self.outbound_waker.take().into_iter().for_each(Waker::wake);
        }
        let result = self.read();
        if let Err(why) = &result {
            tracing::trace!(%why, "connection ended, closing its streams");
            self.shared.end();
        }
        result
    }

    fn read(&mut self) -> io::Result<()> {
        for _ in 0..FRAMES_PER_POLL {
            // Reading pauses while the peer does not read the replies that it triggers.
            if !self.shared.flush_queued()? {
                return Ok(());
            }
            match self.read_frame()? {
                Some((header, body)) => self.on_frame(header, body)?,
                None => return self.shared.flush_queued().map(drop),
            }
        }
        self.shared.wake_driver();
        Ok(())
    }

    /// Reads the next frame, or returns `None` if it is incomplete.
    fn read_frame(&mut self) -> io::Result<Option<(YamuxHeader, Option<Buffer>)>> {
        loop {
            let PartialFrame { head, filled, body } = &mut self.incoming;
            let into = match body {
                Some((_, body)) => &mut body[*filled..],
                None => &mut head[*filled..],
            };
            if !into.is_empty() {
                match self.shared.read(into) {
                    Poll::Pending => return Ok(None),
                    Poll::Ready(read) => match read? {
                        0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        read => *filled += read,
                    },
                }
                continue;
            }
            *filled = 0;
            if let Some((header, body)) = body.take() {
                return Ok(Some((header, Some(body))));
            }
            let header = YamuxHeader::decode(head)?;
            if header.kind != YamuxFrameKind::Data || header.length == 0 {
                return Ok(Some((header, None)));
            }
            if header.length > MAX_RECEIVED_BODY_BYTES {
                return Err(protocol_error("a frame is too long"));
            }
            *body = Some((header, Buffer::new(header.length as usize)));
        }
    }

    fn on_frame(&mut self, header: YamuxHeader, body: Option<Buffer>) -> io::Result<()> {
        match header.kind {
            YamuxFrameKind::Ping if header.has(SYN) => self.shared.queue_control(YamuxHeader { flags: ACK, ..header }),
            YamuxFrameKind::Ping => self.shared.on_pong(header.length),
            YamuxFrameKind::GoAway => return Err(io::ErrorKind::ConnectionAborted.into()),
            YamuxFrameKind::Data | YamuxFrameKind::WindowUpdate => self.on_stream_frame(header, body)?,
        }
        Ok(())
    }

    fn on_stream_frame(&mut self, header: YamuxHeader, body: Option<Buffer>) -> io::Result<()> {
        let entry = if header.has(SYN) {
            if !self.is_inbound(header.stream) || self.shared.stream(header.stream).is_some() {
                return Err(protocol_error("invalid or duplicate stream id"));
            }
            let Some(entry) = self.accept_stream(header.stream) else { return Ok(()) };
            entry
        } else {
            // Frames may still arrive for a stream that was dropped locally.
            let Some(entry) = self.shared.stream(header.stream) else { return Ok(()) };
            entry
        };
        if header.kind == YamuxFrameKind::WindowUpdate {
            entry.grant(header.length);
        }
        if let Some(body) = body {
            entry.receive(body)?;
        }
        if header.has(ACK) {
            entry.acknowledge();
            // The next poll wakes the task that waits to open a stream.
            if self.outbound_waker.is_some() {
                self.shared.wake_driver();
            }
        }
        if header.has(FIN) {
            entry.on_fin();
        }
        if header.has(RST) {
            entry.reset();
        }
        Ok(())
    }

    /// Registers an inbound stream, or resets it if a limit is reached.
    fn accept_stream(&mut self, id: u32) -> Option<Arc<StreamEntry>> {
        let open = self.shared.count(|entry| self.is_inbound(entry.id));
        if open >= MAX_INBOUND_STREAMS || self.backlog.len() >= MAX_BACKLOG {
            self.shared.queue_control(YamuxHeader { kind: YamuxFrameKind::Data, flags: RST, stream: id, length: 0 });
            return None;
        }
        let entry = self.shared.open(id, ACK);
        self.backlog.push_back(YamuxStream::new(self.shared.clone(), entry.clone()));
        if let Some(waker) = self.inbound_waker.take() {
            waker.wake();
        }
        Some(entry)
    }
}

fn protocol_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl<C: AsyncRead + AsyncWrite + Unpin> StreamMuxer for Muxer<C> {
    type Substream = YamuxStream<C>;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<YamuxStream<C>>> {
        if self.backlog.is_empty() {
            self.drive(context)?;
        }
        match self.backlog.pop_front() {
            Some(stream) => Poll::Ready(Ok(stream)),
            None => {
                self.inbound_waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn poll_outbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<YamuxStream<C>>> {
        if self.shared.has_ended() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if !self.can_open() {
            self.outbound_waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        let id = self.next_id;
        self.next_id = id.checked_add(2).ok_or_else(|| protocol_error("stream ids are exhausted"))?;
        let entry = self.shared.open(id, SYN);
        Poll::Ready(Ok(YamuxStream::new(self.shared.clone(), entry)))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shared.register_driver(context.waker());
        if self.close_deadline.is_none() {
            self.shared.queue_control(YamuxHeader { kind: YamuxFrameKind::GoAway, flags: 0, stream: 0, length: 0 });
            self.shared.end();
        }
        let deadline = self.close_deadline.get_or_insert_with(|| Box::pin(sleep(CLOSE_TIMEOUT)));
        if deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        self.shared.close()
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        match self.drive(context) {
            Ok(()) => Poll::Pending,
            Err(why) => Poll::Ready(Err(why)),
        }
    }
}

impl<C> Drop for Muxer<C> {
    fn drop(&mut self) {
        self.shared.end();
        self.shared.drop_socket();
    }
}
