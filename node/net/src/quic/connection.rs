//! Adapts a QUIC connection to libp2p's `StreamMuxer`.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::{
    AsyncRead, AsyncWrite, StreamExt as _,
    stream::{self, BoxStream},
};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use quinn::{ConnectionError, RecvStream, SendStream};

type QuicStreamSource = BoxStream<'static, Result<(SendStream, RecvStream), ConnectionError>>;

/// A QUIC connection.
pub(crate) struct QuicConnection {
    connection: quinn::Connection,
    /// Inbound streams, and outbound streams opened on demand.
    inbound: QuicStreamSource,
    outbound: QuicStreamSource,
}

impl QuicConnection {
    pub(super) fn new(connection: quinn::Connection) -> Self {
        let inbound = stream::unfold(connection.clone(), async |from| Some((from.accept_bi().await, from))).boxed();
        let outbound = stream::unfold(connection.clone(), async |from| Some((from.open_bi().await, from))).boxed();
        Self { connection, inbound, outbound }
    }
}

fn poll_next_stream(streams: &mut QuicStreamSource, context: &mut Context<'_>) -> Poll<io::Result<QuicStream>> {
    // The source never ends: after a close it keeps yielding errors.
    let next = ready!(streams.poll_next_unpin(context)).unwrap_or(Err(ConnectionError::LocallyClosed));
    let (send, receive) = next?;
    Poll::Ready(Ok(QuicStream { send, receive, closed: false }))
}

impl StreamMuxer for QuicConnection {
    type Substream = QuicStream;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<QuicStream>> {
        poll_next_stream(&mut self.inbound, context)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<QuicStream>> {
        poll_next_stream(&mut self.outbound, context)
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // quinn's connection task notifies the peer.
        self.connection.close(0_u32.into(), &[]);
        Poll::Ready(Ok(()))
    }

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        // Migration is disabled, so there are no address changes.
        Poll::Pending
    }
}

/// A bidirectional QUIC stream.
pub(crate) struct QuicStream {
    send: SendStream,
    receive: RecvStream,
    closed: bool,
}

impl AsyncRead for QuicStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), context, buffer)
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // quinn fails on a second close, but callers expect it to succeed.
        if std::mem::replace(&mut self.closed, true) {
            return Poll::Ready(Ok(()));
        }
        AsyncWrite::poll_close(Pin::new(&mut self.send), context)
    }
}
