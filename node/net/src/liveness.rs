//! Passive liveness tracking: when each connection last received data, since when a reply is outstanding, and its
//! round-trip time. Connections update the timestamps as bytes pass. There are no probes and no notifications.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{AsyncRead, AsyncWrite, io::IoSlice};
use libp2p::{
    PeerId,
    core::{ConnectedPoint, muxing::StreamMuxer},
};
use p2p_node_util::{lock, runner::now};

use super::{mapped_muxer::MappedMuxer, route::Route};

/// Data sent within this time after receiving counts as a reply, and so expects no answer. Otherwise the last message
/// of every exchange would trigger a ping. The window is longer than a round trip.
const REPLY_WINDOW: Duration = Duration::from_secs(2);

/// A connection's timestamps, in microseconds after `since`. They are independent hints, so relaxed ordering suffices.
#[derive(Debug)]
struct LivenessStamps {
    since: Instant,
    received: AtomicU64,
    /// Time of the first unanswered send. If no reply is outstanding, it is at most `received`.
    sent: AtomicU64,
    /// Last round-trip time in microseconds, plus one. Zero if unknown.
    round_trip: AtomicU64,
}

/// Live view of a connection's timestamps. Clones share state.
#[derive(Clone, Debug)]
pub struct Liveness(Arc<LivenessStamps>);

impl Default for Liveness {
    /// Creates the timestamps of a connection that was opened now.
    fn default() -> Self {
        Self::since(now())
    }
}

impl Liveness {
    pub(super) fn since(since: Instant) -> Self {
        let (received, sent, round_trip) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        Self(Arc::new(LivenessStamps { since, received, sent, round_trip }))
    }

    /// Returns when the last byte arrived.
    pub fn last_seen(&self) -> Instant {
        self.0.since + Duration::from_micros(self.0.received.load(Ordering::Relaxed))
    }

    /// Returns the time of the first unanswered send, if any.
    pub fn unanswered_since(&self) -> Option<Instant> {
        let (sent, received) = (self.0.sent.load(Ordering::Relaxed), self.0.received.load(Ordering::Relaxed));
        (sent > received).then(|| self.0.since + Duration::from_micros(sent))
    }

    /// The last measured round trip, while the connection is open.
    pub fn latency(&self) -> Option<Duration> {
        self.0.round_trip.load(Ordering::Relaxed).checked_sub(1).map(Duration::from_micros)
    }

    /// Records that data was received.
    pub fn record_received(&self, at: Instant) {
        self.0.received.store(self.micros(at), Ordering::Relaxed);
    }

    /// Records that data was sent.
    pub fn record_sent(&self, at: Instant) {
        let (at, received) = (self.micros(at), self.0.received.load(Ordering::Relaxed));
        if self.0.sent.load(Ordering::Relaxed) <= received && at > received.saturating_add(micros(REPLY_WINDOW)) {
            self.0.sent.store(at, Ordering::Relaxed);
        }
    }

    /// Sets or clears the round-trip time.
    pub fn set_latency(&self, round_trip: Option<Duration>) {
        let stamp = round_trip.map_or(0, |time| micros(time).saturating_add(1));
        self.0.round_trip.store(stamp, Ordering::Relaxed);
    }

    /// Records the traffic of `inner`.
    pub(super) fn track<S>(self, inner: S) -> TrackedStream<S> {
        TrackedStream { inner, liveness: self }
    }

    /// Records the traffic of each stream of a natively multiplexed connection (QUIC).
    pub(super) fn track_streams<M: StreamMuxer>(
        self,
        connection: M,
    ) -> MappedMuxer<M, impl Fn(M::Substream) -> TrackedStream<M::Substream>> {
        let wrap = move |inner: M::Substream| self.clone().track(inner);
        MappedMuxer { inner: connection, wrap }
    }

    /// Returns whether anything else still holds these timestamps.
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    fn micros(&self, at: Instant) -> u64 {
        micros(at.saturating_duration_since(self.0.since))
    }
}

fn micros(time: Duration) -> u64 {
    // No process runs for 2^64 microseconds.
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Compares by identity, so that new timestamps do not count as a change to the peer table.
impl PartialEq for Liveness {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Liveness {}

/// What a transport knows about one of its connections.
#[derive(Clone, Debug)]
pub(super) struct ConnectionLink {
    pub liveness: Liveness,
    pub route: Route,
}

/// Passes each connection's [`ConnectionLink`] from the transports to the driver, because the swarm carries nothing but
/// the multiplexer. The key is the peer and the connection's endpoint.
#[derive(Clone, Debug, Default)]
pub struct LinkTable(Arc<Mutex<HashMap<(PeerId, ConnectedPoint), ConnectionLink>>>);

impl LinkTable {
    /// Records a connection that is about to reach the swarm.
    pub(super) fn insert(&self, peer: PeerId, endpoint: &ConnectedPoint, link: ConnectionLink) {
        let mut links = lock(&self.0);
        // New connections are rare, so this is a cheap time to remove the closed ones.
        links.retain(|_, link| link.liveness.is_shared());
        links.insert((peer, endpoint.clone()), link);
    }

    /// Returns the link of a connection that the swarm has just reported.
    pub(super) fn get(&self, peer: PeerId, endpoint: &ConnectedPoint) -> ConnectionLink {
        let link = lock(&self.0).get(&(peer, endpoint.clone())).cloned();
        // The entry is gone only if the connection has already closed.
        link.unwrap_or_else(|| ConnectionLink { liveness: Liveness::default(), route: Route::of(endpoint) })
    }

    /// Returns the approximate number of open connections.
    pub(super) fn connection_count(&self) -> usize {
        lock(&self.0).values().filter(|link| link.liveness.is_shared()).count()
    }
}

/// A stream that records its traffic in a connection's timestamps.
pub(super) struct TrackedStream<S> {
    inner: S,
    pub liveness: Liveness,
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let read = Pin::new(&mut self.inner).poll_read(context, buffer);
        if matches!(read, Poll::Ready(Ok(1..))) {
            self.liveness.record_received(now());
        }
        read
    }
}

impl<S> TrackedStream<S> {
    fn track_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(written, Poll::Ready(Ok(1..))) {
            self.liveness.record_sent(now());
        }
        written
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.track_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(context, bytes);
        self.track_write(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_outstanding_from_first_send_until_next_receive() {
        let start = now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let liveness = Liveness::since(start);
        assert_eq!((liveness.last_seen(), liveness.unanswered_since()), (start, None));
        liveness.record_sent(at(3));
        liveness.record_sent(at(4));
        assert_eq!(liveness.unanswered_since(), Some(at(3)), "the first counts");
        liveness.record_received(at(6));
        assert_eq!((liveness.last_seen(), liveness.unanswered_since()), (at(6), None));
        liveness.record_sent(at(7));
        assert_eq!(liveness.unanswered_since(), None, "a reply expects no answer");
        liveness.record_sent(at(9));
        assert_eq!(
            (liveness.last_seen(), liveness.unanswered_since()),
            (at(6), Some(at(9))),
            "a later send expects an answer"
        );
    }

    #[test]
    fn zero_latency_differs_from_unknown() {
        let liveness = Liveness::default();
        assert_eq!(liveness.latency(), None);
        for round_trip in [Duration::ZERO, Duration::from_micros(350)] {
            liveness.set_latency(Some(round_trip));
            assert_eq!(liveness.latency(), Some(round_trip));
        }
        liveness.set_latency(None);
        assert_eq!(liveness.latency(), None);
    }

    #[test]
    fn link_is_kept_only_while_its_connection_is_open() {
        let address = libp2p::Multiaddr::empty();
        let endpoint = ConnectedPoint::Listener { local_addr: address.clone(), send_back_addr: address };
        let (links, peer, open) = (LinkTable::default(), PeerId::random(), Liveness::default());
        links.insert(peer, &endpoint, ConnectionLink { liveness: open.clone(), route: Route::Local });
        for _ in 0..100 {
            links.insert(
                PeerId::random(),
                &endpoint,
                ConnectionLink { liveness: Liveness::default(), route: Route::Local },
            );
        }
        assert_eq!(links.get(peer, &endpoint).liveness, open);
        // The private map is inspected, because the public interface does not reveal this memory bound.
        assert_eq!((links.connection_count(), lock(&links.0).len()), (1, 2));
    }
}
