//! Throttles inbound handshakes during a flood, by moving them to one low-priority thread that mostly sleeps.
//!
//! A handshake costs 1–2 ms of CPU time, and only its end shows whether the peer is a member. Connections cannot be
//! refused earlier by address, because members may share a NAT with the attacker. All handshakes therefore run, but
//! only on spare CPU time.

use std::{
    io,
    sync::{Mutex, OnceLock},
    thread::sleep,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use p2p_node_util::{lock, runner::now};
use p2p_protocol::token_bucket::TokenBucket;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

use super::{quic::tasks::run_with_tasks, system};

/// Burst size and rate of failed handshakes that do not yet count as a flood. Port scans and retries by nodes of other
/// networks on the LAN cause some failures in normal operation.
const FAILURE_BURST: u32 = 64;
const FAILURES_PER_SECOND: u32 = 1;
/// A flood ends once failures have stayed within the limit for this long.
const FLOOD_COOLDOWN: Duration = Duration::from_secs(10);
/// Ratio of sleep to work on the handshake thread, which keeps the CPU free. It allows about fifty handshakes a second,
/// so a member queued behind 128 other handshakes waits at most three seconds.
const SLEEP_FACTOR: u32 = 9;
/// Sleep ratio for handshake work on the main runtime, such as QUIC's first reply, which competes with other tasks. It
/// allows about 25 handshakes a second.
const MAIN_RUNTIME_SLEEP_FACTOR: u32 = 45;
/// Maximum sleep after one poll of a handshake. A poll that took long was mostly waiting for the CPU rather than
/// working.
const MAX_SLEEP: Duration = Duration::from_millis(10);

/// Detects floods and owns the handshake thread, which starts at the first flood.
pub(super) struct HandshakeLimiter {
    failures: Mutex<HandshakeFailures>,
    throttled_runtime: OnceLock<Option<Runtime>>,
}

struct HandshakeFailures {
    allowance: TokenBucket,
    flooded_until: Instant,
}

impl Default for HandshakeLimiter {
    fn default() -> Self {
        let (allowance, flooded_until) = (TokenBucket::new(now(), FAILURE_BURST, FAILURES_PER_SECOND), now());
        Self {
            failures: Mutex::new(HandshakeFailures { allowance, flooded_until }),
            throttled_runtime: OnceLock::new(),
        }
    }
}

impl HandshakeLimiter {
    fn is_flooded(&self) -> bool {
        now() < lock(&self.failures).flooded_until
    }

    fn record_failure(&self) {
        let mut failures = lock(&self.failures);
        if !failures.allowance.try_take(now(), 1) {
            failures.flooded_until = now() + FLOOD_COOLDOWN;
        }
    }

    /// Returns the handshake thread's runtime, or `None` if it cannot be started.
    fn throttled_runtime(&self) -> Option<&Runtime> {
        let begin = || {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).thread_name("handshakes").enable_all();
            // At this priority, a competing thread gets about 30 times as much CPU time as the handshake thread.
            builder.on_thread_start(|| system::lower_thread_priority(15));
            builder.build().ok()
        };
        self.throttled_runtime.get_or_init(begin).as_ref()
    }

    /// Runs a handshake, on the throttled thread during a flood.
    pub async fn run<T: Send + 'static>(&self, handshake: BoxFuture<'static, io::Result<T>>) -> io::Result<T> {
        let main_runtime = Handle::current();
        let throttled = if self.is_flooded() { self.throttled_runtime() } else { None };
        let outcome = match throttled {
            // The task is aborted if the caller is dropped.
            Some(throttled) => {
                let task =
                    AbortOnDropHandle::new(throttled.spawn(run_with_tasks(handshake, main_runtime, sleep_after_step)));
                task.await.unwrap_or_else(|error| Err(error.into()))
            }
            None => run_with_tasks(handshake, main_runtime, |_, _| ()).await,
        };
        if outcome.is_err() {
            self.record_failure();
        }
        outcome
    }
}

/// Blocks the whole handshake thread after a poll of a handshake, in proportion to the time that the poll took.
fn sleep_after_step(worked: Duration, main_runtime_time: Duration) {
    sleep((worked * SLEEP_FACTOR).min(MAX_SLEEP) + (main_runtime_time * MAIN_RUNTIME_SLEEP_FACTOR).min(3 * MAX_SLEEP));
}

impl Drop for HandshakeLimiter {
    fn drop(&mut self) {
        if let Some(Some(throttled)) = self.throttled_runtime.take() {
            // Unfinished handshakes are abandoned.
            throttled.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::current;

    use futures::FutureExt as _;

    use super::*;

    async fn handshake_thread(limiter: &HandshakeLimiter) -> Option<String> {
        limiter.run(async { Ok(current().name().map(str::to_owned)) }.boxed()).await.expect("it is done")
    }

    #[tokio::test]
    async fn handshakes_succeed_on_the_throttled_thread_during_a_flood() {
        let limiter = HandshakeLimiter::default();
        let own = handshake_thread(&limiter).await;
        for _ in 0..=FAILURE_BURST {
            assert_eq!(handshake_thread(&limiter).await, own);
            let failed: io::Result<()> = limiter.run(async { Err(io::ErrorKind::InvalidData.into()) }.boxed()).await;
            assert_eq!(failed.expect_err("it failed").kind(), io::ErrorKind::InvalidData);
        }
        assert_eq!(handshake_thread(&limiter).await.as_deref(), Some("handshakes"));
        limiter.failures.lock().expect("the lock is not poisoned").flooded_until = now();
        assert_eq!(handshake_thread(&limiter).await, own);
    }
}
