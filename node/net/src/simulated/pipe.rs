//! Simulated stream: delivers bytes in order, with the link's latency and bandwidth, until the link is cut.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};
use tokio_util::{compat::TokioAsyncReadCompatExt as _, sync::CancellationToken};

use crate::Stream;

/// Latency and bandwidth of a link, per direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkProfile {
    /// One-way delay.
    pub latency: Duration,
    /// Bandwidth.
    pub bytes_per_second: u64,
}

impl LinkProfile {
    /// A wired LAN: 0.2 ms, 1 Gbit/s.
    pub const LAN: Self = Self { latency: Duration::from_micros(200), bytes_per_second: 125_000_000 };
    /// Across a continent: 20 ms, 100 Mbit/s.
    pub const WAN: Self = Self { latency: Duration::from_millis(20), bytes_per_second: 12_500_000 };
}

/// Size of the simulated socket buffer.
const BUFFER_BYTES: usize = 256 * 1024;
/// Maximum pieces in flight. At 64 KiB each, they fill a fast, high-latency link.
const MAX_IN_FLIGHT: usize = 64;
const PIECE_BYTES: usize = 64 * 1024;

/// Returns both ends of a stream over `link`. They fail when `cut` is cancelled, and deliver nothing while one of the
/// two machines is `frozen`.
pub fn pair(link: LinkProfile, cut: CancellationToken, frozen: [watch::Receiver<bool>; 2]) -> (Stream, Stream) {
    let (ours, our_wire) = duplex(BUFFER_BYTES);
    let (theirs, their_wire) = duplex(BUFFER_BYTES);
    let (our_reader, our_writer) = split(our_wire);
    let (their_reader, their_writer) = split(their_wire);
    forward(our_reader, their_writer, link, cut.clone(), frozen.clone());
    forward(their_reader, our_writer, link, cut, frozen);
    (Box::new(ours.compat()), Box::new(theirs.compat()))
}

fn forward(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    link: LinkProfile,
    cut: CancellationToken,
    mut frozen: [watch::Receiver<bool>; 2],
) {
    let (wire, mut arrivals) = mpsc::channel::<(Instant, Bytes)>(MAX_IN_FLIGHT);
    let sending = async move {
        let mut free_at = Instant::now();
        let mut buffer = Vec::with_capacity(PIECE_BYTES);
        while let Ok(read @ 1..) = from.read_buf(&mut buffer).await {
            let micros = (read as u64).saturating_mul(1_000_000) / link.bytes_per_second.max(1);
            free_at = free_at.max(Instant::now()) + Duration::from_micros(micros);
            let piece = Bytes::copy_from_slice(&buffer);
            buffer.clear();
            if wire.send((free_at + link.latency, piece)).await.is_err() {
                break;
            }
        }
    };
    let arriving = async move {
        while let Some((at, piece)) = arrivals.recv().await {
            sleep_until(at).await;
            for end in frozen.iter_mut().filter(|end| *end.borrow()) {
                let _has_ended = end.wait_for(|is_frozen| !is_frozen).await.is_ok();
            }
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        // The shutdown signals EOF. It fails only if the reader was dropped.
        let _ = to.shutdown().await;
    };
    let stop = cut.clone();
    tokio::spawn(stop.run_until_cancelled_owned(sending));
    tokio::spawn(cut.run_until_cancelled_owned(arriving));
}
