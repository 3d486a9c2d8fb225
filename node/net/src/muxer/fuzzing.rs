//! The fuzzing entry point of the multiplexer.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use futures::{AsyncRead, AsyncWrite, io::Cursor};
use libp2p::core::muxing::StreamMuxerExt as _;

use super::Muxer;

/// Streams that this side opens, so that the input has some to acknowledge or reset.
const OUTBOUND_STREAMS: usize = 2;

/// A socket that delivers the input in pieces and discards what is written. Every other call is not ready.
struct ScriptedSocket {
    input: Cursor<Vec<u8>>,
    piece_bytes: usize,
    is_ready: bool,
}

impl ScriptedSocket {
    fn poll_ready(&mut self) -> Poll<()> {
        self.is_ready = !self.is_ready;
        if self.is_ready { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl AsyncRead for ScriptedSocket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_ready());
        let length = into.len().min(self.piece_bytes);
        Pin::new(&mut self.input).poll_read(context, &mut into[..length])
    }
}

impl AsyncWrite for ScriptedSocket {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_ready().map(|()| Ok(bytes.len().min(self.piece_bytes)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Feeds `input` to a connection whose streams echo what they read. The first byte is the size of the socket's pieces.
///
/// # Panics
/// If the streams yield more bytes than were received, or if one still waits after the connection has ended.
pub fn fuzz_yamux(input: &[u8]) {
    let Some((&piece_bytes, frames)) = input.split_first() else { return };
    let piece_bytes = usize::from(piece_bytes) + 1;
    let mut muxer =
        Muxer::new(ScriptedSocket { input: Cursor::new(frames.to_vec()), piece_bytes, is_ready: false }, true);
    let context = &mut Context::from_waker(Waker::noop());
    let mut streams = Vec::new();
    for _ in 0..OUTBOUND_STREAMS {
        if let Poll::Ready(Ok(stream)) = muxer.poll_outbound_unpin(context) {
            streams.push(stream);
        }
    }

    let mut buffer = [0; 256];
    let mut delivered = 0;
    // The end of the input ends the connection.
    loop {
        match muxer.poll_inbound_unpin(context) {
            Poll::Ready(Ok(stream)) => streams.push(stream),
            Poll::Ready(Err(_)) => break,
            Poll::Pending => {}
        }
        streams.retain_mut(|stream| match Pin::new(&mut *stream).poll_read(context, &mut buffer) {
            Poll::Ready(Ok(0) | Err(_)) => false,
            Poll::Ready(Ok(read)) => {
                delivered += read;
                !matches!(Pin::new(stream).poll_write(context, &buffer[..read]), Poll::Ready(Err(_)))
            }
            Poll::Pending => true,
        });
    }
    assert!(delivered <= frames.len());
    for mut stream in streams {
        assert!(Pin::new(&mut stream).poll_read(context, &mut buffer).is_ready());
        assert!(Pin::new(&mut stream).poll_write(context, &buffer).is_ready());
    }
}
