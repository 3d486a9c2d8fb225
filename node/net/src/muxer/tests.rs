//! Tests the muxer against itself, libp2p's Yamux and a misbehaving peer.

use std::{
    future::poll_fn,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::{AsyncReadExt as _, AsyncWriteExt as _, future::join_all};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};

use super::{super::coalesce::CoalescingStream, stream::INITIAL_WINDOW, *};

type MuxerTestSocket = Compat<tokio::io::DuplexStream>;
type SubstreamReceiver<S> = tokio::sync::mpsc::Receiver<S>;

const TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW: usize = INITIAL_WINDOW as usize;

/// Returns two connected sockets with a buffer of `bytes`.
fn socket_pair(bytes: usize) -> (MuxerTestSocket, MuxerTestSocket) {
    let (one, other) = tokio::io::duplex(bytes);
    (one.compat(), other.compat())
}

/// Drives a connection and opens `count` streams. Returns the outbound streams, the inbound streams and the task.
fn drive<M>(
    mut muxer: M,
    count: usize,
) -> (SubstreamReceiver<M::Substream>, SubstreamReceiver<M::Substream>, JoinHandle<()>)
where
    M: StreamMuxer<Substream: Send + 'static> + Unpin + Send + 'static,
{
    let (opened, ours) = tokio::sync::mpsc::channel(1024);
    let (accepted, theirs) = tokio::sync::mpsc::channel(1024);
    let driving = tokio::spawn(async move {
        let mut remaining = count;
        poll_fn(|context| {
            while remaining > 0
                && let Poll::Ready(stream) = Pin::new(&mut muxer).poll_outbound(context)
            {
                let Ok(stream) = stream else { return Poll::Ready(()) };
                drop(opened.try_send(stream));
                remaining -= 1;
            }
            while let Poll::Ready(stream) = Pin::new(&mut muxer).poll_inbound(context) {
                let Ok(stream) = stream else { return Poll::Ready(()) };
                drop(accepted.try_send(stream));
            }
            match Pin::new(&mut muxer).poll(context) {
                Poll::Ready(Err(_)) => Poll::Ready(()),
                _ => Poll::Pending,
            }
        })
        .await;
    });
    (ours, theirs, driving)
}

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill(&mut bytes[..]);
    bytes
}

/// Writes random data in pieces of varying size, and checks the echo.
async fn check_echo(stream: impl AsyncRead + AsyncWrite + Unpin, seed: u64, length: usize) {
    let (mut reading, mut writing) = stream.split();
    let bytes = random_bytes(seed, length);
    let write = async {
        let (mut rest, mut random) = (&bytes[..], StdRng::seed_from_u64(seed + 1));
        while !rest.is_empty() {
            let max = [7, 3000, 70_000, 1 << 20][random.random_range(0..4)];
            let (piece, next) = rest.split_at(random.random_range(1..=max).min(rest.len()));
            writing.write_all(piece).await.expect("write succeeds");
            if random.random_bool(0.5) {
                writing.flush().await.expect("flush succeeds");
            }
            rest = next;
        }
        writing.close().await.expect("close succeeds");
    };
    let mut back = Vec::new();
    let (read, ()) = futures::join!(reading.read_to_end(&mut back), write);
    read.expect("it ends as it should");
    assert!(back == bytes, "{} of {length} bytes came back", back.len());
}

/// Echoes all received data.
async fn echo(stream: impl AsyncRead + AsyncWrite + Unpin) {
    let (reading, mut writing) = stream.split();
    futures::io::copy(reading, &mut writing).await.expect("all of it");
    writing.close().await.expect("close succeeds");
}

/// Runs concurrent echo streams opened by both sides, over a socket buffer of `capacity` bytes.
async fn check_concurrent_streams<A, B>(one: A, other: B, capacity: usize, seed: u64)
where
    A: StreamMuxer<Substream: AsyncRead + AsyncWrite + Unpin + Send + 'static> + Unpin + Send + 'static,
    B: StreamMuxer<Substream: AsyncRead + AsyncWrite + Unpin + Send + 'static> + Unpin + Send + 'static,
{
    const STREAMS: usize = 8;
    let (mut ours, mut theirs, one) = drive(one, STREAMS);
    let (mut others, mut accepted, other) = drive(other, STREAMS);
    let mut work = Vec::new();
    for at in 0..STREAMS as u64 {
        // The length scales with the buffer, because a small write costs as much as a large write.
        let length = [1, 100, 300_000, 3 << 20][at as usize % 4].min(300 * capacity);
        let (mine, back) = (ours.recv().await.expect("it opens"), others.recv().await.expect("it opens"));
        work.push(tokio::spawn(check_echo(mine, seed + at, length)));
        work.push(tokio::spawn(check_echo(back, seed + 100 + at, length)));
    }
    for _ in 0..STREAMS {
        work.push(tokio::spawn(echo(accepted.recv().await.expect("it comes"))));
        work.push(tokio::spawn(echo(theirs.recv().await.expect("it comes"))));
    }
    for ended in timeout(TIMEOUT, join_all(work)).await.expect("nothing waits for ever") {
        ended.expect("nothing fails");
    }
    one.abort();
    other.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn streams_deliver_data_both_ways_at_any_buffer_size() {
    for (seed, capacity) in [(1, 500), (1000, 5000), (2000, 1 << 20)] {
        let (one, other) = socket_pair(capacity);
        let talk = check_concurrent_streams(Muxer::new(one, true), Muxer::new(other, false), capacity, seed);
        timeout(TIMEOUT, talk).await.expect("nothing waits for ever");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn interoperates_with_libp2p_yamux() {
    let theirs = libp2p::yamux::Config::default;
    for (seed, capacity) in [(1, 1000), (1000, 1 << 20)] {
        let (one, other) = socket_pair(capacity);
        let other = theirs().upgrade_inbound(other, "/yamux/1.0.0").await.expect("it is one");
        check_concurrent_streams(Muxer::new(one, true), other, capacity, seed).await;
        let (one, other) = socket_pair(capacity);
        let one = theirs().upgrade_outbound(one, "/yamux/1.0.0").await.expect("it is one");
        check_concurrent_streams(one, Muxer::new(other, false), capacity, seed).await;
    }
}

/// A write larger than the window blocks before its caller can flush, so coalesced data must be sent without a flush.
#[tokio::test]
async fn large_write_completes_over_a_coalescing_stream() {
    for capacity in [1000, 20_000, 65_536, 70_000, 1 << 20] {
        let (one, other) = socket_pair(capacity);
        let (mut ours, _, _one) = drive(Muxer::new(CoalescingStream::new(one), true), 1);
        let (_, mut theirs, _other) = drive(Muxer::new(CoalescingStream::new(other), false), 0);
        let mut stream = ours.recv().await.expect("it opens");
        let bytes = random_bytes(capacity as u64, 5 * WINDOW + 1);
        let reading = async {
            let (mut stream, mut read) = (theirs.recv().await.expect("it comes"), vec![0; bytes.len()]);
            stream.read_exact(&mut read).await.expect("it comes");
            assert!(read == bytes);
        };
        let both = futures::future::join(reading, async {
            stream.write_all(&bytes).await.expect("write succeeds");
            stream.flush().await.expect("flush succeeds");
        });
        timeout(TIMEOUT, both).await.expect("nothing waits for ever");
    }
}

/// Returns both ends of an established stream, and the connection tasks.
async fn pair() -> (YamuxStream<MuxerTestSocket>, YamuxStream<MuxerTestSocket>, [JoinHandle<()>; 2]) {
    let (one, other) = socket_pair(1 << 16);
    let (mut ours, _, one) = drive(Muxer::new(one, true), 1);
    let (_, mut theirs, other) = drive(Muxer::new(other, false), 0);
    let mut stream = ours.recv().await.expect("it opens");
    stream.write_all(b"hello").await.expect("it is taken");
    stream.flush().await.expect("flush succeeds");
    let mut other_end = theirs.recv().await.expect("it comes");
    let mut handshake = [0; 5];
    other_end.read_exact(&mut handshake).await.expect("read succeeds");
    assert_eq!(&handshake, b"hello");
    (stream, other_end, [one, other])
}

#[tokio::test]
async fn reader_learns_how_a_stream_ended() {
    let mut byte = [0];
    // The stream is dropped.
    let (stream, mut other, _driving) = pair().await;
    drop(stream);
    let why =
        timeout(TIMEOUT, other.read(&mut byte)).await.expect("the reader is woken").expect_err("it was not finished");
    assert_eq!(why.kind(), io::ErrorKind::ConnectionReset);
    assert!(other.write_all(&byte).await.is_err());
    // The stream is closed: earlier data arrives, and the other direction stays open.
    let (mut stream, mut other, _driving) = pair().await;
    stream.write_all(b"!").await.expect("it is taken");
    stream.close().await.expect("close succeeds");
    let mut rest = Vec::new();
    timeout(TIMEOUT, other.read_to_end(&mut rest)).await.expect("it ends").expect("as it should");
    assert_eq!(rest, b"!");
    assert!(stream.write_all(&byte).await.is_err());
    other.write_all(b"?").await.expect("it is taken");
    other.flush().await.expect("flush succeeds");
    timeout(TIMEOUT, stream.read_exact(&mut byte)).await.expect("it comes").expect("as it was said");
    // The connection broke, on this side or on the other.
    for side in 0..2 {
        let (mut stream, mut other, driving) = pair().await;
        driving[side].abort();
        for end in [&mut stream, &mut other] {
            let read = timeout(TIMEOUT, end.read(&mut byte)).await.expect("the reader is woken");
            assert_eq!(read.expect_err("it was not finished").kind(), io::ErrorKind::ConnectionAborted);
            assert!(end.write_all(&byte).await.is_err());
        }
    }
}

#[tokio::test]
async fn unread_stream_blocks_only_its_own_writer() {
    let (one, other) = socket_pair(1 << 16);
    let (mut ours, _, _one) = drive(Muxer::new(one, true), 2);
    let (_, mut theirs, _other) = drive(Muxer::new(other, false), 0);
    let mut stuck = ours.recv().await.expect("it opens");
    let bytes = random_bytes(1, WINDOW + 1);
    stuck.write_all(&bytes[..WINDOW]).await.expect("it is allowed");
    assert!(futures::poll!(stuck.write_all(&bytes[WINDOW..])).is_pending());
    let mut unread = theirs.recv().await.expect("it comes");
    let talking = tokio::spawn(check_echo(ours.recv().await.expect("it opens"), 2, 1 << 20));
    let echoing = theirs.recv().await.expect("it comes");
    timeout(TIMEOUT, echo(echoing)).await.expect("it is not held up");
    talking.await.expect("it does not fail");
    // Reading reopens the window.
    let mut read = vec![0; WINDOW];
    unread.read_exact(&mut read).await.expect("it came");
    assert!(read == bytes[..WINDOW]);
    timeout(TIMEOUT, stuck.write_all(&bytes[WINDOW..])).await.expect("there is room").expect("it is taken");
}

#[tokio::test]
async fn busy_streams_share_the_connection_fairly() {
    const LONG: usize = 24 << 20;
    let (one, other) = socket_pair(1 << 16);
    let (mut ours, _, _one) = drive(Muxer::new(one, true), 2);
    let (_, mut theirs, _other) = drive(Muxer::new(other, false), 0);
    let received = [0, 1].map(|_| Arc::new(AtomicUsize::new(0)));
    let mut work = Vec::new();
    for count in received.clone() {
        let mut writing = ours.recv().await.expect("it opens");
        tokio::spawn(async move { while writing.write_all(&[0; 100_000]).await.is_ok() {} });
        let mut reading = theirs.recv().await.expect("it comes");
        work.push(tokio::spawn(async move {
            let mut piece = vec![0; 100_000];
            while count.fetch_add(reading.read(&mut piece).await.expect("it comes"), Ordering::Relaxed) < LONG {}
        }));
    }
    timeout(TIMEOUT, futures::future::select_all(work))
        .await
        .expect("nothing waits for ever")
        .0
        .expect("nothing fails");
    let [one, other] = received.map(|count| count.load(Ordering::Relaxed));
    assert!(one.min(other) > LONG / 2, "{one} and {other} bytes");
}

#[tokio::test]
async fn small_frame_overtakes_a_large_write() {
    let (mut peer, end) = socket_pair(1000);
    let (mut ours, _, _driving) = drive(Muxer::new(end, true), 2);
    let (mut file, mut request) = (ours.recv().await.expect("it opens"), ours.recv().await.expect("it opens"));
    let bytes = random_bytes(1, WINDOW);
    let mut writing = Box::pin(file.write_all(&bytes));
    assert!(futures::poll!(&mut writing).is_pending(), "the socket buffer is full");
    assert!(futures::poll!(request.write_all(b"?")).is_ready());
    let mut order = Vec::new();
    let reading = async {
        while order.len() < 3 {
            let mut head = [0; HEADER_BYTES];
            peer.read_exact(&mut head).await.expect("a header comes");
            let header = YamuxHeader::decode(&head).expect("it is one");
            peer.read_exact(&mut vec![0; header.length as usize]).await.expect("its body comes");
            order.push(header.stream);
        }
    };
    timeout(TIMEOUT, futures::future::select(Box::pin(reading), writing)).await.expect("nothing waits for ever");
    assert_eq!(order, [1, 3, 1]);
}

/// Sends raw frames to a muxer, and returns whether the connection survives.
async fn survives(frames: &[(YamuxHeader, usize)]) -> bool {
    let (mut peer, end) = socket_pair(1 << 20);
    let (_, _streams, driving) = drive(Muxer::new(end, false), 0);
    for (header, length) in frames {
        peer.write_all(&header.encode()).await.expect("write succeeds");
        peer.write_all(&vec![0; *length]).await.expect("write succeeds");
    }
    // A live connection answers this ping.
    peer.write_all(&YamuxHeader { kind: YamuxFrameKind::Ping, flags: SYN, stream: 0, length: 77 }.encode())
        .await
        .expect("write succeeds");
    let (mut head, expected) =
        ([0; HEADER_BYTES], YamuxHeader { kind: YamuxFrameKind::Ping, flags: ACK, stream: 0, length: 77 });
    loop {
        match timeout(TIMEOUT, peer.read_exact(&mut head)).await.expect("it answers or ends") {
            Ok(()) if YamuxHeader::decode(&head).expect("a frame") == expected => return true,
            Ok(()) => {}
            Err(_) => {
                driving.await.expect("it does not panic");
                return false;
            }
        }
    }
}

#[tokio::test]
async fn protocol_violations_close_the_connection() {
    let data = |flags, stream, length: usize| {
        (YamuxHeader { kind: YamuxFrameKind::Data, flags, stream, length: length as u32 }, length)
    };
    assert!(survives(&[data(SYN, 1, 10), data(0, 1, WINDOW - 10), data(0, 99, 10)]).await);
    for broken in [
        vec![data(SYN, 2, 1)],
        vec![data(SYN, 0, 1)],
        vec![data(SYN, 1, 1), data(SYN, 1, 1)],
        vec![data(SYN, 1, WINDOW), data(0, 1, 1)],
        vec![(YamuxHeader { kind: YamuxFrameKind::Data, flags: SYN, stream: 1, length: u32::MAX }, 0)],
    ] {
        assert!(!survives(&broken).await, "{broken:?}");
    }
    // Excess streams are reset, but the connection survives.
    let many: Vec<_> = (0..2000).map(|at| data(SYN, 1 + 2 * at, 1)).collect();
    assert!(survives(&many).await);
}

#[tokio::test]
async fn small_unread_frames_are_merged() {
    let entry = StreamEntry::new(1, 0);
    for _ in 0..WINDOW {
        entry.receive(Buffer::new(1)).expect("it is allowed");
    }
    assert!(entry.buffer_count() < 20, "{} pieces", entry.buffer_count());
    assert!(entry.receive(Buffer::new(1)).is_err());
}
