//! A Yamux stream and its flow control.
//!
//! The receive window is the amount of unread data that the peer may send. It starts at the specification's default and
//! grows to four times the bytes read per round trip. A fully used window thus quadruples until the link is saturated.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{Arc, Mutex, atomic::AtomicU64},
    task::{Context, Poll, Waker, ready},
    time::Instant,
};

use futures::{AsyncRead, AsyncWrite};
use p2p_node_util::{buffers::Buffer, lock, runner::now};

use super::{
    frame::{FIN, RST, SYN, YamuxFrameKind, YamuxHeader},
    protocol_error,
    shared::SharedConnection,
};

/// The window of each side of a new stream.
pub(super) const INITIAL_WINDOW: u32 = 256 * 1024;
/// Maximum receive window, which sustains 1 Gbit/s at a round-trip time of 125 ms.
const MAX_WINDOW: u32 = 16 << 20;
/// A window update is sent once `1 / WINDOW_UPDATE_DIVISOR` of the window has been read. The rest of the window keeps
/// the peer sending until the update arrives.
const WINDOW_UPDATE_DIVISOR: u32 = 8;
/// Maximum size of a sent body. With its header it fills four TLS records, the most that TLS accepts per write.
const MAX_SENT_BODY_BYTES: usize = 4 * 16 * 1024 - super::HEADER_BYTES;
/// Unread bodies up to this size are merged, because a buffer's overhead would exceed their size.
const MAX_MERGED_BODY_BYTES: usize = 1024;

/// The part of a stream that is shared with the connection task.
pub(super) struct StreamEntry {
    pub(super) id: u32,
    /// Connection-wide number of the last frame that this stream wrote.
    last_write: AtomicU64,
    state: Mutex<YamuxStreamState>,
}

struct YamuxStreamState {
    /// Unread frame bodies and their total size.
    received: VecDeque<Buffer>,
    received_bytes: u32,
    /// Remaining and maximum receive window, in bytes.
    window: u32,
    max_window: u32,
    /// Bytes read in the current measuring interval, and the interval's start.
    read_bytes: u32,
    since: Instant,
    /// Remaining send window, in bytes.
    credit: u32,
    /// `SYN` or `ACK` to send with the first frame; 0 afterwards.
    flag: u16,
    acknowledged: bool,
    /// Whether this side has sent `FIN`.
    write_closed: bool,
    read_closed: bool,
    reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl StreamEntry {
    pub(super) fn new(id: u32, flag: u16) -> Self {
        let state = YamuxStreamState {
            received: VecDeque::new(),
            received_bytes: 0,
            window: INITIAL_WINDOW,
            max_window: INITIAL_WINDOW,
            read_bytes: 0,
            since: now(),
            credit: INITIAL_WINDOW,
            flag,
            acknowledged: false,
            write_closed: false,
            read_closed: false,
            reset: false,
            reader: None,
            writer: None,
        };
        Self { id, last_write: AtomicU64::new(0), state: Mutex::new(state) }
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        lock(&self.state).acknowledged
    }

    pub(super) fn acknowledge(&self) {
        lock(&self.state).acknowledged = true;
    }

    /// Returns by how many bytes the receive window has grown.
    pub(super) fn window_growth(&self) -> u32 {
        lock(&self.state).max_window - INITIAL_WINDOW
    }

    /// Adds `bytes` to the send window.
    pub(super) fn grant(&self, bytes: u32) {
        let mut state = lock(&self.state);
        state.credit = state.credit.saturating_add(bytes);
        wake(&mut state.writer);
    }

    /// # Errors
    /// Fails if `body` exceeds the receive window.
    pub(super) fn receive(&self, body: Buffer) -> io::Result<()> {
        let mut state = lock(&self.state);
        // The cast cannot truncate, because a frame's length field has 32 bits.
        let length = body.len() as u32;
        state.window =
            state.window.checked_sub(length).ok_or_else(|| protocol_error("the peer exceeded the receive window"))?;
        state.received_bytes += length;
        let joined = body.len() <= MAX_MERGED_BODY_BYTES
            && state.received.back_mut().is_some_and(|last| last.extend_from_slice(&body));
        if !joined {
            state.received.push_back(body);
        }
        wake(&mut state.reader);
        Ok(())
    }

    /// Handles the peer's `FIN`.
    pub(super) fn on_fin(&self) {
        let mut state = lock(&self.state);
        state.read_closed = true;
        wake(&mut state.reader);
    }

    pub(super) fn reset(&self) {
        lock(&self.state).reset = true;
        self.wake();
    }

    /// Returns the number of unread buffers, so that tests can check a memory bound that reading does not reveal.
    #[cfg(test)]
    pub(super) fn buffer_count(&self) -> usize {
        lock(&self.state).received.len()
    }

    pub(super) fn wake(&self) {
        let mut state = lock(&self.state);
        wake(&mut state.reader);
        wake(&mut state.writer);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// A Yamux stream.
pub(crate) struct YamuxStream<C> {
    shared: Arc<SharedConnection<C>>,
    entry: Arc<StreamEntry>,
    /// The frame body being read, and the read position in it.
    current: Buffer,
    offset: usize,
}

impl<C> YamuxStream<C> {
    pub(super) fn new(shared: Arc<SharedConnection<C>>, entry: Arc<StreamEntry>) -> Self {
        Self { shared, entry, current: Buffer::new(0), offset: 0 }
    }

    fn header(&self, kind: YamuxFrameKind, flags: u16, length: u32) -> YamuxHeader {
        YamuxHeader { kind, flags, stream: self.entry.id, length }
    }

    /// Sends a window update if enough data was read, growing the window as needed.
    fn update_window(&self) {
        let mut state = lock(&self.entry.state);
        let freed = |state: &YamuxStreamState| state.max_window - state.window - state.received_bytes;
        if state.read_closed
            || state.reset
            || freed(&state) < (state.max_window / WINDOW_UPDATE_DIVISOR).max(INITIAL_WINDOW / 2)
        {
            return;
        }
        state.read_bytes = state.read_bytes.saturating_add(freed(&state));
        let (now, rtt) = (now(), self.shared.round_trip());
        if let Some(rtt) = rtt.filter(|rtt| now.duration_since(state.since) >= *rtt) {
            let trips = now.duration_since(state.since).as_secs_f64() / rtt.as_secs_f64();
            let max_window = (4.0 * f64::from(state.read_bytes) / trips).min(f64::from(MAX_WINDOW)) as u32;
            if max_window > state.max_window && self.shared.try_grow_window(max_window - state.max_window) {
                state.max_window = max_window;
            }
            (state.since, state.read_bytes) = (now, 0);
        }
        let more = freed(&state);
        state.window += more;
        let flag = std::mem::take(&mut state.flag);
        drop(state);
        self.shared.send_control(self.header(YamuxFrameKind::WindowUpdate, flag, more));
    }
}

impl<C: Unpin> AsyncRead for YamuxStream<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut read = 0;
        while read < into.len() {
            let stream = &mut *self;
            if stream.offset < stream.current.len() {
                let count = (into.len() - read).min(stream.current.len() - stream.offset);
                into[read..read + count].copy_from_slice(&stream.current[stream.offset..stream.offset + count]);
                stream.offset += count;
                read += count;
                continue;
            }
            let mut state = lock(&stream.entry.state);
            if let Some(piece) = state.received.pop_front() {
                state.received_bytes -= piece.len() as u32;
                drop(state);
                (stream.current, stream.offset) = (piece, 0);
                continue;
            }
            if read > 0 {
                break;
            }
            if state.read_closed {
                return Poll::Ready(Ok(0));
            }
            if state.reset {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            state.reader = Some(context.waker().clone());
            // This check follows the waker's registration, because `end` wakes only registered tasks.
            if stream.shared.has_ended() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            drop(state);
            // The consumed buffer returns to the pool.
            stream.current = Buffer::new(0);
            stream.offset = 0;
            return Poll::Pending;
        }
        if read > 0 {
            self.update_window();
        }
        Poll::Ready(Ok(read))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncWrite for YamuxStream<C> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let mut state = lock(&self.entry.state);
        if state.reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if state.write_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if state.credit == 0 {
            state.writer = Some(context.waker().clone());
        }
        if self.shared.has_ended() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if state.credit == 0 {
            drop(state);
            // The peer grants credit only after reading, so the written data must be flushed.
            self.shared.wake_driver();
            return Poll::Pending;
        }
        let length = bytes.len().min(state.credit as usize).min(MAX_SENT_BODY_BYTES);
        let flag = state.flag;
        drop(state);
        let header = self.header(YamuxFrameKind::Data, flag, length as u32);
        ready!(self.shared.send(context, &self.entry.last_write, header, &bytes[..length]))?;
        let mut state = lock(&self.entry.state);
        state.credit -= length as u32;
        state.flag = 0;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection task flushes, together with the writes of other streams.
        self.shared.wake_driver();
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = lock(&self.entry.state);
        if !state.write_closed && !state.reset {
            state.write_closed = true;
            let flag = std::mem::take(&mut state.flag);
            drop(state);
            self.shared.send_control(self.header(YamuxFrameKind::Data, FIN | flag, 0));
        }
        Poll::Ready(Ok(()))
    }
}

impl<C> Drop for YamuxStream<C> {
    fn drop(&mut self) {
        self.shared.remove_stream(&self.entry);
        let state = lock(&self.entry.state);
        let last = match (state.write_closed, state.read_closed) {
            // The peer has reset the stream or never saw it.
            _ if state.reset || state.flag & SYN != 0 => 0,
            (false, false) => RST,
            (false, true) => FIN,
            // The receive window is exhausted, so without a reset the peer would wait forever for a window update.
            (true, false) if state.window == 0 => RST,
            (true, _) => 0,
        };
        let flag = state.flag;
        drop(state);
        if last != 0 {
            self.shared.queue_control(self.header(YamuxFrameKind::Data, last | flag, 0));
        }
        // A task may be waiting for capacity to open a stream.
        self.shared.wake_driver();
    }
}
