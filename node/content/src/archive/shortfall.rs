//! Counts the bytes that an archive machine is missing, and estimates the time needed to download them.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ArchiveService;

/// Minimum delay before the first count of missing bytes, and between counts. An ordinary save is downloaded within
/// this time, so it does not trigger a count.
const MIN_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a count, as a multiple of the time that the count took. Counting is expensive, because it reads
/// every row of the reference table.
const PAUSE_FACTOR: u32 = 50;
/// The download speed is averaged over a window of one to two times this duration.
const SPEED_SPAN: Duration = Duration::from_secs(300);
/// Assumed size of a chunk, used for the estimate until the missing bytes have first been counted.
const USUAL_CHUNK_BYTES: u64 = 64 << 10;

/// The amount of data that an archive machine has yet to download.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveShortfall {
    /// Missing bytes, before compression. At least 1, because the size of the chunks in an unreadable manifest is
    /// unknown.
    pub bytes: u64,
    /// Estimated time to download the missing bytes, or `None` while no data is arriving.
    pub time: Option<Duration>,
}

#[derive(Clone, Copy)]
struct SpeedSample {
    at: Instant,
    fetched_bytes: u64,
}

impl ArchiveService {
    /// Estimates the missing bytes from the length of the repair queue.
    pub(super) fn queued_shortfall(&self) -> ArchiveShortfall {
        ArchiveShortfall { bytes: (self.repair.health().missing as u64 * USUAL_CHUNK_BYTES).max(1), time: None }
    }

    fn sample(&self) -> SpeedSample {
        SpeedSample { at: Instant::now(), fetched_bytes: self.repair.health().repaired_bytes }
    }

    /// Periodically counts the missing bytes while the archive is downloading. Runs until the node stops.
    pub(super) async fn count_shortfall(mut self) {
        while self.is_filling.wait_for(|is_filling| *is_filling).await.is_ok() {
            let mut earlier = [self.sample(); 2];
            sleep(MIN_INTERVAL).await;
            while self.is_filling() {
                let now = self.sample();
                if now.at - earlier[1].at > SPEED_SPAN {
                    earlier = [earlier[1], now];
                }
                if let Ok(missing) = self.repair.find_missing().await {
                    let bytes = missing.bytes.max(1);
                    let spans = bytes as f64 / now.fetched_bytes.saturating_sub(earlier[0].fetched_bytes) as f64;
                    let time = Duration::try_from_secs_f64(spans * (now.at - earlier[0].at).as_secs_f64()).ok();
                    self.counted.send_replace(Some(ArchiveShortfall { bytes, time }));
                }
                let pause = MIN_INTERVAL.max(PAUSE_FACTOR * now.at.elapsed());
                let _is_still_filling =
                    tokio::time::timeout(pause, self.is_filling.wait_for(|is_filling| !is_filling)).await.is_err();
            }
            self.counted.send_replace(None);
        }
    }
}
