//! Paces bulk fetches (repair and long downloads), so that they do not delay saving files.
//!
//! A session answers requests in order, so each of a save's dozen round trips waits for all chunks requested before it.
//! Bulk fetches therefore keep only about one second's worth of data in flight, and on a slow link they pause while a
//! save is in progress.

use std::{sync::Mutex, time::Duration};

use p2p_node_util::lock;
use p2p_protocol::Chunk;
use tokio::time::{Instant, sleep, sleep_until};

use super::TransferService;
use crate::copies::window::DelayWindow;

const TARGET_DELAY: Duration = Duration::from_secs(1);
/// Minimum window: one default-sized chunk with its encryption overhead.
const MIN_WINDOW_BYTES: usize = (1 << 20) + (16 << 10);
/// A transfer of a chunk up to this size indicates a save in progress. The chunks of directories, sync states,
/// manifests and small files are no larger.
const SMALL_CHUNK_BYTES: u64 = 256 << 10;
/// The link counts as slow if a fetch takes at least this long. Faster fetches are not worth pausing for a save.
const SLOW_FETCH: Duration = Duration::from_millis(250);
/// A save counts as finished after this time without a small chunk. The time allows for one of its requests waiting a
/// second for the reply.
const SAVE_ENDS_AFTER: Duration = Duration::from_millis(1500);
/// Maximum pause of bulk fetches. Each second of pause must be earned by a second without one, so repair keeps at least
/// half of the link's time.
const MAX_REST: Duration = Duration::from_secs(10);
/// A fetch releases its share of the window if fewer than `IDLE_BYTES` arrive within `IDLE_TIME`. It is then still
/// searching for a holder, or its peer is dead.
const IDLE_BYTES: u64 = 16 << 10;
const IDLE_TIME: Duration = Duration::from_secs(2);

/// Paces all bulk fetches of a node together, because they share the node's network link.
#[derive(Debug)]
pub(super) struct BulkPace {
    window: DelayWindow,
    rests: Mutex<RestAccount>,
}

#[derive(Debug)]
struct RestAccount {
    is_slow: bool,
    save_ends: Instant,
    is_resting: bool,
    /// The pause time that was still available at `as_of`.
    credit: Duration,
    as_of: Instant,
}

impl RestAccount {
    /// Returns the time until which new bulk fetches must pause, or `None` if a fetch may start now.
    fn rest_until(&mut self, now: Instant) -> Option<Instant> {
        let passed = now - self.as_of;
        let credit = if self.is_resting { self.credit.saturating_sub(passed) } else { self.credit + passed };
        self.credit = credit.min(MAX_REST);
        self.as_of = now;
        let until = self.save_ends.min(now + self.credit);
        self.is_resting = self.is_slow && until > now;
        self.is_resting.then_some(until)
    }
}

impl Default for BulkPace {
    fn default() -> Self {
        let now = Instant::now();
        let rests = RestAccount { is_slow: false, save_ends: now, is_resting: false, credit: MAX_REST, as_of: now };
        Self { window: DelayWindow::new(MIN_WINDOW_BYTES, TARGET_DELAY), rests: rests.into() }
    }
}

impl BulkPace {
    pub(super) fn note_chunk(&self, bytes: u64) {
        if bytes <= SMALL_CHUNK_BYTES {
            lock(&self.rests).save_ends = Instant::now() + SAVE_ENDS_AFTER;
        }
    }

    fn rest_until(&self) -> Option<Instant> {
        lock(&self.rests).rest_until(Instant::now())
    }

    /// Runs `fetch` once the window admits `bytes` and no pause is in effect. `received` returns the total bytes that
    /// the node has received from all peers.
    async fn run<T>(&self, bytes: u64, fetch: impl Future<Output = T>, received: impl Fn() -> u64) -> T {
        let mut permit = self.window.admit(usize::try_from(bytes).unwrap_or(usize::MAX)).await;
        while let Some(until) = self.rest_until() {
            sleep_until(until).await;
        }
        let began = Instant::now();
        let mut fetch = std::pin::pin!(fetch);
        loop {
            let before = received();
            tokio::select! {
                biased;
                fetched = &mut fetch => {
                    self.window.adapt(&mut permit, began.elapsed());
                    lock(&self.rests).is_slow = began.elapsed() >= SLOW_FETCH;
                    return fetched;
                }
                () = sleep(IDLE_TIME) => {}
            }
            if received() - before < IDLE_BYTES {
                drop(permit);
                return fetch.await;
            }
        }
    }
}

impl TransferService {
    /// Runs `fetch`, for a chunk of about `bytes` bytes, as a bulk transfer that may pause for saves. The returned
    /// future must be polled continuously, or it blocks all other bulk fetches. Cancel-safe.
    pub(crate) async fn in_bulk<T>(&self, bytes: u64, fetch: impl Future<Output = T>) -> T {
        self.shared.bulk.run(bytes, fetch, || self.transferred().1).await
    }

    /// Records that a chunk of about `bytes` bytes is being sent or fetched for a waiting user, which may pause bulk
    /// fetches.
    pub(crate) fn note_awaited_chunk(&self, bytes: u64) {
        self.shared.bulk.note_chunk(bytes);
    }

    /// Stores a chunk that a download has fetched if it is assigned to this node, so that repair need not fetch it
    /// again. `is_assigned` receives the chunk's wanted number of copies.
    pub(crate) async fn keep_for_repair(&self, chunk: &Chunk, is_assigned: impl FnOnce(u8) -> bool) {
        let references = &self.shared.references;
        let row = references.row(&chunk.to_ref().key()).ok().flatten();
        if row.is_some_and(|row| is_assigned(row.copies())) {
            let _left_to_repair = references.put(chunk.clone()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::join_all;

    use super::*;

    const MIB: u64 = 1 << 20;
    const CHUNK_TIME: Duration = Duration::from_millis(1100);

    /// Fetches `count` chunks over a simulated link (`line`) that carries one chunk at a time.
    async fn fetch_chunks(pace: &BulkPace, line: &tokio::sync::Mutex<()>, count: u32) {
        let began = Instant::now();
        let fetch = async || {
            let _turn = line.lock().await;
            sleep(CHUNK_TIME).await;
        };
        join_all((0..count).map(|_| pace.run(MIB, fetch(), || began.elapsed().as_secs() * MIB))).await;
    }

    /// Simulates the round trips of a save, and returns how many of them found the link busy.
    async fn save(pace: &BulkPace, line: &tokio::sync::Mutex<()>, round_trips: u32) -> u32 {
        let mut waits = 0;
        for _ in 0..round_trips {
            pace.note_chunk(1000);
            waits += u32::from(line.try_lock().is_err());
            drop(line.lock().await);
            sleep(Duration::from_millis(50)).await;
        }
        waits
    }

    #[tokio::test(start_paused = true)]
    async fn a_save_waits_for_one_chunk_and_endless_saves_starve_no_repair() {
        let pace = BulkPace::default();
        let line = tokio::sync::Mutex::new(());
        let saves = async {
            sleep(5 * CHUNK_TIME + CHUNK_TIME / 2).await;
            assert_eq!(save(&pace, &line, 12).await, 1);
            save(&pace, &line, 2000).await;
        };
        tokio::select! {
            () = fetch_chunks(&pace, &line, 40) => {}
            () = saves => panic!("repair has waited for all saves"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_that_gets_nothing_holds_up_no_other() {
        let pace = BulkPace::default();
        tokio::select! {
            biased;
            () = pace.run(MIB, pending(), || 0) => {}
            () = pace.run(MIB, async {}, || 0) => {}
            () = sleep(10 * IDLE_TIME) => panic!("the second fetch has not begun"),
        }
    }
}
