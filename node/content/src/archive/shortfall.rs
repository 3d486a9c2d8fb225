//! Counts the bytes that this machine is missing, and estimates the time needed to download them.

use std::{sync::Arc, time::Duration};

use p2p_node_cluster::copies::repair::RepairService;
use p2p_node_util::worker::TaskGroup;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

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

/// The amount of data that a machine has yet to download.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shortfall {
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

/// Counts the missing bytes in the background while this machine is behind. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ShortfallCounter {
    repair: RepairService,
    is_filling: watch::Receiver<bool>,
    counted: Arc<watch::Sender<Option<Shortfall>>>,
}

impl ShortfallCounter {
    /// Starts the task that counts while `is_filling` is true.
    pub fn start(repair: RepairService, is_filling: watch::Receiver<bool>, tasks: &TaskGroup) -> Self {
        let counter = Self { repair, is_filling, counted: Arc::default() };
        drop(tasks.serve("estimates", counter.clone().count_shortfall()));
        counter
    }

    /// Returns the last count, or before the first an estimate from the length of the repair queue.
    pub fn latest(&self) -> Shortfall {
        let queued = (self.repair.health().missing as u64 * USUAL_CHUNK_BYTES).max(1);
        self.counted.borrow().unwrap_or(Shortfall { bytes: queued, time: None })
    }

    fn sample(&self) -> SpeedSample {
        SpeedSample { at: Instant::now(), fetched_bytes: self.repair.health().repaired_bytes }
    }

    /// Periodically counts the missing bytes while they are being downloaded. Runs until the node stops.
    async fn count_shortfall(mut self) {
        while self.is_filling.wait_for(|is_filling| *is_filling).await.is_ok() {
            let mut earlier = [self.sample(); 2];
            sleep(MIN_INTERVAL).await;
            while *self.is_filling.borrow() {
                let now = self.sample();
                if now.at - earlier[1].at > SPEED_SPAN {
                    earlier = [earlier[1], now];
                }
                if let Ok(missing) = self.repair.find_missing().await {
                    let bytes = missing.bytes.max(1);
                    let spans = bytes as f64 / now.fetched_bytes.saturating_sub(earlier[0].fetched_bytes) as f64;
                    let time = Duration::try_from_secs_f64(spans * (now.at - earlier[0].at).as_secs_f64()).ok();
                    self.counted.send_replace(Some(Shortfall { bytes, time }));
                }
                let pause = MIN_INTERVAL.max(PAUSE_FACTOR * now.at.elapsed());
                let _is_still_filling =
                    tokio::time::timeout(pause, self.is_filling.wait_for(|is_filling| !is_filling)).await.is_err();
            }
            self.counted.send_replace(None);
        }
    }
}
