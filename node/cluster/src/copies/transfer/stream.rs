//! Reads and writes frames on a byte stream, minimising copies and I/O calls.
//!
//! One large read covers many small frames. A large payload is read directly into the buffer that becomes the chunk.
//! Small frames are coalesced until the caller has nothing more to send and flushes.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use p2p_node_util::buffers::Buffer;
use p2p_protocol::wire::{
    frame::{FrameHeader, HEADER_BYTES},
    transfer::{PeerHandshake, TransferMessage, WireError, carries_chunk, limit},
};
use tokio::time::{Instant, timeout};

/// Time without progress within a frame or write after which the peer counts as dead or hostile.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Initial size of the read buffer. It is small because most sessions in a large network are idle.
const MIN_BUFFER_BYTES: usize = 4 * 1024;
/// Size to which the read buffer grows while reads fill it: the most that TLS and the muxer deliver at once.
const MAX_BUFFER_BYTES: usize = 64 * 1024;
/// Small frames and the head of a large frame are coalesced up to this size: one muxer frame.
const COALESCE_BYTES: usize = 64 * 1024;
/// Payloads up to this size are copied from the read buffer. Larger payloads are read into their own buffer.
const COPY_BYTES: usize = 4 * 1024;

/// Fatal error of a transfer stream.
#[derive(Debug, derive_more::From)]
pub(super) enum FrameStreamError {
    /// The stream failed or ended within a frame.
    #[from]
    Io(io::Error),
    /// The peer violated the protocol, for example with bytes that are not a valid message.
    Violation(String),
    /// No bytes moved for [`STALL_TIMEOUT`].
    Stalled,
}

impl From<WireError> for FrameStreamError {
    fn from(error: WireError) -> Self {
        Self::Violation(error.to_string())
    }
}

/// Bytes of all frames across a node's sessions since startup.
#[derive(Debug, Default)]
pub(super) struct TransferTraffic {
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
}

/// Tracks when a session last sent or received bytes, and adds them to the traffic counters.
#[derive(Debug)]
pub(super) struct StreamActivity {
    start: Instant,
    last_milliseconds: AtomicU64,
    received_milliseconds: AtomicU64,
    traffic: Arc<TransferTraffic>,
}

impl StreamActivity {
    pub(super) fn new(traffic: Arc<TransferTraffic>) -> Arc<Self> {
        Arc::new(Self {
            start: Instant::now(),
            last_milliseconds: AtomicU64::new(0),
            received_milliseconds: AtomicU64::new(0),
            traffic,
        })
    }

    fn sent(&self, bytes: usize) {
        self.traffic.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.touch();
    }

    fn received(&self, bytes: usize) {
        self.traffic.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.touch();
        self.received_milliseconds.store(self.last_milliseconds.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(super) fn last_received(&self) -> Instant {
        self.start + Duration::from_millis(self.received_milliseconds.load(Ordering::Relaxed))
    }

    pub(super) fn touch(&self) {
        let milliseconds = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_milliseconds.store(milliseconds, Ordering::Relaxed);
    }

    pub(super) fn last(&self) -> Instant {
        self.start + Duration::from_millis(self.last_milliseconds.load(Ordering::Relaxed))
    }
}

/// Buffered frame reader. Each stream has exactly one.
pub(super) struct FrameReader<R> {
    io: R,
    /// Read buffer. The bytes in `start..end` have been received but not yet consumed.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    activity: Arc<StreamActivity>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(io: R, activity: Arc<StreamActivity>) -> Self {
        Self { io, buffer: vec![0; MIN_BUFFER_BYTES], start: 0, end: 0, activity }
    }

    /// Waits without a timeout for the first byte of a frame. Returns `false` at the end of the stream. Cancel-safe.
    pub(super) async fn ready(&mut self) -> Result<bool, FrameStreamError> {
        Ok(self.start < self.end || self.fill().await? > 0)
    }

    /// Returns whether any bytes are buffered.
    pub(super) fn is_ready(&self) -> bool {
        self.start < self.end
    }

    /// Shrinks the buffer to its initial size if it is empty.
    pub(super) fn shrink(&mut self) {
        if self.start == self.end && self.buffer.len() > MIN_BUFFER_BYTES {
            self.buffer = vec![0; MIN_BUFFER_BYTES];
            (self.start, self.end) = (0, 0);
        }
    }

    /// Reads the next header and checks its length against the limit. Not cancel-safe.
    pub(super) async fn header(&mut self) -> Result<FrameHeader, FrameStreamError> {
        while self.end - self.start < HEADER_BYTES {
            self.fill_or_fail().await?;
        }
        let mut head = [0; HEADER_BYTES];
        head.copy_from_slice(&self.buffer[self.start..self.start + HEADER_BYTES]);
        self.start += HEADER_BYTES;
        Ok(FrameHeader::decode(&head, limit).map_err(WireError::from)?)
    }

    /// Reads the body of a frame whose header was accepted. Not cancel-safe.
    pub(super) async fn body(&mut self, length: u32) -> Result<Bytes, FrameStreamError> {
        let length = length as usize;
        if length <= COPY_BYTES {
            while self.end - self.start < length {
                self.fill_or_fail().await?;
            }
            let body = Bytes::copy_from_slice(&self.buffer[self.start..self.start + length]);
            self.start += length;
            return Ok(body);
        }
        let mut body = Buffer::new(length);
        let mut have = self.take(&mut body);
        while have < length {
            let rest = &mut body[have..];
            if rest.len() >= self.buffer.len() {
                let read = with_stall_timeout(self.io.read(rest)).await?;
                if read == 0 {
                    return Err(unexpected_eof());
                }
                self.activity.received(read);
                have += read;
            } else {
                // The last piece is read through the buffer, so that the same read can fetch the next header.
                self.fill_or_fail().await?;
                have += self.take(&mut body[have..]);
            }
        }
        Ok(body.freeze())
    }

    /// Discards the body of a frame without allocating. Not cancel-safe.
    pub(super) async fn skip(&mut self, length: u32) -> Result<(), FrameStreamError> {
        let mut rest = length as usize;
        loop {
            let passed = rest.min(self.end - self.start);
            self.start += passed;
            rest -= passed;
            if rest == 0 {
                return Ok(());
            }
            self.fill_or_fail().await?;
        }
    }

    fn take(&mut self, out: &mut [u8]) -> usize {
        let count = out.len().min(self.end - self.start);
        out[..count].copy_from_slice(&self.buffer[self.start..self.start + count]);
        self.start += count;
        count
    }

    async fn fill_or_fail(&mut self) -> Result<(), FrameStreamError> {
        let read = with_stall_timeout(self.fill()).await?;
        if read == 0 { Err(unexpected_eof()) } else { Ok(()) }
    }

    /// Reads once into the buffer. Cancel-safe.
    async fn fill(&mut self) -> io::Result<usize> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        } else if self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let read = self.io.read(&mut self.buffer[self.end..]).await?;
        self.end += read;
        self.activity.received(read);
        if self.end == self.buffer.len() && self.buffer.len() < MAX_BUFFER_BYTES {
            self.buffer.resize((self.buffer.len() * 2).min(MAX_BUFFER_BYTES), 0);
        }
        Ok(read)
    }
}

fn unexpected_eof() -> FrameStreamError {
    FrameStreamError::Io(io::ErrorKind::UnexpectedEof.into())
}

async fn with_stall_timeout<T>(future: impl Future<Output = io::Result<T>>) -> Result<T, FrameStreamError> {
    Ok(timeout(STALL_TIMEOUT, future).await.map_err(|_| FrameStreamError::Stalled)??)
}

/// Buffered frame writer. Each stream has exactly one. No method is cancel-safe.
pub(super) struct FrameWriter<W> {
    io: W,
    buffer: Vec<u8>,
    activity: Arc<StreamActivity>,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub(super) fn new(io: W, activity: Arc<StreamActivity>) -> Self {
        Self { io, buffer: Vec::new(), activity }
    }

    /// Buffers a small frame, or writes a large frame at once.
    pub(super) async fn push(&mut self, request: u32, message: &TransferMessage) -> Result<(), FrameStreamError> {
        let payload = message.encode(request, &mut self.buffer);
        let space = COALESCE_BYTES.saturating_sub(self.buffer.len());
        let (head, rest) = payload.split_at(space.min(payload.len()));
        self.buffer.extend_from_slice(head);
        if self.buffer.len() >= COALESCE_BYTES {
            write_all(&mut self.io, &self.buffer, &self.activity).await?;
            self.buffer.clear();
        }
        write_all(&mut self.io, rest, &self.activity).await
    }

    /// Writes buffered frames and flushes the stream. Frees the buffer, so that an idle writer holds no memory.
    pub(super) async fn flush(&mut self) -> Result<(), FrameStreamError> {
        let buffer = std::mem::take(&mut self.buffer);
        write_all(&mut self.io, &buffer, &self.activity).await?;
        with_stall_timeout(self.io.flush()).await
    }

    /// Ends this direction of the stream.
    pub(super) async fn close(&mut self) -> Result<(), FrameStreamError> {
        self.flush().await?;
        with_stall_timeout(self.io.close()).await
    }
}

async fn write_all<W: AsyncWrite + Unpin>(
    io: &mut W,
    mut bytes: &[u8],
    activity: &StreamActivity,
) -> Result<(), FrameStreamError> {
    while !bytes.is_empty() {
        let written = with_stall_timeout(io.write(bytes)).await?;
        if written == 0 {
            return Err(FrameStreamError::Io(io::ErrorKind::WriteZero.into()));
        }
        activity.sent(written);
        bytes = &bytes[written..];
    }
    Ok(())
}

/// Sends the handshake `own` and then reads the peer's handshake; both sides send before they read.
pub(super) async fn greet<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    own: PeerHandshake,
    reader: &mut FrameReader<R>,
    writer: &mut FrameWriter<W>,
) -> Result<PeerHandshake, FrameStreamError> {
    let no_handshake = || FrameStreamError::Violation("it did not begin with a handshake".to_owned());
    writer.push(0, &TransferMessage::PeerHandshake(own)).await?;
    writer.flush().await?;
    let header = reader.header().await?;
    if carries_chunk(header.kind) {
        return Err(no_handshake());
    }
    match TransferMessage::decode(header.kind, reader.body(header.length).await?) {
        Ok(TransferMessage::PeerHandshake(handshake)) => Ok(handshake),
        Ok(_) | Err(WireError::Unsupported { .. }) => Err(no_handshake()),
        Err(error) => Err(error.into()),
    }
}
