//! Limits the upload and download rates for machines outside the local network.
//!
//! Streams are paced individually rather than per connection, so that a ping does not wait behind megabytes of chunks.
//! Downloads are limited by reading slowly, which slows the sender through the stream's flow-control window.

use std::{
    io,
    net::IpAddr,
    num::NonZeroU64,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxerBox, SubstreamBox};
use p2p_node_util::lock;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{
    mapped_muxer::MappedMuxer,
    route::{LocalNetwork, Route},
};

/// A stream transfers at most `rate / TURNS_PER_SECOND` bytes at a time, before other streams get their turn.
const TURNS_PER_SECOND: u64 = 20;
/// Maximum idle time whose unused bandwidth may be spent later in a burst. It compensates for late timers and for the
/// pauses between chunks.
const BURST: Duration = Duration::from_millis(250);

/// Rate limits in bytes per second, shared by all machines outside the local network. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BandwidthLimits {
    /// The limit for data that this node sends.
    pub upload: Option<NonZeroU64>,
    /// The limit for data that this node receives.
    pub download: Option<NonZeroU64>,
}

/// The rate limiter for one direction, using the generic cell rate algorithm (ITU-T I.371).
#[derive(Debug)]
struct RateSchedule {
    rate: NonZeroU64,
    /// The time at which all bytes charged so far would have been transferred at `rate`.
    busy_until: Mutex<Instant>,
}

impl RateSchedule {
    /// Charges transferred bytes against the rate, and returns the time at which their stream may continue.
    fn charge(&self, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut busy_until = lock(&self.busy_until);
        let start = (*busy_until).max(now.checked_sub(BURST).unwrap_or(now));
        *busy_until = start + Duration::from_secs_f64(bytes as f64 / self.rate.get() as f64);
        *busy_until
    }

    /// Returns the maximum number of bytes that a stream may transfer in one turn.
    fn turn(&self) -> usize {
        usize::try_from(self.rate.get().div_ceil(TURNS_PER_SECOND)).unwrap_or(usize::MAX)
    }
}

/// A node's upload and download limiters. Clones share them, so that traffic outside libp2p counts against the same
/// limits.
#[derive(Clone, Default, Debug)]
pub struct BandwidthLimiter {
    upload: Option<Arc<RateSchedule>>,
    download: Option<Arc<RateSchedule>>,
}

impl BandwidthLimiter {
    /// Creates a limiter that enforces `limits`.
    pub fn new(limits: BandwidthLimits) -> Self {
        let schedule = |rate| Arc::new(RateSchedule { rate, busy_until: Mutex::new(Instant::now()) });
        Self { upload: limits.upload.map(schedule), download: limits.download.map(schedule) }
    }

    pub(super) fn download_rate(&self) -> Option<NonZeroU64> {
        self.download.as_ref().map(|schedule| schedule.rate)
    }

    /// Waits until some of `wanted` bytes may be sent, and returns how many.
    pub async fn take_upload_turn(&self, wanted: usize) -> usize {
        let Some(schedule) = &self.upload else { return wanted };
        let bytes = wanted.min(schedule.turn());
        sleep_until(schedule.charge(bytes)).await;
        bytes
    }

    /// Charges received bytes against the download limit, and waits until more may be read.
    pub async fn charge_download(&self, bytes: usize) {
        let Some(schedule) = &self.download else { return };
        // Other streams get their turns in between.
        for start in (0..bytes).step_by(schedule.turn()) {
            sleep_until(schedule.charge(schedule.turn().min(bytes - start))).await;
        }
    }

    /// Returns whether traffic with the host `remote` is limited: a limit is set, and the host is not local.
    pub fn applies_to(&self, remote: IpAddr) -> bool {
        self.has_limit() && !LocalNetwork::read().contains(remote)
    }

    /// Returns whether a limit is set in either direction.
    pub fn has_limit(&self) -> bool {
        self.upload.is_some() || self.download.is_some()
    }

    /// Applies the limits to a connection that leaves the local network. A relayed connection needs no wrapper, because
    /// it is paced as a stream of the connection to its relay.
    pub(super) fn wrap(self, connection: StreamMuxerBox, route: Route) -> StreamMuxerBox {
        if !self.has_limit() || route != Route::Direct {
            return connection;
        }
        StreamMuxerBox::new(MappedMuxer { inner: connection, wrap: move |stream: SubstreamBox| self.pace(stream) })
    }

    fn pace<S>(&self, inner: S) -> PacedStream<S> {
        let pacer = |schedule: &Option<_>| StreamPacer { schedule: schedule.clone(), pause: None };
        PacedStream { inner, reading: pacer(&self.download), writing: pacer(&self.upload) }
    }
}

/// Paces one direction of one stream.
struct StreamPacer {
    schedule: Option<Arc<RateSchedule>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl StreamPacer {
    /// Waits for the stream's turn, then calls `transfer` with the number of bytes that it may move, at most `wanted`.
    fn poll_turn(
        &mut self,
        context: &mut Context<'_>,
        wanted: usize,
        transfer: impl FnOnce(&mut Context<'_>, usize) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Some(schedule) = &self.schedule else { return transfer(context, wanted) };
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
        }
        let moved = ready!(transfer(context, wanted.min(schedule.turn())))?;
        let resume = schedule.charge(moved);
        self.pause = (resume > Instant::now()).then(|| Box::pin(sleep_until(resume)));
        Poll::Ready(Ok(moved))
    }
}

struct PacedStream<S> {
    inner: S,
    reading: StreamPacer,
    writing: StreamPacer,
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Self { inner, reading, .. } = self.get_mut();
        reading
            .poll_turn(context, buffer.len(), |context, most| Pin::new(inner).poll_read(context, &mut buffer[..most]))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { inner, writing, .. } = self.get_mut();
        let written = writing
            .poll_turn(context, bytes.len(), |context, most| Pin::new(&mut *inner).poll_write(context, &bytes[..most]));
        // Flush while waiting. Otherwise bytes would collect in a buffer during the pauses, and be sent in one burst.
        if written.is_pending() {
            ready!(Pin::new(inner).poll_flush(context))?;
        }
        written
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
    use futures::{AsyncReadExt as _, AsyncWriteExt as _, future::try_join_all};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn streams_share_each_rate_and_save_none_up() -> io::Result<()> {
        let limits = BandwidthLimits { upload: NonZeroU64::new(30_000), download: NonZeroU64::new(60_000) };
        let limiter = BandwidthLimiter::new(limits);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let began = Instant::now();
        try_join_all([(); 3].map(async |()| limiter.pace(futures::io::sink()).write_all(&[0; 200_000]).await)).await?;
        assert_eq!(began.elapsed().as_secs_f64().round(), 20.0);
        let began = Instant::now();
        limiter.pace(futures::io::repeat(0)).read_exact(&mut vec![0; 600_000]).await?;
        assert_eq!(began.elapsed().as_secs_f64().round(), 10.0);
        Ok(())
    }
}
