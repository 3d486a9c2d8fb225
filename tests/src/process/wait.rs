//! Polling with a deadline, which the process suites use instead of fixed sleeps.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

/// Default timeout of every wait. It is generous so that a slow machine does not fail a test. Redialling an offline
/// peer alone can take 72 s.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Calls `poll` until it returns `Ok`. Polls become rarer, down to two a second, because most of them start a process.
///
/// # Panics
/// After `timeout`, with `what` and the last error.
#[track_caller]
pub fn wait_until<T, E: Display>(what: &str, timeout: Duration, poll: impl FnMut() -> Result<T, E>) -> T {
    poll_with_pauses(
        what,
        timeout,
        |waited| (waited / 5).clamp(Duration::from_millis(50), Duration::from_millis(500)),
        poll,
    )
}

/// Calls `poll` every `interval` until it returns `Ok`, for example to catch a short-lived state.
///
/// # Panics
/// As [`wait_until`].
#[track_caller]
pub fn poll_until<T, E: Display>(
    what: &str,
    timeout: Duration,
    interval: Duration,
    poll: impl FnMut() -> Result<T, E>,
) -> T {
    poll_with_pauses(what, timeout, |_| interval, poll)
}

/// Calls `poll` until it returns `Ok`. `pause` maps the time waited so far to the next pause.
#[track_caller]
fn poll_with_pauses<T, E: Display>(
    what: &str,
    timeout: Duration,
    pause: impl Fn(Duration) -> Duration,
    mut poll: impl FnMut() -> Result<T, E>,
) -> T {
    let began = Instant::now();
    loop {
        match poll() {
            Ok(found) => return found,
            Err(reason) if began.elapsed() >= timeout => {
                panic!("timed out after {} s waiting until {what}: {reason}", timeout.as_secs())
            }
            Err(_) => std::thread::sleep(pause(began.elapsed())),
        }
    }
}

/// Returns `Ok` if `condition` holds, otherwise `reason` as the error. For use with [`wait_until`].
pub fn check(condition: bool, reason: impl Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason.to_string()) }
}

/// Sleeps for 100 ms, to pace a loop that runs until a deadline.
pub fn sleep_tick() {
    std::thread::sleep(Duration::from_millis(100));
}

/// Sleeps for a random time up to `max`, so that a fault hits at an arbitrary moment.
pub fn sleep_random(rng: &mut impl rand::RngExt, max: Duration) {
    std::thread::sleep(max.mul_f64(rng.random_range(0.0..1.0)));
}
