//! Wraps each stream of a multiplexed connection, to pace or track it.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent, StreamMuxerExt as _};

/// A connection that passes each new stream through `wrap`.
pub(super) struct MappedMuxer<M, F> {
    pub inner: M,
    pub wrap: F,
}

impl<M, F, S> StreamMuxer for MappedMuxer<M, F>
where
    M: StreamMuxer + Unpin,
    F: Fn(M::Substream) -> S + Unpin,
    S: AsyncRead + AsyncWrite,
{
    type Substream = S;
    type Error = M::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<S, M::Error>> {
        self.inner.poll_inbound_unpin(context).map_ok(&self.wrap)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<S, M::Error>> {
        self.inner.poll_outbound_unpin(context).map_ok(&self.wrap)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), M::Error>> {
        self.inner.poll_close_unpin(context)
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, M::Error>> {
        self.inner.poll_unpin(context)
    }
}
