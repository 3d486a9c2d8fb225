//! Passive liveness tracking: when each peer was last seen, since when a reply is outstanding, and its round-trip time.
//! Connections update the timestamps as bytes pass. There are no probes and no notifications.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{
    AsyncRead, AsyncWrite, TryFutureExt as _,
    future::{Either, MapOk},
    io::IoSlice,
};
use libp2p::{
    PeerId,
    core::{
        UpgradeInfo,
        muxing::StreamMuxer,
        upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade},
    },
};
use p2p_node_util::{lock, runner::now};

use super::{coalesce::CoalescingStream, mapped_muxer::MappedMuxer};

/// Data sent within this time after receiving counts as a reply, and so expects no answer. Otherwise the last message
/// of every exchange would trigger a ping. The window is longer than a round trip.
const REPLY_WINDOW: Duration = Duration::from_secs(2);

/// A peer's timestamps, in microseconds after `since`. They are independent hints, so relaxed ordering suffices.
#[derive(Debug)]
struct LivenessStamps {
    since: Instant,
    received: AtomicU64,
    /// Time of the first unanswered send. If no reply is outstanding, it is at most `received`.
    sent: AtomicU64,
    /// Last round-trip time in microseconds, plus one. Zero if unknown.
    round_trip: AtomicU64,
}

/// Live view of a peer's timestamps. Clones share state.
#[derive(Clone, Debug)]
pub struct Liveness(Arc<LivenessStamps>);

impl Default for Liveness {
    /// Creates the record of a peer first seen now.
    fn default() -> Self {
        Self::since(now())
    }
}

impl Liveness {
    fn since(since: Instant) -> Self {
        let (received, sent, round_trip) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        Self(Arc::new(LivenessStamps { since, received, sent, round_trip }))
    }

    /// Returns when the last byte arrived on any of the peer's connections.
    pub fn last_seen(&self) -> Instant {
        self.0.since + Duration::from_micros(self.0.received.load(Ordering::Relaxed))
    }

    /// Returns the time of the first unanswered send, if any.
    pub fn unanswered_since(&self) -> Option<Instant> {
        let (sent, received) = (self.0.sent.load(Ordering::Relaxed), self.0.received.load(Ordering::Relaxed));
        (sent > received).then(|| self.0.since + Duration::from_micros(sent))
    }

    /// The last measured round trip, while the peer is connected.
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

    /// Records the traffic of each stream of a natively multiplexed connection (QUIC).
    pub(super) fn track_streams<M: StreamMuxer>(
        self,
        connection: M,
    ) -> MappedMuxer<M, impl Fn(M::Substream) -> TrackedStream<M::Substream>> {
        let wrap = move |inner: M::Substream| TrackedStream { inner, liveness: self.clone() };
        MappedMuxer { inner: connection, wrap }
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

/// Maps each peer to its timestamps. The references are weak: the peer's connections and its row in the peer table keep
/// them alive.
#[derive(Clone, Debug, Default)]
pub struct LivenessTracker(Arc<Mutex<HashMap<PeerId, Weak<LivenessStamps>>>>);

impl LivenessTracker {
    /// Returns a peer's record, creating it if necessary.
    pub fn get_or_create(&self, peer: &PeerId) -> Liveness {
        let mut all = lock(&self.0);
        if let Some(stamps) = all.get(peer).and_then(Weak::upgrade) {
            return Liveness(stamps);
        }
        // New peers are rare, so this is a cheap time to prune dead entries.
        all.retain(|_, stamps| stamps.strong_count() > 0);
        let liveness = Liveness::default();
        all.insert(*peer, Arc::downgrade(&liveness.0));
        liveness
    }

    /// Returns the approximate number of connected peers.
    pub(super) fn peer_count(&self) -> usize {
        lock(&self.0).values().filter(|stamps| stamps.strong_count() > 0).count()
    }

    /// Marks a peer as seen after its handshake, and returns its record.
    pub(super) fn on_handshake(&self, peer: &PeerId) -> Liveness {
        let liveness = self.get_or_create(peer);
        liveness.record_received(now());
        liveness
    }
}

/// A stream that records its traffic in the peer's timestamps.
pub(super) struct TrackedStream<S> {
    inner: S,
    liveness: Liveness,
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

/// Wraps the security upgrade (TLS or Noise) to track liveness below the multiplexer, so that window updates and pings
/// count too. Writes are coalesced ([`CoalescingStream`]).
#[derive(Clone)]
pub(super) struct TrackingUpgrade<U> {
    /// The security upgrade.
    pub upgrade: U,
    /// The tracker to update.
    pub tracker: LivenessTracker,
}

impl<U: UpgradeInfo> UpgradeInfo for TrackingUpgrade<U> {
    type Info = U::Info;
    type InfoIter = U::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.upgrade.protocol_info()
    }
}

type SecuredConnection<A, B> = Either<(PeerId, A), (PeerId, B)>;
type TrackedConnection<A, B> = (PeerId, TrackedStream<CoalescingStream<Either<A, B>>>);
type WrapConnection<A, B> = Box<dyn FnOnce(SecuredConnection<A, B>) -> TrackedConnection<A, B> + Send>;

fn wrap<A: AsyncWrite, B: AsyncWrite>(tracker: LivenessTracker) -> WrapConnection<A, B> {
    Box::new(move |secured| {
        let (peer, stream) = secured.factor_first();
        let inner = CoalescingStream::new(stream);
        (peer, TrackedStream { inner, liveness: tracker.on_handshake(&peer) })
    })
}

impl<C, A, B, U> InboundConnectionUpgrade<C> for TrackingUpgrade<U>
where
    A: AsyncWrite,
    B: AsyncWrite,
    U: InboundConnectionUpgrade<C, Output = SecuredConnection<A, B>>,
{
    type Output = TrackedConnection<A, B>;
    type Error = U::Error;
    type Future = MapOk<U::Future, WrapConnection<A, B>>;

    fn upgrade_inbound(self, socket: C, protocol: Self::Info) -> Self::Future {
        self.upgrade.upgrade_inbound(socket, protocol).map_ok(wrap(self.tracker))
    }
}

impl<C, A, B, U> OutboundConnectionUpgrade<C> for TrackingUpgrade<U>
where
    A: AsyncWrite,
    B: AsyncWrite,
    U: OutboundConnectionUpgrade<C, Output = SecuredConnection<A, B>>,
{
    type Output = TrackedConnection<A, B>;
    type Error = U::Error;
    type Future = MapOk<U::Future, WrapConnection<A, B>>;

    fn upgrade_outbound(self, socket: C, protocol: Self::Info) -> Self::Future {
        self.upgrade.upgrade_outbound(socket, protocol).map_ok(wrap(self.tracker))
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
    fn records_are_shared_and_pruned_when_unused() {
        let (tracker, peer) = (LivenessTracker::default(), PeerId::random());
        let (one, two) = (tracker.get_or_create(&peer), tracker.get_or_create(&peer));
        assert_eq!(one, two);
        drop(one);
        assert_eq!(tracker.get_or_create(&peer), two, "the record is still in use");
        drop(two);
        for _ in 0..100 {
            drop(tracker.get_or_create(&PeerId::random()));
        }
        // The private map is inspected, because the public interface does not reveal this memory bound.
        assert_eq!(tracker.0.lock().expect("nothing panicked").len(), 1, "only the newest entry remains");
    }
}
