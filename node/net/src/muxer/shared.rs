//! State shared by a connection's streams: the socket, the write queue and the wakers.
//!
//! Streams write whole frames directly to the socket. When it is full, the least recent writer is served first. Control
//! frames (window updates, ping replies, stream ends) are queued for the next writer or the connection task.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
    time::{Duration, Instant},
};

use futures::{AsyncRead, AsyncWrite, io::IoSlice, task::AtomicWaker};
use p2p_node_util::runner::now;

use super::{
    frame::{HEADER_BYTES, SYN, YamuxFrameKind, YamuxHeader},
    stream::StreamEntry,
};
use p2p_node_util::lock;

/// Reading pauses while this many bytes of control frames are queued.
const MAX_CONTROL_BYTES: usize = 64 * 1024;
/// Write buffer capacity that an idle connection retains.
const IDLE_CAPACITY_BYTES: usize = 4 * 1024;
/// Frames up to this size may be buffered by a lower layer, so the connection task must flush them.
const SMALL_FRAME_BYTES: usize = 8 * 1024;
/// Bodies up to this size are queued even if the socket is full, up to `MAX_PRIORITY_QUEUE_BYTES`. Otherwise requests
/// would wait behind file transfers.
const PRIORITY_FRAME_BYTES: usize = 1024;
const MAX_PRIORITY_QUEUE_BYTES: usize = 128 * 1024;
/// Age at which the round-trip time is measured again.
const RTT_MAX_AGE: Duration = Duration::from_secs(10);
/// Maximum total growth of a connection's receive windows.
const MAX_WINDOW_GROWTH: u32 = 64 << 20;

/// Connection state shared by all streams.
pub(super) struct SharedConnection<C> {
    wire: Mutex<BufferedSocket<C>>,
    /// Encoded control frames, sent by the next writer.
    control_frames: Mutex<Vec<u8>>,
    /// Open streams by id.
    streams: Mutex<HashMap<u32, Arc<StreamEntry>>>,
    wakers: Arc<SocketWakers>,
    /// Wakes all tasks in `wakers`, because a socket stores only one waker per direction.
    waker: Waker,
    ended: AtomicBool,
    rtt: Mutex<RttProbe>,
    window_growth: AtomicU32,
}

struct BufferedSocket<C> {
    /// `None` once the connection is dropped.
    socket: Option<C>,
    /// Write buffer. The unwritten bytes start at `offset`.
    out: Vec<u8>,
    offset: usize,
    /// Whether data was written since the last flush.
    unflushed: bool,
}

/// The tasks that the socket wakes.
#[derive(Default)]
struct SocketWakers {
    /// The connection's task.
    driver: AtomicWaker,
    /// Streams waiting to write, each with the sequence number of the last frame that it wrote.
    streams: Mutex<Vec<(u64, Waker)>>,
    /// Number of frames written.
    written: AtomicU64,
    /// Whether a frame is partly written. Until it is complete, only the connection task is woken.
    partial_write: AtomicBool,
}

impl Wake for SocketWakers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.driver.wake();
        if !self.partial_write.load(Ordering::Acquire) {
            self.wake_streams();
        }
    }
}

impl SocketWakers {
    /// Wakes the least recent writer first, so that a busy stream cannot starve the others.
    fn wake_streams(&self) {
        let mut streams = std::mem::take(&mut *lock(&self.streams));
        streams.sort_by_key(|(last_write, _)| *last_write);
        streams.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn add(&self, last_write: u64, waker: &Waker) {
        let mut streams = lock(&self.streams);
        if !streams.iter().any(|(_, known)| known.will_wake(waker)) {
            streams.push((last_write, waker.clone()));
        }
    }
}

/// State of the round-trip measurement by ping.
#[derive(Default)]
struct RttProbe {
    number: u32,
    sent_at: Option<Instant>,
    measured: Option<(Instant, Duration)>,
}

impl<C> SharedConnection<C> {
    pub(super) fn new(socket: C) -> Arc<Self> {
        let wakers = Arc::<SocketWakers>::default();
        Arc::new(Self {
            wire: Mutex::new(BufferedSocket { socket: Some(socket), out: Vec::new(), offset: 0, unflushed: false }),
            control_frames: Mutex::default(),
            streams: Mutex::default(),
            waker: wakers.clone().into(),
            wakers,
            ended: AtomicBool::new(false),
            rtt: Mutex::default(),
            window_growth: AtomicU32::new(0),
        })
    }

    /// Registers the connection task's waker.
    pub(super) fn register_driver(&self, waker: &Waker) {
        self.wakers.driver.register(waker);
    }

    pub(super) fn wake_driver(&self) {
        self.wakers.driver.wake();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Marks the connection as ended and wakes all waiting tasks.
    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Release);
        let entries: Vec<_> = lock(&self.streams).values().cloned().collect();
        entries.iter().for_each(|entry| entry.wake());
        self.wakers.driver.wake();
        self.wakers.wake_streams();
    }

    /// Applies `read` to the socket, unless it has been dropped.
    pub(super) fn inspect_socket<T>(&self, read: impl FnOnce(&C) -> T) -> Option<T> {
        lock(&self.wire).socket.as_ref().map(read)
    }

    /// Drops the socket, even if streams still exist.
    pub(super) fn drop_socket(&self) {
        let socket = lock(&self.wire).socket.take();
        drop(socket);
    }

    /// Queues a control frame without waking the connection task.
    pub(super) fn queue_control(&self, header: YamuxHeader) {
        lock(&self.control_frames).extend_from_slice(&header.encode());
    }

    /// Queues a control frame and wakes the connection task.
    pub(super) fn send_control(&self, header: YamuxHeader) {
        self.queue_control(header);
        self.wake_driver();
    }

    /// Registers a stream. `flag` is sent with its first frame.
    pub(super) fn open(&self, id: u32, flag: u16) -> Arc<StreamEntry> {
        let entry = Arc::new(StreamEntry::new(id, flag));
        lock(&self.streams).insert(id, entry.clone());
        entry
    }

    pub(super) fn stream(&self, id: u32) -> Option<Arc<StreamEntry>> {
        lock(&self.streams).get(&id).cloned()
    }

    /// Unregisters a dropped stream.
    pub(super) fn remove_stream(&self, entry: &StreamEntry) {
        lock(&self.streams).remove(&entry.id);
        self.window_growth.fetch_sub(entry.window_growth(), Ordering::Relaxed);
    }

    pub(super) fn count(&self, predicate: impl Fn(&StreamEntry) -> bool) -> usize {
        lock(&self.streams).values().filter(|entry| predicate(entry)).count()
    }

    /// Reserves `bytes` of window growth. Returns `false` if that would exceed the limit.
    pub(super) fn try_grow_window(&self, bytes: u32) -> bool {
        let more = |all: u32| all.checked_add(bytes).filter(|all| *all <= MAX_WINDOW_GROWTH);
        self.window_growth.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// Returns the last round-trip time, and sends a ping if it is stale.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let mut rtt = lock(&self.rtt);
        if rtt.sent_at.is_none() && rtt.measured.is_none_or(|(at, _)| now().duration_since(at) > RTT_MAX_AGE) {
            rtt.sent_at = Some(now());
            rtt.number = rtt.number.wrapping_add(1);
            self.send_control(YamuxHeader { kind: YamuxFrameKind::Ping, flags: SYN, stream: 0, length: rtt.number });
        }
        rtt.measured.map(|(_, time)| time)
    }

    /// Handles a ping reply.
    pub(super) fn on_pong(&self, number: u32) {
        let mut rtt = lock(&self.rtt);
        if number == rtt.number
            && let Some(sent_at) = rtt.sent_at.take()
        {
            let now = now();
            rtt.measured = Some((now, now.duration_since(sent_at)));
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> SharedConnection<C> {
    /// Reads available bytes. Only the connection task may call this.
    pub(super) fn read(&self, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut wire = lock(&self.wire);
        let mut context = Context::from_waker(&self.waker);
        wire.socket()?.poll_read(&mut context, into)
    }

    /// Writes and flushes as much queued data as possible. Returns whether reading may continue. Only the connection
    /// task may call this.
    pub(super) fn flush_queued(&self) -> io::Result<bool> {
        let mut wire = lock(&self.wire);
        let mut context = Context::from_waker(&self.waker);
        match self.drain(&mut wire, &mut context) {
            // Only queued control frames pause reading. Two peers that both stopped reading because of queued stream
            // data would deadlock.
            Poll::Pending => return Ok(lock(&self.control_frames).len() < MAX_CONTROL_BYTES),
            Poll::Ready(drained) => drained?,
        }
        if wire.unflushed
            && let Poll::Ready(flushed) = wire.socket()?.poll_flush(&mut context)
        {
            flushed?;
            wire.unflushed = false;
        }
        Ok(true)
    }

    /// Writes a frame, or wakes `context` when the socket has space. The rest of a partly written frame is buffered.
    /// Sets `last_write` to the frame's number.
    pub(super) fn send(
        &self,
        context: &Context<'_>,
        last_write: &AtomicU64,
        header: YamuxHeader,
        body: &[u8],
    ) -> Poll<io::Result<()>> {
        let mut wire = lock(&self.wire);
        let mut socket_context = Context::from_waker(&self.waker);
        let head = header.encode();
        let frame = [IoSlice::new(&head), IoSlice::new(body)];
        let mut written = self.start_frame(&mut wire, &mut socket_context, &frame);
        let priority = written.is_pending()
            && body.len() <= PRIORITY_FRAME_BYTES
            && wire.pending_bytes() <= MAX_PRIORITY_QUEUE_BYTES;
        let written = if priority {
            0
        } else {
            if written.is_pending() {
                // The retry covers a socket that became writable before the waker was registered.
                self.wakers.add(last_write.load(Ordering::Relaxed), context.waker());
                written = self.start_frame(&mut wire, &mut socket_context, &frame);
            }
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => written,
            }
        };
        last_write.store(self.wakers.written.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        wire.unflushed = true;
        let complete = written == HEADER_BYTES + body.len();
        if !complete {
            wire.enqueue(&head[written.min(HEADER_BYTES)..], &body[written.saturating_sub(HEADER_BYTES)..]);
            // This poll registers the waker with the socket.
            if let Poll::Ready(drained) = self.drain(&mut wire, &mut socket_context) {
                drained?;
            }
        }
        drop(wire);
        // A lower layer buffers small writes, including the tail of a large frame, so the connection task must flush.
        if !complete || body.len() <= SMALL_FRAME_BYTES {
            self.wake_driver();
        }
        Poll::Ready(Ok(()))
    }

    /// Drains the queue, then writes as much of `frame` as the socket accepts.
    fn start_frame(
        &self,
        wire: &mut BufferedSocket<C>,
        context: &mut Context<'_>,
        frame: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.drain(wire, context))?;
        wire.socket()?.poll_write_vectored(context, frame)
    }

    /// Writes the queued data, then wakes the waiting streams.
    fn drain(&self, wire: &mut BufferedSocket<C>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let drained = wire.drain(&self.control_frames, context);
        if self.wakers.partial_write.swap(drained.is_pending(), Ordering::AcqRel) && drained.is_ready() {
            self.wakers.wake_streams();
        }
        drained
    }

    /// Writes the queued data and closes the socket.
    pub(super) fn close(&self) -> Poll<io::Result<()>> {
        let mut wire = lock(&self.wire);
        let mut context = Context::from_waker(&self.waker);
        ready!(self.drain(&mut wire, &mut context))?;
        ready!(wire.socket()?.poll_flush(&mut context))?;
        wire.socket()?.poll_close(&mut context)
    }
}

impl<C: AsyncWrite + Unpin> BufferedSocket<C> {
    /// Returns the number of buffered bytes not yet written.
    fn pending_bytes(&self) -> usize {
        self.out.len() - self.offset
    }

    /// Appends the rest of a frame to the buffer.
    fn enqueue(&mut self, head: &[u8], body: &[u8]) {
        // With a slow reader the buffer may never empty, so the written prefix must be discarded here.
        if self.offset > self.pending_bytes() {
            self.out.drain(..self.offset);
            self.offset = 0;
        }
        self.out.extend_from_slice(head);
        self.out.extend_from_slice(body);
    }

    fn socket(&mut self) -> io::Result<Pin<&mut C>> {
        self.socket.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }

    /// Writes the buffer and the queued control frames.
    fn drain(&mut self, control_frames: &Mutex<Vec<u8>>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.offset < self.out.len() {
                let Self { socket: Some(socket), out, offset, .. } = self else {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                };
                match ready!(Pin::new(socket).poll_write(context, &out[*offset..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    taken => *offset += taken,
                }
            }
            self.offset = 0;
            self.out.clear();
            self.out.shrink_to(IDLE_CAPACITY_BYTES);
            let mut control_frames = lock(control_frames);
            if control_frames.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.out.append(&mut control_frames);
            control_frames.shrink_to(IDLE_CAPACITY_BYTES);
            self.unflushed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_buffer_stays_bounded_with_a_slow_reader() {
        let mut wire =
            BufferedSocket { socket: None::<futures::io::Sink>, out: vec![0; 1000], offset: 0, unflushed: true };
        for _ in 0..10_000 {
            wire.enqueue(&[0; HEADER_BYTES], &[0; 88]);
            wire.offset += 100;
            // The private buffer is inspected, because the public interface does not reveal this memory bound.
            assert!(wire.pending_bytes() == 1000 && wire.out.len() < 4000, "{} bytes", wire.out.len());
        }
    }
}
