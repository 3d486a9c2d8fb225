//! Reads and writes single frames of a request/response session, so that a test can act as the peer in any order.

use std::io;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use p2p_node::net::Stream;
use p2p_protocol::wire::{
    frame::{FrameHeader, HEADER_BYTES},
    session::SessionFrame,
};

/// Reads the next frame from a real service and returns it with its request id.
///
/// # Errors
/// If the stream fails or ends.
///
/// # Panics
/// If the frame is malformed or exceeds its size limit.
pub async fn read_frame<T: SessionFrame>(stream: &mut Stream) -> io::Result<(u32, T)> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let header = FrameHeader::decode(&header, T::limit).expect("frame within its size limit");
    let mut payload = vec![0; header.length as usize];
    stream.read_exact(&mut payload).await?;
    Ok((header.request, T::decode(header.kind, payload.into()).expect("valid frame")))
}

/// Writes and flushes a frame.
///
/// # Errors
/// If the stream fails.
pub async fn write_frame<T: SessionFrame>(stream: &mut Stream, request: u32, frame: &T) -> io::Result<()> {
    stream.write_all(&frame.encode(request)).await?;
    stream.flush().await
}
