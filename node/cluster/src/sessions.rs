//! Request/response sessions ([`p2p_protocol::wire::session`]), one frame at a time. Each protocol defines its own
//! frames, and [`serve`] admits inbound sessions.

pub(super) mod serve;

use std::{io, marker::PhantomData, time::Duration};

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use p2p_node_net::{NetError, Stream};
use p2p_node_store::StoreError;
use p2p_protocol::{
    reconcile::ReconcileError,
    wire::{
        frame::{FrameHeader, HEADER_BYTES},
        session::{SessionFrame, SessionFrameError},
    },
};
use tokio::time::timeout;

/// An error that ends a session.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    /// The stream could not be opened.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The stream broke.
    #[error("the stream broke: {0}")]
    Stream(#[from] io::Error),
    /// The local store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The peer was too slow.
    #[error("the machine did not answer in time")]
    Timeout,
    /// The session exceeded a limit.
    #[error("the session used more {0} than allowed")]
    LimitExceeded(&'static str),
    /// The peer does not know the request, or has responded with an unknown frame.
    #[error("the machine does not support the request")]
    Unsupported,
    /// This node cannot continue: it is starting or stopping, or has lost the data in question.
    #[error("{0}")]
    NotReady(&'static str),
    /// The peer violated the protocol.
    #[error("{0}")]
    Hostile(String),
}

impl From<SessionFrameError> for SessionError {
    fn from(error: SessionFrameError) -> Self {
        match error {
            SessionFrameError::Unsupported(_) => Self::Unsupported,
            other => Self::Hostile(other.to_string()),
        }
    }
}

impl From<ReconcileError> for SessionError {
    fn from(error: ReconcileError) -> Self {
        match error {
            ReconcileError::LimitExceeded(what) => Self::LimitExceeded(what),
            other => Self::Hostile(other.to_string()),
        }
    }
}

pub(super) fn unexpected_frame() -> SessionError {
    SessionError::Hostile("it sent an unexpected frame".to_owned())
}

/// The opener's side of a session. Not cancel-safe: cancelling in the middle of a frame ends the session.
pub(super) struct SessionRequester<T> {
    stream: Stream,
    frame_timeout: Duration,
    /// The id of the last request.
    request: u32,
    /// Frame bytes sent and received since the last `take_bytes`.
    bytes: u64,
    frame_type: PhantomData<fn() -> T>,
}

impl<T: SessionFrame> SessionRequester<T> {
    /// Starts a session. `frame_timeout` applies to each frame in either direction.
    pub(super) fn new(stream: Stream, frame_timeout: Duration) -> Self {
        Self { stream, frame_timeout, request: 0, bytes: 0, frame_type: PhantomData }
    }

    /// Sends a request. The caller must then [receive](Self::receive) the response.
    ///
    /// # Errors
    /// Fails if the stream breaks or the write times out.
    pub(super) async fn send(&mut self, frame: &T) -> Result<(), SessionError> {
        self.request = self.request.wrapping_add(1);
        self.bytes += write(&mut self.stream, self.frame_timeout, self.request, frame).await?;
        Ok(())
    }

    /// Receives the response to the last request.
    ///
    /// # Errors
    /// [`SessionError::Unsupported`] if the peer does not support the request. Also fails on a protocol violation,
    /// timeout or disconnect.
    pub(super) async fn receive(&mut self) -> Result<T, SessionError> {
        let received = read::<T>(&mut self.stream, self.frame_timeout).await?.ok_or_else(unexpected_eof)?;
        if received.request != self.request {
            return Err(unexpected_frame());
        }
        self.bytes += received.bytes;
        match received.frame? {
            frame if frame == T::UNSUPPORTED => Err(SessionError::Unsupported),
            frame => Ok(frame),
        }
    }

    /// Sends a request and receives its response.
    ///
    /// # Errors
    /// As [`receive`](Self::receive).
    pub(super) async fn request(&mut self, frame: &T) -> Result<T, SessionError> {
        self.send(frame).await?;
        self.receive().await
    }

    /// Returns the frame bytes transferred since the last call.
    pub(super) fn take_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.bytes)
    }

    /// Closes the stream. Errors are ignored, because every request has been answered.
    pub(super) async fn close(mut self) {
        let _ = timeout(self.frame_timeout, self.stream.close()).await;
    }
}

/// The acceptor's side of a session. Not cancel-safe.
pub(super) struct SessionResponder<T> {
    stream: Stream,
    frame_timeout: Duration,
    /// Number of requests still allowed.
    remaining: usize,
    /// Id of the request to answer.
    request: u32,
    frame_type: PhantomData<fn() -> T>,
}

impl<T: SessionFrame> SessionResponder<T> {
    /// Starts a session. `frame_timeout` applies to each frame in either direction, and `max_frames` limits the number
    /// of requests.
    pub(super) fn new(stream: Stream, frame_timeout: Duration, max_frames: usize) -> Self {
        Self { stream, frame_timeout, remaining: max_frames, request: 0, frame_type: PhantomData }
    }

    /// Receives the next request, or `None` once the opener has closed. The inner error is a decoding error: an
    /// [unknown frame](SessionError::Unsupported) must be answered, and any other error ends the session.
    ///
    /// # Errors
    /// [`SessionError::LimitExceeded`] after `max_frames` requests. Also fails on a timeout or disconnect.
    pub(super) async fn next(&mut self) -> Result<Option<Result<T, SessionFrameError>>, SessionError> {
        self.remaining = self.remaining.checked_sub(1).ok_or(SessionError::LimitExceeded("frames"))?;
        let received = read(&mut self.stream, self.frame_timeout).await?;
        Ok(received.map(|SessionFrameRead { request, frame, .. }| {
            self.request = request;
            frame
        }))
    }

    /// Responds to the last request.
    ///
    /// # Errors
    /// Fails if the opener disconnects or the write times out.
    pub(super) async fn respond(&mut self, frame: &T) -> Result<(), SessionError> {
        write(&mut self.stream, self.frame_timeout, self.request, frame).await?;
        Ok(())
    }
}

/// A frame that was read.
struct SessionFrameRead<T> {
    request: u32,
    frame: Result<T, SessionFrameError>,
    /// Length in bytes, including the header.
    bytes: u64,
}

fn unexpected_eof() -> SessionError {
    io::Error::from(io::ErrorKind::UnexpectedEof).into()
}

/// Sends a frame and returns its length.
async fn write<T: SessionFrame>(
    stream: &mut Stream,
    frame_timeout: Duration,
    request: u32,
    frame: &T,
) -> Result<u64, SessionError> {
    let bytes = frame.encode(request);
    let sending = async {
        stream.write_all(&bytes).await?;
        stream.flush().await
    };
    timeout(frame_timeout, sending).await.map_err(|_| SessionError::Timeout)??;
    Ok(bytes.len() as u64)
}

/// Reads a frame, or returns `None` if the stream ends between frames. An undecodable payload leaves the stream usable.
async fn read<T: SessionFrame>(
    stream: &mut Stream,
    frame_timeout: Duration,
) -> Result<Option<SessionFrameRead<T>>, SessionError> {
    let reading = async {
        let mut header = [0; HEADER_BYTES];
        if stream.read(&mut header[..1]).await? == 0 {
            return Ok::<_, SessionError>(None);
        }
        stream.read_exact(&mut header[1..]).await?;
        let header = FrameHeader::decode(&header, T::limit).map_err(SessionFrameError::from)?;
        // Every frame kind of these protocols, known or not, is limited to 64 KiB.
        let mut payload = vec![0; header.length as usize];
        stream.read_exact(&mut payload).await?;
        let bytes = HEADER_BYTES as u64 + u64::from(header.length);
        Ok(Some(SessionFrameRead { request: header.request, frame: T::decode(header.kind, payload.into()), bytes }))
    };
    timeout(frame_timeout, reading).await.map_err(|_| SessionError::Timeout)?
}
