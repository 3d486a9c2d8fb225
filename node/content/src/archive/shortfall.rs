//! Counts what an archive lacks, and estimates how long that takes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ArchiveService;

/// The least time before and between counts. An ordinary save is over by then, and causes none.
const MIN_INTERVAL: Duration = Duration::from_secs(3);
/// A count reads all rows of the reference table, so it is followed by a pause of so many times its length.
const PAUSE_FACTOR: u32 = 50;
/// The speed is taken over one to two such spans.
const SPEED_SPAN: Duration = Duration::from_secs(300);
/// Stands for the size of a chunk until the first count.
const USUAL_CHUNK_BYTES: u64 = 64 << 10;

/// What an archive lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveShortfall {
    /// Bytes before compression. At least 1: a list of chunks that cannot be read hides their size.
    pub bytes: u64,
    /// The time that they will take; `None` while nothing arrives.
    pub time: Option<Duration>,
}

#[derive(Clone, Copy)]
struct SpeedSample {
    at: Instant,
    fetched_bytes: u64,
}

impl ArchiveService {
    /// Returns an estimate from the repair queue.
    pub(super) fn queued_shortfall(&self) -> ArchiveShortfall {
        ArchiveShortfall { bytes: (self.repair.health().missing as u64 * USUAL_CHUNK_BYTES).max(1), time: None }
    }

    fn sample(&self) -> SpeedSample {
        SpeedSample { at: Instant::now(), fetched_bytes: self.repair.health().repaired_bytes }
    }

    /// Counts at intervals whenever the archive is being filled, until the node stops.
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
