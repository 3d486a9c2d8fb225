//! Coalesces the small writes of one poll of a connection's task into one packet.
//!
//! A connection starts with a dozen short streams, and each separate write adds a TLS record (22 bytes) and a packet
//! (66 bytes). Small writes are therefore buffered, and sent with the next large write or flush. A flush is deferred
//! until the calling task yields. In a connection's first second it is deferred slightly longer, because both sides
//! send many messages that are not urgent.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures::{
    AsyncRead, AsyncWrite, TryFutureExt as _,
    future::{Either, MapOk},
    io::IoSlice,
    task::AtomicWaker,
};
use libp2p::{
    PeerId,
    core::{
        UpgradeInfo,
        upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade},
    },
};
use p2p_node_util::runner::now;
use tokio::time::sleep;

/// Capacity of the write buffer. Chunk bodies are larger and bypass it.
const BUFFER_BYTES: usize = 4096;
/// Slices per vectored write: the buffer, a frame header and a frame body.
const MAX_SLICES: usize = 3;
/// Length of a connection's start-up phase, which covers its handshakes and its first comparisons of state with the
/// peer.
const STARTUP_PERIOD: Duration = Duration::from_secs(1);
/// Flush delay during start-up: longer than a LAN round trip.
const STARTUP_FLUSH_DELAY: Duration = Duration::from_millis(3);

/// Signals that a deferred flush is due. It is set by a helper task, which the runtime runs once the flushing task
/// yields.
#[derive(Debug, Default)]
struct DeferredFlush {
    due: AtomicBool,
    waker: AtomicWaker,
}

/// A stream that coalesces small writes. Requires a tokio runtime.
pub(super) struct CoalescingStream<S> {
    inner: S,
    /// Small writes not yet passed to `inner`.
    buffered: Vec<u8>,
    deferred: Option<Arc<DeferredFlush>>,
    created: Instant,
}

impl<S: AsyncWrite> CoalescingStream<S> {
    /// Wraps a new connection.
    pub fn new(stream: S) -> Self {
        Self { inner: stream, buffered: Vec::new(), deferred: None, created: now() }
    }
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    fn write_buffered(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffered.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(context, &self.buffered))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.buffered.drain(..written)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>();
        if self.buffered.len() + length <= BUFFER_BYTES {
            slices.iter().for_each(|slice| self.buffered.extend_from_slice(slice));
            return Poll::Ready(Ok(length));
        }
        loop {
            let Self { inner, buffered, .. } = &mut *self;
            let mut all = [IoSlice::new(&[]); MAX_SLICES];
            all[0] = IoSlice::new(buffered);
            all[1..].iter_mut().zip(slices).for_each(|(slot, slice)| *slot = *slice);
            let written = ready!(Pin::new(inner).poll_write_vectored(context, &all))?;
            let before = buffered.len();
            buffered.drain(..before.min(written));
            if written == 0 || written > before {
                return Poll::Ready(Ok(written.saturating_sub(before)));
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.buffered.is_empty() {
            let wait =
                if now().duration_since(self.created) < STARTUP_PERIOD { STARTUP_FLUSH_DELAY } else { Duration::ZERO };
            let deferred = self.deferred.get_or_insert_with(|| {
                let deferred = Arc::new(DeferredFlush::default());
                let signal = deferred.clone();
                tokio::spawn(async move {
                    if !wait.is_zero() {
                        sleep(wait).await;
                    }
                    signal.due.store(true, Ordering::Release);
                    signal.waker.wake();
                });
                deferred
            });
            deferred.waker.register(context.waker());
            if !deferred.due.load(Ordering::Acquire) {
                return Poll::Pending;
            }
        }
        ready!(self.write_buffered(context))?;
        ready!(Pin::new(&mut self.inner).poll_flush(context))?;
        self.deferred = None;
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffered(context))?;
        Pin::new(&mut self.inner).poll_close(context)
    }
}

/// Wraps the security upgrade (TLS or Noise), so that writes to the secured connection are coalesced.
#[derive(Clone)]
pub(super) struct CoalescingUpgrade<U>(pub U);

impl<U: UpgradeInfo> UpgradeInfo for CoalescingUpgrade<U> {
    type Info = U::Info;
    type InfoIter = U::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

type SecuredConnection<A, B> = Either<(PeerId, A), (PeerId, B)>;
type CoalescedConnection<A, B> = (PeerId, CoalescingStream<Either<A, B>>);
type WrapConnection<A, B> = fn(SecuredConnection<A, B>) -> CoalescedConnection<A, B>;

fn wrap<A: AsyncWrite, B: AsyncWrite>(secured: SecuredConnection<A, B>) -> CoalescedConnection<A, B> {
    let (peer, stream) = secured.factor_first();
    (peer, CoalescingStream::new(stream))
}

impl<C, A, B, U> InboundConnectionUpgrade<C> for CoalescingUpgrade<U>
where
    A: AsyncWrite,
    B: AsyncWrite,
    U: InboundConnectionUpgrade<C, Output = SecuredConnection<A, B>>,
{
    type Output = CoalescedConnection<A, B>;
    type Error = U::Error;
    type Future = MapOk<U::Future, WrapConnection<A, B>>;

    fn upgrade_inbound(self, socket: C, protocol: Self::Info) -> Self::Future {
        self.0.upgrade_inbound(socket, protocol).map_ok(wrap)
    }
}

impl<C, A, B, U> OutboundConnectionUpgrade<C> for CoalescingUpgrade<U>
where
    A: AsyncWrite,
    B: AsyncWrite,
    U: OutboundConnectionUpgrade<C, Output = SecuredConnection<A, B>>,
{
    type Output = CoalescedConnection<A, B>;
    type Error = U::Error;
    type Future = MapOk<U::Future, WrapConnection<A, B>>;

    fn upgrade_outbound(self, socket: C, protocol: Self::Info) -> Self::Future {
        self.0.upgrade_outbound(socket, protocol).map_ok(wrap)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncWriteExt as _, poll};

    use super::*;

    /// Records the length of each write.
    #[derive(Default)]
    struct WriteRecorder(Vec<usize>);

    impl AsyncWrite for WriteRecorder {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.0.push(bytes.len());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn writes_in_one_poll_are_coalesced() {
        let mut stream = CoalescingStream::new(WriteRecorder::default());
        // Yamux also keeps writing while a flush is pending.
        std::future::poll_fn(|context| {
            for _ in 0..5 {
                assert!(Pin::new(&mut stream).poll_write(context, &[0; 12]).is_ready());
                assert!(Pin::new(&mut stream).poll_flush(context).is_pending());
            }
            Poll::Ready(())
        })
        .await;
        stream.flush().await.expect("it takes everything");
        assert_eq!(stream.inner.0, [60]);
        // A later poll produces a separate write.
        stream.write_all(&[0; 12]).await.expect("it takes everything");
        stream.flush().await.expect("it takes everything");
        assert_eq!(stream.inner.0, [60, 12]);
    }

    #[tokio::test(start_paused = true)]
    async fn flush_is_delayed_only_during_startup() {
        let mut stream = CoalescingStream::new(WriteRecorder::default());
        for (age, waits) in [(Duration::ZERO, true), (STARTUP_PERIOD, false)] {
            sleep(age).await;
            stream.write_all(&[0; 12]).await.expect("it takes everything");
            let asked = poll!(stream.flush());
            assert!(asked.is_pending());
            // The sleep lets all other ready tasks run.
            sleep(STARTUP_FLUSH_DELAY / 2).await;
            assert_eq!(poll!(stream.flush()).is_pending(), waits, "{age:?}");
            stream.flush().await.expect("it takes everything");
        }
        assert_eq!(stream.inner.0, [12, 12]);
    }

    #[tokio::test]
    async fn long_writes_are_not_held_back() {
        let mut stream = CoalescingStream::new(WriteRecorder::default());
        stream.write_all(&[0; 12]).await.expect("it takes everything");
        stream.write_all(&[0; 16_384]).await.expect("it takes everything");
        assert_eq!(stream.inner.0, [12, 16_384]);
        assert!(stream.flush().await.is_ok());
    }
}
