//! Repair and long downloads yield to saves.
//!
//! A session answers in order, so each of a save's dozen round trips waits for all chunks that were asked for before
//! it. Therefore such fetches keep a second of the line in flight, and on a slow line they rest while a save passes.

use std::{sync::Mutex, time::Duration};

use p2p_node_util::lock;
use p2p_protocol::Chunk;
use tokio::time::{Instant, sleep, sleep_until};

use super::TransferService;
use crate::copies::window::DelayWindow;

const TARGET_DELAY: Duration = Duration::from_secs(1);
/// One usual chunk with its seal.
const MIN_WINDOW_BYTES: usize = (1 << 20) + (16 << 10);
/// The chunks of directories, states, manifests and small files have no more.
const SMALL_CHUNK_BYTES: u64 = 256 << 10;
/// A line is slow if a fetch takes this long. A shorter one is not worth a rest.
const SLOW_FETCH: Duration = Duration::from_millis(250);
/// A save is over after this time without a small chunk. Its request may itself wait a second for its answer.
const SAVE_ENDS_AFTER: Duration = Duration::from_millis(1500);
/// The longest rest. Rests are earned by as much time of fetching, so repair keeps half of the line.
const MAX_REST: Duration = Duration::from_secs(10);
/// A fetch leaves the window if fewer bytes than these arrive in such a time: it is searching, or its peer is dead.
const IDLE_BYTES: u64 = 16 << 10;
const IDLE_TIME: Duration = Duration::from_secs(2);

/// The pace of all bulk fetches of a node, because they share its line.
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
    /// The rest that was left at `as_of`.
    credit: Duration,
    as_of: Instant,
}

impl RestAccount {
    /// Returns until when no fetch begins, or `None` if one may.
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

    /// `received` counts the bytes that the node has got from all peers.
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
    /// Runs the `fetch` of a chunk of about so many `bytes`, which may wait for saves. The result must stay polled, or
    /// all others would wait for it. Cancel-safe.
    pub(crate) async fn in_bulk<T>(&self, bytes: u64, fetch: impl Future<Output = T>) -> T {
        self.shared.bulk.run(bytes, fetch, || self.transferred().1).await
    }

    /// Says that a chunk of about so many `bytes` is sent or fetched for a user.
    pub(crate) fn note_awaited_chunk(&self, bytes: u64) {
        self.shared.bulk.note_chunk(bytes);
    }

    /// Stores a chunk that a download has fetched, if repair would fetch it again. `is_assigned` is given its copies.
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

    /// Fetches chunks over a `line` that carries one after the other.
    async fn fetch_chunks(pace: &BulkPace, line: &tokio::sync::Mutex<()>, count: u32) {
        let began = Instant::now();
        let fetch = async || {
            let _turn = line.lock().await;
            sleep(CHUNK_TIME).await;
        };
        join_all((0..count).map(|_| pace.run(MIB, fetch(), || began.elapsed().as_secs() * MIB))).await;
    }

    /// Makes round trips, and returns how many of them have found the line taken.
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
